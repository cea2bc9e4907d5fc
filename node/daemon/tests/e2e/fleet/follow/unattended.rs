//! Unattended commits: those that must change nothing, and those that remove jobs.

use std::os::unix::fs::symlink;

use starling_api::JobState;
use starling_testing::has_programs;

use super::{Served, fails_with, runs, state, store, web};
use crate::backups;
use crate::world::{SOON, World, until};

async fn applied(world: &World, commit: &str) {
    state(world, 0, |view| {
        view.commit.as_deref() == Some(commit)
            && view.polled_at_ms.is_some()
            && view.error.is_none()
    })
    .await;
}

async fn await_active(world: &World, expected: &[&str]) {
    until("these jobs are active", SOON, async || {
        let jobs = world.client(0).jobs().await.unwrap().items;
        let active = jobs.iter().filter(|job| job.state == JobState::Active);
        let mut names = Vec::from_iter(active.map(|job| job.name.as_str()));
        names.sort_unstable();
        (names == expected)
            .then_some(())
            .ok_or_else(|| format!("{names:?}"))
    })
    .await;
}

#[tokio::test]
async fn moved_linked_and_unrelated_files_change_nothing() {
    if !has_programs(&["git", "nsenter"]) {
        return;
    }
    let world = World::of(1).await;
    let served = Served::new(&world);
    let repository = &served.repository;
    let db = web(1).replace("web", "db") + "files = ['db.conf']";
    symlink("../common/db.conf", repository.0.join("deploy/db.conf")).unwrap();
    let first = repository.commit_files(&[
        ("deploy/db.toml", &db),
        ("deploy/apps/web.toml", &web(1)),
        ("deploy/renovate.json", "{}"),
        ("common/db.conf", "port 1"),
    ]);
    repository.git("tag -a -m release stable");
    served.follow(&world, &["--tag=stable"]).await;
    applied(&world, &first).await;
    world
        .job_when(0, "shop/db", |job| job.summary.running == 1)
        .await;
    assert_eq!(
        world
            .cli(0, &["exec", "shop/db", "--", "cat", "db.conf"])
            .await
            .ok(),
        "port 1"
    );
    world
        .submit(0, &["--project=shop", "--name=dump", "--", "sleep", "1000"])
        .await;

    served.follow(&world, &[]).await;
    applied(&world, &first).await;
    let revisions = async || world.client(0).history("shop").await.unwrap().items;
    let before = revisions().await.len();
    applied(
        &world,
        &repository.commit_files(&[("deploy/README.md", "text")]),
    )
    .await;
    assert_eq!(revisions().await.len(), before);

    for (text, cause) in [
        (
            "version https://git-lfs.github.com/spec/v1\n",
            "Git LFS pointer",
        ),
        ("port: ENC[AES256_GCM,data:x]\n", "is encrypted"),
    ] {
        repository.commit_files(&[("common/db.conf", text)]);
        fails_with(&world, 0, cause).await;
    }
    repository.git("mv deploy/apps deploy/.apps");
    repository.commit_files(&[("common/db.conf", "port 1")]);
    fails_with(
        &world,
        0,
        "would remove `web`, but deploy/.apps/web.toml is skipped",
    )
    .await;
    await_active(&world, &["db", "dump", "web"]).await;
    served.follow(&world, &["--ignore=deploy/.apps"]).await;
    await_active(&world, &["db", "dump"]).await;

    applied(
        &world,
        &repository.commit_files(&[
            ("deploy/chart/Chart.yaml", ""),
            ("common/db.conf", "port 2"),
        ]),
    )
    .await;
    for command in [&["follow"][..], &["history", "shop"]] {
        let text = world.cli(0, command).await.ok();
        assert!(text.contains("deploy/chart is skipped"), "{text}");
    }
    served.end().await;
    world.end().await;
}

#[tokio::test]
async fn a_crashing_replacement_does_not_end_a_service() {
    if !has_programs(&["git", "nsenter"]) {
        return;
    }
    let world = World::of(1).await;
    let served = Served::new(&world);
    let with_data = |text: String| text + "volumes = ['data']";
    served.repository.commit(&with_data(web(1)));
    served.follow(&world, &[]).await;
    let job = runs(&world, 0, 1).await;

    let crashing = web(2).replace("web", "site").replace("sleep", "false");
    served.repository.commit(&crashing);
    fails_with(&world, 0, "web keeps running").await;
    assert_eq!(world.client(0).job(&job).await.unwrap().summary.running, 1);

    // This one cannot start beside the old service.
    served
        .repository
        .commit(&with_data(crashing.replace("site", "shop")));
    fails_with(&world, 0, "web runs again").await;
    await_active(&world, &["site", "web"]).await;

    served
        .repository
        .commit(&with_data(web(3).replace("web", "shop")));
    runs(&world, 0, 3).await;
    served.end().await;
    world.end().await;
}

#[tokio::test]
async fn a_restored_project_keeps_its_version_until_the_next_commit() {
    if !has_programs(&["git", "nsenter", "restic"]) {
        return;
    }
    let mut old = World::of(1).await;
    let served = Served::new(&old);
    served.repository.commit(&web(1));
    served.follow(&old, &[]).await;
    runs(&old, 0, 1).await;
    let target = old.root().join("repository");
    let key = backups::init(&old, old.root(), &[target.to_str().unwrap()]).await;
    old.cli(0, &["backup", "now"]).await.ok();
    old.fleet.kill_all(false);
    served.repository.commit(&web(2));

    let new = World::of(1).await;
    new.cli(0, &["restore", &key]).await.ok();
    state(&new, 0, |view| {
        view.warnings.concat().contains("runs as in a backup")
    })
    .await;
    runs(&new, 0, 1).await;
    new.cli(0, &["scale", "shop/web", "2"]).await.ok();
    runs(&new, 0, 1).await;
    served.repository.commit(&web(3));
    runs(&new, 0, 3).await;
    served.end().await;
    new.end().await;
}

#[tokio::test]
async fn a_restore_that_reverts_a_secret_does_not_deploy_the_head() {
    if !has_programs(&["git", "nsenter", "restic"]) {
        return;
    }
    let world = World::of(1).await;
    let served = Served::new(&world);
    let commit = |version| {
        served
            .repository
            .commit(&(web(version) + "secrets = ['password']"))
    };
    store(&world, "password", "first").await;
    commit(1);
    served.follow(&world, &[]).await;
    runs(&world, 0, 1).await;
    let target = world.root().join("repository");
    let key = backups::init(&world, world.root(), &[target.to_str().unwrap()]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    store(&world, "password", "second").await;
    applied(&world, &commit(2)).await;
    runs(&world, 0, 2).await;

    let restore = ["restore", &key, "--project=shop", "--force"];
    world.cli(0, &restore).await.ok();
    // The first poll may have begun before the end of the restore.
    let mut polled_at_ms = None;
    for _ in 0..3 {
        let view = state(&world, 0, |view| view.polled_at_ms > polled_at_ms).await;
        polled_at_ms = view.polled_at_ms;
    }
    let revisions = world.client(0).history("shop").await.unwrap().items;
    let warnings = revisions.last().unwrap().warnings.concat();
    assert!(warnings.contains("runs as in a backup"), "{revisions:?}");
    runs(&world, 0, 1).await;
    commit(3);
    runs(&world, 0, 3).await;
    served.end().await;
    world.end().await;
}
