//! The `volumeMounts` of a container.

use starling_api::{FileEntry, FileRequest, InlineFile, JobRequest};

use super::config::Files;
use super::field::Field;
use super::pod::Template;
use super::volumes::{Source, Volumes};
use crate::budget::{FILE, VALUE};
use crate::desired_jobs::SecretPlace;

/// The file that makes a directory exist. The mount on that directory hides it.
const MOUNT_POINT: &str = ".mount-point";

/// Adds a container's mounts to `job`, whose variables must be complete.
pub(super) fn add<'a>(
    volumes: &Volumes<'a>,
    pod: &Template<'a>,
    job: &mut JobRequest,
    container: Field<'a>,
) {
    let (mut targets, mut claims, mut storage) = (Vec::new(), Vec::new(), Vec::new());
    for mount in container.get("volumeMounts").items() {
        let name = mount.get("name").required().string();
        let target = format!("/{}", normalize(mount.get("mountPath").required().string()));
        let expression = mount
            .get("subPathExpr")
            .text()
            .map(|text| mount.expand(text, &job.env));
        let sub_path = normalize(
            expression
                .as_deref()
                .unwrap_or_else(|| mount.get("subPath").string()),
        );
        let mut is_read_only = mount.get("readOnly").is_true();
        let propagation = mount.get("mountPropagation");
        if propagation.one_of(&["None", "HostToContainer"]) == Some("HostToContainer") {
            propagation.warn("`mountPropagation` has no effect: file systems that the node mounts later appear only after the task restarts");
        }
        let (source, mut options, is_file) = match volumes.sources.get(name) {
            Some(Source::Host(path, options, is_file)) => (path.clone(), options.clone(), *is_file),
            Some(Source::Claim(volume, read_only)) => {
                is_read_only |= read_only;
                claims.push(target.clone());
                (volume.clone(), Vec::new(), false)
            }
            Some(Source::Scratch(own, read_only)) => {
                is_read_only |= read_only;
                // The name of a volume needs two characters.
                let name = format!("{name:_<2}");
                storage.extend(
                    own.iter()
                        .filter(|it| mount.budget().take_copy(it))
                        .map(|it| (name.clone(), it.clone())),
                );
                (name, vec!["scope=task"], false)
            }
            Some(Source::Files(files)) => {
                let mark = |name: &str, place| pod.mark_secret(container, name, place);
                let entry = select(mount, files, &sub_path, &target, mark);
                targets.push((target, entry.entries.is_none()));
                job.files.push(FileRequest::Long(entry));
                continue;
            }
            Some(Source::Invalid) => continue,
            None => {
                mount.error(format!(
                    "volume `{name}` is not declared in the pod's `volumes`"
                ));
                continue;
            }
        };
        mount.take(VALUE + source.len() + 3 * target.len());
        if is_read_only && !options.contains(&"ro") {
            options.push("ro");
        }
        let sub_path = (!sub_path.is_empty()).then(|| format!("subpath={sub_path}"));
        let options: Vec<&str> = options.into_iter().chain(sub_path.as_deref()).collect();
        let separator = if options.is_empty() { "" } else { ":" };
        job.volumes
            .push(format!("{source}:{target}{separator}{}", options.join(",")));
        targets.push((target, is_file));
    }
    add_mount_points(job, &targets, container);
    crate::options::edit(job, |it| {
        it.claims.extend(claims);
        it.storage.extend(storage);
    });
}

/// A runtime cannot create a mount point in a read-only directory of files. Each target is a file or a directory.
fn add_mount_points(job: &mut JobRequest, targets: &[(String, bool)], container: Field<'_>) {
    for file in job
        .files
        .iter_mut()
        .take_while(|_| container.budget().search(targets.len()))
    {
        let FileRequest::Long(FileEntry {
            dest: Some(dest),
            entries: Some(entries),
            ..
        }) = file
        else {
            continue;
        };
        for (target, is_file) in targets {
            let Some(path) = target
                .strip_prefix(&**dest)
                .and_then(|it| it.strip_prefix('/'))
            else {
                continue;
            };
            if !entries.contains_key(path) && container.take(FILE + path.len()) {
                let path = if *is_file {
                    path.to_owned()
                } else {
                    format!("{path}/{MOUNT_POINT}")
                };
                entries
                    .entry(path)
                    .or_default()
                    .text
                    .get_or_insert_default();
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
