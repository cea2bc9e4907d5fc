//! Turns a snapshot and the recent history into a scenario: the faults, and the cluster as it was before them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use starling_api::text::qualified;
use starling_api::whatif::{Snapshot, SnapshotCopy, SnapshotJob, SnapshotTask, SnapshotVolume};
use starling_api::{Event, EventKind, NodeRef, PartitionView, Silence};
use starling_request::spec_from_request;
use starling_sorted::{Order as _, SortedMap};
use starling_types::link;

/// The events that a scenario is built from.
pub(super) const KINDS: [EventKind; 11] = [
    EventKind::NodeAlive,
    EventKind::NodeDead,
    EventKind::NodeLeft,
    EventKind::Draining,
    EventKind::Undrained,
    EventKind::TaskPlaced,
    EventKind::TaskStarted,
    EventKind::TaskDisplaced,
    EventKind::TaskPreempted,
    EventKind::TaskRetried,
    EventKind::TaskEnded,
];

/// The time from a fault on a wired LAN until its node is marked dead, which is the time that the history has.
const DETECTION_MS: u64 = 1_500;
/// The scenario begins this long before the first fault.
const LEAD_MS: u64 = 10_000;
/// Maximum time in which a node moves its tasks before it leaves.
const SHUTDOWN_MS: u64 = 180_000;
/// Minimum of an estimated deadline. Replicas begin to move at once, and a short deadline would stop them early.
const MIN_DEADLINE_MS: u64 = 60_000;
/// For this time after its return, a node reports departures that it has missed.
const CATCH_UP_MS: u64 = 10_000;

/// The recorded outages and events since a time. The events are in time order.
pub(super) struct History {
    pub(super) since_ms: u64,
    pub(super) partitions: Vec<PartitionView>,
    pub(super) events: Vec<Event>,
}

/// A snapshot with the further keys that `starling-testnet sim` reads.
#[derive(Debug, Serialize)]
pub(super) struct Scenario {
    length: String,
    #[serde(flatten)]
    snapshot: Snapshot,
    pub(super) incident: Incident,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fault: Vec<Table>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    drain: Vec<Table>,
}

type Table = serde_json::Map<String, serde_json::Value>;

#[derive(Debug, Serialize)]
pub(super) struct Incident {
    /// The time at which the scenario begins.
    began_at_ms: u64,
    /// The jobs that lost a task or started a replacement.
    affected: BTreeSet<String>,
    /// The assumptions that the history could not confirm.
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
enum Kind {
    Crash,
    Pause,
    Leave,
    /// With its deadline in milliseconds.
    Drain(Option<u64>),
    /// A partition from these nodes.
    Cut(Vec<String>),
}

#[derive(Debug)]
struct Fault {
    kind: Kind,
    nodes: Vec<String>,
    from_ms: u64,
    /// `None` while it lasts.
    until_ms: Option<u64>,
}

/// Reads a history, and collects notes.
struct Reader<'a> {
    history: &'a History,
    /// The names in the snapshot, by ID.
    names: BTreeMap<String, String>,
    notes: Vec<String>,
}

/// The scenario that replays a history. `snapshot` is the state at its end.
pub(super) fn scenario(mut snapshot: Snapshot, history: &History) -> Scenario {
    let names = snapshot
        .nodes
        .iter()
        .map(|it| (it.id.clone(), it.name.clone()));
    let mut reader = Reader {
        history,
        names: names.collect(),
        notes: Vec::new(),
    };
    let mut faults = reader.outages(&snapshot);
    faults.extend(reader.drains());
    reader.add_departures(&mut faults);
    faults.order_by_key(|fault| fault.from_ms);
    let now = snapshot.taken_at_ms;
    let first = faults.first().map_or(now, |it| it.from_ms);
    let began = first.saturating_sub(LEAD_MS);
    if faults.is_empty() {
        reader.note("the history has no fault in this period".to_owned());
    }
    for node in &mut snapshot.nodes {
        for fault in faults.iter().filter(|it| it.nodes.contains(&node.name)) {
            node.down &= matches!(fault.kind, Kind::Drain(_));
            // A node also drains while it leaves.
            node.draining &= !matches!(fault.kind, Kind::Drain(_) | Kind::Leave);
        }
    }
    let mut affected = BTreeSet::new();
    for job in snapshot.jobs.iter_mut().filter(|_| !faults.is_empty()) {
        let present = job.tasks.clone();
        let was_moved = reader.rewind(job, first);
        let stops = faults
            .iter()
            .filter(|it| matches!(it.kind, Kind::Crash | Kind::Leave));
        let mut lost = stops.flat_map(|it| &it.nodes);
        // The side that did not keep its instance may have no events of it.
        let sides = history
            .partitions
            .iter()
            .filter(|it| it.began_at_ms >= history.since_ms)
            .flat_map(|it| &it.sides);
        let mut tasks = sides.flat_map(|it| {
            it.tasks
                .iter()
                .chain(it.duplicates.iter().map(|it| &it.task))
        });
        let was_replaced = tasks.any(|task| task.split('.').next() == Some(&job.id));
        if was_moved || was_replaced || lost.any(|node| job.tasks.iter().any(|it| it.node == *node))
        {
            affected.insert(label(job));
        }
        reader.rewind_volumes(job, &present, &mut snapshot.volumes);
    }
    let end = faults.iter().map(|it| it.until_ms.unwrap_or(now)).max();
    let (drains, faults): (Vec<_>, Vec<_>) = faults
        .iter()
        .partition(|it| matches!(it.kind, Kind::Drain(_)));
    let tables = |all: Vec<&Fault>| all.iter().map(|it| it.table(began, now)).collect();
    Scenario {
        length: seconds(began, end.unwrap_or(now)),
        snapshot,
        incident: Incident {
            began_at_ms: began,
            affected,
            notes: reader.notes,
        },
        fault: tables(faults),
        drain: tables(drains),
    }
}

