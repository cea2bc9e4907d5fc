//! Rendering of API responses, and exit codes.

use std::process::ExitCode;

use starling_api::{
    ApiError, ClientError, EventKind, JobState, LinkRoute, LinkView, NodeState, ReconcilePolicy,
    codes,
};
use starling_fixtures::samples;

use crate::output::Style;
use crate::{
    CliError, classes, error, events, inspect, interference, nodes, partitions, ps, wait, why,
};

const PLAIN: Style = Style {
    colours: false,
    width: usize::MAX,
};
const NOW: u64 = 1_700_000_010_000;

#[test]
fn exit_codes() {
    let refused = ClientError::Refused(ApiError::not_found("job", "x"));
    let no_daemon = ClientError::NoDaemon {
        at: "x".into(),
        remedy: "y".into(),
        source: std::io::ErrorKind::NotFound.into(),
    };
    let broken_pipe = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
    assert_eq!(CliError::Client(refused).code(), 1);
    assert_eq!(CliError::Client(no_daemon).code(), 3);
    assert_eq!(CliError::Usage("x".into()).code(), 2);
    assert_eq!(CliError::Io(broken_pipe).code(), 0);
    assert_eq!(CliError::Other("x".into()).report(), ExitCode::from(1));

    let mut job = samples::detail();
    assert_eq!(wait::code(&job), 1);
    job.summary.succeeded = 4;
    assert_eq!(wait::code(&job), 0);
    let tasks = job.tasks.clone();
    for (index, code) in [(0, 0), (1, 1), (2, 7)] {
        job.tasks = vec![tasks[index].clone()];
        assert_eq!(wait::code(&job), code, "{index}");
    }
    job.tasks[0].exit_code = Some(512);
    assert_eq!(wait::code(&job), 1);
}

#[test]
fn errors_list_the_nearest_misses() {
    let error = ApiError::new(codes::IMPOSSIBLE, "no node could hold it")
        .with_field("memory")
        .with_detail(Some(samples::node_ref()), "has 16 GiB\x1b[2J");
    let text = error::describe(&error);
    assert_eq!(
        text,
        "memory: no node could hold it\n  attic: has 16 GiB\u{fffd}[2J"
    );
}

#[test]
fn jobs_as_a_table() {
    let mut stopped = samples::summary();
    stopped.name = String::new();
    stopped.state = JobState::Stopped;
    let expected = "\
JOB            NAME    STATE     TASKS  WAIT  RUN  OK  FAILED  STOPPED  RETRIES  AGE  NODES  DETAILS
28t5cy4tqkff0  digest  degraded      4     1    1   1       1        0        2  10s  attic  1 of 4 tasks failed
28t5cy4tqkff0  -       stopped       4     1    1   1       1        0        2  10s  attic
";
    let table = ps::jobs_table(&[samples::summary(), stopped], NOW, PLAIN);
    assert_eq!(table, expected, "\n{table}");
    assert_eq!(ps::jobs_table(&[], NOW, PLAIN), "no jobs\n");
}

#[test]
fn a_table_of_services_shows_where_they_run() {
    use starling_api::{JobCondition, JobHealth, JobSummary};
    let service = JobSummary {
        health: Some(JobHealth::new(JobCondition::Healthy, Some((4, 4)), None)),
        nodes: ["attic", "cellar", "garage", "shed"]
            .map(str::to_owned)
            .to_vec(),
        image: Some("nginx:1.29".into()),
        ports: vec!["8080:80".into()],
        ..samples::summary()
    };
    let expected = "\
JOB            NAME    STATE        RETRIES  AGE  NODES                    IMAGE       PORTS
28t5cy4tqkff0  digest  healthy 4/4        2  10s  attic,cellar,garage,...  nginx:1.29  8080:80
";
    let jobs = [service];
    assert_eq!(ps::jobs_table(&jobs, NOW, PLAIN), expected);
    let narrow = ps::jobs_table(&jobs, NOW, Style { width: 80, ..PLAIN });
    assert!(
        narrow.lines().all(|line| line.len() <= 80) && narrow.contains("attic,cellar"),
        "{narrow}"
    );
}

