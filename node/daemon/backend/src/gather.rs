//! Merges the events of all members into one stream, which continues while members join, leave and return.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::pin::Pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::stream::{self, SelectAll};
use futures::{FutureExt, Stream, StreamExt};
use starling_api::{ApiError, Event, EventKind, ItemStream};
use starling_peer::call;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::NodeId;
use tokio::time::{Interval, MissedTickBehavior};

use crate::Cluster;

/// Interval between checks for members that are not being followed.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of finish events remembered for deduplication.
const MAX_FINISH_EVENTS: usize = 16_384;

/// An event from a member. `None` marks the end of its stream.
type MemberEvent = (NodeId, Option<Event>);

/// Deduplicates the finish events of jobs and tasks. During a network partition, an owner on each side reports the same
/// outcome.
#[derive(Default)]
struct FinishFilter {
    seen: HashSet<u64>,
    order: VecDeque<u64>,
}

impl FinishFilter {
    /// Returns false for a finish event that was already forwarded.
    fn is_first(&mut self, event: &Event) -> bool {
        let of = match event.kind {
            EventKind::JobFinished => &event.job,
            EventKind::TaskEnded => &event.task,
            _ => return true,
        };
        // The text before the outcome names the node, which may differ. The outcome is only compared, never
        // interpreted.
        let outcome = event.message.split_once(": ").map(|(_, outcome)| outcome);
        let mut hasher = DefaultHasher::new();
        (of, outcome).hash(&mut hasher);
        let end = hasher.finish();
        if !self.seen.insert(end) {
            return false;
        }
        self.order.push_back(end);
        if self.order.len() > MAX_FINISH_EVENTS
            && let Some(oldest) = self.order.pop_front()
        {
            self.seen.remove(&oldest);
        }
        true
    }
}

/// The retained events of all members, oldest first. Members that do not respond are omitted.
pub(crate) async fn retained_events(
    cluster: &Cluster,
    new_only: bool,
    since_ms: u64,
) -> Result<ItemStream<Event>, ApiError> {
    let request = call::Events {
        follow: false,
        new_only,
        since_ms,
    };
    let (net, request) = (&cluster.net, &request);
    let others = cluster.others().await?.into_iter();
    let opened = others.map(|(node, _)| starling_peer::subscribe(net, node, request));
    let mut streams = vec![cluster.local.events(false, new_only, since_ms)];
    streams.extend(
        futures::future::join_all(opened)
            .await
            .into_iter()
            .flatten(),
    );
    let mut events = Vec::new();
    for mut stream in streams {
        while let Ok(Some(Ok(event))) =
            tokio::time::timeout(starling_peer::RESPONSE_TIMEOUT, stream.next()).await
        {
            events.push(event);
        }
    }
    events.order_by_key(|event| (event.at_ms, event.seq));
    Ok(Box::pin(stream::iter(events.into_iter().map(Ok))))
}

/// Follows all members.
pub(crate) struct Gather {
    cluster: Cluster,
    me: NodeId,
    streams: SelectAll<Pin<Box<dyn Stream<Item = MemberEvent> + Send>>>,
    /// The members that have a stream in `streams`.
    subscribed: SortedSet<NodeId>,
    /// Sequence number and time of each member's last event.
    last: SortedMap<NodeId, (u64, u64)>,
    finished: FinishFilter,
    /// Earlier events are omitted. In milliseconds since 1970.
    since_ms: u64,
    resubscribe: Interval,
}

impl Gather {
    /// Follows the events of all members. Unless `new_only` is set, starts with their retained events since `since_ms`.
    /// On return, all reachable members are subscribed to.
    pub(crate) async fn follow(
        cluster: Cluster,
        new_only: bool,
        since_ms: u64,
    ) -> Result<ItemStream<Event>, ApiError> {
        let me = cluster.local.read(|engine| engine.gossip().me()).await?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let mut resubscribe = tokio::time::interval(RESUBSCRIBE_INTERVAL);
        resubscribe.set_missed_tick_behavior(MissedTickBehavior::Delay);
        resubscribe.reset();
        let here = cluster.local.events(true, new_only, since_ms);
        let mut gather = Self {
            cluster,
            me,
            streams: SelectAll::new(),
            subscribed: SortedSet::new(),
            last: SortedMap::new(),
            finished: FinishFilter::default(),
            since_ms: if new_only { now } else { since_ms },
            resubscribe,
        };
        gather.add_stream(me, here);
        let net = &gather.cluster.net;
        let request = call::Events {
            follow: true,
            new_only,
            since_ms,
        };
        let request = &request;
        let others = gather.cluster.others().await?;
        let opened = others.into_iter().map(|(node, _)| async move {
            (node, starling_peer::subscribe(net, node, request).await)
        });
        for (node, opened) in futures::future::join_all(opened).await {
            // A member that does not respond is retried later.
            if let Ok(stream) = opened {
                gather.add_stream(node, stream);
            }
        }
        let events = stream::unfold(gather, |mut gather| async {
            let event = gather.next().await;
            Some((Ok(event), gather))
        });
        Ok(Box::pin(events))
    }

