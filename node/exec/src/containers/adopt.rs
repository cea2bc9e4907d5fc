//! Adoption of this node's containers after a daemon restart.

use std::collections::HashMap;
use std::sync::Arc;

use bollard::errors::Error;
use bollard::models::MountPoint;
use bollard::query_parameters::{ListContainersOptions, ListNetworksOptions};
use starling_runner::launch::Allocation;
use starling_runner::runner::Key;
use starling_sorted::SortedSet;

use super::client::{RuntimeClient, describe_error, is_missing};
use super::labels::{self, Labels};
use super::notes::Note;
use super::worker::Worker;
use super::{Shared, exits, remove};

/// A container with this node's label.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) id: String,
    /// `None` if the labels are incomplete.
    pub(super) labels: Option<Labels>,
    mounts: Vec<MountPoint>,
}

/// All containers with this node's label.
pub(super) async fn list(shared: &Shared, client: &RuntimeClient) -> Result<Vec<Found>, Error> {
    let options = ListContainersOptions {
        all: true,
        filters: Some(HashMap::from([(
            "label".to_owned(),
            vec![labels::of_node(&shared.node)],
        )])),
        ..ListContainersOptions::default()
    };
    let all = client.docker.list_containers(Some(options)).await?;
    let found = all.into_iter().filter_map(|container| {
        let labels = container.labels.unwrap_or_default();
        Some(Found {
            id: container.id?,
            labels: Labels::read(&labels, &shared.node),
            mounts: container.mounts.unwrap_or_default(),
        })
    });
    Ok(found.collect())
}

/// Removes containers and networks left by an earlier node that used this directory. That node's data was wiped, so
/// they will never be adopted.
pub(super) async fn remove_predecessors(shared: &Shared, client: &RuntimeClient) {
    let filters = || {
        let label = vec![labels::of_home(&shared.home)];
        Some(HashMap::from([("label".to_owned(), label)]))
    };
    let is_ancestor = |labels: &Option<HashMap<String, String>>| {
        let node = labels.as_ref().and_then(|labels| labels::node_of(labels));
        node.is_some_and(|node| node != shared.node)
    };
    let options = ListContainersOptions {
        all: true,
        filters: filters(),
        ..ListContainersOptions::default()
    };
    let found = client.docker.list_containers(Some(options)).await;
    let found = found.unwrap_or_default().into_iter();
    for id in found
        .filter(|container| is_ancestor(&container.labels))
        .filter_map(|container| container.id)
    {
        if remove(client, &id).await {
            tracing::warn!(container = %id, "removed a container left by an earlier node in this data directory");
        }
    }
    let options = ListNetworksOptions { filters: filters() };
    let found = client.docker.list_networks(Some(options)).await;
    let found = found.unwrap_or_default().into_iter();
    for name in found
        .filter(|network| is_ancestor(&network.labels))
        .filter_map(|network| network.name)
    {
        // A network that is still in use is removed by a later sweep.
        let _ = client.docker.remove_network(&name).await;
    }
}

/// Adopts the node's containers that have no worker yet. Each running or exited container gets a worker, and is
/// reported as running until the worker has read its exit status and output. The others never ran or were terminated by
/// a reboot: they are removed, and their tasks are lost.
///
/// Returns the allocations and the keys of the exited containers, or `None` if listing fails.
pub(super) async fn adopt(
    shared: &Arc<Shared>,
    client: &RuntimeClient,
) -> Option<(Vec<Allocation>, SortedSet<Key>)> {
    let found = match list(shared, client).await {
        Ok(found) => found,
        Err(error) => {
            let problem = describe_error(&error);
            tracing::warn!(%problem, "cannot list this node's containers; retrying");
            return None;
        }
    };
    let (mut allocations, mut exited) = (Vec::new(), SortedSet::new());
    let labelled = found.iter().filter_map(|it| it.labels.as_ref());
    let with_members: SortedSet<Key> = labelled
        .filter(|it| it.is_member)
        .map(|it| it.key)
        .collect();
    for Found { id, labels, mounts } in found {
        let Some(labels) = labels else {
            tracing::warn!(container = %id, "removing a container with incomplete labels");
            remove(client, &id).await;
            continue;
        };
        let (task, _) = labels.key;
        if !mounts.is_empty() {
            shared.slots.note_adopted(task, &mounts);
        }
        // The worker of a sandbox adopts the rest of its group.
        if labels.is_member || shared.tracked.lock().contains_key(&labels.key) {
            continue;
        }
        let note = shared.notes.read(labels.key);
        let keep = match exits::inspect(client, &id, &shared.node).await {
            Ok(found) => {
                if found.has_ended() {
                    exited.insert(labels.key);
                }
                found.is_worth_keeping(&shared.boot, note.told.is_some())
            }
            // The worker retries. A container in an unknown state is never removed.
            Err(error) => !is_missing(&error),
        };
        // A sandbox runs while its volumes are prepared, but its task has not started yet.
        let is_preparing = note.told.is_none()
            && note.started == 0
            && !with_members.contains(&labels.key)
            && shared
                .notes
                .plan(labels.key)
                .is_some_and(|plan| !plan.has_steps());
        if keep && !is_preparing {
            allocations.extend(follow(shared, labels.key, note, labels.note));
        } else {
            shared.remove_members(client, labels.key).await;
            remove(client, &id).await;
            shared.notes.end(labels.key);
        }
    }
    Some((allocations, exited))
}

/// Tracks the containers that have notes while the runtime is unreachable, because they may be running. Containers
/// created before the last boot cannot be.
pub(super) fn await_noted(shared: &Arc<Shared>) -> Vec<Allocation> {
    let mut allocations = Vec::new();
    for key in shared.notes.all() {
        let mut note = shared.notes.read(key);
        if note.boot.is_empty() || note.boot == shared.boot || note.told.is_some() {
            let launch = std::mem::take(&mut note.launch);
            allocations.extend(follow(shared, key, note, launch));
        }
    }
    allocations
}

/// Spawns a worker for a container. If the container was reported as lost, it is reported again once it is found.
fn follow(shared: &Arc<Shared>, key: Key, noted: Note, note: Vec<u8>) -> Option<Allocation> {
    let worker = Worker::register(shared, key, noted.told)?;
    shared.set_given_up(key, noted.given_up);
    starling_spawn::spawn(worker.resume());
    let (task, epoch) = key;
    (!noted.given_up).then_some(Allocation {
        task,
        epoch,
        pid: 0,
        ended: None,
        note,
    })
}
