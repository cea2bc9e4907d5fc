//! Notifications about lost nodes, failed jobs, full disks and similar problems. Every node with `--notify` watches the
//! whole cluster, and the nodes that can reach each other elect one sender per notification. So a network partition is
//! reported by both sides, and everything else once.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::future::join_all;
use sha2::{Digest as _, Sha256};
use starling_api::{Event, EventKind, ItemStream, JobCondition, NodeState, NodeView};
use starling_engine::Engine;
use starling_http::Backend as _;
use starling_notify::{HealthTracker, Notification, Problems, outbox};
pub use starling_notify::{Target, parse};
use starling_spec::labels::NOTIFY;
use starling_views::views;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::Cluster;

/// Delay before a failed event subscription is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// If the elected sender is marked dead within this time, another node sends the notification. Afterwards it counts as
/// sent.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of notifications retained for that takeover.
const MAX_DEFERRED: usize = 100;

/// Watches the cluster until the daemon exits.
pub fn watch(cluster: Cluster, targets: Vec<Target>, delay: Duration) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let channels = targets.iter().map(|target| {
            let (sender, incoming) = mpsc::channel(outbox::CAPACITY);
            (sender, outbox::deliver(target, incoming))
        });
        let (outboxes, deliveries): (Vec<_>, Vec<_>) = channels.unzip();
        tokio::join!(
            report_job_health(&cluster, delay),
            notify(&cluster, &outboxes, delay),
            join_all(deliveries)
        );
    })
}

/// Publishes lasting changes in the health of the jobs that this node acts for, as events.
async fn report_job_health(cluster: &Cluster, delay: Duration) {
    let (local, mut tracker) = (&cluster.local, HealthTracker::new(delay));
    loop {
        tokio::time::sleep(delay / 2).await;
        let dates = local.clock.dates();
        let read = move |engine: &Engine| {
            let me = engine.gossip().me();
            let jobs = engine
                .jobs()
                .filter(|job| job.actor == me && !job.state.is_over());
            Vec::from_iter(jobs.map(|job| views::summary(engine, job, dates)))
        };
        let Ok(jobs) = local.read(read).await else {
            continue;
        };
        for (kind, job, message) in tracker.update(&jobs, Instant::now()) {
            let event = Event {
                seq: 0,
                at_ms: local.clock.now().as_millis(),
                node: cluster.me.clone(),
                kind,
                job: Some(job),
                task: None,
                subject: None,
                message,
            };
            local.handle.events.push(event, dates, (None, None));
        }
    }
}

/// Follows the cluster's events and nodes, and queues the notifications that this node is elected to send.
async fn notify(cluster: &Cluster, outboxes: &[mpsc::Sender<Notification>], delay: Duration) {
    if outboxes.is_empty() {
        return;
    }
    let mut problems = Problems::new(delay);
    // Notifications that another node should send, with their creation times.
    let mut left: Vec<(Instant, Notification)> = Vec::new();
    let mut poll = tokio::time::interval(delay / 2);
    let mut backups = tokio::time::interval(delay * 3);
    backups.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut events = follow(cluster).await;
    loop {
        tokio::select! {
            _ = backups.tick() => if let Ok(health) = cluster.backup_health().await
                && (health.record.is_some() || health.problem.is_some())
            {
                problems.observe_backups(health.problem.map(|it| it.text), Instant::now());
            },
            event = events.next() => match event {
                Some(Ok(event)) => {
                    let failure = match (&event.job, event.kind) {
                        (Some(job), EventKind::JobFinished) => failure(cluster, job).await,
                        _ => None,
                    };
                    problems.observe(&event, failure);
                }
                _ => events = follow(cluster).await,
            },
            _ = poll.tick() => {
                let Ok(nodes) = cluster.local.read(views::nodes).await else {
                    continue;
                };
                let now = Instant::now();
                let fresh = problems.poll(&nodes, now).into_iter();
                let fresh = fresh.map(|notification| (now, notification));
                for (since, notification) in left.split_off(0).into_iter().chain(fresh) {
                    // The node that reported a problem also reports its resolution, because others may not have seen
                    // it.
                    if notification.is_resolved || is_elected(&nodes, &cluster.me.id, &notification) {
                        problems.sent(&notification);
                        enqueue(outboxes, &notification);
                    } else if now < since + TAKEOVER_TIMEOUT && left.len() < MAX_DEFERRED {
                        left.push((since, notification));
                    }
                }
            }
        }
    }
}

async fn follow(cluster: &Cluster) -> ItemStream<Event> {
    loop {
        if let Ok(events) = cluster.events(true, true).await {
            return events;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Describes a finished job if it has failed.
async fn failure(cluster: &Cluster, job: &str) -> Option<String> {
    let job = cluster.job(job.parse().ok()?, false).await.ok()?.summary;
    let name = match &*job.name {
        "" => format!("job {}", job.id),
        _ => format!("job {} ({})", job.qualified_name(), job.id),
    };
    let health = job.health();
    (health.state == JobCondition::Failed).then(|| health.sentence(&name))
}

/// Whether this node sends the notification. Rendezvous hashing over the live senders gives all nodes the same result.
fn is_elected(nodes: &[NodeView], me: &str, notification: &Notification) -> bool {
    let sends = |node: &&NodeView| {
        node.id == me || node.state == NodeState::Alive && node.labels.contains_key(NOTIFY)
    };
    let weight = |node: &&NodeView| Sha256::digest(format!("{} {}", notification.about, node.id));
    let elected = nodes.iter().filter(sends).max_by_key(weight);
    elected.is_none_or(|node| node.id == me)
}

fn enqueue(outboxes: &[mpsc::Sender<Notification>], notification: &Notification) {
    tracing::info!("notification: {}", notification.text);
    for outbox in outboxes {
        if outbox.try_send(notification.clone()).is_err() {
            tracing::warn!("dropped a notification, because a target's queue is full");
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    #[test]
    fn each_side_of_a_partition_elects_one_sender() {
        let node = |id: &str, state| NodeView {
            id: id.into(),
            state,
            labels: [(NOTIFY.to_owned(), "yes".to_owned())].into(),
            ..samples::node()
        };
        let senders = |nodes: &[NodeView], about: &str| {
            let notification = Notification {
                about: about.into(),
                text: String::new(),
                is_resolved: false,
            };
            let there = nodes.iter().filter(|node| node.state == NodeState::Alive);
            let sends = there.filter(|node| is_elected(nodes, &node.id, &notification));
            sends.map(|node| node.id.clone()).collect::<Vec<_>>()
        };
        let all = ["a", "b", "c"].map(|id| node(id, NodeState::Alive));
        let elected: Vec<String> = (0..20)
            .flat_map(|at| {
                let senders = senders(&all, &format!("disk {at}"));
                assert_eq!(senders.len(), 1, "{senders:?}");
                senders
            })
            .collect();
        assert!(
            ["a", "b", "c"]
                .iter()
                .all(|id| elected.contains(&(*id).to_owned()))
        );
        let cut = [node("a", NodeState::Dead), node("b", NodeState::Alive)];
        assert_eq!(senders(&cut, "node a"), ["b"]);
    }
}
