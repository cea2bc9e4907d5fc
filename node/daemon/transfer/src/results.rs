//! Finds the output files of tasks in the cluster, and reads them from other nodes without storing them.

use std::sync::LazyLock;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling_api::{TaskResults, TaskState, TaskView};
use starling_content::{CHUNK, MAX_LIST, Part, ResultStore, Results, pack_files};
use starling_peer::content::{ContentRequest, READ_TIMEOUT};
use starling_peer::{PeerRequest, ask, open};
use starling_peer::{Peers, call};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Digest, JobId, NodeId};
use tokio::time::timeout;

/// Maximum number of tasks per request, so that a node responds within the default timeout.
pub(crate) const PAGE: usize = 5000;

/// The name of a directory without files.
static EMPTY: LazyLock<Option<Digest>> = LazyLock::new(|| pack_files(&[]).ok().map(|it| it.name()));

/// A search for output files.
pub(crate) struct Search<'a> {
    pub net: &'a dyn Peers,
    pub me: NodeId,
    /// The records of this node.
    pub local: &'a ResultStore,
    /// The other live nodes.
    pub others: Vec<NodeId>,
}

impl Search<'_> {
    /// Locates the results of `tasks`, which are in index order. This node is checked first, then the tasks' hosts, and
    /// then all other nodes, which may have copies.
    pub(crate) async fn locate(mut self, job: JobId, tasks: &[TaskView]) -> Vec<TaskResults> {
        let mut all = Vec::with_capacity(tasks.len());
        for tasks in tasks.chunks(PAGE) {
            let mut page = Page::new(tasks);
            if let Some((first, last)) = page.range() {
                page.add(self.me, self.local.range(job, first, last));
            }
            let hosts: SortedSet<NodeId> = page.open.values().map(|(_, host)| *host).collect();
            for is_host in [true, false] {
                let mut nodes = self.others.clone();
                nodes.retain(|node| hosts.contains(node) == is_host);
                self.ask_nodes(job, nodes, &mut page).await;
            }
            all.append(&mut page.found);
        }
        all
    }

    async fn ask_nodes(&mut self, job: JobId, nodes: Vec<NodeId>, page: &mut Page<'_>) {
        let Some((first, last)) = page.range() else {
            return;
        };
        let net = self.net;
        let request = &call::JobResults { job, first, last };
        let asked = nodes.into_iter();
        let asked = asked.map(|node| async move { (node, ask(net, node, request).await) });
        let mut answers: FuturesUnordered<_> = asked.collect();
        while !page.open.is_empty()
            && let Some((node, answer)) = answers.next().await
        {
            match answer {
                Ok(records) => page.add(node, records),
                Err(_) => self.others.retain(|other| *other != node),
            }
        }
    }
}

/// The tasks of one request.
struct Page<'a> {
    tasks: &'a [TaskView],
    found: Vec<TaskResults>,
    /// The position and host of each task that was placed and has not been found, by index.
    open: SortedMap<u32, (usize, NodeId)>,
}

impl<'a> Page<'a> {
    fn new(tasks: &'a [TaskView]) -> Self {
        let open = tasks.iter().enumerate().filter_map(|(at, task)| {
            Some((task.index, (at, task.node.as_ref()?.id.parse().ok()?)))
        });
        Self {
            tasks,
            found: tasks.iter().map(TaskResults::missing).collect(),
            open: open.collect(),
        }
    }

    fn range(&self) -> Option<(u32, u32)> {
        let mut indexes = self.open.keys().copied();
        Some((indexes.next()?, *self.open.last_key_value()?.0))
    }

