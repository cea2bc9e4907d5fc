//! Compares a simulated cluster with its state before an event.

use std::time::Duration;

use starling_api::whatif::{
    PredictedMove, PredictedOutcome, PredictedPreemption, PredictedPromotion,
};
use starling_engine::EventKind;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, Restart, TaskId, Time};

use crate::boot::SNAPSHOT_TIME;
use crate::cluster::Job;
use crate::trial::{Fault, FaultKind, Trial};
use crate::waits;

/// The state before an event.
pub(crate) struct Baseline {
    pub(crate) at: Time,
    /// The jobs without tasks that could start one.
    pub(crate) startable: SortedSet<JobId>,
    pub(crate) running: SortedMap<TaskId, NodeId>,
    /// The number of tasks that each job should have afterwards, by position.
    wanted: SortedMap<usize, u32>,
    homes: SortedMap<String, NodeId>,
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Baseline {
    pub(crate) fn of(trial: &Trial<'_>) -> Self {
        let running = trial.running();
        let homes = trial.engines().take(1).flat_map(|engine| engine.volumes());
        Self {
            at: trial.world.now(),
            startable: trial.startable(),
            wanted: trial.counts(&running),
            running,
            homes: homes
                .filter_map(|home| Some((home.volume.clone(), home.node?)))
                .collect(),
        }
    }

    /// A service on each node shrinks with the cluster, but not to nothing.
    pub(crate) fn expect_loss(&mut self, trial: &Trial<'_>, lost: &SortedSet<NodeId>) {
        for (task, _) in self.running.iter().filter(|(_, node)| lost.contains(node)) {
            let at = trial.positions[&task.job];
            if trial.jobs[at].spec.sharing.each_node {
                self.wanted
                    .entry(at)
                    .and_modify(|it| *it = (*it - 1).max(1));
            }
        }
    }

    pub(crate) fn expect_changes(&mut self, trial: &Trial<'_>) {
        for at in &trial.changed {
            let (job, spec) = (&trial.jobs[*at], &trial.jobs[*at].spec);
            let limit = spec.batch.max_parallel.unwrap_or(u32::MAX);
            // Tasks never exit here, so a job that waits for others to finish cannot start.
            if job.is_simulated() && spec.after.is_empty() && !spec.sharing.each_node {
                self.wanted.insert(*at, spec.count.min(limit));
            }
        }
        self.wanted.retain(|at, _| !trial.stopped.contains(at));
    }

    pub(crate) fn homes(&self) -> &SortedMap<String, NodeId> {
        &self.homes
    }
}

impl Trial<'_> {
    /// The number of running tasks of each job's latest version, by position.
    fn counts(&self, running: &SortedMap<TaskId, NodeId>) -> SortedMap<usize, u32> {
        let mut counts = SortedMap::new();
        for task in running.keys() {
            let at = self.positions[&task.job];
            let job = &self.jobs[at];
            if job.id == task.job {
                *counts.entry(at).or_default() += 1;
            }
        }
        counts
    }

    /// The jobs with too few tasks, each with the numbers of its running and its wanted tasks.
    pub(crate) fn short_jobs(&self, before: &Baseline) -> Vec<(&Job, u32, u32)> {
        let counts = self.counts(&self.running());
        let all = before.wanted.iter().map(|(at, wanted)| {
            let running = counts.get(at).copied().unwrap_or(0);
            (&self.jobs[*at], running, *wanted)
        });
        all.filter(|(_, running, wanted)| running < wanted)
            .collect()
    }

    /// The real index of a task. That of a batch task is unknown if it was pending in the snapshot.
    fn index_of(&self, task: TaskId) -> Option<u32> {
        let Some(job) = self
            .cluster
            .jobs
            .get(self.positions[&task.job])
            .filter(|it| it.id == task.job)
        else {
            return Some(task.index);
        };
        let real = job.placed.iter().map(|(index, ..)| *index);
        let free = (0..).filter(|index| job.placed.iter().all(|it| it.0 != *index));
        let free = free.take(if job.spec.restart == Restart::Always {
            usize::MAX
        } else {
            0
        });
        real.chain(free).nth(task.index as usize)
    }

    pub(crate) fn task_name(&self, task: TaskId) -> String {
        let label = &self.jobs[self.positions[&task.job]].label;
        let index = self.index_of(task);
        index.map_or_else(|| label.clone(), |index| format!("{label}.{index}"))
    }

