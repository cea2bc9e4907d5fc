//! What nodes of older versions do not know.

use starling_wire::NodeStatic;

/// Whether a node knows what came with version 2 of the messages: questions for places, where volumes are, and jobs
/// that are run by the clock.
pub(crate) const fn knows_v2(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 2
}

/// Whether a node knows what came with version 3: jobs that take the place of others.
pub(crate) const fn knows_v3(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 3
}

/// Whether a node knows what came with version 4: jobs that wait for others, what machines' clocks show, and copies of
/// volumes.
pub(crate) const fn knows_v4(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 4
}

/// Whether a node knows what came with version 5: members that choose their scouts, and leave them.
pub(crate) const fn knows_v5(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 5
}

/// Whether a node knows what came with version 6: scouts whose groups are full say so.
pub(crate) const fn knows_v6(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 6
}

/// Whether a node supports version 7: groups of volumes, and services that move off a draining node before they stop.
pub(crate) const fn knows_v7(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 7
}
