//! Compose files, applied to a cluster.

use starling_api::{JobState, TaskState};

use super::runtime::{Runtime, docker};
use crate::world::{SOON, World, all_succeeded_once, until};

#[tokio::test]
async fn the_services_of_a_compose_file_run_as_containers() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let directory = world.root().join("app");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("web.env"), "# secrets\nFROM_FILE=\"a b\"\n").unwrap();
    let file = directory.join("compose.yaml");
    let text = format!(
        "services:
  web:
    image: {0}
    pull_policy: never
    command: sh -c 'echo $$FROM_FILE $$HERE $$STARLING_INDEX'
    env_file: web.env
    environment:
      HERE: ${{NOT_SET_ANYWHERE:-default}}
    read_only: true
    deploy:
      replicas: 2
      resources:
        limits: {{memory: 32m, cpus: '0.1'}}
  job:
    image: {0}
    pull_policy: never
    entrypoint: [sh, -c, 'exit 3']
    restart: on-failure:1
    logging:
      driver: syslog
",
        runtime.image
    );
    std::fs::write(&file, &text).unwrap();
    let args = ["apply", "--detach", "-f", file.to_str().unwrap()];
    let output = world.cli(0, &args).await;
    assert!(
        output.err.contains("compose.yaml:19: `logging`"),
        "{output:?}"
    );
    let lines: Vec<Vec<String>> = output
        .ok()
        .lines()
        .map(|line| line.split_whitespace().map(str::to_owned).collect())
        .collect();
    assert_eq!((lines.len(), lines[0][1].as_str()), (2, "web"), "{lines:?}");
    assert_eq!(lines[1][1], "job");
    let web = world.over(1, &lines[0][0]).await;
    all_succeeded_once(&web, 2);
    assert_eq!(web.summary.name, "web");
    for task in &web.tasks {
        let output = world.cli(1, &["logs", &task.id]).await.ok();
        assert_eq!(output, format!("a b default {}\n", task.index));
    }
    let job = world.over(1, &lines[1][0]).await;
    let task = &job.tasks[0];
    assert_eq!(
        (task.state, task.attempts),
        (TaskState::Failed, 2),
        "{task:?}"
    );

    // Apply is all or nothing: an error in the file is found before anything is submitted.
    let before = world.client(0).jobs().await.unwrap().items.len();
    std::fs::write(&file, format!("{text}    volumes_from: [web]\n")).unwrap();
    let error = world.cli(0, &args).await.fails(2);
    assert!(error.contains("compose.yaml:21: `volumes_from`"), "{error}");
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), before);
    // If the cluster refuses one job, no job is submitted.
    let huge = "    deploy: {resources: {limits: {memory: 999999g}}}\n";
    std::fs::write(&file, format!("{text}{huge}")).unwrap();
    let args = [&args[..], &["--project", "other"]].concat();
    let error = world.cli(0, &args).await.fails(1);
    assert!(error.contains("was rejected"), "{error}");
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), before);
    for job in world.client(0).jobs().await.unwrap().items {
        world.over(0, &job.id).await;
    }
    runtime.end(world).await;
}

