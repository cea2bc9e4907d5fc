//! Chooses the attempt of a task to read, from the nodes' answers to `PeerRequest::Attempts`. The attempt with the
//! highest epoch is the latest.

use starling_api::{ApiError, NodeRef, TaskState, TaskView, codes};
use starling_sorted::SortedMap;
use starling_wire::Epoch;

use super::logs::StoredAttempts;

/// Maximum number of nodes that a message names.
const MAX_NAMED: usize = 3;

/// The location of an attempt's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub node: NodeRef,
    /// The attempt's epoch, or 0 for the latest attempt with output on the node.
    pub epoch: Epoch,
    /// Why a later attempt may have been missed.
    pub warning: Option<String>,
}

/// The nodes' answers about the attempts of a job's tasks.
#[derive(Debug, Default)]
pub struct Survey {
    /// The latest attempt of each task.
    latest: SortedMap<u32, (Epoch, NodeRef)>,
    /// For each task, a node on which retention has deleted its output.
    removed: SortedMap<u32, NodeRef>,
    /// The nodes that did not answer, each with the reason.
    pub unanswered: Vec<(NodeRef, &'static str)>,
}

/// The error for a task that has no placement.
pub fn not_run(task: &TaskView) -> ApiError {
    let waits = task.waits_for.as_deref().unwrap_or("placement on a node");
    ApiError::new(
        codes::NOT_FOUND,
        format!(
            "task {} has not started yet; it is waiting for {waits}",
            task.id
        ),
    )
}

/// Whether a task has run before, and its current placement, if any, may not have started.
pub fn is_between_attempts(task: &TaskView) -> bool {
    let states = [TaskState::Pending, TaskState::Starting, TaskState::Stopped];
    states.contains(&task.state) && (task.attempts > 0 || task.moves > 0)
}

/// The highest epoch that the requested attempt can have. `None` if the nodes need not be asked.
pub fn search_bound(task: &TaskView, previous: bool) -> Option<Epoch> {
    match previous {
        // Every placement of a pending task has ended.
        true if task.state == TaskState::Pending => (task.epoch > 0).then_some(task.epoch),
        true => task.epoch.checked_sub(1),
        false => is_between_attempts(task).then_some(task.epoch),
    }
}

impl Survey {
    /// Adds the answer of a node.
    pub fn add(&mut self, node: &NodeRef, stored: StoredAttempts) {
        for (index, epoch) in stored.latest {
            if self
                .latest
                .get(&index)
                .is_none_or(|(known, _)| *known < epoch)
            {
                self.latest.insert(index, (epoch, node.clone()));
            }
        }
        let removed = stored.removed.into_iter();
        self.removed
            .extend(removed.map(|index| (index, node.clone())));
    }

    fn found(&self, task: &TaskView) -> Option<Source> {
        let (epoch, node) = self.latest.get(&task.index)?.clone();
        // A retry raises the epoch by one, and so does its placement. No attempt fits into such a step.
        let is_certain = task.epoch.saturating_sub(epoch) <= 1 + u64::from(task.moves == 0);
        let nodes = self.unanswered().filter(|_| !is_certain);
        let warning = nodes.map(|nodes| format!("a later attempt may have run on {nodes}"));
        Some(Source {
            node,
            epoch,
            warning,
        })
    }

    /// Locates a task's latest output.
    pub fn latest(&self, task: &TaskView) -> Result<Source, ApiError> {
        let is_unanswered = |node: &NodeRef| self.unanswered.iter().any(|(it, _)| it.id == node.id);
        if !task.node.as_ref().is_some_and(is_unanswered)
            && let Some(source) = self.found(task)
        {
            return Ok(source);
        }
        Ok(Source {
            node: task.node.clone().ok_or_else(|| not_run(task))?,
            epoch: if task.state == TaskState::Running {
                task.epoch
            } else {
                0
            },
            warning: None,
        })
    }

