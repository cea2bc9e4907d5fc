//! A service that was not stopped has its replicas after the last fault, all of one version. This is checked after
//! partitions that outlast the timeouts of updates and the retention of records, and after dependencies have disappeared.

use std::fmt::Write as _;
use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use starling_engine::{Command, Engine, Job, JobState, Target};
use starling_sorted::SortedSet;
use starling_wire::after::{After, Condition};
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use super::run::{Run, SECOND};
use crate::sim::World;

/// Longer than both the retention in these runs and the time for which a rollback waits for unreachable owners.
const EXPIRY_DELAY: Duration = Duration::from_secs(630);

/// Active jobs, each as its acting owner has it. A job appears more than once during a partition.
pub(super) fn active(world: &World) -> impl Iterator<Item = &Job> {
    world.machines.iter().flat_map(|machine| {
        let jobs = machine.engine.iter().flat_map(|engine| engine.jobs());
        jobs.filter(|job| job.actor == machine.node && job.state == JobState::Active)
    })
}

/// The job of each running task.
fn running(world: &World) -> impl Iterator<Item = JobId> {
    let tasks = world.machines.iter().flat_map(|machine| &machine.tasks);
    tasks.filter_map(|(task, runs)| runs.ended.is_none().then_some(task.job))
}

/// Whether exactly one version is active with all its replicas, no update is in progress, and nothing else runs.
fn is_settled(world: &World) -> bool {
    let is_rolled_back = |job: &Job| job.is_updating() && job.update.given_up;
    let mut versions = active(world).filter(|job| !is_rolled_back(job));
    let (Some(job), None) = (versions.next(), versions.next()) else {
        return false;
    };
    !job.is_updating()
        && running(world).all(|id| id == job.id)
        && running(world).count() == job.wanted() as usize
}

fn is_unbalanced(world: &World) -> bool {
    let moves = |job: &Job| {
        world
            .engine(job.actor)
            .map(|engine| engine.imbalance(job.id).moves)
    };
    active(world).any(|job| moves(job) > Some(0))
}

impl Run {
    /// Checks that one version of the service reaches its replica count and stays there.
    pub(super) fn has_replicas(&mut self) -> Result<(), String> {
        let settled = self.world.run_until(400 * SECOND, is_settled);
        self.world.run_for(30 * SECOND);
        // A replica that is being rebalanced runs twice until its replacement is ready.
        if is_unbalanced(&self.world) {
            self.world.run_until(30 * SECOND, is_settled);
        }
        if settled && is_settled(&self.world) {
            return Ok(());
        }
        let engines = self
            .nodes
            .iter()
            .filter_map(|node| self.world.engine(*node));
        let known = engines.flat_map(Engine::jobs).map(|job| job.id);
        let now = self.world.now();
        let mut text = format!("at {now} no version has all replicas, or several have some:");
        for id in known.chain(running(&self.world)).collect::<SortedSet<_>>() {
            let runs = running(&self.world).filter(|job| *job == id).count();
            let _ = write!(text, "\n{runs} tasks of {id} run:{}", self.describe_job(id));
            for job in self
                .nodes
                .iter()
                .filter_map(|node| self.world.job(*node, id))
            {
                let (state, wanted, before) = (job.state, job.wanted(), job.spec.replaces);
                let before = before.map(|id| id.to_string());
                let _ = write!(
                    text,
                    "\n{state:?} of {wanted}, replaces {before:?}: {:?}",
                    job.update
                );
            }
            text += &self.history(id, None);
        }
        Err(text)
    }

    pub(super) fn stop_all(&mut self) {
        for (node, job) in self.active_jobs() {
            self.world.command(node, Command::Stop(Target::Job(job)));
        }
    }

    fn active_jobs(&self) -> Vec<(NodeId, JobId)> {
        active(&self.world).map(|job| (job.actor, job.id)).collect()
    }

