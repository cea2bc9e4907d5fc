//! Secrets: where their values are, and what a task can do without their holders.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use data_encoding::{BASE64_NOPAD, HEXLOWER, HEXUPPER};
use starling_api::{SetSecret, TaskState};

use crate::world::{SOON, World, finish, temp_dir, until, until_true};

/// Tasks print values in capitals, so that their logs show what they got without containing it.
pub(crate) const VALUE: &str = "correct-horse-battery-staple";

/// A value as text, in hexadecimal, and in Base64 at each alignment.
fn encodings(value: &str) -> Vec<String> {
    let bytes = value.as_bytes();
    let base64 = (0..3).map(|skip| {
        let rest = &bytes[skip..];
        BASE64_NOPAD.encode(&rest[..rest.len() / 3 * 3])
    });
    let others = [
        value.to_owned(),
        HEXLOWER.encode(bytes),
        HEXUPPER.encode(bytes),
    ];
    base64.chain(others).collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let found = entries.flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files(&entry.path()),
        Ok(kind) if kind.is_file() => vec![entry.path()],
        _ => Vec::new(),
    });
    found.collect()
}

/// Searches the data directories and logs of all members, and the API's responses about `jobs`.
pub(crate) async fn assert_found_nowhere(world: &World, value: &str, jobs: &[&str]) {
    let mut places = Vec::new();
    for file in files(world.root()) {
        let bytes = fs::read(&file).unwrap_or_default();
        places.push((
            file.display().to_string(),
            String::from_utf8_lossy(&bytes).into_owned(),
        ));
    }
    assert!(
        places
            .iter()
            .any(|(name, _)| name.contains("secrets/held/"))
    );
    let mut commands = vec![
        vec!["events", "--json"],
        vec!["audit", "--json"],
        vec!["ps", "--all", "--json"],
        vec!["secret", "ls", "--all", "--json"],
    ];
    for job in jobs {
        commands.extend([vec!["inspect", job, "--json"], vec!["logs", job]]);
    }
    for command in commands {
        places.push((command.join(" "), world.cli(0, &command).await.ok()));
    }
    for encoded in encodings(value) {
        for (place, text) in &places {
            assert!(!text.contains(&encoded), "{place} contains {encoded}");
        }
    }
}

/// Runs a script in which `starling` talks to a member, and returns its output.
pub(crate) async fn script(world: &World, at: usize, dir: &Path, script: &str) -> String {
    finish(crate::items::script(world, at, dir, script))
        .await
        .ok()
}

/// Waits until a job's output has a line that starts with `start` and is not `known`, and returns its rest.
pub(crate) async fn line(
    world: &World,
    at: usize,
    job: &str,
    (start, known): (&str, &str),
) -> String {
    until("the task prints a line", SOON, async || {
        let output = world.cli(at, &["logs", job]).await;
        let mut lines = output.out.lines().filter_map(|it| it.strip_prefix(start));
        let found = lines.rfind(|rest| *rest != known).map(str::to_owned);
        found.ok_or_else(|| format!("{output:?}"))
    })
    .await
}

/// Waits until exactly three members report the only secret, none of which is `lost`. Returns their positions.
async fn holders(world: &World, at: usize, lost: Option<usize>) -> Vec<usize> {
    until("three members hold the secret", SOON, async || {
        let secrets = world
            .client(at)
            .secrets()
            .await
            .map_err(|it| it.to_string())?;
        let names = secrets.items.iter().flat_map(|it| &it.holders);
        let found: Vec<usize> = names
            .filter_map(|it| it.name["node-".len().min(it.name.len())..].parse().ok())
            .collect();
        let is_complete = found.len() == 3 && lost.is_none_or(|lost| !found.contains(&lost));
        is_complete
            .then_some(found)
            .ok_or_else(|| format!("{secrets:?}"))
    })
    .await
}

