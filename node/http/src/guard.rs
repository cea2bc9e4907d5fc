//! Admission of requests: origin checks, authentication, the route's role, and the audit record.
//!
//! * `Host` must be `localhost`, a loopback address, the connection's local address or a name of the node. After DNS
//!   rebinding, a page still sends its own host name.
//! * `Origin`, which browsers send with every request that can change state, must be the daemon's own.
//! * Over TCP, a request needs a client certificate or `Authorization: Bearer`. The static files of the web UI are
//!   exempt: browsers do not send the header for them, and they contain no data.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::{FromRequestParts as _, MatchedPath, Request, State};
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use starling_api::authority::{Proof, TICKET_HEADER};
use starling_api::{ApiError, AuditRecord, Credential, CredentialKind, codes};

use crate::access::routes::{self, Access, Audited};
use crate::access::{Caller, Identity, Permitted, authorize};
pub(crate) use crate::connection::Via;
use crate::connection::{Peer, Transport};
use crate::extract::Segment;
use crate::reply::{Refusal, RefusalCode};
use crate::sessions::{self, Issuer};
use crate::state::App;
use crate::{page, router};

/// Maximum time until a response or stream starts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The name of a client that has the node's own token.
const NODE_TOKEN_USER: &str = "token:api";

/// The node's own bearer token. Until it is set, all requests that need it are rejected.
#[derive(Clone, Default)]
pub(crate) struct Secret(pub(crate) Arc<OnceLock<Arc<str>>>);

impl Secret {
    pub(crate) fn issuer(&self) -> Option<Issuer> {
        Some(Issuer::Node(sessions::hash(self.0.get()?.as_bytes())))
    }
}

/// Middleware that checks access, applies the request timeout and records changes.
pub(crate) async fn check(State(app): State<App>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let template = parts.extensions.get::<MatchedPath>();
    let route = template.and_then(|template| routes::find(&parts.method, template.as_str()));
    let segment = Segment::from_request_parts(&mut parts, &()).await;
    let mut entry = Entry {
        app: &app,
        audited: route.map_or(Audited::Read, |(_, audited)| audited),
        from: None,
        caller: None,
        object: segment.map(|segment| segment.0).unwrap_or_default(),
        result: "interrupted".to_owned(),
    };
    let request = Request::from_parts(parts, body);
    let served = serve(&mut entry, route.map(|(access, _)| access), request, next);
    let served = tokio::time::timeout(REQUEST_TIMEOUT, served).await;
    let served = served.unwrap_or_else(|_| {
        let text = format!("the request timed out after {}s", REQUEST_TIMEOUT.as_secs());
        Err(ApiError::new(codes::TIMEOUT, text))
    });
    let response = served.unwrap_or_else(|error| Refusal(error).into_response());
    let is_stream = text(response.headers(), header::CONTENT_TYPE) == Some("text/event-stream");
    entry.result = match response.extensions().get::<RefusalCode>() {
        Some(code) => code.0.clone(),
        None if is_stream => "started".to_owned(),
        None => "ok".to_owned(),
    };
    response
}

async fn serve(
    entry: &mut Entry<'_>,
    access: Option<Access>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let app = entry.app;
    let peer = request.extensions().get::<Arc<Peer>>().cloned();
    let peer = peer.ok_or_else(|| ApiError::internal("the request has no connection"))?;
    entry.from = peer.address();
    check_origin(&peer.transport, request.headers(), &app.host_names)?;
    let is_page =
        page::is_part(request.uri().path()) || crate::manual::is_part(request.uri().path());
    if is_page && request.method().is_safe() {
        return Ok(next.run(request).await);
    }
    let identity = authenticate(app, &peer.transport, request.headers())?;
    // A one-time line or a link ends while its own request is in progress.
    let is_lasting = identity.user.kind != CredentialKind::Invite && !identity.is_link();
    let session = identity.session.clone().filter(|_| is_lasting);
    peer.depend_on(identity.proof.filter(|_| is_lasting), session);
    entry.from = identity.from;
    let is_on_admin_node = app.authority.as_ref().is_none_or(|it| it.is_admin_node());
    let caller = entry.caller.insert(Caller::new(identity, is_on_admin_node));
    let Some(access) = access else {
        return Err(match request.extensions().get::<MatchedPath>() {
            None => router::not_found(request.uri()),
            Some(template) if is_page || routes::is_declared(template.as_str()) => {
                router::not_allowed(request.method(), request.uri())
            }
            Some(_) => ApiError::internal("the route declares no role"),
        });
    };
    let Permitted { id, hosts: _hosts } = authorize(app, caller, access, &entry.object).await?;
    if let Some(id) = id {
        request.extensions_mut().insert(Segment(id));
    }
    request.extensions_mut().insert(caller.clone());
    Ok(next.run(request).await)
}

