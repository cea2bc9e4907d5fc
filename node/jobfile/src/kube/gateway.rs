//! HTTPRoutes of the Gateway API, which become routes of the jobs behind their Services. The ingress nodes are the Gateway.

use std::collections::BTreeMap;

use starling_api::{PathMatch, RouteRequest};

use super::field::Field;
use super::ingress::{certificate, class, publish};
use super::objects::{Object, Objects, is_in};
use super::pod::Pod;
use super::services::backend;
use crate::desired_jobs::DesiredJobs;

/// Words in the name of a Gateway that is not meant for all clients.
const PRIVATE: &str = "internal private lan vpn tailscale";

/// Reads a Gateway: its listeners for HTTP and HTTPS, and their certificates.
pub(super) fn read(objects: &Objects<'_>, gateway: &Object<'_>, desired: &mut DesiredJobs) {
    gateway.spec().get("gatewayClassName").accept();
    for listener in gateway.spec().get("listeners").items() {
        listener.get("protocol").one_of(&["HTTP", "HTTPS"]);
        for key in ["name", "hostname", "port", "allowedRoutes"] {
            listener.get(key).accept();
        }
        listener.get("tls").get("mode").one_of(&["Terminate"]);
        for reference in listener.get("tls").get("certificateRefs").items() {
            reference.get("kind").one_of(&["Secret"]);
            reference.get("namespace").one_of(&[gateway.namespace]);
            certificate(objects, gateway, reference.get("name"), desired);
        }
    }
}

/// The listeners to which a route is attached.
#[derive(Default)]
struct Listeners {
    has_http: bool,
    hosts: Vec<String>,
}

fn listeners(objects: &Objects<'_>, route: &Object<'_>) -> Listeners {
    let mut all = Listeners::default();
    for parent in route.spec().get("parentRefs").required().items() {
        parent.get("group").accept();
        parent.get("kind").one_of(&["Gateway"]);
        let (name, section, port) = (
            parent.get("name").required().string(),
            parent.get("sectionName").text(),
            parent.get("port").text(),
        );
        if [name, section.unwrap_or_default()]
            .iter()
            .flat_map(|it| it.split('-'))
            .any(|word| is_in(PRIVATE, word))
        {
            parent.unsupported(format!("the Gateway `{name}` may be private, but every ingress node serves every route; use an Ingress with an allow list"));
        }
        let Some(gateway) = objects.find(
            "Gateway",
            parent.get("namespace").text().unwrap_or(route.namespace),
            name,
        ) else {
            all.has_http |= port != Some("443")
                && !section.is_some_and(|it| it.contains("https") || it.contains("secure"));
            continue;
        };
        let is_chosen = |it: &Field<'_>| {
            [("name", section), ("port", port)]
                .iter()
                .all(|(key, wanted)| wanted.is_none_or(|wanted| it.get(key).string() == wanted))
        };
        for listener in gateway.spec().get("listeners").items().filter(is_chosen) {
            all.has_http |= listener.get("protocol").string() == "HTTP";
            all.hosts
                .push(listener.get("hostname").text().unwrap_or("*").to_owned());
        }
    }
    all
}

