//! Collects an owner's knowledge of each node for [`select`].

use starling_gossip::Gossip;
use starling_placement::plan::CachedNode;
use starling_placement::select::{Exclusion, Purpose, Selection, Standing, select};
use starling_placement::{MeasuredFit, Miss, Need};
use starling_sorted::SortedSet;
use starling_wire::{NodeId, Time};

use super::explain::MAX_RULED_OUT;
use super::platforms::PlatformDelays;
use super::sites::Sites;
use super::volumes::Binding;
use super::{Placer, Scheduler};
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::jobs::Jobs;
use crate::owner::workloads::moves::Moves;
use crate::owner::zones::Spread;
use crate::trust::obstacle;

/// The selection of nodes for one job at one instant.
pub(super) struct Selector<'a> {
    job: &'a Job,
    scheduler: &'a Scheduler,
    jobs: &'a Jobs,
    moves: &'a Moves,
    gossip: &'a Gossip,
    now: Time,
    purpose: Purpose,
    pub(super) need: Need<'a>,
    pub(super) binding: Binding,
    pub(super) delays: Option<PlatformDelays<'a>>,
    with_data: Vec<NodeId>,
}

impl Placer<'_> {
    /// The selector for a job's queued tasks.
    pub(super) fn selector<'a>(
        &'a self,
        job: &'a Job,
        purpose: Purpose,
        ctx: &Ctx<'a>,
    ) -> Selector<'a> {
        Selector {
            job,
            scheduler: self.scheduler,
            jobs: self.jobs,
            moves: self.moves,
            gossip: ctx.gossip,
            now: ctx.now,
            purpose,
            need: need_of(&job.spec),
            binding: self.scheduler.binding(job, self.jobs, ctx),
            delays: PlatformDelays::of(job, &self.scheduler.queue, ctx),
            with_data: self.nodes_with_data(job),
        }
    }
}

impl Owner {
    /// A selector that disregards the job's volumes and queued tasks.
    fn plain_selector<'a>(
        &'a self,
        job: &'a Job,
        purpose: Purpose,
        need: Need<'a>,
        gossip: &'a Gossip,
    ) -> Selector<'a> {
        Selector {
            job,
            scheduler: &self.scheduler,
            jobs: &self.jobs,
            moves: self.workloads.moves(),
            gossip,
            now: gossip.now(),
            purpose,
            need,
            binding: Binding::None,
            delays: None,
            with_data: Vec::new(),
        }
    }

    /// Some of the nodes that the filters exclude for a job. Scouts and gangs record none in their decisions.
    pub(crate) fn exclusions(&self, job: &Job, gossip: &Gossip) -> Vec<(NodeId, Exclusion)> {
        let selector = self.plain_selector(job, Purpose::Place, need_of(&job.spec), gossip);
        let nodes = gossip.members().filter_map(as_candidate(gossip));
        let mut excluded = selector.select(nodes, None, &SortedSet::new()).excluded;
        excluded.truncate(MAX_RULED_OUT);
        excluded
    }

    /// The nodes among `nodes` to which a running task with this need may move, in tiers. The caller keeps the spread.
    pub(in crate::owner) fn move_targets<'a>(
        &self,
        job: &Job,
        need: Need<'_>,
        nodes: impl Iterator<Item = CachedNode<'a, NodeId>>,
        gossip: &Gossip,
    ) -> Vec<Vec<CachedNode<'a, NodeId>>> {
        let selector = self.plain_selector(job, Purpose::Move, need, gossip);
        // Staying is better than a node that the job avoids.
        let nodes = nodes.filter(|node| selector.restrictions(node).avoidance().is_none());
        selector
            .select(nodes, None, &SortedSet::new())
            .tiers(1, &MeasuredFit)
    }
}

