//! Finds and reads the files of a command: those of `-f`, or else the default files of the current directory.

use std::path::{Path, PathBuf};

use starling_jobfile::compose::{self, Asked};
use starling_jobfile::kube::kustomization::FILES as KUSTOMIZATION_FILES;
use starling_jobfile::text_file;

use super::{Draft, Input, Source, is_yaml};
use crate::DeployError;

/// The files that are read if none is specified.
pub(super) const COMPOSE_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];
const JOB_FILES: [&str; 3] = ["starling.toml", "job.toml", "jobs.toml"];
/// The first of these is merged over a default Compose file.
pub(super) const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// Extensions of the files that are read from a directory.
pub(super) const EXTENSIONS: [&str; 4] = ["yaml", "yml", "json", "toml"];
/// Maximum length of all files of a command, in bytes.
const MAX_TEXT: usize = 16 << 20;
/// The path that stands for standard input.
const STDIN: &str = "-";

/// The files that a command reads.
#[derive(Debug, Default)]
struct Selection {
    files: Vec<PathBuf>,
    env_files: Vec<PathBuf>,
    /// Directories of which all files are read.
    directories: Vec<PathBuf>,
    warnings: Vec<String>,
}

impl Source {
    /// Reads and parses files without regard to the cluster.
    pub fn read(paths: &[PathBuf], asked: Asked<'_>) -> Result<Self, DeployError> {
        Draft::read(paths, asked)?.parse(asked)
    }
}

impl Draft {
    /// Reads files and directories, or the default files if `paths` is empty.
    pub fn read(paths: &[PathBuf], asked: Asked<'_>) -> Result<Self, DeployError> {
        let selection = Selection::of(paths, asked.env_files).map_err(DeployError::Usage)?;
        let mut length = 0;
        let inputs = selection.files.iter().map(|file| {
            let input = input(file)?;
            length += input.text.len();
            match length <= MAX_TEXT {
                true => Ok(input),
                false => Err(format!(
                    "the files are too large (maximum {} MiB together); apply fewer at a time",
                    MAX_TEXT >> 20
                )),
            }
        });
        let inputs = inputs
            .collect::<Result<Vec<_>, _>>()
            .map_err(DeployError::Usage)?;
        for directory in &selection.directories {
            let is_compose = |it: &&Input| {
                let path = Path::new(&it.name);
                let has_services = it.text.lines().any(|line| line.starts_with("services:"));
                path.parent() == Some(directory) && has_services && is_yaml(path, &it.text)
            };
            if let [one, other, ..] = inputs.iter().filter(is_compose).collect::<Vec<_>>()[..] {
                return Err(DeployError::Usage(format!(
                    "{} and {} are both Compose files; choose one with -f FILE, or merge them with one -f each",
                    one.name, other.name
                )));
            }
        }
        Ok(Self {
            inputs,
            env_files: Some(selection.env_files),
            warnings: selection.warnings,
        })
    }
}

impl Selection {
    fn of(paths: &[PathBuf], env_files: &[PathBuf]) -> Result<Self, String> {
        let mut selection = Self {
            env_files: env_files.to_vec(),
            ..Self::default()
        };
        if paths.is_empty() {
            selection.add_default(Path::new(""))?;
        }
        if paths
            .iter()
            .filter(|path| *path == Path::new(STDIN))
            .count()
            > 1
        {
            return Err(
                "standard input can be read only once; remove the second `-f -`".to_owned(),
            );
        }
        for path in paths {
            if path.is_dir() && path != Path::new(STDIN) {
                selection.add_directory(path)?;
                continue;
            }
            let directory = path.parent().unwrap_or_else(|| Path::new(""));
            let is_named = |names: &[&str]| names.iter().any(|name| path.ends_with(name));
            if is_named(&KUSTOMIZATION_FILES) {
                return Err(kustomization(directory));
            }
            if is_named(&COMPOSE_FILES)
                && paths.len() == 1
                && let Some(file) = existing(directory, &OVERRIDE_FILES).first()
            {
                let (file, path) = (file.display(), path.display());
                let text = format!(
                    "{file} is not read because -f is set; to merge it, use `-f {path} -f {file}`"
                );
                selection.warnings.push(text);
            }
            selection.files.push(path.clone());
        }
        Ok(selection)
    }

    /// Adds the files that a command without `-f` reads in `directory`.
    fn add_default(&mut self, directory: &Path) -> Result<(), String> {
        if self.add_compose_project(directory, &JOB_FILES)? {
            return Ok(());
        }
        if !existing(directory, &KUSTOMIZATION_FILES).is_empty() {
            return Err(kustomization(directory));
        }
        let names = [&COMPOSE_FILES[..], &JOB_FILES].concat().join(", ");
        Err(format!(
            "the current directory has none of {names}; specify a file with -f FILE"
        ))
    }

