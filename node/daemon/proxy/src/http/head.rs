//! Rewrites the headers of forwarded requests and responses.

use std::net::{IpAddr, SocketAddr};

use hyper::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::{request, uri};
use hyper::{Response, StatusCode, Uri, Version};
use starling_peer::caller::Caller;
use starling_wire::route::IpRange;

/// Hop-by-hop headers, in addition to those that `Connection` lists.
static HOP_BY_HOP: [HeaderName; 8] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];
/// The prefix of headers that only proxies may set.
pub(crate) const FORWARDED_BY: &str = "x-forwarded-";
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The peer of a connection, which may be a proxy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientInfo {
    pub(crate) caller: Caller,
    pub(crate) is_secure: bool,
}

/// The client of a request, as seen by the first trusted proxy or else by the ingress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    /// `None` if a trusted proxy has sent an invalid address.
    pub(crate) address: Option<IpAddr>,
    pub(crate) is_secure: bool,
}

/// A normalized host name: lower case, without a port.
pub(crate) fn plain_host(text: &str) -> Option<String> {
    let authority: uri::Authority = text.parse().ok()?;
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    (!host.is_empty() && !text.contains('@')).then_some(host)
}

/// The request's host, unmodified. The authority of the URI takes precedence over the `Host` header, which must be
/// unique.
pub(crate) fn host(request: &request::Parts) -> Option<String> {
    if let Some(authority) = request.uri.authority() {
        return Some(authority.to_string());
    }
    let mut hosts = request.headers.get_all(HOST).iter();
    let host = hosts.next().filter(|_| hosts.next().is_none())?;
    host.to_str().ok().map(str::to_owned)
}

/// Whether the headers request or confirm a protocol upgrade.
pub(crate) fn upgrades(headers: &HeaderMap) -> bool {
    let mut words = headers.get_all(CONNECTION).iter().flat_map(words);
    headers.contains_key(UPGRADE) && words.any(|word| word.eq_ignore_ascii_case("upgrade"))
}

fn words(value: &HeaderValue) -> impl Iterator<Item = &str> {
    let text = value.to_str().unwrap_or_default();
    text.split(',').map(str::trim)
}

