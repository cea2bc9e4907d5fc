//! Metrics of the jobs whose acting owner is this node. Each job has one, so the sum over all nodes counts it once.

use std::cmp::Reverse;

use starling_api::{JobCondition, JobHealth, JobSummary};
use starling_engine::Engine;
use starling_sorted::Order as _;
use starling_views::dates::Dates;
use starling_views::views;

use super::Page;
use super::work::MAX_SERIES;

pub(super) fn jobs(page: &mut Page, engine: &Engine, dates: Dates) {
    let me = engine.gossip().me();
    let jobs = engine.jobs().filter(|job| job.actor == me);
    let mut jobs: Vec<JobSummary> = jobs.map(|job| views::summary(engine, job, dates)).collect();
    // The limit on series drops old finished jobs first.
    jobs.order_by_key(|job| (job.state.is_over(), Reverse(job.submitted_at_ms)));
    tasks(page, &jobs);
    let name = "job_restarts_total";
    page.head(
        name,
        &["job", "name"],
        "counter",
        "Restarts of a job's tasks after a failure or the loss of their node.",
    );
    let open = jobs.iter().filter(|job| !job.state.is_over());
    for job in open.take(MAX_SERIES) {
        page.line(name, &[("job", &job.id), ("name", &job.name)], job.retries);
    }
    health(page, &jobs);
}

fn tasks(page: &mut Page, jobs: &[JobSummary]) {
    type Count = fn(&JobSummary) -> u32;
    let counts: [(&str, Count); 6] = [
        ("pending", |job| job.pending),
        ("starting", |job| job.starting),
        ("running", |job| job.running),
        ("succeeded", |job| job.succeeded),
        ("failed", |job| job.failed),
        ("stopped", |job| job.stopped),
    ];
    page.head(
        "tasks_owned",
        &["state"],
        "gauge",
        "Tasks of the jobs whose acting owner is this node, by state.",
    );
    for (state, count) in counts {
        let sum: u64 = jobs.iter().map(|job| u64::from(count(job))).sum();
        page.line("tasks_owned", &[("state", state)], sum);
    }
}

fn health(page: &mut Page, jobs: &[JobSummary]) {
    // Finished jobs without a name would add series without end.
    let is_listed = |(job, health): &(&JobSummary, JobHealth)| {
        let is_quiet = job.state.is_over() && health.state != JobCondition::Failed;
        health.state != JobCondition::Replaced
            && !(is_quiet && (job.name.is_empty() || job.run_of.is_some()))
    };
    let jobs = jobs.iter().map(|job| (job, job.health())).filter(is_listed);
    let jobs: Vec<_> = jobs.take(MAX_SERIES).collect();
    page.head(
        "job_health",
        &["job", "name", "project", "state", "level"],
        "gauge",
        "Always 1. The labels state and level are the job's health.",
    );
    for (job, health) in &jobs {
        let state = [
            ("state", health.state.name()),
            ("level", health.level.name()),
        ];
        page.line("job_health", &[&labels(job)[..], &state].concat(), 1);
    }
    let services = jobs
        .iter()
        .filter(|(job, health)| health.service && !job.state.is_over());
    page.head(
        "job_replicas_ready",
        &["job", "name", "project"],
        "gauge",
        "Ready replicas of a service.",
    );
    for (job, health) in services.clone() {
        page.line("job_replicas_ready", &labels(job), health.ready);
    }
    page.head(
        "job_replicas_wanted",
        &["job", "name", "project"],
        "gauge",
        "Replicas that a service should have.",
    );
    for (job, health) in services {
        page.line("job_replicas_wanted", &labels(job), health.wanted);
    }
}

fn labels(job: &JobSummary) -> [(&str, &str); 3] {
    [
        ("job", &job.id),
        ("name", &job.name),
        ("project", &job.project),
    ]
}
