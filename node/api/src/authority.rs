//! The interface between the API server and a node's membership log and audit log. It is internal to the daemon.

use std::net::{IpAddr, Ipv6Addr};

use futures::future::BoxFuture;

use crate::{AddUser, AddedUser, Answer, ApiError, ApiNode, AuditQuery, AuditRecord, UserView};

/// The header with which the daemon calls its own socket on behalf of a user.
pub const TICKET_HEADER: &str = "starling-ticket";

/// The address under which the limits of a client are counted. One IPv6 machine can use all addresses of a /64.
pub fn client_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// The evidence that a client has presented.
#[derive(Clone, Copy)]
pub enum Proof {
    /// The public key of a client certificate, whose private key the TLS handshake has proved.
    Key([u8; 32]),
    /// The SHA-256 hash of a bearer token's secret.
    TokenHash([u8; 32]),
}

/// The result of an asynchronous method.
pub type Pending<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// The users of a cluster. The synchronous methods are on the path of every request, and must not block.
pub trait Authority: Send + Sync {
    /// Whether this node may change the cluster.
    fn is_admin_node(&self) -> bool;

    /// Finds the user whose valid credential matches.
    fn authenticate(&self, proof: &Proof) -> Option<UserView>;

    /// Appends a record to this node's audit log.
    fn record(&self, record: AuditRecord);

    /// Lists admin nodes that serve the API, and those of `known` that are admin nodes.
    fn api_nodes(&self, known: &[&str]) -> Vec<ApiNode>;

    /// Lists the users.
    fn users(&self) -> Vec<UserView>;

    /// Adds a user.
    fn add_user(&self, request: AddUser) -> Pending<'_, AddedUser>;

    /// Revokes all credentials of a user.
    fn remove_user(&self, name: String) -> Pending<'_, UserView>;

    /// Replaces the key of a one-time line with the user's own.
    fn register_key(&self, invite: [u8; 32], key: [u8; 32]) -> Pending<'_, UserView>;

    /// Merges the audit records of all nodes, oldest first.
    fn audit(&self, query: AuditQuery) -> Pending<'_, Answer<AuditRecord>>;
}
