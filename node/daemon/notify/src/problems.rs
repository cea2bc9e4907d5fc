//! Tracks the cluster's problems. A persistent problem is reported once, and again when it is resolved.

use std::time::Duration;

use starling_api::text::clock_off;
use starling_api::{Event, EventKind, LOW_DISK, NodeState, NodeView};
use starling_sorted::SortedMap;
use tokio::time::Instant;

/// A nearly full disk has recovered at this free fraction.
const ENOUGH_DISK: f64 = 0.08;
/// Maximum number of jobs whose missed targets are remembered.
const MAX_JOBS: usize = 1_000;

/// A notification for users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The topic key, which is the same on all nodes.
    pub about: String,
    pub text: String,
    /// Whether it reports the resolution of a problem that this node reported.
    pub is_resolved: bool,
}

#[derive(Debug)]
struct Problem {
    text: String,
    since: Instant,
    reported: bool,
    /// Whether this node, rather than another, sent the notification.
    sent: bool,
}

/// The current problems.
#[derive(Debug)]
pub struct Problems {
    /// Minimum duration of a problem before it is reported.
    delay: Duration,
    /// Keyed by node ID and kind of problem.
    nodes: SortedMap<(String, &'static str), Problem>,
    /// The topic keys of missed targets, each with whether this node sent the notification.
    targets: SortedMap<String, bool>,
    /// Notifications from events, returned by the next poll.
    news: Vec<Notification>,
}

impl Problems {
    pub const fn new(delay: Duration) -> Self {
        Self {
            delay,
            nodes: SortedMap::new(),
            targets: SortedMap::new(),
            news: Vec::new(),
        }
    }

    /// Handles an event. For a finished job, `failure` describes its failure.
    pub fn observe(&mut self, event: &Event, failure: Option<String>) {
        let subject = match event.kind {
            EventKind::CertificateEnds | EventKind::CertificateMissing => Some("certificate"),
            EventKind::VolumeCopyOverdue
            | EventKind::VolumeDataLost
            | EventKind::VolumeRestored
            | EventKind::VolumeMoved => Some("volume"),
            _ => None,
        };
        if let Some(subject) = subject {
            self.news.push(Notification {
                about: format!("{subject} {}", event.message),
                text: event.message.clone(),
                is_resolved: false,
            });
        }
        let Some(job) = &event.job else { return };
        match event.kind {
            EventKind::TargetMissed | EventKind::TargetMet => self.observe_target(job, event),
            EventKind::JobFinished => {
                self.targets.remove(&about(job, "target"));
                self.news.extend(failure.map(|text| Notification {
                    about: format!("end {job}"),
                    text,
                    is_resolved: false,
                }));
            }
            EventKind::UpdateTakenBack | EventKind::UpdatePaused => self.news.push(Notification {
                about: format!("update {job}"),
                text: event.message.clone(),
                is_resolved: false,
            }),
            EventKind::RunMissed => self.news.push(Notification {
                about: format!("run {job} {}", event.message),
                text: event.message.clone(),
                is_resolved: false,
            }),
            // One node sends both, because they have the same topic.
            EventKind::JobUnhealthy | EventKind::JobRecovered => self.news.push(Notification {
                about: about(job, "health"),
                text: event.message.clone(),
                is_resolved: false,
            }),
            _ => {}
        }
    }

    /// Reports a missed target once, also if a new acting owner repeats the event, and then its recovery.
    fn observe_target(&mut self, job: &str, event: &Event) {
        let (about, is_resolved) = (about(job, "target"), event.kind == EventKind::TargetMet);
        let is_due = if is_resolved {
            self.news.retain(|it| it.is_resolved || it.about != about);
            self.targets.remove(&about) == Some(true)
        } else if self.targets.contains_key(&about) {
            false
        } else {
            if self.targets.len() >= MAX_JOBS {
                self.targets.pop_first();
            }
            self.targets.insert(about.clone(), false);
            true
        };
        self.news.extend(is_due.then(|| Notification {
            about,
            text: event.message.clone(),
            is_resolved,
        }));
    }