/// The audit record of a request. It is written when dropped, so a client cannot avoid it by disconnecting.
struct Entry<'a> {
    app: &'a App,
    audited: Audited,
    from: Option<IpAddr>,
    caller: Option<Caller>,
    object: String,
    result: String,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let is_refused = [codes::FORBIDDEN, codes::UNAUTHORIZED].contains(&self.result.as_str());
        let action = match self.audited {
            Audited::Change(action) => action,
            Audited::Routine(action) if is_refused => action,
            Audited::Preview(action) if self.result != "ok" => action,
            Audited::Routine(_) | Audited::Preview(_) | Audited::Read => return,
        };
        let caller = self.caller.as_ref();
        let object = match self.audited {
            // The parameter is a content hash or a session ID, which grants access.
            Audited::Routine(_) => String::new(),
            _ => caller
                .and_then(Caller::object)
                .unwrap_or_else(|| self.object.clone()),
        };
        let user = caller.map_or("-", Caller::name);
        let mut record = AuditRecord::new(user, action, &object, &self.result);
        record.from = self.from.map(|address| address.to_string());
        if let Some(authority) = &self.app.authority {
            authority.record(record);
        }
    }
}

fn check_origin(
    transport: &Transport,
    headers: &HeaderMap,
    names: &[String],
) -> Result<(), ApiError> {
    let (local, schemes): (_, &[&str]) = match *transport {
        Transport::Unix { .. } => (None, &["http://"]),
        Transport::Tcp {
            local,
            is_tls: true,
            ..
        } => (Some(local), &["https://"]),
        // A proxy may have terminated TLS.
        Transport::Tcp { local, .. } => (Some(local), &["http://", "https://"]),
    };
    let host = text(headers, header::HOST).filter(|host| host_is_ours(host, local, names));
    let Some(host) = host else {
        return Err(ApiError::new(
            codes::FORBIDDEN,
            "the Host header is neither localhost nor the daemon's address",
        )
        .with_remedy(
            "use localhost, the daemon's IP address, the node's name, or a name given to --advertise",
        ));
    };
    let is_ours = |origin: &str| {
        let scheme = origin.strip_suffix(host);
        scheme.is_some_and(|scheme| schemes.contains(&scheme))
    };
    let mut origins = headers.get_all(header::ORIGIN).iter();
    match origins.all(|origin| origin.to_str().is_ok_and(is_ours)) {
        true => Ok(()),
        false => Err(ApiError::new(
            codes::FORBIDDEN,
            "cross-origin requests are not allowed",
        )),
    }
}

fn authenticate(
    app: &App,
    transport: &Transport,
    headers: &HeaderMap,
) -> Result<Identity, ApiError> {
    let (proof, from) = match *transport {
        Transport::Unix { ref user } => {
            let Some(ticket) = headers.get(TICKET_HEADER) else {
                return Ok(Identity::of_node(user, None));
            };
            let identity = app.deployments.identity(ticket.as_bytes());
            match identity.ok_or_else(|| ApiError::new(codes::UNAUTHORIZED, "invalid ticket"))? {
                Identity {
                    proof: Some(proof),
                    from,
                    ..
                } => (proof, from),
                identity => return Ok(identity),
            }
        }
        Transport::Tcp {
            from,
            key: Some(key),
            ..
        } => (Proof::Key(key), Some(from)),
        Transport::Tcp { from, is_tls, .. } => {
            let is_private = is_tls || from.is_loopback();
            if let Some(token) = bearer_token(headers).filter(|it| it.starts_with(sessions::PREFIX))
            {
                return resume(app, token, from, is_private);
            }
            match bearer(headers, &app.secret, is_private)? {
                Some(proof) => (proof, Some(from)),
                None => return Ok(Identity::of_node(NODE_TOKEN_USER, Some(from))),
            }
        }
    };
    identify(app, proof.into(), from).ok_or_else(|| {
        let text = "the credential is unknown, was revoked or has expired, or it is a one-time line that was used";
        ApiError::new(codes::UNAUTHORIZED, text)
            .with_remedy("ask an admin for a new one from `starling user add`")
    })
}

