//! Gangs. The simulator checks in every run that no member starts before all are locked.

use std::cell::Cell;
use std::rc::Rc;

use starling_engine::JobState;
use starling_sorted::SortedSet;
use starling_wire::Message;

use super::*;
use crate::common::{all_succeeded, finished};

fn gang(name: &str, count: u32, cpu: u32, length: Duration) -> JobSpec {
    with(batch(name, count, cpu, length), |it| it.gang = true)
}

/// Whether all `count` members of a gang run, in one attempt.
fn is_whole(world: &World, job: JobId, count: usize) -> bool {
    let tasks = world.machines.iter().flat_map(|machine| &machine.tasks);
    let epochs: Vec<_> = tasks
        .filter(|(task, runs)| task.job == job && runs.ended.is_none())
        .map(|(_, runs)| runs.epoch)
        .collect();
    epochs.len() == count && epochs.iter().all(|epoch| *epoch == epochs[0])
}

#[test]
fn gangs_that_each_need_most_of_the_cluster_run_one_after_another() {
    for (seed, size) in [(0, 1), (1, 4), (2, 4), (3, 20)] {
        let (mut world, nodes) = cluster(seed, size, 0);
        let count = 3 * size as u32;
        for node in nodes.iter().cycle().take(3) {
            world.command(
                *node,
                Command::Submit(Box::new(gang("mpi", count, 1_000, 10 * SECOND))),
            );
        }
        world.run_for(35 * SECOND);
        let jobs: SortedSet<JobId> = world.starts.keys().map(|task| task.job).collect();
        assert_eq!(jobs.len(), 3);
        for job in jobs {
            let starts = world
                .starts
                .iter()
                .filter(|(task, _)| task.job == job)
                .flat_map(|(_, starts)| starts);
            let times: Vec<_> = starts.map(|(at, _)| *at).collect();
            assert_eq!(times.len(), count as usize);
            assert!(
                times
                    .iter()
                    .max()
                    .unwrap()
                    .since(*times.iter().min().unwrap())
                    < SECOND / 10
            );
        }
    }
}

#[test]
fn single_tasks_borrow_the_capacity_that_a_gang_holds_until_it_starts() {
    let (mut world, nodes) = cluster(0, 3, 0);
    start(&mut world, nodes[0], batch("slow", 1, 1_000, 40 * SECOND));
    let mpi = world.submit(nodes[1], gang("mpi", 3, 4_000, HOUR)).unwrap();
    world.run_for(3 * SECOND);
    assert!(waits(&world, nodes[1], mpi).contains("2 of 3 members"));
    let borrowers = start(&mut world, nodes[2], batch("borrower", 11, 1_000, HOUR));
    assert!(preemptions(&world).is_empty());
    await_running(&mut world, mpi, 3, 40 * SECOND);
    assert!(hosts(&world, borrowers).is_empty());
    assert_eq!(preemptions(&world), ["preempted by the gang mpi"; 11]);
}

#[test]
fn a_gang_restarts_as_a_whole_when_a_member_is_lost_or_preempted() {
    let (mut world, nodes) = cluster(0, 4, 0);
    let mpi = start(&mut world, nodes[0], gang("mpi", 3, 4_000, HOUR));
    let starts = |world: &World| crate::common::starts(world, mpi);
    world.unplug(
        hosts(&world, mpi)
            .into_iter()
            .find(|node| *node != nodes[0])
            .unwrap(),
    );
    assert!(world.run_until(15 * SECOND, |world| starts(world) == [2; 3]
        && is_whole(world, mpi, 3)));
    let urgent = with(batch("urgent", 1, 1_000, 5 * SECOND), |it| {
        it.priority = Some(starling_placement::Priority::System)
    });
    start(&mut world, nodes[0], urgent);
    await_running(&mut world, mpi, 0, SECOND);
    assert!(world.run_until(15 * SECOND, |world| starts(world) == [3; 3]
        && is_whole(world, mpi, 3)));
    assert!(
        world
            .job(nodes[0], mpi)
            .unwrap()
            .tasks
            .iter()
            .all(|task| task.attempts == 0)
    );
}