/// The time until the first observer marks one of the `lost` nodes dead.
fn detection_ms(
    snapshot: &Snapshot,
    lost: &[String],
    is_observer: impl Fn(&String) -> bool,
) -> u64 {
    let links = snapshot.links.iter().filter_map(|it| {
        let time = Duration::try_from_secs_f64(it.rtt_ms? / 1e3).ok()?;
        Some([((&it.from, &it.to), time), ((&it.to, &it.from), time)])
    });
    let round_trips: SortedMap<_, _> = links.flatten().collect();
    let observers = || snapshot.nodes.iter().filter(|it| is_observer(&it.name));
    let lost = snapshot.nodes.iter().filter(|it| lost.contains(&it.name));
    let pairs = lost.flat_map(|node| observers().map(move |observer| (node, observer)));
    let timeouts = pairs.map(|(a, b)| {
        let round_trip = round_trips.get(&(&a.name, &b.name));
        let is_far = round_trip.is_some_and(|it| *it >= link::NEAR);
        link::failure_timeout([&a.labels, &b.labels], is_far, 1)
    });
    let shortest = timeouts.min().flatten();
    shortest.map_or(DETECTION_MS, |it| it.as_secs() * 1_000)
}

fn label(job: &SnapshotJob) -> String {
    let (project, name) = (job.spec.project.as_deref(), job.spec.name.as_deref());
    let label = qualified(project.unwrap_or_default(), name.unwrap_or_default());
    label.unwrap_or_else(|| job.id.clone())
}

fn seconds(from_ms: u64, until_ms: u64) -> String {
    let ms = until_ms.saturating_sub(from_ms);
    format!("{}.{:03}s", ms / 1_000, ms % 1_000)
}

impl Fault {
    /// The fault as a `[[fault]]` or a `[[drain]]`.
    fn table(&self, began: u64, now: u64) -> Table {
        let mut table = Table::new();
        let mut set = |key: &str, value| table.insert(key.to_owned(), value);
        set("at", seconds(began, self.from_ms).into());
        // A pause needs an end.
        let forced_end = (self.kind == Kind::Pause).then_some(now);
        if let Some(until) = self.until_ms.or(forced_end) {
            set(
                "for",
                seconds(self.from_ms, until.max(self.from_ms + 1)).into(),
            );
        }
        let kind = match &self.kind {
            Kind::Drain(deadline) => {
                if let Some(ms) = deadline {
                    set("deadline", seconds(0, *ms).into());
                }
                set("machine", self.nodes.concat().into());
                return table;
            }
            Kind::Cut(to) => {
                set("to", serde_json::json!({ "machines": to }));
                "cut"
            }
            Kind::Crash => "crash",
            Kind::Pause => "pause",
            Kind::Leave => "leave",
        };
        set("kind", kind.into());
        set("machines", self.nodes.clone().into());
        table
    }
}

impl<'a> Reader<'a> {
    fn note(&mut self, text: String) {
        if !self.notes.contains(&text) {
            self.notes.push(text);
        }
    }

    fn name(&mut self, node: &NodeRef) -> Option<String> {
        if !self.names.contains_key(&node.id) {
            let node = node.label();
            self.note(format!(
                "{node} is no longer a member, so its faults and tasks are missing"
            ));
        }
        self.names.get(&node.id).cloned()
    }

    /// The times of the events of a kind about a node, from a time on.
    fn times(&self, kind: EventKind, node: &NodeRef, from_ms: u64) -> impl Iterator<Item = u64> {
        let events = &self.history.events;
        let later = events[events.partition_point(|it| it.at_ms < from_ms)..].iter();
        let found = later.filter(move |it| {
            it.kind == kind && it.subject.as_ref().is_some_and(|it| it.id == node.id)
        });
        found.map(|it| it.at_ms)
    }

