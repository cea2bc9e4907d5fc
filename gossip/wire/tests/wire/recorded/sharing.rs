//! Version 8 of the messages: bids, holds, preemption and quotas.

use std::sync::Arc;

use starling_placement::preempt::Cost;
use starling_placement::quota::Request;
use starling_placement::{Amounts, NodeLoad, Priority, Share};
use starling_wire::Time;
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage as M;
use starling_wire::sharing::{
    HoldMode, HoldRequest, HoldState, ProjectEntry, TaskDemand, Usage, UsageReport,
};

use super::{claim_of, node, spec, task};

fn cpu(amount: u64) -> Amounts {
    [("cpu".to_owned(), amount)].into_iter().collect()
}

fn demand() -> TaskDemand {
    let mut demand = TaskDemand {
        need: spec().need,
        max_slowdown: 1_500,
        ..TaskDemand::default()
    };
    let terms = &mut demand.terms;
    (terms.priority, terms.project, terms.name) =
        (Priority::Service, "lab".into(), "lab/train".into());
    (terms.near, terms.apart) = (vec!["lab/cache".into()], vec!["web".into()]);
    terms.items.insert("gpu".into(), 500);
    demand
}

fn claim() -> JobMessage {
    let mut spec = spec();
    let sharing = &mut Arc::make_mut(&mut spec).sharing;
    (sharing.priority, sharing.spread, sharing.max_unavailable) =
        (Some(Priority::System), Some("rack".into()), Some(2));
    (sharing.preemptible, sharing.gang, sharing.each_node) = (true, true, true);
    (sharing.near, sharing.apart) = (vec!["cache".into()], vec!["web".into()]);
    sharing.resources.insert("gpu".into(), 2_000);
    claim_of(spec)
}

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, JobMessage)> {
    let (job, load, request) = (task(0).job, NodeLoad::default(), 7);
    let (share, cost) = (
        Share::of(&cpu(1), &cpu(4), 1_000),
        Cost::of_task(Priority::Batch, 500, 9_000, 1),
    );
    let state = HoldState {
        possible: 3,
        available: 2,
        ready: 1,
        is_locked: true,
    };
    let modes = [
        HoldMode::Wait,
        HoldMode::Preempt(cost),
        HoldMode::Reclaim(share),
        HoldMode::Gather(share),
        HoldMode::Lock,
        HoldMode::Clear(vec!["10.0.0.1".into()]),
    ];
    let holds = modes.map(|mode| HoldRequest {
        job,
        id: 1,
        version: 2,
        name: "lab/train".into(),
        demand: demand(),
        tasks: 3,
        rank: Time(4),
        mode,
        known: Some(state),
    });
    let entry = ProjectEntry {
        name: "lab".into(),
        version: 5,
        weight: Some(2_000),
        quota: cpu(8),
        ledger: Some((Time(6), node(2))),
        addresses: Vec::new(),
    };
    let usage = Usage {
        guaranteed: cpu(3),
        best_effort: cpu(1),
    };
    let requests = vec![Request::new(Priority::Batch, cpu(1), 9, 4)];
    let report = UsageReport {
        usage: usage.clone(),
        established: cpu(2),
        requests,
        allowance: cpu(4),
        version: 8,
        ..UsageReport::default()
    };
    let (tasks, reason) = (vec![(task(1), 9)], String::from("reason"));
    let all = [
        ("sharing-probe", M::Probe(request, demand())),
        ("unfit", M::Unfit(request, load, reason.clone())),
        (
            "bid",
            M::Bid {
                demand: demand(),
                tasks: 3,
                share: Some(share),
            },
        ),
        (
            "offer",
            M::Offer {
                demand: demand(),
                tasks: 1,
                load,
                limit: Some(share),
                is_contested: true,
            },
        ),
        ("contested", M::Contested),
        ("holds", M::Holds(holds.into())),
        ("hold-states", M::HoldStates(vec![(job, 1, 2, state)])),
        (
            "occupied-preemptible",
            M::Occupied(load, vec![(Priority::Batch, 500, 64, 90, 1)]),
        ),
        (
            "find-victims",
            M::FindVictims {
                request,
                demand: demand(),
                group: Some((spec().constraints.clone(), 2)),
            },
        ),
        (
            "costs",
            M::Costs {
                request,
                items: vec![(node(2), cost)],
                records: vec![],
                parts: vec![],
            },
        ),
        ("preempted", M::Preempted(tasks.clone(), reason)),
        (
            "yield",
            M::Yield {
                request,
                tasks,
                claimant: share,
            },
        ),
        (
            "yielded",
            M::Yielded {
                request,
                agrees: true,
                share,
            },
        ),
        ("usage", M::Usage(entry.clone(), report)),
        (
            "allowance",
            M::Allowance {
                project: "lab".into(),
                others: usage,
                allowance: cpu(4),
                version: 8,
                ceiling: None,
            },
        ),
        ("projects", M::Projects(vec![entry])),
        ("projects-sum", M::ProjectsSum(11, true)),
    ];
    let all = all
        .into_iter()
        .map(|(name, message)| (name, message.into()));
    all.chain([("claim-sharing", claim())]).collect()
}
