//! A service's `volumes`, in their short and their long form, and the top-level volumes.

use std::path::{Component, Path, PathBuf};

use starling_api::{FileEntry, FileRequest, JobRequest, clipped};
use starling_sorted::SortedMap;
use starling_spec::CopyPolicy;
use starling_spec::options::{ContainerOptions, REMOTE_KINDS, Relabel, Storage};

use super::context::FileContext;
use super::job_keys::check_extensions;
use super::keys::PROPAGATION;
use super::load::{Definition, Section};
use super::problems::Problems;
use super::read::{boolean, bytes, external, items, options, scalar};
use super::uploads::is_configuration;
use super::yaml::{Fault, Key, Node, Value};
use crate::nearest::nearest;

/// Maximum number of a service's mounts that are uploaded. The rest of a job's files are for `configs` and `secrets`.
const MAX_UPLOADS: usize = starling_spec::content::MAX_FILES / 2;
/// The keys of a top-level volume's `x-starling`.
const VOLUME_OPTIONS: &str = "copies every lost_after partition backup lost before";
/// The same for a mount.
const MOUNT_OPTIONS: &str = "shared copies backup";

/// The top-level volumes by key: the name in the container runtime or the host path, and the copy policy.
pub(super) type Volumes<'a> = SortedMap<&'a str, (String, VolumeOptions)>;

/// The `x-starling` section of a top-level volume.
#[derive(Default)]
pub(super) struct VolumeOptions {
    /// The copy policy, and whether it has `partition: keep`.
    copies: Option<(CopyPolicy, bool)>,
    is_without_backup: bool,
    /// Whether a task may start with an empty volume on another node.
    is_disposable: bool,
    /// A file server, from `driver_opts`.
    storage: Option<Storage>,
}

/// An entry of a service's `volumes`.
#[derive(Debug, Default)]
struct Mount {
    kind: Kind,
    source: Option<String>,
    target: String,
    read_only: bool,
    /// Whether a missing host directory is an error.
    must_exist: bool,
    /// Whether all nodes have the same content at the host path.
    is_shared: bool,
    /// Whether the source was relative, so that the job runs on the client's node or not at all.
    is_local: bool,
    /// The options `copies` and `backup` of an anonymous volume.
    own_options: Vec<String>,
    subpath: Option<String>,
    no_copy: bool,
    relabel: Option<Relabel>,
    tmpfs_options: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Volume,
    Bind,
    Tmpfs,
}

/// The host paths that a service's `volumes` can write to. [`mount`] reports the errors.
pub(super) fn written_paths(node: &Node, file_context: &FileContext<'_>) -> Vec<PathBuf> {
    let mut ignored = Problems::new(&file_context.budget);
    let entries = items(node, "`volumes`").unwrap_or_default();
    let paths = entries.iter().filter_map(|node| {
        let mount = read_mount(node, &mut ignored).ok()?;
        let source = mount
            .source
            .filter(|_| mount.kind == Kind::Bind && !mount.read_only)?;
        absolute_source(node.line, &source, file_context).ok()
    });
    paths.map(PathBuf::from).collect()
}

fn read_mount(node: &Node, problems: &mut Problems) -> Result<Mount, Fault> {
    match node.value {
        Value::Map(_) => long_volume(node, problems),
        _ => short_volume(node, problems),
    }
}

