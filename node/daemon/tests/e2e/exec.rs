//! `starling exec`: running commands inside tasks.

use std::process::Stdio;

use data_encoding::BASE64;
use starling_api::{
    ClientError, ExecInput, ExecRequest, JobRequest, TaskState, TerminalSize, codes,
};
use tokio::io::AsyncWriteExt;

use crate::containers::running::in_container;
use crate::containers::runtime::Runtime;
use crate::sharing::words;
use crate::world::{SOON, World, finish, starling, start, until, until_true};

#[tokio::test]
async fn a_command_runs_where_the_task_runs() {
    let world = World::of(2).await;
    let job = [
        "--name",
        "web",
        "--constraint",
        "name=node-1",
        "--env",
        "MINE=yes",
        "--",
    ];
    let sleeps = ["sh", "-c", "echo here >mark; exec sleep 1000"];
    let id = world.submit(0, &[&job[..], &sleeps].concat()).await;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    // The command is sent from another node, runs with the task's directory and environment, and returns its exit code.
    let script = "cat mark; echo $MINE $STARLING_TASK; echo wrong >&2; exit 7";
    let output = world
        .cli(0, &["exec", "web", "--", "sh", "-c", script])
        .await;
    assert_eq!(output.out, format!("here\nyes {id}.0\n"), "{output:?}");
    assert_eq!((output.code, &*output.err), (7, "wrong\n"));
    let error = world
        .cli(0, &["exec", "web", "--", "no-such-program"])
        .await
        .fails(1);
    assert!(error.contains("no such program"), "{error}");

    // Standard input is forwarded completely, including end of file.
    let mut command = starling(&["exec", "-i", "web.0", "--", "wc", "-c"]);
    command.env("STARLING_DATA_DIR", &world.member(0).dir);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(&[b'x'; 300_000]).await.unwrap();
    drop(stdin);
    assert_eq!(finish(child).await.ok().trim(), "300000");

    let events = world.cli(0, &["events", "--job", &id]).await.ok();
    assert!(
        events.contains("running `wc -c` in task web.0")
            && events.contains("requested through node-0"),
        "{events}"
    );
    at_a_terminal(&world, &format!("{id}.0")).await;
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    world.end().await;
}

async fn at_a_terminal(world: &World, task: &str) {
    let size = |columns, rows| Some(TerminalSize { columns, rows });
    let request = ExecRequest {
        command: ["sh"].map(str::to_owned).to_vec(),
        terminal: size(91, 17),
        ..ExecRequest::default()
    };
    let client = world.client(0);
    let mut output = client.exec(task, &request).await.unwrap();
    let session = output.next().await.unwrap().unwrap().session.unwrap();
    let (mut text, mut code, mut asked) = (String::new(), None, 0);
    let input = |text: &str| ExecInput {
        base64: Some(BASE64.encode(text.as_bytes())),
        ..ExecInput::default()
    };
    client
        .exec_input(&session, &input("stty size\n"))
        .await
        .unwrap();
    while let Some(piece) = output.next().await {
        let piece = piece.unwrap();
        let chunk = piece
            .chunk
            .and_then(|chunk| chunk.bytes())
            .unwrap_or_default();
        text += &String::from_utf8_lossy(&chunk);
        code = piece.exit_code.or(code);
        if asked == 0 && text.contains("17 91") {
            asked = 1;
            let resized = ExecInput {
                terminal: size(100, 30),
                ..ExecInput::default()
            };
            client.exec_input(&session, &resized).await.unwrap();
            client
                .exec_input(&session, &input("stty size; exit 5\n"))
                .await
                .unwrap();
        }
    }
    assert!(text.contains("30 100"), "{text}");
    assert_eq!(code, Some(5));
    let late = client.exec_input(&session, &input("x")).await;
    let is_finished = |error: &ClientError| matches!(error, ClientError::Refused(error) if error.code == codes::ALREADY_FINISHED);
    assert!(late.as_ref().is_err_and(is_finished), "{late:?}");
}

/// Runs a command of the project `shop` as a user, checks who sees it, and removes the user.
async fn a_user_runs_a_command(world: &World, job: JobRequest) {
    let job = JobRequest {
        project: Some("shop".into()),
        name: Some("app".into()),
        constraints: vec!["name=node-1".into()],
        grace: Some("0s".into()),
        ..job
    };
    let id = world.client(0).submit(&job).await.unwrap().job;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    let mut tokens = Vec::new();
    for flags in [
        "own --role deployer --project shop --allow processes",
        "foreign --role deployer --project blog",
        "viewer --role viewer",
    ] {
        let line = format!("user add {flags} --token");
        tokens.push(world.cli(0, &words(&line)).await.ok().trim().to_owned());
    }
    let as_user =
        |token: &str, args: &[&str]| start(starling(args).env("STARLING_API_TOKEN", token));
    // The duration identifies the command's processes on this machine.
    let duration = format!("9{}{}", std::process::id(), u8::from(job.image.is_some()));
    let sleepers = || {
        let lines = std::fs::read_dir("/proc").unwrap().flatten();
        let lines = lines.filter_map(|it| std::fs::read(it.path().join("cmdline")).ok());
        lines
            .filter(|it| *it == format!("sleep\0{duration}\0").as_bytes())
            .count()
    };
    let script =
        format!("(sleep {duration} &); setsid sleep {duration} & sleep {duration}; : --password=X");
    let command = as_user(&tokens[0], &["exec", "shop/app", "--", "sh", "-c", &script]);
    until_true("the command runs", SOON, || sleepers() == 3).await;
    for (token, sees) in tokens.iter().zip([true, false, false]) {
        for args in ["events --json", "events --since 1h --job shop/app"] {
            let events = finish(as_user(token, &words(args))).await.ok();
            assert!(
                events.contains("in task shop/app.0, requested through"),
                "{events}"
            );
            assert_eq!(events.contains("--password"), sees, "{events}");
        }
    }
    world.cli(0, &words("user rm own")).await.ok();
    assert_ne!(finish(command).await.code, 0);
    until_true("the command ends", SOON, || sleepers() == 0).await;
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
}

