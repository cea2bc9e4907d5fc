//! Observations: a node's measurements of a workload class, one per cell (class x column).
//!
//! Like a record, an observation is signed by its observer and forwarded verbatim. Observations steer placement on
//! every node, so no node may speak for another, and each observer must count once however often its observation is
//! forwarded. The signature costs 64 bytes per node and cell.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sha2::{Digest, Sha256};
use starling_placement::learn::PairCell;
use starling_placement::{Column, RESOURCES};

use crate::codec::{self, CodecError};
use crate::ids::NodeId;
use crate::pairs;
use crate::sign::{Signature, Signer};

/// Maximum length of a class name, in bytes.
pub const MAX_CLASS: usize = 64;
/// Maximum length of a column name, in bytes.
pub const MAX_COLUMN: usize = 128;
/// Maximum size of a signed body, in bytes.
pub const MAX_OBSERVATION: usize = 320;
/// Maximum size of a signed body that lists totals, in bytes.
pub const MAX_LISTED: usize = 2_048;
/// Maximum number of totals in one list.
pub const MAX_TOTALS: usize = 32;
/// The column of an observation that lists totals aggregated from other nodes.
pub const ALL: &str = "all";
/// The column of a tombstone, which discards all earlier measurements of its class.
pub const FORGET: &str = "forget";
/// Maximum magnitude of a mean. Means are logarithms of seconds or of slowdowns, or excesses, so larger values are
/// implausible (e^20 s is 15 years).
pub const MAX_LOG: f32 = 20.0;
/// Maximum variance.
pub const MAX_VARIANCE: f32 = MAX_LOG * MAX_LOG;
/// Maximum sample count.
pub const MAX_COUNT: u32 = 1_000_000;

/// Prefix of the column with the logarithm of the seconds per MB of input. A platform follows.
pub const PER_MB_PREFIX: &str = "per-mb:";
/// Prefix of the column with the logarithm of the slowdown of a service that waits for a CPU. Its class follows.
pub const STALLS_PREFIX: &str = "stalls:";
/// Prefixes of column names.
const PLATFORM_PREFIX: &str = "platform:";
const CONTENTION_PREFIX: &str = "pressed:";
const EXERTS_PREFIX: &str = "exerts:";
/// A complete column name rather than a prefix.
const THREADS: &str = "threads";

/// The name of a column: `platform:NAME`, `pressed:RESOURCE/LEVEL`, `exerts:RESOURCE` or `threads`. A long platform
/// name is truncated.
pub fn column_name(column: Column<'_>) -> String {
    let resource = |at: usize| RESOURCES.get(at).copied().unwrap_or_default();
    let mut name = match column {
        Column::Platform(platform) => format!("{PLATFORM_PREFIX}{platform}"),
        Column::Pressed {
            resource: at,
            level,
        } => format!("{CONTENTION_PREFIX}{}/{level}", resource(at)),
        Column::Exerts { resource: at } => format!("{EXERTS_PREFIX}{}", resource(at)),
        Column::Threads => THREADS.to_owned(),
    };
    while name.len() > MAX_COLUMN {
        name.pop();
    }
    name
}

/// Parses a column name. Returns `None` for a kind of column that this version does not know.
pub fn column_of(name: &str) -> Option<Column<'_>> {
    let resource = |name: &str| RESOURCES.iter().position(|known| *known == name);
    if let Some(platform) = name.strip_prefix(PLATFORM_PREFIX) {
        return Some(Column::Platform(platform));
    }
    if let Some(at) = name.strip_prefix(EXERTS_PREFIX) {
        let resource = resource(at)?;
        return Some(Column::Exerts { resource });
    }
    if name == THREADS {
        return Some(Column::Threads);
    }
    let (at, level) = name.strip_prefix(CONTENTION_PREFIX)?.split_once('/')?;
    let level = level.parse().ok().filter(|level| (1..=4).contains(level))?;
    let resource = resource(at)?;
    Some(Column::Pressed { resource, level })
}

/// Summary statistics of a class in one column. Values are encoded in thousandths to save space, because lists of
/// totals are sent to all nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Packed", into = "Packed")]
pub struct Total {
    /// The column's name, 1 to [`MAX_COLUMN`] bytes.
    pub column: String,
    /// The mean of the values: see [`Column`]; within ±[`MAX_LOG`].
    pub mean: f32,
    /// Their variance, 0 to [`MAX_VARIANCE`].
    pub variance: f32,
    /// The number of values, 1 to [`MAX_COUNT`].
    pub count: u32,
}