#[tokio::test]
async fn a_value_is_stored_nowhere_and_a_node_that_restarts_alone_starts_its_task() {
    let (mut world, dir) = (World::of(4).await, temp_dir());
    let set = format!("printf %s {VALUE} | starling secret set db");
    script(&world, 0, dir.path(), &set).await;
    assert!(
        script(&world, 1, dir.path(), &set)
            .await
            .contains("unchanged")
    );
    let holders = holders(&world, 0, None).await;
    let host = (0..4).find(|at| !holders.contains(at)).unwrap();
    let on = format!("--constraint=name=node-{host}");
    let show = r#"echo "$DB $(cat $STARLING_SECRETS/db)" | tr a-z A-Z; echo "dir $STARLING_SECRETS"; exec sleep 1000"#;
    let service = [
        &on,
        "--restart=always",
        "--secret=db",
        "--secret=db,env=DB",
        "--",
        "sh",
        "-c",
        show,
    ];
    let (job, other) = (
        world.submit(host, &service).await,
        world.submit(host, &service).await,
    );
    let expected = format!("{VALUE} {VALUE}\n").to_uppercase();
    let first = line(&world, host, &job, ("dir ", "")).await;
    let others = line(&world, host, &other, ("dir ", "")).await;
    assert!(
        world
            .cli(0, &["logs", &job])
            .await
            .ok()
            .starts_with(&expected)
    );
    let mode = |path: &str| fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!((mode(&first), mode(&format!("{first}/db"))), (0o700, 0o400));
    assert_found_nowhere(&world, VALUE, &[&job]).await;
    let audit = world.cli(0, &["audit"]).await.ok();
    assert!(
        audit.contains(&format!("read secret for job {job}")),
        "{audit}"
    );
    assert!(
        world
            .cli(0, &["secret", "rm", "db"])
            .await
            .fails(1)
            .contains("uses the secret")
    );

    // A power cut empties tmpfs. Without its sealed copy, the other job is like one that is new on this host.
    for at in 0..4 {
        world.keep_address(at).await;
    }
    world.noted(host).await;
    world.fleet.kill_all(false);
    for dir in [&first, &others] {
        fs::remove_dir_all(Path::new(dir).parent().unwrap()).unwrap();
    }
    let copies = world.member(host).dir.join("secrets/jobs");
    fs::remove_dir_all(copies.join(&other)).unwrap();
    world.boot(host).await;
    let second = line(&world, host, &job, ("dir ", &first)).await;
    assert_eq!(fs::read_to_string(format!("{second}/db")).unwrap(), VALUE);
    until("`why` names the secret", SOON, async || {
        let why = world.cli(host, &["why", &format!("{other}.0")]).await;
        let is_named = why.out.contains("the secret db: no admin node");
        is_named.then_some(()).ok_or_else(|| format!("{why:?}"))
    })
    .await;
    for at in holders {
        world.boot(at).await;
    }
    line(&world, host, &other, ("dir ", &others)).await;
    world.formed(4).await;

    for job in [&job, &other] {
        world.cli(host, &["stop", job]).await.ok();
        assert_eq!(
            world.over(host, job).await.tasks[0].state,
            TaskState::Stopped
        );
    }
    until_true("the host deletes the values", SOON, || {
        !Path::new(&second).exists() && files(&copies).is_empty()
    })
    .await;
    assert_found_nowhere(&world, VALUE, &[&job]).await;
    world.end().await;
}

