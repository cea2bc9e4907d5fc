//! Combines the files of a project into one model: substitutes variables, resolves `include` and `extends`, and merges.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::VARIABLES;
use super::context::{FileContext, Scope};
use super::env_file::{Format, is_present};
use super::merge::{apply_tags, merged};
use super::problems::Problems;
use super::read::{items, map, scalar, texts};
use super::yaml::{Fault, Key, Merge, Node, Value};
use crate::budget::{JOB, VALUE};

/// Maximum length of a chain of `extends` or `include`.
const MAX_DEPTH: usize = 16;

/// An entry of a top-level section, merged from all files.
pub(super) struct Definition {
    /// The key in the first file that has it.
    pub(super) key: Key,
    pub(super) node: Node,
    /// Problems in loading the entry. Those of a skipped service are not reported.
    pub(super) problems: Problems,
    /// Whether a part could not be loaded, so that the entry cannot be validated.
    pub(super) is_incomplete: bool,
}

impl Definition {
    pub(super) fn take_problems(&mut self) -> Problems {
        let none = Problems::new(&self.problems.budget);
        std::mem::replace(&mut self.problems, none)
    }
}

/// The entries of a top-level section, in the order of their first definitions.
#[derive(Default)]
pub(super) struct Section {
    /// `None` for an entry that a later file has removed.
    entries: Vec<Option<Definition>>,
    positions: HashMap<String, usize>,
}

