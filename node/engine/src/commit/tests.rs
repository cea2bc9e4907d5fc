//! Guarantees of group commit with failing, stalled and slow disks.

use proptest::prelude::*;
use starling_sorted::SortedMap;
use starling_wire::{JobId, NodeId};

use super::*;
use crate::effect::{Event, EventKind, Reply};

fn put(key: &str, value: &str) -> Save {
    Save {
        key: key.into(),
        value: Some(value.into()),
        lazy: false,
    }
}

fn reply(request: u64) -> Effect {
    Effect::Reply {
        request,
        reply: Ok(Reply::Done),
    }
}

fn event(detail: String) -> Effect {
    Effect::Event(Event {
        kind: EventKind::JobFinished,
        job: None,
        task: None,
        node: None,
        detail,
    })
}

const MS: Duration = Duration::from_millis(1);

/// The requests that succeeded, and those that failed.
fn answers(settled: &Settled) -> (Vec<u64>, Vec<u64>) {
    let replies = settled.effects.iter().filter_map(|effect| match effect {
        Effect::Reply { request, reply } => Some((*request, reply.is_ok())),
        _ => None,
    });
    let (well, not): (Vec<_>, Vec<_>) = replies.partition(|(_, well)| *well);
    let numbers = |list: Vec<(u64, bool)>| list.into_iter().map(|(n, _)| n).collect();
    (numbers(well), numbers(not))
}

#[test]
fn pending_saves_are_merged_in_order() {
    let mut commit = GroupCommit::default();
    let now = Time::ZERO;
    let _ = commit.save(now, vec![put("a", "1")], vec![reply(1)]);
    let first = commit.next(now).unwrap();
    let saves = vec![put("a", "2"), put("b", "1").lazy(), put("b", "2")];
    let _ = commit.save(now, saves, vec![reply(2)]);
    let _ = commit.save(now, vec![put("a", "3").lazy()], Vec::new());
    assert!(commit.next(now).is_none(), "one at a time");
    let settled = commit.answered(now, first.number, Ok(()));
    assert_eq!(answers(&settled).0, [1]);
    let second = commit.next(now).unwrap();
    let rows = [("a", "3"), ("b", "2")].map(|(k, v)| (k.into(), Some(v.into())));
    assert_eq!(*second.rows, rows);
    // A repeated or unexpected answer has no effect.
    let settled = commit.answered(now, first.number, Ok(()));
    assert!(settled.effects.is_empty());
    assert_eq!(answers(&commit.answered(now, second.number, Ok(()))).0, [2]);
    assert!(commit.is_idle());
}

#[test]
fn lazy_saves_are_batched_and_delay_no_effect() {
    let mut commit = GroupCommit::default();
    let now = Time::ZERO;
    let settled = commit.save(now, vec![put("a", "1").lazy()], vec![reply(1)]);
    assert_eq!(answers(&settled).0, [1]);
    assert!(commit.next(now).is_none());
    assert_eq!(commit.next_deadline(), Some(now + LAZY_DELAY));
    let first = commit.next(now + LAZY_DELAY).unwrap();
    let settled = commit.save(now + LAZY_DELAY, Vec::new(), vec![reply(2)]);
    assert_eq!(answers(&settled).0, [2]);
    let _ = commit.answered(now + LAZY_DELAY, first.number, Ok(()));
    assert!(commit.is_idle() && commit.next_deadline().is_none());
}

#[test]
fn a_failed_write_fails_its_requests_and_is_retried() {
    let mut commit = GroupCommit::default();
    let mut now = Time::ZERO;
    let frame = Effect::Send {
        to: NodeId([1; 32]),
        urgent: true,
        bytes: vec![1],
    };
    let after = vec![
        Effect::Confirm(JobId(7)),
        reply(1),
        event("end".into()),
        frame,
    ];
    let _ = commit.save(now, vec![put("a", "1"), put("b", "1")], after);
    let first = commit.next(now).unwrap();
    let _ = commit.save(now, vec![put("b", "2")], vec![reply(2)]);
    let settled = commit.answered(now, first.number, Err("full".into()));
    assert_eq!(answers(&settled), (vec![], vec![1]));
    assert!(
        matches!(&settled.inputs[..], [Input::NotDurable { job: JobId(7), reason }] if reason == "full")
    );
    assert_eq!(
        commit.failing(),
        None,
        "one refusal may be due to one large save"
    );
    assert!(commit.next(now).is_none(), "not at once");
    now = commit.next_deadline().unwrap();
    let second = commit.next(now).unwrap();
    let rows = [("a", "1"), ("b", "2")].map(|(k, v)| (k.into(), Some(v.into())));
    assert_eq!(*second.rows, rows);
    let settled = commit.answered(now, second.number, Err("full".into()));
    assert_eq!(answers(&settled), (vec![], vec![2]));
    assert_eq!(commit.failing(), Some("full"));
    now = commit.next_deadline().unwrap();
    let third = commit.next(now).unwrap();
    let settled = commit.answered(now, third.number, Ok(()));
    assert!(
        matches!(&settled.effects[..], [Effect::Event(_)]),
        "{settled:?}"
    );
    assert_eq!(commit.failing(), None);
    assert!(commit.is_idle());
}