    /// Locates the output of a task's previous attempt.
    pub fn previous(&self, task: &TaskView) -> Result<Source, ApiError> {
        if let Some(source) = self.found(task) {
            return Ok(source);
        }
        let id = &task.id;
        let has_exited = matches!(task.state, TaskState::Succeeded | TaskState::Failed);
        if task.moves == 0 && task.attempts <= u32::from(has_exited) {
            // An owner that took over may not know of earlier placements.
            let remedy = match self.unanswered() {
                Some(nodes) => format!("one may have run on {nodes}"),
                None => "read the current output without --previous".to_owned(),
            };
            let text = format!("task {id} has no previous attempt");
            return Err(ApiError::new(codes::NOT_FOUND, text).with_remedy(remedy));
        }
        let text = format!("the output of the previous attempt of task {id}");
        Err(if let Some(node) = self.removed.get(&task.index) {
            let remedy = format!(
                "raise the limits of {} with `starling up --output-tasks` and `--output-total`",
                node.label()
            );
            ApiError::new(codes::GONE, format!("{text} has been deleted")).with_remedy(remedy)
        } else if let Some(nodes) = self.unanswered() {
            ApiError::new(codes::UNAVAILABLE, format!("{text} was not found"))
                .with_remedy(format!("it may be on {nodes}"))
        } else {
            let text =
                format!("the previous attempt of task {id} wrote no output, or its node has left");
            ApiError::new(codes::NOT_FOUND, text)
                .with_remedy(format!("`starling why {id}` shows how it ended"))
        })
    }

    /// Names the nodes that did not answer, if any.
    fn unanswered(&self) -> Option<String> {
        let named = self.unanswered.iter().take(MAX_NAMED);
        let mut named: Vec<_> = named
            .map(|(node, why)| format!("{} ({why})", node.label()))
            .collect();
        if self.unanswered.len() > MAX_NAMED {
            named.push(format!("{} more", self.unanswered.len() - MAX_NAMED));
        }
        (!named.is_empty()).then(|| named.join(" or "))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn node(name: &str) -> NodeRef {
        NodeRef {
            id: name.into(),
            name: name.into(),
        }
    }

    fn task(state: &str, epoch: Epoch, attempts: u32, moves: u32) -> TaskView {
        let task = serde_json::json!({
            "id": "web.0", "index": 0, "state": state, "node": node("a"),
            "epoch": epoch, "attempts": attempts, "moves": moves,
        });
        serde_json::from_value(task).unwrap()
    }

    fn stored(epoch: Epoch) -> StoredAttempts {
        StoredAttempts {
            latest: vec![(0, epoch)],
            removed: Vec::new(),
        }
    }

    #[test]
    fn the_highest_epoch_on_any_node_is_chosen() {
        let mut survey = Survey::default();
        for (name, epoch) in [("a", 1), ("b", 5), ("c", 3)] {
            survey.add(&node(name), stored(epoch));
        }
        survey.unanswered.push((node("d"), "unreachable"));
        let source = survey.previous(&task("running", 7, 3, 0)).unwrap();
        assert_eq!(
            (source.node, source.epoch, source.warning),
            (node("b"), 5, None)
        );
        assert_eq!(survey.latest(&task("starting", 7, 3, 0)).unwrap().epoch, 5);
        let warning = survey.previous(&task("running", 8, 3, 1)).unwrap().warning;
        assert!(warning.unwrap().ends_with("d (unreachable)"));
        // A node that cannot list its attempts may still serve the latest one.
        survey.unanswered.push((node("a"), "timed out"));
        let source = survey.latest(&task("pending", 8, 4, 0)).unwrap();
        assert_eq!((source.node, source.epoch), (node("a"), 0));
    }

    #[test]
    fn a_missing_previous_attempt_is_explained() {
        let mut survey = Survey::default();
        let explains = |survey: &Survey, task: &TaskView, part: &str| {
            let error = survey.previous(task).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        };
        explains(&survey, &task("running", 1, 0, 0), "no previous attempt");
        explains(&survey, &task("failed", 1, 1, 0), "no previous attempt");
        let retried = task("running", 3, 1, 0);
        explains(&survey, &retried, "wrote no output");
        survey.unanswered.push((node("b"), "timed out"));
        explains(&survey, &retried, "b (timed out)");
        explains(
            &survey,
            &task("running", 1 << 33, 0, 0),
            "may have run on b",
        );
        survey.removed.insert(0, node("a"));
        explains(&survey, &retried, "has been deleted");
    }
}
