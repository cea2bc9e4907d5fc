//! Copies of a volume on nodes other than its home, and the policy that controls them.

use std::fmt;

use serde::{Deserialize, Serialize};
use starling_types::ids::{Digest, NodeId};
use starling_types::time::Time;

use crate::error::SpecError;
use crate::volumes::{MAX_NAME, VolumeHome};

/// Maximum number of copies of a volume.
pub const MAX_COPIES: u32 = 3;
/// Maximum number of copies in one message.
pub const MAX_COPIES_PER_MESSAGE: usize = 128;
/// A volume has at most one part for processes and one for containers.
const MAX_PARTS: usize = 2;
/// The allowed range of durations, in milliseconds: one second to 30 days.
pub(crate) const SPANS_MS: std::ops::RangeInclusive<u64> = 1_000..=30 * 24 * 3_600_000;

/// The default interval between copies, in milliseconds.
pub const DEFAULT_INTERVAL_MS: u64 = 15 * 60_000;

/// The reason for a copy, which determines how much it may cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyKind {
    /// A policy or a user has asked for it.
    #[default]
    Requested,
    /// It was not requested, so it freezes tasks only briefly and leaves ample disk space.
    Default,
    /// A drain moves volumes that have no policy. It freezes tasks only briefly.
    Move,
}

impl CopyKind {
    pub const fn is_requested(&self) -> bool {
        matches!(self, Self::Requested)
    }
}

/// The copy policy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyPolicy {
    /// Number of other nodes that store a copy.
    #[serde(rename = "n")]
    pub count: u32,
    /// Maximum age of a copy before it is refreshed, in milliseconds.
    #[serde(rename = "e")]
    pub every_ms: u64,
    /// A command for `sh -c` that runs in the task before each copy to make the data consistent. Empty if there is
    /// none.
    #[serde(rename = "b", skip_serializing_if = "String::is_empty")]
    pub before: String,
    /// How long the volume's home may be unreachable before the newest copy is promoted, in milliseconds. `None` waits
    /// indefinitely.
    #[serde(rename = "l", skip_serializing_if = "Option::is_none")]
    pub lost_after_ms: Option<u64>,
}

impl CopyPolicy {
    /// Splits a volume specification into the copy policy and the remaining text. The policy consists of the trailing
    /// options `copies=1`, `every=15m`, `lost_after=10m` and `before=COMMAND`. The command must come last.
    pub fn split(text: &str) -> Result<(String, Option<Self>), SpecError> {
        Self::parse(text).map(|(rest, policy, _)| (rest, policy))
    }

    /// Like [`Self::split`]. Also returns whether the text has `partition=keep`, which applies to the whole job.
    pub fn parse(text: &str) -> Result<(String, Option<Self>, bool), SpecError> {
        let mut keeps = false;
        let command = [":", ","].iter().filter_map(|sign| {
            let (rest, command) = text.split_once(&format!("{sign}before="))?;
            Some((rest, command))
        });
        let command = command.min_by_key(|(rest, _)| rest.len());
        let (head, before) = command.map_or((text, None), |(rest, cmd)| (rest, Some(cmd)));
        let mut policy = Self {
            count: 1,
            every_ms: DEFAULT_INTERVAL_MS,
            before: before.unwrap_or_default().to_owned(),
            lost_after_ms: None,
        };
        let (volume, options) = head.rsplit_once(':').unwrap_or((head, ""));
        let mut others = Vec::new();
        for option in options.split(',') {
            let right = match option.split_once('=') {
                Some(("copies", count)) => count.parse().map(|count| policy.count = count).ok(),
                Some(("partition", value @ ("keep" | "stop"))) => {
                    keeps = value == "keep";
                    continue;
                }
                Some(("partition", _)) => {
                    return Err(SpecError::new(
                        "volumes",
                        "`partition` has an unknown value",
                        "write partition=keep or partition=stop",
                    ));
                }
                Some(("every", time)) => span(time).map(|span| policy.every_ms = span),
                Some(("lost_after", time)) => {
                    span(time).map(|span| policy.lost_after_ms = Some(span))
                }
                _ => {
                    others.push(option);
                    continue;
                }
            };
            if right.is_none() {
                let shown: String = option.escape_debug().take(60).collect();
                return Err(SpecError::new(
                    "volumes",
                    format!("`{shown}` has an invalid number or duration"),
                    "write for example copies=1,every=15m,lost_after=10m",
                ));
            }
        }
        if keeps
            && !["copies=", "lost_after="]
                .iter()
                .any(|it| options.contains(it))
        {
            return Err(SpecError::new(
                "volumes",
                "`partition=keep` has no effect without `copies` or `lost_after`",
                "add one of them, or omit it",
            ));
        }
        let has_policy = before.is_some() || others.len() < options.split(',').count();
        let rest = match &*others.join(",") {
            "" => volume.to_owned(),
            others => format!("{volume}:{others}"),
        };
        Ok(if has_policy {
            (rest, Some(policy), keeps)
        } else {
            (text.to_owned(), None, false)
        })
    }