/// Adds a service's mounts to its job, which must have its constraints already. `written` has the [`written_paths`] of
/// all services. Returns the line and the text of the first source that stays on the client's file system.
pub(super) fn mount(
    job: &mut JobRequest,
    node: &Node,
    volumes: &Volumes<'_>,
    written: &[PathBuf],
    file_context: &FileContext<'_>,
    problems: &mut Problems,
) -> Option<(usize, String)> {
    let (mut local, mut options) = (None, ContainerOptions::of(&job.labels));
    for node in problems.check(items(node, "`volumes`")).unwrap_or_default() {
        if !problems.budget.holds() {
            break;
        }
        let before = job.volumes.len();
        let added = read_mount(node, problems).and_then(|mut mount| {
            if let Some(source) = &mut mount.source
                && mount.kind == Kind::Bind
                && !source.starts_with('/')
            {
                let path = absolute_source(node.line, source, file_context)?;
                let directory = absolute_source(node.line, ".", file_context)?;
                if mount.read_only
                    && !mount.is_shared
                    && mount.subpath.is_none()
                    && job.files.len() < MAX_UPLOADS
                    && is_configuration(path.as_ref(), directory.as_ref(), written)
                {
                    job.files.push(FileRequest::Long(FileEntry {
                        path: Some(path),
                        dest: Some(mount.target.trim_end_matches('/').to_owned()),
                        ..FileEntry::default()
                    }));
                    return Ok(());
                }
                if !mount.read_only && Path::new(&path).is_file() {
                    let text = format!(
                        "the writable file `{source}` pins the service to this node; if the service only reads it, add `:ro` to upload it"
                    );
                    problems.warn(node.line, text);
                }
                let relative = std::mem::replace(source, path);
                local.get_or_insert((node.line, relative));
                mount.is_local = true;
            }
            let own = mount
                .source
                .as_ref()
                .and_then(|key| volumes.get(key.as_str()))
                .filter(|_| mount.kind == Kind::Volume);
            if let Some((
                name,
                VolumeOptions {
                    storage: Some(storage),
                    ..
                },
            )) = own
                && problems.budget.take_copy(storage)
            {
                options.storage.insert(name.clone(), storage.clone());
            }
            options.no_copy.extend(
                mount
                    .no_copy
                    .then(|| mount.target.trim_end_matches('/').to_owned()),
            );
            if let Some(relabel) = mount.relabel.filter(|_| mount.kind == Kind::Bind) {
                options
                    .relabel
                    .insert(mount.target.trim_end_matches('/').to_owned(), relabel);
            }
            add(job, mount, volumes).map_err(|text| Fault::new(node.line, text))
        });
        problems.check(added);
        // A mount repeats the name and the options of its volume.
        problems
            .budget
            .take(job.volumes[before..].iter().map(String::capacity).sum());
    }
    if !options.storage.is_empty() || !options.no_copy.is_empty() || !options.relabel.is_empty() {
        options.write(&mut job.labels);
    }
    local
}

fn add(job: &mut JobRequest, mut mount: Mount, volumes: &Volumes<'_>) -> Result<(), String> {
    let mut options = Vec::from_iter(mount.read_only.then(|| "ro".to_owned()));
    let joined = |options: &[String]| match options {
        [] => String::new(),
        _ => format!(":{}", options.join(",")),
    };
    let (source, copies) = match (mount.kind, &mount.source) {
        (Kind::Tmpfs, Some(_)) => return Err("a tmpfs mount cannot have a `source`".to_owned()),
        (Kind::Tmpfs, None) => {
            options.append(&mut mount.tmpfs_options);
            job.tmpfs.push(mount.target + &joined(&options));
            return Ok(());
        }
        (Kind::Volume, None) if !mount.read_only && mount.subpath.is_none() => {
            job.engine
                .get_or_insert_default()
                .own_volumes
                .push(mount.target + &joined(&mount.own_options));
            return Ok(());
        }
        (_, None) => return Err("the volume has no `source`".to_owned()),
        (Kind::Bind, Some(source)) => {
            // Without pinning, a node that lacks the directory may be the wrong node.
            let create = !mount.must_exist && (mount.is_local || super::place(job).is_some());
            options.extend(create.then(|| "create".to_owned()));
            options.extend(mount.is_shared.then(|| "shared".to_owned()));
            (source, &None)
        }
        (Kind::Volume, Some(key)) => match volumes.get(key.as_str()) {
            Some((
                name,
                VolumeOptions {
                    storage: Some(_), ..
                },
            )) => {
                options.push("scope=task".to_owned());
                (name, &None)
            }
            Some((name, own)) => {
                options.extend(own.is_without_backup.then(|| "backup=false".to_owned()));
                options.extend(own.is_disposable.then(|| "lost=empty".to_owned()));
                options.extend(mount.is_shared.then(|| "shared".to_owned()));
                (name, &own.copies)
            }
            None => {
                return Err(format!(
                    "volume `{key}` is not declared under the top-level `volumes`"
                ));
            }
        },
    };
    options.extend(mount.subpath.map(|path| {
        format!(
            "subpath={}",
            path.trim_start_matches("./").trim_end_matches('/')
        )
    }));
    let target = match mount.target.trim_end_matches('/') {
        "" => &mount.target,
        target => target,
    };
    let volume = format!("{source}:{target}{}", joined(&options));
    job.volumes.push(match copies {
        Some((copies, keeps)) => copies.join_all(&volume, *keeps),
        None => volume,
    });
    Ok(())
}

