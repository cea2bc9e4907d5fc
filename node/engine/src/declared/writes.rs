//! The rows that commands write.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::{
    Entry, Follow, Name, PollRecord, Project, Register, Repository, RestoreMark, Revision, Service,
    Stamp, Verb, Verdict,
};
use starling_wire::secrets::MAX_SECRETS;
use starling_wire::{Digest, JobSpec, NodeId, SpecError, Time};

use super::{Declarations, Restoration, definition_row, last_command, name_of};
use crate::table::Row;

/// Maximum number of running services and schedules in a project. A revision must fit into one frame.
const MAX_SERVICES: usize = 2_000;
/// Number of projects that keep their definitions and revisions while they are down.
const MAX_DOWN: usize = 256;
/// Maximum total length of the warnings of a revision, in bytes.
const MAX_WARNINGS: usize = 4_096;
/// Maximum length of one warning, in bytes.
const MAX_WARNING: usize = 512;
/// Number of different steps by which nodes advance a stamp, in microseconds.
const STEPS: u64 = 251;
/// The step of a command whose clock is behind the last stamp. It exceeds those of many automatic writes, so that the
/// command still outranks the ones that its node has missed.
const LOGICAL_STEP: Duration = Duration::from_millis(5);

/// A command that changes declarations. Any admin accepts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Apply(Apply),
    /// Stops all services and schedules of a project, also those that this node has not seen.
    Down(String),
    /// Changes one declared service.
    Edit(Name, Edit),
    /// Keeps a project equal to a repository, or ends that.
    Follow(String, Option<Repository>),
}

/// Services and schedules of one project that should run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apply {
    pub project: String,
    pub jobs: Vec<JobSpec>,
    /// The names in `jobs` that do not run again if they have finished with the same definition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchanged: Vec<String>,
    /// The names that should not run.
    pub stopped: Vec<String>,
    /// Whether all names that are not in `jobs` should not run.
    pub prunes: bool,
    /// Without it, the change is not recorded as a revision.
    pub provenance: Option<Provenance>,
    #[serde(default, skip_serializing_if = "Origin::is_user")]
    pub origin: Origin,
}

/// The cause of an [`Apply`], which decides its rank among concurrent commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    User,
    Restore(Box<Restoration>),
    /// A commit of the followed repository.
    Poll,
    /// A scheduled pull of newer images.
    Pull,
    /// The undoing of a poll that came after the end of its `follow`.
    Correction,
}

impl Origin {
    const fn is_user(&self) -> bool {
        matches!(self, Self::User)
    }

    const fn is_automatic(&self) -> bool {
        matches!(self, Self::Poll | Self::Pull | Self::Correction)
    }
}

/// The origin of a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    pub author: String,
    pub source: Option<Digest>,
    /// The revision that a rollback returns to. It supplies the counts.
    pub restores: Option<u32>,
    /// The commit of a followed repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poll: Option<Box<PollRecord>>,
}

/// New values for some registers of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    pub verb: Verb,
    pub definition: Option<Box<JobSpec>>,
    pub count: Option<Option<u32>>,
    pub run: Option<bool>,
}

impl Edit {
    pub fn stop() -> Self {
        Self {
            verb: Verb::Stop,
            run: Some(false),
            ..Self::default()
        }
    }

    pub fn start() -> Self {
        Self {
            verb: Verb::Start,
            run: Some(true),
            ..Self::default()
        }
    }

    pub fn scale(count: Option<u32>) -> Self {
        Self {
            verb: Verb::Scale,
            count: Some(count),
            ..Self::default()
        }
    }

    pub fn define(verb: Verb, spec: &JobSpec) -> Self {
        Self {
            verb,
            definition: Some(Box::new(spec.definition())),
            ..Self::default()
        }
    }
}

/// Shortens warnings so that their revision fits into a frame.
fn limit_warnings(warnings: &mut Vec<String>) {
    let (total, mut space) = (warnings.len(), MAX_WARNINGS);
    warnings.retain_mut(|text| {
        text.truncate(text.floor_char_boundary(MAX_WARNING));
        space = space.saturating_sub(text.len() + 1);
        space > 0
    });
    if warnings.len() < total {
        warnings.push(format!("and {} more", total - warnings.len()));
    }
}

/// Collects the rows of one command.
pub(crate) struct Writer<'a> {
    table: &'a Declarations,
    pub(crate) stamp: Stamp,
    /// The latest stamp of its automatic writes, which their revision must not precede.
    last_automatic: Time,
    pub(crate) rows: Vec<Entry>,
}

