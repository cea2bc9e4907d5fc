//! Join tokens, expulsion, workers and the recovery key.

use std::fs;
use std::path::Path;

use starling_api::{Admission, JobDetail, JobRequest, MemberRole, MemberView, NodeState};

use crate::partitions::wires;
use crate::services::{address_via, ask, echo, service};
use crate::world::{SOON, World, finish, program, starling, start, temp_dir, until, until_true};

/// Issues a token on a member.
async fn token(world: &World, at: usize, flags: &[&str]) -> String {
    let args = [&["token"], flags].concat();
    world.cli(at, &args).await.ok().trim().to_owned()
}

/// Adds a node with a token from a member, and waits until `count` nodes see each other.
pub(crate) async fn add(world: &mut World, at: usize, flags: &[&str], count: usize) {
    let token = token(world, at, flags).await;
    world.fleet.add_with_token(token).await.unwrap();
    world.formed(count).await;
}

/// The error of a new daemon that tries to join with a token.
pub(crate) async fn refusal(token: &str) -> String {
    let dir = temp_dir();
    let mut up = starling(&["up", "--no-mdns", "--no-containers", "--join", token]);
    up.args(["--listen", "/ip4/127.0.0.1/tcp/0", "--data-dir"]);
    finish(start(up.arg(dir.path()))).await.fails(1)
}

/// Waits until a member's log has this entry for a node.
pub(crate) async fn member_when(
    world: &World,
    at: usize,
    name: &str,
    condition: impl Fn(&MemberView) -> bool,
) {
    until(&format!("{name} meets the condition"), SOON, async || {
        let members = world.client(at).trust().await.unwrap().members;
        let found = members
            .iter()
            .any(|it| it.node.name == name && condition(it));
        found.then_some(()).ok_or_else(|| format!("{members:?}"))
    })
    .await;
}

async fn sees_expelled(world: &World, at: usize, name: &str) {
    member_when(world, at, name, |it| it.admission == Admission::Expelled).await;
}

async fn sees_alive(world: &World, at: usize, count: usize) {
    until("the member sees that many nodes", SOON, async || {
        let alive = world.member(at).alive().await.unwrap();
        (alive == count)
            .then_some(())
            .ok_or_else(|| alive.to_string())
    })
    .await;
}

/// Asserts that a node has been refused by the others, and can neither see nor stop a job that node 0 accepts now.
async fn assert_gets_nothing(world: &World, at: usize) {
    sees_alive(world, at, 1).await;
    let job = world.submit(0, &["--", "sleep", "1000"]).await;
    world.job_when(0, &job, |it| it.summary.running == 1).await;
    for command in ["inspect", "logs", "stop"] {
        world.cli(at, &[command, &job]).await.fails(1);
    }
    let state = world.state_of(0, &world.member(at).name).await;
    assert_ne!(state, Some(NodeState::Alive));
    assert_eq!(world.client(0).job(&job).await.unwrap().summary.running, 1);
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test]
async fn tokens_are_listed_with_their_state_and_a_revoked_one_is_replaced() {
    let mut world = World::of(1).await;
    let plain = token(&world, 0, &[]).await;
    assert_eq!(token(&world, 0, &[]).await, plain);
    let once = token(&world, 0, &["--uses", "1", "--for", "1h"]).await;
    token(&world, 0, &["--for", "1ms"]).await;
    world.fleet.add_with_token(once).await.unwrap();
    world.formed(2).await;
    let valid = world.cli(0, &["token", "ls", "--json"]).await.json();
    assert_eq!(valid["items"].as_array().unwrap().len(), 1, "{valid}");
    let id = valid["items"][0]["id"].as_str().unwrap();
    world.cli(1, &["token", "revoke", id]).await.ok();
    until("the issuer knows of the revocation", SOON, async || {
        let all = world.cli(0, &["token", "ls", "--all"]).await.ok();
        let states = ["revoked", "used", "expired"];
        states
            .iter()
            .all(|it| all.contains(it))
            .then_some(())
            .ok_or(all)
    })
    .await;
    assert_ne!(token(&world, 0, &[]).await, plain);
    add(&mut world, 0, &[], 3).await;
    world.end().await;
}

