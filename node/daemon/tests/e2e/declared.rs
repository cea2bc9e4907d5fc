//! Revisions of a project, and commands that race or lose their client.

use std::path::Path;

use crate::world::{SOON, World, finish, lives, until};

/// A service whose tasks append `NAME-VERSION PID` to the file `starts`.
pub(crate) fn service(world: &World, name: &str, version: u32, more: &str) -> String {
    let script = format!(
        "echo {name}-{version} $$ >>{}/starts; exec sleep 1000",
        world.root().display()
    );
    format!(
        "[[job]]\nproject = 'home'\nname = '{name}'\ncpu = 0.01\nrestart = 'always'\nupdate = {{ watch = '100ms' }}\ncommand = ['sh', '-c', '{script}']\n{more}\n"
    )
}

pub(crate) fn write(world: &World, text: &str) -> String {
    let path = world.root().join("home.toml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn starts(root: &Path) -> Vec<(String, u32)> {
    let text = std::fs::read_to_string(root.join("starts")).unwrap_or_default();
    text.lines()
        .filter_map(|it| it.split_once(' '))
        .map(|(name, pid)| (name.to_owned(), pid.parse().unwrap()))
        .collect()
}

/// Waits until exactly these processes run. Returns the number of starts so far.
pub(crate) async fn processes_are(world: &World, expected: &[&str]) -> usize {
    until("the processes run", SOON, async || {
        let all = starts(world.root());
        let mut names: Vec<_> = all
            .iter()
            .filter(|it| lives(it.1))
            .map(|it| &*it.0)
            .collect();
        names.sort_unstable();
        (names == expected)
            .then_some(all.len())
            .ok_or_else(|| format!("{names:?}"))
    })
    .await
}

#[tokio::test]
async fn a_project_has_a_history_and_returns_to_a_revision() {
    let world = World::of(2).await;
    let first = service(&world, "web", 1, "env = { KEY = 'hunter1' }");
    let file = write(&world, &first);
    for _ in 0..2 {
        world.cli(0, &["apply", "-f", &file]).await.ok();
    }
    write(
        &world,
        &(service(&world, "web", 2, "count = 2\nenv = { KEY = 'hunter2' }")
            + &service(&world, "db", 1, "")),
    );
    let plan = world.cli(1, &["plan", "-f", &file]).await.out;
    assert!(
        plan.contains("count: 1 -> 2")
            && plan.contains("env.KEY: (hidden) -> (hidden)")
            && !plan.contains("hunter"),
        "{plan}"
    );
    world.cli(1, &["apply", "--detach", "-f", &file]).await.ok();
    processes_are(&world, &["db-1", "web-2", "web-2"]).await;
    world.cli(1, &["apply", "-f", &file]).await.ok();

    write(
        &world,
        &(service(&world, "web", 3, "") + &service(&world, "db", 1, "constraints = ['name=none']")),
    );
    assert!(
        world
            .cli(1, &["apply", "-f", &file])
            .await
            .fails(1)
            .contains("job db was rejected")
    );
    assert_eq!(world.cli(1, &["source", "home", "1"]).await.ok(), first);
    assert!(
        world
            .cli(0, &["rollback", "home", "9"])
            .await
            .fails(1)
            .contains("no revision 9")
    );
    world.cli(0, &["rollback", "home", "1"]).await.ok();
    assert_eq!(processes_are(&world, &["web-1"]).await, 5);
    let history = world.cli(0, &["history", "home", "--json"]).await.json();
    let rows = history["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| format!("{} {} {}", it["revision"], it["result"], it["restores"]));
    assert_eq!(
        rows.collect::<Vec<_>>(),
        [
            r#"1 "applied" null"#,
            r#"2 "applied" null"#,
            r#"3 "applied" 1"#
        ]
    );
    assert!(
        history["items"][0]["author"]
            .as_str()
            .unwrap()
            .starts_with("unix:")
    );
    assert!(history["items"][2]["reason"].is_null(), "{history}");
    world.cli(0, &["rollback", "home/web"]).await.ok();
    let history = world.cli(0, &["history", "home"]).await.ok();
    assert!(
        history.contains("(rollback to 1): a later command has changed web"),
        "{history}"
    );
    world.cli(1, &["down", "home"]).await.ok();
    processes_are(&world, &[]).await;
    world.end().await;
}

#[tokio::test]
async fn simultaneous_applies_leave_one_job_of_each_name() {
    let world = World::of(2).await;
    let file = write(
        &world,
        &["a", "b", "c"]
            .map(|name| service(&world, name, 1, ""))
            .concat(),
    );
    for client in [0, 1].map(|at| world.spawn(at, &["apply", "-f", &file])) {
        finish(client).await.ok();
    }
    processes_are(&world, &["a-1", "b-1", "c-1"]).await;
    world.cli(1, &["down", "home"]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_second_service_without_a_project_is_refused_in_the_same_volume() {
    let world = World::of(1).await;
    let single = |version, more| {
        service(&world, "blog", version, more).replace("[[job]]\nproject = 'home'\n", "")
    };
    let apply = async |text: String| world.cli(0, &["apply", "-f", &write(&world, &text)]).await;
    apply(single(1, "volumes = ['posts']")).await.ok();
    let file = write(&world, &single(2, "volumes = ['posts']"));
    assert!(
        world
            .cli(0, &["plan", "-f", &file])
            .await
            .err
            .contains("`apply` will refuse this file")
    );
    let error = apply(single(2, "volumes = ['posts']")).await.fails(1);
    assert!(
        error.contains("volume posts") && error.contains(r#"add `project = ""`"#),
        "{error}"
    );
    apply(single(2, "volumes = ['posts']\nproject = ''"))
        .await
        .ok();
    assert!(apply(single(3, "")).await.err.contains("already running"));
    processes_are(&world, &["blog-2", "blog-3"]).await;
    world.end().await;
}

#[tokio::test]
async fn an_update_that_a_stop_overtakes_is_reported_as_cancelled() {
    let world = World::of(1).await;
    let file = write(&world, &service(&world, "web", 1, ""));
    world.cli(0, &["apply", "-f", &file]).await.ok();
    write(
        &world,
        &service(&world, "web", 2, "ready = { command = ['false'] }"),
    );
    let client = world.spawn(0, &["apply", "-f", &file]);
    processes_are(&world, &["web-1", "web-2"]).await;
    world.cli(0, &["stop", "home/web"]).await.ok();
    let error = finish(client).await.fails(1);
    assert!(error.contains("a later command has stopped"), "{error}");
    processes_are(&world, &[]).await;

    write(&world, &service(&world, "web", 3, ""));
    world.cli(0, &["apply", "-f", &file]).await.ok();
    let history = world.cli(0, &["history", "home", "--json"]).await.json();
    assert_eq!(history["items"][1]["result"], "superseded");
    world.cli(0, &["down", "home"]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_service_whose_secret_was_removed_is_not_started() {
    let world = World::of(1).await;
    let file = write(&world, "value");
    world
        .cli(0, &["secret", "set", "home/key", "--file", &file])
        .await
        .ok();
    write(&world, &service(&world, "web", 1, "secrets = ['key']"));
    world.cli(0, &["apply", "-f", &file]).await.ok();
    world.cli(0, &["down", "home"]).await.ok();
    world.cli(0, &["secret", "rm", "home/key"]).await.ok();
    let error = world.cli(0, &["start", "home/web"]).await.fails(1);
    assert!(error.contains("secret set"), "{error}");
    world.end().await;
}

#[tokio::test]
async fn manifests_are_not_merged_with_outdated_ones() {
    let mut world = World::of(3).await;
    let apply = async |world: &World, names: &[&str]| {
        let file = world.root().join("maps.yaml");
        let map = |name| {
            format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}\n")
        };
        std::fs::write(&file, String::from_iter(names.iter().map(map))).unwrap();
        world
            .cli(0, &["apply", "-p", "home", "-f", file.to_str().unwrap()])
            .await
    };
    apply(&world, &["one"]).await.ok();
    let client = world.client(0);
    let late = starling_api::Declaration {
        merges: client.declared("home").await.unwrap().revised_ms,
        source: Some(client.source("home", None).await.unwrap().items),
        ..starling_api::Declaration::default()
    };
    apply(&world, &["two"]).await.ok();
    let error = client.declare("home", &late).await.unwrap_err().to_string();
    assert!(error.contains("meanwhile"), "{error}");
    assert_eq!(client.source("home", None).await.unwrap().items.len(), 2);

    for at in [1, 2] {
        world.fleet.kill(at, true);
    }
    until("the others are lost", SOON, async || {
        let state = client.declared("home").await.unwrap();
        state
            .in_minority
            .then_some(())
            .ok_or_else(|| format!("{state:?}"))
    })
    .await;
    assert!(
        apply(&world, &["one"])
            .await
            .fails(1)
            .contains("most admin nodes")
    );
    apply(&world, &["one", "two"]).await.ok();

    world.fleet.kill(0, true);
    std::fs::remove_dir_all(world.member(0).dir.join("content")).unwrap();
    world.boot(0).await;
    let refused = apply(&world, &["one"]).await;
    assert!(
        refused.err.contains("cannot read the stored manifests"),
        "{refused:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn an_apply_outlasts_a_restart_of_its_daemon() {
    let mut world = World::of(1).await;
    let flag = world.root().join("flag");
    let ready = format!(
        "ready = {{ command = ['test', '-e', '{}'] }}",
        flag.display()
    );
    world
        .cli(
            0,
            &["apply", "-f", &write(&world, &service(&world, "a", 1, ""))],
        )
        .await
        .ok();
    let client = world.spawn(
        0,
        &[
            "apply",
            "-f",
            &write(&world, &service(&world, "a", 2, &ready)),
        ],
    );
    processes_are(&world, &["a-1", "a-2"]).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    std::fs::write(flag, "").unwrap();
    finish(client).await.ok();
    world.cli(0, &["down", "home"]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_refused_file_stops_no_job() {
    let world = World::of(1).await;
    let once = |name: &str, version: u32, more: &str| {
        service(&world, name, version, more)
            .replace("restart = 'always'\nupdate = { watch = '100ms' }\n", "")
    };
    let file = write(
        &world,
        &(service(&world, "web", 1, "") + &once("batch", 1, "")),
    );
    let apply = ["apply", "--prune", "--detach", "-f", &file];
    world.cli(0, &apply).await.ok();
    processes_are(&world, &["batch-1", "web-1"]).await;
    world
        .cli(0, &["project", "set", "home", "--quota", "memory=300MiB"])
        .await
        .ok();
    let states = async || {
        let jobs = world.client(0).jobs().await.unwrap().items;
        Vec::from_iter(jobs.into_iter().map(|job| (job.id, job.state)))
    };
    let before = states().await;
    for (keys, cause) in [
        ("memory = '900GiB'", "memory"),
        ("constraints = ['name=none']", "name=none"),
        ("memory = '301MiB'", "quota"),
        ("secrets = ['absent@1-5f0c21ab']", "absent"),
    ] {
        // A renamed service, a renamed job, a job that is replaced, and a job that becomes a service.
        for text in [
            service(&world, "site", 2, keys),
            once("other", 2, keys),
            service(&world, "web", 2, "") + &once("batch", 2, keys),
            service(&world, "batch", 2, keys),
        ] {
            write(&world, &text);
            let error = world.cli(0, &apply).await.fails(1);
            assert!(error.contains(cause), "{error}");
            assert_eq!(states().await, before, "{text}");
        }
    }
    write(
        &world,
        &service(
            &world,
            "site",
            2,
            "expose = [8080]\naddress = '203.0.113.9'",
        ),
    );
    assert!(
        world
            .cli(0, &apply)
            .await
            .fails(1)
            .contains("job site was rejected")
    );
    assert_eq!(states().await, before);
    let with_address = |name| service(&world, name, 2, "expose = [8080]\naddress = '203.0.113.9'");
    write(&world, &(with_address("site") + &with_address("shop")));
    for command in [&["plan", "-f", &file][..], &apply] {
        let error = world.cli(0, command).await.fails(1);
        assert!(error.contains("job site and job shop both have"), "{error}");
    }
    assert_eq!(states().await, before);

    write(&world, &service(&world, "site", 2, ""));
    world.cli(0, &apply).await.ok();
    assert_eq!(processes_are(&world, &["site-2"]).await, 3);
    world.end().await;
}

#[tokio::test]
async fn a_renamed_service_takes_over_the_port_the_route_and_the_volume() {
    let world = World::of(1).await;
    let port = starling_testing::free_port();
    let keys =
        format!("expose = [{port}]\npublish = ['shop.example={port}']\nvolumes = ['home_data']");
    for name in ["web", "site"] {
        let file = write(&world, &service(&world, name, 1, &keys));
        world
            .cli(0, &["apply", "--prune", "--detach", "-f", &file])
            .await
            .ok();
        processes_are(&world, &[&format!("{name}-1")]).await;
    }
    world.end().await;
}

#[tokio::test]
async fn a_renamed_service_does_not_start_beside_its_old_name_on_the_same_data() {
    let world = World::of(1).await;
    let old = service(&world, "db", 1, "volumes = ['home_data']");
    let file = write(&world, &old);
    world.cli(0, &["apply", "-f", &file]).await.ok();
    write(&world, &old.replace("name = 'db'", "name = 'store'"));
    let refusal = world.cli(0, &["apply", "-f", &file]).await.fails(1);
    assert!(refusal.contains("--prune"), "{refusal}");
    // Another program may share the volume.
    write(
        &world,
        &service(&world, "dump", 1, "volumes = ['home_data']"),
    );
    world.cli(0, &["apply", "-f", &file]).await.ok();
    processes_are(&world, &["db-1", "dump-1"]).await;
    world.end().await;
}

#[tokio::test]
async fn a_check_uses_the_quota_that_the_file_sets() {
    let world = World::of(1).await;
    world
        .cli(0, &["project", "set", "home", "--quota", "memory=10MiB"])
        .await
        .ok();
    for (quota, is_accepted) in [("30MiB", true), ("15MiB", false)] {
        let job = serde_json::json!({"project": "home", "name": "web", "command": ["true"], "restart": "always", "memory": "20MiB"});
        let rollout = serde_json::json!({"declarations": {"home": {"jobs": [job]}}, "quotas": {"home": {"memory": quota}}});
        let request = serde_json::from_value(serde_json::json!({"rollout": rollout})).unwrap();
        let checked = world.client(0).check(&request).await;
        assert_eq!(checked.is_ok(), is_accepted, "{checked:?}");
    }
    assert_eq!(
        world.client(0).projects().await.unwrap().items[0].quota["memory"],
        10 << 20
    );
    assert_eq!(world.client(0).jobs().await.unwrap().items, []);
    world.end().await;
}

#[tokio::test]
async fn a_plan_shows_changed_update_settings_and_they_apply_without_a_restart() {
    let world = World::of(1).await;
    let with = |keys: &str| {
        service(&world, "web", 1, "")
            .replace("watch = '100ms'", &format!("watch = '100ms', {keys}"))
    };
    let file = write(&world, &with("canary = 1"));
    world.cli(0, &["apply", "--detach", "-f", &file]).await.ok();
    let facts = world.cli(0, &["inspect", "home/web"]).await.ok();
    assert!(
        facts.contains("canary 1") && !facts.contains("constraints"),
        "{facts}"
    );

    write(&world, &with("canary = 2, promote = '1m'"));
    let plan = world.cli(0, &["plan", "-f", &file]).await.out;
    for line in [
        "changed: update; no restart",
        "update.canary: 1 -> 2",
        "update.promote: (none) -> ",
    ] {
        assert!(plan.contains(line), "{plan}");
    }
    world.cli(0, &["apply", "-f", &file]).await.ok();
    assert!(
        world
            .cli(0, &["plan", "-f", &file])
            .await
            .ok()
            .contains("unchanged")
    );
    assert_eq!(processes_are(&world, &["web-1"]).await, 1);
    world.end().await;
}

#[tokio::test]
async fn a_restart_does_not_promote_a_canary() {
    let world = World::of(1).await;
    for version in [1, 2] {
        let text = service(&world, "web", version, "count = 2")
            .replace("watch = '100ms'", "watch = '100ms', canary = 1");
        world
            .cli(0, &["apply", "-f", &write(&world, &text)])
            .await
            .ok();
    }
    let error = world.cli(0, &["restart", "home/web"]).await.fails(1);
    assert!(error.contains("starling promote"), "{error}");
    processes_are(&world, &["web-1", "web-1", "web-2"]).await;
    world.end().await;
}
