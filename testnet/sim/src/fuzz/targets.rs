//! Jobs with targets, ranges and `sleep_after` run beside ordinary ones, while their load and their settings change
//! under faults. The simulator checks the invariants of sizing throughout. After the faults, every job must finish, and
//! every service must answer with the replicas that it wants.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;
use starling_engine::sizing::{SizingCommand, TargetState};
use starling_engine::{Command, Job, Target};
use starling_placement::Amounts;
use starling_sorted::SortedSet;
use starling_wire::sizing::{AUTO_CPU, AUTO_MEMORY, Bounds, PerformanceTarget};
use starling_wire::{JobId, Restart, Sizing, TaskId};

use super::Seen;
use super::run::{Run, SECOND};
use super::services::active;
use crate::load::{App, Kind, Program, Workload};
use crate::sim::{Durations, World};

/// A service with a `p95` target, one with a `rate` target, and one that only sleeps. At their largest they leave
/// capacity for any other job.
const SERVICES: [&str; 3] = ["web", "queue", "wiki"];
/// The project of the services, which may have a quota.
const PROJECT: &str = "a";

fn workload(rng: &mut ChaCha12Rng, name: &str) -> Workload {
    let mut workload = match name {
        "web" | "wiki" => {
            let workers = [1, 2, 16][rng.random_range(0..3)];
            Workload::requests(App::new(0.1, 0.05, workers, 1.0), rate(rng, name))
        }
        "queue" => {
            let mut program = Program::linear(rng.random_range(0.4..1.5), f64::INFINITY);
            program.unit = 0.1;
            Workload::compute(program)
        }
        _ => Workload::compute(Program::amdahl(0.1, 2.0, rng.random_range(5.0..60.0))),
    };
    workload.can_burst = rng.random_bool(0.3);
    workload.wait_share = [0.0, 0.0, 0.3, 0.7][rng.random_range(0..4)];
    workload
}

fn rate(rng: &mut ChaCha12Rng, name: &str) -> f64 {
    let rates: &[f64] = if name == "web" {
        &[0.0, 2.0, 5.0, 12.0, 25.0]
    } else {
        &[0.0, 0.0, 0.5]
    };
    rates[rng.random_range(0..rates.len())]
}

/// Settings for a job. They resize the same resources as `like`, if that is given.
fn sizing(rng: &mut ChaCha12Rng, name: &str, like: Option<&Sizing>) -> Sizing {
    let mut sizing = Sizing::default();
    let (resizes, has_memory) = (rng.random_bool(0.75), rng.random_bool(0.3));
    let (resizes, has_memory) = like.map_or((resizes, has_memory), |it| {
        (it.cpu.is_some(), it.memory.is_some())
    });
    let cpu = Bounds::new(
        rng.random_range(1..4) * 100,
        Some(rng.random_range(4..10) * 100),
    );
    let count = Bounds::new(rng.random_range(1..3), Some(rng.random_range(2..5)));
    (sizing.cpu, sizing.memory) = (resizes.then_some(cpu), has_memory.then_some(AUTO_MEMORY));
    let sleep_after = rng.random_range(10_000..60_000);
    match name {
        "web" => {
            sizing.target = Some(PerformanceTarget::P95(rng.random_range(600_000..2_000_000)));
            sizing.count = rng.random_bool(0.9).then_some(count);
            sizing.sleep_after_ms = rng.random_bool(0.3).then_some(sleep_after);
        }
        "queue" => {
            sizing.target = Some(PerformanceTarget::Rate(rng.random_range(2_000..25_000)));
            (sizing.count, sizing.pipe) = (Some(count), true);
        }
        "wiki" => sizing.sleep_after_ms = Some(sleep_after),
        _ => {
            sizing.target = Some(PerformanceTarget::Finish(rng.random_range(20_000..120_000)));
            sizing.cpu = Some(if resizes { cpu } else { AUTO_CPU });
            match rng.random_range(0..5) {
                0 => {}
                1 => sizing.file = Some("input".to_owned()),
                _ => sizing.total = Some(1_000_000),
            }
        }
    }
    sizing
}

/// The active versions of the services, except for those that are being rolled back.
fn services(world: &World) -> impl Iterator<Item = &Job> {
    active(world).filter(|job| {
        job.spec.restart == Restart::Always && !(job.is_updating() && job.update.given_up)
    })
}

