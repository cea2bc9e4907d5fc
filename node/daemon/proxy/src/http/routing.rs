//! Chooses the route of a request from the routes of all jobs.

use std::cmp::Reverse;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use starling_sorted::Order as _;
use starling_wire::route::{ANY_HOST, Route};

use crate::JobRoutes;
use crate::http::path::{has_dot_segment, interpretations};
use crate::protocol::Routes;

/// A route of a job.
#[derive(Clone, Debug)]
pub(crate) struct Match {
    pub(crate) job: Arc<JobRoutes>,
    index: usize,
}

impl Match {
    pub(crate) fn route(&self) -> &Route {
        &self.job.routes[self.index]
    }

    /// Whether the task might interpret a normalized path as one outside this route, or as one that another route of
    /// the job restricts.
    pub(crate) fn is_ambiguous(&self, host: &str, path: &str) -> bool {
        let own = self.route();
        let stricter = self.job.routes.iter().filter(|other| {
            other.covers_host(host)
                && other.precedence() > own.precedence()
                && other.options.restricts_access()
                && other.options != own.options
        });
        let mut stricter: Vec<Route> = stricter.cloned().collect();
        if own.name.path.is_empty() && stricter.is_empty() {
            return false;
        }
        for route in &mut stricter {
            route.name.path.make_ascii_lowercase();
        }
        let escapes = |path: &String| {
            has_dot_segment(path) || stricter.iter().any(|route| route.covers(path))
        };
        interpretations(path).iter().any(escapes)
    }
}

/// The routes of all jobs, by host.
#[derive(Debug, Default)]
pub(crate) struct Table {
    /// Each list has the greatest precedence first, and is otherwise in the order of the jobs.
    hosts: FxHashMap<String, Vec<Match>>,
    /// The routes for `*.DOMAIN`.
    domains: FxHashMap<String, Vec<Match>>,
    any_host: Vec<Match>,
    expected: Vec<Route>,
}

impl Table {
    pub(crate) fn new(routes: &Routes) -> Self {
        let mut table = Self {
            expected: routes.expected.clone(),
            ..Self::default()
        };
        let all = routes.jobs.iter().flat_map(|job| {
            (0..job.routes.len()).map(|index| Match {
                job: Arc::clone(job),
                index,
            })
        });
        let mut all = Vec::from_iter(all);
        all.order_by_key(|it| Reverse(it.route().precedence()));
        for matched in all {
            let host = &matched.route().name.host;
            let list = match host.strip_prefix("*.") {
                Some(domain) => table.domains.entry(domain.to_owned()).or_default(),
                None if host == ANY_HOST => &mut table.any_host,
                None => table.hosts.entry(host.clone()).or_default(),
            };
            list.push(matched);
        }
        table
    }

    /// The routes with the greatest precedence among those that match. There are several if jobs share a name.
    pub(crate) fn best_matches(&self, host: &str, path: &str) -> Vec<Match> {
        let domain = std::iter::once_with(|| self.domains.get(host.split_once('.')?.1)).flatten();
        let lists = self
            .hosts
            .get(host)
            .into_iter()
            .chain(domain)
            .chain([&self.any_host]);
        let mut best = None;
        let matches = lists.flatten().filter(|it| it.route().covers(path));
        let matches = matches.take_while(|it| {
            *best.get_or_insert_with(|| it.route().precedence()) == it.route().precedence()
        });
        matches.cloned().collect()
    }

    /// Whether a route from before the daemon's start is still missing, and would be better than `best`.
    pub(crate) fn expects_better(&self, host: &str, path: &str, best: Option<&Match>) -> bool {
        let mut expected = self
            .expected
            .iter()
            .filter(|it| it.covers_host(host) && it.covers(path));
        expected.any(|it| best.is_none_or(|best| it.precedence() > best.route().precedence()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use starling_wire::JobId;
    use starling_wire::route::PathMatch;

    use super::*;

    pub(crate) fn route(text: &str) -> Route {
        Route::parse(text, PathMatch::Prefix).unwrap()
    }

    pub(crate) fn job(routes: Vec<Route>) -> Table {
        let jobs = vec![Arc::new(JobRoutes::new(JobId(7), routes))];
        Table::new(&Routes {
            jobs,
            ..Routes::default()
        })
    }

    #[test]
    fn the_most_specific_route_wins() {
        let names = [
            "a.b=1",
            "a.b/api=2",
            "a.b/api/v2=3",
            "*.b/api/v1=4",
            "*/x=5",
        ];
        let mut routes = names.map(route).to_vec();
        routes.push(Route::parse("a.b/api=6", PathMatch::Exact).unwrap());
        let jobs = job(routes);
        for (host, path, expected) in [
            ("a.b", "/apis", &[1][..]),
            ("a.b", "/api/v1", &[2]),
            ("a.b", "/api/v2/x", &[3]),
            ("c.b", "/api/v1", &[4]),
            ("c.b", "/x", &[5]),
            ("a.b", "/api", &[6]),
            ("c.b", "/", &[]),
        ] {
            let matches = jobs.best_matches(host, path);
            let ports: Vec<u16> = matches.iter().map(|it| it.route().name.port).collect();
            assert_eq!(ports, expected, "{host}{path}");
        }
    }

    #[test]
    fn paths_that_a_task_may_read_as_another_route_are_ambiguous() {
        let mut routes = ["a.b=1", "a.b/x/Admin=1", "c.d/public=1", "e.f=1"].map(route);
        routes[1].options.allow = vec!["10.0.0.1".parse().unwrap()];
        let jobs = job(routes.to_vec());
        let is_ambiguous = |host, path| jobs.best_matches(host, path)[0].is_ambiguous(host, path);
        for path in [
            "//x/Admin",
            "/x%2fAdmin",
            "/x\\Admin",
            "/x%5CAdmin/y",
            "/x/Admin;a=1",
            "/x;a%2fb/Admin",
            "/x/admin",
            "/y/..%2fx/Admin",
        ] {
            assert!(is_ambiguous("a.b", path), "{path}");
        }
        for path in ["/public/..%2Fx", "/public/..;/x", "/public/..\\x"] {
            assert!(is_ambiguous("c.d", path), "{path}");
            assert!(!is_ambiguous("e.f", path), "{path}");
        }
        assert!(!is_ambiguous("a.b", "/x/Admin/a%2Fb") && !is_ambiguous("a.b", "/a%2Fb//c;d"));
        assert!(!is_ambiguous("c.d", "/public/a%2Fb"));
    }
}
