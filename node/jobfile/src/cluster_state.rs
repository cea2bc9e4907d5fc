//! The parts of the cluster's state that a file may build on. The readers get them as input, and stay deterministic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_api::SourceFile;
use starling_sorted::SortedMap;
use starling_spec::options::Labels;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterState {
    /// The stored manifests of each project. `None` if the files replace them.
    pub manifests: Option<SortedMap<String, Vec<SourceFile>>>,
    /// The time of the revision that has them.
    pub revised_ms: BTreeMap<String, u64>,
    /// Whether most admin nodes are unreachable.
    pub in_minority: bool,
    /// The labels with which other jobs share Traefik middlewares.
    pub middlewares: Vec<Labels>,
}

impl ClusterState {
    /// The size of the texts, in bytes.
    pub fn size(&self) -> usize {
        let files = self.manifests.iter().flat_map(SortedMap::values).flatten();
        files
            .map(|it| it.text.len())
            .chain(self.middlewares.iter().map(crate::budget::size))
            .sum()
    }
}