    /// Updates the problem of the cluster's backups.
    pub fn observe_backups(&mut self, problem: Option<String>, now: Instant) {
        let mut news = std::mem::take(&mut self.news);
        // A failure after a partial run is a new problem.
        let kind = |text: &str| text.split(':').next().map(str::to_owned);
        self.nodes.retain(|(_, what), known| {
            *what != "backup"
                || problem
                    .as_ref()
                    .is_none_or(|it| kind(it) == kind(&known.text))
        });
        self.update(
            "cluster",
            "backup",
            problem,
            "backups work again",
            now,
            &mut news,
        );
        self.news = news;
    }

    /// Records that this node sends the notification.
    pub fn sent(&mut self, notification: &Notification) {
        if let Some(sent) = self.targets.get_mut(&notification.about) {
            *sent |= !notification.is_resolved;
        }
        let mut problems = self.nodes.iter_mut();
        let known = problems.find(|((node, what), _)| notification.about == about(node, what));
        if let Some((_, problem)) = known {
            problem.sent = true;
        }
    }

    /// Updates the problems from the nodes' states, and returns the notifications that are due.
    pub fn poll(&mut self, nodes: &[NodeView], now: Instant) -> Vec<Notification> {
        let mut notifications = std::mem::take(&mut self.news);
        for node in nodes {
            let name = node.reference().label().to_owned();
            let there = matches!(node.state, NodeState::Alive | NodeState::Suspect);
            let away = (node.state == NodeState::Dead).then(|| format!("{name} is unreachable"));
            self.update(
                &node.id,
                "away",
                away,
                &format!("{name} is reachable again"),
                now,
                &mut notifications,
            );
            if !there {
                continue;
            }
            let fault = node.storage_problem();
            self.update(
                &node.id,
                "storage",
                fault,
                &format!("{name} can write to its disk again"),
                now,
                &mut notifications,
            );
            let resolved = format!("the clock of {name} is correct again");
            self.update(
                &node.id,
                "clock",
                clock_off(node),
                &resolved,
                now,
                &mut notifications,
            );
            let was_full = self.nodes.contains_key(&(node.id.clone(), "disk"));
            let full = node.disk_problem(if was_full { ENOUGH_DISK } else { LOW_DISK });
            let resolved = format!("the disk of {name} has enough free space again");
            self.update(&node.id, "disk", full, &resolved, now, &mut notifications);
        }
        notifications
    }

