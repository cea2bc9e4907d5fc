//! Misleading inputs. Most of these tests make the engines act against the truth, to show that each check can fail.

use std::sync::Arc;

use starling_engine::Input;
use starling_engine::sizing::{SizingInput, Traffic};
use starling_placement::Resources;
use starling_placement::sizing::{Latencies, RequestCounts};
use starling_sim::load::Program;
use starling_sim::sim::Runs;
use starling_sim::truth::Truth;
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::JobReplica;
use starling_wire::sizing::{SizingMessage, SizingReplica};
use starling_wire::{Message, TaskId};

use super::*;

/// A service with one task, which runs on a node other than its acting owner.
struct Case {
    world: World,
    ingress: NodeId,
    owner: NodeId,
    host: NodeId,
    task: TaskId,
}

impl Case {
    fn new(sizing: Sizing, rate: f64) -> Self {
        let (mut world, nodes) = cluster(3, 1);
        let [ingress, owner, host] = nodes[..] else {
            unreachable!()
        };
        let mut spec = job_for(&mut world, "web", Workload::requests(APP, rate), sizing);
        spec.constraints.push(on("n2"));
        let job = world.submit(owner, spec).unwrap();
        world.run_for(3 * MINUTE);
        let task = world
            .load("web")
            .sizes
            .first()
            .map_or(TaskId { job, index: 0 }, |(task, ..)| *task);
        Self {
            world,
            ingress,
            owner,
            host,
            task,
        }
    }

    fn runs(&mut self, task: TaskId) -> &mut Runs {
        self.world
            .machines
            .get_mut(&self.host)
            .unwrap()
            .tasks
            .get_mut(&task)
            .unwrap()
    }

    /// Starts a task on the host that has more CPU than the engine knows.
    fn hide(&mut self, cpu: u32) {
        let workload = Workload::compute(Program::linear(1.0, f64::INFINITY));
        let mut spec = job_for(&mut self.world, "other", workload, Sizing::default());
        (spec.need.cpu, spec.constraints) = (100, vec![on("n2")]);
        let job = self.world.submit(self.owner, spec).unwrap();
        self.world.run_for(SECOND);
        self.runs(TaskId { job, index: 0 }).size.cpu = cpu;
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: impl Into<JobMessage>) {
        self.world.inject(from, to, &Message::Jobs(message.into()));
    }

    /// Changed settings that no user has specified.
    fn forged(&self, change: impl FnOnce(&mut Sizing)) -> Sizing {
        let mut sizing = p95();
        sizing.changed = Some(self.world.now());
        change(&mut sizing);
        sizing
    }

    /// Makes the ingress report a number of requests every second.
    fn report(&mut self, arrived: u64, seconds: u32) {
        let counts = RequestCounts {
            arrived,
            done: arrived,
            ..RequestCounts::default()
        };
        let traffic = Traffic::new(
            self.task,
            self.runs(self.task).epoch,
            counts,
            Latencies::default(),
        );
        for _ in 0..seconds {
            let input = SizingInput::Traffic(vec![(self.host, traffic.clone())]);
            self.world.input(self.ingress, Input::Sizing(input));
            self.world.run_for(SECOND);
        }
    }
}

#[test]
#[should_panic(expected = "exceed the capacity")]
fn growth_beyond_the_capacity() {
    let mut case = Case::new(p95(), 2.0);
    case.hide(2_800);
    run_at(&mut case.world, 10.0, MINUTE);
}

#[test]
#[should_panic(expected = "exceeds the quota")]
fn growth_beyond_the_quota() {
    let mut case = Case::new(p95(), 2.0);
    set_quota(&mut case.world, case.owner, 2_500);
    case.hide(1_300);
    run_at(&mut case.world, 10.0, MINUTE);
}

#[test]
#[should_panic(expected = "is outside its ranges")]
fn a_size_outside_the_range() {
    let mut sizing = p95();
    sizing.cpu = range(1_500, 2_000);
    let mut case = Case::new(sizing, 2.0);
    let (task, epoch, seq) = (case.task, case.runs(case.task).epoch, u64::MAX);
    let size = Resources {
        cpu: 200,
        ..case.runs(task).size
    };
    case.send(
        case.owner,
        case.host,
        SizingMessage::Settings(task.job, case.forged(|_| {})),
    );
    case.send(
        case.owner,
        case.host,
        SizingMessage::Resize {
            task,
            epoch,
            seq,
            size,
        },
    );
    case.world.run_for(SECOND);
}

#[test]
#[should_panic(expected = "no user specified the limits")]
fn a_limit_that_no_user_specified() {
    let mut case = Case::new(p95(), 2.0);
    let sizing = case.forged(|sizing| sizing.cpu = range(100, 1_900));
    case.send(
        case.owner,
        case.host,
        SizingMessage::Settings(case.task.job, sizing),
    );
    case.world.run_for(MINUTE);
}

