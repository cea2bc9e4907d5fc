//! Tracks the requests and reports of each task. It does no I/O: it filters duplicate reports, and computes the
//! requests for a replacement runner.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::Outcome;

use crate::launch::{Allocation, ExecEvent, Launch, TaskLimits};
use crate::protocol::{Event, Request};
use crate::runner::Key;
use crate::task_pids::TaskPids;

/// The state of a task, as reported to the daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// A start was requested. The launch is retained for resending.
    Requested(Box<Launch>),
    /// Known only by its key: a stop was requested, or an earlier daemon queued it in the runner.
    Unknown,
    /// It has a process.
    Running,
    /// Its end has been reported.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TrackedTask {
    stage: Stage,
    stop: Option<Outcome>,
    /// The sum of all resize requests.
    limits: Option<TaskLimits>,
}

impl From<Stage> for TrackedTask {
    fn from(stage: Stage) -> Self {
        Self {
            stage,
            stop: None,
            limits: None,
        }
    }
}

/// All tasks, from their first request to their acknowledged exit.
#[derive(Debug, Default)]
pub(super) struct TaskTracker {
    tasks: SortedMap<Key, TrackedTask>,
    /// The main PIDs of running tasks.
    pids: TaskPids,
}

impl TaskTracker {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Starts tracking from the runner's allocations, which the daemon has already received.
    pub(super) fn of(allocations: &[Allocation]) -> Self {
        let entry = |allocation: &Allocation| {
            let stage = match allocation {
                Allocation { ended: Some(_), .. } => Stage::Ended,
                Allocation { pid: 0, .. } => Stage::Unknown,
                _ => Stage::Running,
            };
            (
                (allocation.task, allocation.epoch),
                TrackedTask::from(stage),
            )
        };
        let pids = TaskPids::default();
        for allocation in allocations
            .iter()
            .filter(|allocation| allocation.ended.is_none())
        {
            pids.begin((allocation.task, allocation.epoch), allocation.pid);
        }
        Self {
            tasks: allocations.iter().map(entry).collect(),
            pids,
        }
    }

    /// The main PIDs of running tasks, kept up to date.
    pub(super) fn pids(&self) -> TaskPids {
        self.pids.clone()
    }

    /// Records a start request. Returns false if the task is already tracked.
    pub(super) fn start(&mut self, launch: &Launch) -> bool {
        let key = (launch.task, launch.epoch);
        if self.tasks.contains_key(&key) {
            return false;
        }
        self.tasks
            .insert(key, Stage::Requested(Box::new(launch.clone())).into());
        true
    }

    /// Records a stop request.
    pub(super) fn stop(&mut self, key: Key, outcome: &Outcome) {
        let entry = self
            .tasks
            .entry(key)
            .or_insert_with(|| Stage::Unknown.into());
        if entry.stop.is_none() || *outcome == Outcome::Stopped {
            entry.stop = Some(outcome.clone());
        }
    }

    /// Records a resize. Returns the request for the runner, unless it would change nothing.
    pub(super) fn resize(&mut self, key: Key, limits: TaskLimits) -> Option<Request> {
        let entry = self.tasks.get_mut(&key)?;
        let limits = limits.after(entry.limits);
        let is_new = entry.limits.replace(limits) != Some(limits);
        is_new.then_some(Request::Resize(key.0, key.1, limits))
    }

    /// Records the acknowledgement of an exit. Returns false if the task has not exited.
    pub(super) fn acknowledge(&mut self, key: Key) -> bool {
        let ended = self
            .tasks
            .get(&key)
            .is_some_and(|entry| entry.stage == Stage::Ended);
        if ended {
            self.tasks.remove(&key);
        }
        ended
    }

