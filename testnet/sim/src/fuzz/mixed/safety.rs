//! The oracles that must hold at all times. The world checks further invariants after each event.

use std::time::Duration;

use starling_engine::{Event, EventKind, RequestId, TaskState};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::Partition;
use starling_wire::{JobId, JobSpec, NodeId, Restart, TaskId, Time};

use super::client::Submitted;
use super::hosts::permits;
use super::job::{number_of, version_of};
use super::run::{Failure, Run, Verdict};
use crate::sim::{IMAGE_VOLUME, Machine, Runs, anonymous_volume};

/// Time in which a node notices that it is in a minority, and completes a promotion that began before.
const DETECTION_TIME: Duration = Duration::from_secs(15);

/// Time in which a write reaches the holders of a healthy cluster: the interval, and two slow copies.
const COPY_TIME: Duration = Duration::from_secs(20);

/// Time in which all members of a healthy cluster learn and store where a task has created its data.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// Observations of the run so far.
#[derive(Default)]
pub(super) struct History {
    /// Number of the world's events and starts that have been judged.
    events: usize,
    starts: usize,
    /// The last start of each of the plan's jobs.
    pub(super) started: SortedMap<u32, Time>,
    /// The version of that start.
    pub(super) versions: SortedMap<u32, u32>,
    /// The plan's job and the definition of each update.
    updates: SortedMap<JobId, (u32, u32)>,
    /// The commands that may stop all jobs of a project.
    pub(super) project_stops: SortedSet<RequestId>,
    /// The updates that the user has promoted.
    pub(super) promoted: SortedSet<JobId>,
    /// The requests that cancel an update.
    pub(super) cancellations: SortedSet<RequestId>,
    /// The nodes that announced the end of each job.
    pub(super) announced: SortedMap<JobId, Vec<NodeId>>,
    /// The jobs that an owner has shown as finished.
    pub(super) finished: SortedSet<JobId>,
    /// The highest term of each job that each generation of a daemon has known.
    terms: SortedMap<(NodeId, u32, JobId), u32>,
    /// Since when each node has been partitioned from most machines.
    minorities: SortedMap<NodeId, Time>,
    /// When each node last had no other running machine to ask.
    alone: SortedMap<NodeId, Time>,
    /// When each node last knew fewer than three members, or a running one as removed. An entry ends when the daemon
    /// has had the time to stop a writer that began before.
    overruled: SortedMap<NodeId, Time>,
    /// The times of the writes to each volume before the first fault.
    writes: SortedMap<String, SortedSet<Time>>,
    /// The machine that has the host path or anonymous volume of each of the plan's jobs.
    local_data: SortedMap<u32, NodeId>,
    /// When each volume of another tool was adopted.
    pub(super) adopted: SortedMap<String, Time>,
    /// The volumes without a policy whose home was known before the first fault, and from when their tasks are judged.
    settled: SortedMap<String, Time>,
    /// Restored volumes of which another machine had a newer copy, with the time of their last write.
    outdated: SortedMap<(NodeId, String), Time>,
}

fn has_local_data(spec: &JobSpec) -> bool {
    spec.writes_host_path() || spec.env.contains_key(IMAGE_VOLUME)
}

/// Whether the only local data of a task is an anonymous volume, which had all earlier writes at its start.
fn has_moved_with_data(machine: &Machine, runs: &Runs) -> bool {
    let volumes = &machine.volumes;
    let name = anonymous_volume(&runs.spec).filter(|name| runs.volumes.contains(name));
    !runs.spec.writes_host_path()
        && name.is_some_and(|name| volumes.found.get(&name) == volumes.expected.get(&name))
}

/// No machine runs a job that does not allow it, and no worker stores one. [`Run::dismissal`] judges the records of a
/// former admin.
fn confinement(machine: &Machine, is_demoted: bool) -> Verdict {
    let workers = machine
        .engine
        .iter()
        .filter(|it| !is_demoted && !it.roster().is_admin(&machine.node));
    let stored = workers.flat_map(|it| it.jobs()).map(|job| &*job.spec);
    let mut specs = machine
        .processes()
        .map(|(_, runs)| &*runs.spec)
        .chain(stored);
    specs
        .find(|spec| !permits(machine, spec))
        .map(|spec| {
            format!(
                "{:?} has {}, which does not allow it",
                machine.node, spec.name
            )
        })
        .into()
}

