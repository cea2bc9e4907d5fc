//! Metrics of preemption, holds and projects.

use std::collections::BTreeMap;

use starling_api::ProjectView;
use starling_engine::Engine;
use starling_views::sharing;

use super::Page;
use super::work::MAX_SERIES;

pub(super) fn sharing(page: &mut Page, engine: &Engine) {
    let counters = engine.sharing_counters();
    page.head(
        "preemptions_total",
        &["reason"],
        "counter",
        "Tasks that were stopped to free capacity for others, by reason.",
    );
    for (reason, count) in [
        ("priority", counters.preempted),
        ("fairness", counters.yielded),
        ("reclaim", counters.reclaimed),
    ] {
        page.line("preemptions_total", &[("reason", reason)], count);
    }
    for (name, help, count) in [
        (
            "holds_total",
            "Holds that were requested from this node.",
            counters.holds,
        ),
        (
            "gang_starts_total",
            "Gangs that this node has started as their owner.",
            counters.gangs,
        ),
        (
            "rebalance_moves_total",
            "Replicas that this node has moved to even out their spread.",
            counters.rebalanced,
        ),
    ] {
        page.one(name, "counter", help, count);
    }
    page.one(
        "holds",
        "gauge",
        "Holds by which this node keeps capacity for waiting tasks.",
        engine.holds().count(),
    );
    let mut all = sharing::projects(engine);
    all.truncate(MAX_SERIES);
    projects(page, &all);
}

#[allow(clippy::cast_precision_loss)]
fn projects(page: &mut Page, projects: &[ProjectView]) {
    type Field = fn(&ProjectView) -> &BTreeMap<String, u64>;
    let series: [(&str, &str, Field); 3] = [
        (
            "project_usage",
            "Cores, bytes or items reserved by the jobs that this node acts for.",
            |project| &project.usage,
        ),
        (
            "project_best_effort_usage",
            "Cores, bytes or items requested by the best-effort jobs that this node acts for.",
            |project| &project.best_effort,
        ),
        (
            "project_quota",
            "A project's quota in cores, bytes or items.",
            |project| &project.quota,
        ),
    ];
    for (name, help, field) in series {
        page.head(name, &["project", "resource"], "gauge", help);
        for project in projects {
            for (resource, amount) in field(project) {
                let unit = if ["memory", "disk"].contains(&resource.as_str()) {
                    1.0
                } else {
                    1e3
                };
                page.line(
                    name,
                    &[("project", &project.name), ("resource", resource)],
                    *amount as f64 / unit,
                );
            }
        }
    }
    page.head(
        "project_weight",
        &["project"],
        "gauge",
        "A project's weight.",
    );
    for project in projects {
        page.line(
            "project_weight",
            &[("project", &project.name)],
            project.weight,
        );
    }
    page.head(
        "project_waiting_tasks",
        &["project"],
        "gauge",
        "Tasks that wait for placement, of the jobs that this node acts for.",
    );
    for project in projects {
        page.line(
            "project_waiting_tasks",
            &[("project", &project.name)],
            project.waiting,
        );
    }
}
