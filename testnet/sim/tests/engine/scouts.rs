//! Scouts: occupancy updates from group members, and placement through scouts' offers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use starling_engine::{Command, Reply, TaskState};
use starling_placement::{ClassId, Classes, Company, Contention, Origin, Speed};
use starling_sim::sim::{Options, World};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::{JobMessage, Refusal};
use starling_wire::sharing::SharingMessage;
use starling_wire::{JobId, Load, Message, NodeId};

use crate::probing::{LinearContention, placed, spec};

const SECOND: Duration = Duration::from_secs(1);

/// Messages of placement, by sender and receiver.
type Sent = Rc<RefCell<Vec<(NodeId, NodeId, JobMessage)>>>;

fn record(world: &mut World) -> Sent {
    let sent = Sent::default();
    let all = Rc::clone(&sent);
    world.loses = Some(Box::new(move |from, to, message| {
        if let Message::Jobs(message) = message {
            all.borrow_mut().push((from, to, message.clone()));
        }
        false
    }));
    sent
}

/// The nodes with the highest IDs, which are not scouts. A scout needs fewer queries because it knows its own group.
fn non_scouts(world: &World, count: usize) -> Vec<NodeId> {
    let nodes: SortedSet<NodeId> = world.nodes().into_iter().collect();
    nodes.into_iter().rev().take(count).collect()
}

/// The nodes to which `by` sent occupancy updates.
fn notified(sent: &Sent, by: NodeId) -> SortedSet<NodeId> {
    let sent = sent.borrow();
    let notified = sent
        .iter()
        .filter(|(from, _, message)| *from == by && is_occupied(message));
    notified.map(|(_, to, _)| *to).collect()
}

#[test]
fn an_owner_queries_at_most_two_scouts_and_claims_without_probing() {
    let mut world = World::new(1, Options::new(100));
    world.run_for(60 * SECOND);
    assert!(world.is_formed(), "{}", world.views());
    let sent = record(&mut world);
    let owners = non_scouts(&world, 20);
    for owner in &owners {
        placed(&mut world, *owner);
    }
    let sent = sent.borrow();
    let count = |is: fn(&JobMessage) -> bool| sent.iter().filter(|(.., m)| is(m)).count();
    let asked = count(|message| matches!(message, JobMessage::Find { .. }));
    assert!((20..=40).contains(&asked), "{asked} queries");
    assert_eq!(count(|m| matches!(m, JobMessage::Probe { .. })), 0);
    assert!(count(|m| matches!(m, JobMessage::Claim { .. })) <= owners.len());
}

#[test]
fn a_scout_that_is_gone_is_replaced_within_a_second() {
    let mut world = World::new(2, Options::new(12));
    assert!(world.run_until(20 * SECOND, World::is_formed));
    let sent = record(&mut world);
    let owner = *world.nodes().iter().max().unwrap();
    let host = placed(&mut world, owner);
    world.run_for(SECOND / 10);
    let scouts = notified(&sent, host);
    assert!((2..=3).contains(&scouts.len()), "{scouts:?}");
    let gone = *scouts.iter().find(|scout| **scout != owner).unwrap();
    sent.borrow_mut().clear();
    world.kill(gone, true);
    world.run_for(SECOND);
    let next = notified(&sent, host);
    assert_eq!(
        next.difference(&scouts).count(),
        1,
        "{next:?} after {scouts:?}"
    );
}

#[test]
fn a_host_refuses_a_claim_based_on_outdated_load() {
    let mut options = Options::new(3);
    options.config.classes = Some(Arc::new(LinearContention));
    let mut world = World::new(3, options);
    assert!(world.run_until(20 * SECOND, World::is_formed));
    let nodes = world.nodes();
    let host = placed(&mut world, nodes[0]);
    let other = *nodes.iter().find(|node| **node != host).unwrap();
    world.run_for(SECOND);
    let known = world.engine(host).unwrap().gossip().my_load();
    let empty = Load {
        running: 0,
        ..known
    };
    let sent = record(&mut world);
    for (request, load) in [(1, empty), (2, known)] {
        let claim = JobMessage::Claim {
            request,
            job: JobId(request),
            spec: Arc::new(spec()),
            tasks: vec![(0, 1)],
            owners: vec![],
            load: Some(load),
        };
        world.inject(other, host, &Message::Jobs(claim));
        world.run_for(SECOND / 10);
    }
    let sent = sent.borrow();
    let refused = |asked: u64| {
        sent.iter().find_map(|(_, _, message)| match message {
            JobMessage::Claimed {
                request, refused, ..
            } if *request == asked => Some(refused.clone()),
            _ => None,
        })
    };
    assert_eq!(refused(1), Some(vec![(0, 1, Refusal::Changed)]));
    assert_eq!(refused(2), Some(vec![]));
}

