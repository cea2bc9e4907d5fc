//! A batch job with limits that is retried, a pool that is resized, and a framework with offers, under faults.

use std::time::Duration;

use rand::RngExt;
use starling_engine::{BatchCommand, Command, JobState};
use starling_sorted::SortedMap;
use starling_wire::{JobId, JobSpec, Restart};

use super::Seen;
use super::run::Run;
use crate::sim::World;

const STEP: Duration = Duration::from_millis(250);

/// The jobs of a run, and the state of their drivers.
struct Drivers {
    array: JobId,
    pool: JobId,
    framework: JobId,
    demand: u32,
    /// Number of launches that were requested for each task.
    launches: SortedMap<u32, usize>,
}

fn command(millis: u32) -> Vec<String> {
    vec!["sim".into(), millis.to_string(), "0".into()]
}

fn spec(name: &str, count: u32, millis: u32) -> JobSpec {
    let mut spec = JobSpec {
        name: name.into(),
        count,
        command: command(millis),
        attempts: 1,
        ..JobSpec::default()
    };
    spec.need.cpu = 300;
    spec
}

impl Run {
    pub(super) fn batch(mut self) -> Result<Seen, String> {
        self.world.fails = Some(|spec, index| spec.name == "array" && index % 3 == 0);
        let mut drivers = self.submit_drivers()?;
        for _ in 0..self.rng.random_range(4..12) {
            self.instruct(&mut drivers);
            let steps = self.rng.random_range(0..8);
            self.drive(&mut drivers, steps);
            self.fault();
            self.instruct(&mut drivers);
            let steps = self.rng.random_range(0..60);
            self.drive(&mut drivers, steps);
            self.boot(0.6);
        }
        self.clear()?;
        self.world.fails = None;
        self.drive(&mut drivers, 160);
        self.check_drivers(&mut drivers)?;
        // Without renewals, both jobs end.
        self.check_no_leaks()?;
        for id in [drivers.pool, drivers.framework] {
            if self
                .world
                .records(id)
                .any(|(_, job)| job.state != JobState::Stopped)
            {
                return Err(format!("{id} has not expired:{}", self.describe_job(id)));
            }
        }
        self.seen.jobs = 3;
        Ok(self.into_stats())
    }

    fn submit_drivers(&mut self) -> Result<Drivers, String> {
        let rng = &mut self.rng;
        let mut array = spec("array", rng.random_range(1..40), rng.random_range(1..2_000));
        array.batch.max_parallel = rng.random_bool(0.7).then(|| rng.random_range(2..8));
        array.batch.max_failures = rng.random_bool(0.7).then(|| rng.random_range(1..5));
        if rng.random_bool(0.3) {
            (array.restart, array.attempts) = (Restart::OnFailure, 2);
        }
        let mut pool = spec("pool", rng.random_range(0..3), u32::MAX);
        (pool.restart, pool.attempts) = (Restart::Always, u32::MAX);
        pool.batch.keep_alive_ms = Some(60_000);
        let mut framework = spec("framework", 0, 1);
        (framework.batch.offers, framework.batch.keep_alive_ms) = (true, Some(60_000));
        let mut submit = |spec| {
            let node = self.some_admin();
            self.world
                .submit(node, spec)
                .map_err(|error| error.to_string())
        };
        Ok(Drivers {
            array: submit(array)?,
            pool: submit(pool)?,
            framework: submit(framework)?,
            demand: 0,
            launches: SortedMap::new(),
        })
    }

    fn ask_actor(&mut self, job: JobId, command: BatchCommand) {
        if let Some(actor) = self.world.actor(job) {
            self.world.command(actor, Command::Batch(command));
        }
    }

    /// Gives one random command.
    fn instruct(&mut self, drivers: &mut Drivers) {
        let (job, count, remove) = match self.rng.random_range(0..3) {
            0 => {
                let (node, retry) = (self.some_node(), BatchCommand::Retry(drivers.array));
                self.world.command(node, Command::Batch(retry));
                return;
            }
            1 => {
                let remove = (0..2).filter(|_| self.rng.random_bool(0.3)).collect();
                (drivers.pool, self.rng.random_range(0..6), remove)
            }
            _ => {
                let launched = u32::try_from(drivers.launches.len()).unwrap_or(0);
                drivers.demand = launched + self.rng.random_range(0..20);
                (drivers.framework, drivers.demand, Vec::new())
            }
        };
        self.ask_actor(job, BatchCommand::Scale { job, count, remove });
    }

    /// Renews the jobs and answers most offers, for a number of steps.
    fn drive(&mut self, drivers: &mut Drivers, steps: u32) {
        for step in 0..steps {
            if step % 4 == 0 {
                self.world.renew(drivers.pool);
                self.world.renew(drivers.framework);
            }
            let command = command(self.rng.random_range(1..2_000));
            if self.rng.random_bool(0.7) {
                for index in self.world.launch_all(drivers.framework, &command) {
                    *drivers.launches.entry(index).or_default() += 1;
                }
            }
            self.world.run_for(STEP);
        }
    }

    /// Checks that the jobs follow their drivers once the faults have ended.
    fn check_drivers(&mut self, drivers: &mut Drivers) -> Result<(), String> {
        let (array, pool, framework) = (drivers.array, drivers.pool, drivers.framework);
        let demand = drivers.demand + 30;
        for (job, count) in [(pool, 3), (framework, demand)] {
            let remove = Vec::new();
            self.ask_actor(job, BatchCommand::Scale { job, count, remove });
        }
        let has_failures = |world: &World| {
            world
                .records(array)
                .any(|(_, job)| job.counts.failed + job.counts.stopped > 0)
        };
        if has_failures(&self.world) {
            let any = || self.world.records(array).next().map(|(node, _)| node);
            let owner = self.world.actor(array).or_else(any);
            let owner = owner.ok_or("the batch job has no owner")?;
            self.world
                .command(owner, Command::Batch(BatchCommand::Retry(array)));
        }
        self.drive(drivers, 240);
        self.check_finishes(array, true)?;
        let running = |id: JobId| {
            let tasks = self.world.machines.iter().flat_map(|it| &it.tasks);
            tasks
                .filter(|(task, runs)| task.job == id && runs.ended.is_none())
                .count()
        };
        let is_served = self.world.records(framework).all(|(_, job)| {
            job.state == JobState::Active
                && job.counts.ended() == demand
                && job.counts.starting == 0
        });
        let is_repeated = self.world.starts.iter().any(|(task, starts)| {
            task.job == framework && Some(&starts.len()) > drivers.launches.get(&task.index)
        });
        let (id, problem) = match running(pool) {
            3 if is_repeated => (framework, "has repeated a launch".to_owned()),
            3 if is_served => return Ok(()),
            3 => (framework, format!("has not finished {demand} launches")),
            workers => (pool, format!("has {workers} of 3 workers")),
        };
        let (seen, history) = (self.describe_job(id), self.history(id, None));
        Err(format!("{id} {problem}:{seen}{history}"))
    }
}
