//! A DNS server that resolves service names and forwards all other queries, unmodified, to upstream resolvers.
//! hickory-server is not used, because it would decode and re-encode every response, and limits neither queries nor
//! connections.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use starling_wire::Transport;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::descriptors::Registered;
use crate::names::ZONE;
use crate::namespace::Namespace;
use crate::resolv_conf;

const PORT: u16 = 53;
/// Time to live of a record or a negative response, in seconds.
const TTL: u32 = 5;
/// Maximum size of a UDP query or response in bytes.
const MAX_DATAGRAM: u16 = 4_096;
/// Size of a message header in bytes.
const HEADER: usize = 12;
/// Maximum number of concurrent UDP queries and TCP connections together.
const MAX_OPEN: usize = 256;
/// Idle timeout of a TCP connection.
const IO_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum wait for the upstream servers together. The C library waits five seconds for this server.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(4);
/// Time without a response after which the next upstream server is queried too.
const NEXT_UPSTREAM_DELAY: Duration = Duration::from_secs(1);

/// The result of a local lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Addresses(Vec<Ipv4Addr>),
    /// The name of an address.
    Name(String),
    /// The port and DNS name of each task of a service.
    Tasks(Vec<(u16, String)>),
    /// The name exists, but has no record of the requested type.
    Nothing,
    /// The lookup fails with this code and is not forwarded.
    Refused(ResponseCode),
    /// An upstream server may have the name. Otherwise the response has this code. An upstream NXDOMAIN is not passed
    /// on, because clients may cache it for hours, and a service can get the name at any time.
    Shared(ResponseCode),
}

/// A source of local names.
pub(crate) trait Names: Send + Sync + 'static {
    /// Looks up a name, which is in lower case and has no trailing dot. `None` forwards the query upstream.
    fn look_up(
        &self,
        name: &str,
        kind: RecordType,
        client: IpAddr,
    ) -> impl Future<Output = Option<Lookup>> + Send;

    /// The servers to which other queries are forwarded.
    fn upstream(&self) -> impl Future<Output = Vec<IpAddr>> + Send {
        resolv_conf::of_machine()
    }

    /// Whether a client at this address may send queries.
    fn admits(&self, from: IpAddr) -> bool;
}

/// The sockets of a DNS server.
#[derive(Debug)]
pub(crate) struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
    _registered: Vec<Registered>,
}

impl Sockets {
    /// Binds the DNS port of an address in a namespace.
    pub(crate) fn open(namespace: &Namespace, address: Ipv4Addr) -> io::Result<Self> {
        let at = SocketAddrV4::new(address, PORT);
        let udp = namespace.listen(Transport::Udp, at)?;
        let tcp = namespace.listen(Transport::Tcp, at)?;
        Ok(Self {
            udp: udp.udp()?,
            tcp: tcp.tcp()?,
            _registered: vec![udp, tcp],
        })
    }
}

/// Serves queries until the future is dropped.
pub(crate) async fn serve(sockets: Sockets, names: impl Names) {
    let names = Arc::new(names);
    let permit = Arc::new(Semaphore::new(MAX_OPEN));
    let by_tcp = serve_tcp(sockets.tcp, Arc::clone(&names), Arc::clone(&permit));
    tokio::join!(serve_udp(Arc::new(sockets.udp), names, permit), by_tcp);
}

async fn serve_udp(socket: Arc<UdpSocket>, names: Arc<impl Names>, permit: Arc<Semaphore>) {
    let mut buffer = [0; MAX_DATAGRAM as usize];
    loop {
        // An error here reports an earlier client that did not wait for its response.
        let Ok((size, from)) = socket.recv_from(&mut buffer).await else {
            continue;
        };
        // Queries over the limit are dropped. The client retries.
        let permit = Arc::clone(&permit).try_acquire_owned();
        let Some(permit) = permit.ok().filter(|_| names.admits(from.ip())) else {
            continue;
        };
        let (packet, names, socket) = (
            buffer[..size].to_vec(),
            Arc::clone(&names),
            Arc::clone(&socket),
        );
        starling_spawn::spawn(async move {
            let _permit = permit;
            let answer = respond(&packet, &*names, from.ip(), Transport::Udp).await;
            if let Some(answer) = answer {
                let _ = socket.send_to(&answer, from).await;
            }
        });
    }
}

