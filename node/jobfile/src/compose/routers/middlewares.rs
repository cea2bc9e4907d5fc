//! Converts Traefik middlewares to the options of a route.

use starling_api::RouteRequest;
use starling_sorted::SortedMap;

use super::{Settings, is_true, list, local_name};
use crate::budget::{Budget, size};

/// Maximum number of middlewares of a router, including those in chains.
const MAX_MIDDLEWARES: usize = 64;
/// The settings of the `headers` middleware that set a response header, with the value for those that are switches.
const RESPONSE_HEADERS: [(&str, &str, Option<&str>); 9] = [
    ("framedeny", "x-frame-options", Some("DENY")),
    (
        "contenttypenosniff",
        "x-content-type-options",
        Some("nosniff"),
    ),
    (
        "browserxssfilter",
        "x-xss-protection",
        Some("1; mode=block"),
    ),
    ("customframeoptionsvalue", "x-frame-options", None),
    ("custombrowserxssvalue", "x-xss-protection", None),
    ("contentsecuritypolicy", "content-security-policy", None),
    ("referrerpolicy", "referrer-policy", None),
    ("permissionspolicy", "permissions-policy", None),
    ("featurepolicy", "feature-policy", None),
];

/// The middlewares of a file. `None` if services define one differently.
pub(super) type Definitions = SortedMap<String, Option<Settings>>;

/// Applies a router's middlewares to `route`. Returns a problem for each that is not honoured.
pub(super) fn apply(
    definitions: &Definitions,
    names: &str,
    route: &mut RouteRequest,
    notes: &mut Vec<String>,
    budget: &Budget,
) -> Vec<String> {
    let mut pending: Vec<String> = list(names).into_iter().rev().collect();
    let (mut problems, mut seen) = (Vec::new(), Vec::new());
    while let Some(name) = pending.pop() {
        if !budget.search(seen.len()) {
            break;
        }
        if seen.contains(&name) {
            continue;
        }
        if seen.len() == MAX_MIDDLEWARES {
            return vec![format!("it has more than {MAX_MIDDLEWARES} middlewares")];
        }
        let applied = match local_name(&name).and_then(|name| definitions.get(name)) {
            None => Err(
                "is not defined by a label in this file, or shared with `x-share-middlewares`"
                    .to_owned(),
            ),
            Some(None) => Err("has conflicting definitions".to_owned()),
            // The settings are split into lists, and a chain may repeat them.
            Some(Some(settings)) if !budget.take(16 * size(settings)) => return Vec::new(),
            Some(Some(settings)) => {
                match settings.get("chain.middlewares") {
                    Some(chain) if settings.len() == 1 => {
                        pending.extend(list(chain).into_iter().rev());
                        Ok(())
                    }
                    _ if settings.keys().all(|key| kind(key) == "compress") => {
                        notes.push(format!("middleware `{name}` has no effect: the ingress does not compress responses"));
                        Ok(())
                    }
                    _ => apply_one(settings, route),
                }
            }
        };
        problems.extend(
            applied
                .err()
                .map(|why| format!("middleware `{name}` {why}")),
        );
        seen.push(name);
    }
    problems
}

fn kind(key: &str) -> &str {
    key.split('.').next().unwrap_or_default()
}

