//! Members whose protocol is too old to work with this node. They stay in the view as dead, so that they count in
//! majorities and can be removed, and they return with the first record that announces a supported protocol.

use starling_types::gossip::GossipMessage;
use starling_types::{NodeId, Time};

use crate::view::MemberState;
use crate::{Gossip, Output};

impl Gossip {
    /// Whether the latest record of `node` announces a protocol below [`crate::GossipConfig::min_protocol`].
    pub fn is_outdated(&self, node: &NodeId) -> bool {
        // Every frame is checked, and nearly all come from live members.
        self.view
            .get(node)
            .is_some_and(|entry| !entry.state.is_live() && self.has_old_protocol(&entry.node))
    }

    pub(crate) fn has_old_protocol(&self, node: &NodeId) -> bool {
        let entry = self.view.get(node);
        let fixed = entry.and_then(|entry| self.statics.get(&entry.record().fixed));
        fixed.is_some_and(|fixed| fixed.protocol < self.config.min_protocol)
    }

    /// Marks a member dead if its record has turned out to be too old. It sends no rumour: other nodes check for
    /// themselves, and those of the previous release can still work with it.
    pub(crate) fn check_protocol(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if self.has_old_protocol(&node) && self.view.state(&node) != Some(MemberState::Dead) {
            out.push(Output::Outdated { peer: node });
            self.declare_gone(now, node, MemberState::Dead, out);
        }
    }

    /// Reads only the records of a message from an outdated member, and closes its link unless they show an upgrade.
    /// A node that has just started opens each link with its own record.
    pub(crate) fn on_outdated_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: GossipMessage,
        out: &mut Vec<Output>,
    ) {
        if let GossipMessage::Delta { records, parts, .. } = message {
            self.on_records(now, from, records, &parts, out);
        }
        if self.is_outdated(&from) {
            self.hang_up(from, out);
            if self.needs_link(&from) {
                self.dial_later(now, from);
            }
        }
    }
}
