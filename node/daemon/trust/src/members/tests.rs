use starling_api::{JobState, JobSummary};
use starling_engine::trust::Log;
use starling_wire::{JobId, Time};

use super::*;

pub(super) const ADMIN: NodeId = NodeId([2; 32]);
pub(super) const WORKER: NodeId = NodeId([3; 32]);
pub(super) const INGRESS_WORKER: NodeId = NodeId([4; 32]);

fn append(log: &mut Log, action: Action) {
    let founder = Ed25519::from_seed(&[1; 32]);
    log.append(&founder, Time::default(), action).unwrap();
}

pub(super) fn grant(log: &mut Log, node: NodeId, role: NodeRole, labels: &[String]) {
    let labels = plan::granted_labels(labels).unwrap();
    append(log, Action::Grant { node, role, labels });
}

/// The log of a locked cluster with its founder and the three nodes above.
pub(super) fn log() -> Log {
    let mut log = Log::default();
    let genesis = Action::Genesis {
        cluster: [0; 8],
        proof: None,
        admins: Vec::new(),
        locked: true,
    };
    append(&mut log, genesis);
    grant(&mut log, ADMIN, NodeRole::Admin, &[]);
    grant(&mut log, WORKER, NodeRole::Worker, &[]);
    grant(
        &mut log,
        INGRESS_WORKER,
        NodeRole::Worker,
        &["ingress".into()],
    );
    log
}

fn job(id: u64, name: &str, owner: NodeId) -> JobSummary {
    let mut job = starling_fixtures::samples::summary();
    (job.id, job.name) = (JobId(id).to_string(), name.to_owned());
    (job.owner.id, job.state) = (owner.to_string(), JobState::Active);
    job
}

#[test]
fn a_worker_cannot_list_itself_as_the_owner_or_namesake_of_another_job() {
    let claimed = [(1, "db"), (2, "renamed"), (3, "db"), (4, "other")];
    let mut lists = [
        (ADMIN, vec![job(1, "db", ADMIN), job(2, "web", WORKER)]),
        (
            WORKER,
            claimed.map(|(id, name)| job(id, name, WORKER)).into(),
        ),
    ];
    check_job_lists(log().roster(), &[], &mut lists);
    let expected = [(2, "web"), (3, ""), (4, "other")];
    assert_eq!(lists[1].1, expected.map(|(id, name)| job(id, name, WORKER)));
    assert_eq!(lists[0].1.len(), 2);
}

#[test]
fn a_change_keeps_the_rights_that_it_does_not_name() {
    let state = Snapshot {
        me: ADMIN,
        date: Time::default(),
        roster: log().roster().clone(),
        log_date: Time::default(),
        known: starling_sorted::SortedMap::new(),
        removed: starling_sorted::SortedSet::new(),
        contested: starling_sorted::SortedSet::new(),
    };
    let node = INGRESS_WORKER.to_string();
    assert!(state.has_done(&state.grant(&node, None, None).unwrap()));
    let Ok(Action::Grant { role, labels, .. }) = state.grant(&node, Some(MemberRole::Admin), None)
    else {
        panic!("the promotion is refused");
    };
    assert!(role == NodeRole::Admin && labels.contains_key("ingress"));
    let invalid = state.grant(&node, None, Some(vec!["=x".into()]));
    assert_eq!(invalid.unwrap_err().code, codes::INVALID);
}