/// Resolves a path relative to the file's directory or the user's home directory.
fn absolute_source(
    line: usize,
    source: &str,
    file_context: &FileContext<'_>,
) -> Result<String, Fault> {
    let alternative = "use a named volume or an absolute path";
    let path = file_context.path(line, source, &format!("`{source}`"), alternative)?;
    let failed = |problem: &str| Fault::new(line, format!("`{source}`: {problem}"));
    let path = std::path::absolute(path).map_err(|error| failed(&error.to_string()))?;
    let mut whole = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            whole.pop();
        } else {
            whole.push(part);
        }
    }
    let text = whole.to_str().map(str::to_owned);
    text.ok_or_else(|| failed("the path is not valid UTF-8"))
}

fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~'])
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
fn short_volume(node: &Node, problems: &mut Problems) -> Result<Mount, Fault> {
    let (text, at) = (scalar(node)?, node.line);
    let mut mount = Mount::default();
    let Some((source, rest)) = text.split_once(':') else {
        if !text.starts_with('/') {
            return Err(Fault::new(at, format!("`{text}`: expected SOURCE:TARGET")));
        }
        return Ok(Mount {
            target: text,
            ..mount
        });
    };
    let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
    (mount.source, mount.target) = (Some(source.to_owned()), target.to_owned());
    if is_path(source) {
        mount.kind = Kind::Bind;
    }
    for option in options.split(',').filter(|option| !option.is_empty()) {
        if !problems.budget.holds() {
            break;
        }
        match option {
            "ro" => mount.read_only = true,
            "z" | "Z" => mount.relabel = relabel(option),
            // These options are defaults or apply only to other platforms.
            "rw" | "cached" | "delegated" | "consistent" => {}
            "nocopy" => mount.no_copy = true,
            "shared" | "rshared" => {
                problems.refuse(
                    at,
                    format!("`{text}`: `{option}` is not supported as a mount propagation; remove it. A path that all nodes share has the long form with `x-starling: {{shared: true}}`"),
                );
            }
            other => {
                if !propagation(at, other, problems) {
                    problems.warn(
                        at,
                        format!(
                            "`{text}`: unknown option `{other}`; it has no effect, as in Compose"
                        ),
                    );
                }
            }
        }
    }
    Ok(mount)
}

fn relabel(option: &str) -> Option<Relabel> {
    match option {
        "z" => Some(Relabel::Shared),
        "Z" => Some(Relabel::Private),
        _ => None,
    }
}

/// Returns whether a mode of mount propagation is accepted.
fn propagation(line: usize, mode: &str, problems: &mut Problems) -> bool {
    let is_slave = ["slave", "rslave"].contains(&mode);
    if is_slave {
        problems.warn(line, format!("`{mode}` has no effect: {PROPAGATION}"));
    }
    is_slave || ["private", "rprivate"].contains(&mode)
}