impl Run<'_> {
    pub(super) fn check_safety(&mut self) -> Result<(), Failure> {
        self.observe();
        let mut verdicts = self.check_stages();
        verdicts.push(("terms", self.check_terms()));
        for (_, spec) in &self.world.started[self.history.starts..] {
            verdicts.extend(self.repeated_run(spec).map(|it| ("exclusive", it)));
            for after in &spec.after {
                let is_early = !self
                    .world
                    .started
                    .iter()
                    .any(|(_, other)| other.name == after.name);
                verdicts.push((
                    "order",
                    is_early
                        .then(|| format!("{} started before {}", spec.name, after.name))
                        .into(),
                ));
            }
        }
        for (_, node, event) in &self.world.events[self.history.events..] {
            verdicts.extend(self.majority(*node, event).map(|it| ("majority", it)));
        }
        (self.history.starts, self.history.events) =
            (self.world.started.len(), self.world.events.len());
        for (machine, task, runs) in self.world.processes() {
            if runs.is_fetching(self.world.now()) {
                verdicts.push(("status", self.early_status(machine, task, runs)));
            }
            verdicts.extend(self.other_data(machine, runs).map(|it| ("same-data", it)));
            if runs.spec.volume_copies.is_empty() {
                let verdict = self.other_volume(machine, task, runs);
                verdicts.extend(verdict.map(|it| ("same-data", it)));
            } else {
                verdicts.extend(
                    self.second_writer(machine, runs)
                        .map(|it| ("one-writer", it)),
                );
                verdicts.push(("volume-age", self.outdated_data(machine, runs)));
                verdicts.extend(self.lost_writes(machine, runs).map(|it| ("writes", it)));
            }
        }
        for machine in self.world.live() {
            let is_demoted = self.demoted.contains_key(&machine.node);
            verdicts.push(("confinement", confinement(machine, is_demoted)));
            verdicts.extend(machine.volumes.destroyed.first().map(|name| {
                (
                    "writes",
                    Verdict::Violated(format!(
                        "{:?} deleted the only data with the last writes to {name}",
                        machine.node
                    )),
                )
            }));
        }
        verdicts.extend(
            self.jobs
                .values()
                .filter_map(|job| Some(("exclusive", self.exclusive(job)?))),
        );
        verdicts.extend(
            self.jobs
                .values()
                .filter_map(|job| Some(("exclusive", self.single_instance(job)?))),
        );
        self.record(verdicts)
    }

    /// A daemon never returns to an earlier term of a job, also after it has handed the job over.
    fn check_terms(&mut self) -> Verdict {
        for machine in self.world.live() {
            for job in machine.engine.iter().flat_map(|it| it.jobs()) {
                let key = (machine.node, machine.life, job.id);
                let known = self.history.terms.insert(key, job.term);
                if let Some(known) = known.filter(|it| *it > job.term) {
                    return Verdict::Violated(format!(
                        "{:?} has {} in term {} after term {known}",
                        machine.node, job.spec.name, job.term
                    ));
                }
            }
        }
        Verdict::Holds
    }

    fn observe(&mut self) {
        let (world, history) = (&self.world, &mut self.history);
        for (at, spec) in &world.started[history.starts..] {
            history
                .started
                .extend(number_of(spec).map(|number| (number, *at)));
            history
                .versions
                .extend(number_of(spec).map(|number| (number, version_of(spec))));
        }
        for (_, node, event) in &world.events[history.events..] {
            if let (EventKind::JobFinished, Some(job)) = (event.kind, event.job) {
                history.announced.entry(job).or_default().push(*node);
            }
        }
        for (.., runs) in world
            .processes()
            .filter(|it| self.first_fault.is_none() && !it.2.is_fetching(world.now()))
        {
            for name in runs.spec.volume_copies.keys() {
                history
                    .writes
                    .entry(name.clone())
                    .or_default()
                    .insert(world.now());
            }
        }
        for (machine, task, runs) in world.processes().filter(|_| self.first_fault.is_none()) {
            let start = world.starts.get(&task).and_then(|starts| starts.last());
            if runs.is_fetching(world.now() - SETTLING_TIME)
                || start.is_none_or(|(at, _)| world.now().since(*at) < SETTLING_TIME)
            {
                continue;
            }
            if let Some(number) = number_of(&runs.spec)
                && has_local_data(&runs.spec)
                && !runs.spec.sharing.each_node
            {
                history.local_data.entry(number).or_insert(machine.node);
            }
            for name in runs.spec.binding_volumes() {
                history
                    .settled
                    .entry(name.to_owned())
                    .or_insert_with(|| world.now());
            }
        }
        for (machine, _, runs) in world.processes() {
            let home = number_of(&runs.spec).and_then(|it| history.local_data.get_mut(&it));
            if let Some(home) = home.filter(|_| has_moved_with_data(machine, runs)) {
                *home = machine.node;
            }
        }
        for (name, at) in &history.adopted {
            if self.first_fault.is_none() && world.now().since(*at) >= SETTLING_TIME {
                history.settled.insert(name.clone(), *at);
            }
        }
        let records = world
            .live()
            .flat_map(|it| &it.engine)
            .flat_map(|it| it.jobs());
        for job in records {
            history
                .finished
                .extend(job.state.is_over().then_some(job.id));
            if let Some(submitted) = number_of(&job.spec).and_then(|it| self.jobs.get_mut(&it))
                && history
                    .updates
                    .insert(job.id, (submitted.number, version_of(&job.spec)))
                    .is_none()
                && job.spec.version().is_some()
            {
                submitted.ids.push((job.id, job.owners.clone()));
            }
        }
        for node in &self.cluster.nodes[..self.plan.nodes] {
            if let Some(engine) = world.engine(*node) {
                let (removed, members): (Vec<NodeId>, Vec<_>) =
                    self.cluster.nodes.iter().partition(|it| {
                        engine.gossip().is_removed(it) || engine.roster().is_expelled(it)
                    });
                if members.len() < 3 || removed.iter().any(|it| world.engine(*it).is_some()) {
                    history.overruled.insert(*node, world.now());
                } else if history
                    .overruled
                    .get(node)
                    .is_some_and(|at| world.now().since(*at) >= DETECTION_TIME)
                {
                    history.overruled.remove(node);
                }
            } else if let Some(at) = history.overruled.get_mut(node) {
                *at = world.now();
            }
            // A node behind NAT cannot be asked until it has dialled, and it does not dial a node that it has removed.
            let has_nat = |node: NodeId| {
                let slot = self.cluster.nodes.iter().position(|it| *it == node);
                slot.is_some_and(|it| self.plan.about("nat", it).is_some())
            };
            let is_hidden = |other: NodeId| {
                world.engine(*node).is_some_and(|it| {
                    !it.gossip().is_linked(&other)
                        && (has_nat(other) || (has_nat(*node) && it.gossip().is_removed(&other)))
                })
            };
            if world.engine(*node).is_some()
                && !world.live().any(|other| {
                    other.node != *node
                        && world.connects(*node, other.node)
                        && !is_hidden(other.node)
                })
            {
                history.alone.insert(*node, world.now());
            }
            // A removed node is no member until this one learns of its return.
            let is_member = |other: &NodeId| {
                world
                    .engine(*node)
                    .is_none_or(|it| !it.gossip().is_removed(other))
            };
            let apart = world
                .live()
                .filter(|other| is_member(&other.node) && !world.connects(*node, other.node));
            if 2 * apart.count() > self.cluster.nodes.iter().filter(|it| is_member(it)).count() {
                history
                    .minorities
                    .entry(*node)
                    .or_insert_with(|| world.now());
            } else {
                history.minorities.remove(node);
            }
        }
    }

    /// Whether the user was notified that an update to a version has failed, at or after `since`.
    pub(super) fn has_failed(&self, job: &Submitted, version: u32, since: Time) -> bool {
        self.world.events.iter().any(|(at, _, event)| {
            *at >= since
                && event.kind == EventKind::UpdateTakenBack
                && !["superseded", "a user requested"]
                    .iter()
                    .any(|it| event.detail.contains(it))
                && event
                    .job
                    .and_then(|id| self.history.updates.get(&id))
                    .is_some_and(|it| *it == (job.number, version))
        })
    }

    /// Data is no longer outdated when the disks with its newer copies have been erased.
    pub(super) fn note_erased(&mut self) {
        let machines = &self.world.machines;
        self.history.outdated.retain(|(_, name), written| {
            machines
                .iter()
                .flat_map(|it| it.copies_of(name))
                .any(|at| at > *written)
        });
    }

    pub(super) fn note_restored(&mut self, node: NodeId) {
        for (name, dir) in &self.world.machines[&node].volumes.disk {
            // Content that is still in transit is no copy yet.
            let tables = self.world.live().flat_map(|it| &it.engine);
            let listed = tables
                .flat_map(|it| it.volume_copies())
                .filter(|it| it.volume == *name && !it.is_default)
                .flat_map(|it| &it.parts);
            let newest = listed
                .flat_map(|part| {
                    self.world
                        .live()
                        .filter_map(|it| it.volumes.copies.get(&part.content)?.written)
                })
                .max();
            if let Some(written) = dir.written.filter(|_| newest > dir.written) {
                self.history.outdated.insert((node, name.clone()), written);
            }
        }
    }

    /// No owner shows a task as running before its process has started.
    fn early_status(&self, machine: &Machine, id: TaskId, runs: &Runs) -> Verdict {
        let starts = self.world.starts.get(&id).into_iter().flatten();
        let mut here = starts.filter(|(_, node)| *node == machine.node).rev();
        if here
            .nth(1)
            .is_some_and(|(at, _)| self.world.was_killed(&[machine.node], *at))
        {
            return Verdict::Excused("its owner may still show the run before a crash");
        }
        let early = self.world.records(id.job).find(|(_, job)| {
            job.task(id.index).is_some_and(|task| {
                (task.state, task.node, task.epoch)
                    == (TaskState::Running, Some(machine.node), runs.epoch)
            })
        });
        early
            .map(|(owner, _)| {
                format!(
                    "{owner:?} shows {}.{} as running before its process has started",
                    runs.spec.name, id.index
                )
            })
            .into()
    }

    /// A service that has a host path or an anonymous volume runs only on the machine with that data.
    fn other_data(&self, machine: &Machine, runs: &Runs) -> Option<Verdict> {
        let job = self.jobs.get(&number_of(&runs.spec)?)?;
        let home = *self.history.local_data.get(&job.number)?;
        Some(if home == machine.node {
            Verdict::Holds
        } else if !runs.spec.writes_host_path() && job.counts.last() > Some(&1) {
            Verdict::Excused("several replicas have an anonymous volume each")
        } else if self.forgotten.contains(&home) {
            Verdict::Excused("the user has given up the data of an erased machine")
        } else {
            Verdict::Violated(format!(
                "{} runs on {:?}, but its data is on {home:?}",
                runs.spec.name, machine.node
            ))
        })
    }

    /// A volume without a policy has one writing machine, and each task finds exactly the data of its predecessor.
    fn other_volume(&self, machine: &Machine, task: TaskId, runs: &Runs) -> Option<Verdict> {
        let name = runs.spec.binding_volumes().next()?;
        let (started, _) = self.world.starts.get(&task)?.last()?;
        if started < self.history.settled.get(name)? || runs.is_fetching(self.world.now()) {
            return None;
        }
        let (found, expected) = (
            *machine.volumes.found.get(name)?,
            *machine.volumes.expected.get(name)?,
        );
        let rival = self.world.processes().find(|(other, _, it)| {
            other.node != machine.node && it.spec.binding_volumes().any(|it| it == name)
        });
        Some(match rival {
            None if found == expected => Verdict::Holds,
            _ if self.plan.uses("restore") => Verdict::Excused("a disk went back in time"),
            Some((other, ..)) => Verdict::Violated(format!(
                "{:?} and {:?} write to {name}",
                machine.node, other.node
            )),
            None => Verdict::Violated(format!(
                "{:?} uses {name} of {found}, but its last write was at {expected}",
                machine.node
            )),
        })
    }

    /// A task does not continue from a backup while a newer copy exists.
    fn outdated_data(&self, machine: &Machine, runs: &Runs) -> Verdict {
        let outdated = runs.spec.volumes.first().and_then(|name| {
            let written = self.history.outdated.get(&(machine.node, name.clone()))?;
            (machine.volumes.found.get(name) == Some(written)).then_some((name, written))
        });
        let was_alone = self
            .history
            .alone
            .get(&machine.node)
            .is_some_and(|at| self.world.now().since(*at) < DETECTION_TIME);
        match outdated {
            None => Verdict::Holds,
            Some(_) if was_alone => Verdict::Excused("the restored machine can reach no other"),
            Some((name, written)) => Verdict::Violated(format!(
                "{:?} uses {name} of {written}, although a newer copy exists",
                machine.node
            )),
        }
    }

    /// A task finds all earlier writes. A fault may lose only those that had no time to be copied before it.
    fn lost_writes(&self, machine: &Machine, runs: &Runs) -> Option<Verdict> {
        let name = runs.spec.binding_volumes().next()?;
        let (found, expected) = (
            *machine.volumes.found.get(name)?,
            *machine.volumes.expected.get(name)?,
        );
        let due = self.first_fault.map_or(expected, |at| {
            let earlier = self
                .history
                .writes
                .get(name)
                .and_then(|all| all.range(..=at - COPY_TIME).next_back());
            expected.min(earlier.copied().unwrap_or_default())
        });
        Some(match found >= due {
            true => Verdict::Holds,
            false if self.plan.uses("restore") => {
                Verdict::Excused("a disk went back in time, which `volume-age` judges")
            }
            false => Verdict::Violated(format!(
                "{:?} uses {name} of {found}, and lacks the writes until {expected}",
                machine.node
            )),
        })
    }

    /// With `lost_after` and at least three members, a volume is written on one machine at a time.
    fn second_writer(&self, machine: &Machine, runs: &Runs) -> Option<Verdict> {
        let (spec, now) = (&runs.spec, self.world.now());
        let name = spec.binding_volumes().next()?;
        let is_leased = spec
            .volume_copies
            .values()
            .any(|it| it.lost_after_ms.is_some())
            && !spec.writes_in_minority();
        if !is_leased || self.plan.nodes < 3 || runs.is_fetching(now) {
            return None;
        }
        let other = self.world.processes().find(|(other, _, it)| {
            other.node != machine.node
                && !it.is_fetching(now)
                && it.spec.volumes.iter().any(|it| it == name)
        });
        let is_overruled = |it: &Machine| self.history.overruled.contains_key(&it.node);
        if other.is_some_and(|it| is_overruled(machine) || is_overruled(it.0)) {
            return Some(Verdict::Excused(
                "the user has removed a running member, or all but two",
            ));
        }
        Some(
            other
                .map(|it| format!("{:?} and {:?} write to {name}", machine.node, it.0.node))
                .into(),
        )
    }

    /// The minority side of a partition promotes no copy.
    fn majority(&self, node: NodeId, event: &Event) -> Option<Verdict> {
        let is_failover = event.kind == EventKind::VolumeMoved && event.detail.contains("is lost");
        is_failover.then(|| match self.history.minorities.get(&node) {
            None => Verdict::Holds,
            Some(since) if self.world.now().since(*since) < DETECTION_TIME => {
                Verdict::Excused("the partition has just begun")
            }
            Some(_) => {
                Verdict::Violated(format!("{node:?} is in a minority, but {}", event.detail))
            }
        })
    }

    /// Only one version of an at-most-once schedule runs for each time.
    fn repeated_run(&self, spec: &JobSpec) -> Option<Verdict> {
        let run = spec.run_of.filter(|_| spec.partition == Partition::Stop)?;
        let is_twin = |other: &JobSpec| other.name == spec.name && other.run_of != Some(run);
        Some(
            self.world
                .started
                .iter()
                .any(|it| is_twin(&it.1))
                .then(|| format!("two versions have run {}", spec.name))
                .into(),
        )
    }

    /// Two versions of an at-most-once replica do not run at once, nor do those of a single replica in one directory.
    fn exclusive(&self, job: &Submitted) -> Option<Verdict> {
        let (spec, is_leased) = (&job.spec, job.spec.partition == Partition::Stop);
        let is_single = spec.restart == Restart::Always
            && job.counts.last() == Some(&1)
            && !spec.sharing.each_node;
        let has_data = !spec.volumes.is_empty() || has_local_data(spec);
        if spec.restart != Restart::Always || (!is_leased && (!is_single || !has_data)) {
            return None;
        }
        let overlap = self.processes_of(job).find(|(here, one, _)| {
            self.processes_of(job).any(|(there, other, _)| {
                one.job != other.job
                    && (is_leased || here.node == there.node)
                    && (is_single || one.index == other.index)
            })
        });
        Some(
            overlap
                .map(|_| format!("two versions of {} run at once", spec.name))
                .into(),
        )
    }

    /// A one-time job or a scheduled run has one instance at a time.
    fn single_instance(&self, job: &Submitted) -> Option<Verdict> {
        let owners = job.ids.iter().map(|(_, owners)| owners.len()).min()?;
        if !job.spec.waits_for_host(owners) {
            return None;
        }
        let twice = self.processes_of(job).find(|(here, one, _)| {
            self.processes_of(job)
                .any(|(there, other, _)| *one == other && here.node != there.node)
        });
        let is_given_up = |machine: &Machine| {
            let mut engines = self.world.live().flat_map(|it| &it.engine);
            self.expelled.contains(&machine.node)
                || engines.any(|it| {
                    it.gossip().is_removed(&machine.node) || it.gossip().has_left(&machine.node)
                })
        };
        Some(match twice {
            None => None.into(),
            Some(_) if self.world.machines.iter().any(is_given_up) => {
                Verdict::Excused("a node was removed while it ran")
            }
            Some((_, _, runs)) => {
                Verdict::Violated(format!("{} runs on two nodes", runs.spec.name))
            }
        })
    }

    pub(super) fn processes_of(
        &self,
        job: &Submitted,
    ) -> impl Iterator<Item = (&Machine, TaskId, &Runs)> {
        self.world
            .processes()
            .filter(|(.., runs)| number_of(&runs.spec) == Some(job.number))
    }
}