    /// Adds the files that Compose reads in `directory`, or else one of `others`. Returns whether there are any.
    fn add_compose_project(&mut self, directory: &Path, others: &[&str]) -> Result<bool, String> {
        let listed = compose::listed_files(directory, &self.env_files);
        let mut found = match listed.first() {
            Some(first) => vec![first.clone()],
            None => existing(directory, &COMPOSE_FILES),
        };
        let is_compose = !found.is_empty();
        found.extend(existing(directory, others));
        if let [one, other, ..] = &found[..] {
            let (one, other) = (one.display(), other.display());
            return Err(format!(
                "found both {one} and {other}; choose one with -f FILE"
            ));
        }
        let Some(first) = found.pop() else {
            return Ok(false);
        };
        if listed.is_empty() {
            let overrides = existing(directory, &OVERRIDE_FILES).into_iter();
            self.files.push(first);
            self.files.extend(overrides.take(is_compose.into()));
            return Ok(true);
        }
        let own = existing(directory, &[compose::VARIABLES]);
        if self.env_files.is_empty() && !own.is_empty() && first.parent() != Some(directory) {
            // Compose reads the `.env` that sets `COMPOSE_FILE` in addition to the one of the project.
            let project = first.parent().unwrap_or(directory);
            self.env_files = [existing(project, &[compose::VARIABLES]), own].concat();
        }
        self.files.extend(listed);
        Ok(true)
    }

    /// Adds a directory's Compose project, or else its manifests or job files in the order of their names.
    fn add_directory(&mut self, directory: &Path) -> Result<(), String> {
        if !existing(directory, &COMPOSE_FILES).is_empty() {
            return self.add_compose_project(directory, &[]).map(drop);
        }
        if !existing(directory, &KUSTOMIZATION_FILES).is_empty() {
            return Err(kustomization(directory));
        }
        let shown = directory.display();
        if directory.join("Chart.yaml").is_file() {
            return Err(format!(
                "{shown} is a Helm chart; run `helm template NAME {shown} | starling apply -f -`"
            ));
        }
        let is_read = |path: &PathBuf| {
            path.is_file()
                && path
                    .extension()
                    .is_some_and(|end| EXTENSIONS.iter().any(|it| end == *it))
        };
        let entries = list(directory).map_err(|error| format!("{shown}: {error}"))?;
        for inner in entries
            .iter()
            .filter(|it| list(it).is_ok_and(|all| all.iter().any(is_read)))
        {
            let inner = inner.display();
            self.warnings.push(format!(
                "{inner} is skipped because it is a subdirectory; add `-f {inner}`"
            ));
        }
        if !entries.iter().any(is_read) {
            return Err(format!(
                "{shown} has no .yaml, .yml, .json or .toml file; specify a file with -f FILE"
            ));
        }
        self.files.extend(entries.into_iter().filter(is_read));
        self.directories.push(directory.to_owned());
        Ok(())
    }
}

/// Returns the entries of a directory in the order of their names, without hidden ones.
fn list(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            entries.push(entry.path());
        }
    }
    entries.sort();
    Ok(entries)
}

pub(super) fn existing(directory: &Path, names: &[&str]) -> Vec<PathBuf> {
    let paths = names.iter().map(|name| directory.join(name));
    paths.filter(|path| path.is_file()).collect()
}

fn kustomization(directory: &Path) -> String {
    let is_current = directory.as_os_str().is_empty();
    let shown = if is_current {
        Path::new(".")
    } else {
        directory
    }
    .display();
    format!(
        "{shown} has a kustomization, which can change its manifests; run `kubectl kustomize {shown} | starling apply -f -`"
    )
}

fn input(file: &Path) -> Result<Input, String> {
    let (name, text) = if file == Path::new(STDIN) {
        (
            "standard input".to_owned(),
            text_file::read_from(std::io::stdin().lock()),
        )
    } else {
        (file.display().to_string(), text_file::read(file))
    };
    Ok(Input {
        text: text.map_err(|error| format!("{name}: {error}"))?,
        name,
        default_project: directory_name(file),
    })
}

