//! Removed nodes and users stay out, and their removal lists what remains to be checked.

use serde_json::json;
use starling_api::{Admission, Client, JobDetail, NodeState, codes};

use crate::membership::{add, member_when};
use crate::sharing::words;
use crate::world::{SOON, World, until};

async fn cli(world: &World, at: usize, line: &str) -> String {
    world.cli(at, &words(line)).await.ok()
}

async fn lists_user(world: &World, at: usize, name: &str, is_listed: bool) {
    until("the list of users has changed", SOON, async || {
        let users = cli(world, at, "user ls").await;
        (users.contains(name) == is_listed)
            .then_some(())
            .ok_or(users)
    })
    .await;
}

async fn lose(world: &mut World, at: usize) {
    world.fleet.hang_up(at).await.unwrap();
    world.fleet.kill(at, false);
}

#[tokio::test]
async fn removals_survive_the_demotion_of_their_signer_while_it_is_off() {
    let mut world = World::with(3, &words("--api 127.0.0.1:0")).await;
    cli(&world, 0, "user add friend --role viewer --token").await;
    lists_user(&world, 1, "friend", true).await;
    for at in 0..3 {
        world.has_address_book(at).await;
        world.keep_address(at).await;
    }
    lose(&mut world, 2).await;
    lose(&mut world, 0).await;
    cli(&world, 1, "user rm friend").await;
    cli(&world, 1, "expel node-2").await;
    lose(&mut world, 1).await;
    world.boot(0).await;
    let error = world
        .cli(0, &words("trust grant node-0 --role worker"))
        .await
        .fails(1);
    assert!(error.contains("no other admin is reachable"), "{error}");
    cli(&world, 0, "trust grant node-1 --role worker").await;
    world.boot(1).await;
    member_when(&world, 0, "node-2", |it| {
        it.admission == Admission::Suspended
    })
    .await;
    lists_user(&world, 0, "friend", false).await;
    let status = world.cli(0, &["status"]).await.out;
    assert!(
        status.contains("expelled") && status.contains("node-2"),
        "{status}"
    );
    world.boot(2).await;
    until("the suspended node knows", SOON, async || {
        let status = world.cli(2, &["status"]).await.out;
        status.contains("is suspended").then_some(()).ok_or(status)
    })
    .await;
    cli(&world, 0, "expel node-2").await;
    member_when(&world, 1, "node-2", |it| {
        it.admission == Admission::Expelled
    })
    .await;
    world.end().await;
}

/// Creates the recovery key, and returns the flag that passes it.
async fn recovery_flag(world: &World) -> String {
    let key = world.root().join("recovery.key");
    std::fs::write(&key, cli(world, 0, "recovery-key").await).unwrap();
    format!("--recovery-key {}", key.display())
}

async fn status_shows(world: &World, at: usize, text: &str, is_shown: bool) {
    until("the status has changed", SOON, async || {
        let status = world.cli(at, &words("status --json")).await.out;
        (status.contains(text) == is_shown)
            .then_some(())
            .ok_or(status)
    })
    .await;
}

/// Applies the service `shop/web` for one node.
async fn apply_web(world: &World, at: usize, node: &str) {
    let file = world.root().join("shop.toml");
    let text = format!(
        "project = 'shop'\nname = 'web'\nrestart = 'always'\ncommand = ['sleep', '1000']\nconstraints = ['name={node}']"
    );
    std::fs::write(&file, text).unwrap();
    cli(world, at, &format!("apply -f {}", file.display())).await;
}

#[tokio::test]
async fn tasks_that_outlive_all_admins_are_reported_until_their_project_is_down() {
    let mut world = World::of(3).await;
    let key = recovery_flag(&world).await;
    add(&mut world, 0, &["--role", "worker"], 4).await;
    apply_web(&world, 0, "node-3").await;
    for at in 0..3 {
        world.member(at).signal(rustix::process::Signal::STOP);
    }
    for at in 0..3 {
        world.fleet.kill(at, false);
    }
    cli(&world, 3, &format!("trust grant node-3 --role admin {key}")).await;
    for at in 0..3 {
        cli(&world, 3, &format!("expel node-{at}")).await;
    }
    let problem = "on node-3, tasks of shop/web run, but no reachable node has their job";
    status_shows(&world, 3, problem, true).await;
    cli(&world, 3, "down shop").await;
    let status = world.member(3).client.status().await.unwrap();
    assert!(!format!("{status:?}").contains(problem), "{status:?}");
    world.end().await;
}

