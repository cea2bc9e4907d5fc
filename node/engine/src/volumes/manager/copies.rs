//! The home copies each group of volumes: periodically while tasks run, and again after the last one has ended.

use std::cmp::Reverse;
use std::time::Duration;

use starling_gossip::Gossip;
use starling_placement::Resources;
use starling_placement::select::Purpose;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::volume_copies::CopyKind;
use starling_wire::{NodeId, StaticHash, Time, VolumeCopy, VolumePart};

use super::{Manager, RETRY_DELAY};
use crate::demand::Demand;
use crate::effect::{CommandError, Effect, EventKind, Inside, Reply, VolumeEffect};
use crate::host::VolumeUsers;
use crate::input::VolumeCheck;
use crate::saved;
use crate::volumes::Volumes;
use crate::volumes::copies::Sending;
use crate::volumes::data::LocalVolume;
use crate::volumes::groups::Group;
use crate::volumes::nodes;

/// Delay between the end of the last task and the final copy. A restart or an update begins its task sooner.
const FINAL_COPY_DELAY: Duration = Duration::from_secs(2);
/// The same delay after the daemon's start, while the owners place the tasks again.
const STARTUP_DELAY: Duration = Duration::from_secs(10);
/// A copy is overdue when it is late by its interval, and by at least this.
const MIN_OVERDUE_DELAY: Duration = Duration::from_secs(20);
/// Delay after a failed default copy. Each attempt may freeze the tasks.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(300);

impl Volumes {
    pub(crate) fn final_copies_pending(&self, gossip: &Gossip, now: Time) -> bool {
        self.requested_groups().iter().any(|group| {
            let is_sending = self.copies.sending(&group.volumes[0]).is_some();
            let volumes = || self.members(group);
            let is_wanted = volumes().any(|volume| volume.record.copied.is_none());
            let is_possible = volumes().all(|v| !v.final_failed && v.fault().is_none());
            is_wanted
                && is_possible
                && (is_sending || !self.targets(group, true, gossip, now).0.is_empty())
        })
    }

    /// The nodes with copies of a group, and the time of each node's oldest one; zero if a volume is missing there.
    pub(crate) fn holders(&self, group: &Group) -> SortedMap<NodeId, Time> {
        let copies_of = |name: &String| {
            let is_default = group.defaults.contains(name);
            let copies = self.all_copies_of(name);
            copies.filter(move |copy| copy.is_default == is_default)
        };
        let oldest = |node: NodeId| {
            let taken = group.volumes.iter().map(|name| {
                let copy = copies_of(name).find(|copy| copy.node == node);
                copy.map(|copy| copy.taken)
            });
            (node, taken.min().flatten().unwrap_or_default())
        };
        let copies = group.volumes.iter().flat_map(copies_of);
        copies.map(|copy| oldest(copy.node)).collect()
    }

    /// Whether a copy is younger than the group's interval.
    pub(crate) fn is_recent(&self, group: &Group, taken: Time, gossip: &Gossip, now: Time) -> bool {
        let date = gossip.date_at(now);
        match taken > date {
            true => self
                .copy_age(group, now)
                .is_some_and(|age| age < group.every),
            false => taken > Time::ZERO && date.since(taken) < group.every,
        }
    }

    /// Whether a copy needs no successor: it is recent, or has all writes if no task runs.
    pub(crate) fn is_up_to_date(
        &self,
        group: &Group,
        taken: Time,
        is_final: bool,
        gossip: &Gossip,
        now: Time,
    ) -> bool {
        let is_recent = self.is_recent(group, taken, gossip, now);
        self.members(group).all(|volume| {
            let has_all = volume.record.copied.is_some_and(|copied| taken >= copied);
            !volume.is_urgent && if is_final { has_all } else { is_recent }
        })
    }

    /// Whether a copy to this node has failed recently. The first final copy is attempted regardless.
    pub(crate) fn has_failed_at(
        &self,
        group: &Group,
        node: &NodeId,
        is_final: bool,
        now: Time,
    ) -> bool {
        self.members(group).any(|volume| {
            let is_first_final = is_final && volume.record.copied.is_none() && !volume.final_failed;
            let retry = volume.failed_holders.get(node);
            !is_first_final && retry.is_some_and(|retry| now < *retry)
        })
    }

