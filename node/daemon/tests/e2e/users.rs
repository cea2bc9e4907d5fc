//! Users with contexts and tokens, and the audit log.

use std::process::Stdio;

use serde_json::{Value, json};
use starling_api::{Client, ClientError, DeployRequest, JobRequest, JobState, codes};
use tokio::io::AsyncWriteExt as _;

use crate::browser::Browser;
use crate::sharing::words;
use crate::world::{CommandResult, SOON, World, finish, starling, start, until};

pub(crate) async fn world(count: usize) -> World {
    World::with(count, &words("--api 127.0.0.1:0")).await
}

async fn add_user(world: &World, flags: &str) -> String {
    let line = format!("user add {flags}");
    world.cli(0, &words(&line)).await.ok().trim().to_owned()
}

/// A command on a machine that has no daemon.
fn laptop(world: &World, line: &str) -> tokio::process::Command {
    let mut command = starling(&words(line));
    let home = world.root().join("laptop");
    command
        .env("XDG_CONFIG_HOME", &home)
        .env("XDG_DATA_HOME", &home);
    command
}

pub(crate) async fn run(world: &World, line: &str) -> CommandResult {
    finish(start(&mut laptop(world, line))).await
}

pub(crate) async fn add_context(world: &World, name: &str, line: &str) -> CommandResult {
    let mut command = laptop(world, &format!("context add {name}"));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(line.as_bytes())
        .await
        .unwrap();
    finish(child).await
}

pub(crate) fn job(keys: Value) -> JobRequest {
    let mut job = json!({"project": "shop", "restart": "always", "command": ["sleep", "1000"]});
    let keys = keys.as_object().unwrap().clone();
    job.as_object_mut().unwrap().extend(keys);
    serde_json::from_value(job).unwrap()
}

#[track_caller]
pub(crate) fn is_forbidden<T: std::fmt::Debug>(result: Result<T, ClientError>, text: &str) {
    let error = result.unwrap_err();
    let is_forbidden = error.api().is_some_and(|it| it.code == codes::FORBIDDEN);
    assert!(is_forbidden && error.to_string().contains(text), "{error}");
}

/// Has the daemon apply a file, and returns the outcome.
async fn apply(client: &Client, request: &DeployRequest) -> Result<(), ClientError> {
    let mut progress = client.apply(request).await?;
    while let Some(event) = progress.next().await {
        event?;
    }
    Ok(())
}

pub(crate) async fn deployer(world: &World, flags: &str) -> (String, Client) {
    let token = add_user(
        world,
        &format!("{flags} --role deployer --allow processes --token"),
    )
    .await;
    let client = Client::tls(token.parse().unwrap(), None, |_| {});
    (token, client)
}

#[tokio::test]
async fn a_file_that_a_deployer_may_not_apply_changes_nothing() {
    let world = world(1).await;
    let (admin, (token, ci)) = (world.client(0), deployer(&world, "ci --project shop").await);
    for project in ["shop", "bank"] {
        admin
            .submit(&job(json!({"project": project, "name": "old"})))
            .await
            .unwrap();
    }
    let toml = |keys: &str| {
        format!(
            "project = 'shop'\n[[job]]\nname = 'first'\ncommand = ['true']\n[[job]]\nname = 'last'\n{keys}"
        )
    };
    let compose = "name: shop\nsecrets: {key: {content: x}}\nservices:\n  first: {image: a, secrets: [key]}\n  last: {image: a, privileged: true}";
    let quota = "apiVersion: v1\nkind: ResourceQuota\nmetadata: {name: a, namespace: shop}\nspec: {hard: {cpu: 9}}";
    for (text, reason) in [
        (
            compose.to_owned(),
            "job last: the job needs the permission `privileged`",
        ),
        (toml("image = 'a'\nports = ['80:80']"), "--allow ports"),
        (
            toml("command = ['true']\nvolumes = ['bank_data']"),
            "bank_data",
        ),
        (
            toml("command = ['true']\nproject = 'bank'"),
            "project `bank`",
        ),
        (quota.to_owned(), "changes a quota"),
    ] {
        let path = world.root().join("file");
        std::fs::write(&path, &text).unwrap();
        let mut request = DeployRequest::new(text);
        request.prune = true;
        is_forbidden(ci.plan(&request).await, reason);
        is_forbidden(apply(&ci, &request).await, reason);
        for command in ["plan", "apply"] {
            let mut command = laptop(&world, &format!("{command} --prune -f {}", path.display()));
            let error = finish(start(command.env("STARLING_API_TOKEN", &token)))
                .await
                .fails(1);
            assert!(error.contains(reason), "{error}");
        }
    }
    let jobs = admin.jobs().await.unwrap().items;
    let is_untouched =
        |it: &starling_api::JobSummary| it.name == "old" && it.state == JobState::Active;
    assert!(jobs.len() == 2 && jobs.iter().all(is_untouched), "{jobs:?}");
    assert!(admin.secrets().await.unwrap().items.is_empty());
    apply(&ci, &DeployRequest::new(toml("command = ['true']")))
        .await
        .unwrap();

    // The daemon's child survives a file that is beyond the budget, so the error names the limit.
    let bomb = format!(
        "name: shop\nx-a: &a {}\nx-b: [{}]",
        "x".repeat(100_000),
        "*a,".repeat(9_000)
    );
    let error = ci
        .plan(&DeployRequest::new(bomb + "\nservices: {}"))
        .await
        .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("file:3: the files are too large"),
        "{error}"
    );
}

