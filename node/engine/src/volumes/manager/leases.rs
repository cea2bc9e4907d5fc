//! The home has its volumes confirmed by the other members: once after each start, because its disk may have gone back
//! in time, and continuously as a lease while tasks use a volume that fails over.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_bytes::ByteBuf;
use starling_gossip::{Member, MemberState};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::Partition;
use starling_wire::jobs::JobMessage;
use starling_wire::quorum::{HomeClaim, MAX_CLAIMS, QuorumMessage};
use starling_wire::{NodeId, Time, VolumeHome};

use super::panel::is_established;
use super::votes::CREATION_TTL;
use super::{Manager, POLL_INTERVAL};
use crate::effect::{Effect, EventKind};
use crate::host::{VolumeUser, VolumeUsers};
use crate::members::DISCOVERY_TIME;
use crate::volumes::groups::Usage;
use crate::volumes::quorum::{Confirmations, Voters};

/// Maximum wait for the first confirmation of a live member, and the interval at which it is asked after that.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a task that waits for a lease is returned to its owner.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of renewals in the time of a lease. The tasks are stopped after half of that time.
const RENEWALS: u32 = 8;
/// With a longer lease, the writes between the last copy and its end are reported if they are set aside.
const MAX_QUIET_LEASE: Duration = Duration::from_secs(8);
/// The extension that cancels a lease.
const UNLIMITED: Duration = Duration::from_secs(50 * 365 * 24 * 3_600);

/// The confirmations that the jobs of a volume ask for.
#[derive(Clone, Copy, Default)]
struct Rules {
    /// `None` if they need no lease.
    lost_after: Option<Duration>,
    /// Whether the first task waits for a majority.
    is_exclusive: bool,
}

