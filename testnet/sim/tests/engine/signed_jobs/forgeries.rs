//! Messages that a node sends about the jobs of others. Each takes effect if the node is an admin, and not if it is a worker.

use std::sync::Arc;

use starling_engine::JobState;
use starling_placement::preempt::Cost;
use starling_placement::{Amounts, Priority};
use starling_sim::sim::World;
use starling_wire::after::{After, Condition};
use starling_wire::batch::{BatchMessage, Launch};
use starling_wire::jobs::{JobMessage, Phase, Report};
use starling_wire::proofs::{JobProof, Proven};
use starling_wire::removals::{Removal, RemovalMessage};
use starling_wire::replicas::{Acting, JobHead, JobReplica};
use starling_wire::sharing::{HoldMode, HoldRequest, ProjectEntry, SharingMessage, TaskDemand};
use starling_wire::trust::NodeRole;
use starling_wire::update::{ServiceVersion, Versions};
use starling_wire::{
    Container, Epoch, JobId, JobSpec, Message, NodeId, Outcome, Restart, Scale, TaskId, Time,
    UpdateProgress, VolumeHome,
};

use super::{MINUTE, SECOND, grant, locked, only_on, owners, record_proofs, start};
use crate::common::{plain_service, running, starts};
use crate::schedules::every;

/// A job, and a node that forges messages with the proofs that it has.
struct Scene {
    world: World,
    job: JobId,
    owner: NodeId,
    host: NodeId,
    forger: NodeId,
    proofs: Vec<JobProof>,
}

impl Scene {
    fn send(&mut self, to: NodeId, message: impl Into<JobMessage>) {
        let (proofs, message) = (self.proofs.clone(), Some(message.into()));
        let message = Message::Proven(Proven { proofs, message });
        self.world.inject(self.forger, to, &message);
        self.world.run_for(SECOND / 10);
    }

    fn placement(&self) -> (TaskId, Epoch) {
        let job = self.world.job(self.owner, self.job).unwrap();
        (job.task_id(0), job.tasks[0].epoch)
    }

    fn is_disturbed(&mut self) -> bool {
        self.world.run_for(MINUTE);
        let job = self.world.job(self.owner, self.job).unwrap();
        job.state != JobState::Active
            || starts(&self.world, self.job) != [1]
            || running(&self.world, self.job) != [self.host]
    }
}

/// Three admins own a job that runs on a worker, and the forger has every proof that was sent. `forge` returns whether its
/// messages had an effect. As a worker, the forger also tries proofs that it has rewritten.
fn only_admins_may(spec: &JobSpec, forge: impl Fn(&mut Scene) -> bool) {
    for (is_admin, rewrites) in [(true, false), (false, false), (false, true)] {
        let (mut world, nodes) = locked(3, 2);
        let recorded = record_proofs(&mut world);
        let job = start(&mut world, nodes[0], only_on(spec.clone(), [3]));
        let (owner, host, forger) = (nodes[0], nodes[3], nodes[4]);
        if is_admin {
            grant(&mut world, owner, forger, NodeRole::Admin);
            world.run_for(SECOND);
        }
        let mut proofs: Vec<JobProof> = recorded.take().into_iter().map(|it| it.1).collect();
        assert!(!proofs.is_empty());
        for link in proofs
            .iter_mut()
            .flat_map(|it| &mut it.chain)
            .filter(|_| rewrites)
        {
            (link.nodes, link.is_host) = (vec![forger], false);
        }
        let mut scene = Scene {
            world,
            job,
            owner,
            host,
            forger,
            proofs,
        };
        assert_eq!(forge(&mut scene), is_admin, "rewrites: {rewrites}");
    }
}

fn replica(job: JobId, term: u32, head: Option<JobHead>) -> JobReplica {
    JobReplica {
        job,
        term,
        actor: None,
        head,
        stopping: false,
        finished: None,
        teller: None,
        ended: 0,
        tasks: Vec::new(),
        whole: false,
        generation: 0,
        update: UpdateProgress::default(),
        scale: Scale::default(),
        sizing: None,
    }
}

fn copy(replica: JobReplica) -> JobMessage {
    let items = vec![replica];
    JobMessage::Copy { seq: 0, items }
}

fn claim(job: JobId, index: u32, spec: JobSpec) -> JobMessage {
    JobMessage::Claim {
        request: 0,
        job,
        spec: Arc::new(spec),
        tasks: vec![(index, 1 << 32)],
        owners: Vec::new(),
        load: None,
    }
}

