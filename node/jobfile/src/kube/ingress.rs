//! Ingresses, which become routes of the jobs behind their Services.
//!
//! A setting that is not supported is an error, so a route is never published without its access control.

use starling_api::{
    BasicAuthRequest, ForwardAuthRequest, PathMatch, RestartPolicy, RouteProtocol, RouteRequest,
};
use starling_sorted::SortedSet;
use starling_spec::route::SIGN_IN;

use super::config::hidden_secret;
use super::field::Field;
use super::harmless::{NGINX_TUNING, ROUTE_ANNOTATIONS, has_prefix};
use super::objects::{Object, Objects, is_in};
use super::pod::Pod;
use super::services::{Backend, backend, qualify};
use super::traefik;
use crate::budget::{VALUE, size};
use crate::desired_jobs::DesiredJobs;

/// The classes of ingress controllers with their default settings. Another class may stand for a private network.
const PUBLIC_CLASSES: &str =
    "nginx ingress-nginx traefik haproxy contour kong cilium caddy starling";
const SIGN_IN_VARIABLES: [&str; 6] = [
    "$scheme",
    "$host",
    "$http_host",
    "$request_method",
    "$request_uri",
    "$escaped_request_uri",
];
const NGINX: [&str; 2] = ["nginx.ingress.kubernetes.io/", "ingress.kubernetes.io/"];

pub(super) fn apply<'a>(objects: &Objects<'a>, ingress: &Object<'a>, pods: &mut [Pod<'a>]) {
    let (spec, annotations) = (ingress.spec(), ingress.annotations());
    let mut options = RouteRequest::default();
    let redirects = nginx_annotations(objects, ingress, &mut options);
    if !traefik::annotations(objects, ingress, &mut options) {
        class(ingress, &options);
        return spec.accept();
    }
    options.https_only |= annotations
        .get("kubernetes.io/ingress.allow-http")
        .boolean()
        == Some(false);
    let class = class(ingress, &options);
    let mut secure_hosts = SortedSet::new();
    for tls in spec.get("tls").items() {
        secure_hosts.extend(tls.get("hosts").texts());
    }
    let mut add = |host: &str, path: &str, path_match, target: Field<'a>| {
        if !(target.budget().take_copy(&options) && target.take(host.len() + class.len())) {
            return;
        }
        let mut route = options.clone();
        route.path_match = path_match;
        route.https_only |=
            redirects.unwrap_or_else(|| class.contains("nginx")) && secure_hosts.contains(host);
        // `serviceName` and `servicePort` are the keys before networking.k8s.io/v1.
        let service = target.get("service");
        let name = service.get("name").or(target.get("serviceName"));
        let port = service
            .get("port")
            .get("number")
            .or(service.get("port").get("name"))
            .or(target.get("servicePort"));
        if let Some(backend) = backend(objects, pods, ingress.namespace, name, port) {
            publish(
                objects,
                pods,
                &backend,
                &format!("{host}{path}"),
                route,
                target,
            );
        }
    };
    for rule in spec.get("rules").items() {
        let host = rule.get("host").text().unwrap_or("*");
        for entry in rule.get("http").get("paths").items() {
            let path = entry.get("path").text().unwrap_or("/");
            if !path.starts_with('/') || path.contains(['(', '*', '$', '[', '|', '?', '{']) {
                entry.refuse(format!("the path `{path}` is not supported; use a prefix or an exact path, without patterns"));
                continue;
            }
            let path_match =
                match entry
                    .get("pathType")
                    .one_of(&["Prefix", "Exact", "ImplementationSpecific"])
                {
                    Some("Exact") => Some(PathMatch::Exact),
                    Some("Prefix") => None,
                    _ => (path != "/").then_some(PathMatch::StartsWith),
                };
            let path = if path_match.is_none() {
                path.trim_end_matches('/')
            } else {
                path
            };
            add(host, path, path_match, entry.get("backend"));
        }
    }
    let fallback = spec.get("defaultBackend").or(spec.get("backend"));
    if !fallback.is_empty() {
        add("*", "", None, fallback);
    }
}

/// Accepts the harmless annotations of an Ingress or IngressRoute, and returns its class.
pub(super) fn class<'a>(object: &Object<'a>, options: &RouteRequest) -> &'a str {
    let annotations = object.annotations();
    annotations
        .entries()
        .filter(|it| has_prefix(ROUTE_ANNOTATIONS, it.key))
        .for_each(Field::accept);
    let field = object
        .spec()
        .get("ingressClassName")
        .or(annotations.get("kubernetes.io/ingress.class"));
    let class = field.string();
    if !is_public(class) && options.allow.is_empty() {
        field.error(format!(
            "the class `{class}` may be private, but every ingress node serves every route; add an allow list, or use \
             the class `starling` to admit all clients"
        ));
    }
    class
}

fn is_public(class: &str) -> bool {
    class.is_empty()
        || is_in(PUBLIC_CLASSES, class)
        || class.split('-').any(|word| is_in("public external", word))
}

