//! A service that gets new versions, and more or fewer tasks, in all weathers: in the end one version of it has all its tasks,
//! and no other has any.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use starling_engine::{Command, JobState, Target};
use starling_placement::Resources;
use starling_wire::update::Order;
use starling_wire::{JobId, JobSpec, NodeId, Readiness, Restart, Update};

use super::Seen;
use super::run::{Run, SECOND};
use crate::sim::World;

impl Run {
    /// The next version. Of some the tasks crash, or are never found to be ready.
    fn version(&mut self, replaces: Option<JobId>) -> JobSpec {
        let rng = &mut self.rng;
        let (millis, check) = match rng.random_range(0..10) {
            0 if replaces.is_some() => ("50", "never"),
            1 if replaces.is_some() => ("400000000", "never"),
            _ => ("400000000", "sim"),
        };
        let order = [Order::Automatic, Order::StartFirst, Order::StopFirst];
        JobSpec {
            name: "web".into(),
            count: rng.random_range(1..6),
            command: vec!["sim".into(), millis.into(), "1".into()],
            need: Resources {
                cpu: rng.random_range(10..900),
                ..Resources::default()
            },
            attempts: u32::MAX,
            restart: Restart::Always,
            ready: Some(Box::new(Readiness {
                command: vec![check.into(), rng.random_range(1..2_000).to_string()],
                interval_ms: 1_000,
                timeout_ms: 1_000,
                ..Readiness::default()
            })),
            update: Some(Box::new(Update {
                order: order[rng.random_range(0..3)],
                at_once: rng.random_range(1..4),
                watch_ms: rng.random_range(0..3_000),
                within_ms: 20_000,
                ..Update::default()
            })),
            replaces,
            ..JobSpec::default()
        }
    }

    /// The version that counts, as whoever acts for it sees it.
    fn current(&self) -> Option<(NodeId, JobId)> {
        let jobs = self.nodes.iter().flat_map(|node| {
            let engine = self.world.engine(*node).into_iter();
            let acts = engine.flat_map(|engine| engine.jobs());
            let acts = acts.filter(|job| job.actor == *node && job.state == JobState::Active);
            acts.map(|job| (job.submitted, *node, job.id))
        });
        jobs.max().map(|(_, node, job)| (node, job))
    }

    fn running(world: &World, job: JobId) -> usize {
        let tasks = world.machines.iter().flat_map(|machine| &machine.tasks);
        let runs = tasks.filter(|(id, runs)| id.job == job && runs.ended.is_none());
        runs.count()
    }

    /// Whether an update is under way. One that stops old tasks first has none of its own for a while.
    fn is_updating(world: &World) -> bool {
        world.nodes().into_iter().any(|node| {
            let mut jobs = world
                .engine(node)
                .into_iter()
                .flat_map(|engine| engine.jobs());
            jobs.any(|job| job.actor == node && job.is_updating() && !job.update.given_up)
        })
    }

    pub(super) fn updated(mut self) -> Result<Seen, String> {
        let first = self.version(None);
        let taker = self.some_node();
        self.submit_to(taker, first);
        self.world.run_for(5 * SECOND);
        for _ in 0..self.rng.random_range(2..7) {
            if let Some((node, job)) = self.current() {
                match self.rng.random_range(0..5) {
                    0 => {
                        let count = self.rng.random_range(1..7);
                        self.world.command(node, Command::Scale { job, count });
                    }
                    1 => {
                        self.world.command(node, Command::CancelUpdate(job));
                    }
                    _ => {
                        let next = self.version(Some(job));
                        self.submit_to(node, next);
                    }
                }
            }
            let pause = self.rng.random_range(0..15_000);
            self.world.run_for(Duration::from_millis(pause));
            self.fault();
            let pause = self.rng.random_range(0..10_000);
            self.world.run_for(Duration::from_millis(pause));
            self.boot(0.6);
        }
        self.clear()?;
        let jobs = self.versions();
        let is_settled = |world: &World| {
            let wanted = |id: JobId| {
                let nodes = world.nodes().into_iter();
                let mut seen = nodes.filter_map(|node| Some((node, world.job(node, id)?)));
                let (_, job) = seen.find(|(node, job)| job.actor == *node)?;
                let counts = job.state == JobState::Active
                    && (job.update.complete || job.spec.replaces.is_none());
                counts.then(|| job.wanted())
            };
            let there = jobs
                .iter()
                .map(|id| (Self::running(world, *id), wanted(*id)));
            let there: Vec<(usize, Option<u32>)> = there
                .filter(|(runs, wanted)| *runs > 0 || wanted.is_some())
                .collect();
            matches!(there[..], [(runs, Some(wanted))] if runs == wanted as usize)
                && !Self::is_updating(world)
        };
        let settled = self.world.run_until(400 * SECOND, is_settled);
        self.world.run_for(30 * SECOND);
        if !settled || !is_settled(&self.world) {
            let mut text = "no version has all tasks, or several have some:".to_owned();
            for id in &jobs {
                let (runs, seen) = (Self::running(&self.world, *id), self.seen_by_all(*id));
                text += &format!("\n{runs} tasks of {id} run:{seen}");
                for job in self
                    .nodes
                    .iter()
                    .filter_map(|node| self.world.job(*node, *id))
                {
                    text += &format!("\n{:?} of {}: {:?}", job.state, job.wanted(), job.update);
                }
                text += &self.story(*id, None);
            }
            return Err(text);
        }
        for id in jobs {
            let node = self.nodes.iter().find(|node| self.acts(**node, id));
            if let Some(node) = node.copied() {
                self.world.command(node, Command::Stop(Target::Job(id)));
            }
        }
        self.nothing_left()?;
        Ok(self.sum_up())
    }

    /// All versions that are on record, whether or not anybody was told so.
    fn versions(&self) -> BTreeSet<JobId> {
        let nodes = self.nodes.iter();
        let engines = nodes.filter_map(|node| self.world.engine(*node));
        engines
            .flat_map(|engine| engine.jobs().map(|job| job.id))
            .collect()
    }

    fn acts(&self, node: NodeId, id: JobId) -> bool {
        let job = self.world.job(node, id);
        job.is_some_and(|job| job.actor == node && job.state == JobState::Active)
    }
}