#[tokio::test]
async fn an_expelled_node_its_tokens_and_a_copy_of_its_data_get_nothing() {
    let mut world = World::of(3).await;
    let (joined_with, issued) = (token(&world, 0, &[]).await, token(&world, 2, &[]).await);
    world.has_address_book(2).await;
    let (dir, copy) = (world.member(2).dir.clone(), world.root().join("copy"));
    world.fleet.kill(2, false);
    program("cp", &["-a", text(&dir), text(&copy)]).await.ok();
    world.boot(2).await;
    world.formed(3).await;

    let error = world.cli(2, &["expel", "node-2"]).await.fails(1);
    assert!(error.contains("another admin"), "{error}");
    let expelled = world.cli(0, &["expel", "node-2", "--json"]).await.json();
    assert_eq!(
        expelled["tokens"].as_array().unwrap().len(),
        2,
        "{expelled}"
    );
    sees_expelled(&world, 1, "node-2").await;
    assert_gets_nothing(&world, 2).await;
    for token in [joined_with, issued] {
        let error = refusal(&token).await;
        assert!(error.contains("revoked"), "{error}");
    }

    world.fleet.kill(2, false);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&copy, &dir).unwrap();
    world.boot(2).await;
    until("the copy is refused", SOON, async || {
        let log = world.member(2).log();
        log.contains("was expelled").then_some(()).ok_or(log)
    })
    .await;
    assert_gets_nothing(&world, 2).await;
    world.end().await;
}

#[tokio::test]
#[ignore = "takes a minute"]
async fn an_expulsion_during_a_partition_also_excludes_the_nodes_that_the_expelled_one_admitted() {
    let Some(wires) = wires(6) else { return };
    let mut world = World::on(&wires, 5).await;
    for at in 2..6 {
        wires.partition(at).unwrap();
    }
    tokio::join!(sees_alive(&world, 0, 2), sees_alive(&world, 4, 3));
    world.cli(0, &["expel", "node-4"]).await.ok();
    // The other side has not heard of it.
    let token = token(&world, 4, &[]).await;
    world.fleet.add_with_token(token).await.unwrap();
    member_when(&world, 2, "node-5", |it| it.role.is_some()).await;
    for at in 2..6 {
        wires.reconnect(at).unwrap();
    }
    for at in 0..4 {
        sees_expelled(&world, at, "node-4").await;
        member_when(&world, at, "node-5", |it| {
            it.admission == Admission::Suspended
        })
        .await;
        sees_alive(&world, at, 4).await;
    }
    assert_gets_nothing(&world, 4).await;
    let warning = world.cli(3, &["nodes"]).await.err;
    assert!(warning.contains("node-5 is suspended"), "{warning}");
    world.cli(3, &["trust", "confirm", "node-5"]).await.ok();
    sees_alive(&world, 0, 5).await;
    world.end().await;
}

#[tokio::test]
async fn the_loss_of_the_founder_changes_nothing() {
    let mut world = World::of(3).await;
    let job = world.client(0).submit(&service("db", 1)).await.unwrap().job;
    world.job_when(0, &job, |it| it.copies == 3).await;
    world.fleet.kill(0, false);
    fs::remove_dir_all(&world.member(0).dir).unwrap();
    world.cli(1, &["expel", "node-0"]).await.ok();
    sees_expelled(&world, 2, "node-0").await;
    add(&mut world, 2, &["--for", "1h"], 3).await;
    let is_served = |it: &JobDetail| it.summary.running == 2 && it.copies == 3;
    until("the job has a new acting owner", SOON, async || {
        let scaled = world.cli(3, &["scale", "db", "2"]).await;
        (scaled.code == 0).then_some(()).ok_or(scaled.err)
    })
    .await;
    world.job_when(3, "db", is_served).await;
    world.end().await;
}

#[tokio::test]
async fn the_recovery_key_promotes_a_worker_and_expels_the_last_admin() {
    let mut world = World::of(1).await;
    add(&mut world, 0, &["--role", "worker"], 2).await;
    let nodes = world.cli(0, &["nodes"]).await;
    assert!(nodes.err.contains("recovery-key"), "{nodes:?}");
    assert!(nodes.out.contains("worker") && !nodes.out.contains("recovery"));
    let demote = ["trust", "grant", "node-0", "--role", "worker"];
    let error = world.cli(0, &demote).await.fails(1);
    assert!(error.contains("only admin"), "{error}");
    let file = world.root().join("key");
    let key = world.cli(0, &["recovery-key"]).await.ok();
    world.cli(0, &["recovery-key"]).await.fails(1);
    until("the worker knows the key", SOON, async || {
        let nodes = world.cli(1, &["nodes"]).await;
        nodes.err.is_empty().then_some(()).ok_or(nodes.err)
    })
    .await;
    world.fleet.kill(0, false);

    let promote = ["trust", "grant", "node-1", "--role", "admin"];
    world.cli(1, &promote).await.fails(1);
    let with_key = ["--recovery-key", text(&file)];
    let promote = [&promote[..], &with_key].concat();
    fs::write(&file, format!("starling-recovery-{}", "a".repeat(52))).unwrap();
    let error = world.cli(1, &promote).await.fails(1);
    assert!(error.contains("not the cluster's recovery key"), "{error}");
    fs::write(&file, key).unwrap();
    let expel = [&["expel", "node-0"], &with_key[..]].concat();
    let expelled = world.cli(1, &expel).await;
    assert!(expelled.err.contains("has no admin"), "{expelled:?}");
    world.cli(1, &promote).await.ok();
    world.cli(1, &["run", "--wait", "--", "true"]).await.ok();
    add(&mut world, 1, &[], 2).await;
    world.end().await;
}