/// Removes the hop-by-hop headers, except those needed for a protocol upgrade.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // After an upgrade to HTTP/2, a client could request any path of the task.
    let is_http = |word: &str| {
        let word = word.to_ascii_lowercase();
        word.starts_with("h2") || word.starts_with("http/")
    };
    let upgrade = headers.get(UPGRADE).filter(|_| upgrades(headers));
    let upgrade = upgrade.filter(|it| it.to_str().is_ok() && !words(it).any(is_http));
    let upgrade = upgrade.cloned();
    let named = headers.get_all(CONNECTION).iter().flat_map(words);
    // Most messages name this one, which is among the fixed ones anyway. Parsing it would allocate.
    let named = named.filter(|name| *name != "keep-alive");
    let named = named.filter_map(|name| name.parse::<HeaderName>().ok());
    // Removing `Host` or `Content-Length` would let a client make the task misread the request.
    let named = named.filter(|name| *name != HOST && *name != "content-length");
    // Comparing the few names of a message is faster than hashing each of these.
    let fixed = headers.keys().filter(|it| HOP_BY_HOP.contains(it));
    for name in Vec::from_iter(named.chain(fixed.cloned())) {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

/// Removes the headers that `is_removed` selects. It receives their names with `-` for `_`, because CGI and WSGI servers
/// do not distinguish the two.
fn remove_if(headers: &mut HeaderMap, is_removed: impl Fn(&HeaderName, &str) -> bool) {
    let names = headers.keys();
    let names = names.filter(|name| match name.as_str() {
        text if text.contains('_') => is_removed(name, &text.replace('_', "-")),
        text => is_removed(name, text),
    });
    for name in names.cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Removes a header in all its spellings.
pub(crate) fn remove(headers: &mut HeaderMap, name: &str) {
    let name = name.replace('_', "-");
    remove_if(headers, |_, other| other.eq_ignore_ascii_case(&name));
}

/// Replaces a header. An empty value removes it.
pub(crate) fn set(headers: &mut HeaderMap, name: &str, value: &str) {
    remove(headers, name);
    if let Ok(name) = HeaderName::try_from(name) {
        replace(headers, name, value);
    }
}

/// Like [`set`], for a header that has no other spelling in `headers`.
fn replace(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    match HeaderValue::try_from(value) {
        Ok(value) if !value.is_empty() => headers.insert(name, value),
        _ => headers.remove(name),
    };
}

/// Replaces a request's URI with this path and the request's query.
pub(crate) fn set_path(request: &mut request::Parts, path: &str) -> Result<(), StatusCode> {
    if request.uri.authority().is_none() && request.uri.path() == path {
        return Ok(());
    }
    let target = match request.uri.query() {
        Some(query) => uri::PathAndQuery::try_from(format!("{path}?{query}")),
        None => uri::PathAndQuery::try_from(path),
    };
    request.uri = Uri::from(target.map_err(|_| StatusCode::BAD_REQUEST)?);
    Ok(())
}

/// Rewrites a request's headers for a task. Forwarding headers are replaced unless they come from a trusted proxy, so
/// that clients cannot forge them.
pub(crate) fn for_task(
    request: &mut request::Parts,
    host: &str,
    client: ClientInfo,
    trusted_proxies: &[IpRange],
) -> Origin {
    let headers = &mut request.headers;
    let accepts_trailers = {
        let mut codings = headers.get_all(TE).iter().flat_map(words);
        codings.any(|word| word.eq_ignore_ascii_case("trailers"))
    };
    remove_hop_by_hop(headers);
    // Trailers of a request would bypass the rules for headers.
    headers.remove(TRAILER);
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if request.version == Version::HTTP_2 {
        join_cookies(headers);
    }
    let origin = set_forwarding_headers(headers, host, client, trusted_proxies);
    if !headers.get_all(HOST).iter().eq([host]) {
        replace(headers, HOST, host);
    }
    request.version = Version::HTTP_11;
    origin
}

/// HTTP/2 clients send a header for each cookie, but HTTP/1.1 permits only one (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
    let cookies: Vec<&[u8]> = cookies.collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

fn set_forwarding_headers(
    headers: &mut HeaderMap,
    host: &str,
    client: ClientInfo,
    trusted_proxies: &[IpRange],
) -> Origin {
    let is_trusted = |address| trusted_proxies.iter().any(|range| range.contains(address));
    let peer = client.caller.from.ip().to_canonical();
    let is_proxy = is_trusted(peer);
    remove_if(headers, |sent, name| {
        let is_reserved =
            name.starts_with(FORWARDED_BY) || ["forwarded", "x-real-ip"].contains(&name);
        is_reserved && !(is_proxy && sent == name)
    });
    // Each proxy appends its peer, so the entries before the last untrusted one may be forged.
    let (mut address, mut hops) = (Some(peer), peer.to_string());
    if is_proxy {
        let mut earlier = Vec::from_iter(headers.get_all(FORWARDED_FOR).iter().flat_map(words));
        for hop in earlier.iter().rev() {
            let with_port = || hop.parse::<SocketAddr>().ok().map(|it| it.ip());
            address = hop.parse().ok().or_else(with_port);
            if !address.is_some_and(is_trusted) {
                break;
            }
        }
        earlier.push(&hops);
        hops = earlier.join(", ");
    }
    replace(headers, FORWARDED_FOR, &hops);
    let scheme = headers
        .get_all(FORWARDED_PROTO)
        .iter()
        .flat_map(words)
        .last();
    let is_https = |scheme: &str| ["https", "wss"].contains(&&*scheme.to_ascii_lowercase());
    let is_secure = scheme.map_or(client.is_secure, is_https);
    let scheme = HeaderValue::from_static(if is_secure { "https" } else { "http" });
    headers.insert(FORWARDED_PROTO, scheme);
    if !headers.contains_key(FORWARDED_HOST) {
        replace(headers, FORWARDED_HOST, host);
    }
    if !headers.contains_key(FORWARDED_PORT) {
        let port = host
            .rsplit_once(':')
            .and_then(|it| it.1.parse::<u16>().ok());
        headers.insert(
            FORWARDED_PORT,
            port.unwrap_or(if is_secure { 443 } else { 80 }).into(),
        );
    }
    match address {
        _ if !is_proxy => replace(headers, REAL_IP, &hops),
        Some(address) if !headers.contains_key(REAL_IP) => {
            replace(headers, REAL_IP, &address.to_string())
        }
        _ => {}
    }
    Origin { address, is_secure }
}

/// Rewrites the head of a task's response.
pub(crate) fn for_client<B>(response: &mut Response<B>) {
    // The encoding decides the length (RFC 9112, 6.3).
    if response.headers().contains_key(TRANSFER_ENCODING) {
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    remove_hop_by_hop(response.headers_mut());
    // With the task's HTTP/1.0, a truncated body would look complete.
    *response.version_mut() = Version::HTTP_11;
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use hyper::Request;

    use super::*;

    fn parts(uri: &str, headers: &[(&str, &str)]) -> request::Parts {
        let request = headers
            .iter()
            .fold(Request::get(uri), |request, (name, value)| {
                request.header(*name, *value)
            });
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn forwarding_headers_from_the_client_are_replaced() {
        let mut request = parts(
            "http://App.example.com:8080/x?y",
            &[
                ("host", "other"),
                ("x-forwarded-for", "10.9.9.9"),
                ("x-forwarded-user", "root"),
                ("x_forwarded_for", "10.9.9.9"),
                ("x-real-ip", "10.9.9.9"),
                ("forwarded", "for=10.9.9.9"),
                ("connection", "x-secret, keep-alive, content-length"),
                ("content-length", "3"),
                ("x-secret", "1"),
                ("te", "gzip"),
                ("cookie", "a"),
            ],
        );
        let host = host(&request).unwrap();
        assert_eq!(plain_host(&host).unwrap(), "app.example.com");
        let client = ClientInfo {
            caller: Caller {
                from: "[::ffff:192.0.2.1]:4000".parse().unwrap(),
                to: "[::]:443".parse().unwrap(),
            },
            is_secure: true,
        };
        for_task(&mut request, &host, client, &[]);
        set_path(&mut request, "/x").unwrap();
        assert_eq!(request.uri, "/x?y");
        let mut lines: Vec<String> = request
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        lines.sort();
        let expected = [
            "content-length: 3",
            "cookie: a",
            "host: App.example.com:8080",
            "x-forwarded-for: 192.0.2.1",
            "x-forwarded-host: App.example.com:8080",
            "x-forwarded-port: 8080",
            "x-forwarded-proto: https",
            "x-real-ip: 192.0.2.1",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn trusted_proxies_name_the_client() {
        let from = "10.0.0.1:4000".parse().unwrap();
        let client = ClientInfo {
            caller: Caller { from, to: from },
            is_secure: false,
        };
        for (hops, expected) in [
            ("192.0.2.9, 192.0.2.1, 10.0.0.2", "192.0.2.1"),
            ("[fd00::1]:80", "fd00::1"),
            ("10.0.0.3", "10.0.0.3"),
            ("192.0.2.9, unknown", ""),
        ] {
            let headers = [
                ("x-forwarded-for", hops),
                ("x-forwarded-proto", "https"),
                ("x-forwarded-user", "me"),
                ("x_forwarded_user", "root"),
            ];
            let mut request = parts("/", &headers);
            let origin = for_task(
                &mut request,
                "a.b",
                client,
                &["10.0.0.0/8".parse().unwrap()],
            );
            assert_eq!(
                (origin.address, origin.is_secure),
                (expected.parse().ok(), true)
            );
            let headers = request.headers;
            assert_eq!(headers[FORWARDED_FOR], format!("{hops}, 10.0.0.1"));
            assert!(
                headers["x-forwarded-user"] == "me" && !headers.contains_key("x_forwarded_user")
            );
        }
    }

    #[test]
    fn an_upgrade_is_forwarded_only_with_both_headers() {
        let mut request = parts(
            "/",
            &[("connection", "Upgrade, x"), ("upgrade", "websocket")],
        );
        remove_hop_by_hop(&mut request.headers);
        assert!(upgrades(&request.headers) && request.headers[UPGRADE] == "websocket");
        let to_http2 = [("connection", "upgrade"), ("upgrade", "x, H2C")];
        for headers in [&[("upgrade", "websocket")][..], &to_http2] {
            let mut request = parts("/", headers);
            remove_hop_by_hop(&mut request.headers);
            assert!(request.headers.is_empty());
        }
    }

    #[test]
    fn invalid_hosts_are_rejected() {
        assert_eq!(plain_host("A.b.:80").as_deref(), Some("a.b"));
        for text in ["", "a@b", ":80", "a b", "a/b"] {
            assert_eq!(plain_host(text), None, "{text}");
        }
        assert_eq!(host(&parts("/", &[("host", "a"), ("host", "b")])), None);
    }
}
