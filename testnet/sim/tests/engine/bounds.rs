//! Limits that no member can make a node exceed: stored tasks and the range of terms.

use std::time::Duration;

use starling_engine::{Config, GroupCommit, JobState, Save};
use starling_placement::Resources;
use starling_sim::sim::{Options, World};
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::JobReplica;
use starling_wire::{JobSpec, Message, Time};

use crate::common::{all_succeeded, finished};

const SECOND: Duration = Duration::from_secs(1);

fn spec(count: u32, millis: u32) -> JobSpec {
    JobSpec {
        count,
        attempts: 1,
        command: vec!["sim".into(), millis.to_string(), "0".into()],
        need: Resources {
            cpu: 100,
            memory: 1 << 20,
            disk: 0,
        },
        ..JobSpec::default()
    }
}

#[test]
fn finished_jobs_are_evicted_at_the_task_limit() {
    let mut options = Options::new(3);
    options.config.max_tasks = 50;
    let mut world = World::new(3, options);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let owner = world.nodes()[0];
    for _ in 0..8 {
        let id = world.submit(owner, spec(40, 10)).unwrap();
        assert!(world.run_until(30 * SECOND, |w| finished(w, owner, id)));
        world.run_for(SECOND);
        for node in world.nodes() {
            let jobs = world.engine(node).unwrap().jobs();
            let tasks: usize = jobs.map(|job| job.tasks.len()).sum();
            assert!(tasks <= 100, "{node:?} keeps {tasks}");
        }
    }
}

#[test]
fn a_refused_job_evicts_no_results() {
    let mut options = Options::new(1);
    options.config.max_tasks = 50;
    let mut world = World::new(5, options);
    world.run_for(SECOND);
    let owner = world.nodes()[0];
    for _ in 0..2 {
        let id = world.submit(owner, spec(40, 10)).unwrap();
        assert!(world.run_until(30 * SECOND, |w| finished(w, owner, id)));
    }
    let mut impossible = spec(40, 10);
    impossible.need.cpu = 1_000_000;
    assert!(world.submit(owner, impossible).is_err());
    assert_eq!(world.engine(owner).unwrap().jobs().count(), 2);
}

#[test]
fn the_maximum_term_is_ignored() {
    let mut world = World::new(4, Options::new(3));
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    let (owner, other, faulty) = (nodes[0], nodes[1], nodes[2]);
    let id = world.submit(owner, spec(3, 20_000)).unwrap();
    world.run_for(SECOND);
    let item = JobReplica {
        job: id,
        term: u32::MAX,
        actor: None,
        head: None,
        stopping: false,
        finished: None,
        teller: None,
        ended: 0,
        tasks: vec![],
        whole: false,
        generation: 0,
        update: starling_wire::UpdateProgress::default(),
        scale: starling_wire::Scale::default(),
        sizing: None,
    };
    let items = vec![item];
    let copy = Message::Jobs(JobMessage::Copy { seq: 1, items });
    world.inject(faulty, other, &copy);
    world.run_for(2 * SECOND);
    let terms: Vec<u32> = nodes
        .iter()
        .map(|node| world.job(*node, id).unwrap().term)
        .collect();
    assert!(terms.iter().all(|term| *term == terms[0]), "{terms:?}");
    // The next acting owner can still start a new term.
    world.lose(owner);
    assert!(world.run_until(60 * SECOND, |w| finished(w, other, id)));
    let job = world.job(other, id).unwrap();
    assert!(job.state == JobState::Finished && all_succeeded(job));
}

#[test]
fn limits_scale_with_memory() {
    let tasks = [0, 1 << 30, u64::MAX].map(|memory| Config::for_memory(memory).max_tasks);
    assert_eq!(tasks, [100_000, 335_544, 1_000_000]);
    for (memory, is_overfull) in [(256 << 20, true), (1 << 30, false)] {
        let mut commit = GroupCommit::for_memory(memory);
        let large = Save {
            key: b"large".to_vec(),
            value: Some(vec![0; 40 << 20]),
            lazy: false,
        };
        let _ = commit.save(Time::ZERO, vec![large], Vec::new());
        assert_eq!(commit.is_overfull(), is_overfull);
    }
}
