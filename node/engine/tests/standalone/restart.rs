//! Handling of tasks that the executor holds after a restart, but that are missing from the stored state.

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::SeedableRng;
use starling_engine::{Config, Effect, Effects, Engine, RecoveredTask, Saved};
use starling_gossip::Seed;
use starling_sorted::SortedMap;
use starling_wire::{Ed25519, JobId, NodeId, Outcome, TaskId, Time};

fn effects_of_holding(ended: Option<Outcome>) -> Vec<Effect> {
    let held = RecoveredTask {
        task: TaskId {
            job: JobId(7),
            index: 0,
        },
        epoch: 3,
        ended,
        note: Vec::new(),
    };
    let saved = Saved {
        rows: Vec::new(),
        held: vec![held],
    };
    let signer = Box::new(Ed25519::from_seed(&[1; 32]));
    let rng = ChaCha12Rng::from_seed([2; 32]);
    let mut fx = Effects::default();
    Engine::new(Config::default(), signer, &saved, rng, Time::ZERO, &mut fx).unwrap();
    fx.now
}

#[test]
fn an_unknown_finished_task_is_forgotten() {
    let effects = effects_of_holding(Some(Outcome::Lost));
    // The result is delivered only once, at startup, so waiting for another report would never end.
    let forgets = |effect: &Effect| matches!(effect, Effect::Forget(tasks) if tasks.len() == 1);
    assert!(effects.iter().any(forgets), "{effects:?}");
    let stops = |effect: &Effect| matches!(effect, Effect::StopTask { .. });
    assert!(!effects.iter().any(stops), "{effects:?}");
}

#[test]
fn an_unknown_running_task_is_stopped() {
    let effects = effects_of_holding(None);
    let stops = |effect: &Effect| matches!(effect, Effect::StopTask { epoch: 3, .. });
    assert!(effects.iter().any(stops), "{effects:?}");
}

#[test]
fn an_address_that_is_given_at_each_start_is_saved_once() {
    let seed = |node: u8| Seed {
        node: NodeId([node; 32]),
        addrs: vec![format!("/ip4/10.0.0.{node}/tcp/7070")],
    };
    let config = Config {
        seeds: vec![seed(3), seed(4)],
        ..Config::default()
    };
    let mut rows = SortedMap::new();
    let mut sizes = Vec::new();
    for _ in 0..3 {
        let saved = Saved {
            rows: rows.clone().into_iter().collect(),
            held: Vec::new(),
        };
        let signer = Box::new(Ed25519::from_seed(&[1; 32]));
        let rng = ChaCha12Rng::from_seed([2; 32]);
        let mut fx = Effects::default();
        Engine::new(config.clone(), signer, &saved, rng, Time::ZERO, &mut fx).unwrap();
        for save in fx.saves {
            rows.insert(save.key, save.value.unwrap());
        }
        sizes.push(rows[&b"m/book"[..]].len());
    }
    assert!(sizes.iter().all(|size| *size == sizes[0]), "{sizes:?}");
}
