//! Derives a service's published names and routes from its Traefik labels.
//!
//! A router is published only if the ingress can honour all of its settings.

pub(crate) mod middlewares;
pub(crate) mod rule;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use starling_api::{JobRequest, PathMatch, RouteProtocol, RouteRequest};
use starling_request::spec_from_request;
use starling_sorted::{SortedMap, SortedSet};

use middlewares::Definitions;
use rule::Name;

use crate::budget::{Budget, size};

/// The usual names of the entry points for ports 80 and 443, without `-` and `_`. Others may be private networks.
pub(crate) const HTTP_ENTRY_POINTS: [&str; 4] = ["web", "http", "insecure", "webinsecure"];
pub(crate) const HTTPS_ENTRY_POINTS: [&str; 5] =
    ["websecure", "https", "secure", "websecured", "webtls"];
const OVERRIDE: &str =
    "To publish it anyway, use `x-publish`, or `x-routes` with the same protection";
/// The size of a router or a route, in addition to its texts.
const ROUTE: usize = 2 << 10;
/// The steps that the validation of a route takes.
const CHECK_STEPS: usize = 50;

type Labels = BTreeMap<String, String>;
/// The labels of a router, service or middleware, by the lower-case key after its name.
pub(crate) type Settings = BTreeMap<String, String>;