    /// Applies an event from the runner, and returns it unless it is a duplicate.
    pub(super) fn apply(&mut self, event: Event) -> Option<ExecEvent> {
        match event {
            Event::Started(task, epoch, pid) => {
                let entry = self.tasks.get_mut(&(task, epoch))?;
                if !matches!(entry.stage, Stage::Requested(_) | Stage::Unknown) {
                    return None;
                }
                entry.stage = Stage::Running;
                self.pids.begin((task, epoch), pid);
                Some(ExecEvent::Started { task, epoch, pid })
            }
            Event::Progress(task, epoch, progress) => {
                let entry = self.tasks.get(&(task, epoch))?;
                (entry.stage == Stage::Running).then_some(ExecEvent::Progress {
                    task,
                    epoch,
                    progress,
                })
            }
            Event::Ended(task, epoch, outcome) => {
                let entry = self.tasks.get_mut(&(task, epoch))?;
                if entry.stage == Stage::Ended {
                    return None;
                }
                entry.stage = Stage::Ended;
                self.pids.end((task, epoch));
                Some(ExecEvent::Ended {
                    task,
                    epoch,
                    outcome,
                })
            }
            Event::Warning(text) => Some(ExecEvent::Warning(text)),
            Event::Held(_)
            | Event::Ready(_)
            | Event::CanResize
            | Event::HasContexts
            | Event::CanIsolate
            | Event::Release(_)
            | Event::Context(..) => None,
        }
    }

