//! Deploying from the command line and through the API: crash reports, exported job files, and `down`.

use std::fs;
use std::path::Path;

use starling_api::{
    ClientError, DeployEvent, DeployEventKind, DeployRequest, JobState, JobSummary, PlanAction,
    Streamed, codes,
};

use crate::world::{CommandResult, SOON, World, finish, starling, start, until};

/// Runs a command in a directory.
async fn cli_in(world: &World, directory: &Path, args: &[&str]) -> CommandResult {
    let mut command = starling(args);
    command.env("STARLING_DATA_DIR", &world.member(0).dir);
    finish(start(command.current_dir(directory))).await
}

/// A `[[job]]` table of a service that runs `script`.
fn service(name: &str, script: &str, keys: &str) -> String {
    format!(
        "[[job]]\nname = '{name}'\nrestart = 'always'\ncpu = 0.01\ncommand = ['sh', '-c', \"{script}\"]\n{keys}\n"
    )
}

async fn open_jobs(world: &World) -> Vec<JobSummary> {
    let mut jobs = world.client(0).jobs().await.unwrap().items;
    jobs.retain(|job| job.state == JobState::Active);
    jobs
}

/// Asserts that applying a job's exported file would change nothing.
pub(crate) async fn assert_export_is_unchanged(world: &World, job: &str) {
    let client = world.client(0);
    let text = client.job_file(job).await.unwrap().text;
    let plan = client.plan(&DeployRequest::new(&text)).await.unwrap();
    assert!(!plan.changes, "{plan:?}\n{text}");
}

/// Reads a progress stream to its end, and returns its last event.
async fn outcome(mut events: Streamed<DeployEvent>) -> Result<DeployEvent, ClientError> {
    let mut last = DeployEvent::default();
    while let Some(event) = events.next().await {
        last = event?;
    }
    assert_eq!(last.kind, DeployEventKind::Done);
    Ok(last)
}

