//! Predictions for handwritten snapshots.
#![allow(clippy::unwrap_used)]

use starling_api::whatif::{
    Cause, Experiment, FileChanges, PredictedOutcome, Prediction, Question, Snapshot, SnapshotJob,
};
use starling_whatif::{Invalid, predict};

/// The nodes `a`, `b` and so on, with two cores and 4 GiB. `settings` adds keys to each.
fn nodes(settings: &[&str]) -> String {
    let nodes = ('a'..).zip(settings).map(|(name, keys)| {
        let labels: Vec<_> = starling_placement::Capability::ALL
            .iter()
            .map(|it| format!("labels.'{}' = '{}'", it.label, it.value))
            .collect();
        format!(
            "[[nodes]]\nname = '{name}'\ncpu = 2000\nmemory = 4294967296\n{}\n{keys}\n",
            labels.join("\n")
        )
    });
    format!("format = 1\n{}", nodes.collect::<String>())
}

/// A job that is owned by `a`, `b` and `c`, with a task on each node in `on`. `keys` are those of a job file.
fn job(name: &str, on: &str, keys: &str) -> String {
    let tasks = on.chars().zip(0..);
    let tasks = tasks.map(|(node, index)| format!("{{ index = {index}, node = '{node}' }},"));
    let tasks: String = tasks.collect();
    format!(
        "[[jobs]]\nowners = ['a', 'b', 'c']\ntasks = [{tasks}]\nspec = {{ name = '{name}', command = ['x'], {keys} }}\n"
    )
}

fn service(name: &str, on: &str, keys: &str) -> String {
    job(name, on, &format!("restart = 'always', {keys}"))
}

/// The volume `data` on `a`, with copies of this age on other nodes.
fn volume(copies: &[(char, u64)]) -> String {
    let copies = copies.iter();
    let copies =
        copies.map(|(node, age)| format!("{{ node = '{node}', age_ms = {age}, size = 4096 }},"));
    format!(
        "[[volumes]]\nname = 'data'\nhome = 'a'\ncopies = [{}]\n",
        copies.collect::<String>()
    )
}

fn link(from: char, to: char, route: &str) -> String {
    format!("[[links]]\nfrom = '{from}'\nto = '{to}'\nroute = '{route}'\nrtt_ms = 40\n")
}

fn try_ask(parts: &[String], question: Question) -> Result<Prediction, Invalid> {
    let snapshot: Snapshot = toml::from_str(&parts.concat()).unwrap();
    predict(&Experiment { snapshot, question }, 1, &|_, _| {})
}

fn ask(parts: &[String], question: Question) -> Prediction {
    let prediction = try_ask(parts, question).unwrap();
    assert_eq!(prediction.warnings, [""; 0]);
    prediction
}

fn power_off(target: &str) -> Question {
    let (targets, killed) = (vec![target.to_owned()], false);
    Question::Down { targets, killed }
}

fn down(parts: &[String], target: &str) -> PredictedOutcome {
    ask(parts, power_off(target)).outcome.unwrap()
}

fn findings(prediction: &Prediction) -> Vec<(&str, Cause, &str)> {
    let all = prediction.weaknesses.iter();
    all.map(|it| (&*it.loss, it.cause, &*it.subject)).collect()
}

#[track_caller]
fn assert_weaknesses(parts: &[String], expected: &[(&str, Cause, &str)]) {
    let prediction = ask(parts, Question::Survey);
    assert_eq!(findings(&prediction), expected, "{prediction:#?}");
}

fn moved(outcome: &PredictedOutcome) -> Vec<&str> {
    outcome.moves.iter().map(|it| &*it.task).collect()
}

#[test]
fn only_the_tasks_of_the_lost_node_move() {
    let cluster = [
        nodes(&[""; 4]),
        service("web", "bd", ""),
        job("encode", "c", ""),
    ];
    let [host, owner] = ["d", "a"].map(|node| down(&cluster, node));
    assert_eq!((moved(&host), moved(&owner)), (vec!["web.1"], vec![]));
    assert!(
        host.detected_ms > Some(500) && host.recovery_ms >= host.detected_ms,
        "{host:?}"
    );
    assert!(
        host.recovery_ms < Some(3_000) && host.down.is_empty(),
        "{host:?}"
    );
    let (targets, killed) = (vec!["d".to_owned()], true);
    let killed = ask(&cluster, Question::Down { targets, killed }).outcome;
    assert!(killed.unwrap().recovery_ms < host.recovery_ms);
}

