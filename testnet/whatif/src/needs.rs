//! Outages that the engines cannot show: a placed task that lacks a secret, a path or another service, and a job without
//! tasks that could not start one.

use std::collections::BTreeSet;

use starling_api::whatif::{Cause, PredictedOutage, PredictedOutcome};
use starling_sorted::{Order as _, SortedSet};
use starling_wire::{JobId, Restart};

use crate::cluster::Job;
use crate::diagnose::{Diagnosis, meets, unmet_constraints};
use crate::outcome::Baseline;
use crate::trial::Trial;

impl Job {
    /// Whether it starts tasks only at a time or for a client.
    fn is_dormant(&self) -> bool {
        self.spec.schedule.is_some()
            || (self.spec.count == 0 && self.needs.as_ref().is_some_and(|it| it.asleep))
    }

    pub(crate) fn outage(
        &self,
        running: u32,
        wanted: u32,
        (cause, reason, remedy): Diagnosis,
    ) -> PredictedOutage {
        // A job that is retried may be a server without a declared port. A batch job gets capacity sooner or later.
        let is_stuck =
            self.spec.restart == Restart::OnFailure && running == 0 && cause != Cause::Capacity;
        // The lost volume of a schedule is a weakness of its own.
        let is_blocked = self.is_dormant() && cause != Cause::NoCopy;
        let serves =
            self.spec.restart == Restart::Always || self.needs.as_ref().is_some_and(|it| it.serves);
        PredictedOutage {
            job: self.label.clone(),
            service: serves || is_stuck || is_blocked,
            running,
            wanted,
            cause,
            reason,
            remedy,
        }
    }
}

