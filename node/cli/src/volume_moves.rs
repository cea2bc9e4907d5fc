//! The volumes of a node that drains or leaves: waits for those that move, and names those that stay.

use std::time::{Duration, Instant};

use starling_api::{Client, NodeRef, NodeState, VolumeList, VolumeStatus};
use starling_spec::local_data::is_host_path;

use crate::error::CliError;
use crate::output;

/// Interval between requests for the state of the volumes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time in which a drain clears the errors of earlier copies.
const ERROR_GRACE: Duration = Duration::from_secs(5);
/// Maximum time for the moves after the deadline.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The volumes on a node, without those that belong to it: they can neither move nor should they be copied.
fn on_node<'a>(all: &'a VolumeList, node: &NodeRef) -> Vec<&'a VolumeStatus> {
    let is_silent = all.silent.iter().any(|it| it.id == node.id);
    let volumes = all.items.iter().filter(|volume| {
        let is_known = !is_silent && volume.node_state == Some(NodeState::Alive);
        let belongs = !is_host_path(&volume.name) && volume.wanted_copies == 0 && !volume.movable;
        volume.node.id == node.id && !(is_known && belongs)
    });
    volumes.collect()
}

/// Why a drain with a deadline does not move a volume, with the remedy.
fn obstacle(volume: &VolumeStatus) -> Option<String> {
    let name = &volume.name;
    let error = volume.unavailable.as_ref().or(volume.last_error.as_ref());
    let text = match error {
        _ if is_host_path(name) => format!(
            "is a host path; after copying its data, run `starling volume adopt {name} NODE --force`, or `starling volume forget {name}` if no job needs it"
        ),
        _ if !volume.movable => format!(
            "belongs to a job that names the node or has other data there; \
             `starling volume copy {name} NODE --move` moves it once its tasks have stopped"
        ),
        Some(error) => format!("cannot be moved: {error}"),
        None => return None,
    };
    Some(output::plain(&format!("volume {name} {text}")))
}

/// Names the volumes that stay on a node. It is only advice, so errors are ignored.
pub(crate) async fn warn(client: &Client, node: &NodeRef, has_deadline: bool) {
    let all = client.volume_status().await.unwrap_or_default();
    for volume in on_node(&all, node) {
        let name = output::plain(&volume.name);
        let text = match has_deadline {
            true => obstacle(volume),
            false => Some(format!(
                "volume {name} stays, so its tasks cannot start while the node is drained; --deadline moves it if possible"
            )),
        };
        if let Some(text) = text {
            output::note(&format!("warning: {text}"));
        }
    }
}

/// Whether a node has volumes to move. Fails with `remedy` if one of them cannot move at all.
pub(crate) async fn check(client: &Client, node: &NodeRef, remedy: &str) -> Result<bool, CliError> {
    let all = client.volume_status().await?;
    let mut volumes = on_node(&all, node);
    let has_any = !volumes.is_empty();
    volumes.retain(|volume| !volume.movable);
    match volumes.is_empty() {
        true => Ok(has_any),
        false => Err(left_behind(node, &volumes, remedy)),
    }
}

/// Waits until a drain has moved all volumes that it can. Fails with `remedy` if data stays on the node.
pub(crate) async fn follow(
    client: &Client,
    node: &NodeRef,
    deadline: Duration,
    remedy: &str,
) -> Result<(), CliError> {
    let (begin, mut announced) = (Instant::now(), None);
    loop {
        let all = client.volume_status().await?;
        let volumes = on_node(&all, node);
        if volumes.is_empty() {
            return Ok(());
        }
        let is_moving = |volume: &&VolumeStatus| {
            obstacle(volume).is_none() || (volume.movable && begin.elapsed() < ERROR_GRACE)
        };
        let moving = volumes.iter().copied().filter(is_moving).count();
        let is_silent = all.silent.iter().any(|it| it.id == node.id);
        if (moving == 0 && !is_silent) || begin.elapsed() > deadline.saturating_add(MOVE_TIMEOUT) {
            return Err(left_behind(node, &volumes, remedy));
        }
        if !is_silent && announced.replace(moving) != Some(moving) {
            let count = output::count(moving as u64, "volume");
            output::note(&format!(
                "moving {count} off {}",
                output::plain(node.label())
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn left_behind(node: &NodeRef, volumes: &[&VolumeStatus], remedy: &str) -> CliError {
    let mut lines = vec![format!("data stays on {}", output::plain(node.label()))];
    lines.extend(volumes.iter().map(|volume| {
        let name = output::plain(&volume.name);
        match volume.node_state {
            Some(NodeState::Alive | NodeState::Suspect) => {
                obstacle(volume).unwrap_or_else(|| format!("volume {name} did not move in time"))
            }
            _ => format!("volume {name} is unreachable"),
        }
    }));
    lines.push(remedy.to_owned());
    CliError::Other(lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    #[test]
    fn only_the_volumes_of_a_node_that_answers_can_be_left_to_it() {
        let node = samples::node_ref();
        let volume = |name: &str, wanted_copies, movable| VolumeStatus {
            name: name.into(),
            node: node.clone(),
            node_state: Some(NodeState::Alive),
            wanted_copies,
            movable,
            ..VolumeStatus::default()
        };
        let mut all = VolumeList {
            items: vec![
                volume("moves", 0, true),
                volume("pinned", 1, false),
                volume("db:host:/srv", 0, false),
                volume("per-node", 0, false),
            ],
            ..VolumeList::default()
        };
        let stuck = on_node(&all, &node).into_iter().map(obstacle);
        let stuck = Vec::from_iter(stuck.map(|it| it.is_some()));
        assert_eq!(stuck, [false, true, true]);
        all.silent.push(node.clone());
        assert_eq!(on_node(&all, &node).len(), 4);
    }
}