impl<'a> Selector<'a> {
    /// Filters and orders nodes, of which earlier rounds have `asked` some.
    pub(super) fn select<'n>(
        &self,
        nodes: impl IntoIterator<Item = CachedNode<'n, NodeId>>,
        spread: Option<Spread<'_>>,
        asked: &SortedSet<NodeId>,
    ) -> Selection<'n, 'a, NodeId> {
        let (job, sites, shares_ports) = (self.job, self.sites(), self.shares_ports());
        let entries = nodes.into_iter().map(|node| {
            let id = &node.node;
            let runs = |other| {
                self.scheduler
                    .placements
                    .at(id)
                    .any(|task| Some(task.job) == other)
            };
            let standing = Standing {
                is_served: job.spec.sharing.each_node
                    && (runs(Some(job.id)) || runs(job.spec.replaces)),
                has_data: match &self.with_data[..] {
                    [] => job.is_updating() && job.prefetch.hosts.contains_key(id),
                    nodes => nodes.contains(id),
                },
                has_predecessor: shares_ports && runs(job.spec.replaces),
                has_refused: asked.contains(id) && job.may_conflict(),
                was_asked: asked.contains(id),
                replicas: spread.as_ref().map(|it| it.rank(id)),
                distance: sites.as_ref().map_or(0.0, |it| it.distance(id)),
                ..self.restrictions(&node)
            };
            (node, standing)
        });
        select(self.need, self.purpose, entries)
    }

    /// Whether the job takes capacity on this node instead of waiting for another.
    pub(super) fn accepts(&self, node: &CachedNode<'_, NodeId>) -> bool {
        let is_avoided = |node: &CachedNode<'_, NodeId>| {
            let standing = self.restrictions(node);
            self.purpose
                .check(&self.need, node, &standing)
                .map(|()| standing.avoidance().is_some())
        };
        let others = || self.gossip.members().filter_map(as_candidate(self.gossip));
        self.job.durable
            && is_avoided(node)
                .is_ok_and(|avoids| !avoids || !others().any(|it| is_avoided(&it) == Ok(false)))
    }

    /// Whether the nodes that scouts have offered will do. Scouts know no sites, and offer only free nodes: if those are
    /// slow, the job needs the waitlists of busy ones.
    pub(super) fn is_content_with(&self, nodes: &[CachedNode<'_, NodeId>], tasks: u32) -> bool {
        let is_near = self.sites().is_none_or(|sites| {
            let near = nodes.iter().filter(|it| sites.distance(&it.node) <= 0.0);
            near.map(|it| it.load.free.room_for(&self.need.resources, tasks))
                .sum::<u32>()
                >= tasks
        });
        is_near && nodes.iter().any(|node| !self.is_slow(node))
    }

    /// Whether each task changes the choice for the next in a way that hosts do not check.
    pub(super) fn is_single(&self) -> bool {
        self.binding == Binding::First || self.shares_ports() || !self.with_data.is_empty()
    }

    fn shares_ports(&self) -> bool {
        self.job.spec.required_ports() != self.job.spec.reserved_ports()
    }

    fn sites(&self) -> Option<Sites<'a>> {
        // A job that no site had capacity for joins the waitlists of all.
        let entry = self.scheduler.queue.get(&self.job.queue_key());
        let waits = self.purpose == Purpose::Place
            && entry.is_some_and(|it| it.waits() && !it.is_over_quota());
        (!waits && self.gossip.has_remote_members())
            .then(|| Sites::of(self.job, self.jobs, self.gossip))
    }

    fn is_slow(&self, node: &CachedNode<'_, NodeId>) -> bool {
        self.delays
            .as_ref()
            .is_some_and(|it| it.remaining(node.facts.platform).is_some())
    }

    /// The part of a node's standing that can keep a task off it.
    fn restrictions(&self, node: &CachedNode<'_, NodeId>) -> Standing {
        Standing {
            obstacle: obstacle(self.gossip, &node.node, node.facts.labels, &self.job.spec)
                .or_else(|| self.obstacle(&node.node)),
            has_failed_job: self.job.is_backed_off(&node.node, self.now),
            is_failing: self.scheduler.failing.avoids(&node.node, self.now),
            is_slow: self.is_slow(node),
            ..Standing::default()
        }
    }

    fn obstacle(&self, node: &NodeId) -> Option<Exclusion> {
        let is_live = |other| {
            self.gossip
                .state(other)
                .is_some_and(|state| state.is_live())
        };
        // Only a round can find that the node with the data is full.
        let lacks_data = self.purpose != Purpose::Place
            && self.job.is_host_bound()
            && self.job.spec.has_anonymous_volumes()
            && !self.with_data.contains(node)
            && self.with_data.iter().any(is_live);
        Some(match &self.binding {
            Binding::To(home, volume) if home != node => {
                Exclusion::Unfit(Miss::Volume(volume.clone()))
            }
            Binding::Apart(_) => Exclusion::NoVolumes,
            _ if self.job.is_foreign(node, self.gossip) => Exclusion::OtherStage,
            _ if lacks_data => Exclusion::AnonymousVolumes,
            _ if self.moves.awaits_replacement(self.job, node) => Exclusion::Vacated,
            _ if self.job.batch.avoids(node, self.now) => Exclusion::Declined,
            _ if !self.scheduler.distrusted.trusts(node, self.now) => Exclusion::Distrusted,
            _ => Exclusion::Unfit(Miss::Port(
                self.scheduler.port_taken(self.job, node, self.jobs)?,
            )),
        })
    }
}
