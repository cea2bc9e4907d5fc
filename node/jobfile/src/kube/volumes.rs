//! The volumes of a pod, the claims behind them, and their mounts.

use std::collections::BTreeMap;

use starling_api::{FileEntry, FileRequest, InlineFile, JobRequest, Quantity};

use super::config::Files;
use super::field::Field;
use super::objects::{Object, Objects, accept_annotations};
use super::pod::Template;
use super::scheduling::{matches, node_terms};
use crate::budget::{FILE, VALUE};
use crate::desired_jobs::SecretPlace;

/// Default permissions of the files in a volume.
const DEFAULT_MODE: u32 = 0o644;

/// The source of a pod's volume.
pub(super) enum Source {
    /// A host path or a named volume, with its mount options.
    Mount(String, Vec<&'static str>),
    /// A tmpfs, with its mount options.
    Memory(String),
    Files(Files),
    /// A source that was refused.
    Invalid,
}

/// The volumes of a pod.
#[derive(Default)]
pub(super) struct Volumes<'a> {
    sources: BTreeMap<&'a str, Source>,
    /// The constraints of the PersistentVolumes that the pod uses.
    pub(super) constraints: Vec<String>,
    /// The volume of each claim, with the name that it had before claims were scoped.
    pub(super) claims: BTreeMap<String, String>,
}

impl<'a> Volumes<'a> {
    pub(super) fn new(pod: &Template<'a>) -> Self {
        let mut volumes = Self::default();
        for volume in pod.spec.get("volumes").items() {
            let name = volume.get("name").required().string();
            let source = volume
                .entries()
                .find(|entry| entry.key != "name" && entry.exists());
            // A volume without a source is an `emptyDir`.
            let source =
                volumes.source(pod, name, source.unwrap_or_else(|| volume.get("emptyDir")));
            volumes.sources.insert(name, source);
        }
        if pod.object.kind == "StatefulSet" {
            for template in pod.object.spec().get("volumeClaimTemplates").items() {
                accept_annotations(template.get("metadata").get("annotations"));
                let name = template.get("metadata").get("name").required().string();
                let claim = format!("{name}-{}", pod.name);
                let defined =
                    pod.objects
                        .find("PersistentVolumeClaim", pod.object.namespace, &claim);
                read_claim(template);
                let source =
                    volumes.claim(pod, &claim, defined.map_or(template, |object| object.root));
                volumes.sources.insert(name, source);
            }
            // No earlier version created volumes for a StatefulSet.
            volumes
                .claims
                .retain(|_, claim| !claim.ends_with(&format!("-{}", pod.name)));
        }
        volumes
    }

    fn source(&mut self, pod: &Template<'a>, name: &str, source: Field<'a>) -> Source {
        match source.key {
            "hostPath" => host_path(source),
            "emptyDir" => empty_dir(pod, name, source),
            "configMap" | "secret" | "downwardAPI" | "projected" => {
                Source::Files(pod.files(source, DEFAULT_MODE))
            }
            "persistentVolumeClaim" => {
                let claim = source.get("claimName").required();
                let object = pod.objects.find(
                    "PersistentVolumeClaim",
                    pod.object.namespace,
                    claim.string(),
                );
                if object.is_none() {
                    claim.warn(format!(
                        "the PersistentVolumeClaim `{}` is not defined in this namespace; using a named volume",
                        claim.string()
                    ));
                }
                let root = object.map_or_else(|| source.absent(), |object| object.root);
                let mut mount = self.claim(pod, claim.string(), root);
                if let (true, Source::Mount(_, options)) =
                    (source.get("readOnly").is_true(), &mut mount)
                {
                    options.push("ro");
                }
                mount
            }
            _ => unsupported(source),
        }
    }

    /// Returns the storage of the claim `name`, whose manifest `root` may be absent.
    fn claim(&mut self, pod: &Template<'a>, name: &str, root: Field<'a>) -> Source {
        let Object {
            project,
            namespace,
            has_namespace,
            ..
        } = pod.object;
        if let Some(volume) = root
            .get("metadata")
            .get("annotations")
            .get("starling/volume")
            .owned()
        {
            return Source::Mount(volume, Vec::new());
        }
        if let Some(volume) = bound_volume(pod.objects, namespace, name, root.get("spec")) {
            let spec = volume.spec();
            self.constraints
                .extend(node_terms(spec.get("nodeAffinity").get("required")));
            let source = persistent_volume(spec);
            if let Source::Mount(path, _) = &source {
                self.claims.insert(path.clone(), name.to_owned());
            }
            return source;
        }
        let class = root.get("spec").get("storageClassName");
        if class
            .text()
            .is_some_and(|class| !["local-path", "standard", "default"].contains(&class))
        {
            class.warn(format!(
                "the storage class `{}` is replaced by a named volume on one node",
                class.string()
            ));
        }
        let volume = match has_namespace && project != namespace {
            true => format!("{project}_{namespace}_{name}"),
            false => format!("{project}_{name}"),
        };
        root.take(4 * (VALUE + volume.len()));
        self.claims.insert(volume.clone(), name.to_owned());
        Source::Mount(volume, Vec::new())
    }