#[tokio::test]
async fn requests_without_a_credential_leave_the_changes_in_the_audit_log() {
    let world = world(1).await;
    add_user(&world, "ci --role viewer").await;
    world.cli(0, &words("user rm ci")).await.ok();
    let address = world.client(0).page().await.unwrap().address;
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = |n: u32| {
        let last = if n == 1_099 {
            "Connection: close\r\n"
        } else {
            ""
        };
        format!("POST /v1/jobs/j{n}/stop HTTP/1.1\r\nHost: localhost\r\n{last}\r\n")
    };
    let (requests, (mut input, mut output)) =
        ((0..1_100).map(request).collect::<String>(), stream.split());
    let mut sink = tokio::io::sink();
    tokio::try_join!(
        output.write_all(requests.as_bytes()),
        tokio::io::copy(&mut input, &mut sink)
    )
    .unwrap();
    let audit = world.cli(0, &["audit"]).await.ok();
    assert!(
        audit.contains("remove user") && audit.lines().count() < 50,
        "{audit}"
    );
    assert!(
        audit.contains("other requests") && audit.contains(" times)"),
        "{audit}"
    );
}

#[tokio::test]
async fn a_context_fails_over_and_ends_with_its_user() {
    let mut world = world(2).await;
    let line = add_user(&world, "alice --role admin").await;
    assert!(
        add_context(&world, "home", &line)
            .await
            .ok()
            .contains("as alice (admin)")
    );
    assert!(
        add_context(&world, "again", &line)
            .await
            .fails(1)
            .contains("was used")
    );
    run(&world, "run --name web --restart always -- sleep 1000")
        .await
        .ok();
    assert!(run(&world, "token").await.fails(1).contains("Unix socket"));
    let records = run(&world, "audit --user alice --json").await.json();
    let records = records["items"].as_array().unwrap().iter();
    let records: Vec<_> = records
        .map(|it| json!([it["action"], it["result"]]))
        .collect();
    let expected = [["register key", "ok"], ["submit job", "ok"]].map(|it| json!(it));
    assert_eq!(records[..2], expected);
    assert_eq!(records[2][1], "forbidden");

    let second = world.client(1);
    until("the second node knows the key", SOON, async || {
        let users = second.users().await.unwrap().items;
        let is_known = users
            .iter()
            .any(|it| it.kind == starling_api::CredentialKind::Key);
        is_known.then_some(()).ok_or_else(|| format!("{users:?}"))
    })
    .await;
    until("the context lists both nodes", SOON, async || {
        run(&world, "ps").await.ok();
        let contexts = run(&world, "context ls --json").await.json();
        let has_both = contexts[1]["nodes"][1].is_object();
        has_both.then_some(()).ok_or_else(|| contexts.to_string())
    })
    .await;
    world.fleet.kill(0, false);
    let audit = run(&world, "audit").await;
    assert!(
        audit.err.contains("records of node-0 are missing"),
        "{audit:?}"
    );

    let mut following = start(&mut laptop(&world, "events --follow"));
    let output = following.stdout.as_mut().unwrap();
    tokio::io::AsyncReadExt::read_u8(output).await.unwrap();
    world.cli(1, &words("user rm alice")).await.ok();
    assert!(finish(following).await.fails(1).contains("revoked"));
    run(&world, "context rm home").await.ok();
    run(&world, "ps").await.fails(3);
}