#[tokio::test]
async fn services_wait_for_their_dependencies_and_resolve_them_by_name() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let directory = world.root().join("shop");
    std::fs::create_dir(&directory).unwrap();
    let file = directory.join("compose.yaml");
    let text = format!(
        "services:
  web:
    image: {0}
    command: sh -c 'wget -q -O - http://$$DB_HOST:8000/migrated && wget -q -O - http://data.shop:8000/'
    environment: {{DB_HOST: db}}
    depends_on:
      migrate: {{condition: service_completed_successfully}}
  migrate:
    image: {0}
    command: sh -c 'sleep 0.5; wget -q -O - http://db:8000/ready && echo done > /data/migrated'
    volumes: [\"data:/data\"]
    depends_on:
      db: {{condition: service_healthy}}
  db:
    image: {0}
    command: sh -c 'echo the data > /data/index.html; httpd -p 8000 -h /data; sleep 0.5; echo yes > /data/ready; exec sleep 600'
    volumes: [\"data:/data\"]
    stop_grace_period: 0s
    networks: {{default: {{aliases: [data.shop]}}}}
    healthcheck:
      test: test -e /data/ready
      interval: 200ms
volumes:
  data: {{name: {1}}}
",
        runtime.image,
        volume(&world),
    );
    std::fs::write(&file, &text).unwrap();
    let path = file.to_str().unwrap();
    let output = world.cli(0, &["apply", "-f", path, "--on", "node-1"]).await;
    let warned = output.err.lines().find(|line| {
        !line.starts_with("waiting ") && !line.contains("`healthcheck` stops a container")
    });
    assert_eq!(warned, None, "unexpected warning");
    let lines = output.ok();
    let jobs = ids(&lines);
    let names: Vec<&str> = lines
        .lines()
        .map(|line| line.split("  ").nth(1).unwrap())
        .collect();
    assert_eq!(names, ["migrate", "db", "web"]);
    for (job, output) in [(&jobs[0], "yes\n"), (&jobs[2], "done\nthe data\n")] {
        all_succeeded_once(&world.over(0, job).await, 1);
        assert_eq!(world.cli(0, &["logs", job]).await.ok(), output);
    }
    world.cli(0, &["stop", &jobs[1]]).await.ok();
    world.over(0, &jobs[1]).await;

    // A dependency that never becomes healthy is reported with the reason.
    let broken = text.replace("test -e /data/ready", "echo no >&2; exit 1");
    std::fs::write(&file, format!("{broken}name: broken\n")).unwrap();
    let error = world.cli(0, &["apply", "-f", path, "--on", "node-1"]).await;
    let error = error.fails(1);
    let expected = "`migrate` waits until `db` is healthy, but broken/db failed: ";
    assert!(error.contains(expected), "{error}");
    assert!(
        error.contains("health check exited with code 1: no"),
        "{error}"
    );
    // A dependency cycle is found before anything is submitted.
    let circle = text.replace("    stop_grace_period: 0s", "    depends_on: [web]");
    std::fs::write(&file, circle).unwrap();
    let error = world.cli(0, &["apply", "-f", path]).await.fails(2);
    assert!(error.contains("web -> migrate -> db -> web"), "{error}");
    // The failed container is removed only after its result has been stored.
    until("the volume is unused", SOON, async || {
        docker(&["volume", "rm", &volume(&world)])
    })
    .await;
    runtime.end(world).await;
}

/// A volume of this test's own.
fn volume(world: &World) -> String {
    let directory = world.root().file_name().unwrap().to_str().unwrap();
    format!("{directory}-data")
}

/// The job ID at the start of each line.
fn ids(lines: &str) -> Vec<String> {
    let first = lines.lines().map(|line| line.split("  ").next().unwrap());
    first.map(str::to_owned).collect()
}

#[tokio::test]
async fn apply_skips_unchanged_services_and_plan_lists_the_changes() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let directory = world.root().join("Home Lab");
    std::fs::create_dir(&directory).unwrap();
    let file = directory.join("compose.yaml");
    let service = |name: &str, extra: &str| {
        format!(
            "  {name}:\n    image: {}\n    command: sleep 600\n    stop_grace_period: 0s\n{extra}",
            runtime.image
        )
    };
    let write = |services: &[String]| {
        std::fs::write(&file, format!("services:\n{}", services.concat())).unwrap();
    };
    let args = |verb| [verb, "-f", file.to_str().unwrap(), "--on", "node-0"];
    let (apply, plan) = (args("apply"), args("plan"));
    let once = service("once", "").replace("sleep 600", "'true'");
    write(&[service("web", ""), service("db", ""), once.clone()]);
    let planned = world.cli(0, &plan).await;
    assert_eq!(planned.code, 2, "{planned:?}");
    assert!(planned.out.contains("3 new, 0 changed"), "{planned:?}");
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), 0);
    let first = ids(&world.cli(0, &apply).await.ok());
    world.over(0, &first[2]).await;
    let summary = world.client(0).job_summary(&first[0]).await.unwrap();
    assert_eq!(summary.project, "homelab");

    // Applying an unchanged file does nothing. The job that succeeded does not run again.
    let planned = world.cli(0, &plan).await;
    assert!(planned.ok().ends_with("nothing to do\n"));
    let again = world.cli(0, &apply).await.ok();
    assert_eq!(ids(&again), first);
    assert_eq!(again.matches("unchanged").count(), 3, "{again}");

    // One service is changed, one added and one removed.
    let secret = "    environment: {PASSWORD: hunter2}\n";
    write(&[service("web", secret), service("cache", ""), once]);
    let planned = world.cli(0, &plan).await;
    assert_eq!(planned.code, 2);
    assert!(
        planned.out.contains("~ web    changed: env; "),
        "{planned:?}"
    );
    assert!(
        planned.out.contains("! db     not in the file"),
        "{planned:?}"
    );
    assert!(!planned.out.contains("hunter2"));
    let json = world.cli(0, &[&plan[..], &["--json"]].concat()).await;
    assert_eq!(json.code, 2);
    let json: serde_json::Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(
        (&json["changes"], &json["jobs"][0]["action"]),
        (&true.into(), &"changed".into())
    );
    let second = world.cli(0, &apply).await;
    assert!(second.err.contains("(db) is not in the file"), "{second:?}");
    let second = ids(&second.ok());
    assert_ne!(second[0], first[0]);
    let old = world.client(0).job_summary(&first[0]).await.unwrap();
    assert_eq!((old.state, old.stopped), (JobState::Stopped, 1));
    let db = world.client(0).job_summary(&first[1]).await.unwrap();
    assert_eq!(db.state, JobState::Active);
    let planned = world.cli(0, &[&plan[..], &["--prune"]].concat()).await;
    assert_eq!(planned.code, 2);
    let pruned = world
        .cli(0, &[&apply[..], &["--prune"]].concat())
        .await
        .ok();
    assert_eq!(ids(&pruned), second);
    assert_eq!(
        world.over(0, &first[1]).await.summary.state,
        JobState::Stopped
    );

    // An error in the file has a different exit code than pending changes.
    std::fs::write(&file, "services:\n  a: {image: x, volumes_from: [b]}\n").unwrap();
    let error = world.cli(0, &plan).await.fails(1);
    assert!(error.contains("compose.yaml:2: `volumes_from`"), "{error}");
    for job in &second[..2] {
        world.cli(0, &["stop", job]).await.ok();
        world.over(0, job).await;
    }
    runtime.end(world).await;
}