    /// Adds a container's `volumeMounts` to `job`, whose variables must be complete.
    pub(super) fn mount(&self, pod: &Template<'a>, job: &mut JobRequest, container: Field<'a>) {
        for mount in container.get("volumeMounts").items() {
            let name = mount.get("name").required().string();
            let target = normalize(mount.get("mountPath").required().string());
            let target = format!("/{target}");
            let expression = mount
                .get("subPathExpr")
                .text()
                .map(|text| mount.expand(text, &job.env));
            let sub_path = normalize(
                expression
                    .as_deref()
                    .unwrap_or_else(|| mount.get("subPath").string()),
            );
            let is_read_only = mount.get("readOnly").is_true();
            let propagation = mount.get("mountPropagation");
            if propagation.one_of(&["None", "HostToContainer"]) == Some("HostToContainer") {
                propagation.warn(
                    "file systems that the node mounts later appear only after the task restarts",
                );
            }
            match self.sources.get(name) {
                Some(Source::Mount(source, options)) => {
                    mount.take(VALUE + source.len());
                    let mut options: Vec<String> =
                        options.iter().map(|it| (*it).to_owned()).collect();
                    if is_read_only && !options.iter().any(|it| it == "ro") {
                        options.push("ro".to_owned());
                    }
                    options.extend((!sub_path.is_empty()).then(|| format!("subpath={sub_path}")));
                    let separator = if options.is_empty() { "" } else { ":" };
                    job.volumes
                        .push(format!("{source}:{target}{separator}{}", options.join(",")));
                }
                Some(Source::Memory(options)) => {
                    let read_only = if is_read_only { ",ro" } else { "" };
                    job.tmpfs.push(format!("{target}:{options}{read_only}"));
                }
                Some(Source::Files(files)) => {
                    let mark = |name: &str, place| pod.mark_secret(container, name, place);
                    job.files.push(FileRequest::Long(select(
                        mount, files, &sub_path, &target, mark,
                    )));
                }
                Some(Source::Invalid) => {}
                None => mount.error(format!(
                    "volume `{name}` is not declared in the pod's `volumes`"
                )),
            }
        }
    }
}

/// Removes leading, trailing and repeated slashes.
fn normalize(path: &str) -> String {
    let parts = path.split('/').filter(|part| !["", "."].contains(part));
    parts.collect::<Vec<_>>().join("/")
}

/// Returns the file or directory at `path` in a volume. As in Kubernetes, a missing path is an empty directory.
/// `mark` gets the name and the place of each secret value in it.
fn select(
    mount: Field<'_>,
    files: &Files,
    path: &str,
    target: &str,
    mark: impl Fn(&str, SecretPlace),
) -> FileEntry {
    mount.take(3 * FILE);
    let mut entry = FileEntry {
        dest: Some(target.to_owned()),
        ..FileEntry::default()
    };
    let take = |(file, secret): &(InlineFile, Option<String>), path: Option<&str>| {
        let texts = file.text.iter().chain(&file.base64).map(String::len);
        if !mount.take(FILE + texts.sum::<usize>() + target.len() + 2 * path.map_or(0, str::len)) {
            return InlineFile::default();
        }
        if let Some(name) = secret {
            let (dest, path) = (target.to_owned(), path.map(str::to_owned));
            mark(name, SecretPlace::File { dest, path });
        }
        file.clone()
    };
    if let Some(file) = files.get(path).map(|file| take(file, None)) {
        (entry.text, entry.base64, entry.mode) = (file.text, file.base64, file.mode);
        return entry;
    }
    let prefix = if path.is_empty() {
        String::new()
    } else {
        format!("{path}/")
    };
    let below = files.range(prefix.clone()..).map_while(|(name, file)| {
        let name = name.strip_prefix(&prefix).filter(|_| mount.take(0))?;
        Some((name.to_owned(), take(file, Some(name))))
    });
    entry.entries = Some(below.collect());
    entry
}

fn unsupported(source: Field<'_>) -> Source {
    source.refuse(format!(
        "`{}` volumes are not supported; mount the storage on the nodes and use `hostPath`",
        source.key
    ));
    Source::Invalid
}

fn host_path(source: Field<'_>) -> Source {
    let kinds = [
        "DirectoryOrCreate",
        "Directory",
        "FileOrCreate",
        "File",
        "Socket",
        "CharDevice",
        "BlockDevice",
    ];
    let kind = source.get("type").one_of(&kinds);
    if kind == Some("FileOrCreate") {
        source
            .get("type")
            .warn("the file is not created; it must exist on the node");
    }
    let path = source.get("path").required();
    if path.text().is_some_and(|path| !path.starts_with('/')) {
        path.refuse("`path` must be absolute");
    }
    let creates = source.key == "hostPath" && matches!(kind, None | Some("DirectoryOrCreate"));
    Source::Mount(
        path.string().to_owned(),
        creates.then_some("create").into_iter().collect(),
    )
}