    pub(crate) fn outcome(&self, before: &Baseline, fault: Option<&Fault>) -> PredictedOutcome {
        let events = || self.world.events.iter().filter(|it| it.0 > before.at);
        let events = || events().filter(|(_, node, _)| !self.lost.contains(node));
        let is_target = |node| fault.is_some_and(|fault| fault.nodes.contains(&node));
        let detected = events().find(|(_, _, event)| {
            event.kind == EventKind::NodeDead && event.node.is_some_and(is_target)
        });
        let preempted = events().filter(|(.., event)| event.kind == EventKind::TaskPreempted);
        let preempted = preempted.filter_map(|(.., event)| {
            Some(PredictedPreemption {
                task: self.task_name(event.task?),
                node: self.cluster.name(event.node?),
                reason: event.detail.clone(),
            })
        });
        let short = self.short_jobs(before);
        let down = short.iter().map(|&(job, running, wanted)| {
            let (cause, mut reason, remedy) = self.diagnose(job);
            let lost = self.lost.iter().map(|node| &self.world.machines[node]);
            let mut tasks = lost.flat_map(|machine| &machine.tasks);
            if tasks.any(|(task, it)| task.job == job.id && it.ended.is_none()) {
                reason += "; its tasks behind the partition keep running";
            }
            job.outage(running, wanted, (cause, reason, remedy))
        });
        let mut down: Vec<_> = down.collect();
        down.order_by(|a, b| (b.service, &a.job).cmp(&(a.service, &b.job)));
        let mut moves = self.moves(before, fault.is_some());
        moves.order_by(|a, b| (a.ready_ms, &a.task).cmp(&(b.ready_ms, &b.task)));
        let stopped = self.stopped.iter().filter(|_| fault.is_none());
        let mut outcome = PredictedOutcome {
            event: fault.map(describe).unwrap_or_default(),
            lost: self
                .cluster
                .names(fault.iter().flat_map(|it| it.nodes.clone())),
            detected_ms: detected.map(|(at, ..)| millis(at.since(before.at))),
            recovery_ms: moves.last().map(|it| it.ready_ms),
            moves,
            preempted: preempted.collect(),
            promoted: self.promoted(before),
            down,
            stopped: stopped.map(|at| self.jobs[*at].label.clone()).collect(),
            ..PredictedOutcome::default()
        };
        if let Some(fault) = fault {
            self.check_needs(before, &mut outcome);
            outcome.problems = self.problems(fault, before, &outcome.down);
        }
        outcome
    }

    /// The time that the simulation skipped while a task of this job waited for its lost node.
    fn skipped_wait(&self, job: &Job) -> Duration {
        // The job with the shortest wait causes the promotion of a shared volume.
        let users = self.jobs.iter().filter(|other| {
            let mut volumes = other.spec.binding_volumes();
            volumes.any(|name| job.spec.binding_volumes().any(|own| own == name))
        });
        let promotion = users.filter_map(|it| it.waits.lost_after).min();
        waits::skipped(job.waits.replace_after.max(promotion.unwrap_or_default()))
    }

    /// The first start of each running task since the event. Rebalancing is no part of the recovery from a fault.
    fn moves(&self, before: &Baseline, is_fault: bool) -> Vec<PredictedMove> {
        let moves = self.running().into_keys().filter_map(|task| {
            let mut starts = self.world.starts.get(&task)?.iter();
            let &(started, node) =
                starts.find(|it| it.0 > before.at && !self.lost.contains(&it.1))?;
            let mut ends = self.world.ends.get(&task).into_iter().flatten();
            let is_rebalanced = ends.any(|end| {
                let was_there = before.running.get(&task) == Some(&end.node);
                was_there && end.at > started && !self.lost.contains(&end.node)
            });
            if is_fault && is_rebalanced {
                return None;
            }
            let job = &self.jobs[self.positions[&task.job]];
            // A task of an update replaces the one with the same index.
            let replaced = job.spec.replaces.map(|job| TaskId { job, ..task });
            let from = before.running.get(&task);
            let from = from.or_else(|| before.running.get(&replaced?));
            let is_displaced = from.is_some_and(|from| self.lost.contains(from));
            let skipped = self.skipped_wait(job) * u32::from(is_displaced);
            let old = from.filter(|from| **from != node);
            let old = old.and_then(|from| self.world.machines[from].tasks.get(&task));
            Some(PredictedMove {
                task: self.task_name(task),
                from: from.map(|from| self.cluster.name(*from)),
                to: self.cluster.name(node),
                ready_ms: millis(started.since(before.at) + skipped + job.startup),
                duplicate: old.is_some_and(|it| it.ended.is_none()),
            })
        });
        moves.collect()
    }

    fn promoted(&self, before: &Baseline) -> Vec<PredictedPromotion> {
        let mut promoted = Vec::new();
        for engine in self.engines() {
            let me = engine.gossip().me();
            let homes = engine.volumes().filter(|home| home.node == Some(me));
            for home in homes.filter(|home| before.homes.get(&home.volume) != Some(&me)) {
                promoted.extend(engine.volume_origin(home).map(|copy| PredictedPromotion {
                    volume: home.volume.clone(),
                    node: self.cluster.name(me),
                    age_ms: millis((Time::ZERO + SNAPSHOT_TIME).since(copy.taken)),
                }));
            }
        }
        promoted.order_by(|a, b| a.volume.cmp(&b.volume));
        promoted
    }
}

fn describe(fault: &Fault) -> String {
    let verb = if fault.name.contains(" and ") {
        "are"
    } else {
        "is"
    };
    let state = match fault.kind {
        FaultKind::PowerOff => "down",
        FaultKind::Kill => "killed",
        FaultKind::Partition => "partitioned from the other nodes",
    };
    format!("{} {verb} {state}", fault.name)
}
