//! The changes that no user commands: the commits of followed repositories, and scheduled pulls. The driver fetches them.

use std::sync::Arc;

use starling_gossip::Gossip;
use starling_sorted::SortedMap;
use starling_wire::declared::{Entry, Follow, Name, Revision, Service};
use starling_wire::schedule::Times;
use starling_wire::{ImageId, JobSpec, NodeId, ResolvedImage, Time};

use super::{Apply, Declarations, Key, Progress, Provenance, name_of};
use crate::table::short_hash;

/// Maximum delay of a scheduled pull, in seconds.
const MAX_PULL_DELAY: u64 = 3_600;

fn without_images(spec: &JobSpec) -> JobSpec {
    let mut spec = spec.definition();
    spec.containers_mut()
        .for_each(|it| it.resolved = ResolvedImage::default());
    spec
}

impl Declarations {
    pub(super) fn last_follow(&self, project: &str) -> Option<&Arc<Follow>> {
        match self.table.get(&Key::Follow(project.to_owned()))? {
            Entry::Follow(follow) => Some(follow),
            _ => None,
        }
    }

    /// The projects that follow a repository.
    pub fn follows(&self) -> impl Iterator<Item = &Arc<Follow>> {
        let rows = self.table.range(Key::Follow(String::new())..);
        rows.filter_map(|(_, entry)| match entry {
            Entry::Follow(it) => Some(it),
            _ => None,
        })
        .filter(|it| {
            it.repository.is_some()
                && self
                    .project(&it.project)
                    .is_none_or(|project| project.down.stamp < it.stamp)
        })
    }

    /// The admin that polls a project's repository. Each side of a partition has one.
    pub fn poller(project: &str, gossip: &Gossip) -> Option<NodeId> {
        let admins = gossip
            .members()
            .filter(|it| it.state.is_live() && gossip.roster().is_admin(&it.node));
        let able = admins.filter_map(|admin| Some((admin.node, admin.fixed?)));
        let rank = |node: &NodeId| short_hash(&[&node.0, project.as_bytes()].concat());
        let first = able.max_by_key(|(node, fixed)| {
            (
                fixed.labels.contains_key(starling_wire::labels::FOLLOWS),
                rank(node),
            )
        });
        first.map(|it| it.0)
    }

    /// The latest revision that has applied a commit.
    pub fn last_commit<'a>(&'a self, project: &'a str) -> Option<&'a Arc<Revision>> {
        self.revisions(project)
            .map(|it| it.1)
            .filter(|it| it.commit.is_some())
            .last()
    }

    /// The services and schedules that commands have changed since the last commit. Newer images are no change.
    pub fn drift(&self, project: &str) -> Vec<String> {
        let Some(revision) = self.last_commit(project) else {
            return Vec::new();
        };
        let applied = revision
            .services
            .iter()
            .filter_map(|(hash, count)| Some((self.definition(*hash)?, *count)));
        let applied: SortedMap<_, _> = applied
            .map(|(spec, count)| (&spec.name, (spec, count)))
            .collect();
        let differs = |service: &&Arc<Service>| {
            let declared = self
                .definition(service.definition.value)
                .filter(|_| self.switch(service).value);
            match (applied.get(&service.name.1), declared) {
                (Some((spec, count)), Some(declared)) => {
                    *count != service.count.value
                        || (!Arc::ptr_eq(spec, declared)
                            && without_images(spec).transition_to(&without_images(declared))
                                != starling_wire::declared::Transition::Keep)
                }
                (applied, declared) => applied.is_some() != declared.is_some(),
            }
        };
        self.services(Some(project))
            .filter(differs)
            .map(|it| it.name.1.clone())
            .collect()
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
            let is_due = service.definition.stamp.at.as_millis() / 1_000 < planned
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
            provenance: Some(Provenance {
                author: "update.pull".to_owned(),
                source: last.and_then(|it| it.source),
                ..Provenance::default()
            }),
            ..Apply::default()
        })
    }
}
