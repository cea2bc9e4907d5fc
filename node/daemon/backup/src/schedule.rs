//! When a backup is due, which node makes it, and whether backups need attention. Times are the cluster's, in milliseconds
//! since 1970.

use serde::{Deserialize, Serialize};
use starling_api::text::span;
use starling_api::{ApiError, BackupProgress, HealthLevel, Problem};
use starling_peer::secrets::Recipient;
use starling_spec::Schedule;
use starling_spec::schedule::Times;
use starling_types::{JobId, NodeId};

use crate::key::Access;
use crate::restores::RestoreReport;
use crate::retention::Keep;

const HOUR_MS: u64 = 3_600_000;
/// Delay before a failed run is repeated.
const RETRY_DELAY_MS: u64 = HOUR_MS / 4;
/// A backup is overdue this long after its time, or after [`RUNNING_GRACE_MS`] while a run is in progress.
const GRACE_MS: u64 = HOUR_MS;
const RUNNING_GRACE_MS: u64 = 24 * HOUR_MS;
/// The time by which the dates of two admins may differ.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The settings that a backup also records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Policy {
    pub schedule: String,
    pub time_zone: String,
    pub keep: String,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            schedule: "0 3 * * *".to_owned(),
            time_zone: "UTC".to_owned(),
            keep: "3,7d,4w,12m".to_owned(),
        }
    }
}

impl Policy {
    fn as_schedule(&self) -> Schedule {
        Schedule {
            pattern: self.schedule.clone(),
            time_zone: self.time_zone.clone(),
            ..Schedule::default()
        }
    }

    pub fn keep(&self) -> Result<Keep, ApiError> {
        self.keep.parse::<Keep>().map_err(|error| {
            ApiError::invalid("keep", error.to_string(), "write, for example, 7d,4w,12m")
        })
    }

    pub fn check(&self) -> Result<(), ApiError> {
        Times::check(&self.as_schedule())
            .map_err(|it| ApiError::invalid("schedule", it.problem, it.remedy))?;
        self.keep().map(drop)
    }

    fn after(&self, at_ms: u64) -> Option<u64> {
        Times::of(&self.as_schedule())
            .ok()?
            .after(at_ms / 1_000)?
            .checked_mul(1_000)
    }
}

/// The settings without credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// See [`Access::id`].
    pub target: String,
    pub repository: String,
    pub node: NodeId,
    /// Whether another admin replaces that node while it is unreachable.
    pub fails_over: bool,
    pub policy: Policy,
    pub is_paused: bool,
    /// The version of the settings: the time of their last change, or later than the previous version.
    pub changed_ms: u64,
    /// The schedules without a project that a restore has stopped until backups are resumed.
    #[serde(default)]
    pub paused_jobs: Vec<JobId>,
}

impl Plan {
    /// The time from which the schedule counts. A version in the future is from a wrong clock, and no time.
    fn since_ms(&self, now_ms: u64) -> u64 {
        match self.changed_ms <= now_ms.saturating_add(CLOCK_TOLERANCE_MS) {
            true => self.changed_ms,
            false => 0,
        }
    }
}

/// The value of the secret. Stored data depends on its fields.
#[derive(Clone, Serialize, Deserialize)]
pub struct Settings {
    pub plan: Plan,
    pub access: Access,
    pub recipient: Recipient,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outcome {
    Failed(String),
    Partial(String),
    /// The backup is complete, but its check or retention has failed.
    Unmaintained(String),
    Complete,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    pub started_ms: u64,
    pub ended_ms: u64,
    pub outcome: Outcome,
}

/// The latest results for one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub target: String,
    pub attempt: Option<Attempt>,
    pub complete_ms: Option<u64>,
    /// The last check that found damage, or that read everything without finding any. Its number is its time, or later
    /// than that of the previous check.
    pub check: Option<(u64, Option<String>)>,
    /// The start of the last run that has stored a backup, and the names of the volumes in that.
    pub volumes: Option<(u64, Vec<String>)>,
}

impl Record {
    /// Combines records. A time in the future is from a wrong clock, and would hide all later results.
    pub fn merged<'a>(
        target: &str,
        records: impl Iterator<Item = &'a Self> + Clone,
        now_ms: u64,
    ) -> Self {
        let (records, limit) = (
            records.filter(|it| it.target == target),
            now_ms.saturating_add(HOUR_MS),
        );
        Self {
            target: target.to_owned(),
            attempt: records
                .clone()
                .filter_map(|it| it.attempt.clone())
                .filter(|it| it.ended_ms <= limit)
                .max(),
            complete_ms: records
                .clone()
                .filter_map(|it| it.complete_ms)
                .filter(|it| *it <= limit)
                .max(),
            check: records.clone().filter_map(|it| it.check.clone()).max(),
            volumes: records
                .filter_map(|it| it.volumes.as_ref())
                .filter(|(started_ms, _)| *started_ms <= limit)
                .max()
                .cloned(),
        }
    }

    /// Whether the last backup has a volume.
    pub fn covers(&self, volume: &str) -> bool {
        match &self.volumes {
            Some((_, names)) => names.iter().any(|name| name == volume),
            // The runs of 0.4.0 recorded no names.
            None => self.complete_ms.is_some(),
        }
    }

    pub fn damage(&self) -> Option<&str> {
        self.check.as_ref()?.1.as_deref()
    }
}

