//! `starling volume ls` and `inspect`, and the warnings about volumes that other commands give.

use serde::Serialize;
use serde_json::Value;
use starling_api::{
    Client, JobRequest, NodeState, VolumeCopyView, VolumeDetail, VolumeLeftover, VolumeList,
    VolumeStatus,
};

use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::ps::silent;
use crate::table::Rows;
use crate::units;

pub(crate) async fn list(client: &Client, json: bool) -> Result<(), CliError> {
    let volumes = client.volume_status().await?;
    if json {
        return Ok(output::json(&volumes)?);
    }
    if volumes.items.is_empty() && volumes.leftovers.is_empty() {
        output::note("no task has used a named volume yet");
    } else {
        output::line(&table(&volumes, units::now_ms(), Style::of_stdout()))?;
    }
    silent(&volumes.silent);
    Ok(())
}

pub(crate) async fn inspect(client: &Client, name: &str, json: bool) -> Result<(), CliError> {
    let (volume, all) = tokio::try_join!(client.volume(name), client.volume_status())?;
    let status = all.items.into_iter().find(|status| status.name == name);
    let status = status.unwrap_or_default();
    if json {
        return Ok(output::json(&merged(&status, &volume))?);
    }
    output::line(&detail(&volume, &status, units::now_ms()))?;
    silent(&all.silent);
    Ok(())
}

/// The fields of both objects. Those of the second win.
fn merged(first: &impl Serialize, second: &impl Serialize) -> Value {
    let objects = [serde_json::to_value(first), serde_json::to_value(second)];
    let fields = objects.into_iter().filter_map(|object| match object {
        Ok(Value::Object(fields)) => Some(fields),
        _ => None,
    });
    Value::Object(fields.flatten().collect())
}

/// The confirmation text of `volume rm`.
pub(crate) async fn deletion(
    client: &Client,
    name: &str,
    only_leftovers: bool,
) -> Result<String, CliError> {
    let all = client.volume_status().await?;
    let volume = all.items.iter().find(|status| status.name == name);
    let orphans = all.leftovers.iter().filter(|one| one.volume == name);
    let leftovers = volume
        .iter()
        .flat_map(|volume| &volume.leftovers)
        .chain(orphans);
    let mut parts: Vec<String> = leftovers.map(leftover).collect();
    if let Some(volume) = volume.filter(|_| !only_leftovers) {
        parts.insert(0, format!("volume {name} on {}", volume.node.label()));
    }
    if parts.is_empty() {
        // An unknown volume is reported by the daemon.
        client.volume(name).await?;
        return Err(CliError::Other(output::plain(&format!(
            "volume {name} has no leftovers"
        ))));
    }
    Ok(output::plain(&format!(
        "All data of {} will be deleted.",
        parts.join(", ")
    )))
}

/// Warns of `lost_after` in a cluster of two nodes.
pub(crate) async fn warn_of_two_nodes<const N: usize>(client: &Client, jobs: [&JobRequest; N]) {
    crate::apply::deployer(client)
        .warn_of_two_nodes(&jobs)
        .await;
}

fn leftover(one: &VolumeLeftover) -> String {
    format!("{} on {}", one.name, one.node.label())
}

fn detail(volume: &VolumeDetail, status: &VolumeStatus, now_ms: u64) -> String {
    let copy = |copy: &VolumeCopyView| {
        let suffix = match copy.node_state {
            Some(NodeState::Alive | NodeState::Suspect) => "",
            _ => ", unreachable",
        };
        let (size, age) = (
            units::bytes(copy.size),
            units::ago(now_ms, copy.taken_at_ms),
        );
        format!("on {}{suffix}: {size}, {age}", copy.node.label())
    };
    let node = format!(
        "{} ({})",
        volume.node.label(),
        home_state(volume.node_state).1
    );
    let mut lines = vec![("node", node)];
    lines.extend(volume.size.map(|size| ("size", units::bytes(size))));
    let problems = [&volume.problem, &status.unavailable].into_iter().flatten();
    lines.extend(problems.map(|problem| ("problem", problem.clone())));
    if status.wanted_copies > 0 {
        let mut parts = vec![format!(
            "{} of {}",
            volume.copies.len(),
            status.wanted_copies
        )];
        parts.extend(
            status
                .every_ms
                .map(|every| format!("every {}", units::span(every))),
        );
        parts.extend(status.up_to_date.then(|| "up to date".to_owned()));
        parts.extend(status.overdue.then(|| "overdue".to_owned()));
        lines.push(("copies", parts.join(", ")));
    }
    lines.extend((!status.group.is_empty()).then(|| ("group", status.group.join(", "))));
    lines.extend(volume.copies.iter().map(|one| ("copy", copy(one))));
    lines.extend(status.older_copies.iter().map(|one| ("older", copy(one))));
    lines.extend(status.last_error.clone().map(|error| ("error", error)));
    lines.extend(
        status
            .leftovers
            .iter()
            .map(|one| ("leftover", leftover(one))),
    );
    lines.extend(volume.tasks.iter().map(|user| match &*user.name {
        "" => ("used by", user.task.clone()),
        name => ("used by", format!("{} ({name})", user.task)),
    }));
    let lines = lines
        .iter()
        .map(|(key, value)| format!("{key:<8} {}", output::plain(value)));
    lines.collect::<Vec<_>>().join("\n")
}