    async fn next(&mut self) -> Event {
        loop {
            tokio::select! {
                Some((node, item)) = self.streams.next() => match item {
                    None => drop(self.subscribed.remove(&node)),
                    Some(event) if self.is_new(node, &event) && self.finished.is_first(&event) => {
                        if node == self.me && event.kind == EventKind::NodeAlive {
                            self.resubscribe.reset_immediately();
                        }
                        return event;
                    }
                    Some(_) => {}
                },
                _ = self.resubscribe.tick() => self.subscribe_to_new_members().await,
            }
        }
    }

    /// Whether an event has not been seen yet. A later time also counts, because a restarted member may reuse sequence
    /// numbers.
    fn is_new(&mut self, node: NodeId, event: &Event) -> bool {
        let (seq, at_ms) = self.last.get(&node).copied().unwrap_or_default();
        let new = event.seq > seq || event.at_ms > at_ms;
        if new {
            self.last.insert(node, (event.seq, event.at_ms));
        }
        new
    }

    /// Subscribes to members that have joined or returned. Their missed events are delivered first.
    async fn subscribe_to_new_members(&mut self) {
        let Ok(others) = self.cluster.others().await else {
            return;
        };
        for (node, _) in others {
            if self.subscribed.contains(&node) {
                continue;
            }
            let known = self.last.contains_key(&node);
            let since_ms = if known { 0 } else { self.since_ms };
            let net = self.cluster.net.clone();
            let opened = async move {
                let events = |follow, new_only| call::Events {
                    follow,
                    new_only,
                    since_ms: 0,
                };
                let live = starling_peer::subscribe(&net, node, &events(true, true)).await?;
                let retained = starling_peer::subscribe(&net, node, &events(false, false)).await?;
                let is_recent = move |event: &Result<Event, ApiError>| {
                    let late = event.as_ref().map_or(true, |event| event.at_ms >= since_ms);
                    std::future::ready(late)
                };
                let retained = retained.filter(is_recent);
                Ok::<_, ApiError>(retained.chain(live))
            };
            let stream = opened.into_stream().flat_map(|opened| match opened {
                Ok(stream) => stream.boxed(),
                Err(error) => stream::iter([Err(error)]).boxed(),
            });
            self.add_stream(node, Box::pin(stream));
        }
    }

    /// Adds a member's stream.
    fn add_stream(&mut self, node: NodeId, stream: ItemStream<Event>) {
        let events = stream
            .take_while(|event| std::future::ready(event.is_ok()))
            .filter_map(|event| std::future::ready(event.ok()))
            .map(move |event| (node, Some(event)));
        let end = stream::iter([(node, None)]);
        self.streams.push(events.chain(end).boxed());
        self.subscribed.insert(node);
    }
}

#[cfg(test)]
mod tests {
    use starling_api::NodeRef;

    use super::*;

    fn event(kind: EventKind, job: &str, message: &str) -> Event {
        Event {
            seq: 1,
            at_ms: 1,
            node: NodeRef {
                id: String::new(),
                name: String::new(),
            },
            kind,
            job: Some(job.to_owned()),
            task: Some(format!("{job}.0")),
            subject: None,
            message: message.to_owned(),
        }
    }

    #[test]
    fn only_finish_events_with_the_same_outcome_are_deduplicated() {
        let mut finished = FinishFilter::default();
        let forwarded = [
            (EventKind::TaskEnded, "a.0 finished on attic: exit code 0"),
            (EventKind::JobFinished, "a finished: 1 succeeded"),
            (EventKind::TaskEnded, "a.0 finished on cellar: exit code 0"),
            (EventKind::TaskStarted, "a.0 started on attic"),
            (EventKind::TaskStarted, "a.0 started on attic"),
            (EventKind::TaskEnded, "a.0 finished on cellar: exit code 1"),
        ]
        .map(|(kind, message)| finished.is_first(&event(kind, "a", message)));
        assert_eq!(forwarded, [true, true, false, true, true, true]);
    }

    #[test]
    fn the_deduplication_set_is_bounded() {
        let mut finished = FinishFilter::default();
        for end in 0..MAX_FINISH_EVENTS + 10 {
            assert!(finished.is_first(&event(EventKind::JobFinished, &end.to_string(), "")));
        }
        assert_eq!(
            (finished.seen.len(), finished.order.len()),
            (MAX_FINISH_EVENTS, MAX_FINISH_EVENTS)
        );
    }
}
