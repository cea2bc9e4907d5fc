//! Volumes with `scope=task` in memory or on a file server. Each is an anonymous volume of the task's sandbox, so the
//! runtime mounts it once for all containers of the task and removes it with the sandbox.

use std::collections::HashMap;

use bollard::models::{Mount, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig};
use starling_sorted::SortedMap;
use starling_wire::Container;
use starling_wire::options::{ContainerOptions, Storage};

use super::client::{RuntimeClient, StartError};

fn held_at(name: &str) -> String {
    format!("/starling-storage/{name}")
}

/// The mounts of a sandbox.
pub(super) fn mounts(storage: &SortedMap<String, Storage>) -> impl Iterator<Item = Mount> {
    storage.iter().map(|(name, storage)| Mount {
        typ: Some(MountType::VOLUME),
        target: Some(held_at(name)),
        volume_options: Some(MountVolumeOptions {
            no_copy: Some(true),
            driver_config: Some(MountVolumeOptionsDriverConfig {
                name: Some("local".to_owned()),
                options: Some(driver_options(storage)),
            }),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    })
}

fn driver_options(storage: &Storage) -> HashMap<String, String> {
    let (kind, device, options) = match storage {
        Storage::Memory(None) => ("tmpfs", "tmpfs", "mode=1777".to_owned()),
        Storage::Memory(Some(size)) => ("tmpfs", "tmpfs", format!("mode=1777,size={size}")),
        Storage::Remote {
            kind,
            device,
            options,
        } => (&**kind, &**device, options.clone()),
    };
    let all = [("type", kind), ("device", device), ("o", &options)];
    all.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

/// Replaces the names of such volumes by those that the runtime has given them in the sandbox.
pub(super) async fn resolve(
    client: &RuntimeClient,
    sandbox: &str,
    container: &mut Container,
) -> Result<(), StartError> {
    if !container.volumes.iter().any(|it| it.per_task) {
        return Ok(());
    }
    let found = client.docker.inspect_container(sandbox, None).await;
    let held = found
        .map_err(|error| StartError::of("", &error))?
        .mounts
        .unwrap_or_default();
    for volume in container.volumes.iter_mut().filter(|it| it.per_task) {
        let own = held
            .iter()
            .find(|it| it.destination == Some(held_at(&volume.source)));
        let name = own.and_then(|it| it.name.clone());
        volume.source = name.ok_or_else(|| {
            StartError::Refused(format!("volume {} was not mounted", volume.source))
        })?;
        volume.per_task = false;
        ContainerOptions::edit(&mut container.runtime.labels, |it| {
            it.no_copy.insert(volume.target.clone())
        });
    }
    Ok(())
}
