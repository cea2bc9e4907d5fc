//! A node unpacks the copies of a group and becomes its home. A home that has lost its data restores it in the same way.
//!
//! Copies from one home with the same `taken` were captured together: that is how a node recognises a group whose home
//! is gone.

use std::time::Duration;

use starling_wire::jobs::JobMessage;
use starling_wire::local_data::is_anonymous;
use starling_wire::volume_copies::MAX_COPIES_PER_MESSAGE;
use starling_wire::{NodeId, Time, VolumeCopy, VolumeHome};

use super::{Manager, RETRY_DELAY};
use crate::effect::{CommandError, Effect, EventKind, Reply, Unpack, VolumeEffect};
use crate::host::VolumeUsers;
use crate::input::RequestId;
use crate::members::disk_hangs;
use crate::volumes::copies::{Cause, Promotion};
use crate::volumes::data::{Fault, Seen};

/// Maximum time that an unpacked copy waits for the final vote.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

impl Manager<'_> {
    /// The copies that were captured together with `copy`, among those that `of` gives for a volume.
    fn generation<'a>(
        &'a self,
        copy: &VolumeCopy,
        of: impl Fn(&'a VolumeHome) -> Option<&'a VolumeCopy>,
    ) -> Vec<VolumeCopy> {
        let node = self.volumes.home(&copy.volume);
        let homes = self.volumes.iter().filter(|home| home.node == node);
        let copies = homes.filter_map(|home| {
            let other = of(home).filter(|other| other.taken == copy.taken)?;
            Some(VolumeCopy {
                term: home.term,
                ..other.clone()
            })
        });
        copies.collect()
    }

    /// The newest reachable generation of a volume and its group. This node's own copy wins a tie.
    fn newest_generation(&self, home: &VolumeHome, cause: Cause) -> Vec<VolumeCopy> {
        let me = self.gossip.me();
        let accepts_default = matches!(cause, Cause::Requested(_));
        let copies = self.volumes.all_copies_of(&home.volume);
        let copies = copies.filter(|copy| accepts_default || !copy.is_default);
        let copies = copies.filter(|copy| self.ctx.is_alive(&copy.node));
        let Some(copy) = copies.max_by_key(|copy| (copy.taken, copy.node == me)) else {
            return Vec::new();
        };
        self.generation(copy, |home| {
            let other = self.volumes.copies.at(&home.volume, copy.node);
            other.filter(|other| other.is_of(home))
        })
    }

    /// The previous generation that this node keeps of a volume and its group.
    fn older_generation(&self, volume: &str) -> Vec<VolumeCopy> {
        let older = |name: &str| self.volumes.copies.older_at(name, self.gossip.me());
        let generation = |copy| self.generation(copy, |home| older(&home.volume));
        older(volume).map(generation).unwrap_or_default()
    }

    /// An owner reports the home of this term as lost.
    pub(crate) fn take_volume(&mut self, from: NodeId, (volume, term): (&str, u32)) {
        if let Some(home) = self.current_home(from, volume, term) {
            self.fail_over(&home);
        }
    }

    /// Promotes the newest copy once a majority has voted that the home is lost.
    fn fail_over(&mut self, home: &VolumeHome) {
        let volume = &home.volume;
        if !self.is_home_live(volume)
            && !self.volumes.is_changing(volume)
            && !self.volumes.copies.has_failed(volume, self.now)
            && self.is_outvoted(home, Time::ZERO)
        {
            self.promote(
                self.newest_generation(home, Cause::HomeLost),
                Cause::HomeLost,
            );
        }
    }

    /// Continues the failovers that wait for votes.
    pub(super) fn continue_failovers(&mut self) {
        let now = self.now;
        self.volumes
            .quorum
            .polls
            .retain(|_, poll| now < poll.expires);
        let polled = self.volumes.quorum.polls.values().map(|it| it.home.clone());
        for home in polled
            .filter(|it| self.volumes.get(&it.volume) == Some(it))
            .collect::<Vec<_>>()
        {
            self.fail_over(&home);
        }
        let unpacked = self
            .volumes
            .copies
            .promotions
            .iter()
            .filter(|it| it.unpacked.is_some());
        for name in unpacked
            .map(|it| it.copies[0].volume.clone())
            .collect::<Vec<_>>()
        {
            self.volume_unpacked(&name, None);
        }
    }

    /// A home hands volumes over. The message names the copies, so that no earlier copy is promoted by mistake.
    pub(crate) fn on_give_volumes(&mut self, from: NodeId, mut copies: Vec<VolumeCopy>) {
        copies.truncate(MAX_COPIES_PER_MESSAGE);
        self.learn_copies(copies.clone(), Some(from));
        for copy in &copies {
            let home = self.current_home(from, &copy.volume, copy.term);
            let known = self.volumes.copies.at(&copy.volume, self.gossip.me());
            if home.is_none_or(|home| home.node != Some(from)) || known != Some(copy) {
                return;
            }
        }
        // Another replica of a scaled job has its own anonymous volume here.
        let is_occupied =
            |it: &VolumeCopy| is_anonymous(&it.volume) && self.host.user_of(&it.volume).is_some();
        if copies.iter().any(is_occupied) {
            return self.decline_handover(copies);
        }
        self.promote(copies, Cause::Given);
    }

    /// The home learns from the removal of these copies that it keeps the volumes.
    fn decline_handover(&mut self, mut copies: Vec<VolumeCopy>) {
        copies.iter_mut().for_each(|copy| copy.parts.clear());
        self.learn_copies(copies, None);
    }

    /// The home of a volume if it has this term. Otherwise the sender gets the current home.
    fn current_home(&mut self, from: NodeId, volume: &str, term: u32) -> Option<VolumeHome> {
        let home = self.volumes.confirmed(volume)?.clone();
        if home.term == term {
            return Some(home);
        }
        let (_, _, mut ctx) = self.split();
        ctx.send(from, JobMessage::Volumes(vec![home]));
        None
    }

    pub(super) fn is_home_live(&self, volume: &str) -> bool {
        let home = self.volumes.home(volume);
        home.is_some_and(|node| self.ctx.is_alive(&node) && !disk_hangs(&node, self.gossip))
    }

    /// A user promotes a copy on this node. The reply follows when it is unpacked.
    pub(crate) fn promote_volume(
        &mut self,
        request: RequestId,
        volume: String,
        older: bool,
    ) -> Result<(), CommandError> {
        let copies = match self.volumes.get(&volume) {
            Some(_) if older => self.older_generation(&volume),
            Some(home) => self.newest_generation(home, Cause::Requested(request)),
            None => Vec::new(),
        };
        let problem = match (copies.is_empty(), older) {
            (true, true) => "this node has no older copy",
            (true, false) => "no reachable node has a copy",
            _ if self.promote(copies, Cause::Requested(request)) => return Ok(()),
            _ => "its data on this node is being replaced; retry in a moment",
        };
        let problem = problem.to_owned();
        Err(CommandError::Volume { volume, problem })
    }

    /// Restores the volumes whose data this node has lost, as soon as a copy is reachable.
    pub(super) fn restore_lost_volumes(&mut self) {
        let now = self.now;
        let volumes = self.volumes.local.all.iter();
        let lost = volumes.filter(|(_, v)| v.fault().is_some_and(|f| f != Fault::Replaced));
        let lost: Vec<String> = lost.map(|(name, _)| name.clone()).collect();
        for name in lost {
            let is_outdated = self.volumes.local.all.get(&name).and_then(|it| it.fault())
                == Some(Fault::Outdated);
            let may_begin = self.volumes.quorum.is_synced(&name)
                && (!is_outdated || self.may_replace_outdated(&name))
                && !self.volumes.copies.has_failed(&name, now)
                && !self.volumes.is_reserved_volume(&name, now);
            if let Some(home) = self.volumes.get(&name).filter(|_| may_begin) {
                self.promote(
                    self.newest_generation(home, Cause::DataLost),
                    Cause::DataLost,
                );
            }
        }
    }

    /// Queues a promotion, unless one of its volumes is being changed.
    fn promote(&mut self, copies: Vec<VolumeCopy>, cause: Cause) -> bool {
        let is_free = |copy: &VolumeCopy| !self.volumes.is_changing(&copy.volume);
        let begins = !copies.is_empty() && copies.iter().all(is_free);
        if begins {
            let promotion = Promotion::new(copies, cause);
            self.volumes.copies.promotions.push(promotion);
            self.volumes.next = Some(self.now);
        }
        begins
    }

    /// Unpacks the queued promotions once the tasks that use their volumes here have stopped.
    pub(super) fn begin_promotions(&mut self, users: &VolumeUsers) {
        for mut promotion in std::mem::take(&mut self.volumes.copies.promotions) {
            if promotion.was_invalid.is_none() {
                for name in promotion.volumes() {
                    self.cancel_copy(name, "a copy is being promoted");
                    let (_, host, mut ctx) = self.split();
                    host.vacate_volume(name, "a copy is being promoted", &mut ctx);
                }
                if promotion.volumes().all(|name| !users.contains_key(name)) {
                    self.unpack(&mut promotion);
                }
            }
            self.volumes.copies.promotions.push(promotion);
        }
    }

    fn unpack(&mut self, promotion: &mut Promotion) {
        let mut was_invalid = Vec::new();
        let mut volumes = Vec::new();
        for copy in &promotion.copies {
            if self
                .volumes
                .local
                .all
                .get(&copy.volume)
                .is_some_and(|it| it.is_outdated && it.was_written)
            {
                self.mark_diverged(&copy.volume);
            }
            // If the daemon ends meanwhile, half of a group must not pass for the data.
            was_invalid.push(self.update(&copy.volume, |volume| {
                std::mem::replace(&mut volume.record.invalid, true)
            }));
            volumes.push(Unpack {
                volume: copy.volume.clone(),
                parts: copy.parts.clone(),
                aside: self.volumes.aside_name(&copy.volume),
            });
        }
        promotion.was_invalid = Some(was_invalid);
        self.ctx
            .fx
            .now
            .push(Effect::Volume(VolumeEffect::Unpack(volumes)));
    }

    /// Handles the result of unpacking a group, which is all or nothing.
    pub(super) fn volume_unpacked(&mut self, volume: &str, problem: Option<String>) {
        let promotions = &mut self.volumes.copies.promotions;
        let is_match = |promotion: &mut Promotion| promotion.volumes().any(|name| name == volume);
        let Some(mut promotion) = promotions.extract_if(.., is_match).next() else {
            return;
        };
        let has_term = |c: &VolumeCopy| {
            self.volumes
                .get(&c.volume)
                .is_some_and(|h| h.term == c.term)
        };
        let mut is_wanted = promotion.copies.iter().all(has_term)
            && (promotion.cause != Cause::HomeLost || !self.is_home_live(volume));
        // The old home may have got a lease while the copy was unpacked.
        if problem.is_none()
            && is_wanted
            && promotion.cause == Cause::HomeLost
            && let Some(home) = self.volumes.get(volume).cloned()
        {
            let since = *promotion.unpacked.get_or_insert(self.now);
            is_wanted = self.is_outvoted(&home, since);
            if !is_wanted && self.now.since(since) < VOTE_TIMEOUT {
                return self.volumes.copies.promotions.push(promotion);
            }
        }
        let result = match problem {
            Some(problem) => {
                self.promotion_failed(&promotion, &problem);
                Err(format!("the copy cannot be unpacked: {problem}"))
            }
            None if is_wanted => {
                self.complete_promotion(&promotion);
                Ok(Reply::Done)
            }
            None => {
                self.discard_unpacked(&promotion);
                Err("its home changed while the copy was unpacked".to_owned())
            }
        };
        self.host.volume_freed();
        if let Cause::Requested(request) = promotion.cause {
            let volume = volume.to_owned();
            let reply = result.map_err(|problem| CommandError::Volume { volume, problem });
            self.ctx.fx.after.push(Effect::Reply { request, reply });
        }
    }

    fn discard_unpacked(&mut self, promotion: &Promotion) {
        for name in promotion.volumes() {
            let volume = self.volumes.local.all.get_mut(name);
            if let Some(volume) = volume.filter(|volume| volume.record.term.is_none()) {
                volume.is_clearing = true;
                let (volume, aside) = (name.to_owned(), None);
                let clear = VolumeEffect::Clear { volume, aside };
                self.ctx.fx.now.push(Effect::Volume(clear));
            }
        }
    }

    fn promotion_failed(&mut self, promotion: &Promotion, problem: &str) {
        let now = self.now;
        let me = self.gossip.me();
        let was_invalid = promotion.was_invalid.iter().flatten();
        for (copy, was_invalid) in promotion.copies.iter().zip(was_invalid) {
            let name = &copy.volume;
            let has_moved = self.volumes.get(name).is_some_and(|h| h.term != copy.term);
            self.update(name, |volume| {
                volume.record.invalid = *was_invalid || has_moved;
                if volume.record.term.is_some() {
                    volume.error = Some(format!("the copy cannot be unpacked: {problem}"));
                }
            });
            let failed = &mut self.volumes.copies.failed;
            failed.insert(name.to_owned(), now + RETRY_DELAY);
        }
        let names: Vec<&str> = promotion.volumes().collect();
        let detail = format!(
            "the copy of volume {} cannot be unpacked on {}: {problem}",
            names.join(", "),
            self.gossip.my_fixed().name
        );
        self.report(EventKind::VolumeNotCopied, me, detail);
        let first = &promotion.copies[0];
        match promotion.cause {
            Cause::Given => self.decline_handover(promotion.copies.clone()),
            Cause::HomeLost => {
                let fallback = self.fallback(first, &names);
                self.promote(fallback, Cause::HomeLost);
            }
            Cause::DataLost | Cause::Requested(_) => {}
        }
    }

    /// The newest generation of all these volumes on this node that is older than `failed`.
    fn fallback(&self, failed: &VolumeCopy, names: &[&str]) -> Vec<VolumeCopy> {
        let own = |home: &VolumeHome| {
            let copy = self.volumes.copies.at(&home.volume, self.gossip.me());
            copy.filter(|copy| copy.is_of(home))
        };
        let newer = self.volumes.get(&failed.volume).and_then(own);
        let newer = newer.map(|copy| self.generation(copy, own));
        let generations = newer
            .into_iter()
            .chain([self.older_generation(&failed.volume)]);
        let mut usable = generations.filter(|copies| {
            let has = |name: &&str| {
                copies
                    .iter()
                    .any(|c| c.volume == *name && c.taken < failed.taken && !c.is_default)
            };
            names.iter().all(has)
        });
        usable.next().unwrap_or_default()
    }

    fn complete_promotion(&mut self, promotion: &Promotion) {
        let now = self.now;
        let (me, date) = (self.gossip.me(), self.gossip.date_at(now));
        self.volumes.copies.failovers += u64::from(promotion.cause == Cause::HomeLost);
        let mut moves = Vec::new();
        for copy in &promotion.copies {
            let (name, age) = (&copy.volume, crate::text::duration(date.since(copy.taken)));
            let before = self.volumes.get(name).map(|home| home.host.clone());
            let before = before.unwrap_or_default();
            if self.volumes.local.is_home(name) {
                let host = &self.gossip.my_fixed().name;
                let detail = format!("volume {name} was restored on {host}; its data is {age} old");
                self.report(EventKind::VolumeRestored, me, detail);
            } else {
                let why = match promotion.cause {
                    Cause::Given => format!("{before} handed it over"),
                    Cause::Requested(_) => format!("a user promoted a copy that is {age} old"),
                    _ => format!("{before} is lost; its data is {age} old"),
                };
                moves.push((name.as_str(), why));
            }
        }
        self.become_home(&moves);
        for copy in &promotion.copies {
            let newest = self.volumes.newest_taken(&copy.volume);
            self.update(&copy.volume, |volume| {
                volume.record.seen = [None; 2];
                for part in &copy.parts {
                    volume.record.seen[usize::from(part.in_engine)] = Some(Seen::default());
                }
                volume.accept(now, date);
                volume.is_current = true;
                volume.record.taken = volume.record.taken.max(Some(newest));
                // Only a user may promote a copy in a minority. A restored disk may have forgotten its lease.
                volume.record.is_leased =
                    !copy.is_default && !matches!(promotion.cause, Cause::Requested(_));
            });
        }
    }

    /// Makes this node the home of volumes whose data is in place, each for a reason. One frame announces all of them, so
    /// that no peer learns of half a group.
    pub(super) fn become_home(&mut self, moves: &[(&str, String)]) {
        let (me, host) = (self.gossip.me(), self.gossip.my_fixed().name.clone());
        let (mut homes, mut copies) = (Vec::new(), Vec::new());
        for (name, why) in moves {
            let others = self
                .volumes
                .all_copies_of(name)
                .filter(|copy| copy.node != me);
            let others: Vec<VolumeCopy> = others.cloned().collect();
            let had_home = self.volumes.home(name).is_some();
            let Some(home) = self.volumes.move_to((me, &host), name, self.now) else {
                continue;
            };
            if had_home {
                let detail = format!("volume {name} moved to {host}: {why}");
                self.report(EventKind::VolumeMoved, me, detail);
            }
            // The other copies remain valid until they are replaced.
            let term = home.term;
            copies.extend(others.into_iter().map(|copy| VolumeCopy { term, ..copy }));
            homes.push(home);
        }
        self.spread_volumes(homes, None);
        self.learn_copies(copies, None);
    }
}
