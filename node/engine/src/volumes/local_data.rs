//! The rows of host paths and anonymous volumes tie a job's tasks to a node.
//!
//! An anonymous volume is checked, copied and moved like a named one. A host path is not, so it has no local record and
//! moves only by a user's command.

use starling_sorted::SortedMap;
use starling_wire::JobSpec;
use starling_wire::local_data::{LocalData, LocalKind, state_path_names};

/// The entries of a map by row name that can concern a job.
pub(crate) fn in_scope<'a, T>(
    rows: &'a SortedMap<String, T>,
    spec: &JobSpec,
) -> Vec<(&'a str, &'a T)> {
    if rows.is_empty() || !spec.may_have_local_data() {
        return Vec::new();
    }
    let scope = LocalData::of(spec, LocalKind::HostPath, "").scope();
    let rows = rows.range(scope.clone()..);
    let rows = rows.take_while(|(name, _)| name.starts_with(&scope));
    rows.map(|(name, row)| (name.as_str(), row)).collect()
}

/// Whether a row is about data that this version of a job keeps.
pub(crate) fn is_own(spec: &JobSpec, name: &str) -> bool {
    spec.keeps_as_anonymous(name) || state_path_names(spec).iter().any(|own| own == name)
}

/// Chooses the rows that decide where an unpinned job runs, among those [`in_scope`] that have a node.
///
/// These are its own. A job without data of its own follows the first host path of its project that it mounts, so services
/// that share a directory, or a renamed service, find it. Its own data takes precedence, because services that ran on
/// several nodes before they had rows could otherwise run on none.
pub(crate) fn ties<'a, T>(
    spec: &JobSpec,
    mut rows: Vec<(&'a str, T)>,
    has_named_home: bool,
) -> Vec<(&'a str, T)> {
    if has_named_home || rows.iter().any(|(name, _)| is_own(spec, name)) {
        rows.retain(|(name, _)| is_own(spec, name));
        return rows;
    }
    rows.retain(|(name, _)| {
        LocalData::parse(name)
            .is_some_and(|data| data.kind == LocalKind::HostPath && spec.sees_state_path(data.path))
    });
    rows.truncate(1);
    rows
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::volumes::MAX_NAME;
    use starling_wire::{Container, Restart};

    use super::*;

    fn service(project: &str, name: &str, mounts: &[&str]) -> JobSpec {
        let volumes = mounts.iter().map(|mount| mount.parse().unwrap());
        JobSpec {
            project: project.into(),
            name: name.into(),
            count: 1,
            restart: Restart::Always,
            container: Some(Box::new(Container {
                volumes: volumes.collect(),
                ..Container::default()
            })),
            ..JobSpec::default()
        }
    }

    #[test]
    fn a_name_is_read_back_whatever_its_parts_contain() {
        let long = "é".repeat(200);
        for (project, job) in [("shop", "db"), ("", "db"), ("a/b", "c:d"), (&long, &long)] {
            let spec = service(project, job, &[&format!("/srv/{long}:/data")]);
            let names = state_path_names(&spec);
            assert!(names[0].len() <= MAX_NAME && is_own(&spec, &names[0]));
            let rows = SortedMap::from([(names[0].clone(), ())]);
            assert_eq!(in_scope(&rows, &spec).len(), 1);
            assert_eq!(in_scope(&rows, &service("other", job, &[])).len(), 0);
        }
        assert_eq!(LocalData::parse("shop_db"), None);
    }

    #[test]
    fn a_job_follows_its_own_data_or_else_the_path_that_it_mounts() {
        const ROWS: [&str; 3] = [
            "shop/db:host:/srv/db",
            "shop/dump:host:/srv",
            "shop/kv:volume:/data",
        ];
        for (job, mounts, expected) in [
            ("db", &["/srv/db:/data"][..], &ROWS[..1]),
            ("dump", &["/srv:/all"], &ROWS[1..2]),
            ("renamed", &["/srv/db/:/data"], &ROWS[..1]),
            ("reader", &["/srv/web:/www:ro"], &ROWS[1..2]),
            ("db", &["/srv/db:/data:shared"], &[]),
            ("proxy", &["/srv/docker.sock:/api"], &[]),
            ("kv", &[], &ROWS[2..]),
            ("kv", &["cache:/data:lost=empty"], &[]),
            ("web", &[], &[]),
        ] {
            let rows = ROWS.map(|name| (name, ())).into();
            let found = ties(&service("shop", job, mounts), rows, false);
            let found: Vec<&str> = found.iter().map(|(name, ())| *name).collect();
            assert_eq!(found, expected, "{job} {mounts:?}");
        }
    }
}
