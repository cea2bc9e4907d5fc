//! A holder reads its copies after its start and periodically, and withdraws those that it cannot repair.

use std::time::Duration;

use starling_wire::{Time, VolumeCopy};

use super::Manager;
use crate::effect::{Effect, EventKind, VolumeEffect};
use crate::members::DISCOVERY_TIME;
use crate::saved::volumes as rows;

/// The average rate at which a copy is read, in bytes per second.
const READ_RATE: u64 = 100_000;
/// Minimum and maximum interval between two verifications of a copy.
const MIN_INTERVAL: Duration = Duration::from_secs(30);
const MAX_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);

impl Manager<'_> {
    /// Begins the next verification, unless one is in progress.
    pub(super) fn verify_copies(&mut self) {
        let (me, now, started) = (self.ctx.me, self.now, self.host.started());
        // A repair needs the other members.
        if self.volumes.copies.verifying.is_some() || now.since(started) < DISCOVERY_TIME {
            return;
        }
        let mut verified = std::mem::take(&mut self.volumes.copies.verified);
        verified.retain(|name, _| self.volumes.has_copy(name, me));
        let is_due = |copy: &&VolumeCopy| {
            let interval =
                Duration::from_secs(copy.size() / READ_RATE).clamp(MIN_INTERVAL, MAX_INTERVAL);
            // A disk that was restored lacks the copies that arrived after its backup.
            let is_missed =
                |taken: Time| taken < copy.taken && copy.taken < self.gossip.date_at(started);
            copy.node == me
                && self
                    .volumes
                    .get(&copy.volume)
                    .is_some_and(|home| copy.is_of(home))
                && verified
                    .get(&copy.volume)
                    .is_none_or(|(at, taken)| now.since(*at) >= interval || is_missed(*taken))
        };
        let next = self.volumes.copies.iter().find(is_due).cloned();
        verified.extend(next.iter().map(|it| (it.volume.clone(), (now, it.taken))));
        self.volumes.copies.verified = verified;
        self.verify(next);
    }

    fn verify(&mut self, copy: Option<VolumeCopy>) {
        if let Some(VolumeCopy { volume, parts, .. }) = copy.clone() {
            self.ctx
                .fx
                .now
                .push(Effect::Volume(VolumeEffect::Verify { volume, parts }));
        }
        self.volumes.copies.verifying = copy;
    }

    /// Handles the answer to [`VolumeEffect::Verify`]. The older generation follows the newer one.
    pub(super) fn copy_verified(&mut self, problem: Option<String>) {
        let Some(copy) = self.volumes.copies.verifying.take() else {
            return;
        };
        let (me, name) = (self.ctx.me, &copy.volume);
        let older = self.volumes.copies.older_at(name, me).cloned();
        let newer = self
            .volumes
            .copies
            .at(name, me)
            .filter(|it| it.parts == copy.parts)
            .cloned();
        let is_older = older.as_ref().is_some_and(|it| it.parts == copy.parts);
        if let Some(problem) = problem.filter(|_| newer.is_some() || is_older) {
            let detail = format!(
                "a copy of volume {name} on {} is damaged and cannot be repaired: {problem}",
                copy.host
            );
            self.report(EventKind::VolumeNotCopied, me, detail);
            if is_older {
                self.volumes.copies.older.remove(name);
                self.ctx.fx.saves.push(rows::save_older(name, None));
            }
            // A withdrawal ends the older generation too, which may be the last data of a lost home.
            let is_needed = !is_older && older.is_some() && !self.is_home_live(name);
            if let Some(newer) = newer.filter(|_| !is_needed) {
                return self.learn_copies(
                    vec![VolumeCopy {
                        parts: Vec::new(),
                        ..newer
                    }],
                    None,
                );
            }
        }
        self.verify(older.filter(|it| !is_older && it.taken < copy.taken));
    }
}
