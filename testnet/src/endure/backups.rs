//! The backups of a history, and their oracle: a new cluster gets the jobs and the acknowledged writes from them.

use std::time::Instant;

use starling_sorted::SortedSet;

use super::app::instances;
use super::judge::{Violations, numbers, stored_rows};
use super::lab::{Access, Lab, log, until};
use super::observers::Write;
use crate::bench::error::BenchError;

/// The prefix of the volumes that are restored during the faults.
const ASIDE: &str = "aside";
/// The services that run the same tasks in a cluster of any size, whether or not they get requests.
const COMPARED: [&str; 5] = ["db", "web", "solo", "box", "site"];

#[derive(Clone)]
pub(super) struct Backup {
    id: String,
    began: Instant,
}

pub(super) async fn init(access: &Access) -> bool {
    let repository = access.root.join("backups");
    let line = format!(
        "backup init {} --keep 100 --schedule @yearly --output backup.key",
        repository.display()
    );
    access.order(0, &line).await
}

/// Returns the backup if it is complete.
pub(super) async fn make(access: &Access, at: usize) -> Option<Backup> {
    let began = Instant::now();
    let output = access.cli(at, "backup now --json").await;
    log(&format!(
        "n{at}: starling backup now: {:?} {}",
        output.code,
        output.err.lines().last().unwrap_or_default()
    ));
    let result: serde_json::Value = serde_json::from_str(&output.out).ok()?;
    let id = result["backups"][0]["id"].as_str()?.to_owned();
    (output.code == Some(0)).then_some(Backup { id, began })
}

pub(super) async fn restore_aside(access: &Access, at: usize, number: u32) -> bool {
    access
        .order(
            at,
            &format!("restore backup.key --volume data --as {ASIDE}{number}"),
        )
        .await
}

/// Does what the user would do after the faults: names a node for restic again, and removes the restored volumes.
pub(super) async fn tidy_up(access: &Access) {
    access.order(0, "backup set --node n0").await;
    for volume in access
        .list(0, "volume ls", "items")
        .await
        .unwrap_or_default()
    {
        if let Some(name) = volume["name"]
            .as_str()
            .filter(|name| name.starts_with(ASIDE))
        {
            access.order(0, &format!("volume rm {name} --yes")).await;
        }
    }
}

/// The running instances that a restore must bring back.
pub(super) fn compared(access: &Access) -> Vec<(String, u32)> {
    let mut all = instances(&access.root);
    all.retain(|(role, _)| COMPARED.contains(&&**role));
    all
}

/// Destroys the cluster, and restores its backups on a new node. Each must have the writes from before its start that the
/// database still had in the end.
pub(super) async fn judge(
    lab: &mut Lab,
    backups: &[Backup],
    writes: &[Write],
    before: &[(String, u32)],
) -> Result<Violations, BenchError> {
    let (access, mut found) = (lab.access.clone(), Violations::new());
    let rows = numbers(&access.get(0, "db", "/all", 5).await.unwrap_or_default());
    let follows = followed(&access).await;
    lab.start_anew().await?;
    if !access.order(0, "restore backup.key").await {
        found.insert(
            "restore".into(),
            "the last backup is not restored whole".into(),
        );
    } else if until("the jobs run", async || compared(&access) == before)
        .await
        .is_err()
    {
        found.insert(
            "restored-jobs".into(),
            format!("{:?} run instead of {before:?}", compared(&access)),
        );
    } else if followed(&access).await != follows {
        found.insert(
            "restored-follows".into(),
            format!("{follows:?} are not followed"),
        );
    }
    for Backup { id, began } in backups {
        access
            .order(
                0,
                &format!("restore backup.key --at {id} --volume data --as check{id}"),
            )
            .await;
        let restored = stored_rows(&lab.machines[0], &format!("check{id}"));
        let needed = writes
            .iter()
            .filter(|write| write.at < *began && rows.contains(&write.number));
        let lacking = needed
            .filter(|write| !restored.contains(&write.number))
            .count();
        if lacking > 0 {
            found.insert(
                "backup-incomplete".into(),
                format!("{id} lacks {lacking} writes"),
            );
        }
    }
    Ok(found)
}

async fn followed(access: &Access) -> SortedSet<String> {
    let follows = access.list(0, "follow", "items").await.unwrap_or_default();
    follows
        .iter()
        .map(|follow| follow["project"].to_string())
        .collect()
}