const fn home_state(node: Option<NodeState>) -> (Tone, &'static str) {
    match node {
        Some(NodeState::Alive) => (Tone::Plain, "available"),
        Some(NodeState::Left) => (Tone::Bad, "has left the cluster"),
        _ => (Tone::Bad, "unreachable"),
    }
}

fn table(volumes: &VolumeList, now_ms: u64, style: Style) -> String {
    let mut rows = Rows::new(&["VOLUME", "NODE", "STATE", ">COPIES", "NEWEST", "~NOTES"]);
    let none = || "-".to_owned();
    let leftover = |one: &VolumeLeftover| format!("leftover {}", leftover(one));
    for volume in &volumes.items {
        let (tone, state) = match home_state(volume.node_state) {
            _ if volume.unavailable.is_some() => (Tone::Bad, "unavailable"),
            (Tone::Plain, _) if volume.overdue => (Tone::Bad, "copy overdue"),
            (Tone::Plain, _) if volume.last_error.is_some() => (Tone::Busy, "copy failing"),
            state => state,
        };
        let copies = match (volume.copies.len(), volume.wanted_copies) {
            (0, 0) => none(),
            (have, 0) => have.to_string(),
            (have, wanted) => format!("{have}/{wanted}"),
        };
        let newest = volume.copies.first();
        let newest = newest.map_or_else(none, |copy| units::ago(now_ms, copy.taken_at_ms));
        let notes = [&volume.unavailable, &volume.last_error]
            .into_iter()
            .flatten()
            .cloned();
        let notes = notes.chain(
            (volume.up_to_date && volume.last_error.is_none()).then(|| "up to date".to_owned()),
        );
        let notes: Vec<String> = notes.chain(volume.leftovers.iter().map(leftover)).collect();
        let (name, node) = (volume.name.clone(), volume.node.label().to_owned());
        rows.row(
            tone,
            [
                name,
                node,
                state.to_owned(),
                copies,
                newest,
                notes.join("; "),
            ],
        );
    }
    for one in &volumes.leftovers {
        let state = "deleted".to_owned();
        rows.row(
            Tone::Plain,
            [
                one.volume.clone(),
                none(),
                state,
                none(),
                none(),
                leftover(one),
            ],
        );
    }
    rows.render(style)
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    /// Two minutes after the sample copy.
    const NOW: u64 = 1_700_000_120_000;

    fn failing() -> VolumeStatus {
        let volume = samples::volume_detail();
        let mut status = VolumeStatus {
            name: volume.name,
            node: volume.node,
            node_state: volume.node_state,
            older_copies: volume.copies.clone(),
            copies: volume.copies,
            wanted_copies: 2,
            overdue: true,
            movable: true,
            last_error: Some("the cache is full\u{1b}[2J".into()),
            ..VolumeStatus::default()
        };
        let leftover = VolumeLeftover {
            name: "web-data.before-3".into(),
            node: samples::node_ref(),
            ..VolumeLeftover::default()
        };
        status.leftovers.push(leftover);
        status
    }

    #[test]
    fn a_volume_is_shown_with_its_copies_error_and_leftovers() {
        let text = detail(&samples::volume_detail(), &failing(), NOW);
        assert!(!text.contains('\u{1b}'), "{text}");
        for part in [
            "attic (available)",
            ".0 (web)",
            "copies   1 of 2, overdue",
            "copy     on attic, unreachable: 4KiB, 2m",
            "older    on attic",
            "error    the cache is full",
            "leftover web-data.before-3 on attic",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn the_list_shows_problems() {
        let mut list = VolumeList {
            items: vec![failing(), failing()],
            ..VolumeList::default()
        };
        list.items[1].node_state = Some(NodeState::Dead);
        let style = Style {
            colours: false,
            width: usize::MAX,
        };
        let table = table(&list, NOW, style);
        let lines: Vec<&str> = table.lines().collect();
        for part in [
            "copy overdue",
            "1/2",
            "2m",
            "the cache is full",
            "leftover web-data.before-3",
        ] {
            assert!(lines[1].contains(part), "{part}: {table}");
        }
        assert!(lines[2].contains("unreachable"), "{table}");
    }
}
