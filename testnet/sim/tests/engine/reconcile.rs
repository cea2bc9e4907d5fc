//! Reconciliation of duplicate task instances after unreachable nodes return.

use std::time::Duration;

use crate::common::{all_succeeded, finished, starts};
use starling_engine::{EventKind, Job, PartitionRecord};
use starling_placement::Resources;
use starling_sim::sim::{Options, World};
use starling_wire::job::Reconcile;
use starling_wire::{JobId, JobSpec, NodeId, TaskId};

const SECOND: Duration = Duration::from_secs(1);
const POLICIES: [Reconcile; 3] = [
    Reconcile::Replacement,
    Reconcile::Original,
    Reconcile::LongestRunning,
];

fn spec(millis: u32, reconcile: Reconcile) -> JobSpec {
    JobSpec {
        name: "test".into(),
        count: 1,
        command: vec!["sim".into(), millis.to_string(), "0".into()],
        need: Resources {
            cpu: 100,
            ..Resources::default()
        },
        attempts: 3,
        reconcile,
        ..JobSpec::default()
    }
}

/// A world in which a task runs on a node that does not own its job.
struct Scene {
    world: World,
    nodes: Vec<NodeId>,
    owner: NodeId,
    host: NodeId,
    task: TaskId,
}

impl Scene {
    fn new(seed: u64, size: usize, spec: &JobSpec) -> Self {
        let mut world = World::new(seed, Options::new(size));
        assert!(world.run_until(10 * SECOND, World::is_formed));
        let nodes = world.nodes();
        for _ in 0..200 {
            let owner = nodes[0];
            let job = world.submit(owner, spec.clone()).unwrap();
            assert!(world.run_until(5 * SECOND, |w| {
                w.job(owner, job).is_some_and(|job| job.counts.running == 1)
            }));
            let seen = world.job(owner, job).unwrap();
            let host = seen.tasks[0].node.unwrap();
            if !seen.owners.contains(&host) {
                let task = seen.task_id(0);
                return Self {
                    world,
                    nodes,
                    owner,
                    host,
                    task,
                };
            }
        }
        panic!("seed {seed}: every task was placed on an owner");
    }

    fn job(&self) -> &Job {
        self.world.job(self.owner, self.task.job).unwrap()
    }

    /// The nodes on which an instance of the task really runs.
    fn copies(&self) -> Vec<NodeId> {
        let runs = |node: &&NodeId| self.world.machines[node].tasks.contains_key(&self.task);
        self.nodes.iter().filter(runs).copied().collect()
    }

    fn isolate_host(&mut self) {
        let others: Vec<NodeId> = self
            .nodes
            .iter()
            .copied()
            .filter(|n| *n != self.host)
            .collect();
        self.world.cut(&[self.host], &others);
    }

    /// Runs until the task is running on another node.
    fn replaced(&mut self) -> NodeId {
        let (owner, host, id) = (self.owner, self.host, self.task.job);
        let replaced = |w: &World| {
            let job = w.job(owner, id).unwrap();
            job.counts.running == 1 && job.tasks[0].node != Some(host)
        };
        assert!(self.world.run_until(10 * SECOND, replaced));
        self.job().tasks[0].node.unwrap()
    }

    fn ends(&self) -> usize {
        ends(&self.world, self.owner, self.task.job)
    }

    fn cuts(&self) -> Vec<PartitionRecord> {
        self.world
            .engine(self.owner)
            .unwrap()
            .cuts()
            .cloned()
            .collect()
    }
}

fn ends(world: &World, node: NodeId, id: JobId) -> usize {
    let ended = world.events.iter().filter(|(_, at, event)| {
        *at == node && event.job == Some(id) && event.kind == EventKind::TaskEnded
    });
    ended.count()
}