#[test]
fn a_member_that_fails_for_good_stops_the_others() {
    let (mut world, nodes) = cluster(0, 2, 0);
    let mut spec = gang("mpi", 2, 4_000, HOUR);
    // Fails as soon as it cannot reach the first machine.
    spec.command = ["sim", "3600000", "0", "0", "100", "9"]
        .map(String::from)
        .into();
    let mpi = start(&mut world, nodes[0], spec);
    world.cut(&nodes[..1], &nodes[1..]);
    world.run_for(SECOND / 5);
    world.heal();
    assert!(world.run_until(10 * SECOND, |world| finished(world, nodes[0], mpi)));
    let job = world.job(nodes[0], mpi).unwrap();
    assert_eq!(
        (job.state, job.counts.failed, job.counts.stopped),
        (JobState::Finished, 1, 1)
    );
}

#[test]
fn a_gang_that_cannot_gather_blocks_no_other() {
    let (mut world, nodes) = cluster(0, 2, 0);
    start(&mut world, nodes[0], service("web", 1, 1_000));
    let stuck = world
        .submit(nodes[0], gang("stuck", 8, 1_000, HOUR))
        .unwrap();
    world.run_for(5 * SECOND);
    assert!(waits(&world, nodes[0], stuck).contains("7 of 8 members"));
    start(&mut world, nodes[1], gang("small", 7, 1_000, HOUR));
}

#[test]
fn a_gang_that_can_never_start_is_refused() {
    let (mut world, nodes) = cluster(0, 2, 0);
    set_project(&mut world, nodes[0], "lab", None, Some(3_000));
    for (spec, reason) in [
        (
            gang("mpi", 3, 3_000, HOUR),
            "the gang has 3 members, but the cluster can run at most 2",
        ),
        (
            with(gang("mpi", 3, 1, HOUR), |it| it.apart = vec!["mpi".into()]),
            "at most 2",
        ),
        (
            gang("lab/mpi", 4, 1_000, HOUR),
            "the gang requests cpu=4, but the quota of project lab is cpu=3",
        ),
    ] {
        let error = world.submit(nodes[0], spec).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// Two gangs compete. Each job message in turn is lost, and then is followed by the crash of each node.
#[test]
fn lock_and_claim_survive_a_fault_at_any_message() {
    for victim in [None, Some(0), Some(1), Some(2)] {
        for nth in 0.. {
            let (mut world, nodes) = cluster(0, 3, 0);
            let sent = Rc::new(Cell::new(0));
            let counter = Rc::clone(&sent);
            world.loses = Some(Box::new(move |_, _, message| {
                matches!(message, Message::Jobs(_)) && counter.replace(counter.get() + 1) == nth
            }));
            let requests = [0, 1].map(|at| {
                world.command(
                    nodes[at],
                    Command::Submit(Box::new(gang("mpi", 2, 3_000, SECOND))),
                )
            });
            if !world.run_until(3 * SECOND, |_| sent.get() > nth) {
                assert!(nth > 40, "only {nth} messages");
                break;
            }
            if let Some(at) = victim {
                world.kill(nodes[at], true);
                world.boot(nodes[at]);
            }
            world.run_for(40 * SECOND);
            for (request, node) in requests.iter().zip(&nodes) {
                if let Some(Ok(starling_engine::Reply::Submitted { job, .. })) =
                    world.replies.get(request)
                {
                    assert!(
                        all_succeeded(world.job(*node, *job).unwrap()),
                        "message {nth}, crash of {victim:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn an_owner_keeps_its_links_to_all_hosts_of_a_gang_beyond_the_link_limit() {
    let mut options = Options::new(60);
    options.config.gossip.link_limit = 12;
    let (mut world, nodes) = cluster_with(0, options, 0);
    start(&mut world, nodes[1], batch("slow", 1, 1_000, 20 * SECOND));
    let mpi = world
        .submit(nodes[0], gang("mpi", 60, 4_000, HOUR))
        .unwrap();
    world.run_for(10 * SECOND);
    let gossip = world.engine(nodes[0]).unwrap().gossip();
    assert!(nodes[1..].iter().all(|node| gossip.is_linked(node)));
    await_running(&mut world, mpi, 60, 12 * SECOND);
}
