//! Checks that run after the faults have ended.

use std::fmt::Write as _;
use std::time::Duration;

use starling_engine::{Engine, EventKind, JobState};
use starling_sorted::SortedSet;
use starling_wire::{JobId, NodeId, TaskId};

use super::FaultProfile;
use super::run::{Run, SECOND};
use crate::sim::World;

impl Run {
    /// Checks that every acknowledged job succeeds on all nodes that store it.
    pub(super) fn check_all_finish(&mut self) -> Result<(), String> {
        self.jobs()
            .into_iter()
            .try_for_each(|id| self.check_succeeds(id))
    }

    /// Checks that a job succeeds on all nodes that store it, and that its result is announced once.
    pub(super) fn check_succeeds(&mut self, id: JobId) -> Result<(), String> {
        self.check_finishes(id, true)?;
        self.check_announced(id)?;
        self.check_announced_once(id)
    }

    /// Checks that a job finishes on all nodes that store it, and whether all its tasks succeed.
    pub(super) fn check_finishes(&mut self, id: JobId, succeeds: bool) -> Result<(), String> {
        let finished = |w: &World| {
            let engines = w
                .machines
                .iter()
                .filter_map(|machine| machine.engine.as_ref());
            let mut held = engines.filter_map(|engine| engine.job(id)).peekable();
            held.peek().is_some() && held.all(|job| job.state.is_over())
        };
        if !self.world.run_until(self.finish_timeout(), finished) {
            let history = self.history(id, None);
            return Err(format!(
                "job {id} did not finish:{}{history}",
                self.describe_job(id)
            ));
        }
        for node in &self.nodes {
            let Some(job) = self.world.job(*node, id) else {
                continue;
            };
            let all = job.counts.succeeded == job.spec.count;
            if job.state != JobState::Finished || all != succeeds {
                let (seen, history) = (self.describe_job(id), self.history(id, None));
                let result = if succeeds { "succeed" } else { "fail" };
                return Err(format!(
                    "{node:?} does not see {id} {result}:{seen}{history}"
                ));
            }
        }
        Ok(())
    }

    /// Time allowed for jobs to finish. Slowdown limits, devices and quotas can force tasks to run one after another.
    fn finish_timeout(&self) -> Duration {
        match self.weather {
            FaultProfile::Pressed | FaultProfile::Shared => 400 * SECOND,
            // A task may be small, slowed and on a slow machine.
            FaultProfile::Targets => 1_500 * SECOND,
            _ => 150 * SECOND,
        }
    }

    /// Checks that the job's result is announced. Two cases are excused if they occur after all tasks have started: an
    /// owner was destroyed, or an owner made an unconfirmed write. That owner may have stored the announcement as made,
    /// and then crashed.
    fn check_announced(&mut self, id: JobId) -> Result<(), String> {
        let announced = |w: &World| {
            let mut events = w.events.iter().rev();
            events.any(|(_, _, e)| e.kind == EventKind::JobFinished && e.job == Some(id))
        };
        let starts = self.world.starts.iter().filter(|(task, _)| task.job == id);
        let firsts = starts.filter_map(|(_, starts)| starts.first().map(|(at, _)| *at));
        let last = firsts.max().unwrap_or_default();
        let destroyed = self.lost.as_slice();
        let jobs = self
            .nodes
            .iter()
            .filter_map(|node| self.world.job(*node, id));
        let mut owners: Vec<NodeId> = jobs.flat_map(|job| job.owners.iter().copied()).collect();
        // A former acting owner may have been replaced since.
        let events = self.world.events.iter();
        let acted = events.filter(|(_, _, event)| event.job == Some(id));
        owners.extend(acted.map(|(_, by, _)| *by));
        if self.world.was_killed(destroyed, last)
            || self.world.wrote_unconfirmed(&owners, last)
            || self.world.run_until(30 * SECOND, announced)
        {
            return Ok(());
        }
        let (seen, history) = (self.describe_job(id), self.history(id, None));
        Err(format!(
            "the result of {id} was never announced:{seen}{history}"
        ))
    }