#[test]
fn a_dead_node_is_distinguished_from_its_replacement_of_the_same_name() {
    let earlier = starling_api::NodeView {
        id: "a".repeat(52),
        state: NodeState::Dead,
        ..samples::node()
    };
    let jobs = starling_api::Answer::complete(Vec::new());
    let status = starling_api::ClusterStatus::new(&[earlier, samples::node()], &jobs, &[]);
    let page = crate::status::page(&status, &[], PLAIN);
    assert!(page.contains("`starling nodes replace aaaaaaaa "), "{page}");
}

#[test]
fn a_node_page_shows_why_its_runtime_is_unusable() {
    let mut node = samples::node();
    node.containers = None;
    node.labels.insert(
        starling_api::NodeView::RUNTIME_PROBLEM.into(),
        "its disk is full".into(),
    );
    let page = crate::node_page::node_page(&node, PLAIN);
    assert_eq!(page.matches("its disk is full").count(), 1);
    assert!(
        page.contains("containers  unusable: its disk is full"),
        "{page}"
    );
}

#[test]
fn open_jobs_come_first_and_old_ones_are_limited() {
    let job = |name: String, state, submitted_at_ms| starling_api::JobSummary {
        name,
        state,
        submitted_at_ms,
        ..samples::summary()
    };
    let mut jobs =
        Vec::from_iter((1..=12).map(|at| job(format!("old{at}"), JobState::Finished, at)));
    jobs.extend(["", "web", "db"].map(|name| job(name.into(), JobState::Active, 0)));
    assert_eq!(ps::arrange(&mut jobs.clone(), true), 0);
    assert_eq!(ps::arrange(&mut jobs, false), 2);
    let names = Vec::from_iter(jobs.iter().map(|job| &*job.name));
    assert_eq!(names[..5], ["db", "web", "", "old12", "old11"]);
}

#[test]
fn status_lists_current_problems_worst_first() {
    use starling_api::{Answer, ClusterStatus, JobCondition, JobHealth, JobSummary};
    let job = |name: &str, state, health| JobSummary {
        name: name.into(),
        project: "home".into(),
        state,
        health: Some(health),
        ..samples::summary()
    };
    let batch = |state| JobHealth::new(state, None, None);
    let reason = Some("task 2 on attic is not ready".to_owned());
    let jobs = Answer::complete(vec![
        job(
            "web",
            JobState::Active,
            JobHealth::new(JobCondition::Degraded, Some((2, 3)), reason),
        ),
        job("backup", JobState::Finished, batch(JobCondition::Succeeded)),
        job("backup", JobState::Finished, batch(JobCondition::Failed)),
        job("import", JobState::Finished, batch(JobCondition::Failed)),
    ]);
    let status = ClusterStatus::new(&[samples::node()], &jobs, &[]);
    let expected = "\
status      2 problems
nodes       1 alive
jobs        2 failed, 1 degraded, 1 succeeded

LEVEL    PROBLEM
error    home/import failed
warning  home/web is degraded 2/3: task 2 on attic is not ready

PROJECT  JOBS
home     1 degraded
";
    assert_eq!(crate::status::page(&status, &jobs.items, PLAIN), expected);
}

#[test]
fn a_target_fits_beside_whole_job_ids_in_a_narrow_terminal() {
    let mut job = samples::summary();
    let target = r#"{"state": "not-met", "kind": "p95", "value": 200, "measured": 250, "reason": "at the cpu limit"}"#;
    job.target = serde_json::from_str(target).ok();
    let table = ps::jobs_table(&[job], NOW, Style { width: 80, ..PLAIN });
    assert!(table.lines().all(|line| line.len() <= 80), "{table}");
    for part in ["28t5cy4tqkff0", "p95 250ms of 200ms, not met"] {
        assert!(table.contains(part), "{table}");
    }
}