/// Whether each service has one version with exactly the replicas that it wants, and nothing else runs.
fn is_settled(world: &World) -> bool {
    let tasks = world.machines.iter().flat_map(|machine| &machine.tasks);
    let running = tasks.filter(|(_, runs)| runs.ended.is_none());
    let (mut names, mut wanted) = (SortedSet::new(), 0);
    let is_complete = services(world).all(|job| {
        wanted += job.wanted() as usize;
        names.insert(&job.spec.name)
            && !job.is_updating()
            && running
                .clone()
                .filter(|(task, _)| task.job == job.id)
                .count()
                == job.wanted() as usize
    });
    is_complete && running.count() == wanted
}

impl Run {
    pub(super) fn targets(mut self) -> Result<Seen, String> {
        if self.rng.random_bool(0.4) {
            let cpu = self.rng.random_range(2_000..5_000);
            self.set_quota([("cpu".to_owned(), cpu)].into_iter().collect());
            self.world.run_for(2 * SECOND);
        }
        for name in SERVICES {
            let workload = workload(&mut self.rng, name);
            self.world.set_workload(name, workload.clone());
            if self.rng.random_bool(if name == "web" { 0.9 } else { 0.4 }) {
                self.submit_sized(name, &workload);
            }
        }
        // The first faults come later in some runs, so that quotas and ranges are checked exactly.
        let calm = self.rng.random_range(0..3) * 2;
        for round in 0..self.rng.random_range(3..9) {
            self.run_up_to(25);
            self.change_load();
            self.operate_sized(round);
            self.run_up_to(8);
            if round >= calm {
                self.fault();
            }
            self.run_up_to(15);
            self.boot(0.6);
        }
        for node in &self.nodes {
            self.world.silence(*node, false);
        }
        self.set_database_delay(0.05);
        self.clear()?;
        // A paused daemon would apply an earlier command later.
        self.world.run_for(3 * SECOND);
        self.set_quota(Amounts::default());
        self.check_targets()?;
        self.stop_all();
        self.check_no_leaks()?;
        Ok(self.into_stats())
    }

    fn set_quota(&mut self, quota: Amounts) {
        let (node, name, weight) = (self.some_admin(), PROJECT.to_owned(), None);
        self.world.command(
            node,
            Command::SetProject {
                name,
                weight,
                quota,
            },
        );
    }

    fn submit_sized(&mut self, name: &str, workload: &Workload) {
        let mut spec = workload.spec(name, Duration::from_millis(self.rng.random_range(1..8_000)));
        (spec.count, spec.need.cpu) = (
            self.rng.random_range(1..3),
            self.rng.random_range(3..7) * 100,
        );
        if spec.restart == Restart::Always {
            PROJECT.clone_into(&mut spec.project);
        }
        spec.set_sizing(sizing(&mut self.rng, name, None));
        let node = self.some_admin();
        self.submit_to(node, spec);
    }

    fn set_database_delay(&mut self, wait: f64) {
        self.world.change_workload("web", |workload| {
            if let Kind::Requests(app) = &mut workload.kind {
                app.wait = wait;
            }
        });
    }

    /// Changes a load or a speed, or silences a driver.
    fn change_load(&mut self) {
        let node = self.some_node();
        match self.rng.random_range(0..10) {
            choice @ 0..5 => {
                let name = if choice == 0 { "wiki" } else { "web" };
                let rate = rate(&mut self.rng, name);
                self.world
                    .change_workload(name, |workload| workload.rate = rate);
            }
            5 => self.set_database_delay(2.0),
            6 => self.world.request("wiki"),
            7 => self.world.set_speed(node, self.rng.random_range(0.5..1.0)),
            8 => self.world.silence(node, true),
            _ => {
                let memory = self.rng.random_range(10..600) << 20;
                self.world
                    .change_workload("web", |workload| workload.memory = memory);
            }
        }
    }

