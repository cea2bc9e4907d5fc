//! Traefik's IngressRoutes, Middlewares and Ingress annotations. Rules and middlewares mean the same as in labels.

use starling_api::{PathMatch, RouteProtocol, RouteRequest};

use super::field::Field;
use super::ingress::{class, publish, secret_texts, users};
use super::objects::{Object, Objects, missing};
use super::pod::Pod;
use super::services::backend;
use crate::budget::VALUE;
use crate::compose::routers::{HTTP_ENTRY_POINTS, HTTPS_ENTRY_POINTS, Settings, middlewares, rule};

/// Maximum number of middlewares of a route, including those in chains.
const MAX_MIDDLEWARES: usize = 64;

/// The protocols that the entry points of a router accept.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocols {
    Http,
    Https,
    Both,
}

fn entry_points(field: Field<'_>, names: &[String]) -> Protocols {
    let is_among = |name: &String, usual: &[&str]| {
        usual.contains(&&*name.trim().to_ascii_lowercase().replace(['-', '_'], ""))
    };
    let is_private = |name: &&String| {
        !is_among(name, &HTTP_ENTRY_POINTS) && !is_among(name, &HTTPS_ENTRY_POINTS)
    };
    if let Some(name) = names.iter().find(is_private) {
        field.error(format!("the entry point `{name}` may be private, and the ingress has only `web` and `websecure`"));
    }
    let has = |usual: &[&str]| names.iter().any(|name| is_among(name, usual));
    match (has(&HTTP_ENTRY_POINTS), has(&HTTPS_ENTRY_POINTS)) {
        (true, false) => Protocols::Http,
        (false, true) => Protocols::Https,
        _ => Protocols::Both,
    }
}

pub(super) fn scheme(field: Field<'_>) -> Option<RouteProtocol> {
    Some(match field.one_of(&["http", "https", "h2c"])? {
        "https" => RouteProtocol::Https,
        "h2c" => RouteProtocol::H2c,
        _ => RouteProtocol::Http,
    })
}

/// Applies the annotations of an Ingress. Returns false if it only redirects to HTTPS, which the ingress does itself.
pub(super) fn annotations<'a>(
    objects: &Objects<'a>,
    ingress: &Object<'a>,
    route: &mut RouteRequest,
) -> bool {
    let all = ingress.annotations();
    let own = || {
        all.entries().filter_map(|it| {
            Some((
                it.key
                    .strip_prefix("traefik.ingress.kubernetes.io/router.")?,
                it,
            ))
        })
    };
    let get = |name: &str| {
        own()
            .find(|(key, _)| *key == name)
            .map_or_else(|| all.absent(), |(_, it)| it)
    };
    let list = |field: Field<'_>| -> Vec<String> {
        let names = field.string().split(',').map(str::trim);
        names
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let field = get("middlewares");
    let found = list(field)
        .into_iter()
        .filter_map(|name| qualified(objects, &name, field));
    apply_middlewares(objects, found.collect(), route, field);
    let protocols = entry_points(get("entrypoints"), &list(get("entrypoints")));
    let only_redirects = route.https_only && protocols == Protocols::Http;
    let resolver = get("tls.certresolver").text();
    own()
        .filter(|(key, _)| key.starts_with("tls.domains"))
        .for_each(|(_, it)| it.accept());
    route.https_only |= get("tls").is_true() | resolver.is_some() | (protocols == Protocols::Https);
    !only_redirects
}

/// Returns the Middleware that `NAMESPACE-NAME@kubernetescrd` names.
fn qualified<'a>(objects: &Objects<'a>, name: &str, at: Field<'a>) -> Option<Object<'a>> {
    let own = name.strip_suffix("@kubernetescrd");
    let found = objects.of("Middleware").find(|it| {
        own.and_then(|own| own.strip_prefix(it.namespace)?.strip_prefix('-')) == Some(it.name)
    });
    found.copied().or_else(|| {
        at.refused(format!(
            "the Middleware `{name}` is not defined; add its manifest with another `-f`"
        ))
    })
}

/// Resolves a list of references to Middlewares.
fn referenced<'a>(
    objects: &Objects<'a>,
    namespace: &'a str,
    references: Field<'a>,
) -> Vec<Object<'a>> {
    let resolve = |reference: Field<'a>| {
        let namespace = reference.get("namespace").text().unwrap_or(namespace);
        let name = reference.get("name").required();
        match name.text()? {
            text if text.contains('@') => qualified(objects, text, name),
            text => objects
                .find("Middleware", namespace, text)
                .or_else(|| name.refused(missing("Middleware", text))),
        }
    };
    references.items().filter_map(resolve).collect()
}

