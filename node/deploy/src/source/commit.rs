//! Selects the files of a commit that define a project. A repository also has files for other purposes, and no user
//! names the right ones.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use starling_jobfile::checkout::{Absence, Checkout};
use starling_jobfile::compose::Asked;
use starling_jobfile::kube::{self, kustomization};
use starling_jobfile::text_file;

use super::files::{COMPOSE_FILES, EXTENSIONS, OVERRIDE_FILES, existing};
use super::{Draft, kustomize};
use crate::DeployError;

/// The beginnings of lines of which a job file has at least one.
const JOB_KEYS: [&str; 6] = ["[[job", "job", "command", "image", "vm", "[vm]"];
/// Number of bytes of a file by which its kind is judged.
const MAX_JUDGED: u64 = 4 << 20;

/// A file or a directory below the followed path that is not read.
#[derive(Debug)]
pub struct Skipped {
    pub path: PathBuf,
    /// The reason, if it may define jobs.
    pub reason: Option<&'static str>,
}

impl Skipped {
    /// Whether the project has used the part after all, as through `include`.
    pub fn was_used(&self, checkout: &Checkout) -> bool {
        let inside = existing(&self.path, &COMPOSE_FILES);
        inside
            .iter()
            .chain([&self.path])
            .any(|file| checkout.was_used(file))
    }

    /// Whether the definition of a job may have moved here, or has become unrecognisable.
    pub fn may_define(&self, job: &str) -> bool {
        let is_separator = |c: char| !c.is_alphanumeric() && !"-_".contains(c);
        self.reason.is_some()
            || start_of(&self.path)
                .split(is_separator)
                .any(|word| word == job)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A Compose file, or a directory with a default one.
    Compose,
    /// The file of a kustomization.
    Kustomization,
    /// A manifest or a job file.
    Definition,
    Chart,
    /// A submodule, which git leaves empty.
    Submodule,
    Unrelated,
}

fn start_of(file: &Path) -> String {
    let mut bytes = Vec::new();
    // A file that cannot be read defines nothing.
    let _ =
        std::fs::File::open(file).and_then(|file| file.take(MAX_JUDGED).read_to_end(&mut bytes));
    text_file::decode(bytes).unwrap_or_default()
}

fn has_extension(file: &Path) -> bool {
    file.extension()
        .is_some_and(|end| EXTENSIONS.iter().any(|it| end == *it))
}

fn kind_of_file(file: &Path, checkout: &Checkout) -> Kind {
    let text = start_of(file);
    let has_line = |keys: &[&str]| {
        text.lines()
            .any(|line| keys.iter().any(|key| line.starts_with(key)))
    };
    let is_opaque = match checkout.absence(file) {
        // The keys of a file of SOPS are readable.
        Some(Absence::Encrypted) => !text.contains("sops"),
        absence => absence.is_some(),
    };
    if is_opaque {
        // The reader refuses it.
        Kind::Definition
    } else if file.extension().is_some_and(|end| end == "toml") {
        match has_job_key(&text) {
            true => Kind::Definition,
            false => Kind::Unrelated,
        }
    } else if kube::is_manifest(&text) {
        Kind::Definition
    } else if has_line(&["services:", "include:"]) && has_container_key(&text) {
        Kind::Compose
    } else {
        Kind::Unrelated
    }
}

/// Whether a job file's keys come before any table of another program.
fn has_job_key(text: &str) -> bool {
    let lines = text.lines().map(str::trim_start);
    let names = lines.map(|line| line.split([' ', '=', '\t']).next().unwrap_or_default());
    let is_job_key = |name: &&str| JOB_KEYS.contains(name) || name.starts_with(JOB_KEYS[0]);
    let mut own = names.filter(|name| is_job_key(name) || name.starts_with('['));
    own.next().is_some_and(|name| is_job_key(&name))
}

/// Dashboards and CI systems also have the keys `services` and `include`.
fn has_container_key(text: &str) -> bool {
    ["image:", "build:", "extends:", "compose"]
        .iter()
        .any(|key| text.contains(key))
}

fn kind_of_directory(directory: &Path) -> Option<(Kind, PathBuf)> {
    if !existing(directory, &COMPOSE_FILES).is_empty() {
        Some((Kind::Compose, directory.to_owned()))
    } else if let Some(file) = kustomization::file_in(directory) {
        Some((Kind::Kustomization, file))
    } else {
        let is_chart = directory.join("Chart.yaml").is_file();
        is_chart.then(|| (Kind::Chart, directory.to_owned()))
    }
}

/// The reason why a commit's files below a directory are not read, if that is so.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cover {
    None,
    Hidden,
    /// A Compose file, a kustomization or a chart names the files that it uses.
    Project,
}

