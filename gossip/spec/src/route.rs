//! Published names with options: access control, rewriting and the protocol to the task.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::SpecError;
use crate::job::JobSpec;
use crate::publish::Publish;

/// The key in a job file.
const FIELD: &str = "routes";
/// The host of a route that matches every host name.
pub const ANY_HOST: &str = "*";
/// Maximum number of routes of a job, and of entries in each list of a route.
const MAX_ENTRIES: usize = 64;
/// Maximum length of a URL, a header or an htpasswd entry, in bytes.
const MAX_TEXT: usize = 2_048;
/// Maximum bcrypt cost. One verification at this cost takes about a second.
const MAX_BCRYPT_COST: u8 = 14;
/// Headers that determine how a message is framed, which a route must not set or copy.
const FRAMING_HEADERS: [&str; 4] = [
    "connection",
    "content-length",
    "transfer-encoding",
    "upgrade",
];

/// A published name with options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// The host may be `*.DOMAIN` or [`ANY_HOST`]. The path may end in a slash unless it is matched as a prefix.
    pub name: Publish,
    /// How the path is compared.
    #[serde(skip_serializing_if = "is_default")]
    pub path_match: PathMatch,
    /// The handling of matching requests.
    #[serde(skip_serializing_if = "is_default")]
    pub options: RouteOptions,
}

/// How the path of a route is compared with that of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    /// Only the path itself.
    Exact,
    /// `/api` also matches `/apis`.
    StartsWith,
    /// The path and everything below it.
    #[default]
    #[serde(other)]
    Prefix,
}

/// The protocol between the ingress and a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 over TLS. The task's certificate is not verified.
    Https,
    /// HTTP/1.1.
    #[default]
    #[serde(other)]
    Http,
}

/// The handling of the requests that match a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteOptions {
    /// Redirects plain HTTP requests, even if this node has no certificate for the name.
    #[serde(skip_serializing_if = "is_default")]
    pub https_only: bool,
    /// The permitted client addresses. Empty permits all.
    #[serde(skip_serializing_if = "is_default")]
    pub allow: Vec<IpRange>,
    /// Requires a password.
    #[serde(skip_serializing_if = "is_default")]
    pub basic_auth: Option<BasicAuth>,
    /// Requires the approval of another server.
    #[serde(skip_serializing_if = "is_default")]
    pub forward_auth: Option<ForwardAuth>,
    /// The first of these prefixes that a path starts with is removed.
    #[serde(skip_serializing_if = "is_default")]
    pub strip_prefix: Vec<String>,
    /// Headers to set. An empty value removes the header.
    #[serde(skip_serializing_if = "is_default")]
    pub request_headers: BTreeMap<String, String>,
    /// The same for responses.
    #[serde(skip_serializing_if = "is_default")]
    pub response_headers: BTreeMap<String, String>,
    /// The protocol to the task.
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: Protocol,
}

/// HTTP basic authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BasicAuth {
    /// Entries of an htpasswd file: `USER:HASH`.
    pub users: Vec<String>,
    /// The realm of the password prompt.
    pub realm: Option<String>,
    /// The request header that passes the user's name to the task.
    pub user_header: Option<String>,
    /// Removes `Authorization` from the request.
    pub remove_header: bool,
}

/// Authorization of each request by another server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForwardAuth {
    /// The URL that receives a GET request for each request.
    pub url: String,
    /// The request headers that the server receives. Empty sends all.
    pub request_headers: Vec<String>,
    /// The headers of the server's response that replace those of the request.
    pub response_headers: Vec<String>,
}

/// An IP address, or a network in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpRange {
    address: IpAddr,
    prefix: u8,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

const fn address_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl IpRange {
    /// Whether the range contains an address. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let difference = match (self.address, address.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => u128::from(a.to_bits() ^ b.to_bits()) << 96,
            (IpAddr::V6(a), IpAddr::V6(b)) => a.to_bits() ^ b.to_bits(),
            _ => return false,
        };
        difference.leading_zeros() >= u32::from(self.prefix)
    }
}