#[test]
#[should_panic(expected = "wants 9 tasks")]
fn a_count_outside_the_range() {
    let mut case = Case::new(p95(), 2.0);
    let settings = Some(case.forged(|sizing| sizing.count = range(9, 9)));
    let job = acting(&case.world, case.task.job);
    let item = JobReplica {
        job: job.id,
        term: job.term,
        actor: Some(job.actor),
        head: None,
        stopping: false,
        finished: None,
        teller: None,
        ended: 0,
        tasks: vec![],
        whole: false,
        generation: 0,
        update: job.update,
        scale: starling_wire::Scale::default(),
        sizing: Some(Box::new(SizingReplica {
            settings,
            ..SizingReplica::default()
        })),
    };
    case.send(
        case.ingress,
        case.owner,
        JobMessage::Copy {
            seq: 0,
            items: vec![item],
        },
    );
    case.world.run_for(MINUTE);
}

#[test]
#[should_panic(expected = "just stopped here with another size")]
fn a_restart_with_another_size() {
    let mut case = Case::new(p95(), 2.0);
    let (task, epoch) = (case.task, case.runs(case.task).epoch);
    case.runs(task).size.cpu = 123;
    case.send(case.owner, case.host, JobMessage::Halt(vec![(task, epoch)]));
    case.world.run_for(MINUTE);
}

#[test]
#[should_panic(expected = "n0 was silent")]
fn sleep_while_an_ingress_is_silent() {
    let mut case = Case::new(sleeping(), 0.0);
    case.world.silence(case.ingress, true);
    case.report(0, 120);
}

#[test]
#[should_panic(expected = "it had a request")]
fn sleep_despite_requests() {
    let (mut world, nodes) = cluster(1, 1);
    let job = serve(&mut world, nodes[0], sleeping(), 0.0);
    let task = TaskId { job, index: 0 };
    let runs = world
        .machines
        .get_mut(&nodes[0])
        .unwrap()
        .tasks
        .get_mut(&task)
        .unwrap();
    // The ingress does not count requests to such a task.
    Arc::make_mut(&mut runs.spec).publish.clear();
    world.set_workload("web", Workload::requests(App::new(0.001, 0.0, 1, 1.0), 1.0));
    let [ingress, owner, host] = [nodes[0]; 3];
    Case {
        world,
        ingress,
        owner,
        host,
        task,
    }
    .report(0, 120);
}

#[test]
#[should_panic(expected = "the request is outdated")]
fn an_outdated_request_that_takes_effect() {
    let mut case = Case::new(p95(), 2.0);
    let (task, Runs { epoch, size, .. }) = (case.task, case.runs(case.task).clone());
    // The host ignores a node that is not the owner.
    let seq = u64::MAX;
    case.send(
        case.ingress,
        case.host,
        SizingMessage::Resize {
            task,
            epoch,
            seq,
            size,
        },
    );
    run_at(&mut case.world, 10.0, MINUTE);
}

#[test]
#[should_panic(expected = "which has Resources { cpu: 123")]
fn a_host_that_is_wrong_about_a_size() {
    let mut case = Case::new(sleeping(), 1.0);
    case.runs(case.task).size.cpu = 123;
    case.world.run_for(MINUTE);
}

#[test]
#[should_panic(expected = "which has received")]
fn requests_that_are_counted_too_often() {
    Case::new(p95(), 2.0).report(1_000_000, 10);
}

/// The delayed report became the baseline, so the next one counted its requests again.
#[test]
fn a_delayed_traffic_report_is_ignored() {
    let mut case = Case::new(p95(), 2.0);
    case.report(100, 1);
    case.world.run_for(10 * SECOND);
}

#[test]
#[should_panic(expected = "under constant load")]
fn a_count_that_does_not_settle() {
    let mut options = Options::new(1);
    let (platforms, speed) = (vec!["fast".into(), "slow".into()], vec![vec![10.0, 1.0]]);
    options.truth = Arc::new(Truth {
        platforms,
        speed,
        ..Truth::uniform()
    });
    options.enable_sizing(1);
    options.machines[0].capacity.cpu = 8_000;
    let (mut world, mut sizing) = (World::new(1, options), p95());
    let node = world.nodes()[0];
    sizing.cpu = None;
    serve(&mut world, node, sizing, 35.0);
    for round in 0..12 {
        world.machines.get_mut(&node).unwrap().platform = round % 2;
        world.run_for(5 * MINUTE);
    }
}

#[test]
#[should_panic(expected = "which has no sizing settings")]
fn a_report_on_a_task_without_sizing_settings() {
    let mut case = Case::new(p95(), 2.0);
    Arc::make_mut(&mut case.runs(case.task).spec).sizing = Sizing::default();
    case.world.run_for(MINUTE);
}