impl Manager<'_> {
    /// Announces a new volume only once its record is stored. After a crash, the data would otherwise count as lost.
    pub(super) fn confirm_durably(&mut self, users: &VolumeUsers) {
        let unborn = |it: &Self| {
            it.volumes
                .local
                .all
                .values()
                .filter(|it| it.record.is_unborn)
                .count()
        };
        let (before, first) = (unborn(self), self.ctx.fx.now.len());
        self.confirm_volumes(users);
        if unborn(self) > before {
            self.send_after_saves(first);
        }
    }

    /// Requests the confirmations that are due, and stops the tasks of volumes without a lease.
    fn confirm_volumes(&mut self, users: &VolumeUsers) {
        let (volumes, starting) = self.volumes_to_confirm();
        if volumes.is_empty() {
            return self.volumes.quorum.confirmations.clear();
        }
        self.maintain_panel();
        let mut before = std::mem::take(&mut self.volumes.quorum.confirmations);
        let panel = self.volumes.quorum.panel.clone();
        let voters = Voters::on(self.ctx.me, panel.as_ref(), self.ctx.members, self.gossip);
        let mut requests: SortedMap<NodeId, Vec<HomeClaim>> = SortedMap::new();
        for (name, rules) in volumes {
            let home = self.volumes.get(&name).cloned();
            let home = home.unwrap_or_else(|| VolumeHome {
                volume: name.clone(),
                ..VolumeHome::default()
            });
            let state = before.remove(&name).filter(|it| it.term == home.term);
            let mut state = state.unwrap_or_else(|| Confirmations {
                term: home.term,
                began: self.now,
                ..Confirmations::default()
            });
            let lease = rules
                .lost_after
                .filter(|_| !voters.is_pair())
                .map_or(Duration::ZERO, |it| it.max(self.ctx.config.lease));
            let usages = ByteBuf::from(self.volumes.local.encode_usages(&name));
            if (lease, &usages) != (state.lease, &state.usages) {
                // Earlier grants may be shorter.
                state.answers.retain(|_, _| lease <= state.lease);
                (state.lease, state.usages) = (lease, usages);
                state.announce(self.now);
            }
            let tasks = users.get(&name).map_or(&[][..], Vec::as_slice);
            let is_used = !tasks.is_empty() || starting.contains(&name);
            let is_exclusive = rules.is_exclusive && home.node.is_none();
            if is_exclusive {
                state
                    .answers
                    .retain(|_, at| self.now.since(*at) < CREATION_TTL);
                state.informed.clear();
            }
            let was_fenced = state.is_fenced;
            self.judge_lease(&name, &mut state, &voters, rules, tasks);
            let mut asked = self.members_to_ask(&name, &mut state, &voters, is_used);
            if self.volumes.local.disk_hangs && !lease.is_zero() && state.is_synced {
                // The requests count as unanswered, so the lease ends as it does in a partition.
                asked.clear();
            }
            for node in asked {
                requests.entry(node).or_default().push(HomeClaim {
                    home: home.clone(),
                    is_exclusive,
                    taken: self.volumes.newest_taken(&name),
                    lease_ms: u64::try_from(lease.as_millis()).unwrap_or(u64::MAX),
                    usages: (!state.informed.contains(&node)).then(|| state.usages.clone()),
                    panel: panel.clone().filter(|_| !state.informed.contains(&node)),
                });
            }
            let has_changed = state.is_fenced != was_fenced;
            self.volumes
                .quorum
                .confirmations
                .insert(name.clone(), state);
            if has_changed && home.node.is_some() {
                self.on_fence_changed(&name);
            }
        }
        for (node, claims) in requests {
            self.request_confirmations(node, &claims);
        }
    }

    /// The copied volumes of this node and those that it is about to create. Also returns the volumes that tasks wait for.
    fn volumes_to_confirm(&mut self) -> (SortedMap<String, Rules>, BTreeSet<String>) {
        let (mut volumes, mut starting) = (SortedMap::new(), BTreeSet::new());
        for (name, volume) in &self.volumes.local.all {
            if volume.record.term.is_some()
                && (volume.record.is_leased || self.volumes.copies_of(name).next().is_some())
            {
                volumes.insert(name.clone(), Rules::default());
            }
        }
        for (task, spec, _) in self.host.delayed_starts() {
            let is_new = |name: &&str| self.volumes.home(name).is_none();
            let new: Vec<_> = spec.binding_volumes().filter(is_new).collect();
            let is_confirmed = |name: &&str| {
                let state = self.volumes.quorum.confirmations.get(*name);
                state.is_some_and(|it| it.may_start)
            };
            // A copied volume gets its home before its first write, so that no other node creates it after a failure.
            if !spec.volume_copies.is_empty()
                && new.iter().all(is_confirmed)
                && self.volumes.elsewhere(&spec, self.ctx.me).is_none()
            {
                self.settle_volumes(task.job, true);
                for name in &new {
                    self.update(name, |volume| {
                        let record = &mut volume.record;
                        (record.is_unborn, record.is_leased) = (true, true);
                        record.seen[usize::from(spec.container.is_some())].get_or_insert_default();
                    });
                }
            }
            let usage = Usage::of(&spec, spec.kept_volumes()).1;
            let rules = Rules {
                lost_after: usage.lease(),
                is_exclusive: usage.is_exclusive(),
            };
            volumes.extend(new.into_iter().map(|name| (name.to_owned(), rules)));
            starting.extend(spec.kept_volumes().map(str::to_owned));
        }
        for group in self.volumes.requested_groups() {
            let rules = Rules {
                lost_after: group.lease,
                is_exclusive: group.is_exclusive,
            };
            volumes.extend(group.volumes.into_iter().map(|name| (name, rules)));
        }
        (volumes, starting)
    }

    /// Decides whether tasks may start, and whether they must stop.
    fn judge_lease(
        &mut self,
        name: &str,
        state: &mut Confirmations,
        voters: &Voters<'_>,
        rules: Rules,
        tasks: &[VolumeUser],
    ) {
        self.settle_objection(name, state, voters);
        state.awaits_holders = self.awaits_holders(name, state, voters);
        let (now, lease) = (self.now, state.lease);
        let uptime = now.since(self.host.started());
        let has_spoken = |it: &Member<'_>| match self.gossip.state(&it.node) {
            None => it.state == MemberState::Left || uptime >= DISCOVERY_TIME,
            Some(other) => {
                !other.is_live()
                    || !self.gossip.has_route(&it.node)
                    || state.answers.contains_key(&it.node)
            }
        };
        let is_unborn = self
            .volumes
            .local
            .all
            .get(name)
            .is_some_and(|it| it.record.is_unborn);
        // The members have just been asked about the creation.
        let timeout = if is_unborn {
            START_TIMEOUT
        } else {
            SYNC_TIMEOUT
        };
        state.is_synced |= state.objector.is_none()
            && (now.since(state.began) >= timeout || voters.others.iter().all(has_spoken));

        state.is_unanimous = voters
            .others
            .iter()
            .all(|it| state.answers.contains_key(&it.node));

        let mut answers = state.answers.clone();
        if let Some(panel) = &self.volumes.quorum.panel
            && panel.voters.len() == voters.others.len()
            && !is_established(panel, &state.informed)
        {
            answers.retain(|node, _| panel.voters.last() != Some(node));
        }
        let start = voters.lease_start(&answers, now);
        let is_recent = |at: &Time| now.since(*at) < lease / 2;
        if !state.is_fenced {
            state.total = voters.total;
        }
        // A member that was removed since may have voted, so half of the rest do not prove that there was no failover.
        let is_fresh = start.as_ref().is_some_and(is_recent)
            && (voters.total >= state.total
                || voters.is_majority(|it| answers.get(&it.node).is_some_and(is_recent)));
        state.unanswered.take_if(|at| start >= Some(*at));
        let mut is_leased = !lease.is_zero();
        // The policy of a restored volume is unknown until its next task.
        let has_policy = is_leased || self.volumes.local.has_usage(name);
        if has_policy && self.volumes.local.is_home(name) {
            is_leased = self.update(name, |volume| {
                volume.record.is_leased = is_leased && (is_fresh || volume.record.is_leased);
                volume.record.is_leased
            });
        }
        // A daemon that was paused or restarted first needs time to ask.
        let timeout = if tasks.is_empty() {
            START_TIMEOUT
        } else {
            lease / 4
        };
        let has_failed =
            uptime >= DISCOVERY_TIME && state.unanswered.is_some_and(|at| now.since(at) >= timeout);
        let is_new = is_unborn || self.volumes.home(name).is_none();
        let lacks_majority = is_new
            && rules.is_exclusive
            && (self.volumes.quorum.creator(name, state.term, now).is_some()
                || !voters.is_majority(|it| state.answers.contains_key(&it.node)));
        state.is_fenced = (is_leased && !is_fresh && (has_failed || state.is_fenced))
            || (lacks_majority
                && uptime >= DISCOVERY_TIME
                && now.since(state.began) >= START_TIMEOUT);
        if state.is_fenced && lease > MAX_QUIET_LEASE && !tasks.is_empty() {
            self.update(name, |volume| volume.record.has_diverged = true);
        }
        state.may_start = state.is_synced && (is_fresh || !is_leased) && !lacks_majority;
        if let Some(start) = start.filter(|_| is_leased && is_fresh) {
            // The margin covers clocks that run at different rates.
            self.enforce_lease(name, state, tasks, Some(start + (lease - lease / 32)));
        } else if !is_leased {
            self.enforce_lease(name, state, tasks, None);
        }
    }

    /// Has the executor kill the tasks at the lease's end, in case the daemon is paused or killed.
    fn enforce_lease(
        &mut self,
        name: &str,
        state: &mut Confirmations,
        tasks: &[VolumeUser],
        until: Option<Time>,
    ) {
        if !self.volumes.local.is_home(name) {
            return;
        }
        // The guard of containers ends with a daemon that itself runs in a container.
        let is_enforced = until.is_some()
            && state.lease <= MAX_QUIET_LEASE
            && tasks.iter().all(|it| it.spec.container.is_none());
        let had_deadline = self.update(name, |volume| {
            volume.record.is_enforced = is_enforced;
            std::mem::replace(&mut volume.record.has_deadline, until.is_some())
        });
        let Some(until) = until.or_else(|| had_deadline.then(|| self.now + UNLIMITED)) else {
            return;
        };
        if state
            .enforced
            .is_some_and(|at| at <= until && until.since(at) < state.lease / RENEWALS / 2)
            && tasks.iter().all(|it| it.is_running)
        {
            return;
        }
        state.enforced =
            (!tasks.is_empty() && tasks.iter().all(|it| it.is_running)).then_some(until);
        // An at-most-once task has a lease of its own, which this one must not extend.
        for user in tasks
            .iter()
            .filter(|it| it.spec.partition != Partition::Stop)
        {
            let (task, epoch) = (user.task, user.epoch);
            self.ctx.fx.now.push(Effect::Lease { task, epoch, until });
        }
    }

    fn members_to_ask(
        &self,
        name: &str,
        state: &mut Confirmations,
        voters: &Voters<'_>,
        is_used: bool,
    ) -> SortedSet<NodeId> {
        if self
            .volumes
            .quorum
            .creator(name, state.term, self.now)
            .is_some()
        {
            return SortedSet::new();
        }
        let holders = self
            .volumes
            .copies_of(name)
            .filter_map(|it| self.gossip.member(&it.node));
        let members = voters.others.iter().copied().chain(holders);
        let mut nodes: SortedSet<_> = members.filter(Voters::can_ask).map(|it| it.node).collect();
        let awaited: SortedSet<NodeId> = nodes.difference(&state.informed).copied().collect();
        let has_new = !awaited.is_subset(&std::mem::replace(&mut state.awaited, awaited.clone()));

        let renews = !state.lease.is_zero() && (is_used || state.is_fenced);
        let is_late = renews && (state.unanswered.is_some() || !state.may_start);
        let interval = match (renews, awaited.is_empty()) {
            _ if is_late || !state.may_start && is_used || !state.is_synced => POLL_INTERVAL,
            (true, true) => state.lease / RENEWALS,
            (true, false) => SYNC_TIMEOUT.min(state.lease / RENEWALS),
            (false, _) => SYNC_TIMEOUT,
        };
        state.unanswered.take_if(|_| !renews);
        if !has_new
            && state
                .last_request
                .is_some_and(|at| self.now.since(at) < interval)
        {
            return SortedSet::new();
        }
        state.last_request = Some(self.now);
        if renews {
            state.unanswered.get_or_insert(self.now);
        }
        nodes.retain(|it| {
            awaited.contains(it) || is_late || (renews && !self.gossip.is_metered(it))
        });
        nodes
    }

    fn request_confirmations(&mut self, node: NodeId, claims: &[HomeClaim]) {
        let (now, mut ctx) = (self.now, self.split().2);
        for chunk in claims.chunks(MAX_CLAIMS) {
            let new = chunk
                .iter()
                .filter(|it| it.usages.is_some() && it.home.node.is_some());
            let homes: Vec<_> = new.map(|it| it.home.clone()).collect();
            if !homes.is_empty() {
                ctx.send(node, JobMessage::Volumes(homes));
            }
            ctx.send(node, QuorumMessage::Confirm(now, chunk.to_vec()).into());
        }
    }

    pub(super) fn on_confirmed(&mut self, from: NodeId, sent: Time, volumes: &[(String, u32)]) {
        for (name, term) in volumes.iter().take(MAX_CLAIMS) {
            if let Some(state) = self.volumes.quorum.confirmations.get_mut(name)
                && state.term == *term
                && (state.changed..=self.now).contains(&sent)
            {
                let last = state.answers.entry(from).or_default();
                *last = sent.max(*last);
                state.informed.insert(from);
                self.volumes.next = Some(self.now);
            }
        }
    }

    fn on_fence_changed(&mut self, name: &str) {
        let (me, host) = (self.ctx.me, &self.gossip.my_fixed().name);
        if self.volumes.quorum.is_fenced(name) {
            let reason = self.volumes.unavailable(name).unwrap_or_default();
            tracing::warn!(volume = name, %reason, "stopping the tasks of a volume");
            let (_, host, mut ctx) = self.split();
            host.vacate_volume(name, "its node is in a minority", &mut ctx);
        } else {
            let detail =
                format!("volume {name} is available again on {host}, which was in a minority");
            self.report(EventKind::VolumeRestored, me, detail);
            self.host.volume_freed();
        }
    }

    /// A member that has returned may have another disk.
    pub(crate) fn on_member_alive(&mut self, node: NodeId) {
        for state in self.volumes.quorum.confirmations.values_mut() {
            state.informed.remove(&node);
            self.volumes.next = Some(self.now);
        }
        for volume in self.volumes.local.all.values_mut() {
            volume.failed_holders.remove(&node);
        }
    }
}
