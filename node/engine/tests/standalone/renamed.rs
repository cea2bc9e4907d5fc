//! A node whose key was lost continues the jobs that it alone owned.

use std::collections::VecDeque;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::SeedableRng;
use starling_engine::{
    Command, Config, Effect, Effects, Engine, HostSample, Input, Origin, RecoveredTask, Saved,
    Target, TaskEvent,
};
use starling_placement::Resources;
use starling_sorted::SortedMap;
use starling_wire::{Ed25519, JobId, JobSpec, NodeId, NodeStatic, Signer, Time};

/// A single machine whose disk and executor complete every operation immediately.
struct Machine {
    engine: Engine,
    now: Time,
    rows: SortedMap<Vec<u8>, Vec<u8>>,
    held: Vec<RecoveredTask>,
}

impl Machine {
    fn start(
        key: u8,
        rows: SortedMap<Vec<u8>, Vec<u8>>,
        held: Vec<RecoveredTask>,
        now: Time,
    ) -> Self {
        let capacity = Resources {
            cpu: 4_000,
            memory: 1 << 30,
            disk: 1 << 30,
        };
        let config = Config {
            fixed: NodeStatic {
                capacity,
                ..NodeStatic::default()
            },
            ..Config::default()
        };
        let saved = Saved {
            rows: rows.clone().into_iter().collect(),
            held: held.clone(),
        };
        let signer = Box::new(Ed25519::from_seed(&[key; 32]));
        let rng = ChaCha12Rng::from_seed([key; 32]);
        let mut fx = Effects::default();
        let engine = Engine::new(config, signer, &saved, rng, now, &mut fx).unwrap();
        let mut machine = Self {
            engine,
            now,
            rows,
            held,
        };
        machine.carry_out(fx);
        let sample = HostSample {
            memory_available: 1 << 30,
            disk_free: 1 << 30,
            ..HostSample::default()
        };
        machine.feed(Input::Sample(sample));
        machine
    }

    fn feed(&mut self, input: Input) {
        let mut fx = Effects::default();
        self.engine.handle(self.now, input, &mut fx);
        self.engine.tick(self.now, &mut fx);
        self.carry_out(fx);
    }

    fn carry_out(&mut self, fx: Effects) {
        for save in fx.saves {
            match save.value {
                Some(value) => self.rows.insert(save.key, value),
                None => self.rows.remove(&save.key),
            };
        }
        let mut inputs = VecDeque::new();
        for effect in fx.now.into_iter().chain(fx.after) {
            match effect {
                Effect::Confirm(job) => inputs.push_back(Input::Durable(job)),
                Effect::Send { to, bytes, .. } if to == self.engine.gossip().me() => {
                    inputs.push_back(Input::Frame { from: to, bytes });
                }
                Effect::Start {
                    task, epoch, note, ..
                } => {
                    self.held.push(RecoveredTask {
                        task,
                        epoch,
                        ended: None,
                        note,
                    });
                    inputs.push_back(Input::Task(TaskEvent::Started { task, epoch }));
                }
                Effect::StopTask {
                    task,
                    epoch,
                    outcome,
                } => {
                    self.held.retain(|held| held.task != task);
                    inputs.push_back(Input::Task(TaskEvent::Ended {
                        task,
                        epoch,
                        outcome,
                    }));
                }
                Effect::Reply { reply, .. } => {
                    reply.unwrap();
                }
                _ => {}
            }
        }
        for input in inputs {
            self.feed(input);
        }
    }

    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(due) = self.engine.next_deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            let mut fx = Effects::default();
            self.engine.tick(self.now, &mut fx);
            self.carry_out(fx);
        }
        self.now = until;
    }

    fn submit(&mut self, name: &str, cpu: u32) -> JobId {
        let need = Resources {
            cpu,
            ..Resources::default()
        };
        let spec = JobSpec {
            name: name.into(),
            count: 1,
            attempts: 1,
            command: vec!["sleep".into()],
            need,
            ..JobSpec::default()
        };
        self.feed(Input::Command {
            request: 1,
            command: Command::Submit(Box::new(spec)),
        });
        let job = self.engine.jobs().find(|job| job.spec.name == name);
        job.expect("the job was accepted").id
    }
}

#[test]
fn running_and_pending_tasks_survive_a_change_of_key() {
    let mut before = Machine::start(1, SortedMap::new(), Vec::new(), Time(1_000_000));
    let runs = before.submit("runs", 4_000);
    let waits = before.submit("waits", 4_000);
    before.pass(Duration::from_secs(3));
    assert_eq!(before.held.len(), 1, "one runs, the other waits");
    let epoch = before.held[0].epoch;

    let mut saved = Saved {
        rows: before.rows.into_iter().collect(),
        held: Vec::new(),
    };
    let me = Ed25519::from_seed(&[2; 32]).node();
    let changed = saved.rename(me).unwrap();
    // The returned rows match the state that is loaded.
    let mut rows: SortedMap<_, _> = saved.rows.iter().cloned().collect();
    assert!(changed.len() >= 3);
    for save in changed {
        assert_eq!(
            rows.insert(save.key, save.value.clone().unwrap()),
            save.value
        );
    }
    let mut after = Machine::start(2, rows, before.held, before.now);
    after.pass(Duration::from_secs(30));
    assert_eq!(after.held.len(), 1);
    assert_eq!((after.held[0].task.job, after.held[0].epoch), (runs, epoch));
    after.feed(Input::Command {
        request: 2,
        command: Command::Stop(Target::Job(runs)),
    });
    after.pass(Duration::from_secs(10));
    assert_eq!(after.engine.job(runs).unwrap().counts.stopped, 1);
    assert_eq!(after.held.len(), 1, "the waiting job was placed");
    assert_eq!(after.held[0].task.job, waits);
}

#[test]
fn a_state_summary_has_its_origin_and_job_count() {
    let node = NodeId([7; 32]);
    let origin = Origin {
        node,
        cluster: Some("abc".into()),
    };
    let mut machine = Machine::start(1, SortedMap::new(), Vec::new(), Time(1));
    machine.submit("one", 1);
    let note = origin.save();
    let stock = |rows: &SortedMap<Vec<u8>, Vec<u8>>| {
        let rows = rows.clone().into_iter().collect();
        Saved { rows, held: vec![] }.stock().unwrap()
    };
    let unsigned = stock(&machine.rows);
    assert_eq!(
        (unsigned.origin, unsigned.jobs, unsigned.others),
        (None, 1, 0)
    );
    machine.rows.insert(note.key, note.value.unwrap());
    assert_eq!(stock(&machine.rows).origin, Some(origin));
}