    /// Submits a batch job, drains a node, changes the quota, or changes a service.
    fn operate_sized(&mut self, round: u32) {
        let all: Vec<&Job> = services(&self.world).collect();
        let service = all
            .choose(&mut self.rng)
            .map(|job| (job.actor, job.id, (*job.spec).clone()));
        match (self.rng.random_range(0..16), service) {
            (0..2, _) => {
                let name = format!("encode{round}");
                let workload = workload(&mut self.rng, &name);
                self.world.set_workload(&name, workload.clone());
                self.submit_sized(&name, &workload);
            }
            (2 | 3, _) => {
                let mut spec = Workload::compute(Program::linear(1.0, 1.0)).spec("batch", SECOND);
                spec.command = Durations::Exponential(self.rng.random(), 10.0).command();
                (spec.count, spec.need.cpu) = (
                    self.rng.random_range(1..40),
                    self.rng.random_range(200..1_000),
                );
                let node = self.some_admin();
                self.submit_to(node, spec);
            }
            (4, _) => {
                let (node, on) = (self.some_node(), self.rng.random_bool(0.7));
                let deadline = Some(Duration::from_millis(self.rng.random_range(0..8_000)));
                self.world.command(node, Command::Drain { on, deadline });
            }
            (5, _) => {
                let cpu = self.rng.random_range(2_000..5_000);
                self.set_quota([("cpu".to_owned(), cpu)].into_iter().collect());
            }
            (6, _) => {
                let batch = active(&self.world).find(|job| job.spec.sizing.total.is_some());
                if let Some(job) = batch.map(|job| job.id) {
                    self.world.slow_task(TaskId { job, index: 0 }, 0.3);
                }
            }
            (7, Some((node, job, _))) => {
                let count = self.rng.random_range(1..5);
                self.world.command(node, Command::Scale { job, count });
            }
            (8, Some((node, job, _))) => {
                self.world
                    .command(node, Command::Sizing(SizingCommand::Unpin(job)));
            }
            (9 | 10, Some((node, job, spec))) => {
                let sizing = Box::new(sizing(&mut self.rng, &spec.name, Some(&spec.sizing)));
                self.world
                    .command(node, Command::Sizing(SizingCommand::Retarget(job, sizing)));
            }
            (11 | 12, Some((node, job, mut spec))) => {
                spec.set_sizing(spec.sizing.specified());
                (spec.replaces, spec.count) = (Some(job), spec.count.max(1));
                self.submit_to(node, spec);
            }
            (13, Some((node, job, _))) if self.rng.random_bool(0.4) => {
                self.world.command(node, Command::Stop(Target::Job(job)));
            }
            _ => {}
        }
    }

    fn check_targets(&mut self) -> Result<(), String> {
        let is_batch = |id: &JobId| {
            let mut known = self
                .nodes
                .iter()
                .filter_map(|node| self.world.job(*node, *id));
            known.any(|job| job.spec.restart != Restart::Always)
        };
        let batch: Vec<JobId> = self.jobs().into_iter().filter(is_batch).collect();
        batch
            .into_iter()
            .try_for_each(|id| self.check_succeeds(id))?;
        self.await_services("lacks replicas or has too many", is_settled)?;
        // The simulator checks that counts settle, which takes a long run.
        let seconds = if self.rng.random_ratio(1, 50) {
            1_500
        } else {
            70
        };
        self.world.run_for(seconds * SECOND);
        for name in ["web", "wiki"] {
            let mut rate = 0.0;
            self.world
                .change_workload(name, |workload| rate = workload.rate);
            let is_adapted = |world: &World| {
                let mut jobs = services(world).filter(|job| job.spec.name == name);
                jobs.all(|job| {
                    job.is_asleep() == (rate == 0.0 && job.spec.sizing.sleep_after_ms.is_some())
                })
            };
            self.await_services(
                &format!("{name} is wrongly asleep or awake at {rate} requests/s"),
                is_adapted,
            )?;
        }
        self.await_services("is not measured", |world| {
            services(world).all(|job| {
                let status = world
                    .engine(job.actor)
                    .and_then(|engine| engine.target_status(job.id));
                status.is_some_and(|status| status.state != TargetState::Unmeasured)
            })
        })?;
        self.await_services("lacks replicas or has too many", is_settled)
    }

    /// Runs until a condition holds. It is checked every second.
    fn await_services(
        &mut self,
        problem: &str,
        holds: impl Fn(&World) -> bool,
    ) -> Result<(), String> {
        for _ in 0..400 {
            if holds(&self.world) {
                return Ok(());
            }
            self.world.run_for(SECOND);
        }
        let services = active(&self.world).map(|job| {
            let (name, id, wanted, update) = (&job.spec.name, job.id, job.wanted(), job.update);
            let (sizing, sizes) = (&job.spec.sizing, self.world.load(name).sizes);
            let (seen, history) = (self.describe_job(id), self.history(id, None));
            format!("\n{name} {id} wants {wanted}, {update:?}, {sizing:?}, runs {sizes:?}:{seen}{history}")
        });
        Err(format!(
            "at {} a service {problem}:{}",
            self.world.now(),
            services.collect::<String>()
        ))
    }
}