impl Section {
    pub(super) fn get(&self, key: &str) -> Option<&Definition> {
        self.entries[*self.positions.get(key)?].as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Definition> {
        self.entries.iter().flatten()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Definition> {
        self.entries.iter_mut().flatten()
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = Definition> {
        self.entries.into_iter().flatten()
    }

    /// Merges an entry over the one with the same key. `node` is `None` if it could not be loaded.
    fn define(&mut self, key: &Key, node: Option<Node>, problems: Problems) {
        let empty = || Node::new(key.line, Value::Null);
        let is_incomplete = node.is_none();
        let node = node.unwrap_or_else(empty);
        if node.merge != Merge::Join
            && let Some(at) = self.positions.remove(&key.text)
        {
            self.entries[at] = None;
        }
        if node.merge == Merge::Reset {
            return;
        }
        let at = *self
            .positions
            .entry(key.text.clone())
            .or_insert(self.entries.len());
        self.entries
            .resize_with(self.entries.len().max(at + 1), || None);
        let known = self.entries[at].get_or_insert_with(|| Definition {
            key: key.clone(),
            node: empty(),
            problems: Problems::new(&problems.budget),
            is_incomplete,
        });
        // Merging passes over the earlier definition.
        problems.budget.work(known.node.size() / VALUE);
        known.node = merged(std::mem::replace(&mut known.node, empty()), node);
        apply_tags(&mut known.node);
        known.problems.append(problems);
        known.is_incomplete |= is_incomplete;
    }
}

/// The `services` of a file, which `extends` refers to by name.
struct Bases<'a> {
    section: Cow<'a, Node>,
    positions: HashMap<String, usize>,
}

impl<'a> Bases<'a> {
    fn new(section: Cow<'a, Node>) -> Self {
        let keys = map(&section, "").unwrap_or_default().iter();
        let positions = keys.map(|(key, _)| key.text.clone()).zip(0..).collect();
        Self { section, positions }
    }

    fn get(&self, name: &str) -> Option<&Node> {
        let (_, node) = map(&self.section, "")
            .ok()?
            .get(*self.positions.get(name)?)?;
        Some(node)
    }
}

/// The files that the `extends` of one file have named. They share its variables.
type Opened = HashMap<PathBuf, Rc<Bases<'static>>>;

/// The top-level sections of a project.
#[derive(Default)]
pub(super) struct Model {
    pub(super) services: Section,
    pub(super) networks: Section,
    pub(super) volumes: Section,
    pub(super) configs: Section,
    pub(super) secrets: Section,
    /// Whether a file could not be loaded, so that any entry may be missing.
    pub(super) is_incomplete: bool,
}

/// Builds a [`Model`].
pub(super) struct Loader<'a, 'b> {
    pub(super) context: &'a mut FileContext<'b>,
    pub(super) model: Model,
    /// The chain of included files that leads to the current one.
    pub(super) included: Vec<PathBuf>,
}

impl Loader<'_, '_> {
    /// Merges a file over the earlier ones, after the files that it includes.
    pub(super) fn add(&mut self, root: Result<Node, Fault>, problems: &mut Problems) {
        let added = root.and_then(|root| self.add_sections(&root, problems));
        if let Err(fault) = &added {
            self.context.note_excess(fault.line);
        }
        self.model.is_incomplete |= problems.check(added).is_none();
    }

    fn add_sections(&mut self, root: &Node, problems: &mut Problems) -> Result<(), Fault> {
        let sections = map(root, "a compose file")?;
        if let Some(node) = root.get("include") {
            for entry in items(&self.context.filled(node, problems)?, "`include`")? {
                let included = self.include(entry, problems);
                self.model.is_incomplete |= problems.check(included).is_none();
            }
        }
        for (name, section) in sections {
            let all = match name.text.as_str() {
                "services" => &mut self.model.services,
                "networks" => &mut self.model.networks,
                "volumes" => &mut self.model.volumes,
                "configs" => &mut self.model.configs,
                "secrets" => &mut self.model.secrets,
                "name" | "include" => continue,
                other if other.starts_with("x-") => continue,
                other => {
                    problems.unimplemented(name, section, other);
                    continue;
                }
            };
            if section.merge != Merge::Join {
                *all = Section::default();
            }
            if section.merge == Merge::Reset {
                continue;
            }
            let entries = map(section, &format!("`{}`", name.text))?;
            let (bases, mut opened) = (Bases::new(Cow::Borrowed(section)), Opened::new());
            let size = if name.text == "services" {
                JOB
            } else {
                8 * VALUE
            };
            let project = self.context.project.as_ref().map_or(0, String::len);
            for (key, node) in entries
                .iter()
                .filter(|(key, _)| !key.text.starts_with("x-"))
            {
                // The names of jobs, networks and volumes repeat the key and the project.
                problems
                    .budget
                    .take_at(key.line, size + 4 * (project + key.text.len()))?;
                let mut own = Problems::new(&problems.budget);
                let node = match name.text.as_str() {
                    "services" => extended(node, &bases, 0, &mut opened, self.context, &mut own),
                    _ => self.context.filled(node, &mut own),
                };
                all.define(key, own.check(node), own);
                problems.budget.check_at(key.line)?;
            }
        }
        Ok(())
    }

    /// Loads an entry of `include`, which has its own directory and variables.
    fn include(&mut self, entry: &Node, problems: &mut Problems) -> Result<(), Fault> {
        let (mut files, mut directory, mut env_files) = (Vec::new(), None, Vec::new());
        if matches!(entry.value, Value::Map(_)) {
            problems.section(entry, "include", |key, node, _| {
                match key {
                    "path" => files = texts(node)?,
                    "project_directory" => directory = Some(scalar(node)?),
                    "env_file" => env_files = texts(node)?,
                    _ => return Ok(false),
                }
                Ok(true)
            });
        } else {
            files.push(scalar(entry)?);
        }
        let line = entry.line;
        let resolve = |path: &String| {
            if super::build::is_remote(path) {
                let text = format!("`{path}`: remote files are not supported; download the file");
                return Err(Fault::new(line, text));
            }
            let alternative = "paste the output of `docker compose config`";
            self.context.path(line, path, "`include`", alternative)
        };
        let files: Vec<_> = files.iter().map(resolve).collect::<Result<_, _>>()?;
        let mut env_files: Vec<_> = env_files.iter().map(resolve).collect::<Result<_, _>>()?;
        let Some(first) = files.first() else {
            return Err(Fault::new(line, "the entry of `include` has no `path`"));
        };
        let directory = directory.as_ref().map(resolve).transpose()?;
        let directory = directory.unwrap_or_else(|| parent(first).to_owned());
        if env_files.is_empty() {
            env_files.extend(
                Some(directory.join(VARIABLES))
                    .filter(|file| is_present(file, self.context.sealing.as_ref())),
            );
        }
        let mut variables = BTreeMap::new();
        for file in &env_files {
            let known = |name: &str| variables.get(name).cloned();
            let pairs = self
                .context
                .variables_in(line, file, Format::Dotenv, &known, problems);
            variables.extend(pairs);
        }
        // The variables of the including file take precedence.
        let inherited = self.context.scope(line).variables;
        problems.budget.take_copy(&*inherited);
        problems.budget.take_at(line, 2 * VALUE * inherited.len())?;
        variables.extend(BTreeMap::clone(&inherited));
        let scope = Scope::new(&directory, variables);
        for file in files {
            let real = file.canonicalize().unwrap_or_else(|_| file.clone());
            if self.included.contains(&real) || self.included.len() >= MAX_DEPTH {
                let text = format!(
                    "{}: `include` has a cycle or is nested too deeply",
                    file.display()
                );
                return Err(Fault::new(line, text));
            }
            self.included.push(real);
            let root = self.context.open(line, &file, scope.clone());
            self.add(root, problems);
            self.included.pop();
        }
        Ok(())
    }
}

/// Returns the directory of a file.
pub(super) fn parent(file: &Path) -> &Path {
    file.parent().unwrap_or_else(|| Path::new(""))
}

/// Returns one of `services` with variables substituted, merged over the service that it extends.
fn extended(
    service: &Node,
    services: &Bases<'_>,
    depth: usize,
    opened: &mut Opened,
    context: &mut FileContext<'_>,
    problems: &mut Problems,
) -> Result<Node, Fault> {
    let mut own = context.filled(service, problems)?;
    let Some(section) = own.get("extends").filter(|it| it.merge != Merge::Reset) else {
        return Ok(own);
    };
    let (line, mut name, mut file) = (section.line, None, None);
    if depth > MAX_DEPTH {
        return Err(Fault::new(
            line,
            "`extends` has a cycle or is nested too deeply",
        ));
    }
    if matches!(section.value, Value::Map(_)) {
        problems.section(section, "extends", |key, node, _| {
            match key {
                "service" => name = Some(scalar(node)?),
                "file" => file = Some(scalar(node)?),
                _ => return Ok(false),
            }
            Ok(true)
        });
    } else {
        name = Some(scalar(section)?);
    }
    let name = name.ok_or_else(|| Fault::new(line, "`extends` names no `service`"))?;
    let other;
    let services = match file {
        None => services,
        Some(file) => {
            let file = context.path(
                line,
                &file,
                "`extends.file`",
                "copy the service into this file",
            )?;
            other = match opened.get(&file) {
                Some(bases) => Rc::clone(bases),
                None => {
                    let directory = parent(&file).to_owned();
                    let scope = Scope {
                        directory,
                        ..context.scope(line)
                    };
                    let root = context.open(line, &file, scope)?;
                    let section = root.get("services").cloned();
                    let section = section.unwrap_or_else(|| Node::new(line, Value::Null));
                    let bases = Rc::new(Bases::new(Cow::Owned(section)));
                    Rc::clone(opened.entry(file).or_insert(bases))
                }
            };
            &*other
        }
    };
    let Some(base) = services.get(&name) else {
        return Err(Fault::new(
            line,
            format!("`extends`: there is no service `{name}`"),
        ));
    };
    let mut base = extended(base, services, depth + 1, opened, context, problems)?;
    context.budget.work(base.size() / VALUE);
    apply_tags(&mut base);
    // A tag on the service itself applies to earlier files, not to its base.
    let merge = std::mem::take(&mut own.merge);
    Ok(Node {
        merge,
        ..merged(base, own)
    })
}