fn apply_middlewares<'a>(
    objects: &Objects<'a>,
    mut pending: Vec<Object<'a>>,
    route: &mut RouteRequest,
    at: Field<'a>,
) {
    pending.reverse();
    for _ in 0..MAX_MIDDLEWARES {
        let Some(middleware) = pending.pop() else {
            return;
        };
        let mut settings = Settings::new();
        for kind in middleware.spec().required().entries() {
            match kind.key {
                "chain" => pending.extend(
                    referenced(objects, middleware.namespace, kind.get("middlewares"))
                        .into_iter()
                        .rev(),
                ),
                "compress" => {
                    kind.accept();
                    kind.warn("`compress` has no effect: the ingress does not compress responses")
                }
                _ => flatten(kind, &kind.key.to_ascii_lowercase(), &mut settings),
            }
        }
        if let Some(name) = settings.remove("basicauth.secret") {
            let secret = middleware.spec().get("basicAuth").get("secret");
            let texts = secret_texts(objects, middleware.namespace, &name, secret);
            if texts.len() > 1 {
                secret
                    .error("the Secret must have one key, with the output of `htpasswd -nB USER`");
            }
            let users: Vec<_> = texts.iter().flat_map(|(_, text)| users(text)).collect();
            settings.insert("basicauth.users".to_owned(), users.join(","));
        }
        if let Err(problem) = middlewares::apply_one(&settings, route) {
            at.error(format!("the Middleware `{}` {problem}", middleware.name));
        }
    }
    at.error(format!(
        "the route has {MAX_MIDDLEWARES} or more middlewares, or a chain that contains itself"
    ));
}

/// Converts the settings of a Middleware into the form that they have in labels.
fn flatten(field: Field<'_>, key: &str, settings: &mut Settings) {
    field.take(key.len());
    if field.is_map() && !field.is_empty() {
        for entry in field.entries() {
            flatten(
                entry,
                &format!("{key}.{}", entry.key.to_ascii_lowercase()),
                settings,
            );
        }
    } else if field.is_list() {
        settings.insert(key.to_owned(), field.texts().join(","));
    } else {
        settings.insert(key.to_owned(), field.string().to_owned());
    }
}

/// A rule of an IngressRoute, with its options.
struct Route<'a> {
    field: Field<'a>,
    names: Vec<rule::Name>,
    priority: i64,
    options: RouteRequest,
}

/// Applies an IngressRoute.
pub(super) fn apply<'a>(objects: &Objects<'a>, object: &Object<'a>, pods: &mut [Pod<'a>]) {
    let (spec, tls) = (object.spec(), object.spec().get("tls"));
    let protocols = entry_points(spec.get("entryPoints"), &spec.get("entryPoints").texts());
    let mut routes = Vec::new();
    for field in spec.get("routes").required().items() {
        let mut options = RouteRequest::default();
        let references = field.get("middlewares");
        apply_middlewares(
            objects,
            referenced(objects, object.namespace, references),
            &mut options,
            references,
        );
        class(object, &options);
        if options.https_only && protocols == Protocols::Http {
            // The route only redirects to HTTPS, which the ingress does itself.
            field.accept();
            continue;
        }
        options.https_only |= tls.exists() || protocols == Protocols::Https;
        field.get("kind").one_of(&["Rule"]);
        let text = field.get("match").required();
        let names = rule::names(text.string()).or_else(|| {
            text.refused(format!(
                "the rule `{}` is not supported; use Host, with Path or PathPrefix",
                text.string()
            ))
        });
        let priority = field.get("priority").number().filter(|it| *it != 0);
        field.take(
            2 * size_of::<Route<'_>>()
                + names.iter().flatten().map(rule::Name::size).sum::<usize>(),
        );
        routes.push(Route {
            field,
            names: names.unwrap_or_default(),
            priority: priority
                .or_else(|| text.string().len().try_into().ok())
                .unwrap_or_default(),
            options,
        });
    }
    let names: usize = routes.iter().map(|route| route.names.len().max(1)).sum();
    for route in &routes {
        let size: usize = route.names.iter().map(rule::Name::size).sum();
        if !spec
            .budget()
            .search(names.saturating_mul(1 + size / (2 * VALUE)))
        {
            return;
        }
        let covers = |other: &Route<'_>| {
            other.names.iter().any(|wide| {
                route
                    .names
                    .iter()
                    .any(|name| wide.covers(name) && wide != name)
            })
        };
        if routes
            .iter()
            .any(|other| other.priority > route.priority && covers(other))
        {
            route.field.error("a route with a shorter path has a higher priority, but the ingress prefers the longest path");
        }
        add_route(objects, object, route, pods);
    }
}

fn add_route<'a>(
    objects: &Objects<'a>,
    object: &Object<'a>,
    route: &Route<'a>,
    pods: &mut [Pod<'a>],
) {
    let services = route.field.get("services").required();
    if services.items().count() > 1 {
        return services.refuse("a route with several `services` is not supported; use one Service that selects all pods");
    }
    for service in services.items() {
        if service.get("kind").one_of(&["Service"]).is_none() && service.get("kind").exists() {
            return service.accept();
        }
        if service.get("passHostHeader").boolean() == Some(false) {
            service
                .get("passHostHeader")
                .forbid("the ingress always passes the Host header");
        }
        let mut options = route.options.clone();
        options.protocol = scheme(service.get("scheme"));
        let namespace = service.get("namespace").text().unwrap_or(object.namespace);
        let Some(backend) = backend(
            objects,
            pods,
            namespace,
            service.get("name"),
            service.get("port"),
        ) else {
            continue;
        };
        for name in route.names.iter().take_while(|_| service.take(0)) {
            let path = if name.path == "/" && !name.is_exact {
                ""
            } else {
                &name.path
            };
            options.path_match = match name.is_exact {
                true => Some(PathMatch::Exact),
                false => (!path.is_empty()).then_some(PathMatch::StartsWith),
            };
            publish(
                objects,
                pods,
                &backend,
                &format!("{}{path}", name.host),
                options.clone(),
                route.field,
            );
        }
    }
}