fn long_volume(node: &Node, problems: &mut Problems) -> Result<Mount, Fault> {
    let (mut mount, mut kind) = (Mount::default(), String::new());
    problems.section(node, "volumes", |key, node, problems| {
        match key {
            "type" => kind = scalar(node)?,
            "source" => mount.source = Some(scalar(node)?),
            "target" => mount.target = scalar(node)?,
            "read_only" => mount.read_only = boolean(node)?,
            "bind" | "volume" | "tmpfs" => {
                problems.section(node, &format!("volumes.{key}"), |option, node, problems| {
                    mount_option(&mut mount, (key, option), node, problems)
                });
            }
            _ => return Ok(false),
        }
        Ok(true)
    });
    check_extensions(node, MOUNT_OPTIONS, problems);
    if let Some(section) = node.get("x-starling") {
        for (key, node) in options(section, "`x-starling`")? {
            match key.text.as_str() {
                "shared" => mount.is_shared = boolean(node)?,
                "copies" | "backup" if mount.source.is_some() || kind != "volume" => {
                    let text = format!(
                        "`{}` belongs to an anonymous volume; a named one has it under the top-level `volumes`",
                        key.text
                    );
                    return Err(Fault::new(key.line, text));
                }
                "copies" if scalar(node)? == "0" => mount.own_options.push("copies=0".to_owned()),
                "copies" => {
                    let text =
                        "an anonymous volume can only have `copies: 0`; give it a name for more";
                    return Err(Fault::new(key.line, text));
                }
                "backup" => mount.own_options.push(format!("backup={}", boolean(node)?)),
                _ => return Err(unknown_option(key, MOUNT_OPTIONS)),
            }
        }
    }
    let wrong = |text: &str| Err(Fault::new(node.line, text));
    mount.kind = match kind.as_str() {
        _ if mount.target.is_empty() => return wrong("the volume has no `target`"),
        "bind" => Kind::Bind,
        "volume" if mount.source.as_deref().is_some_and(is_path) => Kind::Bind,
        "volume" => Kind::Volume,
        "tmpfs" => Kind::Tmpfs,
        _ => return wrong("the volume's `type` must be bind, volume or tmpfs"),
    };
    Ok(mount)
}

/// Parses a key of the section `bind`, `volume` or `tmpfs`. Returns `false` for an unsupported key.
fn mount_option(
    mount: &mut Mount,
    key: (&str, &str),
    node: &Node,
    problems: &mut Problems,
) -> Result<bool, Fault> {
    match key {
        ("bind", "create_host_path") => mount.must_exist = !boolean(node)?,
        ("bind", "propagation") => return Ok(propagation(node.line, &scalar(node)?, problems)),
        ("bind", "selinux") => {
            let relabel = relabel(&scalar(node)?);
            mount.relabel =
                Some(relabel.ok_or_else(|| Fault::new(node.line, "`selinux` must be z or Z"))?);
        }
        ("volume", "nocopy") => mount.no_copy = boolean(node)?,
        ("volume", "subpath") => mount.subpath = Some(scalar(node)?),
        ("tmpfs", "size") => mount
            .tmpfs_options
            .extend(bytes(node)?.map(|size| format!("size={size}"))),
        ("tmpfs", "mode") => mount
            .tmpfs_options
            .push(format!("mode={}", scalar(node)?.trim_start_matches("0o"))),
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses the top-level volumes. Drivers and options are rejected, except for a bind or a file server: ignoring them would
/// give a different volume.
pub(super) fn declared<'a>(
    definitions: &'a Section,
    project: Option<&str>,
    problems: &mut Problems,
) -> Volumes<'a> {
    let mut volumes = Volumes::new();
    for Definition { key, node, .. } in definitions.iter() {
        let (mut name, mut is_external, mut bound) = (None, false, None);
        let mut storage = None;
        problems.section(node, &format!("volumes.{}", key.text), |key, node, _| {
            match key {
                "name" => name = Some(scalar(node)?),
                "external" => {
                    let (external, called) = external(node)?;
                    (is_external, name) = (external, name.take().or(called));
                }
                "driver" if ["local", "default"].contains(&scalar(node)?.as_str()) => {}
                "driver_opts" => match folder(node)? {
                    Some(directory) => bound = directory,
                    None => {
                        storage = file_server(node)?;
                        return Ok(storage.is_some());
                    }
                },
                _ => return Ok(false),
            }
            Ok(true)
        });
        check_extensions(node, VOLUME_OPTIONS, problems);
        if is_external && bound.is_none() {
            // An external volume already exists and has no project prefix.
            let name = name.get_or_insert_with(|| key.text.clone());
            let text = format!("external volume `{name}` is created empty if no node has it");
            problems.warn(key.line, text);
        }
        let name = bound
            .or(name)
            .unwrap_or_else(|| super::prefixed(project, &key.text));
        volumes.insert(
            &key.text,
            (
                name,
                VolumeOptions {
                    storage,
                    ..problems.check(volume_options(node)).unwrap_or_default()
                },
            ),
        );
    }
    volumes
}

