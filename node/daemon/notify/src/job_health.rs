//! Turns lasting changes in the health of jobs into events.

use std::time::Duration;

use starling_api::{EventKind, JobCondition, JobSummary, TargetState, UpdateState};
use starling_sorted::SortedMap;
use tokio::time::Instant;

/// A problem of a job, across its versions.
struct Episode {
    /// Since when the job has had a problem, or has had none again.
    since: Instant,
    is_problem: bool,
    /// The worst condition that was reported.
    reported: Option<JobCondition>,
}

/// Follows the health of jobs from poll to poll.
pub struct HealthTracker {
    /// How long a change must last before it is reported.
    delay: Duration,
    /// By qualified name.
    episodes: SortedMap<String, Episode>,
}

impl HealthTracker {
    pub const fn new(delay: Duration) -> Self {
        Self {
            delay,
            episodes: SortedMap::new(),
        }
    }

    /// Returns the events that are due, each with its job's ID and its message.
    pub fn update(
        &mut self,
        jobs: &[JobSummary],
        now: Instant,
    ) -> Vec<(EventKind, String, String)> {
        let mut worst: SortedMap<String, &JobSummary> = SortedMap::new();
        for job in jobs.iter().filter(|job| !has_own_event(job)) {
            let known = worst.entry(job.qualified_name()).or_insert(job);
            if job.health().state < known.health().state {
                *known = job;
            }
        }
        self.episodes.retain(|name, _| worst.contains_key(name));
        let mut events = Vec::new();
        for (name, job) in worst {
            let health = job.health();
            let is_problem = health.level.is_problem();
            let mut episode = match self.episodes.remove(&name) {
                Some(episode) if episode.is_problem == is_problem => episode,
                known => Episode {
                    since: now,
                    is_problem,
                    reported: known.and_then(|episode| episode.reported),
                },
            };
            let is_worse = is_problem && episode.reported.is_none_or(|it| health.state < it);
            let works = matches!(health.state, JobCondition::Healthy | JobCondition::Running);
            let has_recovered = works && episode.reported.is_some();
            if episode.since + self.delay <= now && (is_worse || has_recovered) {
                episode.reported = is_worse.then_some(health.state);
                let (kind, end) = match is_worse {
                    true => (EventKind::JobUnhealthy, ""),
                    false => (EventKind::JobRecovered, " again"),
                };
                let message = format!("job {}{end}", health.sentence(&name));
                events.push((kind, job.id.clone(), message));
            }
            if is_problem || episode.reported.is_some() {
                self.episodes.insert(name, episode);
            }
        }
        events
    }
}

/// Whether a failed run, a paused update or a missed target is the cause. The engine reports these.
fn has_own_event(job: &JobSummary) -> bool {
    let health = job.health();
    let is_paused = job
        .update
        .as_ref()
        .is_some_and(|it| it.state == UpdateState::Paused);
    let is_missed = job
        .target
        .as_ref()
        .is_some_and(|it| it.state == TargetState::NotMet);
    match health.state {
        JobCondition::Failed => true,
        JobCondition::Degraded => {
            !health.service || is_paused || (is_missed && health.ready == health.wanted)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use JobCondition::{CrashLooping, Degraded, Down, Healthy, Replaced, Starting, Updating};
    use starling_api::JobHealth;
    use starling_fixtures::samples;

    use super::*;

    /// The messages for a service whose versions have these conditions at polls 5 s apart.
    fn messages(polls: &[&[JobCondition]]) -> Vec<String> {
        let (mut tracker, mut now) = (HealthTracker::new(Duration::from_secs(10)), Instant::now());
        let job = |state: &JobCondition| JobSummary {
            health: Some(JobHealth::new(*state, Some((0, 1)), None)),
            ..samples::summary()
        };
        let events = polls.iter().flat_map(|versions| {
            now += Duration::from_secs(5);
            tracker.update(&Vec::from_iter(versions.iter().map(job)), now)
        });
        events
            .map(|(.., message)| message.replace(" 0/1", ""))
            .collect()
    }

    #[test]
    fn a_short_outage_is_not_reported() {
        assert!(
            messages(&[
                &[Down],
                &[Down],
                &[Healthy],
                &[Down],
                &[Healthy],
                &[Healthy],
                &[Healthy]
            ])
            .is_empty()
        );
    }

    #[test]
    fn a_problem_is_reported_once_and_again_when_it_gets_worse() {
        let polls = [
            Degraded, Degraded, Degraded, Degraded, Down, Healthy, Down, Down, Down, Degraded,
        ];
        let polls: Vec<_> = polls.iter().map(std::slice::from_ref).collect();
        assert_eq!(
            messages(&polls),
            ["job digest is degraded", "job digest is down"]
        );
    }

    #[test]
    fn a_new_version_resolves_the_problem_of_the_old_one() {
        let (broken, fixed): (&[_], &[_]) = (&[CrashLooping], &[Healthy]);
        let polls = [
            broken,
            broken,
            broken,
            &[Replaced, Updating],
            &[Starting],
            fixed,
            fixed,
        ];
        assert_eq!(
            messages(&polls),
            ["job digest is crash-looping", "job digest is healthy again"]
        );
    }
}