/// One admin's knowledge.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Only a holder of the settings has it.
    pub plan: Option<Plan>,
    pub record: Record,
    pub running: Option<BackupProgress>,
    pub has_restic: bool,
    /// Whether a user has removed the settings.
    pub has_ended: bool,
    pub restores: RestoreReport,
}

/// The problem of a cluster that had backups, if no holder of their settings has reported.
pub fn lost_settings(reports: &[(NodeId, Report)]) -> Option<Problem> {
    let text = "backups have stopped: no reachable admin node has their settings; start the missing admins, or run `starling backup init`";
    let is_lost = reports.iter().any(|it| !it.1.record.target.is_empty())
        && reports
            .iter()
            .all(|it| it.1.plan.is_none() && !it.1.has_ended);
    is_lost.then(|| Problem::new(HealthLevel::Error, text.to_owned()))
}

/// The knowledge of the reachable admins.
#[derive(Clone, Debug)]
pub struct State {
    pub plan: Plan,
    pub record: Record,
    pub running: Option<BackupProgress>,
    /// The node that starts scheduled runs.
    pub scheduler: NodeId,
    /// The node that runs restic, if one is reachable.
    pub runner: Option<NodeId>,
}

impl State {
    /// `None` if no holder of settings has reported.
    pub fn of(reports: &[(NodeId, Report)], now_ms: u64) -> Option<Self> {
        let plans = reports
            .iter()
            .filter_map(|(node, it)| Some((*node, it.plan.as_ref()?)));
        let (scheduler, plan) = plans.max_by_key(|(node, plan)| (plan.changed_ms, *node))?;
        let runners = reports
            .iter()
            .filter(|(node, it)| *node == plan.node || plan.fails_over && it.has_restic);
        Some(Self {
            record: Record::merged(&plan.target, reports.iter().map(|it| &it.1.record), now_ms),
            running: reports.iter().find_map(|it| it.1.running.clone()),
            runner: runners
                .max_by_key(|(node, it)| (it.running.is_some(), *node == plan.node, *node))
                .map(|it| it.0),
            plan: plan.clone(),
            scheduler,
        })
    }

