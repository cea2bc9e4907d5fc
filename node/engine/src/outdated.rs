//! Members of a release that this one cannot work with, and the check that keeps an upgrade from cutting them off.

use std::fmt;

use starling_wire::{Ed25519, MIN_PROTOCOL, NodeId, NodeStatic, OLDEST_RELEASE};

use crate::Engine;
use crate::saved::{Saved, SavedError};
use crate::volumes::Volumes;

/// Maximum number of members that an error names. The previous release shows only 300 characters of it.
const MAX_NAMED: usize = 3;

/// A member with a protocol below [`MIN_PROTOCOL`]. It is displayed with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutdatedMember {
    /// Its ID.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The version of its program.
    pub version: String,
}

impl OutdatedMember {
    pub(crate) fn new(node: NodeId, fixed: &NodeStatic) -> Self {
        Self {
            node,
            name: fixed.name.clone(),
            version: fixed.version.clone(),
        }
    }
}

impl fmt::Display for OutdatedMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, version, .. } = self;
        write!(
            f,
            "node {name} runs version {version}, which is too old for this cluster; \
             install {OLDEST_RELEASE} or later on it, or run `starling nodes rm {name}`"
        )
    }
}

/// The reason why this version must not take over a stored state in a running cluster.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A row cannot be read.
    #[error(transparent)]
    Unreadable(#[from] SavedError),
    /// These members would become unreachable, and their tasks would run twice.
    #[error(
        "the new version cannot work with nodes before {OLDEST_RELEASE}; upgrade these to {OLDEST_RELEASE} first, \
         or remove them with `starling nodes rm`: {}",
        list(.0)
    )]
    Outdated(Vec<OutdatedMember>),
}

fn list(members: &[OutdatedMember]) -> String {
    let named = members.iter().take(MAX_NAMED);
    let named = named.map(|member| format!("{} ({})", member.name, member.version));
    let others = members.len().saturating_sub(MAX_NAMED);
    let rest = (others > 0).then(|| format!("and {others} more"));
    Vec::from_iter(named.chain(rest)).join(", ")
}

impl Engine {
    /// Checks that this version can read all of a stored state, and can work with all its members that have not left.
    ///
    /// [`Engine::new`] accepts outdated members, because they may have been upgraded while this node was stopped.
    pub fn can_restore(saved: &Saved) -> Result<(), RestoreError> {
        saved.stock()?;
        saved.read_local_volumes(&mut Volumes::default())?;
        let removals = saved.read()?.removals;
        // Any key verifies the signatures of others.
        let log = saved.trust_log(&Ed25519::from_seed(&[0; 32]))?;
        let counts = |node: &NodeId| {
            let mut removed = removals.iter().filter(|removal| removal.is_removed);
            log.roster().is_member(node) && !removed.any(|removal| removal.node == *node)
        };
        let rows = saved.read_members()?;
        let outdated: Vec<_> = rows
            .iter()
            .filter(|(node, row)| {
                row.fixed.protocol < MIN_PROTOCOL && !row.has_left && counts(node)
            })
            .map(|(node, row)| OutdatedMember::new(*node, &row.fixed))
            .collect();
        match outdated.is_empty() {
            true => Ok(()),
            false => Err(RestoreError::Outdated(outdated)),
        }
    }

    /// The members whose links this node refuses because of their version, unless they have left.
    pub fn outdated_members(&self) -> impl Iterator<Item = OutdatedMember> {
        let gossip = self.gossip();
        let members = gossip.members();
        members
            .filter(|member| gossip.is_outdated(&member.node) && !gossip.has_left(&member.node))
            .filter_map(|member| Some(OutdatedMember::new(member.node, member.fixed?)))
    }
}