async fn serve_tcp(listener: TcpListener, names: Arc<impl Names>, permit: Arc<Semaphore>) {
    loop {
        let Ok((mut stream, from)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let permit = Arc::clone(&permit).try_acquire_owned();
        let Some(permit) = permit.ok().filter(|_| names.admits(from.ip())) else {
            continue;
        };
        let names = Arc::clone(&names);
        starling_spawn::spawn(async move {
            let _permit = permit;
            while let Ok(Ok(packet)) = timeout(IO_TIMEOUT, read(&mut stream)).await {
                let answer = respond(&packet, &*names, from.ip(), Transport::Tcp).await;
                let Some(answer) = answer else { break };
                if !matches!(
                    timeout(IO_TIMEOUT, write(&mut stream, &answer)).await,
                    Ok(Ok(()))
                ) {
                    break;
                }
            }
        });
    }
}

async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let size = stream.read_u16().await?;
    let mut message = vec![0; size.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let size = u16::try_from(message.len()).map_err(io::Error::other)?;
    let mut whole = size.to_be_bytes().to_vec();
    whole.extend(message);
    stream.write_all(&whole).await
}

/// The response to a packet, from the local names or from an upstream server.
async fn respond(
    packet: &[u8],
    names: &impl Names,
    client: IpAddr,
    transport: Transport,
) -> Option<Vec<u8>> {
    let forwarded = || async { forward(packet, names.upstream().await, transport).await };
    let Ok(message) = Message::from_vec(packet) else {
        return forwarded().await;
    };
    let failure = || reply(&message, ResponseCode::ServFail).to_vec().ok();
    if message.metadata.message_type != MessageType::Query || message.queries.is_empty() {
        return None;
    }
    let Some(query) = single_query(&message) else {
        return forwarded().await.or_else(failure);
    };
    let name = query.name().to_lowercase().to_ascii();
    let lookup = names.look_up(name.trim_end_matches('.'), query.query_type(), client);
    let Some(lookup) = lookup.await else {
        return forwarded().await.or_else(failure);
    };
    if let Lookup::Shared(_) = lookup
        && let Some(response) = forwarded().await
        && response_code(&response) == ResponseCode::NoError
    {
        return Some(response);
    }
    let response = local_response(&message, query, lookup);
    let bytes = response.to_vec().ok()?;
    let limit = message.max_payload().min(MAX_DATAGRAM);
    if transport == Transport::Udp && bytes.len() > limit.into() {
        return response.truncate().to_vec().ok();
    }
    Some(bytes)
}

fn local_response(message: &Message, query: &Query, lookup: Lookup) -> Message {
    if message.version() > 0 {
        return reply(message, ResponseCode::BADVERS);
    }
    let (code, records) = match lookup {
        Lookup::Addresses(all) => (
            ResponseCode::NoError,
            all.into_iter().map(|it| RData::A(A(it))).collect(),
        ),
        Lookup::Name(name) => {
            let name = Name::from_ascii(format!("{name}."));
            (
                ResponseCode::NoError,
                name.into_iter().map(|it| RData::PTR(PTR(it))).collect(),
            )
        }
        Lookup::Tasks(tasks) => {
            let records = tasks.into_iter().filter_map(|(port, name)| {
                let target = Name::from_ascii(format!("{name}.")).ok()?;
                Some(RData::SRV(SRV::new(0, 1, port, target)))
            });
            (ResponseCode::NoError, records.collect())
        }
        Lookup::Nothing => (ResponseCode::NoError, Vec::new()),
        Lookup::Refused(code) | Lookup::Shared(code) => (code, Vec::new()),
    };
    let mut reply = reply(message, code);
    reply.metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    if records.is_empty() && reply.metadata.authoritative {
        reply.add_authority(start_of_authority(query.name()));
    }
    for record in records {
        reply.add_answer(Record::from_rdata(query.name().clone(), TTL, record));
    }
    reply
}

/// The record that limits how long a negative response is cached (RFC 2308). A name outside [`ZONE`] is its own zone.
fn start_of_authority(name: &Name) -> Record {
    let top = name.trim_to(1).to_lowercase();
    let is_in_zone = top.iter().eq([&ZONE.as_bytes()[1..]]);
    let zone = if is_in_zone { top } else { name.clone() };
    // Only secondary servers use the serial number and the three intervals.
    let data = SOA::new(zone.clone(), Name::root(), 1, 3_600, 600, 86_400, TTL);
    Record::from_rdata(zone, TTL, RData::SOA(data))
}

/// The message's query, if it is a single standard query of class IN.
fn single_query(message: &Message) -> Option<&Query> {
    let [query] = &message.queries[..] else {
        return None;
    };
    let is_standard = message.metadata.op_code == OpCode::Query;
    (is_standard && query.query_class() == DNSClass::IN).then_some(query)
}

/// A response without records.
fn reply(message: &Message, code: ResponseCode) -> Message {
    let mut reply = Message::response(message.metadata.id, message.metadata.op_code);
    reply.metadata.response_code = code;
    reply.metadata.recursion_desired = message.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.add_queries(message.queries.first().cloned());
    if let Some(requested) = &message.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_DATAGRAM);
        edns.set_dnssec_ok(requested.flags().dnssec_ok);
        reply.set_edns(edns);
    }
    reply
}

