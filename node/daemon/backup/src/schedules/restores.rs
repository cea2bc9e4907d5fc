//! Restores: into the disturbed cluster, where nothing may start on half of the data, and into a new one, which must
//! then have every project whole.

use rand::seq::IndexedRandom as _;
use starling_engine::Command;
use starling_engine::declared::Change;
use starling_sorted::SortedSet;
use starling_wire::NodeId;

use super::backups::{Backup, Repository, content};
use super::cluster::{Cluster, FOLLOWED, Goal, MANUAL, SECOND, version_of, volumes};
use crate::manifest::{Manifest, Volume};
use crate::restores::{ProjectRestore, Restorer};

/// Maximum number of times that a restore waits for a node or a task.
const MAX_WAITS: usize = 20;

fn part_of(manifest: &Manifest, project: &str) -> ProjectRestore {
    let jobs = manifest
        .jobs
        .iter()
        .filter(|job| job.spec.0.project == project);
    ProjectRestore {
        project: project.to_owned(),
        jobs: jobs.cloned().collect(),
        followed: manifest
            .follows
            .get(project)
            .map(|followed| followed.0.clone()),
        ..ProjectRestore::default()
    }
}

fn restorer(cluster: &Cluster, node: NodeId, manifest: &Manifest) -> Restorer {
    let engine = cluster.world.engine(node).unwrap();
    let date = engine.gossip().date_at(cluster.world.now());
    Restorer {
        backup: manifest.id.clone(),
        began: engine.declarations().restore_start(date),
        author: String::new(),
    }
}

fn release(
    cluster: &Cluster,
    node: NodeId,
    restorer: &Restorer,
    part: ProjectRestore,
) -> Vec<Change> {
    restorer.release(cluster.world.engine(node).unwrap().declarations(), part)
}

/// Waits until the node of a restore runs and reaches all others, and these have stopped the project's database.
fn await_stop(cluster: &mut Cluster, node: NodeId, project: &str) {
    let is_stopped = |cluster: &Cluster| {
        let nodes = cluster.world.nodes();
        let is_held = |other: &NodeId| {
            cluster.reach(node, *other).is_some_and(|engine| {
                let table = engine.declarations();
                table
                    .service(&(project.to_owned(), "db".to_owned()))
                    .is_some_and(|service| !table.should_run(service))
            })
        };
        nodes.iter().all(is_held)
            && cluster
                .running(project)
                .iter()
                .all(|(name, _)| *name != "db")
    };
    for _ in 0..MAX_WAITS {
        if is_stopped(cluster) {
            return;
        }
        cluster.repair();
        cluster.pass(10 * SECOND);
    }
    panic!(
        "seed {}: the restore cannot keep the database of {project} stopped",
        cluster.seed
    );
}

/// Returns a project to the last complete backup. The volumes keep their data, whose age the simulator checks itself.
pub(super) fn restore_in_place(cluster: &mut Cluster, repository: &Repository) {
    let project = *[MANUAL[0], FOLLOWED].choose(&mut cluster.rng).unwrap();
    let (Some(backup), Some(node)) = (repository.complete().next_back(), cluster.informed(project))
    else {
        return;
    };
    let part = part_of(&backup.manifest, project);
    let follows = cluster.goals.get(project) == Some(&Goal::Follows);
    if part.jobs.len() < 2 || (project == FOLLOWED && !follows) {
        return;
    }
    let restorer = restorer(cluster, node, &backup.manifest);
    if !cluster.command_on(node, project, restorer.hold(project, &part.jobs[..1])) {
        return;
    }
    await_stop(cluster, node, project);
    for _ in volumes(project) {
        cluster.disturb();
        cluster.pass(4 * SECOND);
        let running = cluster.running(project);
        assert!(
            running.iter().all(|(name, _)| *name != "db"),
            "seed {}: {project} runs during its restore",
            cluster.seed
        );
    }
    await_stop(cluster, node, project);
    let table = cluster.world.engine(node).unwrap().declarations();
    let head = table.last_commit(project).and_then(|revision| {
        revision
            .poll
            .as_ref()?
            .inputs
            .split('/')
            .next()?
            .parse()
            .ok()
    });
    let versions = [0, 1].map(|at| version_of(&part.jobs[at].spec.0));
    let is_stopped = part.jobs[0].is_stopped;
    // The old value of the secret gets a new version.
    cluster.secret += u32::from(follows);
    for change in release(cluster, node, &restorer, part) {
        assert!(
            cluster.command_on(node, project, change),
            "seed {}",
            cluster.seed
        );
    }
    match follows {
        true => cluster.restored = head.map(|head| (head, versions)),
        false => drop(cluster.goals.insert(
            project,
            Goal::Restored {
                versions,
                is_stopped,
            },
        )),
    }
}

