//! The meaning of the rows: which definition should run, and how far the cluster has got.

use std::collections::BTreeSet;
use std::sync::Arc;

use starling_wire::declared::{
    Failure, Name, Orphan, Phase, Register, Revision, Service, Transition, Verb, Verdict,
};
use starling_wire::{JobId, JobSpec, StaticHash};

use super::{Declarations, last_command};

/// The state that a service should have.
#[derive(Clone, Debug)]
pub struct Goal {
    pub runs: bool,
    /// The declared definition, or the last good one if its update has failed.
    pub spec: Arc<JobSpec>,
    pub(crate) hash: StaticHash,
    /// `None` lets the target choose.
    pub count: Option<u32>,
}

/// How far the last command for a service has been carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No owner has acted on it yet, or the previous job has yet to exit.
    Pending,
    /// This job is replacing the current one.
    Updating(JobId),
    Applied,
    /// The update was rolled back for this reason.
    Failed(String),
    Stopped,
}

impl Declarations {
    /// The later one of a service's `run` register and its project's `down`.
    pub(crate) fn switch(&self, service: &Service) -> Register<bool> {
        self.project(&service.name.0)
            .map_or(service.run, |it| it.down.max(service.run))
    }

    /// The command that has last started or stopped a service.
    pub fn last_switch(&self, service: &Service) -> Verb {
        self.switch(service).verb
    }

    pub fn should_run(&self, service: &Service) -> bool {
        // Stored rows can describe a job that 0.3.0 stopped without writing a register.
        let is_stopped = service
            .current
            .as_ref()
            .is_some_and(|it| it.phase >= Phase::Stopped);
        self.switch(service).value && !(is_stopped && service.run.stamp.node.is_none())
    }

    /// The failure of the declared definition, unless its update was completed on the other side of a partition.
    pub(crate) fn failure<'a>(&self, service: &'a Service) -> Option<&'a Failure> {
        let failure = service
            .failure
            .as_ref()
            .filter(|it| it.stamp == service.definition.stamp)?;
        let current = self.definition(service.current.as_ref()?.spec)?;
        (current.transition_to(self.definition(service.definition.value)?) > Transition::Retarget)
            .then_some(failure)
    }

    /// `None` until the definition has arrived.
    pub fn goal(&self, service: &Service) -> Option<Goal> {
        let (mut hash, mut count) = (service.definition.value, service.count.value);
        if let Some(failure) = self.failure(service) {
            hash = service.current.as_ref()?.spec;
            if service.count.stamp == failure.stamp {
                count = failure.count;
            }
        }
        let spec = Arc::clone(self.definition(hash)?);
        Some(Goal {
            runs: self.should_run(service),
            spec,
            hash,
            count,
        })
    }

    /// The goal of a service that ends on success, if it has finished with this definition and no command is pending.
    pub(super) fn finished_goal(&self, spec: &JobSpec) -> Option<Goal> {
        let service = self.service(&super::name_of(spec))?;
        let goal = self.goal(service)?;
        let has_finished = spec.ends_on_success()
            && service.current.as_ref()?.phase == Phase::Finished
            && self.progress(service) == Progress::Applied
            && goal.spec.count == spec.count
            && goal.spec.transition_to(spec) == Transition::Keep;
        has_finished.then_some(goal)
    }

    pub fn progress(&self, service: &Service) -> Progress {
        let current = service
            .current
            .as_ref()
            .filter(|it| it.settled >= last_command(service) && it.phase < Phase::Stopped);
        match (self.failure(service), current) {
            _ if !self.should_run(service) => Progress::Stopped,
            (Some(failure), _) => Progress::Failed(failure.reason.clone()),
            (None, None) => Progress::Pending,
            (None, Some(current)) => current.next.map_or(Progress::Applied, Progress::Updating),
        }
    }

    /// Whether a service is about to get other tasks, or is getting them.
    pub(crate) fn is_changing(&self, name: &Name) -> bool {
        self.service(name).is_some_and(|it| {
            matches!(self.progress(it), Progress::Pending | Progress::Updating(_))
        })
    }

    /// The result of a revision. An earlier one can take effect late, if a concurrent one has failed.
    pub fn verdict(&self, revision: &Revision) -> Verdict {
        let is_applied = |(hash, _): &(StaticHash, _)| {
            let spec = self.definition(*hash)?;
            let current = self.service(&super::name_of(spec))?.current.as_ref()?;
            (self.definition(current.spec)?.transition_to(spec) == Transition::Keep).then_some(())
        };
        match &revision.verdict {
            Verdict::Open if revision.services.iter().all(|it| is_applied(it).is_some()) => {
                Verdict::Applied
            }
            verdict => verdict.clone(),
        }
    }

    /// Whether a job must stop. A job whose commands have not arrived here need not.
    pub(crate) fn is_obsolete(&self, job: &Orphan) -> bool {
        let Some(service) = self.service(&job.name) else {
            // Its row was deleted after `down`, or was lost with all admins.
            let down = self.project(&job.name.0).map(|it| it.down.stamp.at);
            return job
                .version
                .zip(down)
                .is_some_and(|(it, down)| it.run < down);
        };
        let version = job.version.unwrap_or_default();
        let is_ahead =
            version.definition > service.definition.stamp.at || version.run > service.run.stamp.at;
        let is_replaced =
            service
                .current
                .as_ref()
                .is_some_and(|current| match current.job == job.job {
                    true => current.phase >= Phase::Stopped,
                    false => {
                        current.next != Some(job.job)
                            && ((version, job.job) < (current.version, current.job)
                                || current.settled >= last_command(service))
                    }
                });
        !is_ahead && (is_replaced || !self.should_run(service))
    }

    /// The names that the services of a project depend on which are still to be stopped.
    pub(crate) fn needed_by_stopping(&self, project: &str) -> BTreeSet<String> {
        let stopping = self
            .services(Some(project))
            .filter(|it| !self.should_run(it));
        let active =
            stopping.filter_map(|it| it.current.as_ref().filter(|it| it.phase == Phase::Active));
        let needed = active
            .filter_map(|it| self.definition(it.spec))
            .flat_map(|spec| {
                let names = spec
                    .after
                    .iter()
                    .map(|it| &it.name)
                    .chain(&spec.services)
                    .chain(&spec.sharing.near);
                names
                    .filter(|name| **name != spec.name)
                    .map(|name| spec.resolve_name(name))
            });
        needed.collect()
    }
}
