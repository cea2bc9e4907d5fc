//! Tasks run where their state is.

use std::sync::Arc;
use std::time::Duration;

use starling_gossip::MemberState;
use starling_wire::local_data::state_path_names;
use starling_wire::{JobId, JobSpec, NodeId, TaskId, VolumeHome};

use super::{Placer, Scheduler};
use crate::context::Ctx;
use crate::job::Job;
use crate::members::disk_hangs;
use crate::owner::Owner;
use crate::owner::jobs::Jobs;
use crate::text::duration;
use crate::volumes::quorum::Voters;
use crate::volumes::{NO_MAJORITY, local_data};

/// Time for a returning node to report its tasks before more are placed on its volumes.
const RETURN_DELAY: Duration = Duration::from_secs(1);

/// The constraint that a job's volumes put on its placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// Anywhere.
    None,
    /// Anywhere, but only one task at first. It creates a volume that the others share.
    First,
    /// Where the data of this volume is.
    To(NodeId, String),
    /// Nowhere, because no node has all its volumes in a usable state. The text is what the tasks wait for.
    Apart(String),
}

/// Whether a job's first task waits for a majority, so that its volumes cannot be created twice.
fn is_guarded(spec: &JobSpec) -> bool {
    !spec.volume_copies.is_empty() && !spec.writes_in_minority()
}

/// Why a job must not start on the new node that has the name to which it is pinned. That node checks this too, but
/// may get a claim before the table of homes.
fn lost_by_pinned_node(spec: &JobSpec, ctx: &Ctx<'_>) -> Option<String> {
    spec.pinned_node().filter(|_| !ctx.volumes.is_empty())?;
    let meets = |labels| {
        spec.constraints
            .iter()
            .all(|constraint| constraint.met_by(labels))
    };
    let mut reason = None;
    for member in ctx.gossip.members().filter(|member| member.state.is_live()) {
        if member.fixed.is_some_and(|fixed| meets(&fixed.labels)) {
            // One node with the data suffices.
            reason = Some(
                ctx.volumes
                    .lost_with_namesake(spec, member.node, ctx.gossip)?,
            );
        }
    }
    reason.map(|reason| format!("its data: {reason}"))
}

impl Scheduler {
    pub(super) fn binding(&self, job: &Job, jobs: &Jobs, ctx: &Ctx<'_>) -> Binding {
        let spec = &*job.spec;
        // A home that has just refused a task is not asked again at once.
        let ties = self.ties(job, jobs, ctx);
        let mut names = spec
            .kept_volumes()
            .chain(ties.iter().map(|(name, _)| *name));
        let refusal = names.find_map(|name| {
            let (reason, home) = (ctx.volumes.refusal(name, ctx.now)?, ctx.volumes.get(name)?);
            Some(format!("its volume {name} on {}: {reason}", home.host))
        });
        if let Some(reason) = refusal.or_else(|| lost_by_pinned_node(spec, ctx)) {
            return Binding::Apart(reason);
        }
        if let Some(name) = spec
            .binding_volumes()
            .find(|it| ctx.volumes.home(it).is_none())
            && is_guarded(spec)
            && !Voters::on(ctx.me, None, ctx.members, ctx.gossip)
                .is_majority(|it| it.state.is_live())
        {
            return Binding::Apart(format!("its new volume {name}, which needs {NO_MAJORITY}"));
        }
        let creates_path = !spec.is_pinned() && spec.state_paths().next().is_some();
        let mut binding = if creates_path {
            Binding::First
        } else {
            Binding::None
        };
        let named = spec.binding_volumes();
        let named = named.map(|name| (name, self.volume_home(name, jobs, ctx)));
        let ties = ties.iter().map(|(name, node)| (*name, Some(*node)));
        for (name, home) in named.chain(ties) {
            binding = match (binding, home) {
                (Binding::To(node, first), Some(home)) if home != node => {
                    return Binding::Apart(format!(
                        "a node with both its volumes; {first} and {name} are on different nodes"
                    ));
                }
                (Binding::To(node, first), _) => Binding::To(node, first),
                (_, Some(home)) => Binding::To(home, name.to_owned()),
                (_, None) => Binding::First,
            };
        }
        binding
    }