    /// Appends the policy to a volume specification.
    pub fn join(&self, volume: &str) -> String {
        // `NAME` and `SOURCE:TARGET` have no options yet.
        let has_options = volume.split(':').count() > 2;
        let sign = if has_options { ',' } else { ':' };
        format!("{volume}{sign}{self}")
    }

    /// The inverse of [`Self::parse`].
    pub fn join_all(&self, volume: &str, keeps: bool) -> String {
        let mut text = self.join(volume);
        if keeps {
            let later = [",lost_after=", ",before="]
                .iter()
                .filter_map(|it| text.find(it))
                .min();
            text.insert_str(later.unwrap_or(text.len()), ",partition=keep");
        }
        text
    }
}

impl crate::JobSpec {
    /// Whether the tasks run on a home that other members may replace, and create volumes without a majority.
    pub const fn writes_in_minority(&self) -> bool {
        self.group.writes_in_minority
    }

    pub const fn set_writes_in_minority(&mut self, writes: bool) {
        self.group.writes_in_minority = writes;
    }

    /// The volumes with the option `copies=0`. See [`Self::volumes_listed`] for anonymous ones.
    pub fn volumes_without_copies(&self) -> &[String] {
        &self.group.without_copies
    }

    /// Moves the policies that only decline the default copy to [`Self::volumes_without_copies`].
    pub fn separate_declined_copies(&mut self) {
        let declined = self.volume_copies.extract_if(.., |_, policy| {
            policy.count == 0 && policy.lost_after_ms.is_none() && policy.before.is_empty()
        });
        self.group.without_copies = declined.map(|(name, _)| name).collect();
    }

    /// The volumes with the option `backup=false`. See [`Self::volumes_listed`] for anonymous ones.
    pub fn volumes_without_backup(&self) -> &[String] {
        &self.group.without_backup
    }

    pub fn set_volumes_without_backup(&mut self, volumes: Vec<String>) {
        self.group.without_backup = volumes;
    }
}

impl fmt::Display for CopyPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "copies={}", self.count)?;
        if self.count > 0 {
            write!(f, ",every={}", format_duration(self.every_ms))?;
        }
        if let Some(lost_after) = self.lost_after_ms {
            write!(f, ",lost_after={}", format_duration(lost_after))?;
        }
        match &*self.before {
            "" => Ok(()),
            before => write!(f, ",before={before}"),
        }
    }
}

/// Duration units, in milliseconds.
const UNITS: [(&str, u64); 5] = [
    ("d", 24 * 3_600_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// A duration in milliseconds.
fn span(text: &str) -> Option<u64> {
    let duration = starling_units::parse_duration(text).ok()?;
    u64::try_from(duration.as_millis()).ok()
}

fn format_duration(millis: u64) -> String {
    let mut units = UNITS.iter();
    let whole = units.find(|(_, unit)| millis.is_multiple_of(*unit));
    let (name, unit) = whole.unwrap_or(&("ms", 1));
    format!("{}{name}", millis / unit)
}

/// A copy of a volume, held in a node's content store. Of two entries for the same node, the later one wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// The volume's name.
    #[serde(rename = "v")]
    pub volume: String,
    /// The term of the home from which the copy was made.
    #[serde(rename = "t")]
    pub term: u32,
    /// The node that stores the copy.
    #[serde(rename = "n")]
    pub node: NodeId,
    /// That node's display name.
    #[serde(rename = "h", default)]
    pub host: String,
    /// The wall-clock time at which the copy was started. Later writes are not included.
    #[serde(rename = "a")]
    pub taken: Time,
    /// The parts of the copy. Empty if the copy was removed.
    #[serde(rename = "p", default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<VolumePart>,
    /// Whether neither a policy nor a user has asked for it. Only a user or a drain promotes such a copy.
    #[serde(rename = "d", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_default: bool,
}

/// A part of a volume's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumePart {
    /// Whether this is the container runtime's volume rather than the directory for processes.
    #[serde(rename = "e", default, skip_serializing_if = "std::ops::Not::not")]
    pub in_engine: bool,
    /// The content hash of the archive.
    #[serde(rename = "c")]
    pub content: Digest,
    /// The size of the archive, in bytes.
    #[serde(rename = "s")]
    pub size: u64,
}

impl VolumeCopy {
    /// Whether this entry supersedes `other`.
    pub fn replaces(&self, other: &Self) -> bool {
        let rank = |copy: &Self| (copy.term, copy.taken, copy.parts.is_empty());
        rank(self) > rank(other)
    }

