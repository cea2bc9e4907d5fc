//! Projects that follow a repository: the node that polls, the jobs that a commit may change, and the commits that came
//! too late. The driver fetches the commits.

use std::sync::Arc;

use starling_gossip::Gossip;
use starling_sorted::SortedMap;
use starling_wire::declared::{Entry, Follow, PollRecord, Revision, Service, Stamp, Verb};
use starling_wire::{JobSpec, NodeId, ResolvedImage, StaticHash};

use super::{Apply, Declarations, Key, Origin, Provenance};
use crate::table::short_hash;

fn without_images(spec: &JobSpec) -> JobSpec {
    let mut spec = spec.definition();
    spec.containers_mut()
        .for_each(|it| it.resolved = ResolvedImage::default());
    spec
}

/// A poll that changes no job, and repeats a revision with another record.
fn poll_of(revision: &Revision, poll: PollRecord) -> Apply {
    Apply {
        project: revision.project.clone(),
        origin: Origin::Poll,
        provenance: Some(Provenance {
            author: revision.author.clone(),
            source: revision.source,
            restores: None,
            commit: revision.commit.clone(),
            poll: Some(Box::new(poll)),
        }),
        ..Apply::default()
    }
}

impl Declarations {
    pub(super) fn last_follow(&self, project: &str) -> Option<&Arc<Follow>> {
        match self.table.get(&Key::Follow(project.to_owned()))? {
            Entry::Follow(follow) => Some(follow),
            _ => None,
        }
    }

    fn all_follows(&self) -> impl Iterator<Item = &Arc<Follow>> {
        let rows = self.table.range(Key::Follow(String::new())..);
        rows.filter_map(|(_, entry)| match entry {
            Entry::Follow(follow) => Some(follow),
            _ => None,
        })
    }

    /// The stamp of the `follow --stop` or `down` that has ended a project's polls.
    fn end_of(&self, follow: &Follow) -> Option<Stamp> {
        if follow.repository.is_none() {
            return Some(follow.stamp);
        }
        let down = self.project(&follow.project)?.down.stamp;
        (down > follow.stamp).then_some(down)
    }

    /// The projects that follow a repository.
    pub fn follows(&self) -> impl Iterator<Item = &Arc<Follow>> {
        self.all_follows().filter(|it| self.end_of(it).is_none())
    }

    /// The repository that a project follows.
    pub fn follow(&self, project: &str) -> Option<&Arc<Follow>> {
        self.last_follow(project)
            .filter(|follow| self.end_of(follow).is_none())
    }

    /// Whether `follow --stop` was the last `follow` command for a project.
    pub fn has_stopped_following(&self, project: &str) -> bool {
        self.last_follow(project)
            .is_some_and(|follow| follow.repository.is_none())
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

    /// The [keys](StaticHash::key_of) of the jobs that commits have defined. Polls leave the project's other jobs alone.
    pub fn defined_by_commits(&self, project: &str) -> Vec<u32> {
        let Some(revision) = self.last_commit(project) else {
            return Vec::new();
        };
        if let Some(poll) = &revision.poll {
            return poll.defined.clone();
        }
        // The polls of 0.4.0 removed all other services.
        let specs = revision
            .services
            .iter()
            .filter_map(|(hash, _)| self.definition(*hash));
        specs.map(|spec| StaticHash::key_of(&spec.name)).collect()
    }

    /// The services and schedules of the last commit that commands have changed since. Newer images are no change, and
    /// neither is the stop of a restore.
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
        let defined = self.defined_by_commits(project);
        self.services(Some(project))
            .filter(differs)
            .filter(|service| defined.contains(&StaticHash::key_of(&service.name.1)))
            .filter(|service| self.restore_mark(service).is_none())
            .map(|it| it.name.1.clone())
            .collect()
    }

