//! A restored home may continue before it learns of a newer copy. Its own copies then have later times, but lack that
//! copy's writes. Such a forked copy is neither replaced nor removed until the home has unpacked it as a leftover.

use starling_wire::{Time, VolumeCopy};

use super::{Manager, RETRY_DELAY};
use crate::effect::{Effect, EventKind, Unpack, VolumeEffect};
use crate::volumes::Volumes;

/// Maximum number of gaps in the record of a volume.
const MAX_GAPS: usize = 32;

fn contains((start, end): (Time, Time), copy: &VolumeCopy) -> bool {
    start < copy.taken && copy.taken < end
}

impl Volumes {
    /// The copies of a volume of this node that were not made from its data.
    pub(super) fn forks<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a VolumeCopy> + use<'a> {
        self.copies_of(name).filter(|it| self.is_fork(it))
    }

    pub(crate) fn is_fork(&self, copy: &VolumeCopy) -> bool {
        let record = self.local.all.get(&copy.volume).map(|it| &it.record);
        record.filter(|_| !copy.is_default).is_some_and(|it| {
            it.term == Some(copy.term) && it.gaps.iter().any(|gap| contains(*gap, copy))
        })
    }
}

impl Manager<'_> {
    /// Records that a copy of this time is made from the data.
    pub(super) fn note_taken(&mut self, name: &str, taken: Time) {
        let is_confirmed = self.volumes.quorum.panel.is_none()
            && self
                .volumes
                .quorum
                .confirmations
                .get(name)
                .is_some_and(|it| it.is_unanimous);
        self.update(name, |volume| {
            let record = &mut volume.record;
            if !std::mem::replace(&mut volume.has_sent, true) && !is_confirmed {
                record.gaps.truncate(MAX_GAPS - 1);
                record
                    .gaps
                    .insert(0, (record.taken.unwrap_or_default(), taken));
            }
            record.taken = record.taken.max(Some(taken));
        });
    }

    /// Begins to unpack the newest reachable forked copy, one at a time.
    pub(super) fn rescue_fork(&mut self) {
        let volumes = &*self.volumes;
        let names = volumes
            .local
            .all
            .keys()
            .filter(|it| volumes.copies.rescue.is_none() && !volumes.is_changing(it));
        let forks = names.flat_map(|it| volumes.forks(it)).filter(|it| {
            self.ctx.is_alive(&it.node)
                && !volumes
                    .copies
                    .has_failed(&volumes.aside_name(&it.volume), self.now)
        });
        let Some(copy) = forks.max_by_key(|it| it.taken).cloned() else {
            return;
        };
        let leftover = volumes.aside_name(&copy.volume);
        let unpack = Unpack {
            volume: leftover.clone(),
            parts: copy.parts.clone(),
            aside: leftover.clone(),
        };
        // Marked first, so that a crash leaves no leftover without its warning.
        self.mark_diverged(&copy.volume);
        self.ctx
            .fx
            .now
            .push(Effect::Volume(VolumeEffect::Unpack(vec![unpack])));
        self.volumes.copies.rescue = Some((copy, leftover));
    }

    pub(super) fn fork_unpacked(
        &mut self,
        (copy, aside): (VolumeCopy, String),
        problem: Option<String>,
    ) {
        let (name, holder, host) = (&copy.volume, &copy.host, &self.gossip.my_fixed().name);
        if let Some(problem) = problem {
            tracing::warn!(volume = name, holder, %problem, "cannot set a forked copy aside");
            self.volumes
                .copies
                .failed
                .insert(aside, self.now + RETRY_DELAY);
            return;
        }
        if self.volumes.local.is_home(name) {
            self.update(name, |volume| {
                for gap in volume
                    .record
                    .gaps
                    .iter_mut()
                    .filter(|it| contains(**it, &copy))
                {
                    gap.0 = copy.taken;
                }
            });
        }
        let detail = format!(
            "volume {name} on {host} continued from older data than its copy on {holder}; that copy is kept as {aside} on {host}"
        );
        self.report(EventKind::VolumeSetAside, self.ctx.me, detail);
    }
}