/// Applies one middleware that is not a chain. The error completes a sentence that starts with its name.
pub(crate) fn apply_one(settings: &Settings, route: &mut RouteRequest) -> Result<(), String> {
    for kind in settings.keys().map(|key| kind(key)) {
        let is_repeated = match kind {
            "basicauth" => route.basic_auth.is_some(),
            "forwardauth" => route.forward_auth.is_some(),
            "ipallowlist" | "ipwhitelist" => !route.allow.is_empty(),
            "stripprefix" => !route.strip_prefix.is_empty(),
            _ => false,
        };
        if is_repeated {
            return Err(format!("is the router's second `{kind}`"));
        }
        let mut headers = route.request_headers.keys();
        let is_rewritten =
            !route.strip_prefix.is_empty() || headers.any(|it| it != "x-forwarded-proto");
        let is_too_late = match kind {
            "basicauth" => {
                route.forward_auth.is_some() || route.request_headers.contains_key("authorization")
            }
            "forwardauth" => is_rewritten,
            _ => false,
        };
        if is_too_late {
            return Err(
                "must come first, because the ingress authenticates a request before it changes it"
                    .to_owned(),
            );
        }
    }
    for (key, value) in settings {
        set(route, key, value, settings).ok_or_else(|| match key.contains(".ipstrategy") {
            true => format!("uses `{key}`, which the daemon's `trusted_proxies` replaces"),
            false => format!("uses `{key}`, which is not supported"),
        })?;
    }
    Ok(())
}

/// Applies one of a middleware's `settings`. `None` if it is not supported.
fn set(route: &mut RouteRequest, key: &str, value: &str, settings: &Settings) -> Option<()> {
    match key.split_once('.')? {
        ("basicauth", key) => {
            let auth = route.basic_auth.get_or_insert_default();
            match key {
                "users" => auth.users = list(value),
                "realm" => auth.realm = Some(value.to_owned()),
                "headerfield" => auth.user_header = Some(value.to_owned()),
                "removeheader" => auth.remove_header = is_true(value),
                _ => return None,
            }
        }
        ("forwardauth", key) => {
            let auth = route.forward_auth.get_or_insert_default();
            match key {
                "address" => auth.url = value.to_owned(),
                "authrequestheaders" => auth.request_headers = list(value),
                "authresponseheaders" => auth.response_headers = list(value),
                // `trusted_proxies` decides which headers are trusted, and responses are not buffered.
                "trustforwardheader" | "maxresponsebodysize" => {}
                _ => return None,
            }
        }
        // An empty list would admit every client.
        ("ipallowlist" | "ipwhitelist", "sourcerange") => {
            route.allow = Some(list(value)).filter(|ranges| !ranges.is_empty())?;
        }
        ("stripprefix", "prefixes") => route.strip_prefix = list(value),
        ("stripprefix", "forceslash") | ("redirectscheme", "permanent") => {}
        ("redirectscheme", "scheme") if value == "https" => route.https_only = true,
        ("redirectscheme", "port") if value == "443" => {}
        ("headers", key) => set_header(route, key, value, settings)?,
        _ => return None,
    }
    Some(())
}

fn set_header(route: &mut RouteRequest, key: &str, value: &str, settings: &Settings) -> Option<()> {
    let responses = &mut route.response_headers;
    match key.split_once('.').unwrap_or((key, "")) {
        ("customrequestheaders", name) => {
            drop(route.request_headers.insert(name.into(), value.into()))
        }
        ("customresponseheaders", name) => drop(responses.insert(name.into(), value.into())),
        ("sslredirect", "") => route.https_only |= is_true(value),
        ("stsseconds", "") if value != "0" => {
            let mut policy = format!("max-age={value}");
            for (key, word) in [
                ("headers.stsincludesubdomains", "; includeSubDomains"),
                ("headers.stspreload", "; preload"),
            ] {
                if settings.get(key).is_some_and(|on| is_true(on)) {
                    policy.push_str(word);
                }
            }
            responses.insert("strict-transport-security".into(), policy);
        }
        ("stsseconds" | "stsincludesubdomains" | "stspreload" | "forcestsheader", "") => {}
        _ => match RESPONSE_HEADERS.iter().find(|it| it.0 == key)? {
            (_, name, None) => drop(responses.insert((*name).into(), value.into())),
            (_, name, Some(text)) if is_true(value) => {
                responses
                    .entry((*name).into())
                    .or_insert_with(|| (*text).into());
            }
            _ => {}
        },
    }
    Some(())
}
