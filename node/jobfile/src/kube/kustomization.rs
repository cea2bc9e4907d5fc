//! Checks that a kustomization uses only the files of its commit. The program that renders it would also fetch URLs.

use std::path::{Path, PathBuf};

use starling_sorted::SortedSet;

use crate::checkout::{self, Absence};
use crate::compose::yaml::{self, Node, Value};
use crate::{Budget, JobFileError, text_file};

pub const FILES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// The keys that name files or directories. A key after a dot is one of each item.
const PATHS: [&str; 19] = [
    "resources",
    "bases",
    "components",
    "crds",
    "configurations",
    "generators",
    "transformers",
    "validators",
    "patchesStrategicMerge",
    "patches.path",
    "patchesJson6902.path",
    "replacements.path",
    "openapi.path",
    "configMapGenerator.files",
    "configMapGenerator.envs",
    "configMapGenerator.env",
    "secretGenerator.files",
    "secretGenerator.envs",
    "secretGenerator.env",
];

/// The kustomization of a directory.
pub fn file_in(directory: &Path) -> Option<PathBuf> {
    FILES
        .iter()
        .map(|name| directory.join(name))
        .find(|file| file.is_file())
}

fn items(node: &Node) -> &[Node] {
    match &node.value {
        Value::List(list) => list,
        _ => std::slice::from_ref(node),
    }
}

/// The values of one of the [`PATHS`].
fn values<'a>(root: &'a Node, path: &str) -> Vec<&'a Node> {
    path.split('.').fold(vec![root], |nodes, key| {
        nodes
            .into_iter()
            .filter_map(|node| node.get(key))
            .flat_map(items)
            .collect()
    })
}

/// Records the use of all files of a kustomization and its bases. Fails if the commit lacks one. The files at the `ignored`
/// paths are emptied.
pub fn admit(file: PathBuf, ignored: &[String]) -> Result<(), JobFileError> {
    let (mut pending, mut seen, budget) = (vec![file], SortedSet::new(), Budget::default());
    while let Some(file) = pending.pop() {
        if !seen.insert(file.canonicalize().ok()) {
            continue;
        }
        let invalid = |line: usize, problem: String| JobFileError::Invalid {
            place: format!("{}:{line}", file.display()),
            problem,
        };
        let text = text_file::read(&file).map_err(|error| invalid(1, error.to_string()))?;
        let root = yaml::read(&text, &budget).map_err(|fault| invalid(fault.line, fault.text))?;
        if let Some(charts) = root.get("helmCharts") {
            let problem =
                "a followed project renders no Helm chart; commit the output of `helm template`";
            return Err(invalid(charts.line, problem.to_owned()));
        }
        for key in PATHS {
            for node in values(&root, key) {
                let base = admit_entry(file.parent().unwrap_or(&file), key, node, ignored);
                pending.extend(base.map_err(|problem| invalid(node.line, problem))?);
            }
        }
    }
    Ok(())
}

/// Returns the kustomization that an entry names, if it is a directory. The error is a message for users.
fn admit_entry(
    directory: &Path,
    key: &str,
    node: &Node,
    ignored: &[String],
) -> Result<Option<PathBuf>, String> {
    let name = match &node.value {
        // Several lines are a manifest themselves.
        Value::Scalar(text) if !text.contains('\n') => text,
        _ => return Ok(None),
    };
    let name = match name.split_once('=') {
        Some((_, path)) if key.ends_with(".files") => path,
        _ => name,
    };
    let path = directory.join(name);
    let shown = checkout::shown(&path);
    if key == "resources"
        && ignored
            .iter()
            .any(|it| Some(Path::new(it.trim_start_matches("./"))) == shown.as_deref())
    {
        // It may be a hard link to a file that is used elsewhere.
        let _ = std::fs::remove_file(&path);
        return std::fs::write(&path, "")
            .map(|()| None)
            .map_err(|error| format!("`{name}`: {error}"));
    }
    let shown = shown.unwrap_or_default();
    match checkout::absence(&path) {
        Some(Absence::Outside) => Err(format!("`{name}`: {}", Absence::Outside)),
        _ if key.starts_with("secretGenerator") && checkout::lacks(&path) => Err(format!(
            "`{name}` is missing or encrypted; remove its generator, and store each value with `starling secret set PROJECT/NAME.KEY`"
        )),
        _ if key == "resources" && !name.contains(':') && checkout::lacks(&path) => Err(format!(
            "`{name}` is missing or encrypted; commit it, or if it is a Secret, run `follow` with `--ignore {}`, and store each value \
             with `starling secret set PROJECT/NAME.KEY`",
            shown.display()
        )),
        None if path.is_dir() => Ok(file_in(&path)),
        None if !path.exists() => Err(format!(
            "`{name}` is not in the repository; commit a copy of it"
        )),
        _ => checkout::admit(&path)
            .map(|()| None)
            .map_err(|error| format!("`{name}`: {error}")),
    }
}