    pub(super) fn run_up_to(&mut self, seconds: u64) {
        let millis = self.rng.random_range(0..seconds * 1_000);
        self.world.run_for(Duration::from_millis(millis));
    }

    /// Changes a version on any side of a partition.
    fn change_any(&mut self) {
        if let Some((node, job)) = self.active_jobs().choose(&mut self.rng) {
            self.change(*node, *job);
        }
    }

    /// Restarts the daemons of random nodes, or whole machines.
    fn restart_some(&mut self, share: f64) {
        for node in self.nodes.clone() {
            if self.rng.random_bool(share) {
                self.seen.faults += 1;
                self.world.kill(node, self.rng.random_bool(0.3));
            }
        }
        self.run_up_to(3);
        self.boot(1.0);
    }

    /// A partition of 10 to 35 minutes begins during an update. Both sides change the service and restart nodes.
    pub(super) fn long_partition(&mut self) -> Result<(), String> {
        self.change_any();
        self.run_up_to(6);
        let mut nodes = self.nodes.clone();
        nodes.shuffle(&mut self.rng);
        let (one, other) = nodes.split_at(self.rng.random_range(1..nodes.len()));
        self.seen.faults += 1;
        self.world.cut(one, other);
        for _ in 0..self.rng.random_range(1..4) {
            for _ in 0..self.rng.random_range(0..5) {
                self.run_up_to(20);
                self.change_any();
            }
            self.restart_some(0.1);
            self.world.run_for(EXPIRY_DELAY);
        }
        for _ in 0..self.rng.random_range(0..3) {
            self.change_any();
            self.run_up_to(8);
        }
        let share = [0.0, 0.0, 0.5, 1.0][self.rng.random_range(0..4)];
        self.restart_some(share);
        self.clear()?;
        self.has_replicas()
    }

    /// A service starts after a job and another service. Those stop and may expire, then its acting owner fails.
    pub(super) fn dependent_service(&mut self) -> Result<(), String> {
        let conditions = [
            ("migrate", Condition::Succeeded),
            ("db", Condition::Healthy),
        ];
        let after = conditions.map(|(name, condition)| After {
            name: name.into(),
            condition,
        });
        let web = JobSpec {
            after: after.into(),
            ..self.version(None)
        };
        let dependency = |name: &str, spec| JobSpec {
            name: name.into(),
            count: 1,
            ..spec
        };
        let db = dependency("db", self.version(None));
        let migrate = JobSpec {
            command: vec!["sim".into(), "3000".into(), "0".into()],
            restart: Restart::Never,
            attempts: 1,
            update: None,
            ..dependency("migrate", self.version(None))
        };
        // A paused daemon would not acknowledge in time.
        self.world.run_for(3 * SECOND);
        for spec in [web, db, migrate] {
            let node = self.some_admin();
            self.world
                .submit(node, spec)
                .map_err(|error| error.to_string())?;
        }
        for _ in 0..self.rng.random_range(0..3) {
            self.run_up_to(4);
            self.fault();
        }
        self.run_up_to(10);
        self.clear()?;
        self.world.run_for(30 * SECOND);
        let db = active(&self.world).filter(|job| job.spec.name == "db");
        for (node, job) in db.map(|job| (job.actor, job.id)).collect::<Vec<_>>() {
            self.world.command(node, Command::Stop(Target::Job(job)));
        }
        self.has_replicas()?;
        if self.rng.random_bool(0.5) {
            self.world.run_for(EXPIRY_DELAY);
        }
        for (node, _) in self.active_jobs() {
            self.seen.faults += 1;
            // A single node has too little capacity for the largest service.
            if self.nodes.len() > 2 {
                self.world.lose(node);
                self.lost.push(node);
            } else {
                self.world.kill(node, true);
            }
        }
        self.restart_some(0.5);
        self.has_replicas()?;
        if self.rng.random_ratio(1, 3) {
            self.long_partition()?;
        }
        Ok(())
    }
}
