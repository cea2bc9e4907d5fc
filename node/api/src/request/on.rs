//! The value of the key `on`, and of the flag `--on`.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};

use crate::{RunsOn, clipped};

/// Words that mean a kind of placement, and would otherwise wait for a node of that name.
const NEAR_MISSES: [&str; 5] = ["eachnode", "eachnodes", "anynode", "everynode", "allnodes"];

/// The nodes on which a job runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum On {
    /// Any node, or each.
    Nodes(RunsOn),
    /// The node with this name.
    Node(String),
}

impl FromStr for On {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_name = (1..64).contains(&text.len())
            && text
                .chars()
                .all(|c| c.is_alphanumeric() || "-_.".contains(c));
        let letters = text.replace(['-', '_'], "").to_lowercase();
        match text {
            "any-node" => Ok(Self::Nodes(RunsOn::AnyNode)),
            "each-node" => Ok(Self::Nodes(RunsOn::EachNode)),
            _ if is_name && !NEAR_MISSES.contains(&&*letters) => Ok(Self::Node(text.to_owned())),
            _ => Err(format!(
                "`{}` is not `any-node`, `each-node` or the name of a node",
                clipped(text)
            )),
        }
    }
}

impl<'de> Deserialize<'de> for On {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}
