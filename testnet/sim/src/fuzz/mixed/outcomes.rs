//! The oracles that compare each job with the user's commands, once the faults have ended.

use std::fmt::Write as _;
use std::time::Duration;

use starling_engine::declared::name_of;
use starling_engine::{EventKind, Job, TaskState};
use starling_sorted::SortedSet;
use starling_wire::job::Reconcile;
use starling_wire::{JobId, Restart};

use super::client::Submitted;
use super::hosts::suits;
use super::job::{FLAKY, version_of};
use super::model::Field;
use super::run::{Run, Verdict};

/// Maximum time between two runs of a schedule that is due every minute.
const RUN_INTERVAL: Duration = Duration::from_secs(65);

impl Run<'_> {
    pub(super) fn outcomes(&self, job: &Submitted) -> Vec<(&'static str, Verdict)> {
        let is_declared = job.spec.is_declarable();
        let Some(id) = job
            .ids
            .first()
            .map(|it| &it.0)
            .or_else(|| is_declared.then_some(&JobId(0)))
        else {
            return Vec::new();
        };
        let mut verdicts = match &job.spec {
            spec if spec.schedule.is_some() => vec![("schedule", self.schedule(job))],
            spec if spec.restart == Restart::Always => vec![
                ("replicas", self.replicas(job)),
                ("last-command", self.last_command(job)),
                ("status", self.status(job)),
                (
                    "version",
                    self.version(
                        job,
                        self.processes_of(job)
                            .map(|it| version_of(&it.2.spec))
                            .next(),
                    ),
                ),
            ],
            spec if spec.batch.offers => vec![("completion", self.launches(job, *id))],
            _ => vec![
                ("completion", self.completion(job, *id)),
                ("results", self.results(job, *id)),
                ("announcement", self.announcement(job, *id)),
            ],
        };
        let is_stored = |id: &JobId| self.world.live().any(|machine| machine.stores(*id));
        let is_lost =
            !is_declared && self.may_be_lost(job) && !job.ids.iter().all(|(id, _)| is_stored(id));
        let lacks_quorum = !is_declared
            && job.ids.len() > 1
            && self.destroyed.len() > 1
            && self.world.live().count() == 1;
        for (_, verdict) in &mut verdicts {
            match verdict {
                Verdict::Violated(_) if is_lost => {
                    *verdict = Verdict::Excused("all disks with its record were destroyed")
                }
                Verdict::Violated(_) if lacks_quorum => {
                    *verdict =
                        Verdict::Excused("an update has lost two of its three owners for good")
                }
                Verdict::Violated(problem) => {
                    let kind = if is_declared || job.spec.restart != Restart::Always {
                        ""
                    } else {
                        "is undeclared, and "
                    };
                    *problem = format!("{} {kind}{problem}{}", job.spec.name, self.describe(job))
                }
                _ => {}
            }
        }
        verdicts
    }

    /// A missing task is a violation unless it cannot start.
    fn lacks(&self, job: &Submitted, problem: String) -> Verdict {
        self.obstacle(job)
            .map_or(Verdict::Violated(problem), Verdict::Excused)
    }

    /// One version of a service runs, with a count that the user has requested.
    fn replicas(&self, job: &Submitted) -> Verdict {
        let tasks: Vec<_> = self.processes_of(job).map(|(_, task, _)| task).collect();
        if tasks.iter().any(|task| task.job != tasks[0].job) {
            return Verdict::Violated("runs in several versions".to_owned());
        }
        if tasks.iter().collect::<SortedSet<_>>().len() < tasks.len() {
            return Verdict::Violated("runs a task twice".to_owned());
        }
        let mut counts = job.counts.clone();
        if job.spec.sharing.each_node {
            counts = [self.world.live().filter(|it| suits(it, &job.spec)).count() as u32].into();
        }
        counts.extend(
            job.spec
                .sizing
                .count
                .iter()
                .flat_map(|it| it.min..=it.max.unwrap_or(it.min)),
        );
        counts.extend(
            (job.commands.contains("stop")
                || self.predicted(job, Field::Runs).contains(&0)
                || job.spec.sizing.sleep_after_ms.is_some())
            .then_some(0),
        );
        self.compare_count(job, &counts)
    }

    fn compare_count(&self, job: &Submitted, counts: &SortedSet<u32>) -> Verdict {
        let running = self.processes_of(job).count() as u32;

        let problem = format!("has {running} replicas instead of {counts:?}");
        match counts.last() {
            _ if counts.contains(&running) => Verdict::Holds,
            Some(most) if running < *most => self.lacks(job, problem),
            _ => Verdict::Violated(problem),
        }
    }

    /// Whether one of the last updates was reported as failed, so that an earlier version stays.
    fn is_rolled_back(&self, job: &Submitted) -> bool {
        self.last_wishes(job, Field::Version)
            .0
            .iter()
            .any(|it| self.has_failed(job, it.value, it.sent))
    }

    fn last_command(&self, job: &Submitted) -> Verdict {
        let runs = self.predicted(job, Field::Runs);
        if !runs.contains(&1) {
            return self.compare_count(job, &[0].into());
        }
        if job.spec.sharing.each_node || !job.spec.sizing.is_default() {
            return Verdict::Excused("the cluster chooses the count");
        }
        let (mut counts, versions) = (
            self.predicted(job, Field::Count),
            self.last_wishes(job, Field::Version).0,
        );
        if self.is_rolled_back(job)
            && self
                .last_wishes(job, Field::Count)
                .0
                .iter()
                .any(|it| versions.iter().any(|other| other.request == it.request))
        {
            // The count of a failed update is rolled back with it.
            counts.extend(&job.counts);
        }
        // Without a declaration, a failed or cancelled update returns to its predecessor, also if that was stopped meanwhile.
        let is_cancelled = versions
            .iter()
            .any(|it| self.history.cancellations.contains(&it.request));
        let is_stopped = !job.spec.is_declarable()
            && (is_cancelled || self.is_rolled_back(job))
            && job.commands.contains("stop");
        counts.extend((is_stopped || runs.contains(&0)).then_some(0));
        match self.compare_count(job, &counts) {
            Verdict::Violated(_) if self.awaits_dependency(job) => {
                Verdict::Excused("its update waits for a dependency")
            }
            verdict => verdict,
        }
    }

    /// The definition of the last command runs.
    fn version(&self, job: &Submitted, running: Option<u32>) -> Verdict {
        let versions = self.predicted(job, Field::Version);
        match running {
            _ if !job.spec.is_declarable() => Verdict::Excused("it is not declared"),
            None => Verdict::Excused("it has no task"),
            Some(version) if versions.contains(&version) => Verdict::Holds,
            Some(_) if self.is_rolled_back(job) => Verdict::Excused("its last update has failed"),
            Some(_) if self.awaits_dependency(job) => {
                Verdict::Excused("its update waits for a dependency")
            }
            Some(version) => {
                Verdict::Violated(format!("runs version {version} instead of {versions:?}"))
            }
        }
    }

    /// The acting owners show as many running tasks as there are processes.
    fn status(&self, job: &Submitted) -> Verdict {
        let acting = self
            .records(job.number)
            .filter(|(node, it)| it.actor == *node);
        let shown: usize = acting
            .map(|(node, it)| {
                // Clients show the tasks of an absent host as unreachable.
                let is_present = |host| {
                    self.world
                        .engine(node)
                        .is_some_and(|it| it.absent_since(&host).is_none())
                };
                it.tasks
                    .iter()
                    .filter(|task| {
                        task.state == TaskState::Running && task.node.is_some_and(is_present)
                    })
                    .count()
            })
            .sum();
        let real = self.processes_of(job).count();
        (shown != real)
            .then(|| format!("is shown with {shown} running tasks, but has {real}"))
            .into()
    }

    fn schedule(&self, job: &Submitted) -> Verdict {
        let last = self.history.started.get(&job.number);
        let active = self
            .records(job.number)
            .map(|it| it.1)
            .filter(|it| it.spec.run_of.is_none() && !it.state.is_over());
        let (active, runs) = (
            active.map(|it| it.id).collect::<SortedSet<_>>().len() as u32,
            self.predicted(job, Field::Runs),
        );
        if job.commands.contains("stop") && !job.spec.is_declarable() {
            Verdict::Excused("it was stopped")
        } else if !runs.contains(&active) {
            Verdict::Violated(format!("has {active} active schedules instead of {runs:?}"))
        } else if active == 0 {
            Verdict::Holds
        } else if last.is_some_and(|at| self.world.now().since(*at) < RUN_INTERVAL) {
            if job.spec.is_declarable() {
                self.version(job, self.history.versions.get(&job.number).copied())
            } else {
                Verdict::Holds
            }
        } else {
            self.lacks(job, "has missed a run".to_owned())
        }
    }

    fn launches(&self, job: &Submitted, id: JobId) -> Verdict {
        let is_served = |it: &Job| it.counts.ended() >= job.spec.count;
        match self.world.records(id).all(|(_, it)| is_served(it)) {
            true => Verdict::Holds,
            false => self.lacks(job, "has not finished its launches".to_owned()),
        }
    }

    /// A batch job finishes on all its owners.
    fn completion(&self, job: &Submitted, id: JobId) -> Verdict {
        let is_open = self.world.records(id).any(|(_, it)| !it.state.is_over());
        match is_open || !self.history.finished.contains(&id) {
            true => self.lacks(job, "has not finished".to_owned()),
            false => Verdict::Holds,
        }
    }

    /// All owners of a finished job show the results that its processes had.
    fn results(&self, job: &Submitted, id: JobId) -> Verdict {
        let records: Vec<&Job> = self.world.records(id).map(|(_, it)| it).collect();
        if records.is_empty() || records.iter().any(|it| !it.state.is_over()) {
            return Verdict::Excused("it is unfinished, or its records have expired");
        }
        if records.iter().any(|it| it.counts != records[0].counts) {
            return Verdict::Violated("has different results on its owners".to_owned());
        }
        let mut tasks = records
            .iter()
            .flat_map(|it| (0..).map(|index| it.task_id(index)).zip(&it.tasks));
        let wrong = tasks.find(|(id, task)| match task.state {
            TaskState::Succeeded => !self
                .world
                .ends
                .get(id)
                .into_iter()
                .flatten()
                .any(|end| end.outcome.is_success()),
            TaskState::Failed => !job.spec.env.contains_key(FLAKY),
            _ => !job.commands.contains("stop"),
        });
        wrong
            .map(|(id, task)| {
                format!(
                    "shows task {} as {:?} ({:?})",
                    id.index, task.state, task.outcome
                )
            })
            .into()
    }

    /// The end of a job is announced, and by no node twice.
    fn announcement(&self, job: &Submitted, id: JobId) -> Verdict {
        if !self.history.finished.contains(&id) {
            return Verdict::Excused("it cannot finish");
        }
        let Some(nodes) = self.history.announced.get(&id) else {
            let starts = self.world.starts.iter().filter(|(task, _)| task.job == id);
            let since = starts
                .filter_map(|(_, all)| Some(all.first()?.0))
                .max()
                .unwrap_or_default();
            return match self.world.was_killed(&self.erased, since)
                || self.world.wrote_unconfirmed(&self.world.nodes(), since)
            {
                true => Verdict::Excused("an owner may have failed between storing and announcing"),
                false => Verdict::Violated("has finished without an announcement".to_owned()),
            };
        };
        if nodes.iter().collect::<SortedSet<_>>().len() == nodes.len() {
            Verdict::Holds
        } else if job.spec.env.contains_key(FLAKY) || job.spec.sharing.gang {
            Verdict::Excused("it may have been reopened")
        } else if job.spec.reconcile == Reconcile::Replacement && self.ran_after_its_end(id) {
            Verdict::Excused("a replacement outranked the first result")
        } else if nodes.iter().any(|node| self.erased.contains(node)) {
            Verdict::Excused("the announcer's disk was restored")
        } else {
            Verdict::Violated(format!("was announced by {nodes:?}"))
        }
    }

    /// Whether a process of a job succeeded after the job's first announcement.
    fn ran_after_its_end(&self, id: JobId) -> bool {
        let mut events = self.world.events.iter();
        let first = events.find(|(.., it)| (it.kind, it.job) == (EventKind::JobFinished, Some(id)));
        let ends = self.world.ends.iter().filter(|(task, _)| task.job == id);
        ends.flat_map(|(_, all)| all)
            .any(|end| end.outcome.is_success() && first.is_some_and(|(at, ..)| end.at > *at))
    }

    /// The processes and records of a job, for a failure's message.
    pub(super) fn describe(&self, job: &Submitted) -> String {
        let mut text = String::new();
        for (machine, task, _) in self.processes_of(job).take(8) {
            let _ = write!(text, "\n  {:?} runs {task}", machine.node);
        }
        for (node, it) in self
            .records(job.number)
            .filter(|(_, it)| it.spec.run_of.is_none() || !it.state.is_over())
        {
            let Job {
                id,
                state,
                actor,
                term,
                owners,
                counts,
                ..
            } = it;
            let _ = write!(
                text,
                "\n  {node:?}: {id} is {state:?}, {actor:?} of {owners:?} acts in term {term}, {} of {} run, {} start, {} succeeded",
                counts.running,
                it.wanted(),
                counts.starting,
                counts.succeeded
            );
            if it.is_updating() {
                let _ = write!(text, ", {:?}", it.update);
            }
            if let Some(reason) = self
                .world
                .engine(node)
                .and_then(|engine| engine.update_reason(*id))
            {
                let _ = write!(text, ", {reason}");
            }
            if let Some((_, waits)) = &it.waits {
                let _ = write!(text, ", waits for {waits}");
            }
        }
        for machine in self.world.live().take(8) {
            if let Some(table) = machine.engine.as_ref().map(|it| it.declarations())
                && let Some(row) = table.service(&name_of(&job.spec))
            {
                let current = row
                    .current
                    .as_ref()
                    .map(|it| (it.job, it.phase, it.actor, &it.owners));
                let _ = write!(
                    text,
                    "\n  {:?} has it as {:?}: {current:?}",
                    machine.node,
                    table.progress(row)
                );
            }
        }
        text
    }
}