    fn update(
        &mut self,
        id: &str,
        what: &'static str,
        wrong: Option<String>,
        resolved: &str,
        now: Instant,
        notifications: &mut Vec<Notification>,
    ) {
        let key = (id.to_owned(), what);
        let about = about(id, what);
        let Some(text) = wrong else {
            let was_sent = self.nodes.remove(&key).is_some_and(|problem| problem.sent);
            notifications.extend(was_sent.then(|| Notification {
                about,
                text: resolved.to_owned(),
                is_resolved: true,
            }));
            return;
        };
        let problem = self.nodes.entry(key).or_insert(Problem {
            text,
            since: now,
            reported: false,
            sent: false,
        });
        if !problem.reported && problem.since + self.delay <= now {
            problem.reported = true;
            notifications.push(Notification {
                about,
                text: problem.text.clone(),
                is_resolved: false,
            });
        }
    }
}

/// The topic key of a problem of a node or a job.
fn about(id: &str, what: &str) -> String {
    format!("{what} {id}")
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    const DELAY: Duration = Duration::from_secs(10);

    fn texts(notifications: &[Notification]) -> Vec<&str> {
        notifications
            .iter()
            .map(|notification| &*notification.text)
            .collect()
    }

    /// Problems on a node that sends every notification.
    struct Sender(Problems);

    impl Sender {
        fn poll(&mut self, nodes: &[NodeView], now: Instant) -> Vec<Notification> {
            let notifications = self.0.poll(nodes, now);
            notifications
                .iter()
                .for_each(|notification| self.0.sent(notification));
            notifications
        }
    }

    #[test]
    fn only_the_sender_of_a_problem_reports_its_resolution() {
        let mut problems = Problems::new(DELAY);
        let begin = Instant::now();
        let mut node = samples::node();
        node.state = NodeState::Dead;
        problems.poll(&[node.clone()], begin);
        assert_eq!(problems.poll(&[node.clone()], begin + DELAY).len(), 1);
        node.state = NodeState::Alive;
        assert!(problems.poll(&[node], begin + 2 * DELAY).is_empty());
    }

    #[test]
    fn a_persistent_problem_and_its_resolution_are_reported_once() {
        let mut problems = Sender(Problems::new(DELAY));
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut node = samples::node();
        assert!(problems.poll(&[node.clone()], at(0)).is_empty());
        // A restart is not reported.
        node.state = NodeState::Dead;
        assert!(problems.poll(&[node.clone()], at(5)).is_empty());
        node.state = NodeState::Alive;
        assert!(problems.poll(&[node.clone()], at(10)).is_empty());
        node.state = NodeState::Dead;
        assert!(problems.poll(&[node.clone()], at(15)).is_empty());
        assert_eq!(
            texts(&problems.poll(&[node.clone()], at(25))),
            ["attic is unreachable"]
        );
        assert!(problems.poll(&[node.clone()], at(90)).is_empty());
        node.state = NodeState::Alive;
        node.free.disk = node.capacity.disk / 25;
        assert_eq!(
            texts(&problems.poll(&[node.clone()], at(95))),
            ["attic is reachable again"]
        );
        let reported = problems.poll(&[node.clone()], at(110));
        assert_eq!(
            texts(&reported),
            ["the disk of attic is nearly full: 4096 MiB free"]
        );
        // Small changes in free space do not repeat the notification.
        node.free.disk = node.capacity.disk / 15;
        assert!(problems.poll(&[node.clone()], at(115)).is_empty());
        node.free.disk = node.capacity.disk / 2;
        assert_eq!(problems.poll(&[node], at(120)).len(), 1);
    }

    #[test]
    fn a_missed_target_and_its_recovery_are_reported_once_and_sleep_never() {
        use EventKind::{JobAsleep, JobAwake, JobScaled, TargetMet, TargetMissed};
        let mut problems = Sender(Problems::new(DELAY));
        let mut observe = |kinds: &[EventKind]| {
            for kind in kinds {
                problems.0.observe(&samples::event(1, *kind), None);
            }
            let reported = problems.poll(&[], Instant::now());
            Vec::from_iter(reported.iter().map(|it| it.is_resolved))
        };
        assert!(observe(&[JobScaled, JobAsleep, JobAwake, TargetMet]).is_empty());
        assert_eq!(observe(&[TargetMissed]), [false]);
        assert!(observe(&[TargetMissed]).is_empty());
        assert_eq!(observe(&[TargetMet, TargetMet]), [true]);
        assert!(observe(&[TargetMissed, TargetMet]).is_empty());
        assert_eq!(observe(&[TargetMissed]), [false]);
    }

    #[test]
    fn certificates_and_volumes_are_reported_without_a_job() {
        let mut problems = Problems::new(DELAY);
        for kind in [
            EventKind::CertificateEnds,
            EventKind::CertificateMissing,
            EventKind::VolumeCopyOverdue,
            EventKind::VolumeDataLost,
            EventKind::VolumeMoved,
        ] {
            let mut event = samples::event(1, kind);
            event.job = None;
            problems.observe(&event, None);
            let reported = problems.poll(&[], Instant::now());
            assert_eq!(texts(&reported), [&*event.message]);
        }
    }

    #[test]
    fn failed_jobs_are_reported_and_successful_ones_are_not() {
        let mut problems = Problems::new(DELAY);
        let mut observe = |kind, failure: Option<&str>| {
            problems.observe(&samples::event(1, kind), failure.map(str::to_owned));
            problems.poll(&[], Instant::now()).len()
        };
        assert_eq!(observe(EventKind::JobFinished, None), 0);
        assert_eq!(observe(EventKind::JobFinished, Some("failed")), 1);
        assert_eq!(observe(EventKind::RunMissed, None), 1);
        assert_eq!(observe(EventKind::JobUpdated, None), 0);
        assert_eq!(observe(EventKind::UpdateTakenBack, None), 1);
        assert_eq!(observe(EventKind::TaskRetried, None), 0);
        assert_eq!(observe(EventKind::JobUnhealthy, None), 1);
    }
}