/// Adds the key and certificates of the TLS Secrets that an Ingress or IngressRoute names.
pub(super) fn certificates(objects: &Objects<'_>, object: &Object<'_>, desired: &mut DesiredJobs) {
    let tls = object.spec().get("tls");
    let entries = match object.kind {
        "Ingress" => tls.items().collect(),
        _ => vec![tls],
    };
    for tls in entries {
        certificate(objects, object, tls.get("secretName"), desired);
    }
}

/// Adds the key and certificates of the Secret that `field` names.
pub(super) fn certificate(
    objects: &Objects<'_>,
    object: &Object<'_>,
    field: Field<'_>,
    desired: &mut DesiredJobs,
) {
    let Some(name) = field.text() else { return };
    let data = super::secrets::find(objects, object.namespace, name, field).unwrap_or_default();
    let id = (object.project.to_owned(), name.to_owned());
    match ["tls.key", "tls.crt"].map(|key| data.get(key).map(Vec::as_slice)) {
        [Some(key), _] if str::from_utf8(key).is_ok_and(|it| hidden_secret(it).is_some()) => {
            desired.merged.hidden_certificates.extend((!object.is_stored()).then_some(id));
        }
        [Some(key), Some(chain)] => {
            if field.take(key.len() + chain.len() + object.project.len()) {
                desired.certificates.insert(id, [key, chain].join(&b'\n'));
            }
        }
        _ => field.warn(format!(
            "the files have no Secret `{name}` with `tls.key` and `tls.crt`, so ingress nodes use ACME or their \
             certificate directory; see `starling docs services/certificates`"
        )),
    }
}

