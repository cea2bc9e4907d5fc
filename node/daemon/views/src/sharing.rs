//! API views of projects, holds and assigned items.

use starling_api::{AllocationsView, HoldView, ItemView, ProjectView};
use starling_engine::Engine;
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_placement::items::{self, WHOLE};
use starling_placement::{Amounts, Share};
use starling_request::priority_view;
use starling_sorted::SortedMap;

use super::views::node_ref;

/// The projects, with the usage of the jobs whose acting owner is this node.
pub fn projects(engine: &Engine) -> Vec<ProjectView> {
    let listed = |amounts: &Amounts| {
        amounts
            .iter()
            .map(|(name, amount)| (name.to_owned(), amount))
            .collect()
    };
    let projects = engine.projects().into_iter().map(|project| ProjectView {
        weight: f64::from(project.weight) / f64::from(DEFAULT_WEIGHT),
        quota: listed(&project.quota),
        usage: listed(&project.usage),
        best_effort: listed(&project.best_effort),
        waiting: project.waiting,
        ledger: project.ledger.map(|node| node_ref(engine, &node)),
        addresses: project.addresses.iter().map(ToString::to_string).collect(),
        name: project.name,
        share: 0.0,
        isolated: false,
    });
    projects.collect()
}

/// The capacity of all live members.
pub fn capacity(engine: &Engine) -> Amounts {
    let mut capacity = Amounts::default();
    let live = engine
        .gossip()
        .members()
        .filter(|member| member.state.is_live());
    for fixed in live.filter_map(|member| member.fixed) {
        capacity.add_tasks(&fixed.capacity, &SortedMap::new(), 1);
        for (name, ids) in items::published(&fixed.labels) {
            capacity.add_one(name, ids.count() as u64 * u64::from(WHOLE));
        }
    }
    capacity
}

/// Adds up the projects that several nodes report. The first report of a project provides its settings.
pub fn merge_projects(
    reports: impl IntoIterator<Item = ProjectView>,
    capacity: &Amounts,
) -> Vec<ProjectView> {
    let mut projects: SortedMap<String, ProjectView> = SortedMap::new();
    for report in reports {
        let Some(project) = projects.get_mut(&report.name) else {
            projects.insert(report.name.clone(), report);
            continue;
        };
        project.waiting = project.waiting.saturating_add(report.waiting);
        for (sums, amounts) in [
            (&mut project.usage, report.usage),
            (&mut project.best_effort, report.best_effort),
        ] {
            for (name, amount) in amounts {
                let sum = sums.entry(name).or_default();
                *sum = sum.saturating_add(amount);
            }
        }
    }
    for project in projects.values_mut() {
        let usage = project.usage.clone().into_iter().collect();
        project.share = Share::of(&usage, capacity, DEFAULT_WEIGHT).as_f64();
    }
    projects.into_values().collect()
}

/// This node's holds and assigned items.
pub fn allocations(engine: &Engine) -> AllocationsView {
    let mut allocations = AllocationsView {
        node: node_ref(engine, &engine.gossip().me()),
        holds: Vec::new(),
        items: Vec::new(),
    };
    for hold in engine.holds() {
        let job = hold.job.to_string();
        let view = HoldView {
            name: if hold.name.is_empty() {
                &job
            } else {
                hold.name
            }
            .to_owned(),
            job,
            priority: priority_view(hold.priority),
            tasks: hold.tasks,
            ready: hold.ready,
            gang: hold.is_gang,
            locked: hold.is_locked,
        };
        allocations.holds.push(view);
    }
    for hosted in engine.held().filter(|hosted| hosted.ended.is_none()) {
        for item in engine.items_of(hosted.task) {
            let view = ItemView {
                task: hosted.task.to_string(),
                resource: item.resource.clone(),
                id: item.id.clone(),
                amount: f64::from(item.amount) / f64::from(WHOLE),
            };
            allocations.items.push(view);
        }
    }
    allocations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_summed_over_owners_and_the_share_is_the_dominant_one() {
        let report = |weight, cpu, gpu| ProjectView {
            weight,
            waiting: 2,
            usage: [("cpu".to_owned(), cpu), ("gpu".to_owned(), gpu)].into(),
            ..ProjectView::default()
        };
        let capacity = report(1.0, 8_000, 4_000).usage.into_iter().collect();
        let merged = merge_projects(
            [report(2.0, 1_000, 500), report(1.0, 1_000, 1_500)],
            &capacity,
        );
        let mut expected = report(2.0, 2_000, 2_000);
        (expected.waiting, expected.share) = (4, 0.5);
        assert_eq!(merged, [expected]);
    }
}