/// A cluster whose stopped worker node-2 has a job that only the expelled node-1 has known.
async fn with_unsigned_job() -> (World, String) {
    let mut world = World::of(2).await;
    add(&mut world, 0, &["--role", "worker"], 3).await;
    // Meanwhile all nodes save the addresses of their peers.
    cli(&world, 0, "run --wait -- sleep 1").await;
    for at in 0..3 {
        world.keep_address(at).await;
    }
    lose(&mut world, 0).await;
    apply_web(&world, 1, "node-2").await;
    let job = world.first_job(1).await;
    world.fleet.hang_up(2).await.unwrap();
    lose(&mut world, 1).await;
    world.boot(0).await;
    cli(&world, 0, "expel node-1").await;
    (world, job)
}

#[tokio::test]
async fn a_worker_that_rejoins_with_a_new_key_forgets_a_job_that_nobody_can_own() {
    let (mut world, job) = with_unsigned_job().await;
    world.fleet.kill(2, false);
    std::fs::remove_file(world.member(2).dir.join("node.key")).unwrap();
    let token = cli(&world, 0, "token --role worker").await;
    world.fleet.members[2].flags = vec!["--join".to_owned(), token.trim().to_owned()];
    world.boot(2).await;
    world.formed(2).await;
    for at in [2, 0] {
        until("the job is forgotten", SOON, async || {
            let jobs = cli(&world, at, "ps --all --json").await;
            (!jobs.contains(&job)).then_some(()).ok_or(jobs)
        })
        .await;
    }
    world.end().await;
}

#[tokio::test]
async fn a_job_that_only_an_expelled_admin_has_signed_is_reported() {
    let (mut world, job) = with_unsigned_job().await;
    world.boot(2).await;
    let problem = "on node-2, shop/web has a version that only a former admin has signed";
    status_shows(&world, 0, problem, true).await;
    cli(&world, 0, &format!("stop {job}")).await;
    world.over(0, &job).await;
    apply_web(&world, 0, "node-2").await;
    status_shows(&world, 0, problem, false).await;
    world.end().await;
}

const CONFLICT: &str = "on node-0, node-1 changed the role of node-0, which contradicts";

#[tokio::test]
async fn the_recovery_key_ends_the_warning_about_admins_that_demoted_each_other() {
    let mut world = World::of(2).await;
    let key = recovery_flag(&world).await;
    demote_each_other(&mut world).await;
    cli(&world, 0, &format!("expel node-1 {key}")).await;
    status_shows(&world, 0, "contradicts", false).await;
    world.end().await;
}

#[tokio::test]
async fn an_expulsion_ends_the_warning_about_a_dispute_without_a_recovery_key() {
    let mut world = World::of(2).await;
    demote_each_other(&mut world).await;
    cli(&world, 0, "expel node-1").await;
    status_shows(&world, 0, "contradicts", false).await;
    let late = format!("expel node-1 {}", recovery_flag(&world).await);
    let error = world.cli(0, &words(&late)).await.fails(1);
    assert!(error.contains("cannot decide its dispute"), "{error}");
    world.end().await;
}

async fn demote_each_other(world: &mut World) {
    for at in 0..2 {
        world.has_address_book(at).await;
        world.keep_address(at).await;
    }
    lose(world, 1).await;
    cli(world, 0, "trust grant node-1 --role worker").await;
    lose(world, 0).await;
    world.boot(1).await;
    cli(world, 1, "trust grant node-0 --role worker").await;
    world.boot(0).await;
    status_shows(world, 0, CONFLICT, true).await;
}