#[test]
fn tasks_as_a_table() {
    let expected = "\
TASK             STATE              NODE   TRIES  MOVES  EXIT   RAN  REASON
28t5cy4tqkff0.0  succeeded          attic      1      0     0  2.5s  exit code 0
28t5cy4tqkff0.1  running (healthy)  attic      1      1     -  9.0s
28t5cy4tqkff0.2  failed             attic      1      0     7  2.5s  exit code 7
28t5cy4tqkff0.3  pending            -          1      0     -     -  waits for 2 cores on one node
";
    let table = ps::tasks_table(&samples::tasks(), NOW, PLAIN);
    assert_eq!(table, expected, "\n{table}");
    let colours = ps::tasks_table(
        &samples::tasks(),
        NOW,
        Style {
            colours: true,
            width: usize::MAX,
        },
    );
    assert!(colours.contains("\x1b[31m28t5cy4tqkff0.2"), "{colours}");
}

#[test]
fn nodes_as_a_table() {
    let mut dead = samples::node();
    dead.name = "cellar\x1b[31m".into();
    dead.state = NodeState::Dead;
    dead.is_self = false;
    let mut draining = samples::node();
    draining.draining = true;
    (draining.containers, draining.vms) = (None, None);
    let mut worn = draining.clone();
    worn.storage_fault = Some("read-only file system".into());
    let mut nodes = [samples::node(), dead, draining, worn];
    let links = [
        (1, LinkRoute::NoRoute, None),
        (2, LinkRoute::Relayed, Some(81.6)),
        (3, LinkRoute::Direct, Some(0.31)),
    ];
    let links = links.map(|(at, route, rtt_ms)| {
        nodes[at].id.push_str(&at.to_string());
        LinkView {
            node: nodes[at].reference(),
            route,
            rtt_ms,
            via: (route == LinkRoute::Relayed).then(|| nodes[0].reference()),
            ..LinkView::default()
        }
    });
    let table = nodes::nodes_table(&nodes, &links, &[], PLAIN);
    let expected = "\
NODE         ID        STATE       VERSION  SYSTEM        CONTAINERS       VMS  TASKS  CPU FREE  CPU IDLE    MEMORY FREE  DISK FREE  PRESSURE   SEEN  ROUTE        RTT
attic *      77777777  alive       0.1.0    linux x86_64  docker 20.10.24  kvm      3  6.5 of 8       6.4  8GiB of 16GiB      50GiB   cpu 25%  300ms  -              -
cellar\u{fffd}[31m  77777777  dead        0.1.0    linux x86_64  docker 20.10.24  kvm      3  6.5 of 8       6.4  8GiB of 16GiB      50GiB   cpu 25%  300ms  no route       -
attic *      77777777  draining    0.1.0    linux x86_64  -                -        3  6.5 of 8       6.4  8GiB of 16GiB      50GiB   cpu 25%  300ms  via attic   82ms
attic *      77777777  disk error  0.1.0    linux x86_64  -                -        3  6.5 of 8       6.4  8GiB of 16GiB      50GiB   cpu 25%  300ms  direct     0.3ms
";
    assert_eq!(table, expected, "\n{table}");
}

#[test]
fn reasons_as_a_page() {
    let page = why::why_page(&samples::why(), &[], &Default::default(), true, NOW, PLAIN);
    let expected = "\
The task was placed on attic, because cellar cannot run it: full.

task        28t5cy4tqkff0.1
state       running
chosen      attic
decided     2023-11-14 22:13:20 UTC, 9.9s ago, for 4 tasks
expected    12s (9.2s .. 15s)

CANDIDATE  VERDICT    SCORE  SCORE PARTS               AGE  LIVE  FITS  EXPECTED                                                            WHY
attic      chosen      1.75  speed 1.00 + calm 0.75  250ms  1.50     4  speed 0.80 (neighbours), 1.25x (measured), harm 0.05, within 1.30x
cellar     refused     1.70  speed 1.00 + calm 0.70  250ms     -     -                                                                      full
shed       ruled out      -                          250ms     -     -                                                                      arch is aarch64
";
    assert_eq!(page, expected, "\n{page}");
    let short = why::why_page(&samples::why(), &[], &Default::default(), false, NOW, PLAIN);
    assert!(
        short.lines().all(|line| line.len() <= 80) && short.contains("arch is aarch64"),
        "{short}"
    );
    let mut waiting = samples::why();
    waiting.candidates.clear();
    waiting.waits_for = Some("2 cores on one node".into());
    let page = why::why_page(&waiting, &[], &Default::default(), true, NOW, PLAIN);
    assert!(page.contains("waits for   2 cores on one node"), "{page}");
    assert!(
        page.starts_with("The task waits for 2 cores on one node.\n"),
        "{page}"
    );
    assert!(page.contains("none yet"), "{page}");
    (waiting.state, waiting.decided_at_ms) = (starling_api::TaskState::Stopped, None);
    let page = why::why_page(&waiting, &[], &Default::default(), true, NOW, PLAIN);
    assert!(page.contains("was stopped or skipped"), "{page}");
}

#[test]
fn pages_about_jobs_and_tasks() {
    let job = samples::detail();
    let page = inspect::job_page(&job, None, NOW, PLAIN);
    for part in [
        "job         28t5cy4tqkff0\n",
        "tasks       4 (1 waiting, 1 running, 1 succeeded, 1 failed)\n",
        "submitted   2023-11-14 22:13:20 UTC, 10s ago\n",
        "owners      attic (77777777) acting\n",
        "stored      1 of 1 on disk\n",
        "command     sh -c 'exit 0'\n",
        "memory      64MiB\n",
        "28t5cy4tqkff0.2  failed",
    ] {
        assert!(page.contains(part), "{part}\n{page}");
    }
    let mut patient = job.clone();
    patient.spec.replace_after = Some("600000ms".into());
    patient.spec.reconcile = Some(ReconcilePolicy::Original);
    let page = inspect::job_page(&patient, None, NOW, PLAIN);
    for part in [
        "reschedule  after 10m0s unreachable\n",
        "reconcile   keep the original\n",
    ] {
        assert!(page.contains(part), "{part}\n{page}");
    }
    let page = inspect::task_page(&job, &job.tasks[1], None, None, NOW, PLAIN);
    let expected = "12.5 per second, 1200 units done; 2 invalid lines ignored\n";
    assert!(page.contains(expected), "{page}");
    let mut why = samples::why();
    let predicted = why.candidates[0].predicted.as_mut().unwrap();
    let page = inspect::task_page(&job, &job.tasks[1], Some(predicted), None, NOW, PLAIN);
    let expected =
        "predicted   speed 0.80 (neighbours), 1.25x (measured), harm 0.05, within 1.30x\n";
    assert!(page.contains(expected), "{page}");
    predicted.slowdown_from = Some(starling_api::OriginView::Prior);
    let page = inspect::task_page(&job, &job.tasks[1], Some(predicted), None, NOW, PLAIN);
    assert!(
        page.contains("1.25x (prior), harm 0.05, within 1.30x; prior: a built-in"),
        "{page}"
    );
    let page = inspect::task_page(&job, &job.tasks[2], None, None, NOW, PLAIN);
    for part in [
        "exit code   7\n",
        "ran         2.5s\n",
        "starling why 28t5cy4tqkff0.2",
    ] {
        assert!(page.contains(part), "{part}\n{page}");
    }
}

#[test]
fn events_as_lines() {
    let line = events::event_line(&samples::event(7, EventKind::JobFinished), PLAIN);
    assert_eq!(
        line,
        "2023-11-14 22:13:20.007  attic       job-finished     event 7"
    );
}

#[test]
fn pairs_are_shown_with_what_was_measured() {
    let inferred = starling_api::PairView::from(samples::interference());
    let mut measured = inferred.clone();
    (measured.samples, measured.failures, measured.platform) = (7, 2, Some("pi4".into()));
    let table = interference::interference_table(&[measured, inferred], PLAIN);
    let expected = "\
CLASS                BESIDE                 SLOWDOWN       80% RANGE  SOURCE        RESOURCE  FAILURES  CONFIDENCE  PLATFORM
process:redis/cache  process:ffmpeg/encode     1.42x  1.20x .. 1.68x  measured (7)  memory           2         80%  pi4
process:redis/cache  process:ffmpeg/encode     1.42x  1.20x .. 1.68x  inferred      memory           -         80%  -
";
    assert_eq!(table.trim_end(), expected.trim_end(), "\n{table}");
}

#[test]
fn a_partition_is_shown_per_side() {
    let page = partitions::partition_page(&samples::partition(), PLAIN);
    let expected = "\
2023-11-14 22:13:20  for 35s
  attic could not reach cellar, shed
    accepted 2 jobs: 28t5, 3k9p
    rescheduled 1 task: 1abc.0
    1 task ran twice, for 31s in total
      1abc.0: kept the instance on attic (longest running), stopped the one on cellar; both ran for 31s
  cellar could not reach attic
  shed: was down or has restarted since
";
    assert_eq!(page, expected, "\n{page}");
}

#[test]
fn why_compares_predicted_and_actual_run_time() {
    let mut expected = samples::why();
    expected.ran_ms = Some(15_000);
    let page = why::why_page(&expected, &[], &Default::default(), true, NOW, PLAIN);
    for part in [
        "expected    12s (9.2s .. 15s)\n",
        "ran         15s, 1.25x the expected time\n",
        "speed 0.80 (neighbours), 1.25x (measured), harm 0.05",
    ] {
        assert!(page.contains(part), "{part}\n{page}");
    }
    expected.unit_seconds = Some(0.006);
    let page = why::why_page(&expected, &[], &Default::default(), true, NOW, PLAIN);
    let part = "ran         15s, 6.000ms per unit of work, 0.00x the expected time\n";
    assert!(page.contains(part), "{page}");
}

#[test]
fn classes_are_shown_by_column() {
    let table = classes::classes_table(&[samples::class()], PLAIN);
    let lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.len(), 4, "{table}");
    assert!(lines[0].starts_with("CLASS"), "{table}");
    assert!(lines[3].contains("resembles"), "{table}");
    assert!(lines[3].ends_with("process:x265/encode 60%"), "{table}");
    for part in [
        "process:ffmpeg/encode",
        "alone on AMD EPYC x8 16G",
        "12s",
        "30",
        "94%",
    ] {
        assert!(lines[1].contains(part), "no {part} in:\n{table}");
    }
    assert!(
        lines[2].starts_with(' ') && lines[2].contains("4m10s"),
        "{table}"
    );
}

#[test]
fn why_names_scouts_and_their_offers() {
    let mut why = samples::why();
    let node = |at: usize| why.candidates[at].node.clone();
    let offer = |scout, places, best| starling_api::OfferView {
        scout,
        places,
        best,
    };
    why.offers = vec![
        offer(node(2), Some(5), vec![node(0), node(1)]),
        offer(node(1), None, vec![]),
    ];
    let page = why::why_page(&why, &[], &Default::default(), true, NOW, PLAIN);
    let line = "scouts      shed offered attic, cellar and 3 more; cellar did not respond\n";
    assert!(page.contains(line), "{page}");
}

#[test]
fn why_omits_zero_parts_and_live_scores_equal_to_cached_ones() {
    let mut why = samples::why();
    let chosen = &mut why.candidates[0];
    chosen.cached_parts[1].value = -0.0;
    chosen.live_parts = chosen.cached_parts.clone();
    let page = why::why_page(&why, &[], &Default::default(), true, NOW, PLAIN);
    assert!(
        !page.contains("-0.00") && !page.contains("live: "),
        "{page}"
    );
    why.candidates[0].live_parts[0].value = 0.5;
    assert!(why::why_page(&why, &[], &Default::default(), true, NOW, PLAIN).contains("live: "));
}