#[test]
fn a_stop_in_a_replica() {
    only_admins_may(&plain_service(1), |it| {
        let mut stop = replica(it.job, 1, None);
        stop.stopping = true;
        it.send(it.owner, copy(stop));
        it.is_disturbed()
    });
}

#[test]
fn a_new_owner_at_the_host() {
    only_admins_may(&plain_service(1), |it| {
        let acting = Acting {
            job: it.job,
            term: 1 << 10,
            actor: it.owner,
            owners: vec![it.owner, it.forger],
        };
        it.send(it.host, JobMessage::Acting(vec![acting]));
        let host = it.world.engine(it.host).unwrap();
        host.hosted().any(|job| job.owners.contains(&it.forger))
    });
}

#[test]
fn a_claim() {
    only_admins_may(&plain_service(1), |it| {
        let spec = JobSpec::clone(&it.world.job(it.owner, it.job).unwrap().spec);
        it.send(it.host, claim(it.job, 1, spec));
        it.send(it.host, claim(JobId(5), 0, plain_service(1)));
        it.world.run_for(SECOND);
        it.world.starts.len() > 1
    });
}

#[test]
fn a_result() {
    let mut spec = plain_service(1);
    spec.restart = Restart::Never;
    only_admins_may(&spec, |it| {
        let (task, epoch) = it.placement();
        it.send(it.owner, JobMessage::Found(vec![(task, epoch + 1)]));
        let (outcome, ran_us) = (Outcome::Exited(0), 1);
        let items = vec![Report::ended(
            task,
            epoch + 1,
            Phase::Ended { outcome, ran_us },
        )];
        let load = it.world.engine(it.forger).unwrap().gossip().my_load();
        let heir = false;
        it.send(it.owner, JobMessage::Reports { items, load, heir });
        it.is_disturbed()
    });
}

#[test]
fn a_later_version() {
    only_admins_may(&plain_service(1), |it| {
        let later = ServiceVersion::new(it.job, JobId(5), it.world.now() + MINUTE);
        it.send(
            it.owner,
            JobMessage::Versions(Versions::report(vec![later])),
        );
        it.is_disturbed()
    });
}

#[test]
fn a_met_prerequisite() {
    only_admins_may(&plain_service(1), |it| {
        let mut spec = plain_service(1);
        spec.name = "report".to_owned();
        spec.after.push(After {
            name: "web".to_owned(),
            condition: Condition::Succeeded,
        });
        let job = it.world.submit(it.owner, spec).unwrap();
        it.world.run_for(SECOND);
        let items = vec![(0, true)];
        it.send(it.owner, JobMessage::Awaited { job, items });
        it.world.run_for(SECOND);
        !running(&it.world, job).is_empty()
    });
}

#[test]
fn a_stop_of_a_run() {
    only_admins_may(&plain_service(1), |it| {
        let spec = only_on(every("* * * * *", 600_000), [3]);
        it.world.submit(it.owner, spec).unwrap();
        it.world.run_for(2 * MINUTE);
        let mut jobs = it.world.engine(it.owner).unwrap().jobs();
        let run = jobs.find(|job| job.spec.run_of.is_some()).unwrap().id;
        drop(jobs);
        it.send(it.owner, JobMessage::StopRun(run));
        it.world.job(it.owner, run).unwrap().state != JobState::Active
    });
}

#[test]
fn a_new_home_of_a_volume() {
    let mut spec = plain_service(1);
    spec.container = Some(Box::new(Container {
        image: "db".into(),
        volumes: vec!["data:/data".parse().unwrap()],
        ..Container::default()
    }));
    only_admins_may(&spec, |it| {
        let home = VolumeHome {
            volume: "data".to_owned(),
            term: 9,
            node: Some(it.forger),
            host: String::new(),
        };
        it.send(it.owner, JobMessage::Volumes(vec![home.clone()]));
        it.send(it.host, JobMessage::Volumes(vec![home]));
        let mut homes = it.world.engine(it.owner).unwrap().volumes();
        let has_moved = homes.next().unwrap().node != Some(it.host);
        drop(homes);
        has_moved || it.is_disturbed()
    });
}

#[test]
fn a_quota() {
    only_admins_may(&plain_service(1), |it| {
        let entry = ProjectEntry {
            version: 1,
            weight: Some(5),
            quota: Amounts::default(),
            ..ProjectEntry::default()
        };
        it.send(it.owner, SharingMessage::Projects(vec![entry]));
        it.world.engine(it.owner).unwrap().projects()[0].weight == 5
    });
}