    fn first(&self, kind: EventKind, node: &NodeRef, from_ms: u64) -> Option<u64> {
        self.times(kind, node, from_ms).next()
    }

    /// Partitions, and the nodes that were unreachable without noticing one.
    fn outages(&mut self, snapshot: &Snapshot) -> Vec<Fault> {
        let (history, mut faults) = (self.history, Vec::new());
        for partition in &history.partitions {
            let (began, ended) = (partition.began_at_ms, partition.ended_at_ms);
            if began < history.since_ms {
                if ended.is_none_or(|it| it > history.since_ms) {
                    self.note(
                        "an outage that began earlier is missing; use an earlier --since"
                            .to_owned(),
                    );
                }
                continue;
            }
            let has_moves = history
                .events
                .iter()
                .any(|it| it.kind == EventKind::TaskDisplaced);
            if !has_moves && partition.sides.iter().any(|side| side.replaced > 0) {
                self.note("the events of moved tasks were not retained, so those begin on their present nodes".to_owned());
            }
            let mut sides: Vec<Vec<String>> = Vec::new();
            for side in &partition.sides {
                if side
                    .missed
                    .iter()
                    .any(|it| side.nodes.iter().any(|own| own.id == it.id))
                {
                    self.note("a partition that some node bridged is missing".to_owned());
                }
                let nodes = Vec::from_iter(side.nodes.iter().filter_map(|it| self.name(it)));
                let others = sides.concat();
                if !nodes.is_empty() && !others.is_empty() {
                    let delay = detection_ms(snapshot, &nodes, |it| others.contains(it));
                    faults.push(Fault {
                        kind: Kind::Cut(others),
                        nodes: nodes.clone(),
                        from_ms: began.saturating_sub(delay),
                        until_ms: ended,
                    });
                }
                sides.push(nodes);
            }
            for silent in &partition.silent {
                let Some(name) = self.name(&silent.node) else {
                    continue;
                };
                let (kind, assumed) = match silent.why {
                    Silence::Restarted => (
                        Kind::Crash,
                        "restarted; a power failure is assumed, but its tasks may have survived",
                    ),
                    Silence::Unheard => (
                        Kind::Crash,
                        "is unreachable; a power failure is assumed, but it may be partitioned",
                    ),
                    Silence::Unaware => (
                        Kind::Pause,
                        "did not notice its absence; a pause is assumed",
                    ),
                };
                self.note(format!("{name} {assumed}"));
                // Nodes that share a record may have failed and returned at different times.
                let dead = self.first(
                    EventKind::NodeDead,
                    &silent.node,
                    began.saturating_sub(DETECTION_MS),
                );
                let dead = dead
                    .filter(|at| ended.is_none_or(|end| *at < end))
                    .unwrap_or(began);
                let nodes = vec![name];
                let delay = detection_ms(snapshot, &nodes, |it| !nodes.contains(it));
                faults.push(Fault {
                    kind,
                    nodes,
                    from_ms: dead.saturating_sub(delay),
                    until_ms: self
                        .first(EventKind::NodeAlive, &silent.node, dead + 1)
                        .or(ended),
                });
            }
        }
        faults
    }

