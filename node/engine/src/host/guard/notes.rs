//! Descriptions of the guard's present measures, for `why`, `status` and the web UI.

use std::time::Duration;

use starling_placement::guard::{Restraint, Risk, Step};
use starling_placement::{ClassId, Priority};
use starling_sorted::SortedMap;
use starling_wire::{JobId, TaskId};

use super::settings::has_checks;
use crate::host::Host;
use crate::host::placements::Stage;
use crate::text;

/// A task is reported when it has been starved for this time.
const STARVED_TIME: Duration = Duration::from_secs(60);

/// The treatment of one job's tasks on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardNote {
    /// The job.
    pub job: JobId,
    /// The step that the guard has reached, and the service that it protects. `None` if the job is only starved.
    pub restraint: Option<(Step, JobId)>,
    /// Whether the job makes almost no progress here.
    pub is_starved: bool,
    /// A sentence that names the job, the measure and its reason.
    pub text: String,
}

#[allow(clippy::cast_precision_loss)]
fn measure(restraint: &Restraint) -> String {
    let cpu = text::cores(restraint.cpu_limit().unwrap_or(0));
    let megabytes = restraint.disk_limit().unwrap_or(0) as f64 / 1e6;
    match restraint.step() {
        Step::Weight => "has the lowest CPU weight".to_owned(),
        Step::CpuLimit => format!("is limited to {cpu} cores per task"),
        Step::DiskLimit => format!("is limited to {cpu} cores and {megabytes:.1} MB/s per task"),
        Step::Frozen => "is frozen for a moment".to_owned(),
        Step::Evicted => "is refused for 5 minutes".to_owned(),
    }
}

impl Host {
    /// The step that the guard has taken against a task.
    pub(crate) fn guard_step(&self, task: TaskId) -> Option<Step> {
        let held = self.held.get(&task).filter(|held| !held.is_finished())?;
        let step = self.restraint_of(held)?.1.step();
        let is_exempt = self
            .jobs
            .spec(&task.job)
            .is_none_or(|spec| has_checks(spec));
        (step >= Step::Frozen || !is_exempt).then_some(step)
    }

    fn note(
        &self,
        job: JobId,
        name: &str,
        (service, restraint): (ClassId, Restraint),
    ) -> GuardNote {
        let service_name = self.protection.job_name(service);
        let reason = match restraint.step() {
            Step::Weight => match restraint.risk {
                Risk::Waits => format!("because {service_name} has waited for a CPU"),
                Risk::LateRequests => format!("because {service_name} has responded slowly"),
            },
            _ if restraint.is_trial => {
                format!("to find out whether it slows {service_name}")
            }
            _ => format!("because {service_name} misses its target otherwise"),
        };
        let service = self.protection.names.get(&service).map(|names| names.job);
        GuardNote {
            job,
            restraint: service.map(|service| (restraint.step(), service)),
            is_starved: restraint.is_tightest(),
            text: format!("{name} {} {reason}", measure(&restraint)),
        }
    }

    /// One note for each job that is restrained or starved.
    pub(crate) fn guard_notes(&self) -> Vec<GuardNote> {
        let mut notes: SortedMap<JobId, GuardNote> = SortedMap::new();
        for (class, names) in &self.protection.names {
            let restraint = self
                .protection
                .guard
                .restraint(*class, Priority::BestEffort);
            let evicted = restraint.filter(|(_, restraint)| restraint.step() == Step::Evicted);
            if let Some(restraint) =
                evicted.filter(|(service, _)| self.held.classes().contains_key(service))
            {
                notes.insert(names.job, self.note(names.job, &names.job_name, restraint));
            }
        }
        for (task, held) in self.held.open() {
            let spec = self.jobs.spec(&task.job);
            let Some(spec) = spec.filter(|_| *held.stage() == Stage::Running) else {
                continue;
            };
            let name = text::job_name(task.job, spec);
            if let Some(restraint) = self.guard_step(*task).and_then(|_| self.restraint_of(held)) {
                let note = || self.note(task.job, &name, restraint);
                notes.entry(task.job).or_insert_with(note);
            }
            // A best-effort task waits by design.
            if held.starved_for >= STARVED_TIME && held.priority() == Priority::Batch {
                let note = notes.entry(task.job).or_insert_with(|| GuardNote {
                    job: task.job,
                    restraint: None,
                    is_starved: true,
                    text: format!("{name} competes with other work for the CPU"),
                });
                note.is_starved = true;
            }
        }
        for note in notes.values_mut().filter(|note| note.is_starved) {
            note.text += ", and makes almost no progress";
        }
        notes.into_values().collect()
    }
}
