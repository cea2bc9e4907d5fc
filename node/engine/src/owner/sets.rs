//! Sets of services with one replica each, which are spread, updated and drained like the replicas of one service.
//!
//! The members may have different owners. Each acting owner therefore writes its member's status into the table of
//! declarations. The sides of a partition see each other's members as down, so neither takes one of its own down.

use std::time::Duration;

use starling_gossip::Gossip;
use starling_wire::declared::{MemberStatus, Service};
use starling_wire::{JobId, JobSpec, NodeId, SetMember};

use super::Owner;
use super::jobs::Jobs;
use crate::context::Ctx;
use crate::declared::{Declarations, name_of};
use crate::job::{Job, JobState, TaskState};

/// Time between a drain's request and a member's stop, in which the owners of the others learn of that drain.
pub(super) const DRAIN_NOTICE: Duration = Duration::from_secs(3);

/// The place of `other` in the set of `own`, if it is another member.
pub(super) fn sibling<'a>(own: &JobSpec, other: &'a JobSpec) -> Option<&'a SetMember> {
    let (set, member) = own.sharing.set.as_ref().zip(other.sharing.set.as_ref())?;
    (set.name == member.name && own.project == other.project && own.name != other.name)
        .then_some(member)
}

/// The other members that should run, with their ordinals.
fn declared_siblings<'a>(
    spec: &'a JobSpec,
    table: &'a Declarations,
) -> impl Iterator<Item = (u32, &'a Service)> {
    let services = spec
        .sharing
        .set
        .iter()
        .flat_map(|_| table.services(Some(&spec.project)));
    services
        .filter(|it| table.should_run(it))
        .filter_map(|service| {
            let member = sibling(spec, table.definition(service.definition.value)?)?;
            Some((member.ordinal, &**service))
        })
}

fn hosts(job: &Job) -> impl Iterator<Item = NodeId> {
    // A task that has lost its placement still names its last node.
    let tasks = job
        .tasks
        .iter()
        .filter(|it| it.state.is_placed() || it.retry_node().is_some());
    tasks.filter_map(|it| it.node)
}

/// The nodes of the other members. The table lags behind this node's own decisions, and a worker has none.
pub(super) fn sibling_hosts(
    spec: &JobSpec,
    jobs: &Jobs,
    table: &Declarations,
    me: NodeId,
) -> Vec<NodeId> {
    if spec.sharing.set.is_none() {
        return Vec::new();
    }
    let is_own = |job: &&Job| {
        job.actor == me && job.state == JobState::Active && sibling(spec, &job.spec).is_some()
    };
    let own: Vec<&Job> = jobs.values().filter(is_own).collect();
    let rows = declared_siblings(spec, table)
        .filter(|(_, it)| own.iter().all(|job| job.spec.name != it.name.1));
    let rows = rows.filter_map(|(_, it)| it.current.as_ref()?.member.as_ref());
    let others = rows.flat_map(|it| it.hosts.iter().copied());
    own.iter()
        .flat_map(|job| hosts(job))
        .chain(others)
        .collect()
}

/// Whether a member is out of service. One that waits for its first start does not count.
fn is_down(service: &Service, gossip: &Gossip) -> bool {
    let is_live = |node: &NodeId| gossip.state(node).is_none_or(|it| it.is_live());
    service.current.as_ref().is_none_or(|current| {
        let status = current.member.as_ref();
        !current.is_gated && status.is_some_and(|it| !it.serves || !it.hosts.iter().all(is_live))
    })
}

impl Owner {
    /// The status of a member, including the tasks of its update.
    pub(super) fn member_status(&self, job: &Job) -> Option<MemberStatus> {
        let update = self.update_of(job.id);
        let versions = || std::iter::once(job).chain(update);
        versions().any(|it| it.spec.sharing.set.is_some()).then(|| {
            let tasks = versions().flat_map(|job| {
                let tasks = (0..).zip(&job.tasks);
                tasks.map(|(index, task)| self.outgoing(job.task_id(index)).unwrap_or(task))
            });
            let serving = tasks.filter(|it| {
                it.state == TaskState::Running && it.ready_since.is_some() && it.leaves_at.is_none()
            });
            MemberStatus {
                serves: serving.count() >= update.unwrap_or(job).wanted() as usize,
                hosts: versions().flat_map(hosts).collect(),
            }
        })
    }

    /// Whether another member is being placed by this node. Its node changes the choice for this one.
    pub(super) fn places_sibling(&self, id: JobId) -> bool {
        self.jobs
            .get(&id)
            .filter(|it| it.spec.sharing.set.is_some())
            .is_some_and(|job| {
                let mut others = self
                    .jobs
                    .values()
                    .filter(|it| sibling(&job.spec, &it.spec).is_some());
                others.any(|it| self.scheduler.round_of(&it.queue_key()).is_some())
            })
    }

    /// The update of a member that has not begun, and would take a serving member down. One that is down anyway need not
    /// wait: the others may be unable to become ready without it.
    fn disruptive_update(&self, id: JobId) -> Option<(&Job, u32)> {
        let job = self.jobs.get(&id).filter(|job| job.update.is_none())?;
        let (member, old) = (
            job.spec.sharing.set.as_ref()?,
            self.jobs.get(&job.spec.replaces?)?,
        );
        self.member_status(old)?
            .serves
            .then_some((job, member.ordinal))
    }

    /// The reason why the update of a member waits: members are updated one at a time, from the highest ordinal.
    pub(super) fn awaited_in_set(&self, id: JobId, ctx: &Ctx<'_>) -> Option<String> {
        let ((job, own), table) = (self.disruptive_update(id)?, self.declarations());
        declared_siblings(&job.spec, table).find_map(|(ordinal, other)| {
            let name = crate::text::qualified(&other.name.0, &other.name.1);
            // A new member may wait for this one.
            let is_gated = other.current.as_ref().is_some_and(|it| it.is_gated);
            if ordinal > own && table.is_changing(&other.name) && !is_gated {
                return Some(format!("it waits for the update of {name}"));
            }
            is_down(other, ctx.gossip).then(|| format!("it waits for {name} to become ready"))
        })
    }

    /// The member whose update in the same command has failed before this one began.
    pub(super) fn failed_in_set(&self, id: JobId) -> Option<String> {
        let ((job, _), table) = (self.disruptive_update(id)?, self.declarations());
        let stamp = table.service(&name_of(&job.spec))?.definition.stamp;
        let (_, failed) = declared_siblings(&job.spec, table)
            .find(|(_, it)| table.failure(it).is_some_and(|it| it.stamp == stamp))?;
        Some(format!("the update of {} has failed", failed.name.1))
    }

    /// The number of other members that are down, are being updated, or precede this one in a drain.
    pub(super) fn unavailable_siblings(&self, job: &Job, ctx: &Ctx<'_>) -> u32 {
        let (own, table) = (
            job.spec.sharing.set.as_ref().map_or(0, |it| it.ordinal),
            self.declarations(),
        );
        let is_draining = |node: &NodeId| {
            let member = ctx
                .gossip
                .member(node)
                .and_then(crate::context::as_candidate(ctx.gossip));
            member.is_some_and(|it| it.load.draining)
        };
        let others = declared_siblings(&job.spec, table).filter(|(ordinal, it)| {
            let mut hosts = it
                .current
                .iter()
                .flat_map(|it| &it.member)
                .flat_map(|it| &it.hosts);
            is_down(it, ctx.gossip)
                || table.is_changing(&it.name)
                || (*ordinal < own && hosts.any(is_draining))
        });
        u32::try_from(others.count()).unwrap_or(u32::MAX)
    }
}