pub(super) fn apply<'a>(objects: &Objects<'a>, route: &Object<'a>, pods: &mut [Pod<'a>]) {
    class(route, &RouteRequest::default());
    let (listeners, mut hosts) = (
        listeners(objects, route),
        route.spec().get("hostnames").texts(),
    );
    if hosts.is_empty() {
        hosts = if listeners.hosts.is_empty() {
            vec!["*".to_owned()]
        } else {
            listeners.hosts
        };
    }
    for rule in route.spec().get("rules").items() {
        let mut options = RouteRequest {
            https_only: !listeners.has_http,
            publish: String::new(),
            path_match: None,
            allow: Vec::new(),
            basic_auth: None,
            forward_auth: None,
            strip_prefix: Vec::new(),
            request_headers: Default::default(),
            response_headers: Default::default(),
            protocol: None,
        };
        let Some(strips) = filters(rule.get("filters"), &mut options) else {
            rule.get("matches").accept();
            continue;
        };
        let references = rule.get("backendRefs").required();
        let used: Vec<_> = references
            .items()
            .filter(|it| {
                it.get("weight").number::<u32>() != Some(0) || {
                    it.accept();
                    false
                }
            })
            .collect();
        if used.len() > 1 {
            references.warn(
                "`weight` has no effect: the requests are spread over the tasks of all backends",
            );
        }
        let paths = paths(rule);
        for reference in used {
            reference.get("kind").one_of(&["Service"]);
            let namespace = reference.get("namespace").text().unwrap_or(route.namespace);
            let Some(backend) = backend(
                objects,
                pods,
                namespace,
                reference.get("name"),
                reference.get("port"),
            ) else {
                continue;
            };
            let names = hosts
                .iter()
                .flat_map(|host| paths.iter().map(move |path| (host, path)));
            for (host, (path, path_match)) in
                names.take_while(|_| reference.budget().take_copy(&options))
            {
                let mut options = options.clone();
                options.path_match = *path_match;
                options
                    .strip_prefix
                    .extend((strips && !path.is_empty()).then(|| (*path).to_owned()));
                publish(
                    objects,
                    pods,
                    &backend,
                    &format!("{host}{path}"),
                    options,
                    reference,
                );
            }
        }
    }
}

fn paths(rule: Field<'_>) -> Vec<(&str, Option<PathMatch>)> {
    if rule.get("matches").is_empty() {
        return vec![("", None)];
    }
    let paths = rule.get("matches").items().map(|it| {
        let (kind, path) = (
            it.get("path").get("type"),
            it.get("path").get("value").text().unwrap_or("/"),
        );
        match kind.one_of(&["PathPrefix", "Exact"]) {
            Some("Exact") => (path, Some(PathMatch::Exact)),
            _ => (path.trim_end_matches('/'), None),
        }
    });
    paths.collect()
}

/// Applies a rule's filters. Returns whether they remove the matched prefix, or `None` for a rule that only redirects to
/// HTTPS, which the ingress does itself. The audit refuses the other settings.
fn filters(filters: Field<'_>, route: &mut RouteRequest) -> Option<bool> {
    let mut strips = Some(false);
    for filter in filters.items() {
        match filter.get("type").required().one_of(&[
            "RequestHeaderModifier",
            "ResponseHeaderModifier",
            "URLRewrite",
            "RequestRedirect",
        ]) {
            Some("RequestHeaderModifier") => headers(
                filter.get("requestHeaderModifier"),
                &mut route.request_headers,
            ),
            Some("ResponseHeaderModifier") => headers(
                filter.get("responseHeaderModifier"),
                &mut route.response_headers,
            ),
            Some("URLRewrite") => {
                let path = filter.get("urlRewrite").get("path");
                path.get("type").one_of(&["ReplacePrefixMatch"]);
                path.get("replacePrefixMatch").one_of(&["/"]);
                strips = strips.map(|_| path.exists());
            }
            Some(_) => {
                let redirect = filter.get("requestRedirect");
                redirect.get("scheme").required().one_of(&["https"]);
                redirect.get("port").one_of(&["443"]);
                redirect.get("statusCode").accept();
                filter.warn("`RequestRedirect` has no effect: the ingress redirects to HTTPS for the hosts that have a certificate, and for routes of HTTPS listeners");
                strips = None;
            }
            None => filter.accept(),
        }
    }
    strips
}

fn headers(modifier: Field<'_>, headers: &mut BTreeMap<String, String>) {
    for header in modifier.get("set").items() {
        headers.insert(
            header.get("name").required().string().to_owned(),
            header.get("value").string().to_owned(),
        );
    }
    headers.extend(
        modifier
            .get("remove")
            .texts()
            .into_iter()
            .map(|name| (name, String::new())),
    );
}