#[tokio::test]
async fn a_deployer_is_confined_to_its_project() {
    let world = world(1).await;
    let admin = world.client(0);
    let token = add_user(
        &world,
        "ci --role deployer --project shop --allow processes --token",
    )
    .await;
    let ci = Client::tls(token.parse().unwrap(), None, |_| {});
    let bank = job(json!({"project": "bank", "name": "db", "env": {"PASSWORD": "s3cret"}}));
    let bank = admin.submit(&bank).await.unwrap().job;
    let system = job(json!({"name": "agent", "priority": "system"}));
    admin.submit(&system).await.unwrap();
    admin
        .submit(&job(json!({"project": "shop_eu", "name": "web"})))
        .await
        .unwrap();

    let own = job(json!({"name": "app", "env": {"PASSWORD": "s3cret"}, "volumes": ["shop_data"]}));
    ci.submit(&own).await.unwrap();
    assert_eq!(ci.job("app").await.unwrap().spec.env["PASSWORD"], "s3cret");
    assert_eq!(ci.job("db").await.unwrap().spec.env["PASSWORD"], "(hidden)");
    assert_eq!(
        admin.job("db").await.unwrap().spec.env["PASSWORD"],
        "s3cret"
    );
    is_forbidden(ci.stop_job("db").await, "project `bank`");
    is_forbidden(
        ci.submit(&job(json!({"project": "bank"}))).await,
        "project `bank`",
    );
    is_forbidden(ci.submit(&system).await, "--allow privileged");
    is_forbidden(ci.restart_job("agent").await, "--allow privileged");
    is_forbidden(ci.submit_in_place_of(&bank, &own).await, "project `bank`");
    let step = json!({"restart": "never", "inputs": ["db"], "after_jobs": {"db": bank}});
    is_forbidden(ci.submit(&job(step)).await, "project `bank`");
    for volume in ["bank_data", "shop_eu_data"] {
        is_forbidden(ci.submit(&job(json!({"volumes": [volume]}))).await, volume);
        is_forbidden(ci.remove_volume(volume).await, volume);
    }

    // The daemon applies a pasted file with the user's role.
    let request = DeployRequest {
        text: "name = 'pasted'\nproject = 'shop'\ncommand = ['true']\nuser = 'root'".into(),
        ..DeployRequest::default()
    };
    let outcome = apply(&ci, &request).await.unwrap_err().to_string();
    assert!(outcome.contains("--allow privileged"), "{outcome}");

    let mut command = laptop(&world, "stop shop/app");
    finish(start(command.env("STARLING_API_TOKEN", &token)))
        .await
        .ok();
    let audit = world.cli(0, &words("audit --user ci")).await.ok();
    let has = |parts: [&str; 3]| {
        audit
            .lines()
            .any(|it| parts.iter().all(|part| it.contains(part)))
    };
    assert!(has(["check jobs", "shop/pasted", "forbidden"]), "{audit}");
    assert!(has(["stop job", "shop/app", "ok"]), "{audit}");
    let secret = token.split(['_', ',']).nth(1).unwrap();
    let all = world.cli(0, &words("audit --json")).await.ok();
    assert!(all.contains("add user") && !all.contains(secret) && !all.contains("s3cret"));
}

#[tokio::test]
async fn a_viewer_and_an_admin_use_the_web_ui_over_tls() {
    if !Browser::is_installed() {
        return;
    }
    let world = world(1).await;
    let web = world
        .client(0)
        .submit(&job(json!({"name": "web"})))
        .await
        .unwrap()
        .job;
    let token = add_user(&world, "wall --role viewer --token").await;
    let address = token.rsplit('@').next().unwrap();
    let mut browser = Browser::with(&["--ignore-certificate-errors"]);
    browser.go(&format!("https://{address}/#token={token}"));
    browser.shows("header", "Read-only");
    browser.eval(&format!("location.hash = '#/job/{web}'"));
    browser.shows(".heading .badge", "healthy 1/1");
    browser.counts(".heading button, [role=alert], nav [href='#/users']", 0);
    browser.click(".tabs", "Definition");
    browser.shows("[role=alert]", "user wall is a viewer");
    world.cli(0, &words("user rm wall")).await.ok();
    browser.shows("h1", "Sign in");

    // An admin has no token, and signs in with a link that its key has requested.
    let line = add_user(&world, "alice --role admin").await;
    add_context(&world, "home", &line).await.ok();
    browser.go(run(&world, "--context home open --print").await.ok().trim());
    browser.click("header", "Users");
    browser.shows("tbody", "alice");
    world.cli(0, &words("user rm alice")).await.ok();
    browser.shows("h1", "Sign in");
    // `close` would report the refused requests as console errors.
    drop(browser);
}