#[test]
fn the_policy_selects_the_survivor_and_duplicate_time_is_recorded() {
    for policy in POLICIES {
        for seed in 0..6 {
            let mut scene = Scene::new(seed, 6, &spec(60_000, policy));
            scene.world.run_for(5 * SECOND);
            scene.isolate_host();
            let replacement = scene.replaced();
            scene.world.run_for(5 * SECOND);
            assert_eq!(scene.copies().len(), 2, "{policy:?}, seed {seed}");
            scene.world.network.heal();
            let met = scene.world.now();
            let one = |world: &World| {
                let runs = |n: &&NodeId| world.machines[n].tasks.contains_key(&scene.task);
                scene.nodes.iter().filter(runs).count() == 1
            };
            assert!(
                scene.world.run_until(20 * SECOND, one),
                "{policy:?}, seed {seed}"
            );
            let healing = scene.world.now().since(met);
            let survivor = match policy {
                Reconcile::Replacement => replacement,
                Reconcile::Original | Reconcile::LongestRunning => scene.host,
            };
            assert_eq!(scene.copies(), [survivor], "{policy:?}, seed {seed}");
            scene.world.run_for(SECOND);
            assert_eq!(scene.job().tasks[0].node, Some(survivor));
            let cuts = scene.cuts();
            let cut = cuts.last().unwrap();
            assert!(cut.away.contains_key(&scene.host) && cut.ended().is_some());
            assert_eq!(
                (cut.replaced, cut.duplicated),
                (1, 1),
                "{policy:?}, seed {seed}"
            );
            let duplicate = &cut.duplicates[0];
            assert_eq!((duplicate.kept, duplicate.policy), (survivor, policy));
            // Both ran for the five seconds, plus the time until one was stopped.
            let (least, most) = (4 * SECOND, 7 * SECOND + healing);
            assert!(
                (least..most).contains(&cut.duplicate),
                "{:?}",
                cut.duplicate
            );
            let (owner, id) = (scene.owner, scene.task.job);
            assert!(
                scene
                    .world
                    .run_until(120 * SECOND, |w| finished(w, owner, id))
            );
            scene.world.run_for(2 * SECOND);
            assert!(all_succeeded(scene.job()));
            assert_eq!(scene.ends(), 1, "{policy:?}, seed {seed}");
            assert_eq!(starts(&scene.world, id), [2]);
            assert_eq!(scene.world.violations(), [] as [String; 0]);
        }
    }
}

