//! State outside named volumes: the host paths that a job writes to, and the anonymous volumes of its only replica.
//!
//! Each has a row in the table of homes, under a name such as `shop/db:host:/srv/db`. The row ties the job's tasks to that
//! node. The data is neither checked nor copied, so it has no local record and moves only by a user's command.

use std::borrow::Cow;
use std::fmt;

use starling_sorted::SortedMap;
use starling_wire::JobSpec;
use starling_wire::volumes::MAX_NAME;

use crate::schedule::schedule_name;
use crate::table::short_hash;

/// Maximum length of a project's or job's name within the name of a row, in bytes.
const MAX_PART: usize = 80;

/// Where local data is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalKind {
    /// In a file or directory of the node.
    HostPath,
    /// In a volume of the container runtime that the job does not name.
    Anonymous,
}

impl LocalKind {
    const fn word(self) -> &'static str {
        match self {
            Self::HostPath => "host",
            Self::Anonymous => "volume",
        }
    }
}

/// The parts of a row's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalData<'a> {
    /// The job's project, which may be empty.
    pub project: Cow<'a, str>,
    /// The job's name, which its versions and runs share.
    pub job: Cow<'a, str>,
    /// Where the data is stored.
    pub kind: LocalKind,
    /// The host path, or the path of the anonymous volume in the container.
    pub path: &'a str,
}

/// A name, or its hash if it is too long or contains a separator.
fn part(name: &str) -> Cow<'_, str> {
    match name.len() > MAX_PART || name.contains(['/', ':']) {
        true => format!("{:016x}", short_hash(name.as_bytes())).into(),
        false => name.into(),
    }
}

impl<'a> LocalData<'a> {
    /// The data of a job at a path.
    pub fn of(spec: &'a JobSpec, kind: LocalKind, path: &'a str) -> Self {
        let job = match spec.run_of {
            Some(_) => schedule_name(spec),
            None => &spec.name,
        };
        Self {
            project: part(&spec.project),
            job: part(job),
            kind,
            path,
        }
    }

    /// Reads the name of a row. Returns `None` for a named volume, whose name has no colon.
    pub fn parse(name: &'a str) -> Option<Self> {
        let (owner, rest) = name.split_once(':')?;
        let (word, path) = rest.split_once(':')?;
        let (project, job) = owner.split_once('/').unwrap_or(("", owner));
        let mut kinds = [LocalKind::HostPath, LocalKind::Anonymous].into_iter();
        Some(Self {
            project: project.into(),
            job: job.into(),
            kind: kinds.find(|kind| kind.word() == word)?,
            path,
        })
    }

    /// The name of its row. Paths that differ only after about a hundred bytes may share one.
    pub fn name(&self) -> String {
        let mut name = self.to_string();
        while name.len() > MAX_NAME {
            name.pop();
        }
        name
    }

    /// The beginning of the names of all rows that can concern its job.
    fn scope(&self) -> String {
        match &*self.project {
            "" => format!("{}:", self.job),
            project => format!("{project}/"),
        }
    }
}

impl fmt::Display for LocalData<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.project.is_empty() {
            write!(f, "{}/", self.project)?;
        }
        write!(f, "{}:{}:{}", self.job, self.kind.word(), self.path)
    }
}

/// Whether a row is about local data.
pub fn is_local_data(name: &str) -> bool {
    LocalData::parse(name).is_some()
}

pub(crate) fn is_anonymous(name: &str) -> bool {
    LocalData::parse(name).is_some_and(|data| data.kind == LocalKind::Anonymous)
}

/// The names of the rows for the host paths that a job writes to.
pub fn state_path_names(spec: &JobSpec) -> Vec<String> {
    let name = |path: String| LocalData::of(spec, LocalKind::HostPath, &path).name();
    spec.state_paths().map(name).collect()
}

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
    let Some(data) = LocalData::parse(name) else {
        return false;
    };
    match data.kind {
        LocalKind::HostPath => state_path_names(spec).iter().any(|own| own == name),
        LocalKind::Anonymous => {
            data == LocalData::of(spec, data.kind, data.path)
                && spec.keeps_anonymous_volume(data.path)
        }
    }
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
        assert!(!is_local_data("shop_db"));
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
