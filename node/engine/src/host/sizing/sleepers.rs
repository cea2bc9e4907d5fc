//! The capacity that a host keeps for sleeping services that can run nowhere else.
//!
//! Sleepers share it, so it is the size of the largest. Tasks that a service can preempt may use it meanwhile.

use std::collections::BTreeMap;

use starling_placement::{ClassId, Priority, Resources};
use starling_wire::Time;

use crate::context::Ctx;
use crate::host::Host;
use crate::sizing::RESERVE_INTERVAL;

const MAX_SLEEPERS: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Sleepers(BTreeMap<ClassId, Sleeper>);

#[derive(Debug)]
struct Sleeper {
    size: Resources,
    expires: Time,
    /// Whether the size was available at the last request, and also at the one before. A service that has already taken
    /// it must not lose it during a restart.
    fits: bool,
    applies: bool,
}

impl Host {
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

    pub(crate) fn on_reserve(&mut self, class: ClassId, size: Resources, ctx: &Ctx<'_>) {
        let runs = self.held.classes().contains_key(&class);
        let fits = runs || size.fits(&self.unpledged(ctx));
        let all = &mut self.sizer.sleepers.0;
        all.retain(|_, it| ctx.now < it.expires);
        let applies = all.remove(&class).is_some_and(|it| it.fits && fits) || runs;
        if all.len() < MAX_SLEEPERS {
            all.insert(
                class,
                Sleeper {
                    size,
                    expires: ctx.now + 3 * RESERVE_INTERVAL,
                    fits,
                    applies,
                },
            );
        }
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