    /// The events of a kind about members, each with its node and that node's name.
    fn about_members(&mut self, kind: EventKind) -> Vec<(&'a Event, &'a NodeRef, String)> {
        let events = self.history.events.iter().filter(|it| it.kind == kind);
        let about = |event: &'a Event| {
            let node = event.subject.as_ref()?;
            Some((event, node, self.name(node)?))
        };
        events.filter_map(about).collect()
    }

    fn drains(&mut self) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (event, node, name) in self.about_members(EventKind::Draining) {
            let at = event.at_ms;
            let ends = [
                EventKind::Undrained,
                EventKind::NodeDead,
                EventKind::NodeLeft,
            ];
            let ends = ends.map(|kind| self.first(kind, node, at));
            let end = ends.into_iter().flatten().min().unwrap_or(u64::MAX);
            // Only a drain with a deadline moves tasks.
            let last_move = self
                .times(EventKind::TaskDisplaced, node, at)
                .take_while(|it| *it < end)
                .last();
            let deadline = last_move.map(|it| (it - at).max(MIN_DEADLINE_MS));
            if deadline.is_some() {
                self.note(format!("the deadline of the drain of {name} is estimated"));
            }
            faults.push(Fault {
                kind: Kind::Drain(deadline),
                nodes: vec![name],
                from_ms: at,
                until_ms: ends[0],
            });
        }
        faults
    }

    /// Adds graceful departures to the other faults.
    fn add_departures(&mut self, faults: &mut Vec<Fault>) {
        for (event, node, name) in self.about_members(EventKind::NodeLeft) {
            let at = event.at_ms;
            let of = |name: Option<&String>| {
                Vec::from_iter(
                    faults
                        .iter()
                        .filter(|it| it.nodes.iter().any(|it| Some(it) == name)),
                )
            };
            // A node that has just returned also reports old departures, of nodes that it has not seen alive.
            let mut returns = of(self.names.get(&event.node.id))
                .into_iter()
                .filter_map(|it| it.until_ms);
            let is_old = returns.any(|back| back.abs_diff(at) < CATCH_UP_MS)
                && self
                    .first(EventKind::NodeAlive, node, 0)
                    .is_none_or(|it| it > at);
            let mut earlier = of(Some(&name));
            earlier.retain(|it| it.from_ms <= at);
            let end = |fault: &&Fault| fault.until_ms.unwrap_or(u64::MAX);
            // Each observer reports a departure.
            if is_old
                || earlier
                    .iter()
                    .any(|it| it.kind == Kind::Leave && end(it) > at)
            {
                continue;
            }
            // The departure began with the first move that no earlier fault explains.
            let earliest = earlier
                .iter()
                .map(end)
                .fold(at.saturating_sub(SHUTDOWN_MS), u64::max);
            let moved = self.first(EventKind::TaskDisplaced, node, earliest);
            faults.push(Fault {
                kind: Kind::Leave,
                nodes: vec![name],
                from_ms: moved.unwrap_or(at).min(at),
                until_ms: self.first(EventKind::NodeAlive, node, at + 1),
            });
        }
    }

    /// Puts each task on the node where it was at a time, which its next event names. Returns whether a task was
    /// preempted or replaced since.
    fn rewind(&mut self, job: &mut SnapshotJob, to_ms: u64) -> bool {
        let mut by_task: SortedMap<u32, Vec<&'a Event>> = SortedMap::new();
        for event in self.history.events.iter().filter(|it| it.at_ms >= to_ms) {
            let task = event.task.as_ref().and_then(|it| it.split_once('.'));
            if let Some(Ok(index)) = task.filter(|it| it.0 == job.id).map(|it| it.1.parse()) {
                by_task.entry(index).or_default().push(event);
            }
        }
        let (mut was_moved, count) = (false, job.tasks.len() + job.pending as usize);
        for (index, events) in by_task {
            let kinds = || events.iter().map(|it| it.kind);
            let mut after_loss = kinds().skip_while(|it| *it != EventKind::TaskDisplaced);
            was_moved |= after_loss.any(|it| it == EventKind::TaskPlaced);
            was_moved |= kinds().any(|it| it == EventKind::TaskPreempted);
            let present = job.tasks.iter().position(|it| it.index == index);
            let task = match present.map(|at| job.tasks.remove(at)) {
                Some(task) => task,
                None if job.tasks.len() < count
                    && kinds().next_back() != Some(EventKind::TaskEnded) =>
                {
                    SnapshotTask {
                        index,
                        ..SnapshotTask::default()
                    }
                }
                None => continue,
            };
            let host = events[0]
                .subject
                .as_ref()
                .filter(|_| events[0].kind != EventKind::TaskPlaced);
            let node = host.and_then(|it| self.name(it));
            job.tasks
                .extend(node.map(|node| SnapshotTask { node, ..task }));
        }
        job.tasks.order_by_key(|task| task.index);
        job.pending = u32::try_from(count.saturating_sub(job.tasks.len())).unwrap_or(u32::MAX);
        if job.pending > 0 {
            let job = label(job);
            self.note(format!(
                "{job} has tasks without a known node before the faults; the simulator places them"
            ));
        }
        was_moved
    }

    /// Moves the volumes of a rewound job back to its tasks. `present` has the tasks at the end of the history.
    fn rewind_volumes(
        &mut self,
        job: &SnapshotJob,
        present: &[SnapshotTask],
        volumes: &mut [SnapshotVolume],
    ) {
        let (Some(task), Ok(spec)) = (job.tasks.first(), spec_from_request(job.spec.clone()))
        else {
            return;
        };
        for volume in volumes
            .iter_mut()
            .filter(|it| job.tasks != present && it.home != task.node)
        {
            if !spec.binding_volumes().any(|name| name == volume.name) {
                continue;
            }
            let (name, node) = (
                &volume.name,
                std::mem::replace(&mut volume.home, task.node.clone()),
            );
            let size = volume.copies.iter().map(|it| it.size).max().unwrap_or(0);
            volume
                .copies
                .retain(|it| it.node != task.node && it.node != node);
            if spec.volume_copies.contains_key(name) {
                self.note(format!(
                    "volume {name} has moved; a fresh copy on {node} is assumed"
                ));
                volume.copies.push(SnapshotCopy {
                    node,
                    age_ms: 0,
                    size,
                });
            }
        }
    }
}