impl FromStr for IpRange {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let parse = || {
            let mut parts = text.trim().splitn(2, '/');
            let address = parts.next()?.parse().ok()?;
            let bits = address_bits(address);
            let prefix = parts.next().map_or(Ok(bits), str::parse).ok()?;
            (prefix <= bits).then_some(Self { address, prefix })
        };
        parse().ok_or_else(|| {
            let problem = format!("`{text:.60}` is not an IP address or network");
            error("allow", problem, "write, for example, 192.168.0.0/16")
        })
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix == address_bits(self.address) {
            true => self.address.fmt(f),
            false => write!(f, "{}/{}", self.address, self.prefix),
        }
    }
}

fn error(key: &str, problem: impl Into<String>, remedy: &str) -> SpecError {
    SpecError::new(&format!("{FIELD}.{key}"), problem, remedy)
}

impl From<Publish> for Route {
    fn from(name: Publish) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }
}

impl Route {
    /// Creates a route without options from `HOST[/PATH][=PORT]`.
    pub fn parse(text: &str, path_match: PathMatch) -> Result<Self, SpecError> {
        let mut name = Publish::split(text).map_err(in_route)?;
        match path_match {
            PathMatch::Exact if name.path.is_empty() => name.path.push('/'),
            PathMatch::Exact | PathMatch::StartsWith => {}
            PathMatch::Prefix => name.path = name.path.trim_end_matches('/').to_owned(),
        }
        let route = Self {
            path_match,
            ..name.into()
        };
        route.check_name()?;
        Ok(route)
    }

    /// Whether the host is a pattern instead of one name.
    pub fn is_wildcard(&self) -> bool {
        self.name.host.starts_with('*')
    }

    /// Whether requests for this host name match. `*.DOMAIN` stands for exactly one label, as in Kubernetes.
    pub fn covers_host(&self, host: &str) -> bool {
        match self.name.host.strip_prefix("*.") {
            Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
            None => self.name.host == host || self.name.host == ANY_HOST,
        }
    }

    /// Whether requests for this normalized path match.
    pub fn covers(&self, path: &str) -> bool {
        match self.path_match {
            PathMatch::Exact => path == self.name.path,
            PathMatch::StartsWith => path.starts_with(&self.name.path),
            PathMatch::Prefix => self.name.covers(path),
        }
    }

    /// Of the routes that match a request, the one with the greatest precedence applies.
    pub fn precedence(&self) -> impl Ord + Copy + use<> {
        (
            !self.is_wildcard(),
            self.name.host != ANY_HOST,
            self.name.path.len(),
            self.path_match == PathMatch::Exact,
        )
    }

    fn check_name(&self) -> Result<(), SpecError> {
        let Publish { host, path, .. } = &self.name;
        let host = match host.strip_prefix('*') {
            Some(domain) if domain.is_empty() || domain.starts_with('.') => format!("x{domain}"),
            _ => host.clone(),
        };
        let path = path.strip_suffix('/').unwrap_or(path).to_owned();
        let plain = Publish {
            host,
            path,
            port: 0,
        };
        plain.check_name().map_err(in_route)
    }
}

fn in_route(error: SpecError) -> SpecError {
    SpecError {
        field: format!("{FIELD}.publish"),
        ..error
    }
}

impl RouteOptions {
    /// Whether some clients are refused.
    pub fn restricts_access(&self) -> bool {
        !self.allow.is_empty() || self.basic_auth.is_some() || self.forward_auth.is_some()
    }

