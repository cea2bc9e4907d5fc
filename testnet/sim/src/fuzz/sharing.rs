//! Three projects share a small cluster with all kinds of jobs, under faults and drains. The simulator checks the invariants
//! of sharing throughout. After the faults, every job must finish and every service must have its replicas.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, Job};
use starling_placement::items::{self, WHOLE};
use starling_placement::{Capability, Priority, Resources};
use starling_sorted::SortedSet;
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use super::Seen;
use super::run::{Run, SECOND};
use super::services::active;
use crate::sim::{Durations, Options, SLOW_STOP, World};

const PROJECTS: [&str; 3] = ["", "a", "b"];
/// The names of the services. With all of them running, any other job still fits into the cluster and its quota.
const SERVICES: [&str; 3] = ["web", "db", "agent"];

/// Gives the machines racks, and the first two GPUs.
pub(super) fn equip(options: &mut Options, rng: &mut ChaCha12Rng) {
    for (index, machine) in options.machines.iter_mut().enumerate() {
        let Capability { label, value, .. } = Capability::SHARING;
        machine.labels.push((label.to_owned(), value.to_owned()));
        machine
            .labels
            .push(("rack".to_owned(), (index % 2).to_string()));
        if index < 2 {
            let gpus: Vec<String> = (0..rng.random_range(2..4))
                .map(|id: u8| id.to_string())
                .collect();
            machine.labels.extend(items::labels("gpu", &gpus));
        }
    }
}

fn job(rng: &mut ChaCha12Rng, name: &str, count: u32, cpu: u32) -> JobSpec {
    let mut spec = JobSpec {
        name: name.to_owned(),
        project: PROJECTS[rng.random_range(0..PROJECTS.len())].to_owned(),
        count,
        command: Durations::Exponential(rng.random(), rng.random_range(0.2..5.0)).command(),
        need: Resources {
            cpu,
            memory: rng.random_range(1..1_500) << 20,
            disk: 0,
        },
        attempts: 1,
        grace_ms: rng.random_range(100..3_000),
        ..JobSpec::default()
    };
    spec.env
        .insert(SLOW_STOP.to_owned(), rng.random_range(1..4).to_string());
    spec
}

fn service(rng: &mut ChaCha12Rng, name: &str) -> JobSpec {
    let (count, cpu) = (rng.random_range(1..4), rng.random_range(100..400));
    let mut spec = job(rng, name, count, cpu);
    (spec.command, spec.need.memory) =
        (vec!["sim".into(), "4000000000".into(), "0".into()], 1 << 20);
    (spec.restart, spec.attempts) = (Restart::Always, u32::MAX);
    match name {
        "agent" => (spec.sharing.each_node, spec.count, spec.need.cpu) = (true, 1, 50),
        "db" => {
            (spec.sharing.apart, spec.count) = (vec!["db".into(), "a/noisy".into()], count.min(2))
        }
        _ => spec.sharing.spread = rng.random_bool(0.5).then(|| "rack".into()),
    }
    spec.sharing.max_unavailable = rng.random_bool(0.3).then(|| rng.random_range(0..3));
    spec
}

fn gang(rng: &mut ChaCha12Rng) -> JobSpec {
    let (count, cpu) = (rng.random_range(1..6), rng.random_range(300..800));
    let mut spec = job(rng, "gang", count, cpu);
    spec.sharing.gang = true;
    match rng.random_range(0..6) {
        0 => (spec.sharing.resources, spec.count) = ([("gpu".into(), WHOLE)].into(), 2),
        1 => (spec.sharing.apart, spec.count) = (vec!["gang".into()], count.min(3)),
        2 => spec.sharing.priority = Some(Priority::Service),
        3 => {
            spec.command = vec![
                "sim".into(),
                rng.random_range(1..3_000).to_string(),
                "1".into(),
            ];
            (spec.restart, spec.attempts) = (Restart::OnFailure, rng.random_range(1..3));
        }
        _ => {}
    }
    spec
}

fn batch(rng: &mut ChaCha12Rng, web: Option<String>) -> JobSpec {
    let (count, cpu) = (rng.random_range(1..25), rng.random_range(200..1_500));
    let mut spec = job(rng, "batch", count, cpu);
    match rng.random_range(0..9) {
        0 => spec.sharing.priority = Some(Priority::BestEffort),
        1 => (spec.sharing.priority, spec.count) = (Some(Priority::System), count.min(6)),
        2 | 3 => {
            let amount = [250, 600, WHOLE, 2 * WHOLE][rng.random_range(0..4)];
            (spec.sharing.resources, spec.count) = ([("gpu".into(), amount)].into(), count.min(8));
            spec.sharing.priority = Some(Priority::ALL[rng.random_range(0..3)]);
        }
        4 => (spec.name, spec.project) = ("noisy".into(), "a".into()),
        // A name without a project is relative to the job's own.
        5 => {
            (spec.sharing.near, spec.project, spec.count) =
                (web.into_iter().collect(), String::new(), count.min(4))
        }
        // Long enough for holds and for preemption for fairness.
        6 => (spec.command, spec.count) = (Durations::Fixed(45 * SECOND).command(), count.min(14)),
        _ => {}
    }
    spec
}