#[test]
fn recovery_includes_the_takeover_the_timeouts_and_the_startup() {
    let recovery = |node: &str, on: &str, keys: &str, extra: &str| {
        let cluster = [
            nodes(&[node; 4]),
            service("web", on, keys),
            extra.to_owned(),
        ];
        down(&cluster, on).recovery_ms.unwrap()
    };
    let plain = recovery("", "d", "", "");
    assert!(recovery("", "a", "", "") > plain);
    for (added, longer) in [
        (7_000, recovery("", "d", "", "startup_ms = 7000\n")),
        (120_000, recovery("", "d", "replace_after = '2m'", "")),
        (
            29_000,
            recovery("labels.failure-timeout = '30'", "d", "", ""),
        ),
    ] {
        assert!(
            longer.abs_diff(plain + added) < added / 3,
            "{added}: {longer}"
        );
    }
}

#[test]
fn a_volume_needs_a_copy_that_is_promoted_automatically() {
    let cluster = |options: &str, copies| {
        let db = service("db", "a", &format!("volumes = ['data{options}']"));
        [nodes(&[""; 3]), db, volume(copies)]
    };
    let automatic = ":copies=1,lost_after=10m";
    assert_weaknesses(&cluster("", &[]), &[("a", Cause::NoCopy, "db")]);
    // The simulated home must not make the copy that the real one has failed to make.
    assert_weaknesses(&cluster(automatic, &[]), &[("a", Cause::NoCopy, "db")]);
    let copies = [('b', 3_600_000), ('c', 240_000)];
    assert_weaknesses(
        &cluster(":copies=2", &copies),
        &[("a", Cause::ManualPromotion, "db")],
    );
    assert_weaknesses(
        &cluster(":copies=2,lost_after=2h", &copies),
        &[("a", Cause::LongWait, "db")],
    );
    assert_weaknesses(&cluster(automatic, &copies), &[]);
    let outcome = down(&cluster(automatic, &copies), "a");
    let promoted = &outcome.promoted[0];
    assert_eq!((&*promoted.node, promoted.age_ms), ("c", 240_000));
    assert!(
        (600_000..606_000).contains(&outcome.recovery_ms.unwrap()),
        "{outcome:?}"
    );
}

#[test]
fn the_volume_of_a_schedule_needs_a_copy() {
    let backup = job(
        "backup",
        "",
        "schedule = '0 3 * * *', time_zone = 'UTC', volumes = ['data']",
    );
    let cluster = |copies| [nodes(&[""; 3]), backup.clone(), volume(copies)];
    assert_weaknesses(&cluster(&[]), &[("a", Cause::NoCopy, "data")]);
    assert_weaknesses(
        &cluster(&[('b', 0)]),
        &[("a", Cause::ManualPromotion, "backup")],
    );
    let automatic = backup.replace("'data'", "'data:copies=1,lost_after=1m'");
    assert_weaknesses(&[nodes(&[""; 3]), automatic, volume(&[('b', 0)])], &[]);
}

#[test]
fn a_service_needs_two_nodes_that_meet_its_constraints() {
    let cluster = |constraint: &str| {
        let web = service("web", "b", &format!("constraints = ['{constraint}']"));
        [
            nodes(&["", "labels.usb = 'yes'", "labels.usb = 'yes'"]),
            web,
        ]
    };
    assert_weaknesses(&cluster("name=b"), &[("b", Cause::Pinned, "web")]);
    assert_weaknesses(&cluster("usb=yes"), &[]);
}