fn overwrite<T>(before: &Register<T>, stamp: Stamp, verb: Verb, value: T) -> Register<T> {
    let replaces = if before.stamp.node == stamp.node {
        before.replaces
    } else {
        before.stamp.at
    };
    Register {
        stamp,
        value,
        verb,
        replaces,
    }
}

impl<'a> Writer<'a> {
    pub(crate) fn new(table: &'a Declarations, project: &str, node: NodeId, date: Time) -> Self {
        let last = table.last_stamp(project);
        let at = if date > last {
            date
        } else {
            last + LOGICAL_STEP
        };
        Self {
            table,
            stamp: Stamp {
                at,
                node: Some(node),
            },
            last_automatic: Time::ZERO,
            rows: Vec::new(),
        }
    }

    /// The stamp of an automatic write: just after the service's last known command, whatever the time is. So it loses
    /// to each command of a user that this node has missed.
    fn automatic_stamp(&self, name: &Name) -> Stamp {
        let table = self.table;
        let known = [
            table.service(name).map(|service| last_command(service)),
            table.follow(&name.0).map(|follow| follow.stamp.at),
            table.project(&name.0).map(|project| project.down.stamp.at),
        ];
        let last = known.into_iter().flatten().max().unwrap_or_default();
        // The versions that both sides of a partition create should differ.
        let step = self.stamp.node.map_or(0, |node| node.head() % STEPS);
        Stamp {
            at: last + Duration::from_micros(1 + step),
            ..self.stamp
        }
    }

    fn edited(&mut self, name: &Name, edit: Edit, stamp: Stamp) -> Service {
        let mut service = self
            .table
            .service(name)
            .map(|it| Service::clone(it))
            .unwrap_or_default();
        service.name.clone_from(name);
        if let Some(spec) = edit.definition {
            let (hash, row) = definition_row(spec.into());
            service.definition = overwrite(&service.definition, stamp, edit.verb, hash);
            self.rows.push(row);
        }
        if let Some(count) = edit.count {
            service.count = overwrite(&service.count, stamp, edit.verb, count);
        }
        if let Some(run) = edit.run {
            service.run = overwrite(&self.table.switch(&service), stamp, edit.verb, run);
        }
        service
    }

    pub(crate) fn edit(&mut self, name: &Name, edit: Edit) {
        let service = self.edited(name, edit, self.stamp);
        self.rows.push(Entry::Service(Arc::new(service)));
    }

    /// Writes one service of an [`Apply`].
    fn declare(&mut self, name: &Name, mut edit: Edit, origin: &Origin) -> Arc<Service> {
        let mut stamp = self.stamp;
        if origin.is_automatic() {
            stamp = self.automatic_stamp(name);
            self.last_automatic = self.last_automatic.max(stamp.at);
            let known = self.table.service(name);
            let is_held = known.is_some_and(|it| self.table.restore_mark(it).is_some());
            if *origin == Origin::Pull || (is_held && edit.run == Some(true)) {
                edit.run = None;
            }
        }
        let mut mark = None;
        if let Origin::Restore(restore) = origin
            && let Some(state) = restore.stopped.get(&name.1)
        {
            edit.run = Some(false);
            mark = Some(RestoreMark {
                stamp,
                backup: restore.backup.clone(),
                state: state.clone(),
            });
        }
        let mut service = self.edited(name, edit, stamp);
        service.restore = mark.or(service.restore);
        let service = Arc::new(service);
        self.rows.push(Entry::Service(Arc::clone(&service)));
        service
    }

    /// Fails if a later command, or a restore in progress, rules the change out.
    fn check_rank(&self, apply: &Apply) -> Result<(), SpecError> {
        let (table, project) = (self.table, &apply.project);
        match &apply.origin {
            Origin::Restore(restore) => {
                let down = table.project(project).map(|it| it.down.stamp.at);
                if down > Some(restore.began) {
                    let problem = format!("project {project} was taken down during the restore");
                    return Err(SpecError::new("project", problem, "repeat the restore"));
                }
                Ok(())
            }
            Origin::Poll if table.follow(project).is_none() => Err(SpecError::new(
                "commit",
                format!("project {project} follows no repository"),
                "omit it",
            )),
            // A migration or a new service could also use the volumes.
            _ => table
                .services(Some(project))
                .try_for_each(|service| table.check_not_restoring(&service.name)),
        }
    }

