//! The protocols of receivers: syslog (RFC 5424) over TCP (RFC 6587) or UDP (RFC 5426), and OTLP/HTTP with JSON.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use starling_exec::logs::Stream;
use starling_outbound::HttpError;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::queue::Line;
use crate::traces::text;

/// Maximum time for a batch to reach a syslog server.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The ID of the structured data. RFC 5612 reserves this enterprise number for use without a registration.
const DATA_ID: &str = "starling@32473";
/// The statuses after which OTLP permits a retry.
const RETRIED_STATUSES: [u16; 4] = [429, 502, 503, 504];
/// Maximum size of a collector's response, in bytes.
const MAX_RESPONSE: usize = 1 << 20;
/// Maximum length of its reason for a rejection, in characters.
const MAX_REASON: usize = 200;

/// The lines of a batch that a collector has rejected, although it has accepted the request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) lines: usize,
    pub(super) reason: String,
}

impl Rejection {
    /// Reads `partialSuccess`. In the JSON form of Protocol Buffers, a 64-bit count is a string or a number.
    pub(super) fn of(response: &[u8]) -> Option<Self> {
        let response: Value = serde_json::from_slice(response).ok()?;
        let partial = &response["partialSuccess"];
        let lines = match &partial["rejectedLogRecords"] {
            Value::String(count) => count.parse().ok()?,
            count => usize::try_from(count.as_u64()?).ok()?,
        };
        let reason = partial["errorMessage"]
            .as_str()
            .unwrap_or("no reason given");
        let reason = starling_api::text::plain(&String::from_iter(reason.chars().take(MAX_REASON)));
        (lines > 0).then_some(Self { lines, reason })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// A syslog server's `HOST:PORT`.
    Tcp(String),
    Udp(String),
    /// The URL of a collector's logs.
    Otlp(String),
}

#[derive(Debug, thiserror::Error)]
#[error(
    "expected tcp://HOST:PORT or udp://HOST:PORT for syslog, or the http:// or https:// URL of an OpenTelemetry collector"
)]
pub struct InvalidReceiver;

impl FromStr for Receiver {
    type Err = InvalidReceiver;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, rest) = text.split_once("://").ok_or(InvalidReceiver)?;
        let is_host = |host: &str| {
            let is_name = !host.is_empty()
                && host
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            is_name || rest.parse::<std::net::SocketAddr>().is_ok()
        };
        let is_address = rest.rsplit_once(':').is_some_and(|(host, port)| {
            is_host(host) && port.parse::<u16>().is_ok_and(|it| it > 0)
        });
        match scheme {
            "tcp" if is_address => Ok(Self::Tcp(rest.to_owned())),
            "udp" if is_address => Ok(Self::Udp(rest.to_owned())),
            _ if !rest.is_empty() && starling_api::text::web_address(text).is_ok() => {
                let base = text.trim_end_matches('/').trim_end_matches("/v1/logs");
                Ok(Self::Otlp(format!("{base}/v1/logs")))
            }
            _ => Err(InvalidReceiver),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Syslog(#[from] io::Error),
    #[error(transparent)]
    Otlp(#[from] HttpError),
}

impl SendError {
    /// The least delay before a retry. `None` if the receiver has refused the lines.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Otlp(error @ (HttpError::Status(status) | HttpError::RetryAfter(status, _))) => {
                error
                    .retry_after()
                    .filter(|_| RETRIED_STATUSES.contains(&status.as_u16()))
            }
            // The collector has responded, and may have the lines.
            Self::Otlp(HttpError::Body(_)) => None,
            _ => Some(Duration::ZERO),
        }
    }
}

impl Receiver {
    /// The length at which a line is split, in bytes. By default, rsyslog accepts messages of 8,096.
    pub(super) const fn max_line(&self) -> usize {
        match self {
            Self::Tcp(_) | Self::Udp(_) => 7 << 10,
            Self::Otlp(_) => 64 << 10,
        }
    }