#[test]
fn services_need_spare_memory_which_another_node_provides() {
    let cluster = [
        nodes(&[""; 3]),
        service("big", "ab", "memory = '3GiB'"),
        service("db", "c", "memory = '2GiB'"),
    ];
    let expected = [
        ("a", Cause::Capacity, "big"),
        ("b", Cause::Capacity, "big"),
        ("c", Cause::Capacity, "db"),
    ];
    assert_weaknesses(&cluster, &expected);
    let reason = &down(&cluster, "a").down[0].reason;
    assert!(
        reason.contains("3GiB of memory") && reason.contains("c, has 2GiB"),
        "{reason}"
    );
    let (like, count) = ("a".to_owned(), 1);
    let added = ask(&cluster, Question::Add { like, count });
    assert_eq!((findings(&added), added.losses.len()), (vec![], 4));
}

#[test]
fn replicas_that_cannot_share_a_node_are_no_weakness_while_one_remains() {
    let agent = service("agent", "abc", "on = 'each-node'");
    let cluster = [
        nodes(&[""; 3]),
        service("dns", "abc", "expose = [53]"),
        agent,
    ];
    assert_weaknesses(&cluster, &[]);
    let short = down(&cluster, "c").down;
    assert_eq!(
        (short.len(), &*short[0].job, short[0].running),
        (1, "dns", 2)
    );
    assert!(short[0].reason.contains("port 53"), "{short:?}");
}

#[test]
fn published_services_need_two_ingresses() {
    let ingress = "labels.published-names = 'yes'";
    let cluster = |second| {
        [
            nodes(&[ingress, second, ""]),
            service("web", "bc", ""),
            "published = true\n".into(),
        ]
    };
    assert_weaknesses(&cluster(""), &[("a", Cause::Ingress, "")]);
    let advised = try_ask(&cluster(ingress), Question::Survey).unwrap();
    assert!(advised.weaknesses.is_empty() && advised.warnings[0].contains("no floating address"));
    let floating = format!("{ingress}\nlabels.ingress-address = '10.0.0.9'");
    assert_weaknesses(
        &cluster(ingress).map(|it| it.replace(ingress, &floating)),
        &[],
    );
}

#[test]
fn a_service_with_an_address_needs_two_nodes_in_its_subnet() {
    let lan = "labels.lan-subnets = '10.0.0.0/24'";
    let cluster = |second| {
        [
            nodes(&[lan, second, ""]),
            service("dns", "a", "address = '10.0.0.9'"),
        ]
    };
    assert_eq!(ask(&cluster(""), Question::Survey).weaknesses.len(), 1);
    assert_weaknesses(&cluster(lan), &[]);
}

#[test]
fn sites_behind_nat_need_two_relays() {
    let mut cluster = vec![nodes(&["", "", "public = true"]), service("web", "b", "")];
    cluster.extend([
        link('a', 'b', "relayed"),
        link('a', 'c', "direct"),
        link('b', 'c', "direct"),
    ]);
    assert_weaknesses(&cluster, &[("c", Cause::Relay, "")]);
    // Each home runs the service after the partition.
    assert!(down(&cluster, "c").moves[0].duplicate);
    cluster[0] = nodes(&["", "", "public = true", "public = true"]);
    assert_weaknesses(&cluster, &[]);
}

#[test]
fn a_zone_is_a_weakness_only_beyond_those_of_its_nodes() {
    let zones = ["attic", "attic", "cellar", "shed"].map(|it| format!("labels.zone = '{it}'"));
    let cluster = [
        nodes(&zones.each_ref().map(String::as_str)),
        service("pinned", "a", "constraints = ['name=a']"),
        service("upstairs", "b", "constraints = ['zone=attic']"),
        service("leased", "d", "partition = 'stop'"),
    ];
    let expected = [
        ("a", Cause::Pinned, "pinned"),
        ("zone attic", Cause::Majority, "leased"),
        ("zone attic", Cause::Pinned, "upstairs"),
    ];
    assert_weaknesses(&cluster, &expected);
}

#[test]
fn a_displaced_service_preempts_batch_work() {
    let cluster = [
        nodes(&[""; 3]),
        service("web", "c", "cpu = 2"),
        job("encode", "ab", "cpu = 2"),
    ];
    let outcome = down(&cluster, "c");
    assert_eq!(
        (moved(&outcome), outcome.preempted.len()),
        (vec!["web.0"], 1)
    );
    assert_eq!(outcome.preempted[0].node, outcome.moves[0].to);
    let waiting = &outcome.down[0];
    assert_eq!(
        (&*waiting.job, waiting.service, waiting.running),
        ("encode", false, 1)
    );
    assert_weaknesses(&cluster, &[]);
}

