//! Admission to a cluster, and the errors that refused nodes report.

use std::fs;
use std::path::Path;
use std::time::Duration;

use starling_api::NodeState;
use starling_wire::token::{Credential, Token};
use starling_wire::{Ed25519, Signer as _};
use tokio::process::Child;

use crate::world::{
    CommandResult, SOON, World, finish_within, hold_port, nothing_runs_in, starling, start,
    temp_dir, until, until_true,
};

/// Maximum time for a refused daemon to exit with an error.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a daemon that joins with a token.
fn join(dir: &Path, token: &str, more: &[&str]) -> Child {
    let mut command = starling(&["up", "--name", "newcomer", "--no-mdns"]);
    command
        .args(["--listen", "/ip4/127.0.0.1/tcp/0", "--join", token])
        .args(more);
    start(command.arg("--data-dir").arg(dir))
}

/// Asserts that a data directory can still join after a failed attempt.
async fn assert_can_join(world: &mut World, dir: &Path) {
    let token = world.member(0).token().await.unwrap();
    let mut child = join(dir, &token, &[]);
    world
        .node_when(0, "newcomer", SOON, |node| node.state == NodeState::Alive)
        .await;
    let pid = child.id().unwrap();
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(pid.cast_signed()).unwrap(),
        rustix::process::Signal::TERM,
    )
    .unwrap();
    assert!(child.wait().await.unwrap().success());
}

/// The loopback address of the first member, which stays reserved.
async fn address(world: &World) -> String {
    let nodes = world.client(0).nodes().await.unwrap().items;
    let mut all = nodes[0].addresses.iter();
    let address = all.find(|addr| addr.contains("/127.0.0.1/")).unwrap();
    hold_port(address);
    address.clone()
}

#[tokio::test]
async fn a_token_of_another_cluster_is_refused_on_both_sides() {
    // A new cluster on the same machine, with the same node key and address, so the old token still reaches it.
    let mut world = World::of(1).await;
    let old = world.member(0).token().await.unwrap();
    let address = address(&world).await;
    world.fleet.kill(0, false);
    for file in ["cluster.members", "state.redb"] {
        fs::remove_file(world.member(0).dir.join(file)).unwrap();
    }
    world.fleet.members[0].flags = vec!["--listen".to_owned(), address];
    world.boot(0).await;

    let dir = world.root().join("newcomer");
    let error = finish_within(join(&dir, &old, &[]), REFUSAL_TIMEOUT)
        .await
        .fails(1);
    assert!(
        error.contains("--join") && error.contains("cluster"),
        "{error}"
    );
    assert!(
        error.contains("starling token"),
        "the error names no remedy: {error}"
    );
    until_true("the refusing node logs a warning", SOON, || {
        let log = world.member(0).log();
        log.lines()
            .any(|line| line.contains("WARN") && line.contains("cluster"))
    })
    .await;
    assert_eq!(world.client(0).nodes().await.unwrap().items.len(), 1);
    assert!(
        !dir.join("join.token").exists(),
        "the failed join left its token"
    );
    assert_can_join(&mut world, &dir).await;
    world.end().await;
}

#[tokio::test]
async fn a_token_whose_address_belongs_to_another_cluster_is_refused() {
    let mut ours = World::of(1).await;
    let theirs = World::of(1).await;
    let (token, address) = (
        theirs.member(0).token().await.unwrap(),
        address(&theirs).await,
    );
    let cluster = theirs.client(0).health().await.unwrap().cluster;
    theirs.end().await;
    ours.fleet.kill(0, false);
    ours.fleet.members[0].flags = vec!["--listen".to_owned(), address];
    ours.boot(0).await;
    assert_ne!(ours.client(0).health().await.unwrap().cluster, cluster);

    let dir = ours.root().join("newcomer");
    let error = finish_within(join(&dir, &token, &[]), REFUSAL_TIMEOUT)
        .await
        .fails(1);
    assert!(error.contains("--join"), "{error}");
    assert_eq!(ours.client(0).nodes().await.unwrap().items.len(), 1);
    assert_can_join(&mut ours, &dir).await;
    ours.end().await;
}