#[tokio::test]
async fn expel_lists_the_jobs_users_and_nodes_of_a_node() {
    let mut world = World::with(2, &words("--api 127.0.0.1:0")).await;
    add(&mut world, 1, &["--role", "worker"], 3).await;
    cli(&world, 1, "user add friend --role viewer --token").await;
    lists_user(&world, 0, "on node-1", true).await;
    for (name, constraint, copies) in [("home", "name!=node-2", 2), ("remote", "name=node-2", 3)] {
        let line = format!("--name {name} --constraint {constraint} -- sleep 1000");
        let job = world.submit(0, &words(&line)).await;
        let is_settled = |it: &JobDetail| it.summary.running == 1 && it.copies == copies;
        world.job_when(0, &job, is_settled).await;
    }
    let admin = world.cli(0, &words("expel node-1 --json")).await.json();
    assert_eq!(admin["jobs"], json!(["home", "remote"]), "{admin}");
    assert_eq!(admin["added_users"], json!(["friend"]), "{admin}");
    assert_eq!(admin["admitted_nodes"][0]["name"], "node-2", "{admin}");
    let worker = cli(&world, 0, "expel node-2").await;
    assert!(
        worker.contains("of job remote") && !worker.contains("home"),
        "{worker}"
    );
    world.end().await;
}

#[tokio::test]
async fn a_removed_admin_no_longer_counts() {
    let mut world = World::of(2).await;
    add(&mut world, 0, &["--role", "worker"], 3).await;
    lose(&mut world, 1).await;
    until("the node is gone", SOON, async || {
        let state = world.state_of(0, "node-1").await;
        let is_gone = matches!(state, Some(NodeState::Dead | NodeState::Left));
        is_gone.then_some(()).ok_or_else(|| format!("{state:?}"))
    })
    .await;
    cli(&world, 0, "nodes rm node-1").await;
    let status = world.cli(0, &words("trust status")).await;
    assert!(
        status.out.contains("removed") && status.err.contains("node-0 is the only admin"),
        "{status:?}"
    );
    let error = world
        .cli(0, &words("trust grant node-0 --role worker"))
        .await
        .fails(1);
    assert!(error.contains("only admin"), "{error}");
    let leave = world.cli(0, &["leave"]).await;
    assert!(leave.err.contains("node-0 is the only admin"), "{leave:?}");
    world.end().await;
}

#[tokio::test]
async fn user_rm_lists_what_the_user_added_and_could_read() {
    let world = World::with(1, &words("--api 127.0.0.1:0")).await;
    let line = cli(&world, 0, "user add alice --role admin").await;
    crate::users::add_context(&world, "home", line.trim())
        .await
        .ok();
    let added =
        crate::users::run(&world, "user add ci --role deployer --project shop --token").await;
    assert!(
        added.err.contains("project set shop --isolated"),
        "{added:?}"
    );
    let file = world.root().join("value");
    std::fs::write(&file, "value").unwrap();
    for name in ["shop/db", "bank/db"] {
        cli(
            &world,
            0,
            &format!("secret set {name} --file {}", file.display()),
        )
        .await;
    }
    let alice = world.cli(0, &words("user rm alice --json")).await.json();
    assert_eq!(alice["added_users"], json!(["ci"]), "{alice}");
    assert_eq!(alice["exposed"], json!(["bank/db", "shop/db"]), "{alice}");

    // The advice about isolation is no problem of the cluster.
    let warnings = async || world.cli(0, &words("trust status")).await.err;
    assert!(warnings().await.contains("project shop has a deployer"));
    assert!(!cli(&world, 0, "status").await.contains("isolated"));
    assert!(
        cli(&world, 0, "project set shop --isolated")
            .await
            .contains("ISOLATED")
    );
    assert_eq!(warnings().await, "");

    let client = Client::tls(added.out.trim().parse().unwrap(), None, |_| {});
    client.jobs().await.unwrap();
    let ci = cli(&world, 0, "user rm ci").await;
    assert!(
        ci.contains("secret shop/db") && !ci.contains("bank"),
        "{ci}"
    );
    let error = client.jobs().await.unwrap_err();
    assert!(
        error.api().is_none_or(|it| it.code == codes::UNAUTHORIZED),
        "{error}"
    );
    world.end().await;
}