    pub(crate) fn apply(&mut self, apply: Apply) -> Result<(), SpecError> {
        let (table, project) = (self.table, &*apply.project);
        table.check_space(3 * apply.jobs.len())?;
        self.check_rank(&apply)?;
        let restores = apply.provenance.as_ref().and_then(|it| it.restores);
        let verb = restores.map_or(Verb::Apply, |_| Verb::Rollback);
        let restored = table
            .revisions(project)
            .filter(|it| Some(it.0) == restores)
            .flat_map(|it| &it.1.services);
        let mut counts: SortedMap<_, _> = restored
            .filter_map(|it| Some((&table.definition(it.0)?.name, it.1)))
            .collect();
        let mut stopped = SortedSet::from_iter(&apply.stopped);
        if let Origin::Restore(restore) = &apply.origin {
            counts.extend(restore.counts.iter().map(|(name, count)| (name, *count)));
            stopped.extend(restore.stopped.keys());
        }
        let mut running = SortedMap::new();
        for spec in &apply.jobs {
            let is_unchanged = restores.is_some() || apply.unchanged.contains(&spec.name);
            if let Some(goal) = table.finished_goal(spec).filter(|_| is_unchanged) {
                running.insert(&spec.name, (goal.hash, goal.count));
                continue;
            }
            let count = counts
                .get(&spec.name)
                .copied()
                .unwrap_or_else(|| table.count_after_apply(spec));
            let edit = Edit {
                count: Some(count),
                run: Some(true),
                ..Edit::define(verb, spec)
            };
            let service = self.declare(&name_of(spec), edit, &apply.origin);
            if service.run.value {
                running.insert(&spec.name, (service.definition.value, count));
            }
        }
        let listed = SortedSet::from_iter(apply.jobs.iter().map(|spec| &spec.name));
        for service in table.services(Some(project)) {
            let name = &service.name.1;
            if listed.contains(name) {
                continue;
            }
            if apply.prunes || stopped.contains(name) {
                let stop = Edit {
                    verb,
                    ..Edit::stop()
                };
                self.declare(&service.name, stop, &apply.origin);
            } else if let Some(goal) = table.goal(service).filter(|it| it.runs) {
                running.insert(name, (goal.hash, goal.count));
            }
        }
        if running.len() > MAX_SERVICES {
            let problem = format!(
                "project {project} would have more than {MAX_SERVICES} services and schedules"
            );
            return Err(SpecError::new(
                "project",
                problem,
                "move some to another project",
            ));
        }
        let Some(Provenance {
            author,
            source,
            restores,
            commit,
            poll,
        }) = apply.provenance
        else {
            return Ok(());
        };
        let mut poll = poll.map(|poll| *poll);
        if let Some(poll) = &mut poll {
            limit_warnings(&mut poll.warnings);
            poll.defined.truncate(MAX_SERVICES + MAX_SECRETS);
            poll.secrets.truncate(MAX_SECRETS);
            for text in poll.failure.iter_mut().chain([&mut poll.inputs]) {
                text.truncate(text.floor_char_boundary(MAX_WARNING));
            }
        }
        let services: Vec<_> = running.into_values().collect();
        let last = table.revisions(project).last();
        // The first poll of each `follow` command leaves a revision, by which a late one is recognised.
        let followed = table.last_follow(project).map(|follow| follow.stamp);
        // A script that applies the same file regularly must not displace the history.
        if last.is_some_and(|(_, it)| {
            (it.source, &it.services) == (source, &services)
                && (commit.is_none()
                    || (it.commit.is_some() && it.poll == poll && followed < Some(it.stamp)))
                && it.verdict <= Verdict::Applied
        }) {
            return Ok(());
        }
        self.rows.push(Entry::Revision(Arc::new(Revision {
            project: project.to_owned(),
            stamp: Stamp {
                at: self.stamp.at.max(self.last_automatic),
                ..self.stamp
            },
            verdict: Verdict::Open,
            number: last.map_or(1, |it| it.0.saturating_add(1)),
            author,
            source,
            restores,
            services,
            commit,
            poll,
        })));
        Ok(())
    }

    /// Records the results of the open revisions, before a command makes them unknowable.
    pub(crate) fn close_revisions(&mut self, project: &str) {
        for (_, revision) in self.table.revisions(project) {
            let verdict = self.table.verdict(revision);
            if verdict != revision.verdict {
                self.rows.push(Entry::Revision(Arc::new(Revision {
                    verdict,
                    ..Revision::clone(revision)
                })));
            }
        }
    }