    /// The nodes that are to get a new copy of a group; none if no copy is due. Also returns whether no holder is omitted.
    fn targets(
        &self,
        group: &Group,
        is_final: bool,
        gossip: &Gossip,
        now: Time,
    ) -> (SortedSet<NodeId>, bool) {
        if group.is_default() {
            let to = self.default_target(group, is_final, gossip, now);
            return (to.into_iter().collect(), true);
        }
        let is_recent = |taken| self.is_recent(group, taken, gossip, now);
        let is_current = |taken| self.is_up_to_date(group, taken, is_final, gossip, now);
        let (holders, hands_over) = (self.holders(group), self.local.hands_over);
        let mut tiers = nodes::tiers(
            Purpose::Copy,
            group.need(),
            nodes::peers(gossip),
            |node| holders.contains_key(node),
            gossip,
        );
        for tier in &mut tiers {
            // The same nodes each time.
            tier.order_by_cached_key(|node| {
                let rank = StaticHash::of(&[group.volumes[0].as_bytes(), &node.0].concat());
                (
                    Reverse(holders.get(node).map(|taken| (*taken, *node))),
                    rank.0,
                )
            });
        }
        let mut to = tiers.concat();
        to.order_by_key(|node| {
            !holders.contains_key(node) && self.quorum.awaits(&group.volumes[0], node)
        });
        // Without a replacement, a draining holder would keep a copy that grows old, and that is promoted after its drain.
        let draining = nodes::peers(gossip)
            .filter(|it| it.load.draining && !hands_over && holders.contains_key(&it.node));
        to.extend(draining.map(|it| it.node));
        if to.is_empty() {
            to = nodes::holders_of_last_resort(group.need(), gossip);
            to.order_by_key(|node| (Reverse(holders.get(node)), *node));
        }
        if hands_over {
            let homes = nodes::homes(group, gossip);
            to.order_by_key(|node| !homes.contains(node));
        }
        // A holder that is briefly unreachable is not replaced before its copy is old.
        let awaited = holders.iter().filter(|(node, taken)| {
            !hands_over && !to.contains(node) && is_recent(**taken) && is_current(**taken)
        });
        to.truncate((group.count as usize).saturating_sub(awaited.count()));
        let count = to.len();
        to.retain(|node| {
            !self.has_failed_at(group, node, is_final, now)
                && !group.volumes.iter().any(|name| {
                    self.quorum.awaits(name, node) || self.forks(name).any(|it| it.node == *node)
                })
        });
        let is_whole = to.len() == count;
        if to
            .iter()
            .all(|node| holders.get(node).is_some_and(|taken| is_current(*taken)))
        {
            to.clear();
        }
        (to.into_iter().collect(), is_whole)
    }

    /// The age of the last copy that this daemon made. The copy's own time is in the future if the clock was set back.
    fn copy_age(&self, group: &Group, now: Time) -> Option<Duration> {
        Some(now.since(self.members(group).map(|it| it.copy_begun).min()??))
    }

    /// A failed copy is retried after its interval. A slow failure waits longer, because it delays the other holders.
    fn retry_delay(&self, volume: &str, took: Duration) -> Duration {
        let every = self
            .groups()
            .iter()
            .find(|it| it.volumes.iter().any(|name| name == volume))
            .map(|it| it.every);
        every
            .unwrap_or(RETRY_DELAY)
            .max(took)
            .clamp(FINAL_COPY_DELAY, RETRY_DELAY)
    }

    /// Why a group has no current copies, if that is known.
    pub(crate) fn copy_problem(&self, group: &Group, gossip: &Gossip) -> Option<String> {
        if group.is_default() {
            return self.default_problem(group, gossip);
        }
        let is_stuck =
            self.local.hands_over && group.is_movable && nodes::homes(group, gossip).is_empty();
        let has_target = !nodes::holders_of_last_resort(group.need(), gossip).is_empty();
        let none = "no other node is reachable, can store a copy and meets the job's constraints";
        // A full disk fails the copies of a running task, which need temporary files, but not always the final one.
        let awaits_final_copy =
            |volume: &LocalVolume| self.local.hands_over && group.is_movable && volume.in_use;
        let failed = self
            .members(group)
            .filter(|volume| !awaits_final_copy(volume));
        let error = failed.filter_map(|volume| volume.error.clone()).next();
        let name = &group.volumes[0];
        let confirmations = self.quorum.confirmations.get(name);
        let unconfirmed = confirmations.filter(|it| it.awaits_holders).map(|_| {
            let host = &gossip.my_fixed().name;
            format!(
                "an unreachable node may have a newer copy; if {host} was not restored \
                 from a backup, run `starling volume copy {name} NODE`"
            )
        });
        let fork = group.volumes.iter().flat_map(|it| self.forks(it)).next();
        let fork = fork.map(|it| {
            format!(
                "the copy on {} has writes that the restored data lacks, \
                 and has yet to be set aside",
                it.host
            )
        });
        (!has_target)
            .then(|| none.to_owned())
            .or(unconfirmed)
            .or(error)
            .or(fork)
            .or_else(|| is_stuck.then(|| nodes::NO_HOME.to_owned()))
    }
}

