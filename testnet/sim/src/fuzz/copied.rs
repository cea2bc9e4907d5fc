//! A service with two copied volumes under faults. It runs only on the node that has its data, a copy replaces a home only
//! after `lost_after`, and one home remains in the end. Both volumes always hold data from the same point in time, also
//! after the home has lost one of them.

use std::time::Duration;

use rand::RngExt;
use starling_engine::{Command, Target};
use starling_gossip::MemberState;
use starling_placement::Resources;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{CopyPolicy, JobId, JobSpec, NodeId, Restart, Time, VolumeHome};

use super::Seen;
use super::run::{Run, SECOND};
use crate::sim::World;

const VOLUME: &str = "db";
/// This volume has no policy of its own, and is copied as part of the group.
const SECOND_VOLUME: &str = "wal";
/// Tolerance for checking the state only once per second.
const POLL_TOLERANCE: Duration = Duration::from_secs(3);

/// Observations of the volume so far.
#[derive(Default)]
struct Watch {
    /// The latest authoritative home, with its term.
    last: Option<(u32, NodeId)>,
    /// Every node that any node has recorded as the home.
    homes: SortedSet<NodeId>,
    /// The last time that each node saw the current home alive.
    seen: SortedMap<NodeId, Time>,
}

impl Run {
    fn service(&mut self) -> JobSpec {
        let policy = CopyPolicy {
            count: self.rng.random_range(1..3),
            every_ms: self.rng.random_range(3_000..20_000),
            before: String::new(),
            lost_after_ms: Some(self.rng.random_range(5_000..30_000)),
        };
        JobSpec {
            name: "db".into(),
            count: 1,
            command: vec!["sim".into(), "400000000".into(), "1".into()],
            need: Resources {
                cpu: 10,
                ..Resources::default()
            },
            attempts: u32::MAX,
            restart: Restart::Always,
            volumes: vec![VOLUME.into(), SECOND_VOLUME.into()],
            volume_copies: [(VOLUME.to_owned(), policy)].into(),
            ..JobSpec::default()
        }
    }

    /// The authoritative home: the highest term known to any node.
    fn home(world: &World) -> Option<VolumeHome> {
        let nodes = world.nodes().into_iter();
        let engines = nodes.filter_map(|node| world.engine(node));
        let homes =
            engines.flat_map(|engine| engine.volumes().filter(|home| home.volume == VOLUME));
        homes.max_by_key(|home| (home.term, home.node)).cloned()
    }

    fn hosts(world: &World, job: JobId) -> Vec<NodeId> {
        let machines = world.machines.iter().filter(|machine| {
            let mut tasks = machine.tasks.iter();
            tasks.any(|(id, runs)| id.job == job && runs.ended.is_none())
        });
        machines.map(|machine| machine.node).collect()
    }

    /// Runs for `seconds`, and checks the volume invariants every second.
    fn watch(
        &mut self,
        watch: &mut Watch,
        (job, lost_after): (JobId, Duration),
        seconds: u32,
    ) -> Result<(), String> {
        for _ in 0..seconds {
            self.world.run_for(SECOND);
            let now = self.world.now();
            let Some((home, node)) = Self::home(&self.world).and_then(|h| Some((h.term, h.node?)))
            else {
                continue;
            };
            if let Some((term, before)) = watch.last.filter(|(term, _)| *term < home) {
                // The old home must have been unreachable from some node for `lost_after`.
                let up = self.nodes.iter();
                let up = up.filter(|other| self.world.engine(**other).is_some());
                let seen = up.map(|other| watch.seen.get(other).copied().unwrap_or_default());
                let downtime = now.since(seen.min().unwrap_or_default());
                if home == term + 1 && downtime + POLL_TOLERANCE < lost_after {
                    let history = self.history(job, None);
                    return Err(format!(
                        "at {now} {node:?} took over the volume from {before:?}, which all nodes saw {downtime:?} ago:{history}"
                    ));
                }
                watch.seen.clear();
            }
            // The nodes that know the latest home may be down.
            watch.last = watch.last.max(Some((home, node)));
            let node = watch.last.map_or(node, |(_, node)| node);
            let engines = self.nodes.iter();
            let engines = engines.filter_map(|node| self.world.engine(*node));
            watch
                .homes
                .extend(engines.flat_map(|engine| engine.volumes().filter_map(|home| home.node)));
            for other in &self.nodes {
                let engine = self.world.engine(*other);
                let state = engine.and_then(|engine| engine.gossip().state(&node));
                if state.is_some_and(MemberState::is_live) {
                    watch.seen.insert(*other, now);
                }
            }
            let mut found = self.world.machines.iter().map(|m| &m.volumes.found);
            if let Some(found) = found.find(|f| f.get(VOLUME) != f.get(SECOND_VOLUME)) {
                return Err(format!(
                    "at {now} a task found volumes from different points in time: {found:?}"
                ));
            }
            let hosts = Self::hosts(&self.world, job);
            if let Some(stray) = hosts.iter().find(|host| !watch.homes.contains(host)) {
                let history = self.history(job, None);
                return Err(format!(
                    "at {now} the service runs on {stray:?}, which does not have its data:{history}"
                ));
            }
        }
        Ok(())
    }