#[test]
fn a_partition_duplicates_tasks_unless_they_are_leased() {
    let cluster = [
        nodes(&[""; 3]),
        service("web", "c", ""),
        service("leased", "c", "partition = 'stop'"),
    ];
    let targets = vec!["c".to_owned()];
    let outcome = ask(&cluster, Question::Cut { targets }).outcome.unwrap();
    let moves = outcome.moves.iter().map(|it| (&*it.task, it.duplicate));
    assert!(
        moves.eq([("web.0", true), ("leased.0", false)]),
        "{outcome:?}"
    );
}

#[test]
fn a_node_that_is_down_already_takes_no_tasks() {
    let web = service("web", "b", "constraints = ['name!=a']");
    assert_weaknesses(
        &[nodes(&["", "", "down = true"]), web],
        &[("b", Cause::Pinned, "web")],
    );
}

#[test]
fn a_new_node_takes_pending_tasks_within_the_quota() {
    let quota = "[[projects]]\nname = 'lab'\nweight = 1000\nquota = { cpu = 8000 }\n";
    let train = job("train", "abc", "project = 'lab', cpu = 2");
    let cluster = [nodes(&[""; 3]), train, "pending = 3\n".into(), quota.into()];
    let (like, count) = ("a".to_owned(), 2);
    let outcome = ask(&cluster, Question::Add { like, count })
        .outcome
        .unwrap();
    assert_eq!(
        (outcome.moves.len(), outcome.down[0].running),
        (1, 4),
        "{outcome:?}"
    );
    assert!(outcome.down[0].reason.contains("quota"), "{outcome:?}");
}

fn file(jobs: &[String]) -> FileChanges {
    let read = |text: &String| toml::from_str::<SnapshotJob>(text.trim_start_matches("[[jobs]]"));
    FileChanges {
        jobs: jobs.iter().map(|text| read(text).unwrap()).collect(),
        ..FileChanges::default()
    }
}

#[test]
fn a_file_creates_scales_updates_and_stops_jobs() {
    let same = service("same", "a", "");
    let pinned = service("pinned", "b", "constraints = ['name=b']");
    let cluster = [
        nodes(&[""; 3]),
        same.clone(),
        pinned,
        service("web", "c", ""),
        service("old", "c", ""),
    ];
    let mut changes = file(&[
        same,
        service("pinned", "", ""),
        service("web", "", "count = 2"),
        service("db", "", "volumes = ['data:copies=1,lost_after=5s']"),
        job("train", "", "count = 4, memory = '3GiB'"),
    ]);
    changes.stopped.push("old".to_owned());
    let prediction = ask(&cluster, Question::Apply(changes));
    assert_eq!(findings(&prediction), []);
    let outcome = prediction.outcome.unwrap();
    let mut started = moved(&outcome);
    started.sort_unstable();
    assert_eq!(
        started,
        ["db.0", "pinned.0", "train.0", "train.1", "train.2", "web.1"]
    );
    let waiting = outcome
        .down
        .iter()
        .map(|it| (&*it.job, it.running, it.cause));
    assert!(waiting.eq([("train", 3, Cause::Capacity)]), "{outcome:?}");
    assert_eq!(outcome.stopped, ["old"]);
}

