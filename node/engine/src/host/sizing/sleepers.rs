//! The capacity that a host keeps for sleeping services that can run nowhere else.
//!
//! Sleepers share it, so it is the size of the largest. Tasks that a service can preempt may use it meanwhile. If one
//! that wakes finds it taken, the idle ones sleep early.

use starling_placement::{ClassId, Priority, Resources};
use starling_sorted::SortedMap;
use starling_wire::Time;

use crate::context::Ctx;
use crate::host::Host;
use crate::saved;
use crate::sizing::RESERVE_INTERVAL;

const MAX_SLEEPERS: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Sleepers(SortedMap<ClassId, Sleeper>);

#[derive(Debug)]
struct Sleeper {
    size: Resources,
    expires: Time,
    /// Whether the size was available at the last request, and also at the one before. A service that has already taken
    /// it must not lose it during a restart.
    fits: bool,
    applies: bool,
    /// Until when it is assumed to wait for capacity.
    waits_until: Time,
}

impl Sleepers {
    fn stored(&self) -> Vec<(ClassId, Resources)> {
        self.0
            .iter()
            .filter(|(_, it)| it.applies)
            .map(|(class, it)| (*class, it.size))
            .collect()
    }
}

impl Host {
    /// Keeps the stored capacity until the owners have had time to ask again.
    pub(crate) fn restore_sleepers(&mut self, stored: Vec<(ClassId, Resources)>, now: Time) {
        let sleeper = |size| Sleeper {
            size,
            expires: now + 3 * RESERVE_INTERVAL,
            fits: true,
            applies: true,
            waits_until: Time::ZERO,
        };
        self.sizer.sleepers.0 = stored
            .into_iter()
            .map(|(class, size)| (class, sleeper(size)))
            .collect();
    }

    pub(in crate::host) fn next_sleeper_expiry(&self) -> Option<Time> {
        self.sizer.sleepers.0.values().map(|it| it.expires).min()
    }

    /// Forgets the services whose owners no longer ask, so that they do not return after a restart.
    pub(in crate::host) fn expire_sleepers(&mut self, ctx: &mut Ctx<'_>) {
        let sleepers = &mut self.sizer.sleepers;
        if sleepers
            .0
            .extract_if(.., |_, it| it.expires <= ctx.now)
            .count()
            > 0
        {
            ctx.fx
                .saves
                .push(saved::save_sleepers(&sleepers.stored()).lazy());
        }
    }

    /// The capacity that is left by the services which never sleep.
    fn unpledged(&self, ctx: &Ctx<'_>) -> Resources {
        let sleeps = |class| {
            self.sizer
                .sleepers
                .0
                .get(&class)
                .is_some_and(|it| ctx.now < it.expires)
        };
        let permanent = self
            .held
            .open()
            .filter(|(_, it)| it.priority() >= Priority::Service && !sleeps(it.demand().class));
        permanent.fold(ctx.gossip.my_fixed().capacity, |left, (_, it)| {
            left.minus(&it.reserves())
        })
    }

    pub(crate) fn on_reserve(&mut self, class: ClassId, size: Resources, ctx: &mut Ctx<'_>) {
        let stored = self.sizer.sleepers.stored();
        let runs = self.held.classes().contains_key(&class);
        let fits = runs || size.fits(&self.unpledged(ctx));
        let all = &mut self.sizer.sleepers.0;
        let before = all.remove(&class);
        let waits_until = before.as_ref().map_or(Time::ZERO, |it| it.waits_until);
        let applies = before.is_some_and(|it| it.fits && fits) || runs;
        if all.len() < MAX_SLEEPERS {
            all.insert(
                class,
                Sleeper {
                    size,
                    expires: ctx.now + 3 * RESERVE_INTERVAL,
                    fits,
                    applies,
                    waits_until,
                },
            );
        }
        let rows = self.sizer.sleepers.stored();
        if rows != stored {
            ctx.fx.saves.push(saved::save_sleepers(&rows).lazy());
        }
    }

    pub(crate) fn on_waking(&mut self, class: ClassId, now: Time) {
        if let Some(sleeper) = self.sizer.sleepers.0.get_mut(&class) {
            sleeper.waits_until = now + RESERVE_INTERVAL;
        }
    }

    /// Whether a sleeper waits for capacity that it would have if the others slept.
    pub(super) fn is_crowded(&self, ctx: &Ctx<'_>) -> bool {
        let left = || {
            let services = self
                .held
                .open()
                .filter(|(_, it)| it.priority() >= Priority::Service);
            services.fold(ctx.gossip.my_fixed().capacity, |left, (_, it)| {
                left.minus(&it.reserves())
            })
        };
        self.sizer.sleepers.0.iter().any(|(class, it)| {
            ctx.now < it.waits_until
                && it.size.fits(&self.unpledged(ctx))
                && !self.held.classes().contains_key(class)
                && !it.size.fits(&left())
        })
    }

    /// The most that such tasks may add, if sleeping services limit that.
    pub(in crate::host) fn left_by_sleepers(
        &self,
        class: ClassId,
        priority: Priority,
        ctx: &Ctx<'_>,
    ) -> Option<Resources> {
        let all = &self.sizer.sleepers.0;
        if priority != Priority::Service || all.get(&class).is_some_and(|it| ctx.now < it.expires) {
            return None;
        }
        let sizes = all
            .values()
            .filter(|it| it.applies && ctx.now < it.expires)
            .map(|it| it.size);
        let largest = sizes.reduce(|most, size| most.plus(&size.minus(&most)))?;
        Some(self.unpledged(ctx).minus(&largest))
    }
}