    /// Waits for the copies, then kills the home and deletes the directory of one volume.
    fn lose_data(&mut self, watch: &mut Watch, what: (JobId, Duration)) -> Result<(), String> {
        self.clear()?;
        self.watch(watch, what, 90)?;
        if let Some(home) = Self::home(&self.world).and_then(|home| home.node) {
            self.world.kill(home, true);
            let volume = [VOLUME, SECOND_VOLUME][self.rng.random_range(0..2)];
            if let Some(machine) = self.world.machines.get_mut(&home) {
                machine.volumes.disk.remove(volume);
            }
            self.seen.faults += 1;
        }
        Ok(())
    }

    pub(super) fn copied(mut self) -> Result<Seen, String> {
        let spec = self.service();
        let policy = &spec.volume_copies[VOLUME];
        let lost_after = Duration::from_millis(policy.lost_after_ms.unwrap_or_default());
        let count = (policy.count as usize).min(self.nodes.len() - 1);
        let acceptor = self.some_admin();
        let job = self
            .world
            .submit(acceptor, spec)
            .map_err(|error| error.to_string())?;
        let all_know = |world: &World| {
            let nodes = world.nodes().into_iter();
            let mut engines = nodes.filter_map(|node| world.engine(node));
            engines.all(|engine| engine.volume_copies().count() == 2 * count)
        };
        if !self.world.run_until(60 * SECOND, all_know) {
            return Err(format!(
                "the volumes were not copied:{}",
                self.history(job, None)
            ));
        }
        let mut watch = Watch::default();
        let what = (job, lost_after);
        self.watch(&mut watch, what, 1)?;
        let rounds = self.rng.random_range(3..9);
        let doomed = self.rng.random_range(0..2 * rounds);
        for round in 0..rounds {
            let home = Self::home(&self.world).and_then(|home| home.node);
            match home.filter(|_| self.rng.random_bool(0.4)) {
                Some(home) if round == doomed && self.lost.is_empty() && self.nodes.len() > 3 => {
                    // Wait until the copies exist.
                    self.clear()?;
                    self.watch(&mut watch, what, 60)?;
                    self.world.lose(home);
                    self.lost.push(home);
                    self.seen.faults += 1;
                }
                Some(_) if round + rounds == doomed => self.lose_data(&mut watch, what)?,
                Some(home) => {
                    let tasks_too = self.rng.random_bool(0.7);
                    self.world.kill(home, tasks_too);
                    self.seen.faults += 1;
                }
                None => self.fault(),
            }
            let pause = self.rng.random_range(1..60);
            self.watch(&mut watch, what, pause)?;
            self.boot(0.5);
            let pause = self.rng.random_range(0..20);
            self.watch(&mut watch, what, pause)?;
        }
        self.clear()?;
        self.watch(&mut watch, what, 90)?;
        self.settled(job)?;
        let actors = |world: &World| -> Vec<NodeId> {
            let nodes = world.nodes().into_iter();
            let acts = |node: &NodeId| world.job(*node, job).is_some_and(|job| job.actor == *node);
            nodes.filter(acts).collect()
        };
        if !self
            .world
            .run_until(120 * SECOND, |world| actors(world).len() == 1)
        {
            let (acting, seen) = (actors(&self.world), self.describe_job(job));
            return Err(format!(
                "expected one acting owner, found {acting:?}:{seen}{}",
                self.history(job, None)
            ));
        }
        for node in actors(&self.world) {
            self.world.command(node, Command::Stop(Target::Job(job)));
        }
        self.check_no_leaks()?;
        Ok(self.into_stats())
    }

    /// Checks that all nodes agree on the home, and that the service runs only there.
    fn settled(&mut self, job: JobId) -> Result<(), String> {
        let is_settled = |world: &World| {
            let home = Self::home(world);
            let nodes = world.nodes().into_iter();
            let mut engines = nodes.filter_map(|node| world.engine(node));
            let agree = engines.all(|engine| {
                let mut homes = engine.volumes().filter(|home| home.volume == VOLUME);
                homes.next() == home.as_ref()
            });
            let home = home.and_then(|home| home.node);
            agree && home.is_some_and(|home| Self::hosts(world, job) == [home])
        };
        if self.world.run_until(120 * SECOND, is_settled) {
            return Ok(());
        }
        let (home, hosts) = (Self::home(&self.world), Self::hosts(&self.world, job));
        let (seen, history) = (self.describe_job(job), self.history(job, None));
        Err(format!(
            "the service runs on {hosts:?}, but its volume's home is {home:?}:{seen}{history}"
        ))
    }
}
