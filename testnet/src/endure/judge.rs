//! The oracles of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};

use super::app::{ROWS, instances, journal, true_time};
use super::faults::Fault;
use super::lab::{Access, Lab};
use super::machine::Machine;
use super::observers::Write;
use super::user::{BATCH_TASKS, COPY_INTERVAL, Model};

/// A failover may lose the writes of this time.
const MAX_LOSS: Duration = Duration::from_secs(COPY_INTERVAL + 5);
const DIVERGENCE: &str = "were set aside";
const LOST_GRANTORS: &str = "at most once";

/// The details of each kind of violation.
pub(super) type Violations = BTreeMap<String, String>;

/// A fault, with its start and end in seconds since 1970.
pub(super) type Period = (Fault, i64, i64);

async fn problems(access: &Access, at: usize) -> Vec<String> {
    let Some(all) = access.list(at, "status", "problems").await else {
        return vec![format!("n{at} does not respond")];
    };
    all.iter()
        .filter_map(|it| Some(it["text"].as_str()?.to_owned()))
        .collect()
}

/// Compares the present processes, responses and lists with the model.
pub(super) async fn present(access: &Access, model: &Model) -> Violations {
    let (mut found, mut lists) = (Violations::new(), BTreeSet::new());
    for at in 0..access.count() {
        let jobs = access
            .list(at, "ps --all", "items")
            .await
            .unwrap_or_default();
        let active = jobs
            .iter()
            .filter(|it| it["state"] == "active" && it["run_of"].is_null());
        lists.insert(
            active
                .map(|it| format!("{} {}", it["name"], it["id"]).replace('"', ""))
                .collect::<BTreeSet<_>>(),
        );
    }
    if lists.len() > 1 {
        found.insert("views-differ".into(), format!("{lists:?}"));
    }
    for (job, states) in &model.jobs {
        let mut responses = Vec::new();
        for at in (0..access.count()).filter(|_| ["db", "web", "nap", "box", "site"].contains(job))
        {
            responses.push(
                access
                    .get(at, job, "/", 5)
                    .await
                    .and_then(|it| it.split_whitespace().next()?.parse().ok()),
            );
        }
        let mut versions: Vec<u32> = instances(&access.root)
            .iter()
            .filter(|it| it.0 == *job)
            .map(|it| it.1)
            .collect();
        if *job == "tick" {
            versions = schedules(access, lists.first()).await;
        }
        let factor = if *job == "agent" { access.count() } else { 1 };
        if !states
            .iter()
            .any(|it| versions == vec![it.version; it.count * factor * usize::from(it.runs)])
        {
            let kind = if versions.is_empty() {
                "missing"
            } else {
                "wrong-tasks"
            };
            found.insert(
                format!("{kind}:{job}"),
                format!("the versions {versions:?} run instead of {states:?}"),
            );
        } else if responses.iter().any(|it| it.as_ref() != versions.first()) {
            found.insert(
                format!("ingress:{job}"),
                format!("the nodes respond with the versions {responses:?}"),
            );
        }
    }
    let done = journal(&access.root, "done", "batch");
    for version in &model.batches {
        let tasks: SortedSet<_> = done
            .iter()
            .filter(|it| it[1] == i64::from(*version))
            .map(|it| it[2])
            .collect();
        if tasks.len() < BATCH_TASKS {
            found.insert(
                format!("unfinished:b{version}"),
                format!("only the tasks {tasks:?} ran"),
            );
        }
    }
    for at in (0..access.count()).take(if found.is_empty() { usize::MAX } else { 0 }) {
        for problem in problems(access, at).await {
            let kind = if problem.contains(DIVERGENCE) {
                "diverged"
            } else {
                "false-alarm"
            };
            found.insert(kind.into(), problem);
        }
    }
    found
}

/// The versions of the active schedules in a list of names and IDs.
async fn schedules(access: &Access, listed: Option<&BTreeSet<String>>) -> Vec<u32> {
    let mut versions = Vec::new();
    for id in listed
        .into_iter()
        .flatten()
        .filter_map(|it| it.strip_prefix("tick "))
    {
        let job: serde_json::Value =
            serde_json::from_str(&access.cli(0, &format!("inspect {id} --json")).await.out)
                .unwrap_or_default();
        versions.extend(
            job["spec"]["command"][4]
                .as_str()
                .and_then(|it| it.parse::<u32>().ok()),
        );
    }
    versions
}

/// The writes that each process has lost, if they span more than [`MAX_LOSS`].
fn long_losses<'a>(writes: &'a [Write], rows: &SortedSet<usize>) -> Vec<Vec<&'a Write>> {
    let mut lost: SortedMap<_, Vec<_>> = SortedMap::new();
    for write in writes.iter().filter(|it| !rows.contains(&it.number)) {
        lost.entry(&write.by).or_default().push(write);
    }
    lost.into_values()
        .filter(|all| all[all.len() - 1].at - all[0].at > MAX_LOSS)
        .collect()
}

pub(super) fn numbers(text: &str) -> SortedSet<usize> {
    text.split_whitespace().flat_map(str::parse).collect()
}

