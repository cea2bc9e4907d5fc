//! Scheduled pulls of newer images. The driver asks the registries.

use std::sync::Arc;

use starling_gossip::Gossip;
use starling_wire::declared::{Name, Service};
use starling_wire::schedule::Times;
use starling_wire::{ImageId, JobSpec, Time};

use super::{Apply, Declarations, Origin, Progress, Provenance, name_of};

/// Maximum delay of a scheduled pull, in seconds.
const MAX_PULL_DELAY: u64 = 3_600;

impl Declarations {
    /// The time of a service's definition. The stamp of a poll or a pull is earlier than that, but its revision is not.
    fn defined_at(&self, service: &Service) -> Time {
        let mut revisions = self.revisions(&service.name.0).map(|(_, it)| it);
        let first = revisions.find(|it| it.has_definition(service.definition.value));
        let revised = first.map(|revision| revision.stamp.at).unwrap_or_default();
        revised.max(service.definition.stamp.at)
    }

    /// The definitions for which this node should ask the registries, each with its scheduled time in seconds since 1970.
    pub(crate) fn due_pulls(&self, gossip: &Gossip, date: Time) -> Vec<(Arc<JobSpec>, u64)> {
        let now = date.as_millis() / 1_000;
        let due = self.services(None).filter_map(|service| {
            let spec = self.goal(service)?.spec;
            let declared = self.definition(service.definition.value)?;
            let planned = Times::of(declared.update_options()?.pull.as_ref()?)
                .ok()?
                .until(now)?;
            let is_due = self.defined_at(service).as_millis() / 1_000 < planned
                && now < planned + MAX_PULL_DELAY;
            let is_settled = matches!(
                self.progress(service),
                Progress::Applied | Progress::Failed(_)
            );
            let acts = service.current.as_ref()?.actor == gossip.me();
            (is_due && is_settled && acts && service.count.value != Some(0))
                .then_some((spec, planned))
        });
        due.collect()
    }

    /// Whether an image was declared after the running one, and has therefore been rolled back.
    pub fn has_rolled_back(&self, name: &Name, image: &ImageId) -> bool {
        let Some((service, goal)) = self.service(name).and_then(|it| Some((it, self.goal(it)?)))
        else {
            return false;
        };
        let ids = |spec: &JobSpec| {
            Vec::from_iter(spec.containers().flat_map(|it| it.resolved.ids.clone()))
        };
        let hashes = self
            .revisions(&name.0)
            .flat_map(|it| &it.1.services)
            .map(|it| it.0);
        let declared = hashes
            .chain([service.definition.value])
            .filter_map(|it| self.definition(it));
        let declared = Vec::from_iter(declared.filter(|it| it.name == name.1).map(|it| ids(it)));
        let running = declared.iter().position(|it| *it == ids(&goal.spec));
        let has_it = |ids: &Vec<ImageId>| ids.iter().any(|it| it.is_same(image));
        !has_it(&ids(&goal.spec)) && declared[running.unwrap_or(0)..].iter().any(has_it)
    }

    /// The command that replaces the definition `before` by one with newer images. `None` if it has changed meanwhile.
    pub fn apply_pulled(&self, before: &JobSpec, mut pulled: JobSpec) -> Option<Apply> {
        let service = self.service(&name_of(before))?;
        let goal = self
            .goal(service)
            .filter(|it| it.runs && *it.spec == *before && !self.is_changing(&service.name))?;
        pulled.set_update_options(
            self.definition(service.definition.value)?
                .update_options()
                .cloned(),
        );
        if pulled.sizing.count.is_none() {
            pulled.count = goal.count.unwrap_or(pulled.count);
        }
        pulled.forget_finished_steps();
        let last = self.revisions(&before.project).last().map(|it| it.1);
        Some(Apply {
            project: before.project.clone(),
            jobs: vec![pulled],
            origin: Origin::Pull,
            provenance: Some(Provenance {
                author: "update.pull".to_owned(),
                source: last.and_then(|it| it.source),
                ..Provenance::default()
            }),
            ..Apply::default()
        })
    }
}