struct Search<'a> {
    checkout: &'a Checkout,
    ignored: &'a [String],
    selected: Vec<(Kind, PathBuf)>,
    skipped: Vec<Skipped>,
}

impl Search<'_> {
    fn is_ignored(&self, path: &Path) -> bool {
        let path = path.strip_prefix(".").unwrap_or(path);
        self.ignored
            .iter()
            .any(|ignored| path.starts_with(ignored.trim_start_matches("./")))
    }

    fn add(&mut self, kind: Kind, path: PathBuf, cover: Cover) {
        let reason = match (kind, cover) {
            (Kind::Unrelated, Cover::None) => None,
            (Kind::Unrelated, _) => return,
            (Kind::Chart, _) => Some("it is a Helm chart"),
            (Kind::Submodule, _) => Some("it is a submodule"),
            (_, Cover::Hidden) => Some("it is hidden"),
            (_, Cover::Project) => {
                Some("the Compose file or the kustomization above it does not name it")
            }
            (_, Cover::None) => return self.selected.push((kind, path)),
        };
        self.skipped.push(Skipped { path, reason });
    }

    fn visit(&mut self, directory: &Path, mut cover: Cover) -> std::io::Result<()> {
        let entries = directory.read_dir()?.map(|entry| Ok(entry?.path()));
        let mut entries = entries.collect::<std::io::Result<Vec<_>>>()?;
        entries.sort();
        if entries.is_empty() && self.checkout.broken_links_in(directory).next().is_none() {
            self.add(Kind::Submodule, directory.to_owned(), cover);
        }
        let own = kind_of_directory(directory);
        if let Some((kind, path)) = own.clone() {
            self.add(kind, path, cover);
            if kind == Kind::Chart {
                return Ok(());
            }
            cover = Cover::Project;
        }
        for entry in entries {
            let name = entry.file_name().unwrap_or_default().to_string_lossy();
            let is_hidden = name.starts_with('.');
            let cover = if is_hidden && cover == Cover::None {
                Cover::Hidden
            } else {
                cover
            };
            let is_main = [&COMPOSE_FILES[..], &OVERRIDE_FILES, &kustomization::FILES]
                .concat()
                .contains(&&*name);
            if self.is_ignored(&entry) {
                continue;
            } else if entry.is_dir() {
                self.visit(&entry, cover)?;
            } else if has_extension(&entry) && !(is_main && own.is_some()) {
                self.add(kind_of_file(&entry, self.checkout), entry, cover);
            }
        }
        Ok(())
    }

    /// A link that leads nowhere may have been a definition, or a directory of them.
    fn add_broken_links(&mut self, directory: &Path) -> Result<(), DeployError> {
        let has_project = kind_of_directory(directory).is_some();
        for link in self.checkout.broken_links_in(directory) {
            let is_hidden = link
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            if has_project || is_hidden || self.is_ignored(link) {
                continue;
            }
            if has_extension(link) {
                return Err(usage(format!(
                    "{}: {}",
                    link.display(),
                    Absence::BrokenLink
                )));
            }
            self.skipped.push(Skipped {
                path: link.to_owned(),
                reason: Some("it is a link that leads out of the repository"),
            });
        }
        Ok(())
    }

    /// Fails unless the selected files can form one project.
    fn check(&self, directory: &Path) -> Result<(), DeployError> {
        let mut others = self.selected.iter();
        let Some((_, first)) = others.next() else {
            let shown = directory.display();
            return Err(usage(match directory.join("Chart.yaml").is_file() {
                true => format!(
                    "{shown} is a Helm chart; commit the output of `helm template`, and follow that with --path"
                ),
                false => format!(
                    "{shown} has no Compose file, manifest or job file; choose another --path, or stop the project with `starling down`"
                ),
            }));
        };
        match others.next() {
            Some((_, second)) if self.selected.iter().any(|(kind, _)| *kind == Kind::Compose) => {
                Err(usage(format!(
                    "{} and {} cannot form one project; follow each with its own --path and --project, or leave one out with --ignore",
                    first.display(),
                    second.display()
                )))
            }
            _ => Ok(()),
        }
    }
}

const fn usage(text: String) -> DeployError {
    DeployError::Usage(text)
}