    /// The node that has a volume, or is about to create it for a task of this owner.
    fn volume_home(&self, name: &str, jobs: &Jobs, ctx: &Ctx<'_>) -> Option<NodeId> {
        let made_by = || {
            let id = self.volume_makers.get(name)?;
            let task = jobs.task(*id)?;
            task.node.filter(|_| task.state.is_placed())
        };
        ctx.volumes.home(name).or_else(made_by)
    }

    /// The local data that ties a job to a node, also if a task of this owner is about to create it.
    fn ties<'a>(&'a self, job: &Job, jobs: &Jobs, ctx: &'a Ctx<'_>) -> Vec<(&'a str, NodeId)> {
        let spec = &*job.spec;
        let known = ctx.volumes.ties(spec, job.has_one_replica());
        if !known.is_empty() || spec.is_pinned() {
            let known = known.into_iter();
            return known
                .filter_map(|home| Some((home.volume.as_str(), home.node?)))
                .collect();
        }
        let makers = local_data::in_scope(&self.volume_makers, spec).into_iter();
        let made = makers.filter_map(|(name, _)| Some((name, self.volume_home(name, jobs, ctx)?)));
        local_data::ties(spec, made.collect(), ctx.volumes.has_named_home(spec))
    }

    /// Whether a job's data is on `node`, so that its tasks wait for that node indefinitely.
    pub(in crate::owner) fn is_bound_to(
        &self,
        job: &Job,
        node: NodeId,
        jobs: &Jobs,
        ctx: &Ctx<'_>,
    ) -> bool {
        let spec = &*job.spec;
        let is_guarded = is_guarded(spec);
        let mut homes = spec.binding_volumes().map(|name| match is_guarded {
            true => ctx.volumes.home(name),
            false => self.volume_home(name, jobs, ctx),
        });
        homes.any(|home| home == Some(node))
            || self
                .ties(job, jobs, ctx)
                .iter()
                .any(|(_, home)| *home == node)
    }
}