#[tokio::test]
async fn a_lost_holder_is_replaced_and_learns_of_a_removal_when_it_returns() {
    const SIZE: usize = 100_000;
    let mut world = World::of(4).await;
    let request = SetSecret {
        name: "db".into(),
        base64: data_encoding::BASE64.encode(&vec![7; SIZE]),
        ..SetSecret::default()
    };
    world.client(0).set_secret(&request).await.unwrap();
    let lost = *holders(&world, 0, None).await.last().unwrap();
    let dirs = [0, 1, 2, 3].map(|at| world.member(at).dir.join("secrets"));
    let has_value = |dir: &PathBuf| {
        let mut sizes = files(dir).into_iter().flat_map(fs::metadata);
        sizes.any(|meta| meta.len() >= SIZE as u64)
    };
    world.keep_address(lost).await;
    world.fleet.kill(lost, false);
    holders(&world, 0, Some(lost)).await;
    world.cli(0, &["secret", "rm", "db"]).await.ok();
    assert_eq!(
        dirs.each_ref().map(has_value),
        [0, 1, 2, 3].map(|at| at == lost)
    );
    world.boot(lost).await;
    until_true("no member has the value", SOON, || {
        !dirs.iter().any(has_value)
    })
    .await;
    let refusal = world.cli(0, &["run", "--secret=db", "--", "true"]).await;
    assert!(
        refusal.err.contains("starling secret set db"),
        "{refusal:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn a_service_fails_over_without_its_admin_and_the_recovery_key_restores_all_secrets() {
    let (mut world, dir) = (World::of(1).await, temp_dir());
    let set = format!(
        "for name in db unused gone; do printf {VALUE} | starling secret set $name; done
        starling run --name app --restart always --secret db,env=DB -- sh -c 'echo got $DB $$ | tr a-z A-Z; exec sleep 1000'"
    );
    script(&world, 0, dir.path(), &set).await;
    let first = line(&world, 0, "app", ("GOT ", "")).await;
    let token = world.cli(0, &["token", "--role=worker"]).await.ok();
    world
        .fleet
        .add_with_token(token.trim().to_owned())
        .await
        .unwrap();
    world.formed(2).await;
    let status = world.cli(0, &["status", "--json"]).await.out;
    assert!(
        status.contains("no recovery key can restore them: db, gone, unused"),
        "{status}"
    );
    let change = "starling recovery-key >key; starling secret rm gone; printf new | starling secret set db 2>&1";
    let output = script(&world, 0, dir.path(), change).await;
    assert!(output.contains("also after `restart`: app;"), "{output}");
    until(
        "the snapshot for `whatif` has the standby",
        SOON,
        async || {
            let snapshot = world.client(0).snapshot().await.unwrap();
            let needs = snapshot.jobs[0].needs.clone().unwrap();
            let has_standby = needs
                .secret_holders
                .iter()
                .flatten()
                .any(|it| it == &["node-0", "node-1"]);
            has_standby
                .then_some(())
                .ok_or_else(|| format!("{needs:?}"))
        },
    )
    .await;
    assert_found_nowhere(&world, VALUE, &["app"]).await;

    world.fleet.kill(0, true);
    let second = line(&world, 1, "app", ("GOT ", &first)).await;
    assert!(second.starts_with(&VALUE.to_uppercase()), "{second}");
    let recover = "starling trust grant node-1 --role admin --recovery-key key
        starling expel node-0 --recovery-key key 2>&1
        starling run --wait --secret db,env=A --secret unused,env=B -- sh -c 'echo $A $B | tr a-z A-Z'";
    let output = script(&world, 1, dir.path(), recover).await;
    let values = format!("new {VALUE}").to_uppercase();
    for part in [
        "restored 2 secrets",
        "secret unused (1-",
        "possibly all secrets",
        &values,
    ] {
        assert!(output.contains(part), "{output}");
    }
    world.cli(1, &["stop", "app"]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_worker_gets_a_secret_only_with_granted_labels_and_expel_names_it() {
    let (mut world, dir) = (World::of(1).await, temp_dir());
    let set = format!("for name in db unused; do printf {VALUE} | starling secret set $name; done");
    script(&world, 0, dir.path(), &set).await;
    let token = world.cli(0, &["token", "--role=worker"]).await.ok();
    world.fleet.set_flags(&["--label=site=home"]);
    world
        .fleet
        .add_with_token(token.trim().to_owned())
        .await
        .unwrap();
    world.formed(2).await;
    let show = "echo $DB | tr a-z A-Z";
    let run = [
        "run",
        "--wait",
        "--constraint=site=home",
        "--secret=db,env=DB",
        "--",
        "sh",
        "-c",
        show,
    ];
    let waiting = world.submit(0, &run[2..]).await;
    until("`why` names the missing grant", SOON, async || {
        let why = world.cli(0, &["why", &format!("{waiting}.0")]).await;
        let is_named = why.out.contains("trust grant");
        is_named.then_some(()).ok_or_else(|| format!("{why:?}"))
    })
    .await;
    assert!(files(&world.member(1).dir.join("secrets")).is_empty());
    assert!(
        world
            .cli(1, &["secret", "ls"])
            .await
            .fails(1)
            .contains("not an admin")
    );

    world
        .cli(0, &["trust", "grant", "node-1", "--label=site=home"])
        .await
        .ok();
    assert_eq!(world.cli(0, &run).await.ok().trim(), VALUE.to_uppercase());
    assert_found_nowhere(&world, VALUE, &[]).await;
    assert!(files(&world.member(1).dir.join("secrets/held")).is_empty());
    let report = world.cli(0, &["expel", "node-1"]).await;
    let report = report.out + &report.err;
    assert!(
        report.contains("secret db (1-") && !report.contains("unused"),
        "{report}"
    );
    world.fleet.kill(1, false);
    world.end().await;
}