#[tokio::test]
async fn images_are_built_and_external_networks_are_joined() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let directory = world.root().join("built");
    std::fs::create_dir_all(directory.join("app")).unwrap();
    let dockerfile = format!(
        "FROM {}\nARG WORD\nENV WORD=$WORD\nCOPY text /text\n",
        runtime.image
    );
    std::fs::write(directory.join("app/Dockerfile"), dockerfile).unwrap();
    std::fs::write(directory.join("app/text"), "first\n").unwrap();
    let project = runtime.image.split(':').next().unwrap().to_owned();
    let network = format!("{project}-outside");
    docker(&["network", "create", &network]).unwrap();
    let text = format!(
        "services:
  app:
    build: {{context: app, args: {{WORD: built}}}}
    command: sh -c 'echo $$WORD; cat /text; tty; ulimit -n; cat /etc/resolv.conf'
    tty: true
    ulimits: {{nofile: 512}}
    networks: [outside]
networks:
  outside: {{external: true, name: {network}}}
"
    );
    let file = directory.join("compose.yaml");
    std::fs::write(&file, text).unwrap();
    let args = |verb| [verb, "-f", file.to_str().unwrap(), "-p", project.as_str()];
    let apply = args("apply");
    let output = async || {
        let applied = world.cli(0, &[&apply[..], &["--wait"]].concat()).await.ok();
        let job = applied.split("  ").next().unwrap();
        world
            .cli(0, &["logs", "-f", job])
            .await
            .ok()
            .replace('\r', "")
    };
    let first = output().await;
    assert!(first.starts_with("built\nfirst\n/dev/"), "{first:?}");
    assert!(first.contains("\n512\n"), "{first}");
    // An unchanged build context keeps its image, and a changed one is rebuilt.
    world.cli(0, &args("plan")).await.ok();
    std::fs::write(directory.join("app/text"), "second\n").unwrap();
    assert!(output().await.contains("\nsecond\n"));
    for image in docker(&["images", "-q", &format!("{project}-app")])
        .unwrap()
        .lines()
    {
        // One id may have several names.
        let _ = docker(&["rmi", "-f", image]);
    }
    until("the network is unused", SOON, async || {
        docker(&["network", "rm", &network]).map(drop)
    })
    .await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_container_that_exits_before_its_first_check_is_not_healthy() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let file = world.root().join("compose.yaml");
    let text = format!(
        "name: early
services:
  db:
    image: {0}
    restart: always
    command: [sh, -c, 'exit 1']
    healthcheck: {{test: exit 1, interval: 2s, retries: 30}}
  migrate:
    image: {0}
    command: [sh, -c, 'exit 0']
    depends_on: {{db: {{condition: service_healthy}}}}
",
        runtime.image
    );
    std::fs::write(&file, text).unwrap();
    world
        .cli(0, &["apply", "--detach", "-f", file.to_str().unwrap()])
        .await
        .ok();
    world
        .job_when(0, "early/db", |it| it.tasks[0].attempts >= 3)
        .await;
    let migration = world.job_when(0, "early/migrate", |_| true).await;
    assert_eq!(migration.tasks[0].state, TaskState::Pending);
    world.cli(0, &["down", "early"]).await.ok();
    world.end().await;
}