    /// Takes the records of `node`. Another node than the host counts only with a copy; its own run was a duplicate.
    fn add(&mut self, node: NodeId, records: impl IntoIterator<Item = (u32, Results)>) {
        for (index, results) in records {
            let Some(&(at, host)) = self.open.get(&index) else {
                continue;
            };
            let counts = match results.is_copy {
                true => results.epoch == self.tasks[at].epoch,
                false => node == host,
            };
            if !counts {
                continue;
            }
            // After a partition, the task may have the epoch of a duplicate that was stopped.
            if results.is_partial && self.tasks[at].state == TaskState::Succeeded {
                continue;
            }
            // If no file matched, only the host knows which files there were.
            if !results.is_copy || results.kept.as_ref().ok().map(|it| it.0) != *EMPTY {
                self.open.remove(&index);
            }
            let found = &mut self.found[at];
            found.node = Some(node.to_string());
            found.unmatched = results.unmatched;
            found.problem = results.kept.clone().err();
            if let Ok((name, size)) = results.kept {
                (found.hash, found.size) = (Some(name.to_string()), size);
            }
        }
    }
}

/// Reads and verifies a part of a content. Returns `None` if the node lacks it or does not respond.
pub(crate) async fn read_part(net: &dyn Peers, node: NodeId, part: Part) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    // The node's upload budget may end a response early.
    loop {
        let skip = u32::try_from(bytes.len()).ok()?;
        let (request, limit) = match part {
            Part::List(_) if skip > 0 => return None,
            Part::List(name) => (ContentRequest::List(name), MAX_LIST),
            Part::Chunk(hash) => {
                let (hashes, most) = (vec![hash], CHUNK as u32);
                (ContentRequest::Chunks { hashes, skip, most }, CHUNK)
            }
        };
        let request = PeerRequest::Content(request);
        let opened = timeout(READ_TIMEOUT, open(net, node, &request)).await;
        let mut stream = opened.ok()?.ok()?;
        while let Some(piece) = timeout(READ_TIMEOUT, stream.next()).await.ok()? {
            bytes.extend(piece.ok()?);
            if bytes.len() > limit {
                return None;
            }
        }
        if bytes.len() == skip as usize {
            return None;
        }
        if part.matches(&bytes) {
            return Some(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_api::NodeRef;
    use starling_wire::Time;

    use super::*;

    const HOST: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);

    fn task(state: TaskState, epoch: u64) -> TaskView {
        TaskView {
            id: String::new(),
            index: 0,
            state,
            node: Some(NodeRef {
                id: HOST.to_string(),
                name: String::new(),
            }),
            address: None,
            offered: false,
            epoch,
            attempts: 1,
            moves: 0,
            exit_code: None,
            reason: None,
            started_at_ms: None,
            ended_at_ms: None,
            health: None,
            ready: None,
            waits_for: None,
            progress: None,
            promise: None,
        }
    }

    fn record(epoch: u64, size: u64, is_partial: bool) -> [(u32, Results); 1] {
        let results = Results {
            epoch,
            at: Time::ZERO,
            kept: Ok((Digest([1; 32]), size)),
            is_copy: false,
            is_partial,
            unmatched: Vec::new(),
        };
        [(0, results)]
    }

    #[test]
    fn the_files_of_a_stopped_duplicate_are_not_those_of_a_succeeded_task() {
        let tasks = [task(TaskState::Succeeded, 2)];
        let mut page = Page::new(&tasks);
        page.add(HOST, record(2, 10, true));
        assert_eq!(page.found[0].node, None);
        page.add(HOST, record(1, 99, false));
        assert_eq!(page.found[0].size, 99);
    }

    #[test]
    fn the_record_of_a_duplicate_counts_for_nothing_even_without_a_failure() {
        let tasks = [task(TaskState::Succeeded, 2)];
        let mut page = Page::new(&tasks);
        page.add(OTHER, record(2, 10, false));
        assert_eq!(page.found[0].node, None);
    }

    #[test]
    fn a_failed_task_has_the_files_of_its_last_attempt() {
        let tasks = [task(TaskState::Failed, 2)];
        let mut page = Page::new(&tasks);
        page.add(HOST, record(2, 10, true));
        assert_eq!(page.found[0].size, 10);
    }
}