fn empty_dir(pod: &Template<'_>, name: &str, source: Field<'_>) -> Source {
    if source.get("medium").one_of(&["Memory"]).is_some() {
        let mounts = pod
            .containers()
            .flat_map(|it| it.get("volumeMounts").items());
        if mounts
            .filter(|mount| mount.get("name").string() == name)
            .count()
            <= 1
        {
            let limit = source.get("sizeLimit");
            let size = limit.text().and_then(|size| {
                let bytes = Quantity::from(size).disk("sizeLimit");
                bytes.map_err(|error| limit.refuse(error)).ok()
            });
            let size = size.map(|bytes| format!(",size={bytes}"));
            // Allow executables, as a directory on disk does.
            return Source::Memory(format!("exec{}", size.unwrap_or_default()));
        }
        source.warn(format!(
            "`{name}` is stored on disk, because it is mounted more than once"
        ));
    }
    // The name of a volume needs two characters.
    Source::Mount(format!("{name:_<2}"), vec!["scope=task"])
}

/// Reads the keys of a claim that do not depend on a pod.
pub(super) fn read_claim(root: Field<'_>) {
    let spec = root.get("spec");
    spec.get("volumeMode").one_of(&["Filesystem"]);
    root.get("metadata")
        .get("annotations")
        .get("starling/volume")
        .accept();
    for key in ["storageClassName", "volumeName", "selector"] {
        spec.get(key).accept();
    }
}

/// Returns the PersistentVolume that a claim names, that is reserved for it, or that has its storage class and labels.
fn bound_volume<'a>(
    objects: &Objects<'a>,
    namespace: &str,
    name: &str,
    spec: Field<'a>,
) -> Option<Object<'a>> {
    let (volume_name, selector) = (spec.get("volumeName"), spec.get("selector"));
    // A provisioner names its volumes `pvc-UID`, and `kubectl get` includes that name.
    if volume_name
        .text()
        .is_some_and(|name| !name.starts_with("pvc-"))
    {
        return objects.require("PersistentVolume", "", volume_name);
    }
    let reserved = objects.of("PersistentVolume").find(|volume| {
        let owner = volume.spec().get("claimRef");
        let is_own = owner.get("name").text() == Some(name)
            && owner
                .get("namespace")
                .text()
                .is_none_or(|it| it == namespace);
        is_own || volume_name.text() == Some(volume.name)
    });
    if reserved.is_some() || !spec.exists() {
        return reserved.copied();
    }
    let claims = || objects.of("PersistentVolumeClaim").map(Object::spec);
    let fits = |claim: Field<'a>, volume: &Object<'a>| {
        let labels = volume.root.get("metadata").get("labels").pairs();
        volume.spec().get("storageClassName").string() == claim.get("storageClassName").string()
            && (claim.get("selector").is_empty() || matches(claim.get("selector"), &labels))
    };
    let is_free = |volume: &&Object<'a>| {
        volume.spec().get("claimRef").is_empty()
            && claims().all(|it| it.get("volumeName").string() != volume.name)
    };
    let mut candidates = objects
        .of("PersistentVolume")
        .filter(|volume| fits(spec, volume))
        .filter(is_free);
    let Some(volume) = candidates.next() else {
        if !selector.is_empty() {
            selector.error(
                "no PersistentVolume matches the `selector`; add its manifest with another `-f`",
            );
        }
        return None;
    };
    let rivals =
        claims().filter(|claim| claim.get("volumeName").is_empty() && fits(*claim, volume));
    // A claim template stands for one claim per replica.
    let is_template = objects
        .find("PersistentVolumeClaim", namespace, name)
        .is_none();
    let is_later_replica = is_template && !name.ends_with("-0");
    if candidates.next().is_some()
        || is_later_replica
        || rivals.count() + usize::from(is_template) > 1
    {
        spec.error(format!("the PersistentVolume of the claim `{name}` is ambiguous; set `volumeName` or `claimRef`"));
    }
    Some(*volume)
}

/// Reads a PersistentVolume, and returns its storage.
pub(super) fn persistent_volume(spec: Field<'_>) -> Source {
    spec.get("volumeMode").one_of(&["Filesystem"]);
    spec.get("storageClassName").accept();
    spec.get("claimRef").get("name").accept();
    spec.get("claimRef").get("namespace").accept();
    node_terms(spec.get("nodeAffinity").get("required"));
    let sources = ["hostPath", "local", "nfs", "csi", "iscsi"].map(|key| spec.get(key));
    match sources.into_iter().find(|source| source.exists()) {
        Some(source) if ["hostPath", "local"].contains(&source.key) => host_path(source),
        Some(source) => unsupported(source),
        None => {
            spec.error("the volume has no supported source; use `hostPath` or `local`");
            Source::Invalid
        }
    }
}
