//! A container with a named volume waits for the node that has its data.

use starling_api::{JobRequest, NodeState, RestartPolicy, TaskState};

use super::running::in_container;
use super::runtime::{Runtime, docker};
use crate::partitions::wires;
use crate::world::{SOON, World, until};

/// A Docker volume that is removed when dropped.
struct Volume(String);

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = docker(&["volume", "rm", "-f", &self.0]);
    }
}

/// Acts like a database: appends to the existing data, and prints the number of starts.
const DATABASE: &str = "echo started >>/data/log; wc -l </data/log; exec sleep 1000";

#[tokio::test]
async fn a_database_keeps_its_data_through_crashes_reboots_and_partitions() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let Some(wires) = wires(3) else { return };
    let mut world = World::on(&wires, 3).await;
    let root = world.root().file_name().unwrap().to_string_lossy();
    let volume = Volume(root.trim_start_matches('.').to_owned());
    let database = JobRequest {
        name: Some("database".to_owned()),
        restart: Some(RestartPolicy::Always),
        volumes: vec![format!("{}:/data", volume.0)],
        ..in_container(&runtime, DATABASE)
    };
    world.client(0).submit(&database).await.unwrap();
    let runs = |job: &starling_api::JobDetail| job.summary.running == 1;
    let placed = world.job_when(0, "database", runs).await;
    let home = placed.tasks[0].node.clone().unwrap();
    let at = usize::from(home.name.as_bytes()[5] - b'0');
    let other = (at + 1) % 3;
    until("all know the volume's home", SOON, async || {
        for from in 0..3 {
            let known = world.client(from).volumes().await.unwrap().items;
            let is_present = known.iter().any(|known| known.node == home);
            is_present
                .then_some(())
                .ok_or_else(|| format!("{known:?}"))?;
        }
        Ok(())
    })
    .await;
    let mut ids = Vec::new();
    for member in 0..3 {
        ids.push(runtime.node(&world, member).await);
    }
    let alone = || {
        for (member, id) in ids.iter().enumerate().filter(|(member, _)| *member != at) {
            assert_eq!(
                Runtime::containers(id),
                [""; 0],
                "a second instance runs on node {member}"
            );
        }
    };
    let found = async |world: &World, starts: usize| {
        until("the task runs with all its data", SOON, async || {
            let running = Runtime::containers(&ids[at]);
            let script = [
                "exec",
                running.last().map_or("", |name| name),
                "wc",
                "-l",
                "/data/log",
            ];
            let output = docker(&script)?;
            output
                .starts_with(&starts.to_string())
                .then_some(())
                .ok_or(output)
        })
        .await;
        let job = world.job_when(other, "database", runs).await;
        assert_eq!(job.tasks[0].node.as_ref(), Some(&home));
        alone();
    };
    found(&world, 1).await;
    let dead = NodeState::Dead;
    // Kill the daemon, then the whole machine, which looks like a reboot to the other nodes.
    for (starts, is_machine) in [(1, false), (2, true)] {
        if is_machine {
            for container in Runtime::containers(&ids[at]) {
                docker(&["kill", &container]).unwrap();
            }
        }
        world.fleet.kill(at, !is_machine);
        world
            .node_when(other, &home.name, SOON, |node| node.state == dead)
            .await;
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        alone();
        world.boot(at).await;
        found(&world, starts).await;
    }
    // The task keeps running while its node is partitioned.
    wires.disconnect(at).unwrap();
    world
        .node_when(other, &home.name, SOON, |node| node.state == dead)
        .await;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    alone();
    wires.reconnect(at).unwrap();
    world.formed(3).await;
    found(&world, 2).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_service_waits_for_the_node_that_has_its_volume() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(3).await;
    let root = world.root().file_name().unwrap().to_string_lossy();
    let volume = Volume(root.trim_start_matches('.').to_owned());
    let name = &volume.0;
    let service = |name: &str, access: &str| JobRequest {
        name: Some(name.to_owned()),
        restart: Some(RestartPolicy::Always),
        volumes: vec![format!("{}:/data{access}", volume.0)],
        ..in_container(&runtime, "sleep 1000")
    };
    let (database, reader) = (service("database", ""), service("reader", ":ro"));
    world.client(0).submit(&database).await.unwrap();
    let runs = |job: &starling_api::JobDetail| job.summary.running == 1;
    let placed = world.job_when(0, "database", runs).await;
    let home = placed.tasks[0].node.clone().unwrap();
    let at = usize::from(home.name.as_bytes()[5] - b'0');
    let (one, other) = ((at + 1) % 3, (at + 2) % 3);
    until("all know the volume's home", SOON, async || {
        for from in [one, other] {
            let known = world.client(from).volumes().await.unwrap().items;
            if known.iter().all(|known| known.node != home) {
                return Err(format!("{known:?}"));
            }
        }
        Ok(())
    })
    .await;
    let listed = world.cli(one, &["volume", "ls"]).await.ok();
    assert!(
        listed.contains(name.as_str()) && listed.contains("available"),
        "{listed}"
    );
    runtime.node(&world, at).await;
    world.keep_address(at).await;
    world.fleet.kill(at, true);
    world
        .node_when(one, &home.name, SOON, |node| node.state == NodeState::Dead)
        .await;
    // Another task that uses the volume also waits, and names the node.
    world.client(one).submit(&reader).await.unwrap();
    let expected = format!(
        "{}, which has its volume {name} and is unreachable",
        home.name
    );
    until("`why` explains the wait", SOON, async || {
        let why = world.cli(other, &["why", "reader.0"]).await.ok();
        why.contains(&expected).then_some(()).ok_or(why)
    })
    .await;
    let there = world.client(other).job("database").await.unwrap();
    assert!(there.tasks.iter().all(|task| task.moves == 0), "{there:?}");
    world.boot(at).await;
    for job in ["database", "reader"] {
        let back = world.job_when(one, job, runs).await;
        let task = &back.tasks[0];
        assert_eq!(
            (task.state, task.node.as_ref()),
            (TaskState::Running, Some(&home))
        );
    }
    let why = world.cli(one, &["why", "reader.0"]).await.ok();
    assert!(
        why.contains(&format!("its volume {name} is on another node")),
        "{why}"
    );
    let refusal = world.cli(other, &["volume", "forget", name]).await.fails(1);
    assert!(refusal.contains("would start empty"), "{refusal}");
    // A forgotten volume is no longer listed.
    world
        .cli(other, &["volume", "forget", name, "--force"])
        .await
        .ok();
    let left = world.client(other).volumes().await.unwrap().items;
    assert_eq!(left, []);
    world.cli(other, &["volume", "forget", name]).await.fails(1);
    runtime.end(world).await;
}