/// Adds the route `name`, which is a host and a path, to the pods of a backend.
pub(super) fn publish(
    objects: &Objects<'_>,
    pods: &mut [Pod<'_>],
    backend: &Backend<'_>,
    name: &str,
    mut route: RouteRequest,
    at: Field<'_>,
) {
    if !at.budget().take_copy(&(name, &route)) {
        return;
    }
    route.protocol = route
        .protocol
        .or_else(|| service_protocol(&backend.service, backend.port));
    route.protocol = route
        .protocol
        .filter(|protocol| *protocol != RouteProtocol::Http);
    if let (Some(auth), Some((index, _))) = (&mut route.forward_auth, backend.targets.first())
        && let Some(url) = qualify(&pods[*index].template, &auth.url)
    {
        auth.url = url;
    }
    let is_same_name = |publish: &str| {
        publish
            .rsplit_once('=')
            .is_some_and(|(other, _)| other.eq_ignore_ascii_case(name))
    };
    let mut index = objects.pods.borrow_mut();
    let namesakes = index.routes.entry(name.to_ascii_lowercase()).or_default();
    for job in namesakes.iter().map(|at| &pods[*at].job) {
        if !at.budget().work(1 + job.publish.len() + job.routes.len()) {
            return;
        }
        let plain = job
            .publish
            .iter()
            .filter(|it| is_same_name(it))
            .map(RouteRequest::new);
        let routes = job.routes.iter().filter(|it| is_same_name(&it.publish));
        for mut other in plain.chain(routes.cloned()) {
            at.budget().work(size(&other) / VALUE);
            if (other.path_match == Some(PathMatch::Exact))
                != (route.path_match == Some(PathMatch::Exact))
            {
                continue;
            }
            // Routes for HTTP and for HTTPS with the same settings are one route for both.
            route.https_only &= other.https_only;
            (other.publish, other.https_only) = (String::new(), route.https_only);
            if other != route {
                return at.error(format!(
                    "another route for `{name}` has different settings; keep one of them"
                ));
            }
        }
    }
    for (index, port) in &backend.targets {
        let job = &mut pods[*index].job;
        route.publish = format!("{name}={port}");
        if !(at.budget().search(job.publish.len() + job.routes.len())
            && at.take(2 * size_of_val(&route) + size(&route)))
        {
            return;
        }
        namesakes.insert(*index);
        job.routes
            .retain(|other| other.publish != route.publish || other.path_match != route.path_match);
        let is_plain = route == RouteRequest::new(&route.publish) && !name.starts_with('*');
        if job.restart != Some(RestartPolicy::Always) {
            at.warn(format!(
                "the route also leads to `{}`, which the Service selects",
                job.name.as_deref().unwrap_or_default()
            ));
        }
        if is_plain && !job.publish.contains(&route.publish) {
            job.publish.push(route.publish.clone());
        } else if !is_plain {
            job.routes.push(route.clone());
        }
    }
}

/// Returns the protocol that a Service specifies for one of its ports.
pub(super) fn service_protocol(service: &Object<'_>, port: Field<'_>) -> Option<RouteProtocol> {
    let scheme = traefik::scheme(
        service
            .annotations()
            .get("traefik.ingress.kubernetes.io/service.serversscheme"),
    );
    scheme.or_else(
        || match (port.get("appProtocol").string(), port.get("name").string()) {
            ("kubernetes.io/h2c" | "h2c" | "grpc", _) => Some(RouteProtocol::H2c),
            ("https" | "HTTPS" | "kubernetes.io/wss", _) | ("", "https") => {
                Some(RouteProtocol::Https)
            }
            _ => None,
        },
    )
}

/// Applies the annotations of ingress-nginx. Returns the value of `ssl-redirect`.
fn nginx_annotations<'a>(
    objects: &Objects<'a>,
    ingress: &Object<'a>,
    route: &mut RouteRequest,
) -> Option<bool> {
    let annotations = ingress.annotations();
    let own = || {
        annotations.entries().filter_map(|it| {
            Some((
                NGINX
                    .iter()
                    .find_map(|prefix| it.key.strip_prefix(prefix))?,
                it,
            ))
        })
    };
    let get = |name: &str| {
        let mut all = own().filter(|(key, _)| *key == name).map(|it| it.1);
        let first = all.next().unwrap_or_else(|| annotations.absent());
        // Charts repeat an annotation under both prefixes. The audit refuses a different value.
        all.filter(|it| it.peek() == first.peek())
            .for_each(Field::accept);
        first
    };
    own()
        .filter(|(key, _)| is_in(NGINX_TUNING, key))
        .for_each(|(_, it)| it.accept());
    let list = |field: Field<'_>| -> Vec<String> {
        let entries = field.string().split(',').map(str::trim);
        entries
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect()
    };
    route.allow = list(get("allowlist-source-range").or(get("whitelist-source-range")));
    route.https_only = get("force-ssl-redirect").is_true();
    get("ssl-passthrough")
        .forbid_true("the ingress terminates TLS; use a Service of type LoadBalancer");
    get("use-regex").forbid_true("paths are prefixes or exact");
    get("satisfy").one_of(&["all"]);
    route.protocol = match get("backend-protocol").one_of(&["HTTP", "HTTPS", "GRPC"]) {
        Some("HTTPS") => Some(RouteProtocol::Https),
        Some("GRPC") => Some(RouteProtocol::H2c),
        other => other.map(|_| RouteProtocol::Http),
    };
    if get("auth-type").one_of(&["basic"]).is_some() {
        let mut auth = BasicAuthRequest::default();
        let is_map = get("auth-secret-type").one_of(&["auth-file", "auth-map"]) == Some("auth-map");
        let secret = get("auth-secret");
        let (namespace, name) = secret
            .string()
            .split_once('/')
            .unwrap_or_else(|| (ingress.namespace, secret.string()));
        for (key, text) in secret_texts(objects, namespace, name, secret) {
            match is_map {
                true => auth.users.push(format!("{key}:{}", text.trim())),
                false if key == "auth" => auth.users.extend(users(&text)),
                false => {}
            }
        }
        auth.realm = get("auth-realm").owned();
        route.basic_auth = Some(auth);
    }
    if let Some(url) = get("auth-url").text() {
        let mut auth = ForwardAuthRequest {
            url: url.to_owned(),
            response_headers: list(get("auth-response-headers")),
            request_headers: Vec::new(),
        };
        if let Some(page) = get("auth-signin").text() {
            let known = SIGN_IN_VARIABLES
                .iter()
                .fold(page.to_owned(), |page, name| page.replace(name, ""));
            if known.contains('$') {
                get("auth-signin").error(format!(
                    "`auth-signin` supports only the variables {}",
                    SIGN_IN_VARIABLES.join(", ")
                ));
            }
            auth.url = format!(
                "{url}{}{SIGN_IN}{page}",
                if url.matches('/').count() < 3 {
                    "/"
                } else {
                    ""
                }
            );
        }
        route.forward_auth = Some(auth);
        get("auth-method").one_of(&["GET"]);
        if url.contains('$') {
            get("auth-url").error("nginx variables are not supported in `auth-url`; write the URL");
        }
    }
    let rewrite = get("rewrite-target");
    let paths = ingress
        .spec()
        .get("rules")
        .items()
        .flat_map(|rule| rule.get("http").get("paths").items());
    let mut paths = paths.map(|entry| entry.get("path").string());
    // ingress-nginx does not rewrite a path that equals the target.
    if rewrite
        .text()
        .is_some_and(|target| paths.any(|path| path != target))
    {
        rewrite.forbid("use a Traefik Middleware with `stripPrefix`");
    }
    get("ssl-redirect").boolean()
}

/// Returns the entries of a Secret as text.
pub(super) fn secret_texts(
    objects: &Objects<'_>,
    namespace: &str,
    name: &str,
    at: Field<'_>,
) -> Vec<(String, String)> {
    let data = super::secrets::find(objects, namespace, name, at)
        .or_else(|| at.refused(super::secrets::absent(name, None, at)))
        .unwrap_or_default();
    // The texts are split into lines, joined, and split at commas.
    let parts = |bytes: &[u8]| 1 + bytes.iter().filter(|byte| b",\n".contains(byte)).count();
    data.iter()
        .take_while(|(key, bytes)| {
            at.take(0) && at.take(2 * (VALUE * parts(bytes) + key.len() + 2 * bytes.len()))
        })
        .map(|(key, bytes)| (key.clone(), String::from_utf8_lossy(bytes).into_owned()))
        .collect()
}

/// Returns the entries of an htpasswd file.
pub(super) fn users(text: &str) -> impl Iterator<Item = String> {
    let lines = text.lines().map(str::trim);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
}