/// The rows in the volumes of a machine whose names have this prefix.
pub(super) fn stored_rows(machine: &Machine, prefix: &str) -> SortedSet<usize> {
    let volumes = fs::read_dir(machine.dir().join("volumes"))
        .into_iter()
        .flatten()
        .flatten();
    volumes
        .filter(|it| it.file_name().to_string_lossy().starts_with(prefix))
        .flat_map(|it| fs::read_to_string(it.path().join(ROWS)))
        .flat_map(|it| numbers(&it))
        .collect()
}

/// The rows that a node has set aside, provided that `status` reports them.
pub(super) async fn reported_rows(lab: &Lab, at: usize) -> SortedSet<usize> {
    let mut rows = stored_rows(&lab.machines[at], "data.");
    if !rows.is_empty()
        && !problems(&lab.access, at)
            .await
            .iter()
            .any(|it| it.contains(DIVERGENCE))
    {
        rows.clear();
    }
    rows
}

/// Compares the database and the nodes' disks with the acknowledged writes. `wiped` has the [`reported_rows`] of the
/// disks that the history has erased.
pub(super) async fn data(lab: &Lab, writes: &[Write], wiped: &SortedSet<usize>) -> Violations {
    let Some(rows) = lab.access.get(0, "db", "/all", 5).await else {
        return [(
            "unreadable".into(),
            "the database does not return its rows".into(),
        )]
        .into();
    };
    let on_disks: SortedSet<_> = lab
        .machines
        .iter()
        .flat_map(|it| stored_rows(it, ""))
        .collect();
    let losses = long_losses(writes, &numbers(&rows))
        .into_iter()
        .map(|lost| {
            let kind = if lost.iter().all(|it| on_disks.contains(&it.number)) {
                "writes-set-aside"
            } else if lost.iter().all(|it| wiped.contains(&it.number)) {
                "writes-set-aside-then-wiped"
            } else {
                "writes-destroyed"
            };
            (
                kind.to_owned(),
                format!(
                    "{} writes of {:.0?} to version {}",
                    lost.len(),
                    lost[lost.len() - 1].at - lost[0].at,
                    lost[0].by
                ),
            )
        });
    losses.collect()
}

/// Reads the journal and the logs.
pub(super) fn past(lab: &Lab, model: &Model, faults: &[Period]) -> Violations {
    let (root, now, mut found) = (&lab.access.root, true_time(), Violations::new());
    for job in ["solo", "db"] {
        if let Some([_, version, _]) = journal(root, "overlap", job).first() {
            found.insert(
                format!("overlap:{job}"),
                format!("version {version} started beside another instance"),
            );
        }
    }
    let runs = journal(root, "start", "tick");
    let first = model.scheduled.first().map_or(now, |it| it.0);
    for minute in (first / 60 + 1..=now / 60).map(|it| it * 60) {
        // Tasks run at least once: on both sides of a partition, and again if their node fails.
        let may_repeat = faults.iter().any(|(fault, start, end)| {
            (start - minute).abs() < 3
                || (fault.is_partition() && (start - 5..end + 10).contains(&minute))
        });
        let is_due = model
            .scheduled
            .iter()
            .any(|(start, end)| *start < minute && minute + 45 < now.min(*end));
        let kind = match runs
            .iter()
            .filter(|it| (minute..minute + 60).contains(&it[0]))
            .count()
        {
            0 if is_due => "run-skipped",
            2.. if !may_repeat => "run-repeated",
            _ => continue,
        };
        found.insert(
            kind.into(),
            format!("at {:02}:{:02} UTC", minute / 3_600 % 24, minute / 60 % 60),
        );
    }
    for log in lab
        .machines
        .iter()
        .flat_map(|it| fs::read_to_string(it.file("log")))
    {
        found.extend(
            log.lines()
                .find(|it| it.contains("panicked") || it.contains("invariant"))
                .map(|it| ("log".into(), it.into())),
        );
    }
    found
}

/// Removes and returns the two accepted results, provided that `status` reports them.
pub(super) async fn excuse(
    access: &Access,
    found: &mut Violations,
    faults: &[Period],
) -> Violations {
    let problems = problems(access, 0).await;
    let reports = |text| problems.iter().any(|it| it.contains(text));
    let has_lost_disk = faults
        .iter()
        .any(|it| matches!(it.0, Fault::Wipe | Fault::Damage));
    let is_excused = |kind: &String, _: &mut String| match &**kind {
        "diverged" | "writes-set-aside" => access.count() == 2 && reports(DIVERGENCE),
        "writes-set-aside-then-wiped" => access.count() == 2,
        "missing:solo" => has_lost_disk && reports(LOST_GRANTORS),
        _ => false,
    };
    found.extract_if(.., is_excused).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_loss_of_one_process_counts() {
        let began = std::time::Instant::now();
        let write = |number| Write {
            number,
            at: began + Duration::from_secs(number as u64),
            by: (number / 20).to_string(),
        };
        let writes: Vec<_> = (0..40).map(write).collect();
        assert!(long_losses(&writes, &(0..15).chain(20..35).collect()).is_empty());
        assert_eq!(long_losses(&writes, &(0..30).collect())[0].len(), 10);
    }
}