#[tokio::test]
async fn a_member_of_one_cluster_does_not_join_another() {
    let ours = World::of(1).await;
    let mut theirs = World::of(1).await;
    let token = ours.member(0).token().await.unwrap();
    theirs.fleet.kill(0, false);
    let dir = theirs.member(0).dir.clone();
    let error = finish_within(join(&dir, &token, &[]), REFUSAL_TIMEOUT)
        .await
        .fails(1);
    assert!(
        error.contains("belongs to cluster") && error.contains("--data-dir"),
        "{error}"
    );
    // The node still belongs to its own cluster.
    theirs.boot(0).await;
    assert_eq!(ours.client(0).nodes().await.unwrap().items.len(), 1);
    ours.end().await;
    theirs.end().await;
}

#[tokio::test]
async fn truncated_and_corrupt_tokens_are_refused() {
    let mut world = World::of(1).await;
    let token = world.member(0).token().await.unwrap();
    let dir = world.root().join("newcomer");
    let mut garbled = token.clone().into_bytes();
    let middle = garbled.len() / 2;
    garbled[middle] = if garbled[middle] == b'a' { b'b' } else { b'a' };
    let garbled = String::from_utf8(garbled).unwrap();
    for bad in [
        "",
        "x",
        "starling1",
        &token[..token.len() - 3],
        &token[1..],
        &garbled,
    ] {
        let error = finish_within(join(&dir, bad, &[]), REFUSAL_TIMEOUT)
            .await
            .fails(1);
        assert!(
            error.contains("invalid join token") && error.contains("starling token"),
            "{bad}: {error}"
        );
        assert!(
            !dir.join("join.token").exists(),
            "the failed join left its token"
        );
    }
    assert_eq!(world.client(0).nodes().await.unwrap().items.len(), 1);
    assert_can_join(&mut world, &dir).await;
    world.end().await;
}

#[tokio::test]
async fn a_joining_node_waits_for_a_cluster_that_is_down() {
    let mut world = World::of(1).await;
    let (token, address) = (
        world.member(0).token().await.unwrap(),
        address(&world).await,
    );
    world.fleet.kill(0, false);
    let dir = world.root().join("newcomer");
    let child = join(&dir, &token, &[]);
    until_true("the daemon has started", SOON, || {
        dir.join("api.sock").exists()
    })
    .await;
    world.fleet.members[0].flags = vec!["--listen".to_owned(), address];
    world.boot(0).await;
    world
        .node_when(0, "newcomer", SOON, |node| node.state == NodeState::Alive)
        .await;
    drop(child);
    world
        .node_when(0, "newcomer", SOON, |node| node.state == NodeState::Dead)
        .await;
    world.end().await;
}

#[tokio::test]
async fn two_clusters_do_not_mix() {
    let directories = (temp_dir(), temp_dir());
    let (one, other) = (World::of(2).await, World::of(2).await);
    for world in [&one, &other] {
        let seen = world.client(0).nodes().await.unwrap().items;
        assert_eq!(seen.len(), 2);
    }
    let health = async |world: &World| world.client(1).health().await.unwrap().cluster;
    assert_ne!(health(&one).await, health(&other).await);
    one.end().await;
    other.end().await;
    nothing_runs_in(directories.0.path()).await;
}

#[tokio::test]
async fn secrets_are_for_the_owner_only() {
    use std::os::unix::fs::PermissionsExt;
    let world = World::with(1, &["--api", "127.0.0.1:0", "--shared-secret"]).await;
    let dir = world.member(0).dir.clone();
    for name in ["node.key", "cluster.key", "api.sock", "api.token"] {
        let mode = fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, 0o600, "{name}");
    }
    // The secret itself is not in the log.
    let token = world.member(0).token().await.unwrap();
    let log = world.member(0).log();
    assert!(!log.contains(&token));
    until("the token is one line", SOON, async || {
        let output = world.cli(0, &["token"]).await.ok();
        if output.lines().count() == 1 && output.starts_with("starling1") {
            Ok(())
        } else {
            Err(output)
        }
    })
    .await;
    world.end().await;
}

/// A token of the first member, with these flags.
async fn limited_token(world: &World, flags: &[&str]) -> String {
    let output = world.cli(0, &[&["token"], flags].concat()).await.ok();
    output.trim().to_owned()
}

/// The error of a new node that the cluster refuses.
async fn refusal(world: &World, token: &str) -> String {
    let dir = world.root().join("refused");
    let refused = finish_within(join(&dir, token, &[]), SOON).await;
    assert!(!dir.join("join.token").exists());
    refused.fails(1)
}

