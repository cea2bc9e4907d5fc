//! The engine's entry points for floating addresses.

use core::net::IpAddr;
use starling_sorted::SortedMap;

use starling_gossip::MemberState;
use starling_placement::subnet::listed;
use starling_wire::labels::{INGRESS_ADDRESS, INGRESS_GRANT};
use starling_wire::{NodeStatic, Time};

use super::Engine;
use crate::addresses::{AddressAction, Readiness, STANDBY_LABEL, State, User};
use crate::effect::Effects;

impl Engine {
    /// The actions since the last call. A driver that has sent `AddressInput::Start` takes them after each tick.
    pub fn take_address_actions(&mut self) -> Vec<AddressAction> {
        std::mem::take(&mut self.addresses.actions)
    }

    /// The floating addresses that this node holds or could hold.
    pub fn addresses(&self) -> impl Iterator<Item = (IpAddr, &User, State)> {
        self.addresses.states()
    }

    /// `has_changed` is whether tasks or the drain may have changed.
    pub(super) fn maintain_addresses(&mut self, has_changed: bool, now: Time, fx: &mut Effects) {
        let is_due = self.addresses.next_deadline().is_some_and(|at| at <= now);
        if !self.addresses.is_started()
            || !(has_changed || is_due || !self.addresses.actions.is_empty())
        {
            return;
        }
        self.addresses
            .want(&self.wanted_addresses(), &self.gossip, now);
        self.addresses.tick(&self.gossip, now);
        if self.addresses.label().as_ref() != self.gossip.my_fixed().labels.get(STANDBY_LABEL) {
            let fixed = self.with_standby_label(self.gossip.my_fixed().clone());
            self.with_gossip(now, fx, |gossip, out| gossip.set_fixed(now, fixed, out));
        }
        if self.host.is_leaving() {
            self.drain_loopback(now, fx);
        }
    }

    pub(super) fn with_standby_label(&self, mut fixed: NodeStatic) -> NodeStatic {
        match self.addresses.label() {
            Some(label) => fixed.labels.insert(STANDBY_LABEL.to_owned(), label),
            None => fixed.labels.remove(STANDBY_LABEL),
        };
        fixed
    }

    /// Whether this node reaches no other, while several others may still reach each other and their tasks.
    fn is_cut_off(&self) -> bool {
        let others = || {
            self.gossip
                .members()
                .filter(|it| it.node != self.gossip.me())
        };
        !others().any(|it| it.state.is_live())
            && others().filter(|it| it.state == MemberState::Dead).count() > 1
    }

    fn wanted_addresses(&self) -> SortedMap<(IpAddr, User), Readiness> {
        let serving = |is_fit: bool| match is_fit && !self.host.is_draining() {
            true => Readiness::Ready,
            false => Readiness::LastResort,
        };
        let mut wanted = SortedMap::new();
        for address in listed(&self.gossip.my_fixed().labels, INGRESS_ADDRESS).flat_map(str::parse)
        {
            let has_keys = self
                .gossip
                .roster()
                .granted(&self.gossip.me(), INGRESS_GRANT);
            wanted.insert(
                (address, User::Ingress),
                serving(has_keys && !self.is_cut_off()),
            );
        }
        for (job, spec) in self.hosted().filter_map(|it| Some((it.job, it.spec?))) {
            for address in spec.addresses() {
                for held in self
                    .held()
                    .filter(|it| it.task.job == job && it.ended.is_none())
                {
                    let readiness = match held.ready {
                        true => serving(true),
                        false if self.is_stopping(held.task) => Readiness::Gone,
                        false => Readiness::Unready,
                    };
                    let best = wanted
                        .entry((address, User::of(job, spec)))
                        .or_insert(readiness);
                    *best = readiness.max(*best);
                }
            }
        }
        wanted
    }
}