    /// The last revision with a commit and its number, if a restore has written it since the last `follow` command.
    fn restored<'a>(
        &'a self,
        project: &'a str,
    ) -> Option<(u32, &'a Arc<Revision>, &'a PollRecord)> {
        let revisions = self.revisions(project);
        let (number, revision) = revisions.filter(|(_, it)| it.commit.is_some()).last()?;
        let poll = revision.poll.as_ref().filter(|poll| poll.hold.is_some())?;
        (self.follow(project)?.stamp < revision.stamp).then_some((number, revision, poll))
    }

    /// The change that undoes the drift of a restored project. The head of its repository would undo the restore too.
    pub fn undo_drift(&self, project: &str) -> Option<Apply> {
        let (number, revision, poll) = self.restored(project)?;
        let mut stopped = self.drift(project);
        stopped.first()?;
        let mut jobs = Vec::new();
        for (hash, _) in &revision.services {
            let mut spec = self.definition(*hash)?.definition();
            if stopped.extract_if(.., |name| *name == spec.name).count() > 0 {
                spec.forget_finished_steps();
                jobs.push(spec);
            }
        }
        let mut apply = poll_of(revision, poll.clone());
        (apply.jobs, apply.stopped) = (jobs, stopped);
        apply.provenance.as_mut()?.restores = Some(number);
        Some(apply)
    }

    /// The change that records the inputs of the head that a restored project has found. Only a later commit is applied.
    pub fn note_head(&self, project: &str, inputs: &str) -> Option<Apply> {
        let (_, revision, poll) = self.restored(project)?;
        let mut poll = poll.clone();
        poll.note_head(inputs).then(|| poll_of(revision, poll))
    }

    /// Whether a restore keeps a head with these inputs from being applied.
    pub fn is_held_against(&self, project: &str, inputs: &str) -> bool {
        self.restored(project)
            .is_some_and(|(_, _, poll)| poll.is_held_against(inputs))
    }

    /// Whether a node has applied a commit after the polls had ended, because it had missed that command.
    pub(super) fn is_late_poll(&self, revision: &Revision) -> bool {
        let follow = self.last_follow(&revision.project);
        let end = follow.and_then(|follow| self.end_of(follow));
        revision
            .poll
            .as_ref()
            .is_some_and(|poll| poll.hold.is_none())
            && end.is_some_and(|end| end < revision.stamp)
    }

    /// The changes with which this node undoes late polls.
    pub(crate) fn corrections(&self, gossip: &Gossip) -> Vec<Apply> {
        let all = self.all_follows().map(|follow| &follow.project);
        all.filter_map(|project| self.correction(project))
            .filter(|apply| Self::poller(&apply.project, gossip) == Some(gossip.me()))
            .collect()
    }

    /// Returns the services that late polls have written to the last other revision, or stops them after a `down`.
    fn correction(&self, project: &str) -> Option<Apply> {
        let revisions = self.revisions(project);
        let (late, valid): (Vec<_>, Vec<_>) = revisions.partition(|it| self.is_late_poll(it.1));
        late.first()?;
        let down = self.project(project).map(|it| it.down.stamp);
        let target = valid.last().filter(|(_, it)| Some(it.stamp) > down);
        if target.is_none() && down < Some(self.last_follow(project)?.stamp) {
            return None;
        }
        let is_polled = |stamp: Stamp, verb: Verb| {
            let mut polls = late.iter().map(|(_, revision)| revision.stamp);
            verb == Verb::Apply && polls.any(|poll| poll.node == stamp.node && stamp.at <= poll.at)
        };
        let wanted = target.iter().flat_map(|(_, revision)| &revision.services);
        let wanted: SortedMap<_, _> = wanted
            .filter_map(|(hash, count)| Some((&self.definition(*hash)?.name, (*hash, *count))))
            .collect();
        let mut apply = Apply {
            project: project.to_owned(),
            origin: Origin::Correction,
            ..Apply::default()
        };
        for service in self.services(Some(project)) {
            let run = self.switch(service);
            let present = (service.definition.value, service.count.value);
            if !is_polled(run.stamp, run.verb) {
                continue;
            }
            match wanted.get(&service.name.1) {
                None if run.value => apply.stopped.push(service.name.1.clone()),
                Some(wanted) if !run.value || *wanted != present => {
                    let mut spec = self.definition(wanted.0)?.definition();
                    spec.forget_finished_steps();
                    apply.jobs.push(spec);
                }
                _ => {}
            }
        }
        apply.provenance = target.map(|(number, revision)| Provenance {
            author: "follow".to_owned(),
            source: revision.source,
            restores: Some(*number),
            ..Provenance::default()
        });
        (!apply.jobs.is_empty() || !apply.stopped.is_empty()).then_some(apply)
    }
}