/// The objects that the labels `traefik.KIND.NAME.KEY` define.
fn objects(labels: &Labels, kind: &str, budget: &Budget) -> SortedMap<String, Settings> {
    let mut objects = SortedMap::<String, Settings>::new();
    let mut enable = labels
        .iter()
        .filter(|(key, _)| key.eq_ignore_ascii_case("traefik.enable"));
    if !budget.search(labels.len()) || enable.any(|(_, on)| !is_true(on)) {
        return objects;
    }
    let prefix = format!("traefik.{kind}.");
    for (label, value) in labels {
        if let Some((start, rest)) = label.split_at_checked(prefix.len())
            && start.eq_ignore_ascii_case(&prefix)
            && let Some((name, key)) = rest.split_once('.')
        {
            let is_new = !objects.contains_key(name);
            if !budget.take(usize::from(is_new) * ROUTE / 2 + label.len() + value.len()) {
                break;
            }
            let settings = objects.entry(name.to_owned()).or_default();
            settings.insert(key.to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    objects
}

fn is_true(value: &str) -> bool {
    ["true", "t", "1"].contains(&&*value.trim().to_ascii_lowercase())
}

fn list(value: &str) -> Vec<String> {
    let items = value.split(',').map(str::trim).filter(|it| !it.is_empty());
    items.map(str::to_owned).collect()
}

/// The name of an object that labels define. `None` if it belongs to another provider, as `auth@file` does.
fn local_name(name: &str) -> Option<&str> {
    match name.split_once('@') {
        None => Some(name),
        Some((name, provider)) => ["docker", "swarm"].contains(&provider).then_some(name),
    }
}

/// A Traefik router.
struct Router {
    name: String,
    settings: Settings,
    /// `None` if the rule is not supported.
    names: Option<Vec<Name>>,
}

impl Router {
    fn all(labels: &Labels, budget: &Budget) -> Vec<Self> {
        let routers = objects(labels, "http.routers", budget).into_iter();
        let routers = routers.map(|(name, settings)| Self {
            names: settings.get("rule").and_then(|rule| rule::names(rule)),
            name,
            settings,
        });
        routers
            .take_while(|it| budget.take(it.names.iter().flatten().map(Name::size).sum()))
            .collect()
    }

    /// The steps that a comparison with another router takes.
    fn steps(&self) -> usize {
        let length: usize = self.settings.values().map(String::len).sum();
        let names = self.names.iter().flatten().count();
        4 + self.settings.len() + length / 16 + names * names / 8
    }

    fn get(&self, key: &str) -> &str {
        self.settings.get(key).map_or("", String::as_str)
    }

    /// Whether the router lists entry points, all of them among `usual`.
    fn listens_only_on(&self, usual: &[&str]) -> bool {
        let is_usual =
            |it: &String| usual.contains(&&*it.to_ascii_lowercase().replace(['-', '_'], ""));
        let listed = list(self.get("entrypoints"));
        !listed.is_empty() && listed.iter().all(is_usual)
    }

    /// Whether the router accepts only HTTPS requests.
    fn is_secure(&self) -> bool {
        is_true(self.get("tls"))
            || self.settings.keys().any(|key| key.starts_with("tls."))
            || self.listens_only_on(&HTTPS_ENTRY_POINTS)
    }

    fn is_http_only(&self) -> bool {
        !self.is_secure() && self.listens_only_on(&HTTP_ENTRY_POINTS)
    }

    fn explicit_priority(&self) -> Option<i64> {
        self.get("priority").parse().ok().filter(|it| *it != 0)
    }

    /// Whether Traefik gives this router the requests for a name of `other`, although the ingress would not.
    fn overrides(&self, other: &Self) -> bool {
        let priority = |it: &Self| {
            it.explicit_priority()
                .or_else(|| it.get("rule").len().try_into().ok())
        };
        let middlewares = self.get("middlewares");
        let matters = self
            .explicit_priority()
            .or_else(|| other.explicit_priority())
            .is_some()
            || (!middlewares.is_empty() && middlewares != other.get("middlewares"));
        let covers = |name| self.names.iter().flatten().any(|own| own.covers(name));
        matters
            && priority(self) > priority(other)
            && self.is_secure() == other.is_secure()
            && other.names.iter().flatten().any(covers)
    }

    /// Whether publishing `name` of `other` would expose requests that this unpublished router may protect.
    fn protects(&self, other: &Self, name: &Name) -> bool {
        let (rule, host) = (
            self.get("rule").to_ascii_lowercase(),
            name.host.to_ascii_lowercase(),
        );
        let overlaps = match &self.names {
            Some(names) => names.iter().any(|own| name.covers(own)),
            None => rule.contains(&host) || !(rule.is_empty() || rule.contains("host(")),
        };
        let has_rules = !self.get("middlewares").is_empty() || !self.get("tls.options").is_empty();
        overlaps && has_rules && !(self.is_http_only() && other.is_secure())
    }

    /// The settings of the router itself that the ingress cannot honour.
    fn problems(&self) -> Vec<String> {
        let problems = self.settings.iter().filter_map(|(key, value)| match &**key {
            "rule" if self.names.is_none() => Some(format!(
                "rule `{value}` is not supported: only Host, with Path or PathPrefix, is"
            )),
            "entrypoints" if !self.listens_only_on(&[&HTTP_ENTRY_POINTS[..], &HTTPS_ENTRY_POINTS].concat()) => Some(format!(
                "the entry points `{value}` may be private, and the ingress has only `web` and `websecure`"
            )),
            "tls.options" if value != "default" => Some(format!("the TLS options `{value}` are not supported")),
            "rule" | "rulesyntax" | "entrypoints" | "middlewares" | "service" | "priority" | "tls" | "tls.options" | "tls.certresolver" => None,
            _ if key.starts_with("tls.domains") || key.starts_with("observability.") => None,
            _ => Some(format!("`{key}` is not supported")),
        });
        let no_rule = self
            .get("rule")
            .is_empty()
            .then(|| "it has no rule".to_owned());
        problems.chain(no_rule).collect()
    }
}

/// The Traefik labels of all services of a file.
pub(super) struct Routers {
    middlewares: Definitions,
    routers: Vec<Router>,
    /// The positions of the routers for each host, in lower case.
    hosts: SortedMap<String, SortedSet<usize>>,
    services: BTreeSet<String>,
    budget: Budget,
}

impl Routers {
    pub(super) fn new<'a>(all: impl IntoIterator<Item = &'a Labels>, budget: &Budget) -> Self {
        let (mut middlewares, mut routers, mut services) =
            (Definitions::new(), Vec::new(), BTreeSet::new());
        for labels in all {
            for (name, settings) in objects(labels, "http.middlewares", budget) {
                let defined = middlewares
                    .entry(name)
                    .or_insert_with(|| Some(settings.clone()));
                defined.take_if(|defined| *defined != settings);
            }
            routers.extend(Router::all(labels, budget));
            services.extend(objects(labels, "http.services", budget).into_keys());
        }
        let mut hosts = SortedMap::<String, SortedSet<usize>>::new();
        for (at, router) in routers.iter().enumerate() {
            for name in router.names.iter().flatten() {
                hosts
                    .entry(name.host.to_ascii_lowercase())
                    .or_default()
                    .insert(at);
            }
        }
        Self {
            middlewares,
            routers,
            hosts,
            services,
            budget: budget.clone(),
        }
    }

    /// Adds the middlewares that other projects share, unless the file has its own of the same name.
    pub(super) fn add_shared<'a>(&mut self, all: impl IntoIterator<Item = &'a Labels>) {
        for (name, settings) in Self::new(all, &self.budget).middlewares {
            self.middlewares.entry(name).or_insert(settings);
        }
    }

    /// The first router that [overrides](Router::overrides) `router`.
    fn overriding(&self, router: &Router) -> Option<&Router> {
        let names = router.names.iter().flatten();
        let rivals = names.filter_map(|name| self.hosts.get(&name.host.to_ascii_lowercase()));
        let rivals: SortedSet<_> = rivals
            .flatten()
            .take_while(|_| self.budget.work(1))
            .collect();
        let (rivals, steps) = (
            rivals.into_iter().map(|at| &self.routers[*at]),
            router.steps(),
        );
        rivals
            .take_while(|other| self.budget.work(steps + other.steps()))
            .find(|other| other.overrides(router))
    }

    /// Adds the routers in a service's labels to its job, unless the job already publishes names. Returns warnings.
    pub(super) fn publish(&self, labels: &Labels, job: &mut JobRequest) -> Vec<String> {
        if !job.publish.is_empty() || !job.routes.is_empty() {
            return Vec::new();
        }
        let others = ["tcp.routers", "udp.routers"]
            .into_iter()
            .flat_map(|kind| objects(labels, kind, &self.budget));
        let others = others.map(|(name, _)| {
            format!("router `{name}` is not published: the ingress routes only HTTP; use `ports` instead")
        });
        let mut warnings: Vec<String> = others.collect();
        let (mut accepted, mut refused) = (Vec::new(), Vec::new());
        let routers = Router::all(labels, &self.budget);
        for router in routers.iter().take_while(|_| self.budget.holds()) {
            match self.routes(router, labels, job, &mut warnings) {
                Ok(routes) => accepted.extend(
                    routes
                        .into_iter()
                        .map(|(name, route)| (router, name, route)),
                ),
                Err(problems) => refused.push((router, problems.join("; "))),
            }
        }
        // The ingress has one route for both protocols. It redirects HTTP if the router for HTTPS differs.
        let (mut routes, mut withheld) = (Vec::new(), Vec::new());
        let rank = |router: &Router| (router.is_secure(), !router.is_http_only());
        // Each name is compared with all other names and routers of the service.
        let steps = routers.iter().map(Router::steps).sum::<usize>() + 4 * accepted.len();
        let sizes: usize = accepted.iter().map(|(.., route)| size(route) / 64).sum();
        if !self
            .budget
            .work(accepted.len().saturating_mul(steps + sizes))
        {
            return Vec::new();
        }
        for (router, name, route) in &accepted {
            let key = |it: &Name| {
                (
                    it.host.to_ascii_lowercase(),
                    it.path.trim_end_matches('/').to_owned(),
                    it.is_exact,
                )
            };
            let mut same = accepted
                .iter()
                .filter(|(_, other, _)| key(other) == key(name));
            if same.clone().any(|(other, ..)| rank(other) > rank(router)) {
                continue;
            }
            let mut for_http = route.clone();
            for_http.https_only = false;
            let is_shared = same.clone().any(|(.., other)| *other == for_http);
            match same.find(|(other, _, theirs)| rank(other) == rank(router) && theirs != route) {
                Some((other, ..)) => refused.push((
                    router,
                    format!(
                        "router `{}` has the same rule and other settings",
                        other.name
                    ),
                )),
                None => routes.push((
                    router,
                    name,
                    if is_shared { for_http } else { route.clone() },
                )),
            }
        }
        for (router, name, route) in routes {
            if let Some((other, _)) = refused
                .iter()
                .find(|(other, _)| other.protects(router, name))
            {
                let problem = format!(
                    "it would serve the requests of router `{}` without that router's middlewares",
                    other.name
                );
                withheld.push((*router, problem));
            } else if route == RouteRequest::new(&route.publish) {
                job.publish.push(route.publish);
            } else if !job.routes.contains(&route) {
                job.routes.push(route);
            }
        }
        job.publish.sort();
        job.publish.dedup();
        let mut names = job
            .publish
            .iter()
            .chain(job.routes.iter().map(|it| &it.publish));
        if names.any(|it| !it.contains('=')) && !has_one_port(job) {
            crate::options::edit(job, |it| it.image_port = true);
        }
        warnings.extend(
            refused
                .into_iter()
                .chain(withheld)
                .map(|(router, problem)| {
                    format!(
                        "router `{}` is not published: {problem}. {OVERRIDE}",
                        router.name
                    )
                }),
        );
        warnings.sort();
        warnings.dedup();
        warnings
    }

    /// The route for each name of a router, or all of its problems.
    fn routes(
        &self,
        router: &Router,
        labels: &Labels,
        job: &JobRequest,
        notes: &mut Vec<String>,
    ) -> Result<Vec<(Name, RouteRequest)>, Vec<String>> {
        let (mut options, mut problems) = (RouteRequest::new("host=1"), router.problems());
        let names = router.get("middlewares");
        problems.extend(middlewares::apply(
            &self.middlewares,
            names,
            &mut options,
            notes,
            &self.budget,
        ));
        if options.https_only && router.is_http_only() && problems.is_empty() {
            // The router only redirects. The route of the router for HTTPS does the same.
            return Ok(Vec::new());
        }
        options.https_only |= router.is_secure();
        problems.extend(
            check(&options).map(|error| format!("the middlewares `{names}` are invalid: {error}")),
        );
        let overriding = self.overriding(router);
        problems.extend(overriding.map(|other| {
            format!(
                "router `{}` has a higher priority, but the ingress prefers the longest path",
                other.name
            )
        }));
        let port = self.backend(router, labels, job, &mut options, notes);
        let port = port
            .map_err(|problem| problems.push(problem))
            .unwrap_or_default();
        let is_restricted = !options.allow.is_empty()
            || options.basic_auth.is_some()
            || options.forward_auth.is_some();
        let mut routes = Vec::new();
        for name in router.names.iter().flatten() {
            let bytes = ROUTE + 3 * (size(&options) + name.size() + port.len());
            if !(self.budget.take(bytes) && self.budget.work(CHECK_STEPS)) {
                break;
            }
            let mut route = options.clone();
            route.publish = format!("{}{}{port}", name.host, name.path);
            // As in Traefik, the protection of `/admin` extends to `/admin.php`.
            let starts_with =
                (is_restricted && name.path.len() > 1).then_some(PathMatch::StartsWith);
            route.path_match = if name.is_exact {
                Some(PathMatch::Exact)
            } else {
                starts_with
            };
            let with_port = if port.is_empty() { "=1" } else { "" };
            problems.extend(check(&RouteRequest::new(route.publish.clone() + with_port)));
            routes.push((name.clone(), route));
        }
        problems.is_empty().then_some(routes).ok_or(problems)
    }

    /// Sets the protocol of the router's service, and returns its port as `=PORT`. Empty means the job's only port, or else the image's.
    fn backend(
        &self,
        router: &Router,
        labels: &Labels,
        job: &JobRequest,
        route: &mut RouteRequest,
        notes: &mut Vec<String>,
    ) -> Result<String, String> {
        let (mut services, named) = (
            objects(labels, "http.services", &self.budget),
            router.get("service"),
        );
        let settings = match local_name(named) {
            Some("") if services.len() > 1 => {
                return Err("it does not name one of the services".to_owned());
            }
            Some("") => services.into_values().next(),
            Some(name) if services.contains_key(name) || !self.services.contains(name) => {
                services.remove(name)
            }
            _ => return Err(format!("service `{named}` is not this container")),
        };
        let is_single = job.max_count.unwrap_or(job.count) <= 1;
        let mut port = String::new();
        for (key, value) in settings.iter().flatten() {
            let setting = key.strip_prefix("loadbalancer.").unwrap_or_default();
            match (setting.split('.').next().unwrap_or_default(), setting, &**value) {
                (_, "server.port", _) => port = format!("={value}"),
                (_, "server.scheme", "h2c") => route.protocol = Some(RouteProtocol::H2c),
                (_, "server.scheme", "https") => route.protocol = Some(RouteProtocol::Https),
                (_, "server.scheme", "http") | ("responseforwarding", ..) => {}
                ("passhostheader", ..) if is_true(value) => {}
                ("sticky", ..) if is_single => {}
                ("healthcheck", ..) => notes.push("Traefik's `healthcheck` has no effect: the ingress uses the service's own `healthcheck`".to_owned()),
                ("serverstransport", ..) => notes.push(format!("the transport `{value}` has no effect: the ingress does not verify the certificates of tasks")),
                _ => return Err(format!("`{key}={value}` is not supported")),
            }
        }
        if port.is_empty() && !has_one_port(job) && job.host_network == Some(true) {
            return Err("its port is unknown without the label traefik.http.services.NAME.loadbalancer.server.port".to_owned());
        }
        Ok(port)
    }
}

fn has_one_port(job: &JobRequest) -> bool {
    job.ports
        .iter()
        .filter(|port| !port.ends_with("/udp"))
        .count()
        == 1
}

/// The reason why the daemon would refuse a route, if any.
fn check(route: &RouteRequest) -> Option<String> {
    let mut job = JobRequest::new(["true"]);
    job.routes.push(route.clone());
    spec_from_request(job).err().map(|error| error.to_string())
}