/// Column, mean, variance and count.
#[derive(Serialize, Deserialize)]
struct Packed(String, i32, u32, u32);

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
impl From<Total> for Packed {
    fn from(total: Total) -> Self {
        let thousandths = |value: f32| (value * 1_000.0).round();
        let mean = thousandths(total.mean) as i32;
        let variance = thousandths(total.variance) as u32;
        Self(total.column, mean, variance, total.count)
    }
}

#[allow(clippy::cast_precision_loss)]
impl From<Packed> for Total {
    fn from(Packed(column, mean, variance, count): Packed) -> Self {
        Self {
            column,
            mean: mean as f32 / 1_000.0,
            variance: variance as f32 / 1_000.0,
            count,
        }
    }
}

impl Total {
    /// Checks all ranges. The error is the name of the invalid field.
    pub fn check(&self) -> Result<(), &'static str> {
        if !is_name(&self.column, MAX_COLUMN) {
            return Err("column");
        }
        in_range(self.mean, self.variance, self.count)
    }
}

fn is_name(text: &str, most: usize) -> bool {
    (1..=most).contains(&text.len()) && !text.chars().any(char::is_control)
}

fn in_range(mean: f32, variance: f32, count: u32) -> Result<(), &'static str> {
    // Comparisons with NaN are false, so NaN is rejected too.
    if !(-MAX_LOG..=MAX_LOG).contains(&mean) {
        return Err("mean");
    }
    if !(0.0..=MAX_VARIANCE).contains(&variance) {
        return Err("variance");
    }
    if !(1..=MAX_COUNT).contains(&count) {
        return Err("count");
    }
    Ok(())
}

/// One node's measurements of a class, as reported to the aggregators.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    /// The class's name, 1 to [`MAX_CLASS`] bytes.
    #[serde(rename = "c")]
    pub class: String,
    /// By column, at most [`MAX_TOTALS`].
    #[serde(rename = "s")]
    pub totals: Vec<Total>,
}

impl Tally {
    /// Checks all ranges. The error is the name of the invalid field.
    pub fn check(&self) -> Result<(), &'static str> {
        if !is_name(&self.class, MAX_CLASS) {
            return Err("class");
        }
        if self.totals.len() > MAX_TOTALS {
            return Err("totals");
        }
        self.totals.iter().try_for_each(Total::check)
    }
}

/// A class's measurements in one column, from another cluster. The values are valid.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportedCell {
    class: String,
    total: Total,
}

// Validation and the integer encoding of `Total` both exclude NaN.
impl Eq for ImportedCell {}

impl ImportedCell {
    /// Checks all ranges. The error is the name of the invalid field.
    pub fn new(class: &str, total: Total) -> Result<Self, &'static str> {
        if !is_name(class, MAX_CLASS) {
            return Err("class");
        }
        total.check()?;
        let class = class.to_owned();
        Ok(Self { class, total })
    }

    /// The class's name.
    pub fn class(&self) -> &str {
        &self.class
    }

    /// The column and its values.
    pub const fn total(&self) -> &Total {
        &self.total
    }
}

/// One node's measurements of one class in one column. With the column [`ALL`], the aggregated measurements of many
/// nodes in all columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// The observer.
    #[serde(rename = "n")]
    pub node: NodeId,
    /// The class's name, 1 to [`MAX_CLASS`] bytes.
    #[serde(rename = "c")]
    pub class: String,
    /// The column's name, 1 to [`MAX_COLUMN`] bytes.
    #[serde(rename = "l")]
    pub column: String,
    /// The mean of the values: see [`Column`]; within ±[`MAX_LOG`].
    #[serde(rename = "m")]
    pub mean: f32,
    /// Their variance, 0 to [`MAX_VARIANCE`].
    #[serde(rename = "v")]
    pub variance: f32,
    /// The number of values, 1 to [`MAX_COUNT`].
    #[serde(rename = "k")]
    pub count: u32,
    /// The time of the last measurement, in whole seconds by the observer's clock. Of two observations of a cell by the
    /// same node, the later one wins.
    #[serde(rename = "t")]
    pub at: u32,
    /// The measurements of many nodes by column, as aggregated by this node.
    #[serde(rename = "s", default, skip_serializing_if = "Vec::is_empty")]
    pub totals: Vec<Total>,
}

impl Observation {
    /// Checks all ranges.
    fn check(&self) -> Result<(), &'static str> {
        if !is_name(&self.class, MAX_CLASS) {
            return Err("class");
        }
        if !is_name(&self.column, MAX_COLUMN) {
            return Err("column");
        }
        let lists = self.column == ALL;
        if lists == self.totals.is_empty() || self.totals.len() > MAX_TOTALS {
            return Err("totals");
        }
        self.totals.iter().try_for_each(Total::check)?;
        in_range(self.mean, self.variance, self.count)
    }
}

/// An observation's bytes as its node signed them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedObservation {
    #[serde(rename = "b")]
    body: ByteBuf,
    #[serde(rename = "g")]
    signature: Signature,
}