#[test]
fn an_owner_claims_nodes_outside_its_view() {
    // The count of a single seed varies too much with unrelated changes to the messages.
    let unknown = [4, 5, 7].map(claims_outside_the_view);
    assert!(
        unknown.iter().sum::<usize>() >= 30,
        "{unknown:?} of 30 each"
    );
}

/// The number of owners, out of 30, that place a task on a node that was not in their view.
fn claims_outside_the_view(seed: u64) -> usize {
    // Views take minutes to fill. Until then they are samples, as they always are in a larger cluster.
    let mut options = Options::new(600);
    options.acquaintances = 8;
    let mut world = World::new(seed, options);
    world.run_for(20 * SECOND);
    let sent = record(&mut world);
    let mut unknown = 0;
    for owner in non_scouts(&world, 30) {
        let known: SortedSet<NodeId> = world.engine(owner).unwrap().gossip().live().collect();
        assert!((65..300).contains(&known.len()), "{}", known.len());
        unknown += usize::from(!known.contains(&placed(&mut world, owner)));
    }
    let sent = sent.borrow();
    let is_probe = |(.., message): &(_, _, _)| matches!(message, JobMessage::Probe { .. });
    assert!(!sent.iter().any(is_probe));
    unknown
}

#[test]
fn a_task_records_the_offers_and_refusals_of_its_placement() {
    let mut options = Options::new(8);
    options.config.classes = Some(Arc::new(LinearContention));
    let mut world = World::new(5, options);
    assert!(world.run_until(20 * SECOND, World::is_formed));
    let sent = record(&mut world);
    // Owners that query at the same time choose the same nodes.
    let owners = non_scouts(&world, 5).into_iter().cycle().take(8);
    let requests: Vec<_> = owners
        .map(|owner| {
            (
                owner,
                world.command(owner, Command::Submit(Box::new(spec()))),
            )
        })
        .collect();
    world.run_for(SECOND);
    let sent = sent.borrow();
    let mut refusals = 0;
    for (owner, request) in requests {
        let Ok(Reply::Submitted { job: id, .. }) = world.replies[&request] else {
            panic!("not acknowledged")
        };
        let log = world.job(owner, id).unwrap().tasks[0]
            .search
            .clone()
            .unwrap();
        let [offer] = log.offers() else {
            panic!("{log:?}")
        };
        assert!(sent.iter().any(|(from, to, message)| {
            let JobMessage::Places { items, .. } = message else {
                return false;
            };
            (*from, *to) == (offer.scout, owner)
                && items.iter().map(|place| &place.node).eq(&offer.best)
        }));
        let refused = sent.iter().filter_map(|(from, _, message)| match message {
            JobMessage::Claimed { job, refused, .. } if *job == id && !refused.is_empty() => {
                Some(*from)
            }
            _ => None,
        });
        for host in refused {
            assert!(
                log.refusals().contains(&(host, Refusal::Changed)),
                "{log:?}"
            );
            refusals += 1;
        }
    }
    assert!(refusals > 0);
}

#[test]
fn members_leave_an_overfull_scout_group() {
    let mut options = Options::new(1_200);
    options.acquaintances = 8;
    let mut world = World::new(6, options);
    let sent = record(&mut world);
    world.run_for(20 * SECOND);
    let mut groups = SortedMap::<NodeId, SortedSet<NodeId>>::new();
    for (from, to, message) in sent.borrow().iter() {
        match message {
            message if is_occupied(message) => groups.entry(*to).or_default().insert(*from),
            JobMessage::LeaveGroup => groups.entry(*to).or_default().remove(from),
            _ => false,
        };
    }
    // A group holds at most 192 members. A few responses may be in flight.
    let largest = groups.values().map(SortedSet::len).max().unwrap();
    assert!((160..=200).contains(&largest), "{largest}");
    let mut scouts = SortedMap::<NodeId, usize>::new();
    for member in groups.values().flatten() {
        *scouts.entry(*member).or_default() += 1;
    }
    assert!(scouts.len() >= 1_188, "{} have a scout", scouts.len());
    // A scout that was not notified of a member's departure would keep offering its stale state.
    assert_eq!(scouts.values().max(), Some(&3));
}