/// The code in the header of an encoded response.
fn response_code(response: &[u8]) -> ResponseCode {
    let low = response.get(3);
    low.map_or(ResponseCode::FormErr, |byte| {
        ResponseCode::from_low(byte & 0x0f)
    })
}

async fn forward(packet: &[u8], servers: Vec<IpAddr>, transport: Transport) -> Option<Vec<u8>> {
    let mut queries = Vec::new();
    for server in servers {
        queries.push(ask(server, packet, transport));
    }
    first_response(queries, NEXT_UPSTREAM_DELAY).await
}

/// Starts each query when an earlier one has failed or after `delay`, and keeps waiting for the earlier ones. SERVFAIL
/// or REFUSED is returned only if no server has a better response.
async fn first_response(
    queries: Vec<impl Future<Output = io::Result<Vec<u8>>>>,
    delay: Duration,
) -> Option<Vec<u8>> {
    let (mut waiting, mut running) = (queries.into_iter(), FuturesUnordered::new());
    let mut last = None;
    let race = async {
        loop {
            running.extend(waiting.next());
            match timeout(delay, running.next()).await {
                Ok(None) => return,
                Ok(Some(Ok(response))) => {
                    let code = response_code(&response);
                    last = Some(response);
                    if !matches!(code, ResponseCode::ServFail | ResponseCode::Refused) {
                        return;
                    }
                }
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    };
    let _ = timeout(UPSTREAM_TIMEOUT, race).await;
    last
}

async fn ask(resolver: IpAddr, packet: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    if transport == Transport::Tcp {
        let mut stream = TcpStream::connect((resolver, PORT)).await?;
        write(&mut stream, packet).await?;
        return read(&mut stream).await;
    }
    // A new source port for each query makes spoofed responses harder.
    let socket = connect(resolver).await?;
    socket.send(packet).await?;
    let mut buffer = vec![0; MAX_DATAGRAM.into()];
    loop {
        let size = socket.recv(&mut buffer).await?;
        if size >= HEADER && packet.starts_with(&buffer[..2]) {
            buffer.truncate(size);
            return Ok(buffer);
        }
    }
}

/// A UDP socket for queries to a server. Connecting sends nothing.
pub(crate) async fn connect(resolver: IpAddr) -> io::Result<UdpSocket> {
    let any: SocketAddr = match resolver {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect((resolver, PORT)).await?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    struct Two;

    impl Names for Two {
        async fn look_up(&self, name: &str, kind: RecordType, _: IpAddr) -> Option<Lookup> {
            match (name, kind) {
                ("db", RecordType::A) => Some(Lookup::Addresses(vec![Ipv4Addr::new(10, 0, 0, 9)])),
                ("db", RecordType::SRV) => {
                    Some(Lookup::Tasks(vec![(5432, "0.db.internal".into())]))
                }
                ("db", _) => Some(Lookup::Nothing),
                ("big", _) => {
                    let task = |index| (80, format!("{index}.big.internal"));
                    Some(Lookup::Tasks((0..30).map(task).collect()))
                }
                ("nas.internal", _) => Some(Lookup::Shared(ResponseCode::NXDomain)),
                _ => None,
            }
        }

        async fn upstream(&self) -> Vec<IpAddr> {
            Vec::new()
        }

        fn admits(&self, from: IpAddr) -> bool {
            from.is_loopback()
        }
    }

    fn query(name: &str, kind: RecordType) -> Message {
        let mut message = Message::query();
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message
    }

    async fn response(query: &Message, transport: Transport) -> Message {
        let packet = query.to_vec().unwrap();
        let response = respond(&packet, &Two, CLIENT, transport).await.unwrap();
        assert_eq!(response[..2], packet[..2]);
        Message::from_vec(&response).unwrap()
    }

    #[tokio::test]
    async fn local_names_get_records_or_a_start_of_authority() {
        use RecordType::{A, AAAA, SRV};
        use ResponseCode::{NXDomain, NoError, ServFail};
        for (name, kind, code, answer, zone) in [
            ("DB.", A, NoError, "10.0.0.9", ""),
            ("db.", SRV, NoError, "0 1 5432 0.db.internal.", ""),
            ("db.", AAAA, NoError, "", "db."),
            ("nas.Internal.", A, NXDomain, "", "internal."),
            ("example.com.", A, ServFail, "", ""),
        ] {
            let response = response(&query(name, kind), Transport::Udp).await;
            assert_eq!(response.metadata.response_code, code, "{name}");
            let answers = response.answers.iter().map(|it| it.data.to_string());
            assert_eq!(answers.collect::<String>(), answer);
            let zones = response.authorities.iter().map(|it| it.name.to_string());
            assert_eq!(zones.collect::<String>(), zone);
        }
    }

    #[tokio::test]
    async fn a_datagram_is_truncated_to_the_size_that_the_client_accepts() {
        let mut query = query("big.", RecordType::SRV);
        let shape = async |query: &Message, transport| {
            let it = response(query, transport).await;
            (it.metadata.truncation, it.answers.len(), it.edns.is_some())
        };
        assert_eq!(shape(&query, Transport::Udp).await, (true, 0, false));
        assert_eq!(shape(&query, Transport::Tcp).await, (false, 30, false));
        let mut edns = Edns::new();
        query.set_edns(edns.set_max_payload(1_232).clone());
        assert_eq!(shape(&query, Transport::Udp).await, (false, 30, true));
        query.set_edns(edns.set_version(1).clone());
        let code = response(&query, Transport::Udp)
            .await
            .metadata
            .response_code;
        assert_eq!(u16::from(code), u16::from(ResponseCode::BADVERS));
    }

    #[tokio::test]
    async fn a_slow_upstream_is_still_heard_after_the_next_one_was_queried() {
        let header = |code: ResponseCode| vec![0, 0, 0x80, code.low()];
        let (queried, wait) = tokio::sync::oneshot::channel();
        let slow = async {
            wait.await.unwrap();
            Ok(header(ResponseCode::NoError))
        };
        let refusing = async { Ok(header(ResponseCode::Refused)) };
        let silent = async {
            queried.send(()).unwrap();
            std::future::pending().await
        };
        let queries = vec![slow.boxed(), refusing.boxed(), silent.boxed()];
        let response = first_response(queries, Duration::from_millis(1)).await;
        assert_eq!(response, Some(header(ResponseCode::NoError)));
    }

    #[tokio::test]
    async fn malformed_queries_get_no_response() {
        for garbage in [&b""[..], b"x", &[0; 12], &[0xff; 600]] {
            assert_eq!(respond(garbage, &Two, CLIENT, Transport::Udp).await, None);
        }
    }

    #[tokio::test]
    async fn queries_are_served_over_udp_and_tcp() {
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let sockets = loop {
            // Another process may be using the same TCP port.
            let udp = UdpSocket::bind(at).await.unwrap();
            if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()).await {
                break Sockets {
                    udp,
                    tcp,
                    _registered: Vec::new(),
                };
            }
        };
        let at = sockets.udp.local_addr().unwrap();
        let server = tokio::spawn(serve(sockets, Two));
        let packet = query("db.", RecordType::A).to_vec().unwrap();
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        socket.send_to(&packet, at).await.unwrap();
        let mut answer = vec![0; 512];
        let size = timeout(IO_TIMEOUT, socket.recv(&mut answer))
            .await
            .unwrap()
            .unwrap();
        let mut stream = TcpStream::connect(at).await.unwrap();
        write(&mut stream, &packet).await.unwrap();
        assert_eq!(read(&mut stream).await.unwrap(), answer[..size]);
        server.abort();
    }
}