impl Trial<'_> {
    fn active_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs
            .iter()
            .enumerate()
            .filter(|(at, _)| !self.stopped.contains(at))
            .map(|it| it.1)
    }

    /// The names of the remaining nodes that meet a job's constraints.
    fn candidates(&self, job: &Job) -> impl Iterator<Item = &String> {
        self.remaining()
            .into_iter()
            .filter(|it| meets(&job.spec.constraints, it))
            .map(|it| &it.fixed.name)
    }

    /// Whether a job is lost with its owners. In the simulation all nodes are admins, and missing owners are added in time.
    fn lost_record(&self, job: &Job) -> Option<Diagnosis> {
        let is_changed = self
            .positions
            .get(&job.id)
            .is_none_or(|at| self.changed.contains(at));
        let is_rebuilt = job.spec.is_declarable()
            && self
                .remaining()
                .iter()
                .any(|it| !self.cluster.nodes[&it.node].facts.worker);
        (!is_changed && !is_rebuilt && job.owners.iter().all(|it| self.lost.contains(it))).then(|| {
let remedy = "wait until `starling inspect` lists further owners, or add an admin node in another zone";
(Cause::Majority, "all nodes that store the job are lost".into(), remedy.into())
})
    }

    /// Why a new task of a job would be placed, but not work.
    fn unmet_need(&self, job: &Job) -> Option<Diagnosis> {
        let (needs, remaining) = (job.needs.as_ref()?, self.remaining());
        let is_lost =
            |holders: &Vec<String>| !remaining.iter().any(|it| holders.contains(&it.fixed.name));
        if needs.secret_holders.iter().flatten().any(is_lost) {
            let remedy = "make another node an admin with `starling trust grant NODE --role admin`";
            return Some((
                Cause::Secret,
                "no remaining admin or standby stores one of its secrets".into(),
                remedy.into(),
            ));
        }
        let mut candidates = self.candidates(job).peekable();
        if candidates.peek().is_some() && candidates.all(|it| needs.ungranted_nodes.contains(it)) {
            let remedy = "grant them with `starling trust grant NODE --label KEY=VALUE`";
            return Some((
                Cause::Secret,
                "no remaining node has the granted labels that its secrets require".into(),
                remedy.into(),
            ));
        }
        let nodes = needs.nodes_with_paths.as_ref()?;
        (!self.candidates(job).any(|it| nodes.contains(it))).then(|| {
            let remedy = "provide them on a second node, or use a named volume with copies";
            (
                Cause::HostPath,
                "no remaining node has its host paths and devices".into(),
                remedy.into(),
            )
        })
    }

    /// Why a dormant job could not start a task.
    fn obstacle(&self, job: &Job) -> Option<Diagnosis> {
        let remaining = self.remaining();
        let has_majority = 2 * remaining.len() > self.cluster.nodes.len();
        if remaining.is_empty() {
            return Some(self.diagnose(job));
        }
        unmet_constraints(job, &remaining)
            .or_else(|| {
                self.lost_volume(job)
                    .filter(|it| it.0 != Cause::Majority || !has_majority)
            })
            .or_else(|| self.unmet_need(job))
            .or_else(|| self.lost_record(job))
            .or_else(|| self.missing_capacity(job, remaining))
    }

    /// The dormant jobs that could start a task now.
    pub(crate) fn startable(&self) -> SortedSet<JobId> {
        self.active_jobs()
            .filter(|job| job.is_dormant() && self.obstacle(job).is_none())
            .map(|job| job.id)
            .collect()
    }

    /// The assumptions behind the prediction that a new task of a job works.
    fn assumptions(&self, job: &Job) -> Vec<&'static str> {
        let Some(needs) = &job.needs else {
            return vec!["its paths, secrets and dependencies, which the snapshot lacks"];
        };
        let paths = match &needs.nodes_with_paths {
            None if needs.host_paths => Some("whether other nodes have its host paths and devices"),
            Some(nodes) if !self.candidates(job).all(|it| nodes.contains(it)) => Some(
                "whether it is placed on one of the nodes that have its host paths and devices",
            ),
            _ => needs.host_data.then_some(
                "whether its host paths and devices have the same content on other nodes",
            ),
        };
        let secrets = needs.secrets && needs.secret_holders.is_none();
        paths
            .into_iter()
            .chain(secrets.then_some("which nodes store its secrets"))
            .chain(
                needs
                    .worker_image
                    .then_some("whether a registry has its image, which a worker does not supply"),
            )
            .collect()
    }

    /// Corrects the engines' outcome of a fault.
    pub(crate) fn check_needs(&self, before: &Baseline, outcome: &mut PredictedOutcome) {
        let running = self.running();
        for job in self.active_jobs() {
            let tasks = running.iter().filter(|(task, _)| task.job == job.id);
            let (stayed, moved): (Vec<_>, Vec<_>) =
                tasks.partition(|(task, node)| before.running.get(task) == Some(node));
            let problem = match before.startable.contains(&job.id) {
                true => self.obstacle(job),
                false if moved.is_empty() => continue,
                false => self.unmet_need(job).or_else(|| self.lost_record(job)),
            };
            let Some(problem) = problem else {
                outcome.unchecked.extend(
                    self.assumptions(job)
                        .iter()
                        .map(|it| format!("{}: {it}", job.label)),
                );
                continue;
            };
            outcome.moves.retain(|it| {
                moved
                    .iter()
                    .all(|(task, _)| self.task_name(**task) != it.task)
            });
            outcome.down.retain(|it| it.job != job.label);
            outcome
                .down
                .push(job.outage(stayed.len() as u32, job.spec.count.max(1), problem));
        }
        while let Some(outage) = self
            .active_jobs()
            .find_map(|job| lost_dependency(job, &outcome.down))
        {
            outcome.down.retain(|it| it.job != outage.job);
            outcome.down.push(outage);
        }
        outcome
            .unchecked
            .extend(self.undeclared_dependencies(&outcome.down));
        outcome.unchecked.extend(
            self.cluster
                .silent
                .iter()
                .map(|node| format!("the jobs of {node}, which did not respond")),
        );
        outcome
            .down
            .order_by(|a, b| (b.service, &a.job).cmp(&(a.service, &b.job)));
        outcome.recovery_ms = outcome.moves.last().map(|it| it.ready_ms);
    }

    /// Containers reach the services of their project by name, without declaring that.
    fn undeclared_dependencies(&self, down: &[PredictedOutage]) -> BTreeSet<String> {
        let containers = self
            .active_jobs()
            .filter(|it| it.spec.container.is_some() && !it.spec.project.is_empty());
        let (lost, others): (Vec<_>, Vec<_>) = containers.partition(|it| is_down(&it.label, down));
        let shared = lost
            .iter()
            .filter(|job| others.iter().any(|it| it.spec.project == job.spec.project));
        shared
            .map(|job| {
                format!(
                    "{}: whether further containers of its project depend on it",
                    job.label
                )
            })
            .collect()
    }
}

fn is_down(label: &str, down: &[PredictedOutage]) -> bool {
    down.iter().any(|it| it.job == label && it.running == 0)
}

fn lost_dependency(job: &Job, down: &[PredictedOutage]) -> Option<PredictedOutage> {
    let lost = job
        .needs
        .as_ref()?
        .services
        .iter()
        .find(|it| is_down(it, down))?;
    let cause = (
        Cause::Dependency,
        format!("it depends on {lost}"),
        format!("make {lost} survive this loss"),
    );
    (!is_down(&job.label, down) && (job.is_simulated() || job.is_dormant()))
        .then(|| job.outage(0, job.spec.count.max(1), cause))
}