/// Orders observations by time in seconds, and breaks ties by the first bytes of the body's hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Freshness {
    /// When it was measured, in seconds.
    pub at: u32,
    /// The first four bytes of its body's SHA-256.
    pub hash: u32,
}

/// A verified observation, together with its signed encoding.
#[derive(Debug, PartialEq)]
pub struct OpenObservation {
    /// The decoded observation.
    pub seen: Observation,
    /// The signed encoding, for forwarding.
    pub signed: Arc<SignedObservation>,
    /// The first eight bytes of the SHA-256 of node, class and column.
    pub tag: u64,
    /// Decides which of two observations with the same tag wins.
    pub fresh: Freshness,
    /// The encoded size of `signed`, in bytes.
    pub size: usize,
}

impl OpenObservation {
    /// The pair cells of an aggregator's observation, ordered by pair.
    pub fn pairs(&self) -> Vec<PairCell> {
        #[derive(Deserialize)]
        struct Body {
            #[serde(rename = "p")]
            pairs: ByteBuf,
        }
        if !self
            .seen
            .totals
            .iter()
            .any(|total| total.column == pairs::PAIRS)
        {
            return Vec::new();
        }
        let body = codec::decode_shared::<Body>(&self.signed.body, MAX_LISTED);
        body.map_or_else(|_| Vec::new(), |body| pairs::unpack(&body.pairs))
    }
}

/// Why an observation was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ObservationError {
    /// The body cannot be decoded.
    #[error("malformed observation")]
    Malformed(#[source] CodecError),
    /// The signature does not match the observer.
    #[error("observation from node {0:?} has an invalid signature")]
    Forged(NodeId),
    /// A value lies outside its range.
    #[error("observation from node {0:?}: {1} is out of range")]
    OutOfRange(NodeId, &'static str),
}

impl SignedObservation {
    /// Signs `seen`.
    pub fn sign(seen: &Observation, signer: &dyn Signer) -> Self {
        Self::sign_body(codec::encode(seen), signer)
    }

    /// Signs an aggregator's observation together with pair cells. Its totals must include [`pairs::PAIRS`].
    pub fn sign_with_pairs(seen: &Observation, cells: &[PairCell], signer: &dyn Signer) -> Self {
        #[derive(Serialize)]
        struct Body<'a> {
            #[serde(flatten)]
            seen: &'a Observation,
            #[serde(rename = "p")]
            pairs: ByteBuf,
        }
        if cells.is_empty() {
            return Self::sign(seen, signer);
        }
        let pairs = ByteBuf::from(pairs::pack(cells));
        Self::sign_body(codec::encode(&Body { seen, pairs }), signer)
    }

    fn sign_body(body: Vec<u8>, signer: &dyn Signer) -> Self {
        let signature = signer.sign(&body);
        Self {
            body: ByteBuf::from(body),
            signature,
        }
    }

    /// Decodes the observation, and checks its ranges and signature.
    pub fn open(
        self: &Arc<Self>,
        signer: &(impl Signer + ?Sized),
    ) -> Result<OpenObservation, ObservationError> {
        let seen: Observation =
            codec::decode_shared(&self.body, MAX_LISTED).map_err(ObservationError::Malformed)?;
        if seen.totals.is_empty() && self.body.len() > MAX_OBSERVATION {
            return Err(ObservationError::OutOfRange(seen.node, "size"));
        }
        seen.check()
            .map_err(|what| ObservationError::OutOfRange(seen.node, what))?;
        if !signer.verify(&seen.node, &self.body, &self.signature) {
            return Err(ObservationError::Forged(seen.node));
        }
        let hash = Sha256::digest(&self.body);
        Ok(OpenObservation {
            tag: tag_of(&seen.node, &seen.class, &seen.column),
            fresh: Freshness {
                at: seen.at,
                hash: u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]),
            },
            size: codec::encode(&**self).len(),
            signed: Arc::clone(self),
            seen,
        })
    }

    /// The signature, which also serves as a digest of the observation.
    pub const fn signature(&self) -> &Signature {
        &self.signature
    }
}