    /// The time of the next run. A time that was missed is in the past.
    pub fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let last = self.record.attempt.as_ref();
        let scheduled = self.plan.policy.after(
            last.map_or(0, |it| it.started_ms)
                .max(self.plan.since_ms(now_ms)),
        );
        let retry = last
            .filter(|it| matches!(it.outcome, Outcome::Failed(_)))
            .map(|it| it.ended_ms.saturating_add(RETRY_DELAY_MS));
        scheduled
            .into_iter()
            .chain(retry)
            .min()
            .filter(|_| !self.plan.is_paused)
    }

    /// The text before the colon names the kind of problem.
    pub fn problem(&self, now_ms: u64) -> Option<Problem> {
        let since = self
            .record
            .complete_ms
            .unwrap_or(0)
            .max(self.plan.since_ms(now_ms));
        let grace = if self.running.is_some() {
            RUNNING_GRACE_MS
        } else {
            GRACE_MS
        };
        let is_overdue = self
            .plan
            .policy
            .after(since)
            .is_some_and(|due| due.saturating_add(grace) < now_ms);
        let last = match self.record.complete_ms {
            Some(at) => format!(
                "the last complete one is {} old",
                span(now_ms.saturating_sub(at))
            ),
            None => "there is no complete one yet".to_owned(),
        };
        let (level, text) = match (
            self.record.damage(),
            self.record.attempt.as_ref().map(|it| &it.outcome),
        ) {
            _ if self.plan.is_paused => (
                HealthLevel::Warning,
                "backups are paused: run `starling backup resume`".to_owned(),
            ),
            (Some(cause), _) => (
                HealthLevel::Error,
                format!(
                    "backups are unreliable: {cause}; repair the repository with restic, and run `starling backup verify`"
                ),
            ),
            (_, Some(Outcome::Failed(cause))) => (
                HealthLevel::Error,
                format!("the last backup failed: {cause}; {last}"),
            ),
            (_, Some(Outcome::Partial(cause))) => (
                HealthLevel::Warning,
                format!("the last backup is partial: {cause}; {last}"),
            ),
            _ if is_overdue => (
                HealthLevel::Warning,
                format!("the backup is overdue: {last}"),
            ),
            (_, Some(Outcome::Unmaintained(cause))) => (
                HealthLevel::Warning,
                format!("old backups were not checked or deleted: {cause}"),
            ),
            _ => return None,
        };
        Some(Problem::new(level, text))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn reports(outcome: Outcome) -> Vec<(NodeId, Report)> {
        let plan = Plan {
            target: "t".into(),
            repository: String::new(),
            node: NodeId([0; 32]),
            fails_over: true,
            policy: Policy::default(),
            is_paused: false,
            changed_ms: 0,
            paused_jobs: Vec::new(),
        };
        let complete_ms = (outcome == Outcome::Complete).then_some(3 * HOUR_MS);
        let attempt = Some(Attempt {
            started_ms: 3 * HOUR_MS,
            ended_ms: 4 * HOUR_MS,
            outcome,
        });
        let record = Record {
            target: "t".into(),
            attempt,
            complete_ms,
            ..Record::default()
        };
        let report = Report {
            plan: Some(plan),
            record,
            has_restic: true,
            ..Report::default()
        };
        (0..3)
            .map(|node| (NodeId([node; 32]), report.clone()))
            .collect()
    }

    #[test]
    fn a_missed_run_stays_due_and_becomes_overdue() {
        let mut state = State::of(&reports(Outcome::Complete), 100 * HOUR_MS).unwrap();
        assert_eq!(state.next_ms(4 * HOUR_MS), Some(27 * HOUR_MS));
        assert_eq!(state.problem(28 * HOUR_MS), None);
        assert!(
            state
                .problem(29 * HOUR_MS)
                .unwrap()
                .text
                .contains("overdue")
        );
        state.running = Some(BackupProgress::default());
        assert_eq!(state.problem(29 * HOUR_MS), None);
        assert!(state.problem(52 * HOUR_MS).is_some());
        state.plan.is_paused = true;
        assert_eq!(state.next_ms(4 * HOUR_MS), None);
    }

    #[test]
    fn a_failure_is_retried_and_only_s3_fails_over() {
        let mut reports = reports(Outcome::Failed("full".into()));
        let state = State::of(&reports, 4 * HOUR_MS).unwrap();
        assert_eq!(
            state.next_ms(4 * HOUR_MS),
            Some(4 * HOUR_MS + RETRY_DELAY_MS)
        );
        assert_eq!(
            state.problem(4 * HOUR_MS).unwrap().level,
            HealthLevel::Error
        );
        assert_eq!(state.runner, Some(reports[0].0));
        assert_eq!(
            State::of(&reports[1..], 0).unwrap().runner,
            Some(reports[2].0)
        );
        reports[2].1.plan.as_mut().unwrap().fails_over = false;
        assert_eq!(State::of(&reports[1..], 0).unwrap().runner, None);
    }

    #[test]
    fn settings_count_as_lost_unless_they_were_removed_or_never_existed() {
        let mut reports = reports(Outcome::Complete);
        assert_eq!(lost_settings(&reports), None);
        reports.iter_mut().for_each(|it| it.1.plan = None);
        assert!(lost_settings(&reports).is_some());
        reports[1].1.has_ended = true;
        assert_eq!(lost_settings(&reports), None);
        assert_eq!(lost_settings(&[(reports[0].0, Report::default())]), None);
    }

    #[test]
    fn settings_from_a_clock_that_was_ahead_delay_no_run_and_hide_no_problem() {
        let mut state = State::of(&reports(Outcome::Complete), 4 * HOUR_MS).unwrap();
        state.plan.changed_ms = 720 * HOUR_MS;
        assert_eq!(state.next_ms(4 * HOUR_MS), Some(27 * HOUR_MS));
        assert!(state.problem(72 * HOUR_MS).is_some());
    }

    #[test]
    fn a_clock_that_is_behind_forgets_no_damage() {
        let record = Record {
            target: "t".into(),
            check: Some((720 * HOUR_MS, Some("a pack is missing".into()))),
            ..Record::default()
        };
        assert!(Record::merged("t", [record].iter(), 0).damage().is_some());
    }

    #[test]
    fn results_from_the_future_or_of_another_repository_do_not_count() {
        let records = [reports(Outcome::Complete).remove(0).1.record];
        assert_eq!(
            Record::merged("t", records.iter(), HOUR_MS).complete_ms,
            None
        );
        assert_eq!(
            Record::merged("u", records.iter(), 9 * HOUR_MS).attempt,
            None
        );
    }
}