    pub(super) async fn send(
        &self,
        node: &str,
        lines: &[Line],
    ) -> Result<Option<Rejection>, SendError> {
        let messages = lines.iter().map(|line| syslog(node, line));
        let sent = match self {
            Self::Tcp(address) => timeout(TIMEOUT, send_stream(address, messages.collect())).await,
            Self::Udp(address) => {
                timeout(TIMEOUT, send_datagrams(address, messages.collect())).await
            }
            Self::Otlp(url) => {
                let headers = [starling_outbound::JSON];
                let response = starling_outbound::post_and_read(
                    url,
                    &headers,
                    otlp(node, lines),
                    MAX_RESPONSE,
                )
                .await?;
                return Ok(Rejection::of(&response));
            }
        };
        sent.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        Ok(None)
    }
}

/// Syslog has no acknowledgements. Each batch therefore has its own connection, which the server closes once it has read it.
async fn send_stream(address: &str, messages: Vec<String>) -> io::Result<()> {
    let mut stream = starling_lookup::connect(address).await?;
    let framed = String::from_iter(
        messages
            .iter()
            .flat_map(|it| [format!("{} ", it.len()), it.clone()]),
    );
    stream.write_all(framed.as_bytes()).await?;
    stream.shutdown().await?;
    match stream.read(&mut [0]).await? {
        0 => Ok(()),
        _ => Err(io::Error::other(
            "the receiver has responded, so it is no plain syslog server",
        )),
    }
}

async fn send_datagrams(address: &str, messages: Vec<String>) -> io::Result<()> {
    let found = starling_lookup::resolve(address).await?;
    let peer = *found.first().ok_or(io::ErrorKind::NotFound)?;
    let any: IpAddr = if peer.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(peer).await?;
    for message in messages {
        socket.send(message.as_bytes()).await?;
    }
    socket.take_error()?.map_or(Ok(()), Err)
}

const fn name_of(stream: Stream) -> &'static str {
    match stream {
        Stream::Out => "stdout",
        Stream::Err => "stderr",
    }
}

/// A field of the header. Servers build file names from these.
fn field(text: &str, limit: usize) -> String {
    let safe = |c: char| {
        if c.is_ascii_alphanumeric() || "-_.".contains(c) {
            c
        } else {
            '_'
        }
    };
    text.chars().take(limit).map(safe).collect()
}

pub(super) fn syslog(node: &str, line: &Line) -> String {
    let (project, job, task) = (&line.origin.project, &line.origin.job, line.key.0);
    // The facility `user`, with the severity `info` or `err`.
    let priority = if line.stream == Stream::Out { 14 } else { 11 };
    // The format ends with the year 9999.
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(line.at_ms.min(253_402_300_799_000));
    let program = if project.is_empty() {
        job.clone()
    } else {
        format!("{project}-{job}")
    };
    let values = [
        ("project", &**project),
        ("job", job),
        ("node", node),
        ("stream", name_of(line.stream)),
    ];
    let values = values.map(|(key, value)| {
        format!(
            "{key}=\"{}\"",
            value
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace(']', "\\]")
        )
    });
    format!(
        "<{priority}>1 {} {} {} {task} - [{DATA_ID} {}] {}",
        humantime::format_rfc3339_millis(time),
        field(node, 255),
        field(&program, 48),
        values.join(" "),
        line.text
    )
}

pub(super) fn otlp(node: &str, lines: &[Line]) -> String {
    let resources = lines.chunk_by(|a, b| a.key == b.key).map(|lines| {
        let (origin, task) = (&lines[0].origin, lines[0].key.0.to_string());
        let names = [("service.namespace", &*origin.project), ("service.name", &origin.job), ("service.instance.id", &task), ("host.name", node)];
        let attributes = names.iter().filter(|it| !it.1.is_empty()).map(|it| text(it.0, it.1));
        let records = lines.iter().map(|line| json!({
            "timeUnixNano": line.at_ms.saturating_mul(1_000_000).to_string(),
            "body": { "stringValue": line.text },
            "attributes": [text("log.iostream", name_of(line.stream))],
        }));
        json!({
            "resource": { "attributes": Vec::from_iter(attributes) },
            "scopeLogs": [{ "scope": { "name": "starling" }, "logRecords": Vec::from_iter(records) }],
        })
    });
    json!({ "resourceLogs": Vec::from_iter(resources) }).to_string()
}