#[test]
fn scouts_are_notified_immediately_when_freed_capacity_is_reused() {
    let mut options = Options::new(100);
    options.acquaintances = 8;
    let mut world = World::new(7, options);
    world.run_for(30 * SECOND);
    let owner = non_scouts(&world, 1)[0];
    let host = placed(&mut world, owner);
    world.run_for(SECOND);
    let sent = record(&mut world);
    let held = world.engine(host).unwrap().held().next().unwrap();
    let halt = JobMessage::Halt(vec![(held.task, held.epoch)]);
    world.inject(owner, host, &Message::Jobs(halt));
    assert!(world.run_until(SECOND, |_| !notified(&sent, host).is_empty()));
    let scouts = notified(&sent, host);
    sent.borrow_mut().clear();
    let claim = JobMessage::Claim {
        request: 1,
        job: JobId(1),
        spec: Arc::new(spec()),
        tasks: vec![(0, 1)],
        owners: vec![],
        load: None,
    };
    world.inject(owner, host, &Message::Jobs(claim));
    // Other changes wait for 10 ms.
    world.run_for(Duration::from_millis(2));
    assert_eq!(notified(&sent, host), scouts);
}

/// A contention model with the same slowdown and harm on every node.
#[derive(Debug)]
struct UniformContention {
    slowdown: f64,
    harm: f64,
}

impl Classes for UniformContention {
    fn speed(&self, _: ClassId, _: &str) -> Option<Speed> {
        None
    }

    fn contention(&self, _: ClassId, _: &str, _: &Company) -> Option<Contention> {
        Some(Contention {
            slowdown: self.slowdown,
            harm: self.harm,
            deviation: 0.0,
            origin: Origin::Own,
            shares_cpu: false,
        })
    }

    fn platform(&self, _: &str) -> f64 {
        1.0
    }

    fn disturbs(&self) -> bool {
        true
    }
}

/// A cluster of several groups whose views are still filling.
fn forming(slowdown: f64, harm: f64) -> World {
    let mut options = Options::new(160);
    options.acquaintances = 8;
    options.config.classes = Some(Arc::new(UniformContention { slowdown, harm }));
    let mut world = World::new(8, options);
    world.run_for(25 * SECOND);
    world
}

/// Runs a task. Returns how many different scouts were asked for it, and how many answered.
fn asked_and_answered(world: &mut World, owner: NodeId) -> (usize, usize) {
    let job = world.submit(owner, spec()).unwrap();
    let runs = |world: &World| world.job(owner, job).unwrap().tasks[0].state == TaskState::Running;
    assert!(world.run_until(SECOND, runs));
    let task = &world.job(owner, job).unwrap().tasks[0];
    let offers = task.search.as_ref().unwrap().offers();
    let scouts: SortedSet<NodeId> = offers.iter().map(|offer| offer.scout).collect();
    let answered = offers.iter().filter(|offer| offer.places.is_some());
    (scouts.len(), answered.count())
}

#[test]
fn a_third_scout_is_queried_only_if_two_make_poor_offers() {
    for (slowdown, harm, scouts) in [(1.05, 0.0, 2), (1.5, 0.0, 3), (1.05, 0.08, 3)] {
        let mut world = forming(slowdown, harm);
        for owner in non_scouts(&world, 5) {
            let asked = asked_and_answered(&mut world, owner);
            assert_eq!(asked, (scouts, scouts), "{slowdown}, {harm}");
        }
    }
}

#[test]
fn an_owner_whose_view_has_all_members_asks_no_third_scout() {
    let mut world = forming(1.5, 0.0);
    let owner = non_scouts(&world, 1)[0];
    let has_all = |world: &World| world.engine(owner).unwrap().gossip().is_complete();
    assert!(world.run_until(300 * SECOND, has_all));
    assert_eq!(asked_and_answered(&mut world, owner), (2, 2));
}

#[test]
fn the_first_offers_are_used_if_the_third_scout_is_silent() {
    let mut world = forming(1.5, 0.0);
    let owner = non_scouts(&world, 1)[0];
    let questions = Cell::new(0);
    world.loses = Some(Box::new(move |_, _, message| match message {
        Message::Jobs(JobMessage::Find { .. }) => questions.replace(questions.get() + 1) == 2,
        Message::Jobs(JobMessage::Probe { .. }) => panic!("the offers were dropped"),
        _ => false,
    }));
    assert_eq!(asked_and_answered(&mut world, owner), (3, 2));
}

fn is_occupied(message: &JobMessage) -> bool {
    match message {
        JobMessage::Sharing(message) => matches!(**message, SharingMessage::Occupied(..)),
        _ => matches!(message, JobMessage::Occupied(_)),
    }
}