fn import(cluster: &mut Cluster, node: NodeId, volume: &Volume) {
    let volumes = &mut cluster.world.machines.get_mut(&node).unwrap().volumes;
    volumes.add(&volume.name, false);
    volumes.disk.get_mut(&volume.name).unwrap().written = Some(content(volume));
    assert!(cluster.ask(node, Command::AdoptImport(volume.name.clone())));
}

/// Restores a complete backup into a new cluster, and compares that with the truth at the start of its run.
pub(super) fn check_whole(seed: u64, backup: &Backup) {
    let (mut cluster, manifest) = (Cluster::new(seed), &backup.manifest);
    let (node, context) = (
        cluster.live()[0],
        format!("seed {seed}, backup {}", manifest.id),
    );
    let restorer = restorer(&cluster, node, manifest);
    for volume in &manifest.volumes {
        import(&mut cluster, node, volume);
    }
    let projects = manifest
        .jobs
        .iter()
        .map(|job| &job.spec.0.project)
        .chain(manifest.follows.keys());
    for project in SortedSet::from_iter(projects) {
        for change in release(&cluster, node, &restorer, part_of(manifest, project)) {
            assert!(cluster.ask(node, Command::Declare(change)), "{context}");
        }
    }
    // Commits since the backup must not replace the restored version.
    cluster.head = u32::MAX;
    let restored = manifest
        .jobs
        .iter()
        .filter(|job| job.spec.0.project == FOLLOWED);
    let restored = Vec::from_iter(restored.map(|job| (&*job.spec.0.name, version_of(&job.spec.0))));
    match restored.is_empty() {
        true => cluster.world.run_for(20 * SECOND),
        false => cluster.pass(20 * SECOND),
    }
    if backup.goals.get(FOLLOWED) == Some(&Goal::Follows) {
        assert_eq!(cluster.running(FOLLOWED), restored, "{context}");
    }
    let table = cluster.world.engine(node).unwrap().declarations();
    for (project, goal) in &backup.goals {
        let running = Vec::from_iter(cluster.running(project).into_iter().map(|(name, _)| name));
        let declared = Vec::from_iter(table.services(Some(project)).map(|service| &service.name.1));
        assert_eq!(
            table.follow(project).is_some(),
            *goal == Goal::Follows,
            "{context}: {project}"
        );
        match goal {
            // The first poll may not have come yet. It would follow the restore.
            Goal::Follows if running.is_empty() => {
                assert!(table.last_commit(project).is_none(), "{context}: {project}");
            }
            Goal::Down => assert_eq!(running, [""; 0], "{context}: {project}"),
            Goal::Stopped(_)
            | Goal::Restored {
                is_stopped: true, ..
            } => {
                assert_eq!(running, ["web"], "{context}: {project}");
                assert_eq!(declared, ["db", "web"], "{context}: {project}");
            }
            _ => assert_eq!(running, ["db", "web"], "{context}: {project}"),
        }
    }
    for (name, written) in &backup.writes {
        let volume = manifest.volumes.iter().find(|volume| volume.name == *name);
        let restored = volume.map(content);
        assert!(
            restored >= Some(*written),
            "{context}: {name} has {restored:?}, not {written:?}"
        );
    }
    for project in backup.goals.keys() {
        for (host, _) in cluster
            .tasks(project)
            .iter()
            .filter(|(_, spec)| spec.name == "db")
        {
            for volume in manifest
                .volumes
                .iter()
                .filter(|it| volumes(project).contains(&it.name))
            {
                let found = cluster.world.machines[host].volumes.found[&volume.name];
                assert_eq!(found, content(volume), "{context}: {}", volume.name);
            }
        }
    }
}