/// A copy that is to begin. The fields are those of [`Sending`].
struct CopyOrder {
    volumes: Vec<String>,
    defaults: Vec<String>,
    kind: CopyKind,
    to: SortedSet<NodeId>,
    replaces_others: bool,
}

impl Manager<'_> {
    /// Begins the copy of a group if it is due.
    pub(super) fn copy_group(&mut self, group: &Group, users: &VolumeUsers) {
        let now = self.now;
        if let Some(sending) = self.volumes.copies.sending(&group.volumes[0])
            && !sending.open.keys().any(|node| self.ctx.is_alive(node))
        {
            // The next copy for the other holders would wait for the transfer's timeout.
            self.cancel_copy(&group.volumes[0], "the node is unreachable");
        }
        let is_unsettled = self
            .volumes
            .members(group)
            .any(|it| it.record.is_unborn || it.checks.iter().any(|it| it.pending.is_some()));
        let is_busy = is_unsettled
            || group.volumes.iter().any(|name| {
                !self.volumes.quorum.is_synced(name)
                    || self.volumes.is_behind(name)
                    || self.volumes.copies.is_busy(name)
                    || self.volumes.is_reserved_volume(name, now)
                    || self.volumes.unavailable(name).is_some()
            });
        let tasks = group.volumes.iter().filter_map(|name| users.get(name));
        let mut tasks = tasks.flatten().peekable();
        let is_final = tasks.peek().is_none();
        // A task that is starting cannot be frozen yet, and one that is stopping gets a final copy.
        let is_awaited = || group.volumes.iter().any(|n| self.host.user_of(n).is_some());
        if is_busy || (group.is_default() && self.host.is_leaving()) {
            return;
        }
        if !tasks.all(|task| task.is_running) || (is_final && is_awaited()) {
            return;
        }
        let has_booted = now.since(self.host.started()) >= STARTUP_DELAY;
        let is_hurried = self.host.is_leaving() || self.volumes.local.hands_over;
        let may_begin = self.volumes.members(group).all(|volume| {
            let is_first_final = is_final && volume.record.copied.is_none() && !volume.final_failed;
            let has_settled =
                is_hurried || (has_booted && now.since(volume.idle_since) >= FINAL_COPY_DELAY);
            (is_first_final || volume.retry <= now) && (has_settled || !is_final)
        });
        if !may_begin {
            return;
        }
        let (to, is_whole) = self.volumes.targets(group, is_final, self.gossip, now);
        if !to.is_empty() {
            let holders = self.volumes.holders(group);
            let order = CopyOrder {
                volumes: group.volumes.clone(),
                defaults: group.defaults.clone(),
                kind: match (group.is_default(), group.is_movable) {
                    (false, _) => CopyKind::Requested,
                    (true, false) => CopyKind::Default,
                    (true, true) => CopyKind::Move,
                },
                // The other copies stay until each target has two generations.
                replaces_others: is_whole && to.iter().all(|node| holders.contains_key(node)),
                to,
            };
            self.send_volumes(order, users);
        }
    }

    fn send_volumes(&mut self, order: CopyOrder, users: &VolumeUsers) {
        let CopyOrder {
            volumes,
            defaults,
            kind,
            to,
            replaces_others,
        } = order;
        let now = self.now;
        let mut before: Vec<Inside> = Vec::new();
        for name in &volumes {
            for user in users.get(name).into_iter().flatten() {
                let policy = user
                    .spec
                    .volume_copies
                    .get(name)
                    .filter(|_| user.is_running);
                let inside = policy.and_then(|p| Inside::new((user.task, user.epoch), &p.before));
                before.extend(inside.filter(|inside| {
                    let same =
                        |o: &Inside| o.task.job == user.task.job && o.command == inside.command;
                    !before.iter().any(same)
                }));
            }
        }
        let homes = volumes.iter().filter_map(|name| self.volumes.get(name));
        let terms = homes.map(|home| (home.volume.clone(), home.term)).collect();
        let sending = Sending {
            terms,
            kind,
            defaults,
            taken: self
                .volumes
                .copies
                .next_taken(&volumes, self.gossip.date_at(now)),
            begun: now,
            open: to.iter().map(|node| (*node, SortedMap::new())).collect(),
            replaces_others,
            to: to.clone(),
            is_final: volumes.iter().all(|name| !users.contains_key(name)),
            is_captured: false,
            cancelled: None,
            has_failed: false,
        };
        for name in volumes.iter().filter(|it| !sending.defaults.contains(it)) {
            self.note_taken(name, sending.taken);
        }
        self.volumes.copies.sending.push(sending);
        self.ctx.fx.now.push(Effect::Volume(VolumeEffect::Copy {
            volumes,
            to: to.into_iter().collect(),
            before,
            kind,
        }));
    }

    /// Copies a local volume and the rest of its group to another node, on a user's request.
    pub(crate) fn copy_volume(&mut self, volume: &str, to: NodeId) -> Result<Reply, CommandError> {
        let refused = |problem: &str| Err(not_copied(volume, problem));
        if !self.volumes.local.is_home(volume) || to == self.gossip.me() {
            return refused("it is stored on another node, or the destination is already its home");
        }
        let volumes = self.volumes.group_of(volume);
        if volumes.iter().any(|name| self.volumes.copies.is_busy(name)) {
            self.cancel_default_copy(volume);
            return refused("a copy is already in progress");
        }
        if let Some(reason) = volumes
            .iter()
            .find_map(|name| self.volumes.unavailable(name))
        {
            return refused(&reason);
        }
        if volumes.iter().any(|name| {
            self.volumes.is_behind(name) || self.volumes.forks(name).any(|it| it.node == to)
        }) {
            return refused("its data is being compared with its copies; retry in a moment");
        }
        let any = Demand::new(Resources::default()).need();
        if !nodes::holders(any, self.gossip).contains(&to) {
            return refused(
                "the destination is unreachable, is draining or cannot write to its disk",
            );
        }
        let users = self.host.volume_users(self.volumes);
        let order = CopyOrder {
            volumes,
            defaults: Vec::new(),
            kind: CopyKind::Requested,
            to: [to].into(),
            replaces_others: false,
        };
        self.send_volumes(order, &users);
        Ok(Reply::Done)
    }

    /// Discards the copy in progress that includes this volume.
    pub(super) fn cancel_copy(&mut self, volume: &str, reason: &str) {
        let sending = self.volumes.copies.sending_mut(volume);
        if let Some(sending) = sending.filter(|sending| sending.cancelled.is_none()) {
            sending.cancelled = Some(reason.to_owned());
            let volume = volume.to_owned();
            self.ctx
                .fx
                .now
                .push(Effect::Volume(VolumeEffect::CancelCopy { volume }));
        }
    }

    /// Discards a copy of this volume that was not requested, so that a task or a user need not wait for it.
    pub(super) fn cancel_default_copy(&mut self, volume: &str) {
        let sending = self.volumes.copies.sending(volume);
        if sending.is_some_and(|it| !it.kind.is_requested()) {
            self.cancel_copy(volume, "the volume is needed");
        }
    }

    /// Removes the default copies of the volumes that have `copies=0`.
    pub(super) fn remove_declined_copies(&mut self, groups: &[Group]) {
        let mut removals = Vec::new();
        for name in self.volumes.declining(groups) {
            let term = self.volumes.get(&name).map_or(0, |home| home.term);
            let copies = self.volumes.copies.of(&name);
            let copies = copies.filter(|copy| copy.is_default && copy.is_kept());
            removals.extend(copies.map(|copy| removal(copy, term)));
        }
        self.learn_copies(removals, None);
    }

    /// The volumes have been read, and then checked. The copy counts only if they still had their data.
    pub(super) fn volumes_captured(&mut self, checks: Vec<VolumeCheck>) {
        for check in checks {
            let name = check.volume.clone();
            let Some(sending) = self.volumes.copies.sending_mut(&name) else {
                continue;
            };
            sending.is_captured = true;
            let (begun, form) = (sending.begun, usize::from(check.in_engine));
            self.judge_check(check, begun);
            let volume = self.volumes.local.all.get(&name);
            if let Some(error) = volume.and_then(|volume| volume.checks[form].error.clone()) {
                self.cancel_copy(&name, &error);
            }
        }
    }

    /// Handles a target's result for one volume. Its copies are published when it has all volumes of the group.
    pub(super) fn volume_copied(
        &mut self,
        volume: &str,
        to: NodeId,
        copied: Result<Vec<VolumePart>, String>,
    ) {
        let now = self.now;
        let fixed = self.gossip.member(&to).and_then(|member| member.fixed);
        let host = fixed.map(|fixed| fixed.name.clone()).unwrap_or_default();
        let Some(sending) = self.volumes.copies.sending_mut(volume) else {
            return;
        };
        let Some(result) = sending.answer(volume, (to, &host), copied) else {
            return;
        };
        let (taken, is_final) = (sending.taken, sending.is_final);
        let (has_failed, kind) = (sending.has_failed, sending.kind);
        let (is_cancelled, took, targets) = (
            sending.cancelled.is_some(),
            now.since(sending.begun),
            sending.to.clone(),
        );
        let names: Vec<String> = sending.terms.keys().cloned().collect();
        // A cancellation is not the fault of the holder.
        let delay = match kind {
            _ if is_cancelled => FINAL_COPY_DELAY,
            CopyKind::Requested => self.volumes.retry_delay(volume, took),
            CopyKind::Default => DEFAULT_RETRY_DELAY,
            CopyKind::Move => RETRY_DELAY,
        };
        // A move can still succeed once the tasks have stopped.
        let is_error = match kind {
            CopyKind::Requested => true,
            CopyKind::Default => !is_cancelled,
            CopyKind::Move => !is_cancelled && is_final,
        };
        let (problem, mut is_repeated) = (result.as_ref().err(), false);
        for name in &names {
            if !self.volumes.local.is_home(name) {
                continue;
            }
            self.update(name, |volume| {
                if let Some(problem) = problem {
                    let mut holder_retry = now + delay;
                    if !kind.is_requested() {
                        // The next attempt goes to another node, if there is one.
                        volume.retry = now + delay;
                        holder_retry =
                            holder_retry + if is_cancelled { Duration::ZERO } else { delay };
                    }
                    is_repeated = volume.failed_holders.insert(to, holder_retry).is_some()
                        && volume.error.iter().any(|it| it.ends_with(problem));
                    if is_error {
                        volume.error = Some(format!("the copy to {host} failed: {problem}"));
                    }
                    return;
                }
                if !kind.is_requested() {
                    volume.retry = Time::ZERO;
                    volume.failed_holders.clear();
                }
                volume
                    .failed_holders
                    .retain(|node, retry| *node != to && (now < *retry || targets.contains(node)));
                volume.record.has_diverged = false;
                volume.copy_begun = Some(now - took);
                volume.is_urgent = false;
                volume
                    .error
                    .take_if(|_| !has_failed && volume.failed_holders.is_empty());
                if is_final {
                    volume.record.copied.get_or_insert(taken);
                }
            });
        }
        if let Some(problem) =
            problem.filter(|_| is_error && !is_repeated && kind != CopyKind::Default)
        {
            let detail = format!("cannot copy volume {}: {problem}", names.join(", "));
            self.report(EventKind::VolumeNotCopied, to, detail);
        }
        let mut news = result.unwrap_or_default();
        news.extend(self.finish_sending(volume));
        self.learn_copies(news, None);
    }

    /// Ends a copy that all targets have answered. Returns the removals of the copies that it replaces.
    fn finish_sending(&mut self, volume: &str) -> Vec<VolumeCopy> {
        let sending = &mut self.volumes.copies.sending;
        let is_done = |s: &mut Sending| s.terms.contains_key(volume) && s.open.is_empty();
        let Some(done) = sending.extract_if(.., is_done).next() else {
            return Vec::new();
        };
        let mut removals = Vec::new();
        for (name, term) in &done.terms {
            if let Some(volume) = self.volumes.local.all.get_mut(name) {
                volume.final_failed |= done.is_final && done.has_failed;
            }
            let others = self.volumes.copies.of(name);
            let others = others.filter(|copy| copy.is_kept() && !done.to.contains(&copy.node));
            let others = others.filter(|_| done.replaces_others && !done.has_failed);
            let others = others.filter(|copy| !self.volumes.is_fork(copy));
            let others = others.filter(|copy| copy.is_default || !done.defaults.contains(name));
            removals.extend(others.map(|copy| removal(copy, *term)));
        }
        removals
    }

    /// Reports once when a group has had writes without a copy for too long.
    pub(super) fn watch_lateness(&mut self, group: &Group) {
        let (me, date) = (self.gossip.me(), self.gossip.date_at(self.now));
        let newest = self.volumes.holders(group).into_values().max();
        let newest = newest.unwrap_or_default();
        let lacks_writes =
            |volume: &&LocalVolume| volume.record.copied.is_none_or(|at| newest < at);
        let written = self.volumes.members(group).filter(lacks_writes);
        let age = self
            .volumes
            .copy_age(group, self.now)
            .unwrap_or_else(|| self.now.since(self.host.started()));
        let past = |at: Time| if at > date { date - age } else { at };
        let since = written
            .map(|volume| past(volume.record.written).max(past(newest)))
            .min();
        let allowed = group.every + group.every.max(MIN_OVERDUE_DELAY);
        let late = since.filter(|since| date.since(*since) > allowed);
        let mut was_overdue = false;
        for name in &group.volumes {
            was_overdue |= self.update(name, |volume| {
                volume.record.has_diverged |= late.is_some()
                    && !group.defaults.contains(name)
                    && volume.in_use
                    && !volume.record.is_enforced;
                std::mem::replace(&mut volume.is_overdue, late.is_some())
            });
        }
        if let Some(since) = late.filter(|_| !was_overdue && !group.is_default()) {
            let cause = self.volumes.copy_problem(group, self.gossip);
            let detail = format!(
                "the copy of volume {} on {} is overdue; writes of the last {} are in no copy: {}",
                group.volumes.join(", "),
                self.gossip.my_fixed().name,
                crate::text::duration(date.since(since)),
                cause.as_deref().unwrap_or("no copy has completed in time"),
            );
            self.report(EventKind::VolumeCopyOverdue, me, detail);
        }
    }

    /// Merges entries into the table of copies, then saves and forwards those that are new.
    pub(crate) fn learn_copies(&mut self, mut news: Vec<VolumeCopy>, from: Option<NodeId>) {
        let me = self.gossip.me();
        let mut replaced = Vec::new();
        news.retain(|copy| {
            let before = self.volumes.copies.at(&copy.volume, me);
            let before = before.filter(|_| copy.node == me).cloned();
            let is_news = self.volumes.learn_copy(copy);
            replaced.extend(before.filter(|_| is_news));
            is_news
        });
        if news.is_empty() {
            return;
        }
        self.ctx.fx.saves.extend(news.iter().map(saved::save_copy));
        self.volumes
            .copies
            .keep_older(&replaced, &mut self.ctx.fx.saves);
        self.schedule_maintenance();
        if news.iter().any(|it| self.volumes.is_behind(&it.volume)) {
            self.volumes.next = Some(self.now);
        }
        self.split().2.push_rows(&news, from);
    }

    pub(crate) fn adopt_import(&mut self, name: &str) -> Result<Reply, CommandError> {
        self.adopt_volume(name)?;
        let group = self.volumes.group_of(name);
        let copies = group
            .iter()
            .flat_map(|name| self.volumes.all_copies_of(name));
        let removals = copies.map(|copy| removal(copy, copy.term)).collect();
        self.learn_copies(removals, None);
        Ok(Reply::Done)
    }
}

/// A removal has the time of its copy, so it spares a later one that this node does not know.
fn removal(copy: &VolumeCopy, term: u32) -> VolumeCopy {
    VolumeCopy {
        term,
        parts: Vec::new(),
        ..copy.clone()
    }
}

pub(super) fn not_copied(volume: &str, problem: &str) -> CommandError {
    CommandError::NotCopied {
        volume: volume.to_owned(),
        problem: problem.to_owned(),
    }
}