    /// Checks that no node announces a result twice. If no node can be wrongly marked dead, only one node may announce
    /// it.
    fn check_announced_once(&self, id: JobId) -> Result<(), String> {
        let mut announced: SortedSet<(Option<NodeId>, Option<TaskId>)> = SortedSet::new();
        for (at, by, event) in &self.world.events {
            let ends = matches!(event.kind, EventKind::JobFinished | EventKind::TaskEnded);
            if !ends || event.job != Some(id) {
                continue;
            }
            let by = (self.weather != FaultProfile::Clear).then_some(*by);
            if !announced.insert((by, event.task)) {
                let history = self.history(id, event.task);
                return Err(format!(
                    "at {at} the result of {id} {:?} was announced twice:{history}",
                    event.task
                ));
            }
        }
        Ok(())
    }

    /// Checks that no task still runs and no allocation of an acknowledged job remains.
    pub(super) fn check_no_leaks(&mut self) -> Result<(), String> {
        // A job that was accepted but never acknowledged may have started late.
        let idle = |w: &World| {
            let mut tasks = w.machines.iter().flat_map(|m| m.tasks.values());
            let mut jobs = w
                .machines
                .iter()
                .flat_map(|m| &m.engine)
                .flat_map(|engine| engine.jobs());
            tasks.all(|runs| runs.ended.is_some()) && jobs.all(|job| job.state.is_over())
        };
        self.world.run_until(120 * SECOND, idle);
        self.world.run_for(30 * SECOND);
        let jobs = self.jobs();
        for machine in &self.world.machines {
            let node = machine.node;
            let mut tasks = machine.tasks.iter();
            if let Some((task, _)) = tasks.find(|(_, runs)| runs.ended.is_none()) {
                let (now, seen) = (self.world.now(), self.describe_job(task.job));
                let history = self.history(task.job, None);
                return Err(format!(
                    "at {now} {node:?} still runs {task}:{seen}{history}"
                ));
            }
            let engine = machine.engine.iter();
            let mut held = engine.flat_map(|engine| engine.held());
            if let Some(held) = held.find(|held| jobs.contains(&held.task.job)) {
                let seen = self.describe_job(held.task.job);
                let (now, history) = (self.world.now(), self.history(held.task.job, None));
                return Err(format!(
                    "at {now} {node:?} still has the allocation {held:?}:{seen}{history}"
                ));
            }
        }
        match self.world.violations().first() {
            None => Ok(()),
            Some(violation) => Err(violation.clone()),
        }
    }

    /// Describes each owner's view of a job and each host's allocations for it.
    pub(super) fn describe_job(&self, id: JobId) -> String {
        let mut seen = String::new();
        for node in &self.nodes {
            if let Some(job) = self.world.job(*node, id) {
                let (owners, counts) = (&job.owners, job.counts);
                let (actor, term) = (job.actor, job.term);
                let _ = write!(
                    seen,
                    "\n{node:?}: acting owner {actor:?}, term {term}, owners {owners:?}, {counts:?}"
                );
                if let Some((_, waits)) = &job.waits {
                    let _ = write!(seen, ", waits for {waits}");
                }
            }
            let engine = self.world.engine(*node).into_iter();
            let held = engine.flat_map(Engine::held);
            for held in held.filter(|held| held.task.job == id) {
                let _ = write!(seen, "\n{node:?} holds {held:?}");
            }
        }
        seen
    }

    /// Lists the events of a job or task, and all node deaths.
    pub(super) fn history(&self, id: JobId, task: Option<TaskId>) -> String {
        let concerns = |e: &starling_engine::Event| {
            (e.job.is_none() && e.kind == EventKind::NodeDead)
                || (e.job == Some(id) && (task.is_none() || e.task.is_none() || e.task == task))
        };
        let announced = self.world.events.iter().filter(|(_, _, e)| concerns(e));
        announced
            .map(|(at, by, e)| format!("\n{at} {by:?} {:?} {:?} {}", e.kind, e.node, e.detail))
            .collect()
    }
}
