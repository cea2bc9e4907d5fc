//! The home of a named volume: the node that stores its data.

use serde::{Deserialize, Serialize};
use starling_types::ids::NodeId;

use crate::local_data::plain_name;

/// Maximum number of volumes in one message.
pub const MAX_HOMES: usize = 256;
/// Maximum length of a volume name, in bytes.
pub const MAX_NAME: usize = 255;

/// Whether `text` is a valid volume name.
pub fn is_name(text: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric();
    (2..=MAX_NAME).contains(&text.len())
        && text.starts_with(word)
        && text.chars().all(|c| word(c) || "_.-".contains(c))
}

/// The name under which a node keeps data that no longer counts. `term` is the volume's present one.
pub fn leftover_name(volume: &str, term: u32) -> String {
    format!("{}.before-{}", plain_name(volume), term.saturating_add(1))
}

/// The node that stores a volume's data. Of two entries for one volume, the greater (term, node) wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeHome {
    /// The volume's name.
    #[serde(rename = "v")]
    pub volume: String,
    /// Increases whenever the volume gets a new home.
    #[serde(rename = "t")]
    pub term: u32,
    /// The home node. `None` if the data was abandoned.
    #[serde(rename = "n", skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The node's display name, stored here because the node may be unreachable.
    #[serde(rename = "h", skip_serializing_if = "String::is_empty")]
    pub host: String,
}

impl VolumeHome {
    /// Whether this entry supersedes `other`.
    pub fn replaces(&self, other: &Self) -> bool {
        (self.term, self.node) > (other.term, other.node)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Container;
    use crate::job::JobSpec;

    #[test]
    fn a_later_term_replaces_an_earlier_one() {
        let home = |term, node: Option<u8>| VolumeHome {
            volume: "data".into(),
            term,
            node: node.map(|node| NodeId([node; 32])),
            host: String::new(),
        };
        assert!(home(2, None).replaces(&home(1, Some(9))));
        assert!(home(1, Some(2)).replaces(&home(1, Some(1))));
        assert!(!home(1, Some(1)).replaces(&home(1, Some(1))));
    }

    #[test]
    fn a_job_is_bound_by_named_volumes_that_must_not_be_lost() {
        let volumes = ["/srv:/srv", "db:/db", "cache:/cache:lost=empty"];
        let mut spec = JobSpec {
            container: Some(Box::new(Container {
                volumes: volumes.map(|text| text.parse().unwrap()).to_vec(),
                ..Container::default()
            })),
            ..JobSpec::default()
        };
        assert!(spec.binding_volumes().eq(["db"]));
        assert!(spec.named_volumes().eq(["db", "cache"]));
        let process = JobSpec {
            volumes: vec!["db".into()],
            command: vec!["true".into()],
            count: 1,
            ..JobSpec::default()
        };
        assert!(process.binding_volumes().eq(["db"]) && process.check_volumes().is_ok());
        for wrong in ["../x", "db:/db", "", "/srv"] {
            let process = JobSpec {
                volumes: vec![wrong.into()],
                ..process.clone()
            };
            assert!(process.check_volumes().is_err(), "{wrong}");
        }
        spec.constraints = vec!["name!=nas".parse().unwrap()];
        assert!(spec.binding_volumes().eq(["db"]));
        spec.constraints = vec!["name=nas".parse().unwrap()];
        assert_eq!(spec.binding_volumes().next(), None);
        assert!(spec.kept_volumes().eq(["db"]));
    }
}
