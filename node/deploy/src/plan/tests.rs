use starling_api::{Quantity, RestartPolicy};
use starling_fixtures::samples;

use super::*;

/// Returns the name and description of each step.
fn table(plan: &Plan) -> String {
    let line = |step: &Step| [&step.name, ": ", &step.description(), "\n"].concat();
    plan.steps.iter().map(line).collect()
}

fn wanted(name: &str, image: &str) -> DesiredJob {
    DesiredJob::alone(JobRequest {
        name: Some(name.into()),
        project: Some("shop".into()),
        image: Some(image.into()),
        ..JobRequest::new([""; 0])
    })
}

/// Returns an existing job in the given state.
fn existing(id: &str, job: &DesiredJob, state: JobState) -> JobDetail {
    let mut detail = samples::detail();
    detail.spec = job.job.clone();
    detail.summary = JobSummary {
        id: id.into(),
        name: job.name().into(),
        project: "shop".into(),
        state,
        count: 1,
        succeeded: u32::from(state == JobState::Finished),
        health: None,
        ..detail.summary
    };
    detail
}

fn actions(plan: &Plan) -> Vec<Action> {
    plan.steps.iter().map(|step| step.action).collect()
}

#[test]
fn existing_jobs_are_compared_with_the_file() {
    let (web, db, cache) = (
        wanted("web", "web:2"),
        wanted("db", "pg"),
        wanted("cache", "redis"),
    );
    let jobs = [web.clone(), db.clone(), cache];
    let old_web = wanted("web", "web:1");
    let gone = wanted("old", "x");
    let found = [
        existing("1", &old_web, JobState::Active),
        existing("2", &db, JobState::Active),
        existing("3", &gone, JobState::Active),
        existing("4", &gone, JobState::Stopped),
    ];
    let plan = Plan::of(&jobs, &[], &found, false);
    use Action::{Changed, Kept, New, Removed, Unchanged};
    assert_eq!(actions(&plan), [Changed, Unchanged, New, Kept]);
    assert!(plan.changes);
    assert_eq!(plan.steps[0].fields, ["image"]);
    assert_eq!(plan.steps[0].before.as_deref(), Some(&old_web.job));
    let table = table(&plan);
    let expected = "\
web: changed: image; stop and resubmit
db: unchanged
cache: new
old: not in the file: keeps running; --prune stops it
";
    assert_eq!(table, expected, "\n{table}");
    let plan = Plan::of(&jobs, &[], &found, true);
    assert_eq!(actions(&plan), [Changed, Unchanged, New, Removed]);
    // A disabled job is stopped even without --prune.
    let plan = Plan::of(&jobs, std::slice::from_ref(&gone), &found, false);
    assert_eq!(actions(&plan), [Changed, Unchanged, New, Removed]);
    let plan = Plan::of(&[db], &[], &found[1..2], true);
    assert!(!plan.changes);
}

#[test]
fn a_paused_update_is_not_reported_as_nothing_to_do() {
    let job = wanted("web", "web:2");
    let plan = |state| {
        let mut found = existing("2", &job, JobState::Active);
        found.summary.update = Some(starling_api::UpdateView {
            replaces: "1".into(),
            state,
            ready: 0,
            reason: None,
        });
        Plan::of(std::slice::from_ref(&job), &[], &[found], false)
    };
    let paused = plan(UpdateState::Paused);
    assert!(paused.changes && table(&paused).contains("is paused"));
    let running = plan(UpdateState::UnderWay);
    assert!(!running.changes && running.steps[0].update.is_some());
    assert_eq!(plan(UpdateState::Complete).steps[0].update, None);
}

#[test]
fn only_failed_stopped_or_changed_jobs_run_again() {
    let job = wanted("migrate", "app");
    let plan = |found: &[JobDetail]| Plan::of(std::slice::from_ref(&job), &[], found, false);
    let done = existing("1", &job, JobState::Finished);
    assert_eq!(
        actions(&plan(std::slice::from_ref(&done))),
        [Action::Unchanged]
    );
    let mut failed = done.clone();
    failed.summary.succeeded = 0;
    assert_eq!(actions(&plan(&[failed])), [Action::New]);
    let other = existing("1", &wanted("migrate", "app:2"), JobState::Finished);
    assert_eq!(actions(&plan(&[other])), [Action::New]);
    let stopped = existing("2", &job, JobState::Stopped);
    assert_eq!(actions(&plan(&[stopped, done])), [Action::New]);
}

#[test]
fn a_service_with_a_stopped_replica_is_restored() {
    let mut job = wanted("web", "web");
    job.job.restart = Some(RestartPolicy::Always);
    let mut found = existing("1", &job, JobState::Active);
    let summary = &mut found.summary;
    (summary.failed, summary.stopped, summary.update) = (0, 0, None);
    let plan = |found: &JobDetail| {
        Plan::of(
            std::slice::from_ref(&job),
            &[],
            std::slice::from_ref(found),
            false,
        )
    };
    assert!(!plan(&found).changes);
    found.summary.count = 0;
    assert_eq!(plan(&found).steps[0].how, Some(UpdateStrategy::Restored));
    (found.summary.count, found.summary.stopped) = (1, 1);
    let plan = plan(&found);
    assert!(plan.changes && table(&plan).contains("missing"));
    assert_eq!(plan.steps[0].how, Some(UpdateStrategy::Restored));
}