/// The error for a key of `x-starling` that is not among the `known` words.
fn unknown_option(key: &Key, known: &str) -> Fault {
    let remedy = match nearest(&key.text, known.split(' ').map(str::to_owned)) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("use one of {}", known.replace(' ', ", ")),
    };
    let path = format!("volumes.x-starling.{}", clipped(&key.text));
    Fault::new(key.line, format!("`{path}` is not supported; {remedy}"))
}

fn volume_options(node: &Node) -> Result<VolumeOptions, Fault> {
    let mut all = VolumeOptions::default();
    let Some(section) = node.get("x-starling") else {
        return Ok(all);
    };
    let (mut words, mut before) = (Vec::new(), String::new());
    for (key, node) in options(section, "`x-starling`")? {
        let text = scalar(node)?;
        match key.text.as_str() {
            "copies" | "every" | "lost_after" | "partition" => {
                words.push(format!("{}={text}", key.text))
            }
            "backup" => {
                let keeps = text.to_lowercase().parse::<bool>();
                all.is_without_backup =
                    !keeps.map_err(|_| Fault::new(node.line, "`backup` must be true or false"))?;
            }
            "lost" if text == "empty" => all.is_disposable = true,
            "lost" => return Err(Fault::new(node.line, "`lost` must be empty")),
            "before" => before = format!("before={text}"),
            _ => return Err(unknown_option(key, VOLUME_OPTIONS)),
        }
    }
    words.extend(Some(before).filter(|before| !before.is_empty()));
    let policy = CopyPolicy::parse(&format!("volume:{}", words.join(",")));
    let policy = policy.map_err(|error| Fault::new(section.line, error.to_string()))?;
    all.copies = policy.1.zip(Some(policy.2));
    Ok(all)
}

/// Returns the share that the `local` driver's options mount, if they do.
fn file_server(node: &Node) -> Result<Option<Storage>, Fault> {
    let [kind, device, options] =
        ["type", "device", "o"].map(|key| node.get(key).map_or(Ok(String::new()), scalar));
    let (kind, device, options) = (kind?, device?, options?);
    Ok(REMOTE_KINDS.contains(&&*kind).then_some(Storage::Remote {
        kind,
        device,
        options,
    }))
}

/// Returns the host directory that the `local` driver's options bind. Returns `Some(None)` if the options bind nothing,
/// and `None` if they are unsupported.
fn folder(node: &Node) -> Result<Option<Option<String>>, Fault> {
    let (mut device, mut is_bind) = (None, false);
    for (key, node) in options(node, "`driver_opts`")? {
        let text = scalar(node)?;
        match key.text.as_str() {
            "type" if text == "none" || text == "bind" => {}
            "o" if text == "bind" || text == "rbind" => is_bind = true,
            "device" if text.starts_with('/') => device = Some(text),
            _ => return Ok(None),
        }
    }
    Ok((device.is_some() == is_bind).then_some(device))
}