impl Placer<'_> {
    /// Records a claimed task as the creator of those of its volumes that have no home.
    pub(super) fn note_volume_maker(&mut self, job: JobId, index: u32, ctx: &Ctx<'_>) {
        let task = TaskId { job, index };
        let Some(spec) = self.jobs.get(&job).map(|job| Arc::clone(&job.spec)) else {
            return;
        };
        let paths = state_path_names(&spec);
        for name in spec
            .binding_volumes()
            .chain(paths.iter().map(String::as_str))
        {
            if ctx.volumes.home(name).is_none() {
                let jobs = &self.jobs;
                self.scheduler.volume_makers.retain(|volume, maker| {
                    let task = jobs.get(&maker.job).and_then(|job| job.task(maker.index));
                    let is_open = task.is_some_and(|task| task.state.is_placed());
                    is_open && ctx.volumes.home(volume).is_none()
                });
                self.scheduler.volume_makers.insert(name.to_owned(), task);
            }
        }
    }

    /// A node is back: tasks that wait for its volumes are placed there soon.
    pub(in crate::owner) fn retry_volumes_of(&mut self, node: NodeId, ctx: &Ctx<'_>) {
        if ctx.volumes.is_empty() {
            return;
        }
        let waiting = self
            .scheduler
            .queue
            .iter()
            .filter(|(_, entry)| entry.waits());
        let bound = waiting.filter(|(key, _)| {
            let job = self.jobs.get(&key.job);
            job.is_some_and(|job| self.scheduler.is_bound_to(job, node, self.jobs, ctx))
        });
        let keys: Vec<_> = bound.map(|(key, _)| *key).collect();
        let at = ctx.now + RETURN_DELAY;
        for key in keys {
            self.scheduler.postpone(&key, at, self.timers);
        }
    }

    /// Records the age of a promoted copy in the history of the tasks that use the volume.
    fn note_new_home(&mut self, home: &VolumeHome, ctx: &Ctx<'_>) {
        let (Some(copy), Some(node)) = (ctx.volumes.copies.origin(home), home.node) else {
            return;
        };
        let age = duration(ctx.gossip.date_at(ctx.now).since(copy.taken));
        // After a partition, the news arrives long after the promotion.
        let text = format!(
            "its volume {} has been restored there, from a copy made {age} ago",
            home.volume
        );
        for job in self.jobs.values_mut() {
            let spec = Arc::clone(&job.spec);
            if job.actor != ctx.me || spec.is_pinned() || !spec.keeps_volume(&home.volume) {
                continue;
            }
            for index in 0..job.len() {
                if let Some(mut task) = job.task_mut(index).filter(|task| !task.state.is_over()) {
                    task.add_history(ctx.now, node, text.clone());
                }
            }
        }
    }

    /// Describes the wait of a task that is bound by its volumes. Returns `otherwise` for an unbound task.
    pub(super) fn describe_binding(&self, job: &Job, otherwise: String, ctx: &Ctx<'_>) -> String {
        let spec = &*job.spec;
        match self.scheduler.binding(job, self.jobs, ctx) {
            Binding::None | Binding::First => otherwise,
            Binding::Apart(reason) => reason,
            Binding::To(node, volume) => {
                let member = ctx.gossip.member(&node);
                let name = member.and_then(|member| member.fixed).map(|f| &*f.name);
                let known = || ctx.volumes.get(&volume).map(|home| &*home.host);
                let name = name.or_else(known).unwrap_or("another node");
                let has_volume = format!("{name}, which has its volume {volume}");
                let remedy = ctx.volumes.remedy(&volume, name, ctx.gossip);
                let Some(member) = member else {
                    return format!("{has_volume} and is unreachable; {remedy}");
                };
                match member.state {
                    MemberState::Alive if member.load.draining => format!(
                        "{has_volume} and is draining; `starling undrain {name}` lets the task start"
                    ),
                    MemberState::Alive => format!("{otherwise}: {has_volume}"),
                    MemberState::Left => format!("{has_volume} and has left the cluster"),
                    MemberState::Suspect | MemberState::Dead => {
                        let absence = ctx.now.since(member.since);
                        let policies = spec.volume_copies.values();
                        let lost_after = policies.filter_map(|policy| policy.lost_after_ms).max();
                        let note = match lost_after.map(Duration::from_millis) {
                            Some(limit) if absence > limit => format!(
                                "a failover needs a majority of the nodes, a reachable copy, and a node that can run the job and accepts tasks; {remedy}"
                            ),
                            Some(limit) => format!("the failover begins after {}", duration(limit)),
                            None => remedy,
                        };
                        format!(
                            "{has_volume} and is unreachable for {}; {note}",
                            duration(absence)
                        )
                    }
                }
            }
        }
    }
}

impl Owner {
    /// Handles new volume homes. Wakes the tasks that wait for a volume, and those that wait for a node which is no
    /// longer its home.
    pub(crate) fn on_volume_news(&mut self, news: &[VolumeHome], ctx: &mut Ctx<'_>) {
        for home in news {
            self.scheduler.volume_makers.remove(&home.volume);
            self.placer().note_new_home(home, ctx);
        }
        let absent: Vec<NodeId> = self.liveness.absent_nodes();
        for node in absent {
            self.on_absence_timeout(node, ctx);
        }
        let jobs = &self.jobs;
        self.scheduler.queue.unblock(|id| {
            let job = jobs.get(id);
            job.is_some_and(|job| {
                job.spec.kept_volumes().next().is_some() || job.spec.may_have_local_data()
            })
        });
        self.abandon_hung_homes(ctx);
    }

    /// Reschedules the tasks whose volumes have failed over from a node whose disk hangs. Its processes cannot exit, so
    /// that node would never report their end.
    fn abandon_hung_homes(&mut self, ctx: &mut Ctx<'_>) {
        let nodes = ctx.gossip.members().map(|member| member.node);
        let hung: Vec<NodeId> = nodes.filter(|node| disk_hangs(node, ctx.gossip)).collect();
        for node in hung {
            for task in self.scheduler.placements().at(&node).collect::<Vec<_>>() {
                let job = self.jobs.get(&task.job);
                if job.is_some_and(|job| ctx.volumes.elsewhere(&job.spec, node).is_some()) {
                    self.displace(task, node, ctx);
                }
            }
        }
    }
}
