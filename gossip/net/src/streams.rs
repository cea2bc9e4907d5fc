//! The libp2p behaviour behind links and calls. It opens streams on a specific connection and delivers the streams that
//! a peer opens.
//!
//! `libp2p-stream` is not used because links must know their connection. It also picks a connection at random, drops
//! streams when its consumer is slow, dials by itself and retains a record of every past connection.

use std::collections::{HashMap, VecDeque};
use std::future::{Ready, ready};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};
use libp2p::swarm::handler::{
    ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound,
};
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
    NetworkBehaviour, NotifyHandler, StreamUpgradeError, SubstreamProtocol, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, StreamProtocol};
use tokio::sync::oneshot;

use crate::guard::{ConnectionGuard, Stream};

/// Timeout for negotiating a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The purpose of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Frames.
    Link,
    /// One call.
    Call,
    /// A request to dial the sender back.
    DialBack,
}

impl Kind {
    const fn protocol(self) -> StreamProtocol {
        match self {
            Self::Link => StreamProtocol::new("/starling/link/1"),
            Self::Call => StreamProtocol::new("/starling/call/1"),
            Self::DialBack => StreamProtocol::new("/starling/dial-back/1"),
        }
    }
}

/// Receives an opened stream, or the reason why opening failed.
pub(crate) type Opened = oneshot::Sender<Result<Stream, String>>;

/// A request to open a stream.
#[derive(Debug)]
pub(crate) struct Open {
    kind: Kind,
    opened: Opened,
}

/// A stream that a peer has opened.
#[derive(Debug)]
pub(crate) struct Inbound {
    pub(crate) connection: ConnectionId,
    pub(crate) kind: Kind,
    pub(crate) stream: Stream,
}

/// The behaviour: a queue in each direction.
#[derive(Default)]
pub(crate) struct Behaviour {
    queue: VecDeque<ToSwarm<Inbound, Open>>,
    waker: Option<Waker>,
    guards: HashMap<ConnectionId, Weak<ConnectionGuard>>,
}

impl Behaviour {
    /// Whether a link or a call has a stream on the connection.
    pub(crate) fn is_used(&self, connection: ConnectionId) -> bool {
        let guard = self.guards.get(&connection).and_then(Weak::upgrade);
        guard.is_some_and(|guard| guard.is_used())
    }

    fn handler(&mut self, connection: ConnectionId) -> Handler {
        let handler = Handler::default();
        self.guards.retain(|_, guard| guard.strong_count() > 0);
        self.guards
            .insert(connection, Arc::downgrade(&handler.guard));
        handler
    }

    /// Opens a stream on the connection. If the connection ends first, `opened` is dropped.
    pub(crate) fn open(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        kind: Kind,
        opened: Opened,
    ) {
        self.queue.push_back(ToSwarm::NotifyHandler {
            peer_id: peer,
            handler: NotifyHandler::One(connection),
            event: Open { kind, opened },
        });
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = Inbound;

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.handler(connection))
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(self.handler(connection))
    }

    fn on_swarm_event(&mut self, _: FromSwarm<'_>) {}

    fn on_connection_handler_event(
        &mut self,
        _: PeerId,
        connection: ConnectionId,
        (kind, stream): THandlerOutEvent<Self>,
    ) {
        self.queue.push_back(ToSwarm::GenerateEvent(Inbound {
            connection,
            kind,
            stream,
        }));
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Inbound, THandlerInEvent<Self>>> {
        if let Some(event) = self.queue.pop_front() {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

type HandlerEvent = ConnectionHandlerEvent<Offer, Opened, (Kind, Stream)>;

/// The per-connection part of the behaviour.
#[derive(Default)]
pub(crate) struct Handler {
    queue: VecDeque<HandlerEvent>,
    waker: Option<Waker>,
    guard: Arc<ConnectionGuard>,
}

impl Handler {
    fn push(&mut self, event: HandlerEvent) {
        self.queue.push_back(event);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Open;
    type ToBehaviour = (Kind, Stream);
    type InboundProtocol = Offer;
    type OutboundProtocol = Offer;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Opened;

    fn listen_protocol(&self) -> SubstreamProtocol<Offer> {
        let offer = Offer(&[Kind::Link, Kind::Call, Kind::DialBack]);
        SubstreamProtocol::new(offer, ()).with_timeout(OPEN_TIMEOUT)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<HandlerEvent> {
        if let Some(event) = self.queue.pop_front() {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, Open { kind, opened }: Open) {
        let offer = match kind {
            Kind::Link => Offer(&[Kind::Link]),
            Kind::Call => Offer(&[Kind::Call]),
            Kind::DialBack => Offer(&[Kind::DialBack]),
        };
        self.push(ConnectionHandlerEvent::OutboundSubstreamRequest {
            protocol: SubstreamProtocol::new(offer, opened).with_timeout(OPEN_TIMEOUT),
        });
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, Offer, Offer, (), Opened>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (kind, stream),
                ..
            }) => {
                let stream = self.guard.attach(stream);
                self.push(ConnectionHandlerEvent::NotifyBehaviour((kind, stream)));
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: (_, stream),
                info,
            }) => {
                let _ = info.send(Ok(self.guard.attach(stream)));
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info, error }) => {
                let _ = info.send(Err(match error {
                    StreamUpgradeError::Timeout => "stream negotiation timed out".into(),
                    StreamUpgradeError::NegotiationFailed => {
                        "the peer uses an incompatible version of Starling's protocol".into()
                    }
                    StreamUpgradeError::Io(error) => format!("the connection broke: {error}"),
                    StreamUpgradeError::Apply(never) => never,
                }));
            }
            _ => {}
        }
    }
}

/// The kinds of stream that are offered or asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer(&'static [Kind]);

impl Offer {
    /// Pairs the stream with its kind. The negotiated protocol is always one of those offered.
    fn agreed(self, stream: libp2p::Stream, name: &StreamProtocol) -> (Kind, libp2p::Stream) {
        let kind = self.0.iter().find(|kind| kind.protocol() == *name);
        (kind.copied().unwrap_or(Kind::Link), stream)
    }
}

impl UpgradeInfo for Offer {
    type Info = StreamProtocol;
    type InfoIter = std::iter::Map<std::slice::Iter<'static, Kind>, fn(&Kind) -> StreamProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.iter().map(|kind| kind.protocol())
    }
}

impl InboundUpgrade<libp2p::Stream> for Offer {
    type Output = (Kind, libp2p::Stream);
    type Error = !;
    type Future = Ready<Result<Self::Output, !>>;

    fn upgrade_inbound(self, stream: libp2p::Stream, name: StreamProtocol) -> Self::Future {
        ready(Ok(self.agreed(stream, &name)))
    }
}

impl OutboundUpgrade<libp2p::Stream> for Offer {
    type Output = (Kind, libp2p::Stream);
    type Error = !;
    type Future = Ready<Result<Self::Output, !>>;

    fn upgrade_outbound(self, stream: libp2p::Stream, name: StreamProtocol) -> Self::Future {
        ready(Ok(self.agreed(stream, &name)))
    }
}
