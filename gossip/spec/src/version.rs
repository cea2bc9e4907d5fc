//! The versions of a service or schedule, and the way from one to the next.

use serde::{Deserialize, Serialize};
use starling_types::time::Time;

use crate::after::Condition;
use crate::container::Container;
use crate::image::ResolvedImage;
use crate::job::{JobSpec, Restart};

/// The reason of an update that waits without a time limit.
pub const OFFLINE_WAIT: &str = "it waits for a node that is offline";

/// The commands that a job was created for. A job that results from more knowledge has a greater version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    /// The time of the command that set the definition.
    #[serde(rename = "d")]
    pub definition: Time,
    /// The time of the command that let the service run.
    #[serde(rename = "r")]
    pub run: Time,
    /// Number of earlier jobs for the same commands.
    #[serde(rename = "a")]
    pub attempt: u32,
    /// Whether the job is an update that waits for the jobs in its `after`.
    #[serde(rename = "o", skip_serializing_if = "std::ops::Not::not")]
    pub is_ordered: bool,
}

/// The way in which a running job gets another definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transition {
    /// The definitions differ at most in the count of a service, dependencies and update settings.
    Keep,
    /// The target, the ranges or `sleep_after` change, and the tasks keep running.
    Retarget,
    /// A rolling update replaces the tasks.
    Update,
    /// The job is stopped, and a new one starts when it has exited.
    Replace,
}

impl JobSpec {
    /// `None` unless the job was created for a declaration.
    pub const fn version(&self) -> Option<Version> {
        self.group.version
    }

    pub fn set_version(&mut self, version: Option<Version>) {
        if self.group.version != version {
            (self.group.version, self.original) = (version, None);
        }
    }

    /// Whether project and name identify the job: it is a service or schedule that no framework controls.
    pub fn is_declarable(&self) -> bool {
        (self.restart == Restart::Always || self.schedule.is_some())
            && !self.project.is_empty()
            && !self.name.is_empty()
            && self.run_of.is_none()
            && !self.batch.needs_host()
    }

    /// The spec without the values that belong to one submission.
    #[must_use]
    pub fn definition(&self) -> Self {
        let mut spec = Self {
            replaces: None,
            key: String::new(),
            attached: false,
            sizing: self.sizing.specified(),
            original: None,
            ..self.clone()
        };
        spec.group.version = None;
        spec.sharing.preemptible = spec.may_be_interrupted();
        spec.group.skips_stages = false;
        spec
    }

    /// Removes the conditions on jobs that had to succeed first. Those may have expired since.
    pub fn forget_finished_steps(&mut self) {
        self.after.retain(|it| it.condition != Condition::Succeeded);
        self.pipeline.jobs.clear();
    }

    /// Like [`Self::containers`].
    pub fn containers_mut(&mut self) -> impl Iterator<Item = &mut Container> {
        let steps = self.group.steps.iter_mut().map(|step| &mut step.container);
        std::iter::once(&mut self.container)
            .chain(steps)
            .filter_map(Option::as_deref_mut)
    }

    /// How a job with this spec gets the definition of `next`.
    pub fn transition_to(&self, next: &Self) -> Transition {
        let has_same_images = self.containers().zip(next.containers()).all(|(old, new)| {
            let (old, new) = (&old.resolved.ids, &new.resolved.ids);
            new.iter()
                .all(|image| old.iter().any(|it| it.is_same(image)))
        });
        let (old, new) = (self.behaviour(), next.behaviour());
        let can_roll =
            |it: &Self| it.restart == Restart::Always && it.schedule.is_none() && !it.sharing.gang;
        if has_same_images && old == new {
            Transition::Keep
        } else if has_same_images
            && old.schedule.is_none()
            && old.count == new.count
            && old.is_retargeted_by(&new)
        {
            Transition::Retarget
        } else if can_roll(self) && can_roll(next) {
            Transition::Update
        } else {
            Transition::Replace
        }
    }

    /// The part of the definition that running tasks depend on, without recorded images.
    fn behaviour(&self) -> Self {
        let (mut spec, implied) = (self.definition(), self.implied_constraints());
        spec.constraints.retain(|it| !implied.contains(it));
        (spec.after, spec.update) = (Vec::new(), None);
        spec.group.update_options = None;
        spec.pipeline.jobs.clear();
        for container in spec.containers_mut() {
            (container.resolved, container.processors) = (ResolvedImage::default(), Vec::new());
        }
        spec.need.cpu = spec.sizing.cpu.map_or(spec.need.cpu, |_| 0);
        spec.need.memory = spec.sizing.memory.map_or(spec.need.memory, |_| 0);
        if spec.restart == Restart::Always && spec.schedule.is_none() {
            spec.count = 0;
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageId;

    #[test]
    fn only_changes_that_tasks_depend_on_replace_them() {
        let mut old = JobSpec {
            restart: Restart::Always,
            container: Some(Box::default()),
            ..JobSpec::default()
        };
        old.sizing.sleep_after_ms = Some(1);
        let after = |change: fn(&mut JobSpec)| {
            let mut new = old.clone();
            change(&mut new);
            old.transition_to(&new)
        };
        assert_eq!(after(|it| it.count = 9), Transition::Keep);
        assert_eq!(after(JobSpec::imply_constraints), Transition::Keep);
        assert_eq!(
            after(|it| it.set_version(Some(Version::default()))),
            Transition::Keep
        );
        assert_eq!(
            after(|it| it.sizing.sleep_after_ms = Some(2)),
            Transition::Retarget
        );
        assert_eq!(after(|it| it.need.cpu = 9), Transition::Update);
        assert_eq!(
            after(|it| it
                .containers_mut()
                .for_each(|it| it.resolved.ids.push(ImageId::default()))),
            Transition::Update
        );
        assert_eq!(
            after(|it| it.schedule = Some(Box::default())),
            Transition::Replace
        );
    }
}