#[test]
fn a_service_on_each_node_replaces_the_per_node_jobs() {
    let mut agent = wanted("agent", "agent");
    agent.job.on = Some(RunsOn::EachNode);
    let found = ["agent@gone", "agent@new", "agent@old", "other@new"]
        .map(|name| existing(name, &wanted(name, "agent"), JobState::Active));
    let jobs = [agent];
    let mut plan = Plan::of(&jobs, &[], &found, false);
    plan.replace_per_node_jobs(&jobs, &found);
    use Action::{Changed, Kept, Removed};
    assert_eq!(actions(&plan), [Changed, Removed, Removed, Removed, Kept]);
    assert_eq!(plan.steps[2].successor, Some(0));
}

#[test]
fn only_the_newest_duplicate_job_is_kept() {
    let job = wanted("web", "web");
    let found = [
        existing("2", &job, JobState::Active),
        existing("1", &job, JobState::Active),
    ];
    let plan = Plan::of(&[job], &[], &found, false);
    assert_eq!(actions(&plan), [Action::Unchanged]);
    assert_eq!(
        (plan.steps[0].job.as_deref(), &plan.steps[0].twins),
        (Some("2"), &vec!["1".to_owned()])
    );
    assert!(plan.changes);
}

#[test]
fn equivalent_values_are_not_a_change() {
    let mut one = wanted("web", "web").job;
    one.memory = Some(Quantity::Text("64MiB".into()));
    let mut other = one.clone();
    other.memory = Some(Quantity::Text("67108864".into()));
    assert_eq!(differences(&one, &other), [""; 0]);
    other.env.insert("PASSWORD".into(), "secret".into());
    other.count = 2;
    assert_eq!(differences(&one, &other), ["count", "env"]);
}

#[test]
fn a_changed_target_or_range_needs_no_restart() {
    let job = |keys: &str| {
        let text = format!("name = 'web'\nproject = 'shop'\nimage = 'x'\n{keys}");
        DesiredJob::alone(toml::from_str(&text).expect("the job is valid"))
    };
    let service = "restart = 'always'\npublish = 'a.b=80'\ntarget.p95 = '200ms'\ncount = '2..8'";
    let batch = "target.finish = '2h'\ncount = 2";
    for (keys, from, to, expected) in [
        (service, "'200ms'", "0.2\ncpu = 'auto'", "unchanged"),
        (
            service,
            "200",
            "150",
            "target p95 200ms -> 150ms, no restart",
        ),
        (service, "2..8", "2..4", "count 2..8 -> 2..4, no restart"),
        (
            service,
            "'2..8'",
            "3\nsleep_after = '15m'",
            "count 2..8 -> 3, sleep_after none -> 15m, no restart",
        ),
        (
            service,
            "8'",
            "8'\ncpu = '0.1..4'",
            "cpu auto -> 0.1..4, no restart",
        ),
        (service, "8'", "8'\ncpu = 1", "changed: cpu; rolling update"),
        (
            service,
            "8'",
            "4'\ninit = true",
            "changed: count, init; rolling update",
        ),
        (batch, "2h", "90m", "target finish 2h -> 90m, no restart"),
        (batch, "= 2", "= 3", "changed: count; stop and resubmit"),
    ] {
        let mut running = existing("1", &job(keys), JobState::Active);
        (running.summary.count, running.summary.failed) = (5, 0);
        let plan = Plan::of(&[job(&keys.replace(from, to))], &[], &[running], false);
        let table = table(&plan);
        assert!(table.contains(&format!("web: {expected}\n")), "{table}");
    }
}

#[test]
fn jobs_without_a_project_that_share_a_name_are_not_duplicates() {
    let job = |image| {
        let mut one = wanted("web", image);
        one.job.project = Some(String::new());
        one
    };
    let found = [("2", "b"), ("1", "a")].map(|(id, image)| {
        let mut found = existing(id, &job(image), JobState::Active);
        found.summary.project.clear();
        found
    });
    let mut chosen = found.to_vec();
    assert!(choose_namesake(&job("a"), &mut chosen).is_ok());
    assert_eq!(chosen, found[1..]);
    assert!(choose_namesake(&job("c"), &mut found.to_vec()).is_err());
}

#[test]
fn an_address_is_compared_as_a_key_in_either_form() {
    let job = |address: &[&str], constraints: &[&str]| JobRequest {
        restart: Some(RestartPolicy::Always),
        address: address.iter().map(ToString::to_string).collect(),
        constraints: constraints.iter().map(ToString::to_string).collect(),
        ..JobRequest::new(["dns"])
    };
    let running = job(&[], &["floating-address=10.0.0.9", "rack=a"]);
    assert_eq!(
        differences(&running, &job(&["10.0.0.9"], &["rack=a"])),
        [""; 0]
    );
    assert_eq!(
        differences(&running, &job(&["10.0.0.8"], &["rack=a"])),
        ["address"]
    );
}

#[test]
fn each_update_key_is_compared_with_the_declaration() {
    let keys =
        serde_json::json!({"canary": 1, "waves": ["ring=a"], "promote": "1m", "pull": "0 4 * * *"});
    let job = serde_json::json!({"project": "shop", "name": "web", "image": "web", "restart": "always", "on": "each-node", "update": keys});
    let job: JobRequest = serde_json::from_value(job).unwrap();
    let found = values::update_differences(&starling_api::UpdateRequest::default(), &job);
    let found = Vec::from_iter(found.into_iter().map(|difference| difference.key));
    assert_eq!(
        found,
        [
            "update.canary",
            "update.promote",
            "update.pull",
            "update.waves"
        ]
    );
    let declared = values::normalized(&job).unwrap().update.unwrap();
    assert_eq!(values::update_differences(&declared, &job), []);
}
