//! The declarations with which a restore stops and starts the jobs of a project, and the problems that it leaves.

use serde::{Deserialize, Serialize};
use starling_api::text::qualified;
use starling_api::{HealthLevel, Problem};
use starling_engine::Engine;
use starling_engine::declared::{Apply, Change, Declarations, Origin, Provenance, Restoration};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::RestoreState;
use starling_wire::{Digest, Time};

use crate::manifest::{Followed, Job};

/// Maximum number of stopped services in a report.
const MAX_REPORTED: usize = 256;
/// Maximum number of services that one problem names.
const MAX_NAMED: usize = 5;

/// The values that all declarations of one restore have.
#[derive(Clone)]
pub struct Restorer {
    /// The ID of the backup.
    pub backup: String,
    /// See [`Declarations::restore_start`].
    pub began: Time,
    pub author: String,
}

/// The part of a restore that concerns one project.
#[derive(Clone, Default)]
pub struct ProjectRestore {
    pub project: String,
    pub jobs: Vec<Job>,
    /// The jobs that do not run afterwards although they ran at the time of the backup, by their names in the project.
    pub stopped: SortedMap<String, RestoreState>,
    pub source: Option<Digest>,
    /// `None` if the backup has no repository for the project, or if a part of the project is missing.
    pub followed: Option<Followed>,
}

impl Restorer {
    fn apply(
        &self,
        project: &str,
        jobs: &[Job],
        stopped: SortedMap<String, RestoreState>,
    ) -> Apply {
        let counts = jobs.iter().map(|job| (job.spec.0.name.clone(), job.count));
        Apply {
            project: project.to_owned(),
            jobs: jobs.iter().map(|job| job.spec.0.clone()).collect(),
            origin: Origin::Restore(Box::new(Restoration {
                backup: self.backup.clone(),
                began: self.began,
                counts: counts.collect(),
                stopped,
            })),
            ..Apply::default()
        }
    }

    /// Declares jobs of one project as stopped while their volumes are replaced. A service would otherwise restart with
    /// one of its volumes restored, or with its present version on the old data.
    pub fn hold(&self, project: &str, jobs: &[Job]) -> Change {
        let names = jobs.iter().map(|job| job.spec.0.name.clone());
        let stopped = names.map(|name| (name, RestoreState::InProgress));
        Change::Apply(self.apply(project, jobs, stopped.collect()))
    }

    /// Declares a project as it was. Its revision stands for the head of its repository, so that no poll undoes it.
    pub fn release(&self, table: &Declarations, part: ProjectRestore) -> Vec<Change> {
        let ProjectRestore {
            project,
            jobs,
            mut stopped,
            source,
            followed,
        } = part;
        for job in jobs.iter().filter(|job| job.is_stopped) {
            stopped.insert(job.spec.0.name.clone(), RestoreState::Stopped);
        }
        let mut changes = Vec::new();
        let earlier = followed.as_ref();
        let mut commit = earlier.and_then(|followed| followed.commit.clone());
        let mut poll = earlier
            .and_then(|followed| followed.poll.clone())
            .unwrap_or_default();
        let last = table
            .follow(&project)
            .and_then(|_| table.last_commit(&project));
        poll.restore(last.and_then(|revision| revision.poll.as_ref()));
        if table.follow(&project).is_some() {
            commit = commit.or_else(|| last?.commit.clone());
            let defined = poll
                .defined
                .into_iter()
                .chain(table.defined_by_commits(&project));
            poll.defined = SortedSet::from_iter(defined).into_iter().collect();
        } else if let Some(followed) = followed.filter(|_| !table.has_stopped_following(&project)) {
            changes.push(Change::Follow(project.clone(), Some(followed.repository)));
        } else {
            commit = None;
        }
        let mut apply = self.apply(&project, &jobs, stopped);
        apply.provenance = (!jobs.is_empty()).then(|| Provenance {
            author: self.author.clone(),
            source,
            restores: None,
            poll: commit.is_some().then(|| Box::new(poll)),
            commit,
        });
        changes.push(Change::Apply(apply));
        changes
    }

    /// Marks the services that this restore still holds as failed, after which a user can start them.
    pub fn abandon(&self, table: &Declarations, cause: &str) -> Vec<Change> {
        let mut projects = SortedMap::<&String, SortedMap<_, _>>::new();
        for (service, mark) in table.restore_marks() {
            if mark.backup == self.backup && mark.state == RestoreState::InProgress {
                let (project, name) = &service.name;
                let state = RestoreState::Failed(cause.to_owned());
                projects
                    .entry(project)
                    .or_default()
                    .insert(name.clone(), state);
            }
        }
        let applies = projects.into_iter();
        let applies = applies.map(|(project, stopped)| self.apply(project, &[], stopped));
        applies.map(Change::Apply).collect()
    }
}

/// One admin's knowledge of restores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreReport {
    /// The node's restore in progress, as a text for users.
    pub running: Option<String>,
    /// The failure of its last restore, if no client has seen that.
    pub failure: Option<String>,
    stopped: Vec<StoppedJob>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct StoppedJob {
    name: String,
    backup: String,
    state: RestoreState,
}

impl RestoreReport {
    /// The caller adds the restore of its own node.
    pub fn of(engine: &Engine) -> Self {
        let marks = engine.declarations().restore_marks();
        let marks = marks.filter(|(_, mark)| mark.state != RestoreState::Stopped);
        let stopped = marks.map(|(service, mark)| StoppedJob {
            name: qualified(&service.name.0, &service.name.1).unwrap_or_default(),
            backup: mark.backup.clone(),
            state: mark.state.clone(),
        });
        Self {
            stopped: stopped.take(MAX_REPORTED).collect(),
            ..Self::default()
        }
    }
}

fn listed(names: &SortedSet<&str>) -> String {
    let text = Vec::from_iter(names.iter().copied().take(MAX_NAMED)).join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

/// The restores in progress, and the jobs that restores have left stopped.
pub fn problems(reports: &[&RestoreReport]) -> Vec<Problem> {
    let running = reports.iter().filter_map(|report| report.running.clone());
    let mut problems = Vec::from_iter(running.map(|text| Problem::new(HealthLevel::Warning, text)));
    let is_running = !problems.is_empty();
    let failures = reports.iter().filter_map(|report| report.failure.clone());
    problems.extend(failures.map(|text| Problem::new(HealthLevel::Error, text)));
    let mut groups = SortedMap::<_, SortedSet<&str>>::new();
    for job in reports.iter().flat_map(|report| &report.stopped) {
        groups
            .entry((&job.backup, &job.state))
            .or_default()
            .insert(&job.name);
    }
    for ((backup, state), names) in groups {
        let names = listed(&names);
        problems.push(match state {
            RestoreState::InProgress if is_running => continue,
            RestoreState::Stopped => continue,
            RestoreState::InProgress => Problem::new(
                HealthLevel::Error,
                format!(
                    "the restore of backup {backup} is interrupted, and keeps {names} stopped; start its node, or repeat `starling restore`"
                ),
            ),
            RestoreState::Paused => Problem::new(
                HealthLevel::Warning,
                format!(
                    "the restore has paused the schedules of {names}; run `starling backup resume` once this cluster replaces the original"
                ),
            ),
            RestoreState::Failed(cause) => Problem::new(
                HealthLevel::Error,
                format!("the restore of backup {backup} has left {names} stopped: {cause}"),
            ),
        });
    }
    problems
}
