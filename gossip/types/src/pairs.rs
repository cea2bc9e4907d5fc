//! Wire formats of pair cells: the measurements of a class next to another class.
//!
//! A node reports them to the aggregators as ordinary totals, in the columns of [`PairColumn`]. An aggregator publishes
//! them in a packed field of its observation, which older versions skip and forward.

use starling_placement::ClassId;
use starling_placement::learn::{MAX_PAIRS, Pair, PairCell, PlatformId};
use starling_sorted::Order as _;

use crate::observation::MAX_LOG;

/// The total that marks an observation with pair cells. Its count is their number. Older versions reject an
/// aggregator's observation that has no totals.
pub const PAIRS: &str = "pairs";
/// Encoded size of a cell, in bytes.
pub const PAIR_BYTES: usize = 8;
/// Maximum encoded number of values, and of failures.
pub const MAX_PAIR_COUNT: f64 = 15.0;

const TIME_PREFIX: &str = "beside:";
const FAILURE_PREFIX: &str = "failed:";

/// A column in which a node reports a pair cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PairColumn {
    /// The logarithm of the run time: `beside:PLATFORM/NEIGHBOUR`, with both IDs in hexadecimal.
    Time(Pair),
    /// Failures, of which only the count matters: `failed:PLATFORM/NEIGHBOUR`.
    Failure(Pair),
}

impl PairColumn {
    /// The condition that the column describes.
    pub const fn pair(self) -> Pair {
        let (Self::Time(pair) | Self::Failure(pair)) = self;
        pair
    }

    /// The column's name.
    pub fn name(self) -> String {
        let prefix = match self {
            Self::Time(_) => TIME_PREFIX,
            Self::Failure(_) => FAILURE_PREFIX,
        };
        let (platform, neighbour) = ids(self.pair());
        format!("{prefix}{platform:x}/{neighbour:x}")
    }

    /// Parses a column name. Returns `None` for other kinds of columns.
    pub fn parse(name: &str) -> Option<Self> {
        let parse = |text: &str| {
            let (platform, neighbour) = text.split_once('/')?;
            let id = |text| u16::from_str_radix(text, 16).ok();
            Some(pair(id(platform)?, id(neighbour)?))
        };
        match name.strip_prefix(TIME_PREFIX) {
            Some(rest) => parse(rest).map(Self::Time),
            None => parse(name.strip_prefix(FAILURE_PREFIX)?).map(Self::Failure),
        }
    }
}

/// The IDs of platform and neighbour. 0 means no neighbour.
fn ids(pair: Pair) -> (u16, u16) {
    (pair.platform.0, pair.neighbour.unwrap_or_default().0)
}

fn pair(platform: u16, neighbour: u16) -> Pair {
    Pair::new(
        PlatformId(platform),
        (neighbour != 0).then_some(ClassId(neighbour)),
    )
}

/// Encodes up to [`MAX_PAIRS`] cells. Each has the two IDs, the mean in thousandths, the standard deviation in
/// hundredths, and four bits each for the numbers of values and of failures.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(crate) fn pack(cells: &[PairCell]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for cell in cells.iter().take(MAX_PAIRS) {
        let (platform, neighbour) = ids(cell.pair);
        let nibble = |count: f64| count.round().min(MAX_PAIR_COUNT) as u8;
        bytes.extend(platform.to_be_bytes());
        bytes.extend(neighbour.to_be_bytes());
        bytes.extend(((cell.mean * 1e3).round() as i16).to_be_bytes());
        bytes.push((cell.variance.sqrt() * 1e2).round() as u8);
        bytes.push(nibble(cell.count) << 4 | nibble(cell.failures));
    }
    bytes
}

/// Decodes cells, ordered by pair. Any bytes are accepted, because older versions store them unchecked and all tables
/// must become equal.
pub(crate) fn unpack(bytes: &[u8]) -> Vec<PairCell> {
    let cell = |bytes: &[u8; PAIR_BYTES]| {
        let word = |at: usize| [bytes[at], bytes[at + 1]];
        let mut cell = PairCell::new(pair(
            u16::from_be_bytes(word(0)),
            u16::from_be_bytes(word(2)),
        ));
        let (most, deviation) = (f64::from(MAX_LOG), f64::from(bytes[6]) / 1e2);
        cell.mean = (f64::from(i16::from_be_bytes(word(4))) / 1e3).clamp(-most, most);
        cell.variance = deviation * deviation;
        (cell.count, cell.failures) = (f64::from(bytes[7] >> 4), f64::from(bytes[7] & 15));
        cell
    };
    let (packed, _) = bytes.as_chunks();
    let mut cells: Vec<PairCell> = packed.iter().take(MAX_PAIRS).map(cell).collect();
    cells.order_by_key(|cell| cell.pair);
    cells.dedup_by_key(|cell| cell.pair);
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_names_round_trip() {
        for pair in [pair(0xffff, 0xabc), pair(7, 0)] {
            for column in [PairColumn::Time(pair), PairColumn::Failure(pair)] {
                assert_eq!(PairColumn::parse(&column.name()), Some(column));
            }
        }
        for other in ["", "threads", "beside:1", "beside:1/10000", "failed:x/1"] {
            assert_eq!(PairColumn::parse(other), None, "{other}");
        }
    }

    #[test]
    fn the_packed_format_is_stable() {
        let mut cell = PairCell::new(pair(0x0102, 0x0304));
        (cell.mean, cell.variance, cell.count, cell.failures) = (-1.5, 0.25, 15.0, 2.0);
        let recorded = [1, 2, 3, 4, 0xfa, 0x24, 50, 0xf2];
        assert_eq!(unpack(&recorded), [cell]);
        cell.count = 1e9;
        assert_eq!(pack(&[cell]), recorded);
    }

    #[test]
    fn any_bytes_decode_to_a_bounded_list() {
        let bytes: Vec<u8> = (0..2_001_u32)
            .map(|at| (at * 127).to_le_bytes()[0] ^ at.to_le_bytes()[1])
            .collect();
        let cells = unpack(&bytes);
        assert!((1..=MAX_PAIRS).contains(&cells.len()));
        assert!(
            cells
                .iter()
                .all(|cell| cell.mean.abs() <= f64::from(MAX_LOG))
        );
        assert_eq!(unpack(&[1; 3 * PAIR_BYTES]).len(), 1);
    }
}