    /// Validates the options. An error never quotes a password hash or a header's value.
    pub fn check(&self) -> Result<(), SpecError> {
        let (basic, forward) = (self.basic_auth.as_ref(), self.forward_auth.as_ref());
        let users = basic.map_or(&[][..], |auth| &auth.users);
        let set = || self.request_headers.iter().chain(&self.response_headers);
        let copied = forward.iter();
        let copied = copied.flat_map(|it| it.request_headers.iter().chain(&it.response_headers));
        let names = set().map(|(name, _)| name).chain(copied);
        let names: Vec<_> = names
            .chain(basic.and_then(|it| it.user_header.as_ref()))
            .collect();
        let is_text = |text: &str| text.len() <= MAX_TEXT && !text.contains(char::is_control);
        let is_realm = |realm: &str| is_text(realm) && !realm.contains(['"', '\\']);
        let is_prefix = |it: &String| it.starts_with('/') && is_text(it);
        let longest = [
            users.len(),
            names.len(),
            self.allow.len(),
            self.strip_prefix.len(),
        ];
        #[rustfmt::skip]
        let rules = [
            (longest.iter().any(|len| *len > MAX_ENTRIES), "publish", "the route has too many users, headers, networks or prefixes", "list at most 64 of each"),
            (basic.is_some() && users.is_empty(), "basic_auth.users", "the list is empty", "add the output of `htpasswd -nB USER`"),
            (!users.iter().all(|it| is_text(it) && is_htpasswd_entry(it)), "basic_auth.users", "an entry is not USER:HASH with a bcrypt (cost 4 to 14), MD5 or SHA-1 hash", "use the output of `htpasswd -nB USER`; in a Compose file, write each `$` as `$$`"),
            (!basic.and_then(|it| it.realm.as_deref()).is_none_or(is_realm), "basic_auth.realm", "the text is too long or contains reserved characters", "omit quotes and backslashes"),
            (!forward.is_none_or(|it| is_url(&it.url)), "forward_auth.url", "the URL is invalid", "write, for example, http://authelia:9091/api/authz/forward-auth"),
            (!self.strip_prefix.iter().all(is_prefix), "strip_prefix", "a prefix is not a path", "write, for example, /api"),
            (!set().all(|(_, value)| is_text(value)), "headers", "a value is too long or contains control characters", "use one line of at most 2,048 bytes"),
        ];
        if let Some((_, key, problem, remedy)) = rules.into_iter().find(|rule| rule.0) {
            return Err(error(key, problem, remedy));
        }
        match names.into_iter().find(|name| !is_header_name(name)) {
            Some(name) => {
                let problem = format!("the header `{name:.60}` is invalid or reserved");
                Err(error("headers", problem, "remove the header"))
            }
            None => Ok(()),
        }
    }
}

fn is_header_name(name: &str) -> bool {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=MAX_TEXT).contains(&name.len())
        && name.chars().all(is_token)
        && !FRAMING_HEADERS
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
}

/// Separates the URL of [`ForwardAuth`] from that of the page to which a 401 redirects.
pub const SIGN_IN: &str = "#signin=";

fn is_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://");
    let rest = rest.or_else(|| url.strip_prefix("https://"));
    let authority = rest.and_then(|rest| rest.split(['/', '?']).next());
    authority.is_some_and(|it| !it.is_empty() && !it.contains('@'))
        && url.len() <= MAX_TEXT
        && url
            .chars()
            .all(|c| c.is_ascii_graphic() && !"\"<>\\`".contains(c))
}

fn is_htpasswd_entry(entry: &str) -> bool {
    let Some((user, hash)) = entry.split_once(':') else {
        return false;
    };
    let is_cost = |cost: u8| (4..=MAX_BCRYPT_COST).contains(&cost);
    let is_hash = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2x" | "2y", cost, rest] => {
            cost.parse().is_ok_and(is_cost) && rest.len() == 53
        }
        ["", "apr1" | "1", salt, digest] => salt.len() <= 8 && digest.len() == 22,
        [hash] => hash.strip_prefix("{SHA}").is_some_and(|it| it.len() == 28),
        _ => false,
    };
    !user.is_empty() && is_hash
}

impl JobSpec {
    /// The names in `publish` and `routes`.
    pub fn published(&self) -> impl Iterator<Item = &Publish> + Clone {
        let routes = self.routes.iter().map(|route| &route.name);
        self.publish.iter().chain(routes)
    }

    /// Whether the job has a name in `publish` or `routes`.
    pub fn is_published(&self) -> bool {
        self.published().next().is_some()
    }
}