#[test]
fn a_removal() {
    only_admins_may(&plain_service(1), |it| {
        it.world.kill(it.host, false);
        it.world.run_for(20 * SECOND);
        let entry = Removal {
            at: Time(1),
            node: it.host,
            incarnation: 9,
            is_removed: true,
        };
        let message = JobMessage::Removals(RemovalMessage::Entries(vec![entry]));
        it.send(it.owner, message);
        it.world
            .engine(it.owner)
            .unwrap()
            .gossip()
            .has_left(&it.host)
    });
}

/// The forger is the second owner of a job, and has its proof. The host is a worker that is no owner.
fn with_owner(spec: JobSpec, role: NodeRole) -> Scene {
    let (mut world, nodes) = locked(1, 4);
    let recorded = record_proofs(&mut world);
    let (owner, job) = (nodes[0], world.submit(nodes[0], spec).unwrap());
    world.run_for(SECOND);
    let owners = owners(&world, job);
    let forger = owners[1];
    let host = *nodes.iter().rfind(|it| !owners.contains(it)).unwrap();
    if role == NodeRole::Admin {
        grant(&mut world, owner, forger, role);
        world.run_for(SECOND);
    }
    let proofs = recorded.take().into_iter();
    let proofs = proofs.filter(|(to, proof)| *to == forger && !proof.chain[0].is_host);
    let proofs = proofs.map(|it| it.1).collect();
    Scene {
        world,
        job,
        owner,
        host,
        forger,
        proofs,
    }
}

#[test]
fn an_owner_launches_an_offer_only_as_an_admin() {
    for role in [NodeRole::Admin, NodeRole::Worker] {
        let mut spec = plain_service(8);
        (spec.restart, spec.attempts, spec.batch.offers) = (Restart::Never, 1, true);
        let mut it = with_owner(spec, role);
        let job = it.world.job(it.owner, it.job).unwrap();
        let mut offers = (0..).zip(&job.tasks);
        let (index, offer) = offers
            .find(|(_, offer)| offer.node.is_some_and(|node| node != it.forger))
            .unwrap();
        let (task, epoch, host) = (job.task_id(index), offer.epoch, offer.node.unwrap());
        it.send(host, BatchMessage::Launch(task, epoch, Launch::default()));
        it.world.run_for(SECOND);
        assert_eq!(it.world.starts.contains_key(&task), role == NodeRole::Admin);
    }
}

#[test]
fn an_owner_preempts_only_as_an_admin() {
    for role in [NodeRole::Admin, NodeRole::Worker] {
        let mut it = with_owner(only_on(plain_service(1), 1..5), role);
        let mut victim = only_on(plain_service(1), [0]);
        victim.restart = Restart::Never;
        victim.need.cpu = it.world.machines[&it.owner].fixed.capacity.cpu;
        let mut demand = TaskDemand::default();
        (demand.need.cpu, demand.terms.priority) = (100, Priority::System);
        let victim = start(&mut it.world, it.owner, victim);
        let hold = HoldRequest {
            job: it.job,
            id: 1,
            version: 1,
            name: "web".to_owned(),
            demand,
            tasks: 1,
            rank: Time::ZERO,
            mode: HoldMode::Preempt(Cost::of_task(Priority::Service, 1_000, 1_000_000, 1)),
            known: None,
        };
        it.send(it.owner, SharingMessage::Holds(vec![hold]));
        it.world.run_for(MINUTE);
        assert_eq!(starts(&it.world, victim) == [1], role == NodeRole::Worker);
    }
}

#[test]
fn an_owner_can_use_its_proof_only_for_the_signed_spec() {
    for is_altered in [false, true] {
        let mut it = with_owner(plain_service(1), NodeRole::Worker);
        let (job, forger, other) = (it.job, it.forger, it.host);
        let record = it.world.job(forger, job).unwrap();
        let mut spec = JobSpec::clone(&record.spec);
        spec.env
            .extend(is_altered.then(|| ("LD_PRELOAD".to_owned(), "x".to_owned())));
        let head = JobHead {
            spec: Arc::new(spec.clone()),
            taker: record.taker,
            owners: vec![forger, other],
            submitted: Time(u64::MAX),
            first_version: Some(JobId(5)),
        };
        let (term, submitted) = (record.term, record.submitted);
        it.send(other, copy(replica(job, term, Some(head))));
        let stored = it.world.job(other, job).map(|job| job.submitted);
        assert_eq!(stored, (!is_altered).then_some(submitted));
        it.send(other, claim(job, 1, spec));
        let has_started = it.world.starts.contains_key(&TaskId { job, index: 1 });
        assert_eq!(has_started, !is_altered);
    }
}
