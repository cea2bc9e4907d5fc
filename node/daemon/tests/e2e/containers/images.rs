//! A new image under an old tag, and volumes that an image declares.

use super::private_runtime::PrivateRuntime;
use crate::world::{SOON, World, until, until_true};

const TAG: &str = "app:dev";

/// Builds [`TAG`] from the runtime's test image with one Dockerfile instruction.
fn build(runtime: &PrivateRuntime, instruction: &str) {
    let base = PrivateRuntime::job("").image.unwrap();
    let container = runtime.docker(&["create", &base, "true"]).unwrap();
    let commit = ["commit", "--change", instruction, container.trim(), TAG];
    runtime.docker(&commit).unwrap();
    runtime.docker(&["rm", container.trim()]).unwrap();
}

/// Writes a job file for the service `web`, and returns its path.
fn service(world: &World, script: &str, more: &str) -> String {
    let file = world.root().join("jobs.toml");
    let text = format!(
        "project = 'shop'\n[[job]]\nname = 'web'\nimage = '{TAG}'\npull = 'never'\nrestart = 'always'\ngrace = '10ms'\n\
         update = {{ watch = '100ms' }}\ncommand = ['sh', '-c', '{script}; exec sleep 1000']\n{more}"
    );
    std::fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Waits until the tasks of `web` have printed these lines, one each.
async fn prints(world: &World, expected: &[&str]) {
    until("the tasks print the expected lines", SOON, async || {
        let mut lines = Vec::new();
        for index in 0..expected.len() {
            let logs = world.cli(0, &["logs", &format!("web.{index}")]).await;
            lines.push(logs.out.trim().to_owned());
        }
        (lines == expected)
            .then_some(())
            .ok_or_else(|| format!("{lines:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_node_runs_the_recorded_image_whatever_its_tag_names() {
    let (Some(builder), Some(host)) = (
        PrivateRuntime::with(&[]).await,
        PrivateRuntime::with(&[]).await,
    ) else {
        return;
    };
    let mut world = World::with(1, &["--docker-host", &builder.socket()]).await;
    world.fleet.set_flags(&["--docker-host", &host.socket()]);
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let file = service(&world, "echo $VERSION", "constraints = ['name=node-1']");
    build(&host, "ENV VERSION=stale");
    for version in ["1", "2"] {
        build(&builder, &format!("ENV VERSION={version}"));
        world.cli(0, &["plan", "-f", &file]).await.fails(2);
        world.cli(0, &["apply", "-f", &file]).await.ok();
        prints(&world, &[version]).await;
        world.cli(1, &["plan", "-f", &file]).await.ok();
    }
    build(&builder, "ENV VERSION=3");
    world.cli(1, &["restart", "web"]).await.ok();
    prints(&world, &["2"]).await;
    world.cli(1, &["rollback", "web"]).await.ok();
    prints(&world, &["1"]).await;
    let env = host.docker(&["inspect", "--format", "{{.Config.Env}}", TAG]);
    assert!(env.unwrap().contains("stale"), "the user's tag was moved");
    world.end().await;
}

/// The tags that nodes have given to images.
fn own_tags(runtime: &PrivateRuntime) -> Vec<String> {
    let format = [
        "images",
        "--format",
        "{{.Repository}}:{{.Tag}}",
        "localhost/starling-*",
    ];
    runtime
        .docker(&format)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn a_rollback_finds_its_image_after_all_untagged_ones_were_deleted() {
    let Some(runtime) = PrivateRuntime::with(&[]).await else {
        return;
    };
    let world = World::with(1, &["--docker-host", &runtime.socket()]).await;
    let file = service(&world, "echo $VERSION", "");
    for version in ["1", "2"] {
        build(&runtime, &format!("ENV VERSION={version}"));
        world.cli(0, &["apply", "-f", &file]).await.ok();
        prints(&world, &[version]).await;
    }
    until_true("the first container is removed", SOON, || {
        runtime.docker(&["ps", "-aq"]).unwrap().lines().count() == 1
    })
    .await;
    // The containerd store does this in each build.
    runtime.docker(&["image", "prune", "--force"]).unwrap();
    world.cli(0, &["rollback", "web"]).await.ok();
    prints(&world, &["1"]).await;
    world.end().await;
}

#[tokio::test]
async fn an_own_tag_does_not_make_a_stale_image_the_newest() {
    let (Some(first), Some(second)) = (
        PrivateRuntime::with(&[]).await,
        PrivateRuntime::with(&[]).await,
    ) else {
        return;
    };
    let mut world = World::with(1, &["--docker-host", &first.socket()]).await;
    world.fleet.set_flags(&["--docker-host", &second.socket()]);
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let file = service(&world, "echo $VERSION", "constraints = ['name=node-1']");
    for (runtime, version) in [(&first, "1"), (&second, "2")] {
        build(runtime, &format!("ENV VERSION={version}"));
        world.cli(0, &["apply", "-f", &file]).await.ok();
        prints(&world, &[version]).await;
    }
    // The first image then gets its tag after the second was built, as after an upgrade.
    let has_own_tag = || {
        let tags = first
            .docker(&["inspect", "--format", "{{.RepoTags}}", TAG])
            .unwrap();
        own_tags(&first).into_iter().find(|tag| tags.contains(tag))
    };
    first.docker(&["rmi", &has_own_tag().unwrap()]).unwrap();
    world.member(0).signal(rustix::process::Signal::USR2);
    until_true("the image is tagged again", SOON, || {
        has_own_tag().is_some()
    })
    .await;
    world.formed(2).await;
    world.cli(0, &["plan", "-f", &file]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_service_fails_over_when_the_node_that_built_its_image_is_lost() {
    let (Some(spare), Some(builder)) = (
        PrivateRuntime::with(&[]).await,
        PrivateRuntime::with(&[]).await,
    ) else {
        return;
    };
    let mut world = World::with(1, &["--docker-host", &spare.socket()]).await;
    world.fleet.set_flags(&["--docker-host", &builder.socket()]);
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    build(&builder, "ENV VERSION=1");
    let file = service(&world, "echo $VERSION $STARLING_NODE", "");
    world.cli(0, &["drain", "node-0"]).await.ok();
    world.cli(1, &["apply", "-f", &file]).await.ok();
    prints(&world, &["1 node-1"]).await;
    world.cli(0, &["undrain", "node-0"]).await.ok();
    until("the spare node has the image", SOON, async || {
        spare.docker(&["inspect", TAG])
    })
    .await;
    world.fleet.kill(1, false);
    builder.lose_containers();
    prints(&world, &["1 node-0"]).await;
    world.end().await;
}

#[tokio::test]
async fn a_declared_volume_stays_with_its_replica_until_the_job_is_gone() {
    let Some(runtime) = PrivateRuntime::with(&[]).await else {
        return;
    };
    let flags = ["--docker-host", &runtime.socket(), "--retention", "2s"];
    let world = World::with(1, &flags).await;
    build(&runtime, "VOLUME /db");
    // The first start of each replica crashes.
    let script = "echo >>/db/starts; n=$(wc -l </db/starts); [ $n = 1 ] && exit 1; echo $n";
    let file = service(&world, script, "count = 2");
    world.cli(0, &["apply", "-f", &file]).await.ok();
    prints(&world, &["2", "2"]).await;
    let file = service(&world, script, "count = 2\nenv = { CHANGED = '1' }");
    world.cli(0, &["apply", "-f", &file]).await.ok();
    prints(&world, &["3", "3"]).await;
    // The broken version starts once, and still runs when the rollback begins.
    let never_ready = "count = 2\nready = { command = ['false'] }";
    let file = service(&world, script, never_ready);
    world.cli(0, &["apply", "--detach", "-f", &file]).await.ok();
    prints(&world, &["4"]).await;
    world.cli(0, &["rollback", "web"]).await.ok();
    prints(&world, &["3", "5"]).await;
    let volumes = || {
        runtime
            .docker(&["volume", "ls", "-q", "-f", "name=starling-"])
            .unwrap()
    };
    assert_eq!(volumes().lines().count(), 2);
    world.cli(0, &["stop", "web"]).await.ok();
    until_true("the volumes are removed", SOON, || volumes().is_empty()).await;
    world.end().await;
}
