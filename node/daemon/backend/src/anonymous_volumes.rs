//! Deleting the anonymous volumes of jobs that are gone.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_api::JobSummary;
use starling_engine::{Command, Engine};
use starling_gossip::MemberState;
use starling_http::Backend as _;
use starling_sorted::SortedMap;
use starling_wire::JobId;
use starling_wire::local_data::{LocalData, is_anonymous};
use tokio::time::Instant;

use crate::Cluster;

/// Minimum and maximum time between two checks.
const INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The rows of the anonymous volumes whose home is this node.
fn own_rows(engine: &Engine) -> Vec<String> {
    let me = Some(engine.gossip().me());
    let own = engine.volumes().filter(|home| home.node == me);
    own.map(|home| home.volume.clone())
        .filter(|name| is_anonymous(name))
        .collect()
}

/// The services of projects among these rows. Their volumes stay until `volume rm`, like named ones.
fn kept_services(rows: &[String]) -> BTreeSet<String> {
    let all = rows.iter().filter_map(|name| LocalData::parse(name));
    let in_projects = all.filter(|data| !data.project.is_empty());
    in_projects
        .map(|data| format!("{}/{}", data.project, data.job))
        .collect()
}

/// Deletes unused anonymous volumes of this node. `retention` is the time for which finished jobs are remembered.
pub(crate) async fn remove_anonymous_volumes(cluster: &Cluster, retention: Duration) {
    let containers = cluster.contents.containers();
    let mut idle_since: SortedMap<JobId, Instant> = SortedMap::new();
    loop {
        tokio::time::sleep((retention / 16).clamp(INTERVAL.0, INTERVAL.1)).await;
        let Ok(rows) = cluster.local.read(own_rows).await else {
            continue;
        };
        let kept = kept_services(&rows);
        let idle = containers.jobs_with_idle_volumes(&kept);
        idle_since.retain(|job, _| idle.contains(job));
        if idle.is_empty() {
            continue;
        }
        let has_dead = |engine: &Engine| {
            let mut members = engine.gossip().members();
            members.any(|member| member.state == MemberState::Dead)
        };
        let (Ok(jobs), Ok(has_dead)) = (cluster.jobs().await, cluster.local.read(has_dead).await)
        else {
            continue;
        };
        let known: SortedMap<&str, &JobSummary> =
            jobs.items.iter().map(|job| (&*job.id, job)).collect();
        for job in idle {
            let since = idle_since.entry(job).or_insert_with(Instant::now);
            let is_gone = match known.get(&*job.to_string()) {
                // A later `apply` takes over the volumes of a stopped job of a project.
                Some(job) => {
                    job.state.is_over() && (job.project.is_empty() || job.run_of.is_some())
                }
                // Its owners may only be unreachable, or not yet discovered after a restart.
                None => !has_dead && jobs.silent.is_empty() && since.elapsed() >= retention,
            };
            if is_gone && let Err(error) = containers.remove_anonymous_volumes(job, &kept).await {
                tracing::warn!(%job, %error, "removing anonymous volumes failed; will retry");
            }
        }
        // No later job continues with the volumes of a service without a project.
        for row in rows {
            let has_ended = LocalData::parse(&row).is_some_and(|data| {
                let namesakes = jobs.items.iter();
                let mut namesakes = namesakes
                    .filter(|job| job.project.is_empty() && job.name == data.job)
                    .peekable();
                data.project.is_empty()
                    && namesakes.peek().is_some()
                    && namesakes.all(|job| job.state.is_over())
            });
            if has_ended && let Err(error) = cluster.local.command(Command::ForgetVolume(row)).await
            {
                tracing::warn!(
                    error = error.message,
                    "cannot forget the home of an anonymous volume"
                );
            }
        }
    }
}