    /// Whether the node still stores the copy.
    pub const fn is_kept(&self) -> bool {
        !self.parts.is_empty()
    }

    /// The total size, in bytes.
    pub fn size(&self) -> u64 {
        let sizes = self.parts.iter().map(|part| part.size);
        sizes.fold(0, u64::saturating_add)
    }

    /// Whether the fields are within bounds. Entries from peers are not trusted.
    pub fn is_sane(&self) -> bool {
        (1..=MAX_NAME).contains(&self.volume.len())
            && self.host.len() <= MAX_NAME
            && self.parts.len() <= MAX_PARTS
    }

    /// Whether this is a stored copy of the current term of `home`, on another node.
    pub fn is_of(&self, home: &VolumeHome) -> bool {
        self.is_kept() && self.term == home.term && home.node.is_some_and(|node| node != self.node)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::job::JobSpec;

    #[test]
    fn the_later_copy_wins_and_a_removal_wins_a_tie() {
        let copy = |term, taken, parts| VolumeCopy {
            volume: "db".into(),
            term,
            node: NodeId([1; 32]),
            host: String::new(),
            taken: Time(taken),
            parts,
            is_default: false,
        };
        let part = VolumePart {
            in_engine: true,
            content: Digest([1; 32]),
            size: 7,
        };
        assert!(copy(2, 1, vec![part]).replaces(&copy(1, 9, vec![part])));
        assert!(copy(1, 2, vec![part]).replaces(&copy(1, 1, vec![])));
        assert!(copy(1, 2, vec![]).replaces(&copy(1, 2, vec![part])));
        assert!(!copy(1, 2, vec![part]).replaces(&copy(1, 2, vec![part])));
        let home = |node: u8, term| VolumeHome {
            volume: "db".into(),
            term,
            node: Some(NodeId([node; 32])),
            host: String::new(),
        };
        let kept = copy(1, 1, vec![part]);
        assert!(kept.is_of(&home(2, 1)) && !kept.is_of(&home(2, 2)) && !kept.is_of(&home(1, 1)));
    }

    #[test]
    fn copy_options_round_trip() {
        for (text, rest, expected) in [
            ("db:/db", "db:/db", None),
            ("db", "db", None),
            ("db:/db:ro", "db:/db:ro", None),
            ("db:copies=2", "db", Some("copies=2,every=15m")),
            ("db:every=1.5h", "db", Some("copies=1,every=90m")),
            ("db:/db:every=90s", "db:/db", Some("copies=1,every=90s")),
            (
                "db:/db:ro,lost_after=1d,copies=1",
                "db:/db:ro",
                Some("copies=1,every=15m,lost_after=1d"),
            ),
            (
                "db:/db:every=1500ms,before=psql -c 'a,b:c=1'",
                "db:/db",
                Some("copies=1,every=1500ms,before=psql -c 'a,b:c=1'"),
            ),
            (
                "db:before=sync",
                "db",
                Some("copies=1,every=15m,before=sync"),
            ),
        ] {
            let (left, policy) = CopyPolicy::split(text).unwrap();
            assert_eq!(left, rest, "{text}");
            assert_eq!(
                policy.as_ref().map(ToString::to_string).as_deref(),
                expected
            );
            if let Some(policy) = policy {
                let joined = policy.join(&left);
                assert_eq!(CopyPolicy::split(&joined).unwrap(), (left, Some(policy)));
            }
        }
        for wrong in ["db:every=often", "db:/db:copies=x", "db:lost_after=5x"] {
            assert!(CopyPolicy::split(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn invalid_copy_policies_are_rejected() {
        let policy = CopyPolicy {
            count: 1,
            every_ms: 900_000,
            before: String::new(),
            lost_after_ms: Some(600_000),
        };
        let job = |name: &str, policy: CopyPolicy| JobSpec {
            command: vec!["true".into()],
            volumes: vec!["db".into()],
            volume_copies: [(name.to_owned(), policy)].into(),
            ..JobSpec::default()
        };
        assert_eq!(job("db", policy.clone()).check_copies(), Ok(()));
        assert!(job("other", policy.clone()).check_copies().is_err());
        type Mutation = fn(&mut CopyPolicy);
        let mutations: [Mutation; 5] = [
            |policy| policy.count = 0,
            |policy| policy.count = 4,
            |policy| policy.every_ms = 0,
            |policy| policy.lost_after_ms = Some(1),
            |policy| policy.before = "a\nb".into(),
        ];
        for mutate in mutations {
            let mut policy = policy.clone();
            mutate(&mut policy);
            assert!(
                job("db", policy.clone()).check_copies().is_err(),
                "{policy:?}"
            );
        }
    }
}