#[test]
fn a_successor_records_the_tasks_that_it_reschedules() {
    for seed in 0..10 {
        let mut world = World::new(seed, Options::new(3));
        assert!(world.run_until(10 * SECOND, World::is_formed));
        let nodes = world.nodes();
        let acceptor = nodes[0];
        let many = JobSpec {
            count: 6,
            ..spec(60_000, Reconcile::LongestRunning)
        };
        let all_run = |world: &World, node, id| {
            let job: Option<&Job> = world.job(node, id);
            job.is_some_and(|job| job.actor == node && job.counts.running == 6)
        };
        // Retry if no task is placed on the accepting node.
        let (id, lost) = (0..100)
            .find_map(|_| {
                let id = world.submit(acceptor, many.clone()).unwrap();
                assert!(world.run_until(10 * SECOND, |w| all_run(w, acceptor, id)));
                let job = world.job(acceptor, id).unwrap();
                let here = (0..6).filter(|at| job.tasks[*at as usize].node == Some(acceptor));
                let here: Vec<TaskId> = here.map(|at| job.task_id(at)).collect();
                (!here.is_empty()).then_some((id, here))
            })
            .unwrap();
        let heir = world.job(acceptor, id).unwrap().owners[1];
        world.cut(&[acceptor], &nodes[1..]);
        assert!(
            world.run_until(10 * SECOND, |w| all_run(w, heir, id)),
            "seed {seed}"
        );
        let cut = world.engine(heir).unwrap().cuts().last().unwrap().clone();
        let mut placed: Vec<TaskId> = cut.tasks;
        placed.retain(|task| task.job == id);
        placed.sort_unstable();
        assert_eq!(placed, lost, "seed {seed}");
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn success_on_an_unreachable_host_counts_unless_the_policy_is_replacement() {
    for policy in POLICIES {
        let mut scene = Scene::new(3, 6, &spec(9_000, policy));
        // Run long enough that the original exits during the partition, and is reported well before the replacement
        // exits.
        scene.world.run_for(5 * SECOND);
        scene.isolate_host();
        let replacement = scene.replaced();
        let host = scene.host;
        let task = scene.task;
        let ended = |w: &World| {
            let mut held = w.engine(host).unwrap().held();
            held.any(|held| held.task == task && held.ended.is_some())
        };
        assert!(scene.world.run_until(10 * SECOND, ended));
        scene.world.network.heal();
        let (owner, id) = (scene.owner, scene.task.job);
        assert!(
            scene
                .world
                .run_until(30 * SECOND, |w| finished(w, owner, id))
        );
        scene.world.run_for(2 * SECOND);
        assert!(all_succeeded(scene.job()));
        assert_eq!(scene.ends(), 1);
        let counted = match policy {
            Reconcile::Replacement => replacement,
            _ => host,
        };
        assert_eq!(scene.job().tasks[0].node, Some(counted), "{policy:?}");
        assert_eq!(scene.copies(), [] as [NodeId; 0]);
    }
}

#[test]
fn tasks_are_rescheduled_only_after_replace_after() {
    let patient = JobSpec {
        replace_after_ms: 30_000,
        ..spec(90_000, Reconcile::default())
    };
    // The host returns in time, so nothing is rescheduled.
    let mut scene = Scene::new(1, 6, &patient);
    scene.isolate_host();
    scene.world.run_for(20 * SECOND);
    let since = scene
        .world
        .engine(scene.owner)
        .unwrap()
        .absent_since(&scene.host);
    assert!(since.is_some());
    assert_eq!(scene.copies(), [scene.host]);
    scene.world.network.heal();
    scene.world.run_for(60 * SECOND);
    let since = scene
        .world
        .engine(scene.owner)
        .unwrap()
        .absent_since(&scene.host);
    assert_eq!(since, None);
    assert_eq!(starts(&scene.world, scene.task.job), [1]);

    // The host does not return in time.
    let mut scene = Scene::new(2, 6, &patient);
    scene.isolate_host();
    let cut = scene.world.now();
    let (owner, id) = (scene.owner, scene.task.job);
    let moved = |w: &World| w.job(owner, id).unwrap().tasks[0].moves == 1;
    assert!(scene.world.run_until(60 * SECOND, moved));
    let waited = scene.world.now().since(cut);
    assert!((30 * SECOND..34 * SECOND).contains(&waited), "{waited:?}");
    scene.replaced();

    // Several short outages do not add up.
    let mut scene = Scene::new(3, 6, &patient);
    for _ in 0..3 {
        scene.isolate_host();
        scene.world.run_for(20 * SECOND);
        scene.world.network.heal();
        scene.world.run_for(5 * SECOND);
    }
    assert_eq!(starts(&scene.world, scene.task.job), [1]);
}

#[test]
fn a_new_acting_owner_respects_replace_after() {
    let patient = JobSpec {
        replace_after_ms: 30_000,
        ..spec(90_000, Reconcile::default())
    };
    let mut scene = Scene::new(5, 6, &patient);
    let next = scene.job().owners[1];
    // The host is unreachable and the acting owner is destroyed.
    scene.isolate_host();
    scene.world.lose(scene.owner);
    scene.owner = next;
    scene.world.run_for(20 * SECOND);
    assert_eq!(scene.job().actor, next);
    assert_eq!(scene.copies(), [scene.host]);
    scene.world.network.heal();
    let (id, host) = (scene.task.job, scene.host);
    let found = |w: &World| w.job(next, id).unwrap().tasks[0].node == Some(host);
    assert!(scene.world.run_until(20 * SECOND, found));
    assert!(
        scene
            .world
            .run_until(120 * SECOND, |w| finished(w, next, id))
    );
    assert_eq!(starts(&scene.world, id), [1]);

    let mut scene = Scene::new(6, 6, &patient);
    let next = scene.job().owners[1];
    scene.isolate_host();
    scene.world.lose(scene.owner);
    scene.owner = next;
    scene.world.run_for(60 * SECOND);
    assert_eq!(
        scene.copies().len(),
        2,
        "the task is eventually rescheduled"
    );
}

#[test]
fn a_failed_task_is_retried_on_its_host_and_then_elsewhere() {
    let mut world = World::new(4, Options::new(5));
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let owner = world.nodes()[0];
    let failing = JobSpec {
        restart: starling_wire::Restart::OnFailure,
        attempts: 5,
        command: vec!["sim".into(), "500".into(), "1".into()],
        ..spec(500, Reconcile::default())
    };
    let job = world.submit(owner, failing).unwrap();
    assert!(world.run_until(120 * SECOND, |w| finished(w, owner, job)));
    let id = TaskId { job, index: 0 };
    let places: Vec<NodeId> = world.starts[&id].iter().map(|(_, node)| *node).collect();
    assert_eq!(places.len(), 5);
    assert!(
        places[..3].iter().all(|place| *place == places[0]),
        "{places:?}"
    );
    assert!(
        places[3..].iter().all(|place| *place != places[0]),
        "{places:?}"
    );
}

#[test]
fn the_surviving_instance_has_the_highest_fencing_token() {
    for policy in POLICIES {
        let fenced = JobSpec {
            fence: true,
            ..spec(60_000, policy)
        };
        for seed in 0..4 {
            let mut scene = Scene::new(seed, 6, &fenced);
            let original = scene.job().tasks[0].epoch;
            scene.isolate_host();
            scene.replaced();
            let replaced = scene.job().tasks[0].epoch;
            assert!(replaced > original);
            scene.world.run_for(5 * SECOND);
            scene.world.network.heal();
            scene.world.run_for(10 * SECOND);
            let [kept] = scene.copies()[..] else {
                panic!("{policy:?}, seed {seed}: {:?}", scene.copies());
            };
            let runs = &scene.world.machines[&kept].tasks[&scene.task];
            if kept == scene.host {
                assert!(runs.token > replaced, "{policy:?}, seed {seed}");
            } else {
                assert_eq!((runs.epoch, runs.token), (replaced, 0));
            }
            // A later placement has an even higher epoch.
            scene.isolate_host();
            if kept != scene.host {
                let others: Vec<NodeId> =
                    scene.nodes.iter().copied().filter(|n| *n != kept).collect();
                scene.world.network.heal();
                scene.world.cut(&[kept], &others);
            }
            let (owner, id) = (scene.owner, scene.task.job);
            let moved = |w: &World| {
                let job = w.job(owner, id).unwrap();
                job.counts.running == 1 && job.tasks[0].node != Some(kept)
            };
            let token = scene.world.machines[&kept].tasks[&scene.task].token;
            if kept != owner {
                assert!(
                    scene.world.run_until(10 * SECOND, moved),
                    "{policy:?}, seed {seed}"
                );
                assert!(scene.job().tasks[0].epoch > token.max(replaced));
            }
        }
    }
}

/// Three machines that all own a job. Its task runs on a node other than the accepting one. `needs` chooses one of
/// these two nodes, and the task exits with `code` if it cannot reach that node.
fn with_dependency(
    seed: u64,
    spec: &JobSpec,
    code: &str,
    needs: fn([NodeId; 2]) -> NodeId,
) -> (World, [NodeId; 2], TaskId) {
    let mut world = World::new(seed, Options::new(3));
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    for host in &nodes[1..] {
        let pair = [nodes[0], *host];
        let name = |node: &NodeId| world.machines[node].fixed.name.clone();
        let (place, site) = (name(host), name(&needs(pair)));
        let mut spec = spec.clone();
        spec.constraints = vec![
            format!("name in ({place}, {})", name(&nodes[0]))
                .parse()
                .unwrap(),
        ];
        let words = [site.trim_start_matches('n'), "200", code];
        spec.command.extend(words.map(str::to_owned));
        for _ in 0..50 {
            let job = world.submit(nodes[0], spec.clone()).unwrap();
            let runs = |w: &World| w.job(nodes[0], job).unwrap().counts.running == 1;
            assert!(world.run_until(5 * SECOND, runs));
            if world.job(nodes[0], job).unwrap().tasks[0].node == Some(*host) {
                return (world, pair, TaskId { job, index: 0 });
            }
        }
    }
    panic!("seed {seed}: every task was placed on the accepting node");
}

/// Partitions the host until its task has a second instance and one instance has exited, plus one second.
fn partition_and_heal(world: &mut World, [owner, host]: [NodeId; 2], task: TaskId) {
    let others: Vec<NodeId> = world.nodes().into_iter().filter(|n| *n != host).collect();
    world.cut(&[host], &others);
    let placed = |w: &World| w.starts[&task].len() > 1 && w.ends.contains_key(&task);
    assert!(world.run_until(20 * SECOND, placed));
    world.run_for(SECOND);
    assert!(world.job(owner, task.job).is_some());
    world.network.heal();
    assert!(world.run_until(20 * SECOND, World::is_formed));
}

/// The node on which the task succeeded. All owners must agree.
fn succeeded_on(world: &mut World, task: TaskId) -> Option<NodeId> {
    let all_over = |w: &World| w.nodes().iter().all(|node| finished(w, *node, task.job));
    assert!(world.run_until(120 * SECOND, all_over));
    world.run_for(5 * SECOND);
    let nodes = world.nodes();
    let mut announced = nodes.iter().map(|node| {
        let job = world.job(*node, task.job).unwrap();
        job.tasks[0].node.filter(|_| all_succeeded(job))
    });
    let first = announced.next().unwrap();
    assert!(announced.all(|other| other == first));
    first
}

#[test]
fn a_failure_during_a_partition_does_not_stop_the_healthy_instance() {
    for policy in POLICIES {
        for fence in [false, true] {
            let spec = JobSpec {
                fence,
                ..spec(20_000, policy)
            };
            // First the original instance fails in the partition, then the replacement.
            let (mut world, pair, task) = with_dependency(1, &spec, "1", |[owner, _]| owner);
            partition_and_heal(&mut world, pair, task);
            assert_eq!(succeeded_on(&mut world, task), Some(pair[0]), "{policy:?}");
            let (mut world, pair, task) = with_dependency(1, &spec, "1", |[_, host]| host);
            partition_and_heal(&mut world, pair, task);
            assert_eq!(succeeded_on(&mut world, task), Some(pair[1]), "{policy:?}");
        }
    }
}

#[test]
fn success_on_a_partitioned_owner_counts_unless_the_policy_is_replacement() {
    for policy in POLICIES {
        let (mut world, pair, task) =
            with_dependency(1, &spec(20_000, policy), "0", |[owner, _]| owner);
        partition_and_heal(&mut world, pair, task);
        let counted = match policy {
            Reconcile::Replacement => pair[0],
            _ => pair[1],
        };
        assert_eq!(succeeded_on(&mut world, task), Some(counted), "{policy:?}");
    }
}

#[test]
fn one_instance_survives_when_its_owner_and_its_host_restart_together() {
    for seed in 0..60 {
        let Scene {
            mut world,
            owner,
            host,
            task,
            ..
        } = Scene::new(seed, 5, &spec(u32::MAX, Reconcile::LongestRunning));
        world.run_for(2 * SECOND);
        let instances = |world: &World| {
            let machines = world.machines.iter();
            let all = machines.filter_map(|it| Some((it.node, it.tasks.get(&task)?.epoch)));
            Vec::from_iter(all)
        };
        world.kill(owner, false);
        world.kill(host, false);
        assert!(world.run_until(30 * SECOND, |it| instances(it).len() == 2));
        world.run_for(2 * SECOND);
        let before = instances(&world);
        world.boot(owner);
        world.run_for(Duration::from_millis(seed * seed / 8));
        world.boot(host);
        world.run_for(20 * SECOND);
        let after = instances(&world);
        assert!(
            after.len() == 1 && before.contains(&after[0]),
            "seed {seed}: {before:?}, and then {after:?}"
        );
    }
}