/// Validates the routes of a job.
pub fn check(spec: &JobSpec) -> Result<(), SpecError> {
    if spec.routes.len() > MAX_ENTRIES {
        let remedy = format!("specify at most {MAX_ENTRIES}");
        return Err(SpecError::new(FIELD, "too many routes", remedy));
    }
    let mut seen: Vec<Route> = spec.publish.iter().cloned().map(Route::from).collect();
    for route in &spec.routes {
        route.check_name()?;
        route.options.check()?;
        route.name.check_port(spec).map_err(in_route)?;
        let Publish { host, path, .. } = &route.name;
        let is_same = |it: &Route| it.name.host == *host && it.name.path == *path;
        let mut same = seen.iter().filter(|it| is_same(it));
        if same.any(|it| it.precedence() == route.precedence()) {
            let problem = format!("{host}{path} is listed twice");
            let remedy = "list each name once, in `publish` or in `routes`";
            return Err(error("publish", problem, remedy));
        }
        seen.push(route.clone());
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_paths_match() {
        use PathMatch::{Exact, Prefix, StartsWith};
        for (text, path_match, host, path, expected) in [
            ("a.b/x/", Prefix, "a.b", "/x", true),
            ("a.b/x", Prefix, "a.b", "/xy", false),
            ("a.b/x", StartsWith, "a.b", "/xy", true),
            ("a.b/x/", Exact, "a.b", "/x", false),
            ("a.b", Exact, "a.b", "/", true),
            ("*.b", Prefix, "a.b", "/", true),
            ("*.b", Prefix, "c.a.b", "/", false),
            ("*.b", Prefix, "b", "/", false),
            ("*/x", Prefix, "10.0.0.1", "/x/y", true),
        ] {
            let route = Route::parse(text, path_match).unwrap();
            let covers = route.covers_host(host) && route.covers(path);
            assert_eq!(covers, expected, "{text} {host}{path}");
        }
        for text in ["*a.b", "a.*.b", "a.b/x//", "a.b/../x"] {
            assert!(Route::parse(text, Exact).is_err(), "{text}");
        }
    }

    #[test]
    fn ranges_contain_their_addresses() {
        for (range, address, expected) in [
            ("10.1.0.0/16", "10.1.255.1", true),
            ("10.1.0.0/16", "::ffff:10.1.0.1", true),
            ("10.1.0.0/16", "10.0.0.1", false),
            ("10.1.0.1", "10.1.0.1", true),
            ("0.0.0.0/0", "fd00::1", false),
            ("fd00::/8", "fdab::1", true),
        ] {
            let parsed: IpRange = range.parse().unwrap();
            assert_eq!(
                parsed.contains(address.parse().unwrap()),
                expected,
                "{range}"
            );
            assert_eq!(parsed.to_string(), range);
        }
        for text in ["", "10.0.0.0/33", "10.0.0.0/", "lan"] {
            assert!(text.parse::<IpRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn invalid_routes_are_refused() {
        let refused = |change: fn(&mut Route)| {
            let mut route = Route::parse("a.b/x=80", PathMatch::Prefix).unwrap();
            change(&mut route);
            let spec = JobSpec {
                publish: vec!["a.b=80".parse().unwrap()],
                routes: vec![route],
                ..JobSpec::default()
            };
            check(&spec).err().map(|error| error.to_string())
        };
        assert_eq!(refused(|_| {}), None);
        assert!(
            refused(|it| it.name.path.clear())
                .unwrap()
                .contains("twice")
        );
        assert!(refused(|it| it.name.port = 0).unwrap().contains("no port"));
        let plain_password = refused(|it| {
            it.options.basic_auth.get_or_insert_default().users = vec!["me:secret".into()];
        });
        assert!(!plain_password.unwrap().contains("secret"));
        assert!(refused(|it| it.options.forward_auth = Some(ForwardAuth::default())).is_some());
        let framing = refused(|it| {
            it.options.request_headers = [("Content-Length".into(), "1".into())].into();
        });
        assert!(framing.unwrap().contains("reserved"));
    }
}
