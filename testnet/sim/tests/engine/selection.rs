//! Each path that chooses a node, in a situation in which only the node with the label `trial` will do.
//! `.ci/mutants rule` excludes that node with one rule in `placement`, and every path must then leave it alone.

use std::time::Duration;

use starling_engine::Command;
use starling_placement::{Capability, Priority};
use starling_sim::load::{Program, Workload};
use starling_sim::sim::{Durations, Options, World};
use starling_wire::sizing::{Bounds, PerformanceTarget};
use starling_wire::{JobId, JobSpec, NodeId, Restart, Sizing, TaskId};

use crate::common::{plain_service, running, set_label, starts};
use crate::volume_copies;

const SECOND: Duration = Duration::from_secs(1);

/// Two nodes with four cores.
struct Scene {
    world: World,
    owner: NodeId,
    trial: NodeId,
}

impl Scene {
    fn new() -> Self {
        let mut options = Options::new(2);
        for machine in &mut options.machines {
            let labels = Capability::ALL
                .iter()
                .map(|it| (it.label.into(), it.value.into()));
            machine.labels.extend(labels);
        }
        let mut world = World::new(1, options);
        assert!(world.run_until(60 * SECOND, World::is_formed));
        let nodes = world.nodes();
        Self {
            world,
            owner: nodes[0],
            trial: nodes[1],
        }
    }

    /// Starts a job on the other node than `avoided`.
    fn start_beside(&mut self, avoided: NodeId, spec: JobSpec) -> JobId {
        let host = if avoided == self.owner {
            self.trial
        } else {
            self.owner
        };
        self.cordon(avoided, true);
        let count = spec.count as usize;
        let job = self.world.submit(host, spec).unwrap();
        self.world.run_for(5 * SECOND);
        assert_eq!(running(&self.world, job), vec![host; count]);
        if avoided == self.trial {
            set_label(&mut self.world, self.trial, "trial", true);
            self.world.run_for(5 * SECOND);
        }
        self.cordon(avoided, false);
        job
    }

    fn cordon(&mut self, node: NodeId, on: bool) {
        self.world
            .command(node, Command::Drain { on, deadline: None });
        self.world.run_for(5 * SECOND);
    }

    /// Fills the owner with a service, and submits a job.
    fn overflow(&mut self, spec: JobSpec) -> JobId {
        self.start_beside(self.trial, large("filler", Priority::System));
        self.world.submit(self.owner, spec).unwrap()
    }

    /// Asserts that the trial node gets used, unless the rule is in force.
    #[track_caller]
    fn expect(&mut self, is_used: impl Fn(&World, NodeId) -> bool) {
        let has_rule = std::env::var("STARLING_MUTANT").is_ok_and(|name| name == "rule");
        let was_used = self
            .world
            .run_until(300 * SECOND, |it| is_used(it, self.trial));
        assert_eq!(was_used, !has_rule);
    }
}

/// A task that needs a whole node for days.
fn large(name: &str, priority: Priority) -> JobSpec {
    let mut spec = plain_service(1);
    (spec.name, spec.need.cpu) = (name.into(), 4_000);
    (spec.restart, spec.attempts) = (Restart::default(), 1);
    spec.sharing.priority = Some(priority);
    spec
}

fn has_hold(world: &World, node: NodeId) -> bool {
    world.engine(node).unwrap().holds().next().is_some()
}

#[test]
fn placement() {
    let mut scene = Scene::new();
    let job = scene.overflow(large("new", Priority::Batch));
    scene.expect(|world, trial| running(world, job) == [trial]);
}

#[test]
fn holds() {
    let mut scene = Scene::new();
    let mut small = large("small", Priority::Batch);
    small.need.cpu = 1_000;
    scene.start_beside(scene.owner, small.clone());
    scene.overflow(large("new", Priority::Batch));
    // These overtake the large task. The rule admits a job that asks for the label.
    (small.count, small.command) = (300, Durations::Exponential(1, 3.0).command());
    small.constraints = vec!["trial=yes".parse().unwrap()];
    scene.world.submit(scene.trial, small).unwrap();
    scene.expect(has_hold);
}

#[test]
fn gangs() {
    let mut scene = Scene::new();
    let mut gang = large("gang", Priority::Batch);
    (gang.count, gang.need.cpu, gang.sharing.gang) = (2, 2_000, true);
    let job = scene.overflow(gang);
    scene.expect(|world, trial| has_hold(world, trial) || !running(world, job).is_empty());
}

#[test]
fn preemption() {
    let mut scene = Scene::new();
    let victim = scene.start_beside(scene.owner, large("victim", Priority::Batch));
    scene.overflow(large("urgent", Priority::Service));
    scene.expect(|world, _| running(world, victim).is_empty());
}

#[test]
fn rebalancing() {
    let mut scene = Scene::new();
    let job = scene.start_beside(scene.trial, plain_service(2));
    scene.expect(|world, _| starts(world, job) != [1, 1]);
}

#[test]
fn moves_for_a_target() {
    let mut scene = Scene::new();
    let workload = Workload::compute(Program::linear(4.0, 1_200.0));
    let mut spec = workload.spec("encode", SECOND);
    scene.world.set_workload("encode", workload);
    let sizing = Sizing {
        target: Some(PerformanceTarget::Finish(1_500_000)),
        cpu: Some(Bounds::new(100, Some(2_000))),
        total: Some(500_000),
        ..Sizing::default()
    };
    spec.set_sizing(sizing);
    // The other task shows that a restart would help.
    spec.count = 2;
    let job = scene.start_beside(scene.trial, spec);
    scene.world.run_for(120 * SECOND);
    scene.world.slow_task(TaskId { job, index: 0 }, 0.1);
    scene.expect(|world, _| starts(world, job) != [1, 1]);
}

#[test]
fn volume_copies() {
    let mut scene = Scene::new();
    // A cordoned node takes a copy that no other node can, so it needs its label at once.
    set_label(&mut scene.world, scene.trial, "trial", true);
    scene.start_beside(scene.trial, volume_copies::service(5 * SECOND, None));
    scene.expect(|world, trial| {
        world
            .engine(trial)
            .unwrap()
            .volume_copies()
            .next()
            .is_some()
    });
}

#[test]
fn why() {
    let mut scene = Scene::new();
    let (job, owner) = (scene.overflow(large("new", Priority::Batch)), scene.owner);
    scene.expect(|world, trial| {
        let engine = world.engine(owner).unwrap();
        let excluded = engine.exclusions(engine.job(job).unwrap());
        !excluded
            .iter()
            .any(|(node, why)| *node == trial && why.to_string() == "node is on trial")
    });
}
