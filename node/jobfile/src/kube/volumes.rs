//! The volumes of a pod, and the claims behind them.

use std::collections::BTreeMap;

use starling_api::Quantity;
use starling_sorted::SortedMap;
use starling_spec::options::Storage;

use super::config::Files;
use super::field::Field;
use super::objects::{Object, Objects, accept_annotations};
use super::pod::{Pod, Template};
use super::scheduling::{matches, node_terms};
use crate::budget::VALUE;

/// Default permissions of the files in a volume.
const DEFAULT_MODE: u32 = 0o644;

/// The source of a pod's volume.
pub(super) enum Source {
    /// A host path, with its mount options, and whether it is a file.
    Host(String, Vec<&'static str>, bool),
    /// A named volume, and whether it is read-only.
    Claim(String, bool),
    /// A volume of the task, which is a directory unless it has this storage, and whether it is read-only.
    Scratch(Option<Storage>, bool),
    Files(Files),
    /// A source that was refused.
    Invalid,
}

/// The volumes of a pod.
#[derive(Default)]
pub(super) struct Volumes<'a> {
    pub(super) sources: SortedMap<&'a str, Source>,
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
            let source = volumes.source(pod, source.unwrap_or_else(|| volume.get("emptyDir")));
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

    fn source(&mut self, pod: &Template<'a>, source: Field<'a>) -> Source {
        match source.key {
            "hostPath" => host_path(source),
            "emptyDir" => empty_dir(source),
            "nfs" => nfs(source, Vec::new()),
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
                match (&mut mount, source.get("readOnly").is_true()) {
                    (Source::Host(_, options, _), true) => options.push("ro"),
                    (Source::Claim(_, read_only) | Source::Scratch(_, read_only), true) => {
                        *read_only = true
                    }
                    _ => {}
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
            return Source::Claim(volume, false);
        }
        if let Some(volume) = bound_volume(pod.objects, namespace, name, root.get("spec")) {
            let spec = volume.spec();
            self.constraints
                .extend(node_terms(spec.get("nodeAffinity").get("required")));
            let source = persistent_volume(spec);
            if let Source::Host(path, ..) = &source {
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
                "`storageClassName: {}` is replaced by a named volume on one node",
                class.string()
            ));
        }
        let volume = match has_namespace && project != namespace {
            true => format!("{project}_{namespace}_{name}"),
            false => format!("{project}_{name}"),
        };
        root.take(4 * (VALUE + volume.len()));
        self.claims.insert(volume.clone(), name.to_owned());
        Source::Claim(volume, false)
    }

    /// Whether the pod has an `emptyDir` on disk.
    pub(super) fn has_scratch(&self) -> bool {
        self.sources
            .values()
            .any(|it| matches!(it, Source::Scratch(None, _)))
    }
}

/// Gives each claim one volume. Its name depends on whether a workload states its namespace.
pub(super) fn unite_claims(pods: &mut [Pod<'_>]) {
    let mut chosen = SortedMap::new();
    for pod in pods.iter().filter(|it| it.template.object.has_namespace) {
        let namespace = pod.template.object.namespace;
        chosen.extend(
            pod.claims
                .iter()
                .map(|(volume, claim)| ((namespace, claim.clone()), volume.clone())),
        );
    }
    for pod in pods
        .iter_mut()
        .filter(|it| !it.template.object.has_namespace)
    {
        for (own, claim) in std::mem::take(&mut pod.claims) {
            let volume = chosen
                .get(&(pod.template.object.namespace, claim.clone()))
                .unwrap_or(&own);
            for mount in pod
                .job
                .all_volumes_mut()
                .take_while(|_| pod.template.spec.take(volume.len()))
            {
                if let Some(rest) = mount.strip_prefix(&own).filter(|it| it.starts_with(':')) {
                    *mount = format!("{volume}{rest}");
                }
            }
            pod.claims.insert(volume.clone(), claim);
        }
    }
}

/// Returns an NFS share. The kernel does not negotiate the version.
fn nfs(source: Field<'_>, mut options: Vec<String>) -> Source {
    if !options
        .iter()
        .any(|it| it.starts_with("vers=") || it.starts_with("nfsvers="))
    {
        options.push("vers=4".to_owned());
    }
    options.push(format!("addr={}", source.get("server").required().string()));
    let storage = Storage::Remote {
        kind: "nfs".to_owned(),
        device: format!(":{}", source.get("path").required().string()),
        options: options.join(","),
    };
    Source::Scratch(Some(storage), source.get("readOnly").is_true())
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
            .warn("`type: FileOrCreate` does not create the file; it must exist on the node");
    }
    let path = source.get("path").required();
    if path.text().is_some_and(|path| !path.starts_with('/')) {
        path.refuse("`path` must be absolute");
    }
    let creates = source.key == "hostPath" && matches!(kind, None | Some("DirectoryOrCreate"));
    Source::Host(
        path.string().to_owned(),
        creates.then_some("create").into_iter().collect(),
        kind.is_some_and(|it| !it.starts_with("Directory")),
    )
}

fn empty_dir(source: Field<'_>) -> Source {
    let memory = source.get("medium").one_of(&["Memory"]).map(|_| {
        let limit = source.get("sizeLimit");
        let size = limit
            .text()
            .map(|size| Quantity::from(size).disk("sizeLimit"));
        Storage::Memory(size.and_then(|size| size.map_err(|error| limit.refuse(error)).ok()))
    });
    Source::Scratch(memory, false)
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
        Some(source) if source.key == "nfs" => nfs(source, spec.get("mountOptions").texts()),
        Some(source) => unsupported(source),
        None => {
            spec.error("the volume has no supported source; use `hostPath`, `local` or `nfs`");
            Source::Invalid
        }
    }
}