    pub(crate) fn follow(
        &mut self,
        project: String,
        repository: Option<Repository>,
    ) -> Result<(), SpecError> {
        self.table.check_space(1)?;
        self.rows.push(Entry::Follow(Arc::new(Follow {
            project,
            stamp: self.stamp,
            repository,
        })));
        Ok(())
    }

    pub(crate) fn down(&mut self, name: String) -> Result<(), SpecError> {
        let table = self.table;
        if table.last_stamp(&name) == Time::ZERO {
            table.check_space(1)?;
        }
        let down = Register {
            stamp: self.stamp,
            value: false,
            verb: Verb::Down,
            replaces: table.last_stamp(&name),
        };
        let projects = table.entries().map_while(|entry| match entry {
            Entry::Project(project) => Some(project),
            _ => None,
        });
        let is_down = |it: &&Project| {
            it.purged < it.down.stamp.at && table.last_stamp(&it.name) == it.down.stamp.at
        };
        let others: Vec<_> = projects
            .filter(|it| it.name != name)
            .filter(is_down)
            .collect();
        if let Some(oldest) = others
            .iter()
            .min_by_key(|it| it.down)
            .filter(|_| others.len() >= MAX_DOWN)
        {
            // Its `down` remains, and still outranks every deleted row.
            self.rows.push(Entry::Project(Project {
                purged: oldest.down.stamp.at,
                ..Project::clone(oldest)
            }));
        }
        self.rows.push(Entry::Project(Project {
            name,
            down,
            purged: Time::ZERO,
        }));
        Ok(())
    }
}

impl Declarations {
    fn last_stamp(&self, project: &str) -> Time {
        let services = self.services(Some(project)).map(|it| last_command(it));
        let revisions = self.revisions(project).map(|it| it.1.stamp.at);
        services
            .chain(revisions)
            .chain(self.last_follow(project).map(|it| it.stamp.at))
            .chain(self.project(project).map(|it| it.down.stamp.at))
            .max()
            .unwrap_or_default()
    }

    /// A quarter of the table remains for owners, and for commands on the other side of a partition.
    pub(crate) fn check_space(&self, rows: usize) -> Result<(), SpecError> {
        if self.table.len() + rows <= Entry::CAPACITY / 4 * 3 {
            return Ok(());
        }
        let remedy = "take unused projects down with `starling down`";
        Err(SpecError::new(
            "project",
            "the cluster stores too many services and revisions",
            remedy,
        ))
    }

    /// A pinned count stays while its range does, or if it is inside the new range.
    fn count_after_apply(&self, spec: &JobSpec) -> Option<u32> {
        let Some(range) = spec.sizing.count else {
            return Some(spec.count);
        };
        let goal = self
            .goal(self.service(&name_of(spec))?)
            .filter(|it| it.runs)?;
        let before = goal.spec.sizing.count?;
        goal.count
            .filter(|count| *count > 0 && (before == range || range.limit(*count) == *count))
    }

    /// The commands of `me` that a row overrules without having known of them: the service, the lost command, and the
    /// winning one with its stamp.
    pub(crate) fn conflicts(
        &self,
        news: &Entry,
        me: NodeId,
    ) -> Vec<(Arc<Service>, Verb, Verb, Stamp)> {
        fn overruled<T: PartialEq>(
            own: &Register<T>,
            new: &Register<T>,
            me: NodeId,
        ) -> Option<(Verb, Verb, Stamp)> {
            let is_concurrent = own.stamp.node == Some(me)
                && new.replaces < own.stamp.at
                && new.stamp.node.is_some_and(|it| it != me);
            (is_concurrent && new.stamp > own.stamp && new.value != own.value)
                .then_some((own.verb, new.verb, new.stamp))
        }
        let found: Vec<_> = match news {
            Entry::Project(new) => self
                .services(Some(&new.name))
                .map(|own| (own, overruled(&self.switch(own), &new.down, me)))
                .collect(),
            Entry::Service(new) => Vec::from_iter(self.service(&new.name).map(|own| {
                let conflict = overruled(&self.switch(own), &new.run, me)
                    .or_else(|| overruled(&own.definition, &new.definition, me))
                    .or_else(|| overruled(&own.count, &new.count, me));
                (own, conflict)
            })),
            _ => Vec::new(),
        };
        found
            .into_iter()
            .filter_map(|(own, it)| {
                it.map(|(lost, won, stamp)| (Arc::clone(own), lost, won, stamp))
            })
            .collect()
    }
}
