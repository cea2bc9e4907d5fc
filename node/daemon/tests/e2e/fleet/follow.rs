//! Projects that follow a repository on a real git server.

use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use starling_api::fleet::FollowView;
use starling_api::{JobState, SetSecret};
use starling_testing::{free_port, has_programs};
use tokio::process::{Child, Command};

use crate::partitions::wires;
use crate::world::{SOON, World, finish, starling, start, until};

mod unattended;

pub(crate) struct Repository(PathBuf);

impl Repository {
    fn new(parent: &Path) -> Self {
        let repository = Self(parent.join("shop"));
        std::fs::create_dir_all(repository.0.join("deploy")).unwrap();
        repository.git("init -q -b main");
        repository
    }

    fn git(&self, line: &str) -> String {
        let mut git = std::process::Command::new("git");
        git.args(["-c", "user.name=test", "-c", "user.email=test@localhost"])
            .args(line.split(' '));
        let output = git.current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Returns the commit at the head.
    fn publish(&self) -> String {
        self.git("update-server-info");
        self.git("rev-parse HEAD")
    }

    fn commit(&self, text: &str) -> String {
        self.commit_files(&[("deploy/web.toml", text)])
    }

    pub(crate) fn commit_files(&self, files: &[(&str, &str)]) -> String {
        for (path, text) in files {
            let file = self.0.join(path);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        self.git("add -A");
        self.git("commit -q --allow-empty -m change");
        self.publish()
    }
}

/// A repository on a git server.
pub(crate) struct Served {
    pub(crate) repository: Repository,
    url: String,
    server: Child,
}

impl Served {
    pub(crate) fn new(world: &World) -> Self {
        let (directory, port) = (world.root().join("git"), free_port());
        Self {
            repository: Repository::new(&directory),
            url: format!("git://127.0.0.1:{port}/shop"),
            server: git_daemon(&directory, port, None),
        }
    }

    pub(crate) async fn end(mut self) {
        self.server.kill().await.unwrap();
    }

    /// Lets the project `shop` follow the directory `deploy`.
    pub(crate) async fn follow(&self, world: &World, more: &[&str]) {
        let line = [
            "follow",
            &self.url,
            "--path=deploy",
            "-p=shop",
            "--every=1s",
            "--detach",
        ];
        world.cli(0, &[&line, more].concat()).await.ok();
    }
}

pub(crate) async fn store(world: &World, name: &str, value: &str) {
    let secret = SetSecret {
        project: "shop".into(),
        name: name.into(),
        base64: BASE64.encode(value.as_bytes()),
        ..SetSecret::default()
    };
    world.client(0).set_secret(&secret).await.unwrap();
}

fn web(version: u32) -> String {
    format!(
        "[[job]]\nname = 'web'\nrestart = 'always'\ncommand = ['sleep', '100{version}']\nupdate = {{ watch = '100ms' }}\n"
    )
}

/// Waits until a version is the only one that runs, and returns its job.
async fn runs(world: &World, at: usize, version: u32) -> String {
    until("the version runs", SOON, async || {
        let jobs = world
            .client(at)
            .jobs()
            .await
            .map_err(|it| it.to_string())?
            .items;
        let [job] = &Vec::from_iter(jobs.iter().filter(|it| it.state == JobState::Active))[..]
        else {
            return Err(format!("{jobs:?}"));
        };
        let job = world
            .client(at)
            .job(&job.id)
            .await
            .map_err(|it| it.to_string())?;
        let is_it = job.spec.command[1] == format!("100{version}")
            && (job.summary.count, job.summary.running) == (1, 1);
        is_it
            .then(|| job.summary.id.clone())
            .ok_or_else(|| format!("{job:?}"))
    })
    .await
}

async fn state(world: &World, at: usize, holds: impl Fn(&FollowView) -> bool) -> FollowView {
    until("the following has the state", SOON, async || {
        let follows = world
            .client(at)
            .follows()
            .await
            .map_err(|it| it.to_string())?
            .items;
        follows
            .first()
            .filter(|it| holds(it))
            .cloned()
            .ok_or_else(|| format!("{follows:?}"))
    })
    .await
}

pub(crate) async fn fails_with(world: &World, at: usize, cause: &str) {
    state(world, at, |it| {
        it.error.as_ref().is_some_and(|it| it.contains(cause))
    })
    .await;
}

async fn poller(world: &World) -> usize {
    let name = state(world, 0, |it| it.polled_at_ms.is_some())
        .await
        .node
        .unwrap()
        .name;
    world
        .fleet
        .members
        .iter()
        .position(|it| it.name == name)
        .unwrap()
}

/// Serves the repositories in a directory by git's own protocol, in a network namespace if one is given.
fn git_daemon(directory: &Path, port: u16, network: Option<PathBuf>) -> Child {
    let mut command = Command::new("nsenter");
    command.args(network.map(|it| format!("--net={}", it.display())));
    let programs = Repository(directory.to_owned()).git("--exec-path");
    command.arg(format!("{programs}/git-daemon")).args([
        "--export-all",
        // A test restarts the server while its closed connections linger.
        "--reuseaddr",
        "--listen=127.0.0.1",
        &format!("--port={port}"),
    ]);
    start(command.arg(format!("--base-path={}", directory.display())))
}

#[tokio::test]
async fn a_project_follows_pushes_reverts_and_force_pushes_and_survives_its_poller() {
    if !has_programs(&["git", "busybox"]) {
        return;
    }
    let (mut world, port) = (World::of(3).await, free_port());
    let repository = Repository::new(&world.root().join("git"));
    let first = repository.commit(&web(1));
    let passwords = world.root().join("httpd.conf");
    std::fs::write(&passwords, "/:ann:secret\n").unwrap();
    let mut httpd = Command::new("busybox");
    httpd
        .args(["httpd", "-f", "-p", &format!("127.0.0.1:{port}"), "-c"])
        .arg(passwords)
        .arg("-h")
        .arg(&repository.0);
    let mut server = start(&mut httpd);
    let url = format!("http://127.0.0.1:{port}/.git");
    let follow = [
        "follow", &url, "--path", "deploy", "-p", "shop", "--every", "1s", "--secret", "git",
    ];
    assert!(
        world
            .cli(0, &follow[..8])
            .await
            .fails(1)
            .contains("cannot read the repository")
    );
    store(&world, "git", "ann:secret\n").await;
    assert!(world.cli(0, &follow).await.ok().contains(&first[..10]));
    runs(&world, 0, 1).await;

    let lost = poller(&world).await;
    let at = (lost + 1) % 3;
    world.fleet.kill(lost, false);
    let second = repository.commit(&web(2));
    runs(&world, at, 2).await;
    repository.git("revert --no-edit HEAD");
    repository.publish();
    runs(&world, at, 1).await;
    repository.git(&format!("reset -q --hard {first}"));
    repository.commit(&web(3));
    runs(&world, at, 3).await;
    assert!(
        world
            .cli(at, &["history", "shop"])
            .await
            .ok()
            .contains(&format!("(commit {})", &second[..10]))
    );
    assert!(
        world
            .cli(at, &["scale", "shop/web", "2"])
            .await
            .err
            .contains("the next poll undoes this")
    );
    let job = runs(&world, at, 3).await;

    let key = world.member(at).dir.join("node.key");
    for (text, cause) in [
        ("[[job]\n".to_owned(), "web.toml"),
        (
            format!("{}files = ['{}']", web(4), key.display()),
            "outside of the repository",
        ),
        (
            format!("{}files = ['../../../../node.key']", web(4)),
            "../node.key",
        ),
    ] {
        let commit = repository.commit(&text);
        fails_with(&world, at, &commit[..10]).await;
        fails_with(&world, at, cause).await;
    }
    repository.git("mv deploy/web.toml deploy/.keep");
    repository.git("commit -q -m empty");
    repository.publish();
    fails_with(&world, at, "has no Compose file, manifest or job file").await;
    server.kill().await.unwrap();
    fails_with(&world, at, "cannot read the repository").await;
    assert!(
        world
            .cli(at, &["status"])
            .await
            .out
            .contains("project shop is behind its repository")
    );
    assert_eq!(runs(&world, at, 3).await, job);
    world.cli(at, &["down", "shop"]).await.ok();
    assert_eq!(world.client(at).follows().await.unwrap().items, []);
    world.end().await;
}

#[tokio::test]
async fn a_commit_removes_jobs_only_after_its_updates_have_succeeded() {
    if !has_programs(&["git", "nsenter"]) {
        return;
    }
    let (world, port) = (World::of(1).await, free_port());
    let repository = Repository::new(&world.root().join("git"));
    let mut server = git_daemon(&world.root().join("git"), port, None);
    let url = format!("git://127.0.0.1:{port}/shop");
    let first = repository.commit(&(web(1) + &web(1).replace("web", "db")));
    world
        .cli(
            0,
            &[
                "follow", &url, "--path", "deploy", "-p", "shop", "--every", "1s", "--detach",
            ],
        )
        .await
        .ok();
    state(&world, 0, |it| it.commit.as_ref() == Some(&first)).await;
    world
        .job_when(0, "shop/web", |it| it.summary.running == 1)
        .await;
    repository.commit(&web(2).replace("sleep", "false").replace("100ms", "5s"));
    fails_with(&world, 0, "rolled back").await;
    assert_eq!(
        world.client(0).job("shop/db").await.unwrap().summary.state,
        JobState::Active
    );
    repository.commit(&web(3));
    runs(&world, 0, 3).await;
    server.kill().await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn a_refused_commit_changes_nothing() {
    if !has_programs(&["git", "nsenter"]) {
        return;
    }
    let (world, port) = (World::of(1).await, free_port());
    let repository = Repository::new(&world.root().join("git"));
    let mut server = git_daemon(&world.root().join("git"), port, None);
    let url = format!("git://127.0.0.1:{port}/shop");
    repository.commit(&web(1));
    let follow = [
        "follow", &url, "--path", "deploy", "-p", "shop", "--every", "1s", "--detach",
    ];
    world.cli(0, &follow).await.ok();
    let job = runs(&world, 0, 1).await;
    let assert_unchanged = async || {
        let jobs = world.client(0).jobs().await.unwrap().items;
        assert_eq!(
            Vec::from_iter(jobs.iter().map(|job| (&job.id, job.state))),
            [(&job, JobState::Active)]
        );
    };

    repository.commit(&(web(2).replace("web", "site") + "memory = '900GiB'"));
    fails_with(&world, 0, "memory").await;
    fails_with(&world, 0, "job site").await;
    assert_unchanged().await;

    server.kill().await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn a_commit_without_the_value_of_a_variable_is_refused() {
    if !has_programs(&["git", "nsenter"]) {
        return;
    }
    let (world, port) = (World::of(1).await, free_port());
    let repository = Repository::new(&world.root().join("git"));
    let mut server = git_daemon(&world.root().join("git"), port, None);
    let url = format!("git://127.0.0.1:{port}/shop");
    repository.commit(&(web(1) + "env = { PASSWORD = 'example' }"));
    let follow = [
        "follow", &url, "--path", "deploy", "-p", "shop", "--every", "1s", "--detach",
    ];
    world.cli(0, &follow).await.ok();
    let job = runs(&world, 0, 1).await;
    let assert_unchanged = async || {
        let jobs = world.client(0).jobs().await.unwrap().items;
        assert_eq!(
            Vec::from_iter(jobs.iter().map(|job| (&job.id, job.state))),
            [(&job, JobState::Active)]
        );
    };

    let commit_compose = |name: &str, keys: &str| {
        let text = format!("services: {{{name}: {{image: db, restart: always, {keys}}}}}");
        std::fs::write(repository.0.join("deploy/compose.yaml"), text).unwrap();
        repository.git("add -A");
        repository.git("commit -q -m compose");
        repository.publish()
    };
    repository.git("rm -q deploy/web.toml");
    std::fs::create_dir_all(repository.0.join("deploy")).unwrap();
    commit_compose("web", "environment: {PASSWORD: '${DB_PASSWORD}'}");
    fails_with(&world, 0, "the variable DB_PASSWORD is not set").await;
    for command in ["status", "follow"] {
        let text = world.cli(0, &[command]).await.out;
        assert!(
            text.contains("DB_PASSWORD") && text.contains("starling secret set"),
            "{text}"
        );
    }
    assert_unchanged().await;

    // An earlier commit may have had the optional file.
    commit_compose("web", "env_file: [{path: deleted.env, required: false}]");
    fails_with(
        &world,
        0,
        "lacks the env file deleted.env, and would change PASSWORD",
    )
    .await;

    // So may a user's `apply`.
    let file = crate::declared::write(&world, &(web(1) + "env = { TOKEN = 'example' }"));
    world
        .cli(0, &["apply", "-p", "shop", "-f", &file])
        .await
        .ok();
    for name in ["web", "renamed"] {
        commit_compose(
            name,
            &format!("env_file: [{{path: {name}.env, required: false}}]"),
        );
        let cause = format!("lacks the env file {name}.env, and would change TOKEN");
        fails_with(&world, 0, &cause).await;
    }
    server.kill().await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn commits_have_the_permissions_of_the_user_and_drift_is_shown() {
    if !has_programs(&["git", "nsenter"]) {
        return;
    }
    let (world, port) = (World::with(1, &["--api", "127.0.0.1:0"]).await, free_port());
    let repository = Repository::new(&world.root().join("git"));
    let (mut server, url) = (
        git_daemon(&world.root().join("git"), port, None),
        format!("git://127.0.0.1:{port}/shop"),
    );
    let add = [
        "user",
        "add",
        "ci",
        "--role",
        "deployer",
        "--project",
        "shop",
        "--allow",
        "processes",
        "--token",
    ];
    let token = world.cli(0, &add).await.ok();
    let follow = async |project: &str, every: &str| {
        let mut command = starling(&[
            "follow", &url, "--path", "deploy", "-p", project, "--every", every, "--detach",
        ]);
        finish(start(
            command
                .env("STARLING_API_TOKEN", token.trim())
                .env("XDG_DATA_HOME", world.root()),
        ))
        .await
    };
    assert!(
        follow("bank", "1s")
            .await
            .fails(1)
            .contains("may not use project")
    );
    let foreign = world.root().join("bank.toml");
    std::fs::write(&foreign, "project = 'bank'\nname = 'web'\nimage = 'web'").unwrap();
    for args in [
        &["outdated", "-p", "bank"][..],
        &["apply", "--pull", "-f", foreign.to_str().unwrap()],
    ] {
        let mut command = starling(args);
        let refused = finish(start(
            command
                .env("STARLING_API_TOKEN", token.trim())
                .env("XDG_DATA_HOME", world.root()),
        ))
        .await;
        assert!(refused.fails(1).contains("may not use project"));
    }
    repository.commit(&format!("{}priority = 'system'", web(1)));
    follow("shop", "1s").await.ok();
    fails_with(&world, 0, "privileged").await;
    repository.commit(&web(1));
    runs(&world, 0, 1).await;
    assert_eq!(
        world.client(0).history("shop").await.unwrap().items[0].author,
        "ci"
    );

    follow("shop", "1h").await.ok();
    state(&world, 0, |it| it.polled_at_ms.is_some()).await;
    world.cli(0, &["scale", "shop/web", "2"]).await.ok();
    let status = world.cli(0, &["status"]).await.out;
    assert!(
        status.contains("project shop differs from commit") && status.contains("in web"),
        "{status}"
    );
    follow("shop", "1s").await.ok();
    runs(&world, 0, 1).await;
    world.cli(0, &["user", "rm", "ci"]).await.ok();
    fails_with(&world, 0, "was removed").await;
    world.cli(0, &["follow", "--stop", "-p", "shop"]).await.ok();
    server.kill().await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn the_newest_commit_runs_after_a_partition() {
    let Some(wires) = has_programs(&["git", "nsenter"])
        .then(|| wires(3))
        .flatten()
    else {
        return;
    };
    let world = World::on(&wires, 3).await;
    // Each machine has a mirror, so that the one that is cut off can lag behind.
    let mirror = |at: usize| world.root().join(format!("git-{at}"));
    let repository = Repository::new(&world.root().join("git"));
    let push = |at: usize| {
        repository.git(&format!(
            "push -q {} main",
            mirror(at).join("shop").display()
        ));
    };
    repository.commit(&web(1));
    let mut servers = Vec::new();
    for at in 0..3 {
        repository.git(&format!(
            "init -q --bare -b main {}",
            mirror(at).join("shop").display()
        ));
        push(at);
        servers.push(git_daemon(&mirror(at), 9418, Some(wires.file(at))));
    }
    world
        .cli(
            0,
            &[
                "follow",
                "git://127.0.0.1/shop",
                "--path",
                "deploy",
                "-p",
                "shop",
                "--every",
                "1s",
                "--detach",
            ],
        )
        .await
        .ok();
    runs(&world, 0, 1).await;
    let alone = poller(&world).await;
    let others = [(alone + 1) % 3, (alone + 2) % 3];
    wires.disconnect(alone).unwrap();
    let older = repository.commit(&web(2));
    let newest = repository.commit(&web(3));
    others.into_iter().for_each(push);
    runs(&world, others[0], 3).await;
    // This command is the later one, and wins when the partition ends.
    repository.git(&format!(
        "push -q {} {older}:refs/heads/main",
        mirror(alone).join("shop").display()
    ));
    state(&world, alone, |it| it.commit.as_ref() == Some(&older)).await;
    servers[alone].kill().await.unwrap();
    wires.reconnect(alone).unwrap();
    world.formed(3).await;
    push(alone);
    servers[alone] = git_daemon(&mirror(alone), 9418, Some(wires.file(alone)));
    state(&world, alone, |it| {
        it.commit.as_ref() == Some(&newest) && it.error.is_none()
    })
    .await;
    for at in 0..3 {
        runs(&world, at, 3).await;
    }
    for mut server in servers {
        server.kill().await.unwrap();
    }
    world.end().await;
}

#[tokio::test]
async fn a_repository_with_sha256_objects_is_followed() {
    if !has_programs(&["git"]) {
        return;
    }
    let world = World::of(1).await;
    let served = Served::new(&world);
    std::fs::remove_dir_all(served.repository.0.join(".git")).unwrap();
    served
        .repository
        .git("init -q -b main --object-format=sha256");
    served.repository.commit(&web(1));
    served.follow(&world, &[]).await;
    runs(&world, 0, 1).await;
    served.end().await;
    world.end().await;
}