#[tokio::test]
async fn a_command_is_hidden_from_other_projects_and_ends_with_its_user() {
    let world = World::with(2, &words("--api 127.0.0.1:0")).await;
    let job = JobRequest {
        command: vec!["sleep".into(), "1000".into()],
        count: 1,
        ..JobRequest::default()
    };
    a_user_runs_a_command(&world, job).await;
    world.end().await;
}

#[tokio::test]
async fn a_command_in_a_container_is_hidden_from_other_projects_and_ends_with_its_user() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::with(2, &words("--api 127.0.0.1:0")).await;
    a_user_runs_a_command(&world, in_container(&runtime, "exec sleep 1000")).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_node_can_disable_exec() {
    let world = World::with(1, &["--no-exec"]).await;
    let id = world.submit(0, &["--", "sleep", "1000"]).await;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    let error = world.cli(0, &["exec", &id, "--", "true"]).await.fails(1);
    assert!(error.contains("exec is disabled on this node"), "{error}");
    world.end().await;
}

#[tokio::test]
async fn a_command_runs_in_a_container() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let job = JobRequest {
        name: Some("box".into()),
        constraints: vec!["name=node-1".into()],
        grace: Some("0s".into()),
        ..in_container(&runtime, "echo here >/mark; exec sleep 1000")
    };
    let id = world.client(0).submit(&job).await.unwrap().job;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    let script = "cat /mark; echo wrong >&2; exit 7";
    until("the script has started", SOON, async || {
        let output = world
            .cli(0, &["exec", "box", "--", "sh", "-c", script])
            .await;
        let is_right = output.out == "here\n" && (output.code, &*output.err) == (7, "wrong\n");
        is_right.then_some(()).ok_or_else(|| format!("{output:?}"))
    })
    .await;
    at_a_terminal(&world, &format!("{id}.0")).await;
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_command_gets_the_environment_that_the_program_has_discarded() {
    let mut world = World::of(1).await;
    let program = ["env", "-i", "/bin/sh", "-c", "echo up; exec sleep 1000"];
    let job = [&["--env", "COLOUR=blue", "--"], &program[..]].concat();
    let id = world.submit(0, &job).await;
    until("the program runs", SOON, async || {
        let logs = world.cli(0, &["logs", &id]).await;
        logs.out.contains("up").then_some(()).ok_or(logs.err)
    })
    .await;
    for _ in 0..2 {
        let echo = ["exec", &id, "--", "sh", "-c", "echo $COLOUR"];
        assert_eq!(world.cli(0, &echo).await.ok(), "blue\n");
        world.fleet.hang_up(0).await.unwrap();
        world.boot(0).await;
        world.job_when(0, &id, |job| job.summary.running == 1).await;
    }
    world.end().await;
}

#[tokio::test]
async fn loader_variables_reach_the_program_but_not_the_enter_step() {
    let world = World::of(1).await;
    // The loader of each program that gets the variable complains once. A best-effort task has an `enter` step.
    let flags = [
        "--env",
        "LD_PRELOAD=/no/such/library",
        "--priority",
        "best-effort",
    ];
    let complaints = |text: &str| text.matches("/no/such/library").count();
    let run = [&["run", "--wait"], &flags[..], &["--", "env"]].concat();
    let id = world
        .submit(0, &[&flags[..], &["--", "sleep", "1000"]].concat())
        .await;
    world.job_when(0, &id, |job| job.summary.running == 1).await;
    for command in [&run[..], &["exec", &id, "--", "env"]] {
        let output = world.cli(0, command).await;
        assert_eq!(
            (complaints(&output.err), complaints(&output.out)),
            (1, 1),
            "{output:?}"
        );
    }
    world.end().await;
}

#[tokio::test]
async fn loader_variables_reach_the_programs_of_a_group_but_not_its_supervisor() {
    let world = World::of(1).await;
    let job = serde_json::json!({
        "env": {"LD_PRELOAD": "/no/such/library"},
        "init_steps": [{"name": "first", "command": ["true"]}],
        "command": ["sleep", "1000"],
    });
    let job = serde_json::from_value(job).unwrap();
    let id = world.client(0).submit(&job).await.unwrap().job;
    world
        .job_when(0, &id, |job| job.tasks[0].ready == Some(true))
        .await;
    let seen = world.cli(0, &["exec", &id, "--", "env"]).await.ok();
    assert!(
        seen.lines()
            .any(|line| line == "LD_PRELOAD=/no/such/library"),
        "{seen}"
    );
    assert!(
        !seen.contains("STARLING_GROUP") && !seen.contains("STARLING_FOR"),
        "{seen}"
    );
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    let logs = world.cli(0, &["logs", &id]).await;
    let logs = logs.out + &logs.err;
    assert_eq!(logs.matches("/no/such/library").count(), 2, "{logs}");
    world.end().await;
}