impl Draft {
    /// Reads the definitions in a file of a commit, or in a directory and those below it. Also returns the parts that it
    /// has not selected, of which the parser may still use some.
    pub fn of_commit(
        checkout: &Checkout,
        path: &Path,
        asked: Asked<'_>,
    ) -> Result<(Self, Vec<Skipped>), DeployError> {
        let mut search = Search {
            checkout,
            ignored: asked.ignore,
            selected: Vec::new(),
            skipped: Vec::new(),
        };
        if path.is_dir() {
            let visited = search.visit(path, Cover::None);
            visited.map_err(|error| usage(format!("{}: {error}", path.display())))?;
            search.add_broken_links(path)?;
            search.check(path)?;
        } else if kustomization::FILES.iter().any(|name| path.ends_with(name)) {
            search.selected.push((Kind::Kustomization, path.to_owned()));
        } else {
            search.selected.push((Kind::Definition, path.to_owned()));
        }
        let mut draft = Self {
            inputs: Vec::new(),
            env_files: None,
            warnings: Vec::new(),
        };
        let (rendered, plain): (Vec<_>, Vec<_>) = search
            .selected
            .into_iter()
            .partition(|(kind, _)| *kind == Kind::Kustomization);
        for (_, file) in rendered {
            draft.inputs.push(kustomize::render(file, asked.ignore)?);
        }
        // A kustomization may name the files beside its directory.
        let plain = plain
            .into_iter()
            .map(|(_, path)| path)
            .filter(|path| !checkout.was_used(path));
        let plain = Vec::from_iter(plain);
        if !plain.is_empty() {
            let rendered = std::mem::replace(&mut draft, Self::read(&plain, asked)?);
            draft.inputs.extend(rendered.inputs);
        }
        Ok((draft, search.skipped))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const COMPOSE: &str = "services:\n  web:\n    image: x\n";
    const JOB: &str = "[[job]]\nname = 'db'\ncommand = ['x']\n";

    /// The selected files, and the skipped parts that may define the job `db`.
    fn select(files: &[(&str, &str)]) -> Result<(Vec<String>, Vec<String>), String> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = root.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let checkout = Checkout::open(root.path()).unwrap();
        let read = Draft::of_commit(&checkout, checkout.root(), Asked::default());
        let (draft, skipped) = read.map_err(|error| error.to_string())?;
        let short = |path: &Path| {
            path.strip_prefix(checkout.root())
                .unwrap()
                .display()
                .to_string()
        };
        let skipped = skipped.iter().filter(|part| part.may_define("db"));
        Ok((
            draft
                .inputs
                .iter()
                .map(|input| short(Path::new(&input.name)))
                .collect(),
            skipped.map(|part| short(&part.path)).collect(),
        ))
    }

    #[test]
    fn subdirectories_are_read_and_unrelated_files_are_not() {
        let (selected, skipped) = select(&[
            ("database/db.toml", JOB),
            ("broken.toml", "[[job]\n"),
            ("renovate.json", "{\"extends\": []}"),
            ("ruff.toml", "[lint]\ncommand = 1\n"),
            ("dashboard.yml", "services:\n  - name: a\n"),
            (".github/workflows/ci.yml", "jobs: {db: {}}\n"),
        ])
        .unwrap();
        assert_eq!(selected, ["broken.toml", "database/db.toml"]);
        assert_eq!(skipped, [""; 0]);
    }

    #[test]
    fn parts_to_which_a_job_may_have_moved_are_reported() {
        let (_, skipped) = select(&[
            ("web.toml", JOB),
            (".old/db.toml", JOB),
            ("chart/Chart.yaml", ""),
            ("typo.yaml", "servces:\n  db: {image: x}\n"),
        ])
        .unwrap();
        assert_eq!(skipped, [".old/db.toml", "chart", "typo.yaml"]);
        let (selected, skipped) =
            select(&[("compose.yaml", COMPOSE), ("db/compose.yaml", COMPOSE)]).unwrap();
        assert_eq!(
            (selected, skipped),
            (vec!["compose.yaml".to_owned()], vec!["db".to_owned()])
        );
    }

    #[test]
    fn several_compose_projects_are_refused() {
        let error =
            select(&[("a/compose.yaml", COMPOSE), ("b/compose.yaml", COMPOSE)]).unwrap_err();
        assert!(error.contains("its own --path"), "{error}");
        assert_eq!(
            select(&[("a/compose.yaml", COMPOSE)]).unwrap().0,
            ["a/compose.yaml"]
        );
    }
}