#[tokio::test]
async fn a_worker_runs_tasks_with_files_volumes_and_services() {
    let mut world = World::of(1).await;
    add(&mut world, 0, &["--role", "worker"], 2).await;
    let (input, into) = (world.root().join("input"), world.root().join("out"));
    fs::write(&input, "kept\n").unwrap();
    let run = async |node: &str, flags: &[&str], script: &str| {
        let on = ["run", "--wait", "--volume=db", "--constraint", node];
        let args = [&on, flags, &["--", "sh", "-c", script]].concat();
        world.cli(0, &args).await.ok()
    };
    let flags = [
        "--file",
        text(&input),
        "--collect=*.out",
        "--merge",
        "--into",
        text(&into),
    ];
    run(
        "name!=node-0",
        &flags,
        "tee $STARLING_VOLUME_DB/text <input >a.out",
    )
    .await;
    assert_eq!(fs::read_to_string(into.join("a.out")).unwrap(), "kept\n");
    for (to, other) in [("node-0", "name!=node-1"), ("node-1", "name!=node-0")] {
        world
            .cli(0, &["volume", "copy", "db", to, "--move"])
            .await
            .ok();
        assert_eq!(
            run(other, &[], "cat $STARLING_VOLUME_DB/text").await,
            "kept\n"
        );
    }
    for (host, client) in [(0, 1), (1, 0)] {
        let name = format!("echo{host}");
        let job = JobRequest {
            constraints: vec![format!("name=node-{host}")],
            ..service(&name, echo().await)
        };
        world.client(0).submit(&job).await.unwrap();
        let at = address_via(&world, 0, client, &name).await;
        assert_eq!(ask(at, "hello").await.unwrap(), "hello");
    }
    world.end().await;
}

#[tokio::test]
async fn a_worker_is_refused_changes_and_the_data_of_other_nodes() {
    let mut world = World::with(3, &["--label", "chaos=yes"]).await;
    let demote = ["trust", "grant", "node-3", "--role", "worker"];
    let script = "echo confidential; exec sleep 1000";
    let job = [
        "--name=db",
        "--env=PASSWORD=confidential",
        "--constraint=name=node-0",
    ];
    let job = world
        .submit(0, &[&job[..], &["--", "sh", "-c", script]].concat())
        .await;
    let is_settled = |it: &JobDetail| it.summary.running == 1 && it.copies == 3;
    world.job_when(0, &job, is_settled).await;
    // This node joins later, so that it is not an owner.
    add(&mut world, 0, &[], 4).await;

    // The task's host ends a session that the node opened as an admin.
    let began = world.root().join("began");
    let script = format!("touch {}; exec sleep 1000 # confidential", text(&began));
    let session = world.spawn(3, &["exec", "db", "--", "sh", "-c", &script]);
    until_true("the session has begun", SOON, || began.exists()).await;
    world.cli(0, &demote).await.ok();
    assert_ne!(finish(session).await.code, 0);
    for at in 0..4 {
        member_when(&world, at, "node-3", |it| {
            it.role == Some(MemberRole::Worker)
        })
        .await;
    }
    for line in [
        "run -- true",
        "stop db",
        "scale db 2",
        "exec db -- true",
        "logs db",
        "drain node-0",
        "chaos cut node-0 --for 1s",
        "token",
        "expel node-0",
        "trust grant node-3 --role admin",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let error = world.cli(3, &args).await.fails(1);
        let is_refused = error.contains("a worker node") || error.contains("not an admin node");
        assert!(is_refused, "{line}: {error}");
    }
    for args in [&["inspect", "db", "--json"][..], &["events"]] {
        assert!(world.cli(0, args).await.ok().contains("confidential"));
        let output = world.cli(3, args).await.ok();
        assert!(
            output.contains("db") && !output.contains("confidential"),
            "{output}"
        );
    }
    world.end().await;
}
