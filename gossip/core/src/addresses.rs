//! The address book: each peer's addresses from its static part, from discovery and from the previous run. A node is
//! identified by its key, so a wrong address costs only a failed dial.

use starling_sorted::SortedSet;
use starling_types::{NodeId, Time};

use crate::config::{ADDRESS_SAVE_INTERVAL, MAX_TEXT};
use crate::timers::Timer;
use crate::view::MemberState;
use crate::{Gossip, Output, Seed};

/// Maximum number of addresses tried per peer.
const ADDRS_PER_PEER: usize = 8;
/// In a cluster up to this size, every new node is saved immediately. Otherwise two nodes that have saved only a third
/// could never reconnect after losing it.
const SAVE_IMMEDIATELY_LIMIT: usize = 16;

/// The state of the address book at the last save.
#[derive(Debug)]
pub(crate) struct SavedAddresses {
    at: Time,
    /// Number of nodes saved.
    size: usize,
    /// Number of addresses added or changed since then.
    changes: usize,
}

impl Gossip {
    pub(crate) fn on_discovered(
        &mut self,
        now: Time,
        node: NodeId,
        addr: String,
        out: &mut Vec<Output>,
    ) {
        let has_left = self.view.state(&node) == Some(MemberState::Left);
        if (has_left && !self.awaits_return(&node)) || !self.add_address(node, addr) {
            return;
        }
        self.schedule_address_save(now);
        if !self.links.is_linked(&node) && self.needs_link(&node) {
            self.links.reset(&node);
            self.dial_now(now, node, out);
        }
    }

    /// Outputs the address book for saving.
    pub(crate) fn save_addresses(&mut self, now: Time, out: &mut Vec<Output>) {
        let mut nodes: SortedSet<NodeId> = self.links.address_book.keys().copied().collect();
        nodes.extend(self.view.entries().map(|entry| entry.node));
        nodes.retain(|node| *node != self.me && !self.is_removed(node));
        let seeds = nodes.into_iter().map(|node| Seed {
            node,
            addrs: self.addrs(&node),
        });
        let known = seeds.filter(|seed| !seed.addrs.is_empty());
        let seeds: Vec<Seed> = known.take(self.config.book_limit).collect();
        self.links.saved_addresses = Some(SavedAddresses {
            at: now,
            size: seeds.len(),
            changes: 0,
        });
        out.push(Output::AddressBook(seeds));
    }

    /// Schedules a save after the address book has changed.
    pub(crate) fn schedule_address_save(&mut self, now: Time) {
        let known = self.view.len() + self.links.address_book.len();
        let at = match &mut self.links.saved_addresses {
            _ if self.view.len().max(self.links.address_book.len()) <= SAVE_IMMEDIATELY_LIMIT => {
                now
            }
            Some(saved) if saved.changes + 1 < saved.size => {
                saved.changes += 1;
                // A large address book changes constantly, and each entry matters less.
                let larger = u32::try_from(known / 32).unwrap_or(u32::MAX);
                let times = larger.saturating_add(1).saturating_pow(2);
                saved.at + ADDRESS_SAVE_INTERVAL.saturating_mul(times)
            }
            // Few or none of the current addresses have been saved.
            _ => now + ADDRESS_SAVE_INTERVAL / 20,
        };
        self.timers.set_sooner(Timer::SaveAddresses, at);
    }

    /// Adds an address, and returns whether it is new.
    pub(crate) fn add_address(&mut self, node: NodeId, addr: String) -> bool {
        let has_space = self.links.address_book.len() < self.config.book_limit;
        if node == self.me
            || addr.len() > MAX_TEXT
            || !(has_space || self.links.address_book.contains_key(&node))
        {
            return false;
        }
        let addrs = self.links.address_book.entry(node).or_default();
        if addrs.contains(&addr) {
            return false;
        }
        addrs.insert(0, addr);
        addrs.truncate(ADDRS_PER_PEER);
        true
    }

    /// A node's addresses: those in its static part first, then those from seeds and discovery.
    pub(crate) fn addrs(&self, node: &NodeId) -> Vec<String> {
        let fixed = self.view.get(node).and_then(|entry| self.fixed_of(entry));
        let mut addrs: Vec<String> = Vec::new();
        let own = fixed.map_or(&[][..], |fixed| &fixed.addrs);
        let address_book = self
            .links
            .address_book
            .get(node)
            .map_or(&[][..], |addrs| addrs);
        for addr in own.iter().chain(address_book) {
            if addrs.len() < ADDRS_PER_PEER && !addrs.contains(addr) {
                addrs.push(addr.clone());
            }
        }
        addrs
    }
}
