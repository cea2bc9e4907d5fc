//! The host names that jobs publish.

use starling_api::JobRequest;
use starling_spec::route::ANY_HOST;

/// The hosts of a job's `publish` and `routes`, in lower case.
pub(super) fn published(job: &JobRequest) -> impl Iterator<Item = String> {
    let names = job
        .publish
        .iter()
        .chain(job.routes.iter().map(|route| &route.publish));
    names.map(|name| {
        name.split(['/', '='])
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase()
    })
}

/// Whether a route for `host` could get requests for a name that a route for `taken` serves. A route for all hosts is
/// only a fallback, so it has no claim on any name.
pub(super) fn competes(host: &str, taken: &str) -> bool {
    let covers = |pattern: &str, name: &str| {
        let domain = pattern.strip_prefix("*.");
        domain.is_some() && domain == name.split_once('.').map(|(_, domain)| domain)
    };
    host == taken || host == ANY_HOST || covers(host, taken) || covers(taken, host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_compete_if_a_request_can_match_both() {
        for (host, taken, expected) in [
            ("a.example", "a.example", true),
            ("*.example", "a.example", true),
            ("a.example", "*.example", true),
            ("*.example", "*.example", true),
            ("*", "a.example", true),
            ("*", "*", true),
            ("a.example", "*", false),
            ("b.example", "a.example", false),
            ("x.a.example", "a.example", false),
            ("*.a.example", "a.example", false),
            ("*.example", "x.a.example", false),
            ("a", "b", false),
        ] {
            assert_eq!(competes(host, taken), expected, "{host} {taken}");
        }
    }
}
