use starling_peer::logs::LogQuery;
use starling_wire::trust::NodeRole;

use super::*;
use crate::members::tests::{ADMIN, INGRESS_WORKER, WORKER, grant, log};

const JOB: JobId = JobId(7);
const TASK: TaskId = TaskId { job: JOB, index: 0 };

fn access(caller: NodeId, request: &PeerRequest) -> Option<Access> {
    let access = rule(request).by_role(log().roster(), &caller);
    access.unwrap().ok()
}

#[test]
fn a_worker_changes_nothing_and_reads_no_logs() {
    let query = LogQuery {
        job: JOB,
        tasks: Vec::new(),
        tail: None,
        follow: false,
        since_ms: None,
        timestamps: false,
    };
    let export = ArchiveRequest::Export {
        volume: "db".into(),
        kind: None,
    };
    for request in [
        PeerRequest::Submit(Box::default()),
        PeerRequest::Key("nightly".into()),
        PeerRequest::StopJob(JOB),
        PeerRequest::StopTask(TASK),
        PeerRequest::Start(JOB),
        PeerRequest::Batch(JOB, starling_peer::batch::BatchRequest::Retry),
        PeerRequest::Leave,
        PeerRequest::MakeFaults(Vec::new()),
        PeerRequest::Output(query),
        PeerRequest::Exec {
            task: TASK,
            request: starling_api::ExecRequest::default(),
            by: starling_api::NodeRef::default(),
        },
        PeerRequest::Volume(VolumeRequest::Remove("db".into())),
        PeerRequest::Content(ContentRequest::Archive(export)),
    ] {
        assert_eq!(access(ADMIN, &request), Some(Access::Full), "{request:?}");
        assert_eq!(access(INGRESS_WORKER, &request), None, "{request:?}");
    }
}

#[test]
fn keys_and_routes_need_the_granted_label_and_a_stranger_gets_nothing() {
    let key = PeerRequest::Ingress(IngressRequest::Certificate("a.b".into()));
    let (full, limited) = (Some(Access::Full), Some(Access::Limited));
    let callers = [ADMIN, INGRESS_WORKER, WORKER, NodeId([9; 32])];
    for (request, expected) in [
        (key, [full, full, None, None]),
        (PeerRequest::Endpoints, [full, full, limited, None]),
        (PeerRequest::Wake(JOB), [full, full, full, None]),
    ] {
        assert_eq!(callers.map(|it| access(it, &request)), expected);
    }
}

#[test]
fn a_permit_ends_only_when_its_access_changes() {
    use futures::FutureExt;

    let mut log = log();
    let (sender, roster) = watch::channel(log.roster().clone());
    let revoked = |request| {
        let permit = Permit {
            access: Access::Full,
            rule: rule(&request),
            caller: ADMIN,
            roster: roster.clone(),
        };
        permit.revoked()
    };
    let (change, read) = (revoked(PeerRequest::Leave), revoked(PeerRequest::Jobs));
    grant(&mut log, ADMIN, NodeRole::Worker, &[]);
    sender.send_replace(log.roster().clone());
    assert_eq!(
        (change.now_or_never(), read.now_or_never()),
        (Some(()), None)
    );
}

#[test]
fn limited_access_hides_variables_commands_and_files() {
    let mut job = starling_fixtures::samples::detail();
    job.spec
        .env
        .insert("PASSWORD".into(), "confidential".into());
    job.spec.command = vec!["confidential".into()];
    let mut step = starling_api::StepRequest::new("step");
    step.env.clone_from(&job.spec.env);
    job.spec.sidecars.push(step);
    let shows = |access: Access| format!("{:?}", access.job(job.clone())).contains("confidential");
    assert!(shows(Access::Full) && !shows(Access::Limited));
}

#[test]
fn the_archive_of_a_volume_goes_only_to_its_home_and_copies() {
    let copy = |node, content| VolumeCopy {
        volume: "db".into(),
        term: 1,
        node,
        host: String::new(),
        taken: starling_wire::Time::default(),
        is_default: false,
        parts: vec![starling_wire::VolumePart {
            in_engine: false,
            content: Digest([content; 32]),
            size: 1,
        }],
    };
    let copies = [&copy(ADMIN, 1), &copy(INGRESS_WORKER, 2)];
    let access = |content, worker, is_home: bool| {
        list_access(Digest([content; 32]), &copies, worker, |_| is_home).ok()
    };
    assert_eq!(access(1, WORKER, false), None);
    assert_eq!(access(1, WORKER, true), Some(Access::Full));
    assert_eq!(access(1, INGRESS_WORKER, false), Some(Access::Full));
    assert_eq!(access(3, WORKER, false), Some(Access::Limited));
}