/// The tag that identifies a node's observation of a class in a column.
pub fn tag_of(node: &NodeId, class: &str, column: &str) -> u64 {
    let digest = Sha256::new()
        .chain_update(node.0)
        .chain_update((class.len() as u64).to_be_bytes())
        .chain_update(class)
        .chain_update(column)
        .finalize();
    let mut tag = [0; 8];
    tag.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(tag)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::sign::Ed25519;

    fn seen(node: NodeId) -> Observation {
        Observation {
            node,
            class: "c".repeat(MAX_CLASS),
            column: "p".repeat(MAX_COLUMN),
            mean: -1.234_567,
            variance: 0.123_456,
            count: MAX_COUNT,
            at: u32::MAX,
            totals: Vec::new(),
        }
    }

    #[test]
    fn an_observation_needs_its_observers_signature() {
        let (a, b) = (Ed25519::from_seed(&[1; 32]), Ed25519::from_seed(&[2; 32]));
        let signed = Arc::new(SignedObservation::sign(&seen(a.node()), &a));
        let open = b.open_seen(&signed).unwrap();
        assert_eq!(open.seen, seen(a.node()));
        assert_eq!(open.size, codec::encode(&*signed).len());
        let forged = Arc::new(SignedObservation::sign(&seen(a.node()), &b));
        assert!(matches!(
            a.open_seen(&forged),
            Err(ObservationError::Forged(_))
        ));
    }

    #[test]
    fn totals_are_listed_in_their_own_column_and_nowhere_else() {
        let a = Ed25519::from_seed(&[1; 32]);
        let total = Total {
            column: "p".into(),
            mean: 1.0,
            variance: 0.1,
            count: 9,
        };
        let opens = |column: &str, totals: Vec<Total>| {
            let seen = Observation {
                column: column.into(),
                totals,
                ..seen(a.node())
            };
            a.open_seen(&Arc::new(SignedObservation::sign(&seen, &a)))
        };
        assert!(opens(ALL, vec![total.clone(); MAX_TOTALS]).is_ok());
        let too_large = Total {
            mean: 20.5,
            ..total.clone()
        };
        let wrong = [
            opens(ALL, Vec::new()),
            opens("p", vec![total.clone()]),
            opens(ALL, vec![total; MAX_TOTALS + 1]),
            opens(ALL, vec![too_large]),
        ];
        for opened in wrong {
            assert!(matches!(opened, Err(ObservationError::OutOfRange(..))));
        }
    }

    #[test]
    fn a_reader_without_pair_cells_sees_an_ordinary_observation() {
        use starling_placement::learn::{MAX_PAIRS, Pair, PlatformId};

        let a = Ed25519::from_seed(&[1; 32]);
        let marker = Total {
            column: pairs::PAIRS.into(),
            mean: 0.0,
            variance: 0.0,
            count: 64,
        };
        let seen = Observation {
            column: ALL.into(),
            totals: vec![marker],
            ..seen(a.node())
        };
        let cells: Vec<_> = (0..100)
            .map(|at| PairCell::new(Pair::new(PlatformId(at), None)))
            .collect();
        let open = a
            .open_seen(&Arc::new(SignedObservation::sign_with_pairs(
                &seen, &cells, &a,
            )))
            .unwrap();
        assert_eq!(
            (&open.seen, &open.pairs()[..]),
            (&seen, &cells[..MAX_PAIRS])
        );
    }

    #[test]
    fn column_names_round_trip() {
        let mut columns = vec![
            Column::Platform("pi x4"),
            Column::Platform(""),
            Column::Threads,
        ];
        for resource in 0..RESOURCES.len() {
            columns.push(Column::Exerts { resource });
            columns.extend((1..=4).map(|level| Column::Pressed { resource, level }));
        }
        for column in columns {
            assert_eq!(column_of(&column_name(column)), Some(column));
        }
        for wrong in [
            "",
            "pressed:cpu",
            "pressed:cpu/5",
            "pressed:gpu/2",
            "exerts:",
            "scale-up:4",
        ] {
            assert_eq!(column_of(wrong), None, "{wrong}");
        }
        let long = "é".repeat(MAX_COLUMN);
        assert!(column_name(Column::Platform(&long)).len() <= MAX_COLUMN);
    }

    #[test]
    fn out_of_range_errors_name_the_field() {
        let a = Ed25519::from_seed(&[1; 32]);
        type Mutation = fn(&mut Observation);
        let cases: [(&str, Mutation); 9] = [
            ("class", |o| o.class.clear()),
            ("class", |o| o.class = "a\nb".into()),
            ("column", |o| o.column.clear()),
            ("mean", |o| o.mean = f32::NAN),
            ("mean", |o| o.mean = f32::INFINITY),
            ("mean", |o| o.mean = -20.5),
            ("variance", |o| o.variance = -0.1),
            ("variance", |o| o.variance = f32::NAN),
            ("count", |o| o.count = 0),
        ];
        for (what, mutate) in cases {
            let mut bad = seen(a.node());
            mutate(&mut bad);
            let signed = Arc::new(SignedObservation::sign(&bad, &a));
            let error = a.open_seen(&signed).unwrap_err();
            assert!(
                matches!(error, ObservationError::OutOfRange(_, found) if found == what),
                "{what}: {error}"
            );
        }
    }
}