#[test]
fn errors_name_their_cause() {
    let three = nodes(&[""; 3]);
    let huge = Question::Apply(file(&[service("huge", "", "memory = '64GiB'")]));
    for (snapshot, question, expected) in [
        (
            three.clone(),
            power_off("nas"),
            "no node, zone or site `nas`; the cluster has the nodes a, b, c",
        ),
        (
            three.clone(),
            huge,
            "job huge would be refused: no node meets",
        ),
        (
            three.replace("format = 1", "format = 2"),
            Question::Survey,
            "format 2",
        ),
        (
            three.replace("'b'", "'a'"),
            Question::Survey,
            "two nodes have the name",
        ),
        (
            three.clone() + &service("web", "z", ""),
            Question::Survey,
            "`z`, which is not among",
        ),
        (
            three.clone() + &service("web", "a", "cpu = 0"),
            Question::Survey,
            "job web: ",
        ),
        (
            "format = 1\nnodes = []".to_owned(),
            Question::Survey,
            "1 to 1024 nodes",
        ),
    ] {
        let error = try_ask(&[snapshot], question).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

fn with_needs(job: String, needs: &str) -> String {
    job + &format!("needs = {{ {needs} }}\n")
}

#[test]
fn a_task_that_lacks_a_secret_a_path_or_a_service_stays_down() {
    let cluster = [
        nodes(&[""; 3]),
        with_needs(
            service("db", "a", ""),
            "secrets = true, secret_holders = [['a', 'b'], ['a']]",
        ),
        with_needs(service("api", "b", ""), "services = ['db']"),
        with_needs(service("web", "bc", ""), "services = ['api', 'web']"),
        with_needs(
            service("radio", "c", ""),
            "host_paths = true, nodes_with_paths = ['c']",
        ),
        with_needs(
            service("stays", "b", ""),
            "secrets = true, secret_holders = [['a']]",
        ),
    ];
    assert_weaknesses(
        &cluster,
        &[
            ("a", Cause::Dependency, "api"),
            ("a", Cause::Secret, "db"),
            ("a", Cause::Dependency, "web"),
            ("c", Cause::HostPath, "radio"),
        ],
    );
    assert_eq!(down(&cluster, "a").recovery_ms, None);
}

#[test]
fn a_secret_needs_a_remaining_standby_and_a_node_with_the_granted_labels() {
    for (needs, recovers) in [
        (
            "secret_holders = [['a', 'b']], ungranted_nodes = ['c']",
            true,
        ),
        ("secret_holders = [['a']], ungranted_nodes = ['c']", false),
        (
            "secret_holders = [['a', 'b']], ungranted_nodes = ['b', 'c']",
            false,
        ),
    ] {
        let job = with_needs(service("db", "a", ""), &format!("secrets = true, {needs}"));
        let outcome = down(&[nodes(&[""; 3]), job], "a");
        let causes = Vec::from_iter(outcome.down.iter().map(|it| it.cause));
        assert_eq!(
            causes,
            Vec::from_iter((!recovers).then_some(Cause::Secret)),
            "{needs}"
        );
    }
}

#[test]
fn sleepers_schedules_and_retried_servers_need_their_node() {
    let pinned = "constraints = ['name=a']";
    let cluster = [
        nodes(&[""; 3]),
        job("backup", "", &format!("schedule = '@daily', {pinned}")),
        job("free", "", "schedule = '@daily'"),
        job("server", "a", &format!("restart = 'on-failure', {pinned}")),
        service("unscaled", "", pinned),
        with_needs(service("wiki", "", pinned), "asleep = true"),
    ];
    assert_weaknesses(
        &cluster,
        &["backup", "server", "wiki"].map(|job| ("a", Cause::Pinned, job)),
    );
}

#[test]
fn unknown_needs_are_named() {
    for (needs, count) in [
        ("secrets = true", 1),
        ("worker_image = true", 1),
        ("host_paths = true", 1),
        ("host_paths = true, nodes_with_paths = ['a', 'b']", 1),
        ("host_paths = true, nodes_with_paths = ['a', 'b', 'c']", 0),
        (
            "host_paths = true, host_data = true, nodes_with_paths = ['a', 'b', 'c']",
            1,
        ),
    ] {
        let outcome = down(
            &[nodes(&[""; 3]), with_needs(service("app", "a", ""), needs)],
            "a",
        );
        assert_eq!(
            (outcome.down.len(), outcome.unchecked.len()),
            (0, count),
            "{needs}"
        );
    }
}

#[test]
fn only_an_admin_rebuilds_a_job_whose_owners_are_lost() {
    let web = service("web", "a", "project = 'p'").replace("['a', 'b', 'c']", "['a']");
    assert_weaknesses(&[nodes(&["", "worker = true", ""]), web.clone()], &[]);
    assert_weaknesses(
        &[nodes(&["", "worker = true", "worker = true"]), web],
        &[("a", Cause::Majority, "p/web")],
    );
}