/// Whether every service has exactly its replicas, on different nodes if it requires that.
fn are_services_settled(world: &World) -> bool {
    active(world)
        .filter(|job| job.spec.restart == Restart::Always)
        .all(|job| {
            let hosts = world.machines.iter().flat_map(|machine| {
                let tasks = machine
                    .tasks
                    .iter()
                    .filter(|(task, runs)| task.job == job.id && runs.ended.is_none());
                tasks.map(|_| machine.node)
            });
            let hosts: Vec<NodeId> = hosts.collect();
            let wanted = if job.spec.sharing.each_node {
                world.machines.len()
            } else {
                job.wanted() as usize
            };
            let is_apart = hosts.iter().collect::<SortedSet<_>>().len() == hosts.len();
            job.is_updating() && job.update.given_up
                || hosts.len() == wanted && (is_apart || !job.spec.sharing.has_affinity())
        })
}

impl Run {
    pub(super) fn shared(mut self) -> Result<Seen, String> {
        for project in PROJECTS {
            self.set_project(project);
        }
        // The first faults come later in some runs, so that quotas are checked exactly.
        let calm = self.rng.random_range(0..3) * 5;
        let mut services = SERVICES.to_vec();
        for round in 0..self.rng.random_range(6..16) {
            let spec = match self.rng.random_range(0..8) {
                0 | 1 if !services.is_empty() => {
                    let name = services.remove(self.rng.random_range(0..services.len()));
                    service(&mut self.rng, name)
                }
                2 | 3 => gang(&mut self.rng),
                _ => {
                    let jobs = self.jobs();
                    let web = active(&self.world)
                        .find(|job| job.spec.name == "web" && jobs.contains(&job.id));
                    let web = web.map(|job| job.spec.resolve_name("web"));
                    batch(&mut self.rng, web)
                }
            };
            let node = self.some_admin();
            self.submit_to(node, spec);
            self.pause_up_to(2_000);
            if round >= calm {
                self.fault();
            }
            self.operate();
            self.pause_up_to(4_000);
            self.boot(0.6);
        }
        self.clear()?;
        self.check_shared()?;
        self.stop_all();
        self.check_no_leaks()?;
        let engines = self.world.machines.iter().flat_map(|it| &it.engine);
        if let Some(hold) = engines.flat_map(|engine| engine.holds()).next() {
            return Err(format!("{hold:?} remains"));
        }
        Ok(self.into_stats())
    }

    fn pause_up_to(&mut self, millis: u64) {
        let pause = self.rng.random_range(0..millis);
        self.world.run_for(Duration::from_millis(pause));
    }

    fn set_project(&mut self, name: &str) {
        let weight = self
            .rng
            .random_bool(0.5)
            .then(|| self.rng.random_range(500..4_000));
        let quota = [
            ("cpu", self.rng.random_range(7_500..9_000)),
            ("gpu", self.rng.random_range(2_000..4_000)),
        ];
        let quota = quota.into_iter().filter(|_| self.rng.random_bool(0.5));
        let quota = quota
            .map(|(resource, amount)| (resource.to_owned(), amount))
            .collect();
        let node = self.some_admin();
        self.world.command(
            node,
            Command::SetProject {
                name: name.to_owned(),
                weight,
                quota,
            },
        );
    }

    /// Sometimes drains a node, changes a project, or updates or rebalances a service.
    fn operate(&mut self) {
        let services: Vec<&Job> = active(&self.world)
            .filter(|job| job.spec.restart == Restart::Always)
            .collect();
        let service = services
            .choose(&mut self.rng)
            .map(|job| (job.actor, job.id, (*job.spec).clone()));
        match (self.rng.random_range(0..12), service) {
            (0 | 1, _) => {
                let (node, on) = (self.some_node(), self.rng.random_bool(0.7));
                let deadline = Some(Duration::from_millis(self.rng.random_range(0..8_000)));
                self.world.command(node, Command::Drain { on, deadline });
            }
            (2, _) => {
                let project = PROJECTS[self.rng.random_range(0..PROJECTS.len())];
                self.set_project(project);
            }
            (3, Some((node, job, spec))) => self.submit_to(
                node,
                JobSpec {
                    replaces: Some(job),
                    ..spec
                },
            ),
            (4, Some((node, job, _))) => drop(self.world.command(node, Command::Rebalance(job))),
            _ => {}
        }
    }

    fn check_shared(&mut self) -> Result<(), String> {
        let spec_of = |id: JobId| {
            self.nodes
                .iter()
                .find_map(|node| self.world.job(*node, id))
                .map(|job| (id, job.spec.clone()))
        };
        let jobs: Vec<_> = self.jobs().into_iter().filter_map(spec_of).collect();
        for (id, spec) in jobs
            .iter()
            .filter(|(_, spec)| spec.restart != Restart::Always)
        {
            match spec.sharing.gang {
                // The results of members are announced again when a gang restarts.
                true => self.check_finishes(*id, spec.restart == Restart::Never)?,
                false => self.check_succeeds(*id)?,
            }
        }
        if self.world.run_until(400 * SECOND, are_services_settled) {
            return Ok(());
        }
        let services = active(&self.world).map(|job| {
            let (name, wanted, update) = (&job.spec.name, job.wanted(), job.update);
            format!(
                "\n{name} {} wants {wanted}, {update:?}:{}{}",
                job.id,
                self.describe_job(job.id),
                self.history(job.id, None)
            )
        });
        Err(format!(
            "a service lacks replicas or has too many:{}",
            services.collect::<String>()
        ))
    }
}