/// Moves a node that is alone into the cluster that issued the token.
async fn move_into(alone: &World, token: &str) -> CommandResult {
    let file = alone.root().join("token");
    fs::write(&file, token).unwrap();
    alone.cli(0, &["join", file.to_str().unwrap()]).await
}

#[tokio::test]
async fn a_spent_token_admits_no_new_node_but_does_not_hinder_a_restart() {
    let world = World::of(1).await;
    let expired = limited_token(&world, &["--for", "1ms"]).await;
    let once = limited_token(&world, &["--uses", "1"]).await;
    let mut other = World::of(1).await;
    let own = other.client(0).health().await.unwrap().cluster;
    let error = move_into(&other, &expired).await.fails(1);
    assert_eq!(other.client(0).health().await.unwrap().cluster, own);
    assert!(error.contains("did not admit"), "{error}");
    assert!(other.member(0).log().contains("the token has expired"));
    move_into(&other, &once).await.ok();
    assert!(refusal(&world, &once).await.contains("is used up"));

    let Credential::Invite(key) = Token::parse(&once).unwrap().credential else {
        panic!("a new cluster has no secret");
    };
    let id = Ed25519::from_seed(&key.seed).node().to_string();
    world.cli(0, &["token", "revoke", &id]).await.ok();
    assert!(refusal(&world, &once).await.contains("was revoked"));
    other.fleet.leave(0).await.unwrap();
    for file in fs::read_dir(&other.member(0).dir).unwrap() {
        let path = file.unwrap().path();
        let bytes = fs::read(&path).unwrap_or_default();
        let has = |part: &[u8]| bytes.windows(part.len()).any(|it| it == part);
        assert!(!has(&key.seed) && !has(once.as_bytes()), "{path:?}");
    }
    other.fleet.members[0].flags = vec!["--join".to_owned(), once];
    other.boot(0).await;
    other.formed(2).await;
    other.end().await;
    world.end().await;
}

#[tokio::test]
async fn a_worker_forwards_a_join_once_an_admin_is_reachable() {
    let mut world = World::of(1).await;
    let worker = World::of(1).await;
    let token = limited_token(&world, &["--role", "worker"]).await;
    move_into(&worker, &token).await.ok();
    // The newcomer knows only the worker.
    let mut token = Token::parse(&limited_token(&world, &["--role", "worker"]).await).unwrap();
    token.seeds.remove(0);
    until("the worker knows both tokens", SOON, async || {
        let known = worker.client(0).trust().await.unwrap().tokens.len();
        (known == 2).then_some(()).ok_or_else(|| known.to_string())
    })
    .await;
    world.keep_address(0).await;
    world.fleet.kill(0, false);
    let mut newcomer = World::of(0).await;
    newcomer
        .fleet
        .set_flags(&["--no-containers", "--no-vms", "--join", &token.print()]);
    newcomer.fleet.add().await.unwrap();
    until_true("the newcomer explains why it waits", SOON, || {
        newcomer.member(0).log().contains("reaches no admin")
    })
    .await;
    // The join continues after a restart without the token.
    newcomer.fleet.kill(0, false);
    newcomer.fleet.set_flags(&["--no-containers", "--no-vms"]);
    world.boot(0).await;
    world.formed(2).await;
    newcomer.boot(0).await;
    newcomer.formed(3).await;
    newcomer.end().await;
    worker.end().await;
    world.end().await;
}

#[tokio::test]
async fn a_node_that_was_off_during_the_lock_returns_through_a_newer_member() {
    let mut world = World::with(2, &["--shared-secret"]).await;
    let old = world.member(0).token().await.unwrap();
    world.fleet.kill(1, false);
    world.cli(0, &["trust", "enable", "--yes"]).await.ok();
    world.cli(0, &["trust", "lock"]).await.ok();
    let error = refusal(&world, &old).await;
    assert!(error.contains("`starling trust lock`"), "{error}");
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    // The old token only supplies the newer member's address. It must not bring the secret back later.
    let mut old = Token::parse(&old).unwrap();
    old.seeds = Token::parse(&world.member(2).token().await.unwrap())
        .unwrap()
        .seeds;
    world.fleet.kill(0, false);
    world.fleet.members[1].flags = vec!["--join".to_owned(), old.print()];
    world.boot(1).await;
    world.formed(2).await;
    let key = world.member(1).dir.join("cluster.key");
    until_true("the secret is deleted", SOON, || !key.exists()).await;
    world.fleet.kill(1, false);
    world.boot(1).await;
    assert!(!key.exists());
    world.end().await;
}