#[tokio::test]
async fn down_stops_dependents_first_and_spares_other_projects() {
    let world = World::of(1).await;
    let shop = world.root().join("shop");
    fs::create_dir(&shop).unwrap();
    let order = world.root().join("order");
    let script = |name: &str| {
        let order = order.display();
        format!(
            "trap 'echo {name} >>{order}; exit' TERM; touch up; while :; do sleep 1 & wait; done"
        )
    };
    let ready = "ready = { command = ['test', '-e', 'up'], every = '100ms', timeout = '10s' }";
    let file = service("db", &script("db"), &format!("{ready}\nvolumes = ['data']"))
        + &service(
            "web",
            &script("web"),
            &format!("{ready}\nafter = ['db:healthy']"),
        )
        + "[[job]]\nname = 'backup'\nschedule = '0 0 1 1 *'\ncommand = ['sleep', '1000']\n";
    fs::write(shop.join("jobs.toml"), file).unwrap();
    let other = world.submit(0, &["--", "sleep", "1000"]).await;
    cli_in(&world, &shop, &["apply"]).await.ok();
    world.cli(0, &["trigger", "backup"]).await.ok();
    world
        .job_when(0, "web", |job| job.tasks[0].ready == Some(true))
        .await;

    fs::write(shop.join("none.toml"), "job = []").unwrap();
    let plan = cli_in(&world, &shop, &["plan", "--prune", "-f", "none.toml"]).await;
    assert!(plan.code == 2 && plan.out.contains("3 removed"), "{plan:?}");
    let bind = "services: {a: {image: x, volumes: [undeclared:/a]}}";
    fs::write(shop.join("bind.yaml"), bind).unwrap();
    for args in [
        &["plan", "-f", "bind.yaml"][..],
        &["plan", "--no-such-flag"],
    ] {
        cli_in(&world, &shop, args).await.fails(1);
    }

    let stopped = cli_in(&world, &shop, &["down", "--json"]).await.json();
    assert_eq!(stopped.as_array().unwrap().len(), 4, "{stopped}");
    assert_eq!(fs::read_to_string(order).unwrap(), "web\ndb\n");
    let left: Vec<_> = open_jobs(&world)
        .await
        .into_iter()
        .map(|job| job.id)
        .collect();
    assert_eq!(left, [other]);
    assert_eq!(world.client(0).volumes().await.unwrap().items.len(), 1);
    let again = world.cli(0, &["down", "shop"]).await;
    assert!(
        again.code == 0 && again.err.contains("no running jobs"),
        "{again:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn apply_reports_a_crash_loop_but_not_a_single_exit_or_a_wait() {
    let world = World::of(1).await;
    let apply = async |project: &str, text: &str, flags: &[&str]| {
        let file = format!("{project}.toml");
        fs::write(world.root().join(&file), text).unwrap();
        let args = [&["apply", "-p", project, "-f", &file], flags].concat();
        cli_in(&world, world.root(), &args).await
    };
    let crash = service("db", "echo no password >&2; exit 3", "");
    let broken = async {
        let first = apply("broken", &crash, &[]).await.fails(1);
        for part in ["broken/db is crash-looping", "exit code 3", "no password"] {
            assert!(first.contains(part), "{first}");
        }
        let second = apply("broken", &crash, &[]).await;
        assert!(
            second.code == 1 && second.out.contains("unchanged, but crash-looping"),
            "{second:?}"
        );
        apply("broken", &crash, &["--detach"]).await.ok();
        let dependent = crash.clone() + &service("web", "sleep 1000", "after = ['db:succeeded']");
        let error = apply("broken", &dependent, &[]).await.fails(1);
        assert!(error.contains("`web` waits until `db`"), "{error}");
    };
    let marker = world.root().join("started");
    let once = format!("mkdir {} && exit 1; exec sleep 1000", marker.display());
    let text = service("once", &once, "") + &service("waits", "sleep 1000", "after = ['missing']");
    let ((), working) = tokio::join!(broken, apply("working", &text, &[]));
    assert!(
        working.code == 0 && working.err.contains("working/waits is"),
        "{working:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn an_exported_job_is_unchanged_also_without_a_project() {
    let world = World::of(1).await;
    let flags = [
        "--name", "solo", "--memory", "64MiB", "--env", "A=b", "--", "sleep", "1000",
    ];
    let job = world.submit(0, &flags).await;
    let bystander = world
        .submit(0, &["--name", "other", "--", "sleep", "1000"])
        .await;
    let text = world.cli(0, &["inspect", "--toml", "solo"]).await.ok();
    assert_eq!(text, world.client(0).job_file(&job).await.unwrap().text);
    let file = world.root().join("job.toml");
    fs::write(&file, &text).unwrap();
    let out = cli_in(&world, world.root(), &["apply", "--prune"])
        .await
        .ok();
    assert_eq!(out, format!("{job}  solo  unchanged\n"));
    fs::write(&file, text.replace("1000", "2000")).unwrap();
    cli_in(&world, world.root(), &["apply", "--prune"])
        .await
        .ok();
    let open = open_jobs(&world).await;
    assert!(
        open.len() == 2 && open.iter().all(|open| open.id != job),
        "{open:?}"
    );
    assert!(open.iter().any(|open| open.id == bystander));
    world.end().await;
}

#[tokio::test]
async fn the_daemon_applies_pasted_text_after_the_client_has_left() {
    let world = World::of(1).await;
    let client = world.client(0);
    let keys = "files = [{ text = 'hello', dest = 'in' }]\nupdate = { watch = '100ms' }";
    let text =
        service("db", "exec sleep 1000", "") + &service("web", "cat in; exec sleep 1000", keys);
    let mut request = DeployRequest::new(text);
    let refused = client.plan(&request).await.unwrap_err();
    assert_eq!(refused.api().unwrap().field.as_deref(), Some("project"));
    request.project = Some("shop".into());
    let plan = client.plan(&request).await.unwrap();
    assert!(
        plan.changes && plan.project == "shop" && plan.steps.len() == 2,
        "{plan:?}"
    );
    drop(client.apply(&request).await.unwrap());
    until("both services run", SOON, async || {
        match &open_jobs(&world).await[..] {
            [web, db] if web.running + db.running == 2 => Ok(()),
            jobs => Err(format!("{jobs:?}")),
        }
    })
    .await;

    let db = client.job_summary("shop/db").await.unwrap().id;
    let text = client.job_file("shop/web").await.unwrap().text;
    assert_export_is_unchanged(&world, "shop/web").await;
    let edited = DeployRequest::new(text.replace("1000", "2000"));
    let steps = client.plan(&edited).await.unwrap().steps;
    assert_eq!(
        (steps[0].action, steps[1].action),
        (PlanAction::Changed, PlanAction::Kept)
    );
    assert_eq!(steps[0].changes, ["command"]);
    // The first apply holds the project until its last submission is acknowledged.
    let events = until("the project is free", SOON, async || {
        client
            .apply(&edited)
            .await
            .map_err(|error| error.to_string())
    });
    outcome(events.await).await.unwrap();
    assert_eq!(client.job_summary(&db).await.unwrap().running, 1);

    let local = DeployRequest::new("command = ['true']\nfiles = ['daemon.log']");
    let refused = client.apply(&local).await.unwrap_err();
    assert_eq!(refused.api().unwrap().code, codes::INVALID);
    assert!(refused.to_string().contains("starling apply"), "{refused}");

    // An update that never completes holds the project, until `down` cancels it.
    let stuck = DeployRequest::new(format!("ready = {{ command = ['false'] }}\n{text}"));
    let mut events = client.apply(&stuck).await.unwrap();
    while !events
        .next()
        .await
        .unwrap()
        .unwrap()
        .text
        .starts_with("updating")
    {}
    let busy = client.apply(&request).await.unwrap_err();
    assert_eq!(busy.api().unwrap().code, codes::BUSY);
    outcome(client.down("shop").await.unwrap()).await.unwrap();
    assert!(outcome(events).await.is_err());
    let jobs = client.jobs().await.unwrap().items;
    assert!(
        jobs.iter()
            .all(|job| job.running == 0 && job.state != JobState::Active),
        "{jobs:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn a_job_with_files_can_be_edited_on_a_node_that_never_had_them() {
    let mut world = World::of(1).await;
    let file = "project = 'shop'\nname = 'cat'\ncommand = ['cat', 'in']\nfiles = [{ text = 'hello', dest = 'in' }]";
    let events = world
        .client(0)
        .apply(&DeployRequest::new(file))
        .await
        .unwrap();
    outcome(events).await.unwrap();
    world.over(0, "shop/cat").await;
    let text = world.client(0).job_file("shop/cat").await.unwrap().text;
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let edited = DeployRequest::new(text.replace("name = \"cat\"", "name = \"copy\""));
    outcome(world.client(1).apply(&edited).await.unwrap())
        .await
        .unwrap();
    assert_eq!(world.over(1, "shop/copy").await.summary.succeeded, 1);
    world.end().await;
}
