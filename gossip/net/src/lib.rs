//! The network of a Starling node, and the only crate that depends on libp2p. It provides:
//!
//! - *links*: one admitted, encrypted connection per peer, direct or through another member, with `Up` and
//!   `Down` events;
//! - *frames*: small messages over a link, bounded and dropped under pressure;
//! - *calls*: a request and a streamed response, for bulk data.
//!
//! It has no policy. The engine decides which peers to dial, when to retry and what a lost link means. Unlike in a typical
//! libp2p application, a peer gets neither a link nor a call unless it knows the cluster secret or an [`AdmissionPolicy`]
//! admits it. This crate uses real sockets and tokio's clock, and does not run in the simulator.
//!
//! ```no_run
//! # async fn demo() -> Result<(), starling_net::NetError> {
//! use std::sync::Arc;
//!
//! use starling_net::{ClusterSecret, NetConfig, NetEvent, Pings};
//!
//! let config = NetConfig {
//!     key_seed: [7; 32],
//!     listen: vec!["/ip4/0.0.0.0/tcp/4310".into()],
//!     mdns: false,
//!     advertise_loopback: false,
//!     agent: "starling/0.1.0".into(),
//!     pings: Pings::Enabled,
//! };
//! let (net, mut events, _calls) = starling_net::start(config, Arc::new(ClusterSecret::generate())).await?;
//! while let Some(event) = events.recv().await {
//!     if let NetEvent::Up { peer } = event {
//!         net.send(peer, false, b"hello".to_vec());
//!     }
//! }
//! # Ok(())
//! # }
//! ```

mod addr;
mod admission;
mod behaviour;
mod call;
mod config;
mod dial_back;
mod dialing;
mod divert;
mod driver;
mod error;
mod frames;
mod guard;
mod host;
mod link;
mod linking;
mod net;
mod outbox;
mod peer;
mod proof;
mod refusal;
mod relay;
mod router;
mod secret;
mod stats;
mod streams;
mod table;
mod upgrade;

pub use addr::tcp_socket;
pub use addr::{check_addr, is_relay_addr};
pub use admission::{AdmissionPolicy, Channel, Rejection, Standing};
pub use call::{CallBytes, CallReply, CallStream, IncomingCall, MAX_CHUNK, MAX_REQUEST};
pub use call::{CallIo, call_over};
pub use config::{NetConfig, NetEvent, PeerStatus, Pings, Route};
pub use dial_back::is_observed_addr;
pub use divert::LINK_PROTOCOL;
pub use error::NetError;
pub use host::{HostPort, HostPortError};
pub use link::MAX_FRAME;
pub use net::{Net, start};
pub use outbox::OUTBOX_CAP;
pub use secret::{ClusterId, ClusterSecret};
pub use stats::{ClassStats, NetStats};
