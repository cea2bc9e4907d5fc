//! The features of each protocol version.

use starling_wire::NodeStatic;

/// Whether a node supports version 2: scout queries, volume homes and scheduled jobs.
pub(crate) const fn knows_v2(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 2
}

/// Whether a node supports version 3: rolling updates.
pub(crate) const fn knows_v3(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 3
}

/// Whether a node supports version 4: job prerequisites, clock reports and volume copies.
pub(crate) const fn knows_v4(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 4
}

/// Whether a node supports version 5: members that choose and leave their scouts.
pub(crate) const fn knows_v5(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 5
}

/// Whether a node supports version 6: scouts that report a full group.
pub(crate) const fn knows_v6(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 6
}

/// Whether a node supports version 7: groups of volumes, and services that move off a draining node before they stop.
pub(crate) const fn knows_v7(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 7
}

/// Whether a node supports version 8: priorities, holds, fair shares, quotas and gangs.
pub(crate) const fn knows_v8(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 8
}

/// Whether a node supports version 9: performance targets, resizing, sleep, removed nodes and batch settings.
pub(crate) const fn knows_v9(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 9
}

/// Whether a node supports version 10: the membership log, workers, signed jobs and audit digests.
pub(crate) const fn knows_v10(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 10
}

/// Whether a node supports version 11: declarations, and leases that span the versions of a service.
pub(crate) const fn knows_v11(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 11
}

/// Whether a node supports version 12: leases and votes for the homes of volumes.
pub(crate) const fn knows_v12(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 12
}

/// Whether a node supports version 13: capacity for sleeping services.
pub(crate) const fn knows_v13(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 13
}

/// Whether a node supports version 14: isolated projects.
pub(crate) const fn knows_v14(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 14
}

/// Whether a node supports version 15: floating addresses.
pub(crate) const fn knows_v15(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 15
}

/// Whether a node supports version 16: staged updates, scheduled pulls and followed repositories.
pub(crate) const fn knows_v16(fixed: &NodeStatic) -> bool {
    fixed.protocol >= 16
}