#[test]
fn a_stalled_disk_is_reported_and_uses_bounded_memory() {
    let mut commit = GroupCommit::default();
    let now = Time::ZERO;
    let _ = commit.save(now, vec![put("a", "1")], vec![reply(0)]);
    let first = commit.next(now).unwrap();
    let mut refused = Vec::new();
    for n in 1..200 {
        let after = vec![event("x".repeat(1 << 20)), reply(n)];
        let settled = commit.save(now, vec![put("a", &n.to_string())], after);
        refused.extend(answers(&settled).1);
        assert!(commit.waiting.cost <= MAX_AFTER, "{}", commit.waiting.cost);
    }
    assert!(refused.len() > 100, "{refused:?}");
    assert!(commit.waiting.bytes < 100 && !commit.is_overfull());
    let late = commit.next_deadline().unwrap();
    assert!(commit.failing().is_none() && commit.next(late).is_none());
    assert!(commit.failing().unwrap().contains("taken more than"));
    assert_eq!(commit.next_deadline(), None);
    let settled = commit.answered(late, first.number, Ok(()));
    assert_eq!(answers(&settled).0, [0]);
    assert_eq!(commit.failing(), None);
    let large = Save {
        value: Some(vec![0; MAX_ROWS]),
        ..put("large", "")
    };
    let _ = commit.save(late, vec![large], Vec::new());
    assert!(commit.is_overfull());
}

#[derive(Clone, Debug)]
enum Step {
    /// Saves as (key, is removal, is lazy), and whether a reply waits for them.
    Save(Vec<(u8, bool, bool)>, bool),
    Pass(u16),
    Written,
    /// The write failed. The flag is set if the rows reached the disk nevertheless.
    Refused(bool),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let saves = prop::collection::vec((0..6u8, any::<bool>(), any::<bool>()), 0..4);
    let step = prop_oneof![
        4 => (saves, any::<bool>()).prop_map(|(saves, after)| Step::Save(saves, after)),
        2 => (0..2_000u16).prop_map(Step::Pass),
        2 => Just(Step::Written),
        1 => any::<bool>().prop_map(Step::Refused),
    ];
    prop::collection::vec(step, 0..80)
}

/// The values saved under a key, oldest first, each with its lazy flag.
type History = Vec<(Option<Vec<u8>>, bool)>;

/// A disk and the history of all saves.
#[derive(Default)]
struct World {
    commit: GroupCommit,
    now: Time,
    given: Option<Transaction>,
    disk: SortedMap<Vec<u8>, Vec<u8>>,
    history: SortedMap<Vec<u8>, History>,
    /// For each request, the position in each key's history that must be durable before the reply.
    asked: SortedMap<u64, SortedMap<Vec<u8>, usize>>,
    count: u64,
}

impl World {
    fn save(&mut self, keys: &[(u8, bool, bool)], waits: bool) {
        let mut saves = Vec::new();
        for (key, remove, lazy) in keys {
            self.count += 1;
            let key = vec![*key];
            let value = (!remove).then(|| self.count.to_be_bytes().to_vec());
            self.history
                .entry(key.clone())
                .or_default()
                .push((value.clone(), *lazy));
            saves.push(Save {
                key,
                value,
                lazy: *lazy,
            });
        }
        let mut after = Vec::new();
        if waits {
            self.count += 1;
            let length = |(key, past): (&Vec<u8>, &History)| {
                let last = past.iter().rposition(|(_, lazy)| !lazy)?;
                Some((key.clone(), last))
            };
            self.asked
                .insert(self.count, self.history.iter().filter_map(length).collect());
            after.push(reply(self.count));
        }
        let settled = self.commit.save(self.now, saves, after);
        self.check(&settled);
        self.take();
    }

    fn take(&mut self) {
        if let Some(given) = self.commit.next(self.now) {
            assert!(self.given.is_none(), "two at a time");
            self.given = Some(given);
        }
    }

    fn answer(&mut self, written: bool, result: Result<(), String>) {
        let Some(given) = self.given.take() else {
            return;
        };
        if written {
            for (key, value) in given.rows.iter().cloned() {
                match value {
                    Some(value) => {
                        let before = self.disk.insert(key, value.clone());
                        assert!(
                            before <= Some(value),
                            "an older value came after a newer one"
                        );
                    }
                    None => {
                        self.disk.remove(&key);
                    }
                }
            }
        }
        let settled = self.commit.answered(self.now, given.number, result);
        self.check(&settled);
        self.take();
    }

    /// After a successful reply, the disk holds the values saved before the request, or newer ones.
    fn check(&mut self, settled: &Settled) {
        let (well, not) = answers(settled);
        for request in not {
            assert!(self.asked.remove(&request).is_some(), "answered twice");
        }
        for request in well {
            let wanted = self.asked.remove(&request).expect("answered once");
            for (key, least) in wanted {
                let there = self.disk.get(&key).cloned();
                let mut since = self.history[&key][least..].iter();
                assert!(
                    since.any(|(value, _)| *value == there),
                    "{key:?} is not on disk"
                );
            }
        }
    }
}

proptest! {
    #[test]
    fn nothing_is_confirmed_that_is_not_on_disk(steps in steps()) {
        let mut world = World::default();
        for step in steps {
            match step {
                Step::Save(keys, waits) => world.save(&keys, waits),
                Step::Pass(ms) => {
                    world.now = world.now + MS * u32::from(ms);
                    world.take();
                }
                Step::Written => world.answer(true, Ok(())),
                Step::Refused(written) => world.answer(written, Err("full".into())),
            }
        }
        // The disk works again.
        for _ in 0..4 {
            world.answer(true, Ok(()));
            world.now = world.commit.next_deadline().unwrap_or(world.now).max(world.now);
            world.take();
        }
        prop_assert!(world.commit.is_idle());
        prop_assert!(world.asked.is_empty(), "{:?} have no answer", world.asked);
        for (key, past) in &world.history {
            let last = past.last().and_then(|(value, _)| value.clone());
            prop_assert_eq!(world.disk.get(key), last.as_ref());
        }
    }
}