    /// Reconciles with the allocations of a newly connected runner. Returns the events for the daemon and the requests
    /// for the runner.
    pub(super) fn reconcile(
        &mut self,
        allocations: &[Allocation],
    ) -> (Vec<ExecEvent>, Vec<Request>) {
        let mut events = Vec::new();
        let mut acknowledged = Vec::new();
        let present: SortedSet<Key> = allocations
            .iter()
            .map(|allocation| (allocation.task, allocation.epoch))
            .collect();
        for &Allocation {
            task,
            epoch,
            pid,
            ref ended,
            ..
        } in allocations
        {
            let event = match (ended, self.tasks.contains_key(&(task, epoch))) {
                // Every unacknowledged task is tracked, so this one was acknowledged.
                (_, false) => {
                    acknowledged.push((task, epoch));
                    continue;
                }
                (Some(outcome), true) => Event::Ended(task, epoch, outcome.clone()),
                (None, true) if pid == 0 => continue,
                (None, true) => Event::Started(task, epoch, pid),
            };
            events.extend(self.apply(event));
        }
        let mut resend = Vec::new();
        let mut changes = Vec::new();
        for (&(task, epoch), entry) in &mut self.tasks {
            let absent = !present.contains(&(task, epoch));
            let begun = entry.stage == Stage::Running
                || (entry.stage == Stage::Unknown && entry.stop.is_none());
            if absent && begun {
                entry.stage = Stage::Ended;
                self.pids.end((task, epoch));
                events.push(ExecEvent::Ended {
                    task,
                    epoch,
                    outcome: Outcome::Lost,
                });
            }
            match (&entry.stage, &entry.stop) {
                (Stage::Ended, _) => continue,
                (_, Some(outcome)) => changes.push(Request::Stop(task, epoch, outcome.clone())),
                (Stage::Requested(launch), None) if absent => resend.push((**launch).clone()),
                _ => {}
            }
            changes.extend(entry.limits.map(|it| Request::Resize(task, epoch, it)));
        }
        let mut requests = vec![Request::Acknowledge(acknowledged), Request::Start(resend)];
        requests.append(&mut changes);
        (events, requests)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use starling_wire::jobs::Progress;
    use starling_wire::{JobId, TaskId};

    fn launch(index: u32) -> Launch {
        Launch {
            task: TaskId {
                job: JobId(1),
                index,
            },
            epoch: 1,
            command: vec!["x".repeat(1000)],
            env: BTreeMap::new(),
            dir: None,
            user: None,
            cpu_limit: None,
            memory_limit: None,
            pids_limit: None,
            isolation: Default::default(),
            grace_ms: 0,
            lease: None,
            fence: false,
            progress: false,
            attached: false,
            container: None,
            steps: Vec::new(),
            machine: None,
            note: Vec::new(),
        }
    }

    fn allocation(index: u32, pid: u32, ended: Option<Outcome>) -> Allocation {
        Allocation {
            task: TaskId {
                job: JobId(1),
                index,
            },
            epoch: 1,
            pid,
            ended,
            note: Vec::new(),
        }
    }

    #[test]
    fn duplicate_events_are_dropped() {
        let mut tracker = TaskTracker::default();
        let task = launch(0).task;
        assert!(tracker.start(&launch(0)) && !tracker.start(&launch(0)));
        assert!(tracker.apply(Event::Started(task, 1, 5)).is_some());
        assert!(tracker.apply(Event::Started(task, 1, 5)).is_none());
        let progress = Event::Progress(task, 1, Progress::default());
        assert!(tracker.apply(progress).is_some());
        assert!(!tracker.acknowledge((task, 1)));
        assert!(
            tracker
                .apply(Event::Ended(task, 1, Outcome::Exited(0)))
                .is_some()
        );
        assert!(
            tracker
                .apply(Event::Ended(task, 1, Outcome::Exited(0)))
                .is_none()
        );
        assert!(tracker.acknowledge((task, 1)) && !tracker.acknowledge((task, 1)));
        assert!(
            tracker
                .apply(Event::Ended(task, 1, Outcome::Exited(0)))
                .is_none()
        );
    }

    #[test]
    fn a_new_runner_is_reconciled() {
        let mut tracker = TaskTracker::default();
        for index in 0..6 {
            tracker.start(&launch(index));
        }
        for index in [1, 2, 3] {
            tracker.apply(Event::Started(launch(index).task, 1, 9));
        }
        tracker.apply(Event::Ended(launch(3).task, 1, Outcome::Exited(0)));
        tracker.stop((launch(4).task, 1), &Outcome::Evicted);
        tracker.stop((launch(4).task, 1), &Outcome::Stopped);
        tracker.stop((launch(4).task, 1), &Outcome::Evicted);
        // Tasks 0 and 5 never arrived, 1 is reported as lost, 2 vanished, 3 awaits its acknowledgement, and 7 was
        // acknowledged.
        let there = [
            allocation(1, 0, Some(Outcome::Lost)),
            allocation(3, 0, Some(Outcome::Exited(0))),
            allocation(7, 0, Some(Outcome::Exited(0))),
        ];
        let (events, requests) = tracker.reconcile(&there);
        let lost = |index| ExecEvent::Ended {
            task: launch(index).task,
            epoch: 1,
            outcome: Outcome::Lost,
        };
        assert_eq!(events, [lost(1), lost(2)]);
        let [
            Request::Acknowledge(forget),
            Request::Start(resend),
            Request::Stop(stop, 1, outcome),
        ] = &requests[..]
        else {
            panic!("{requests:?}");
        };
        assert_eq!(forget[..], [(launch(7).task, 1)]);
        assert_eq!(resend[..], [launch(0), launch(5)]);
        assert_eq!((*stop, outcome), (launch(4).task, &Outcome::Stopped));
    }

    #[test]
    fn resizes_are_merged_and_repeated_for_a_new_connection() {
        let (mut tracker, launch) = (TaskTracker::default(), launch(0));
        let key = (launch.task, launch.epoch);
        let limits = |cpu, memory| TaskLimits::new(cpu, None, Some(memory));
        assert!(tracker.resize(key, limits(1, 9)).is_none());
        tracker.start(&launch);
        assert!(tracker.resize(key, limits(1, 9)).is_some());
        assert!(tracker.resize(key, limits(2, 5)).is_some());
        assert!(tracker.resize(key, limits(2, 5)).is_none());
        let (_, requests) = tracker.reconcile(&[]);
        assert!(
            matches!(&requests[1..], [Request::Start(_), Request::Resize(.., sum)] if *sum == limits(2, 9)),
            "{requests:?}"
        );
    }
}
