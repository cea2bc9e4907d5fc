//! The names of state outside named volumes: the host paths that a job writes to, and the anonymous volumes of its only
//! replica. Each has a row in the table of homes, under a name such as `shop/db:host:/srv/db`.

use std::borrow::Cow;
use std::fmt;

use starling_types::StaticHash;

use crate::container::clean_path;
use crate::job::JobSpec;
use crate::schedule::schedule_name;
use crate::volumes::{MAX_NAME, is_name};

/// Maximum length of a project's or job's name within the name of a row, in bytes.
const MAX_PART: usize = 80;
/// Maximum number of characters of a row's name that its [`plain_name`] repeats.
const MAX_HINT: usize = 60;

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

fn short_hash(text: &str) -> String {
    let hash = u128::from_be_bytes(StaticHash::of(text.as_bytes()).0);
    format!("{:016x}", hash >> 64)
}

/// A name, or its hash if it is too long or contains a separator.
fn part(name: &str) -> Cow<'_, str> {
    match name.len() > MAX_PART || name.contains(['/', ':']) {
        true => short_hash(name).into(),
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

    /// The data of the same job and kind at another path.
    #[must_use]
    pub fn at(&self, path: &'a str) -> Self {
        Self {
            path,
            ..self.clone()
        }
    }

    /// The beginning of the names of all rows that can concern its job.
    pub fn scope(&self) -> String {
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

/// Whether a row is about a host path.
pub fn is_host_path(name: &str) -> bool {
    LocalData::parse(name).is_some_and(|data| data.kind == LocalKind::HostPath)
}

/// Whether a row is about an anonymous volume.
pub fn is_anonymous(name: &str) -> bool {
    LocalData::parse(name).is_some_and(|data| data.kind == LocalKind::Anonymous)
}

/// Whether a text can be the name of a volume, named or anonymous.
pub fn is_volume(name: &str) -> bool {
    is_name(name) || (is_anonymous(name) && name.len() <= MAX_NAME)
}

/// A volume's name in a form that container runtimes and file systems accept. That of a named volume is unchanged.
pub fn plain_name(name: &str) -> Cow<'_, str> {
    let Some(data) = LocalData::parse(name) else {
        return name.into();
    };
    let words = [&*data.project, &*data.job, data.path].into_iter();
    let words = words.flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric()));
    let mut hint = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    hint.truncate(MAX_HINT);
    format!("starling-{hint}-{}", short_hash(name)).into()
}

/// The names of the rows for the host paths that a job writes to.
pub fn state_path_names(spec: &JobSpec) -> Vec<String> {
    let name = |path: String| LocalData::of(spec, LocalKind::HostPath, &path).name();
    spec.state_paths().map(name).collect()
}

impl JobSpec {
    /// The path of an anonymous volume, if the row is one of this job's.
    fn anonymous_path<'a>(&self, name: &'a str) -> Option<&'a str> {
        let data = LocalData::parse(name)?;
        (data == LocalData::of(self, LocalKind::Anonymous, data.path)).then_some(data.path)
    }

    /// Whether this row is an anonymous volume that is the state of the job's only replica.
    pub fn keeps_as_anonymous(&self, name: &str) -> bool {
        self.anonymous_path(name)
            .is_some_and(|path| self.keeps_anonymous_volume(path))
    }

    /// Whether its tasks may mount a volume, named or anonymous. An anonymous one stays in use after the job has got
    /// more replicas.
    pub fn uses_volume(&self, name: &str) -> bool {
        match self.anonymous_path(name) {
            Some(path) => self.run_of.is_none() && self.leaves_unmounted(path),
            None => self.named_volumes().any(|own| own == name),
        }
    }

    /// Whether a volume, named or anonymous, has state of this job.
    pub fn keeps_volume(&self, name: &str) -> bool {
        self.kept_volumes().any(|own| own == name) || self.keeps_as_anonymous(name)
    }

    /// The names of the volumes in a list of options, which has anonymous ones by their paths.
    pub fn volumes_listed(&self, list: &[String]) -> Vec<String> {
        let name = |entry: &String| match entry.starts_with('/') {
            true => LocalData::of(self, LocalKind::Anonymous, &clean_path(entry)).name(),
            false => entry.clone(),
        };
        list.iter().map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_anonymous_volume_has_its_own_valid_name() {
        let long = format!("db:volume:/{}", "é".repeat(120));
        let rows = [
            "a/b-c:volume:/d",
            "a-b/c:volume:/d",
            ":volume:/../..",
            &long,
        ];
        let names = rows.map(plain_name);
        assert!(names.iter().all(|name| is_name(name)), "{names:?}");
        assert_ne!(names[0], names[1]);
        assert_eq!(plain_name("shop_db"), "shop_db");
    }
}