/// The user of a credential, while that is valid.
pub(crate) fn identify(app: &App, issuer: Issuer, from: Option<IpAddr>) -> Option<Identity> {
    let proof = match issuer {
        Issuer::Node(_) => {
            let is_current = app.secret.issuer() == Some(issuer);
            return is_current.then(|| Identity::of_node(NODE_TOKEN_USER, from));
        }
        Issuer::Key(key) => Proof::Key(key),
        Issuer::Token(hash) => Proof::TokenHash(hash),
    };
    let user = app.authority.as_ref()?.authenticate(&proof)?;
    Some(Identity {
        user,
        proof: Some(proof),
        from,
        session: None,
    })
}

/// Authenticates the token of a session or link. It is accepted wherever its credential is.
fn resume(app: &App, token: &str, from: IpAddr, is_private: bool) -> Result<Identity, ApiError> {
    let identity = app.sessions.find(token).and_then(|session| {
        let identity = identify(app, session.issuer, Some(from))?;
        Some(Identity {
            session: Some(session),
            ..identity
        })
    });
    let identity = identity.filter(|it| is_private || it.proof.is_none());
    identity.ok_or_else(|| {
        ApiError::new(
            codes::UNAUTHORIZED,
            "the session has ended, or the link was used or has expired",
        )
        .with_remedy("sign in again, or run `starling open`")
    })
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = text(headers, header::AUTHORIZATION)?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Reads the bearer token. `None` is the node's own token.
fn bearer(
    headers: &HeaderMap,
    secret: &Secret,
    is_private: bool,
) -> Result<Option<Proof>, ApiError> {
    let given = bearer_token(headers);
    if let (Some(given), Some(token)) = (given, secret.0.get())
        && same(given.as_bytes(), token.as_bytes())
    {
        return Ok(None);
    }
    let credential = given.and_then(|given| given.parse::<Credential>().ok());
    match credential.filter(|it| it.kind() == CredentialKind::Token) {
        Some(token) if is_private => Ok(Some(Proof::TokenHash(sessions::hash(token.secret())))),
        Some(_) => Err(ApiError::new(
            codes::UNAUTHORIZED,
            "a user's token is not accepted over plain HTTP",
        )
        .with_remedy("use https://, and replace the token, which was sent unencrypted")),
        None => {
            let problem = given.map_or("missing bearer token", |_| "invalid bearer token");
            Err(ApiError::new(codes::UNAUTHORIZED, problem).with_remedy(
                "use a token from `starling user add --token`, or the file api.token in the daemon's data directory; \
                 pass it in STARLING_API_TOKEN or as `Authorization: Bearer TOKEN`",
            ))
        }
    }
}

fn text(headers: &HeaderMap, name: header::HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

fn host_is_ours(host: &str, local: Option<SocketAddr>, names: &[String]) -> bool {
    let (name, port) = split_port(host);
    if port.is_some_and(|port| port.parse::<u16>().is_err()) {
        return false;
    }
    let name = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'))
        .unwrap_or(name);
    let mut known = names.iter().map(String::as_str).chain(["localhost"]);
    known.any(|known| known.eq_ignore_ascii_case(name))
        || name.parse::<IpAddr>().is_ok_and(|ip| {
            ip.is_loopback()
                || local.is_some_and(|local| local.ip().to_canonical() == ip.to_canonical())
        })
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !name.contains(':') || name.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    }
}

/// Compares in constant time for a given length.
fn same(a: &[u8], b: &[u8]) -> bool {
    let differs = a.iter().zip(b).fold(0, |acc, (x, y)| acc | (x ^ y));
    a.len() == b.len() && std::hint::black_box(differs) == 0
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use axum::http::HeaderName;
    use header::{AUTHORIZATION, HOST, ORIGIN};

    use super::*;

    fn map(headers: &[(HeaderName, &str)]) -> HeaderMap {
        let parsed = |(name, value): &(HeaderName, &str)| (name.clone(), value.parse().unwrap());
        headers.iter().map(parsed).collect()
    }

    #[test]
    fn hosts() {
        let tcp = Some("192.168.1.5:7700".parse().unwrap());
        let names = ["attic.example.org".to_owned(), "2001:db8::7".to_owned()];
        for host in [
            "localhost",
            "LOCALHOST:80",
            "127.0.0.1:7700",
            "127.9.9.9",
            "[::1]:7700",
            "[::1]",
            "192.168.1.5:7700",
            "192.168.1.5:8080",
            "Attic.example.org:7700",
            "[2001:db8::7]:7700",
        ] {
            assert!(host_is_ours(host, tcp, &names), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:7700",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "attic.example.org.evil.example",
            "192.168.1.6:7700",
            "localhost:x",
            "[::2]:1",
        ] {
            assert!(!host_is_ours(host, tcp, &names), "{host}");
        }
        assert!(!host_is_ours("192.168.1.5", None, &names));
    }

    #[test]
    fn foreign_hosts_and_origins_are_rejected() {
        let unix = Transport::Unix {
            user: String::new(),
        };
        let local: SocketAddr = "127.0.0.1:7700".parse().unwrap();
        let tcp = |is_tls| Transport::Tcp {
            local,
            from: local.ip(),
            is_tls,
            key: None,
        };
        let passes = |transport: &Transport, headers: &[(HeaderName, &str)]| {
            check_origin(transport, &map(headers), &[]).is_ok()
        };
        assert!(passes(&unix, &[(HOST, "localhost")]));
        assert!(!passes(&unix, &[]) && !passes(&unix, &[(HOST, "evil.example")]));
        for (origin, expected) in [
            ("http://localhost:7700", [true, true, false]),
            ("https://localhost:7700", [false, true, true]),
            ("null", [false; 3]),
            ("http://localhost", [false; 3]),
            ("https://evil.localhost:7700", [false; 3]),
            ("http://evil.example", [false; 3]),
        ] {
            let headers = [(HOST, "localhost:7700"), (ORIGIN, origin)];
            let found = [&unix, &tcp(false), &tcp(true)].map(|via| passes(via, &headers));
            assert_eq!(found, expected, "{origin}");
        }
    }

    #[test]
    fn only_the_nodes_token_is_accepted_over_plain_http_off_loopback() {
        let secret = Secret::default();
        secret.0.set("right".into()).unwrap();
        let read = |value: &str, is_private| {
            let read = bearer(&map(&[(AUTHORIZATION, value)]), &secret, is_private);
            read.map(|proof| proof.is_some())
                .map_err(|error| error.code)
        };
        let refused = Err(codes::UNAUTHORIZED.to_owned());
        assert_eq!(read("Bearer right", false), Ok(false));
        assert_eq!(read("bearer right", true), Ok(false));
        for value in [
            "Bearer wrong",
            "Bearer righ",
            "Bearer right2",
            "right",
            "Basic right",
            "Bearer ",
        ] {
            assert_eq!(read(value, true), refused, "{value}");
        }
        let new = |kind| {
            format!(
                "Bearer {}",
                Credential::generate(kind, &[]).unwrap().reveal()
            )
        };
        assert_eq!(read(&new(CredentialKind::Token), true), Ok(true));
        assert_eq!(read(&new(CredentialKind::Token), false), refused);
        assert_eq!(read(&new(CredentialKind::Key), true), refused);
        assert!(bearer(&HeaderMap::new(), &secret, true).is_err());
    }
}
