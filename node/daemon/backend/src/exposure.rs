//! The jobs whose variables and files a node has had, for `expel`.

use starling_api::{ApiError, NodeRef, TrustChanged};
use starling_peer::call;
use starling_sorted::SortedMap;
use starling_views::exposure::jobs_of;
use starling_wire::NodeId;

use super::Cluster;

/// The jobs that a node may have had.
#[derive(Default)]
pub(crate) struct ExposedJobs {
    /// By name, whether that is certain.
    jobs: SortedMap<String, bool>,
    /// The other nodes that did not list theirs.
    silent: Vec<NodeRef>,
}

impl ExposedJobs {
    pub(crate) fn report(self, changed: &mut TrustChanged) {
        for (name, is_certain) in self.jobs {
            match is_certain {
                true => changed.jobs.push(name),
                false => changed.possible_jobs.push(name),
            }
        }
        if !self.silent.is_empty() {
            let nodes: Vec<_> = self.silent.iter().map(NodeRef::label).collect();
            changed.warnings.push(format!(
                "the list of jobs lacks those that only {} stored",
                nodes.join(", ")
            ));
        }
    }
}

impl Cluster {
    pub(crate) async fn jobs_of(&self, node: NodeId) -> Result<ExposedJobs, ApiError> {
        let own = self.local.read(move |engine| jobs_of(engine, node)).await?;
        let (others, mut silent) = self.ask_all(&call::JobsOf(node)).await?;
        silent.retain(|it| it.id != node.to_string());
        let mut jobs = SortedMap::new();
        let lists = others.into_iter().map(|(_, list)| list);
        for (name, is_certain) in lists.flatten().chain(own) {
            *jobs.entry(name).or_default() |= is_certain;
        }
        Ok(ExposedJobs { jobs, silent })
    }
}