/// Derives a project name from the file's directory, or from the current directory for standard input.
fn directory_name(file: &Path) -> Option<String> {
    let is_known = file == Path::new(STDIN) || file.is_file();
    let mut directory = std::path::absolute(file).ok()?.parent()?.to_owned();
    if directory.file_name().is_none() {
        // The path ends in `..`. Other paths keep their symbolic links, whose names are those of existing projects.
        directory = directory.canonicalize().ok()?;
    }
    let name = compose::project_name(directory.file_name()?.to_str()?);
    (is_known && !name.is_empty()).then_some(name)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const COMPOSE: &str = "services:\n  web:\n    image: x\n";

    /// Creates the directory `shop` with these files.
    fn directory(files: &[(&str, &str)]) -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let shop = root.path().join("shop");
        for (name, text) in files {
            std::fs::create_dir_all(shop.join(name).parent().unwrap()).unwrap();
            std::fs::write(shop.join(name), text).unwrap();
        }
        (root, shop)
    }

    fn read(shop: &Path, paths: &[&str]) -> Result<Source, String> {
        let paths: Vec<_> = paths.iter().map(|path| shop.join(path)).collect();
        Source::read(&paths, Asked::default()).map_err(|error| error.to_string())
    }

    fn jobs(source: &Source) -> Vec<String> {
        let jobs = source.wanted.jobs.iter();
        jobs.map(|one| format!("{}/{}", one.job.project.as_ref().unwrap(), one.name()))
            .collect()
    }

    #[test]
    fn the_project_is_the_directory_name_for_any_path_form() {
        for text in [COMPOSE, "[[job]]\nname = 'web'\ncommand = ['x']\n"] {
            let (_root, shop) = directory(&[("stack", text), ("a/b/c", ""), ("+++/stack", text)]);
            for path in ["stack", "./stack", "a/../stack", "a/b/../.././stack"] {
                assert_eq!(jobs(&read(&shop, &[path]).unwrap()), ["shop/web"]);
            }
            assert!(
                read(&shop, &["+++/stack"])
                    .unwrap_err()
                    .contains("--project")
            );
        }
    }

    #[test]
    fn default_files_are_chosen_as_in_compose_and_must_be_unambiguous() {
        for (names, expected) in [
            ("docker-compose.yml other.toml", Ok("docker-compose.yml")),
            ("jobs.toml compose.override.yaml", Ok("jobs.toml")),
            (
                "compose.yaml docker-compose.override.yml",
                Ok("compose.yaml docker-compose.override.yml"),
            ),
            (".env compose.yaml compose.override.yml", Ok("a.yml b.yml")),
            ("other.toml", Err("specify a file")),
            ("kustomization.yaml", Err("kubectl kustomize")),
            ("compose.yaml job.toml", Err("choose one")),
            (".env job.toml", Err("choose one")),
        ] {
            let files: Vec<_> = names
                .split(' ')
                .map(|name| (name, "COMPOSE_FILE=a.yml:b.yml"))
                .collect();
            let (_root, shop) = directory(&files);
            let mut selection = Selection::default();
            match (selection.add_default(&shop), expected) {
                (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
                (_, expected) => {
                    let files = expected.unwrap().split(' ').map(|name| shop.join(name));
                    assert_eq!(selection.files, files.collect::<Vec<_>>());
                }
            }
        }
    }

    #[test]
    fn an_override_file_is_merged_or_mentioned() {
        let ports = "services: {web: {ports: ['80:80']}}";
        let (_root, shop) =
            directory(&[("compose.yaml", COMPOSE), ("compose.override.yaml", ports)]);
        for paths in [&["."][..], &["compose.yaml", "compose.override.yaml"]] {
            let wanted = read(&shop, paths).unwrap().wanted;
            assert_eq!(
                (wanted.jobs[0].job.ports.len(), wanted.warnings.len()),
                (1, 0)
            );
        }
        let wanted = read(&shop, &["compose.yaml"]).unwrap().wanted;
        assert!(wanted.jobs[0].job.ports.is_empty());
        assert!(wanted.warnings[0].contains("compose.override.yaml is not read"));
    }

    #[test]
    fn a_directory_has_manifests_or_job_files() {
        let pod = |name: &str| {
            format!(
                "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: n}}\nspec: {{containers: [{{name: c, image: x}}]}}\n"
            )
        };
        let job = |name: &str| format!("[[job]]\nname = '{name}'\ncommand = ['x']\n");
        let (_root, shop) = directory(&[
            ("pods/b.yml", &pod("b")),
            ("pods/a.yaml", &pod("a")),
            ("pods/README.md", "text"),
            ("pods/more/c.yaml", &pod("c")),
            ("jobs/a.toml", &job("a")),
            ("other/b.toml", &job("b")),
            ("wrong/a.toml", "comand = 1"),
            ("wrong/b.toml", "cuont = 1"),
            ("base/kustomization.yaml", ""),
            ("stacks/a.yml", COMPOSE),
            ("stacks/b.yml", COMPOSE),
        ]);
        let pods = read(&shop, &["pods"]).unwrap();
        assert_eq!(jobs(&pods), ["n/a", "n/b"]);
        assert!(pods.wanted.warnings[0].contains("more is skipped"));
        assert_eq!(
            jobs(&read(&shop, &["jobs", "other/b.toml"]).unwrap()),
            ["jobs/a", "other/b"]
        );
        for (paths, part) in [
            (&["base"][..], "kubectl kustomize"),
            (&["base/kustomization.yaml"], "kubectl kustomize"),
            (&["pods", "jobs"], "separately"),
            (&["jobs", "jobs"], "duplicate job name"),
            (&["wrong"], "`command`? See `starling explain command`\n"),
            (&["stacks"], "both Compose files"),
            (&["."], "has no .yaml"),
        ] {
            let error = read(&shop, paths).unwrap_err();
            assert!(error.contains(part), "{paths:?}: {error}");
        }
    }
}
