//! The clients that run throughout a history: a writer, and a comparison of `status` with the running processes.

use std::time::{Duration, Instant};

use starling_sorted::SortedMap;
use tokio::time::sleep;

use super::app::instances;
use super::judge::Violations;
use super::lab::{Access, log};
use super::user::User;

/// A service may be without a process for this time before `status` must fail. It covers a normal failover.
const OUTAGE_GRACE: Duration = Duration::from_secs(15);

/// A number that the database has acknowledged.
pub(super) struct Write {
    pub(super) number: usize,
    pub(super) at: Instant,
    /// The version, node and process that responded.
    pub(super) by: String,
}

/// Writes numbers through each ingress in turn.
pub(super) async fn write(access: &Access, writes: &mut Vec<Write>) -> ! {
    let mut number = 0;
    loop {
        number += 1;
        let response = access
            .get(number % access.count(), "db", &format!("/put/{number}"), 1)
            .await;
        if let Some(by) = response {
            if let Some(gap) = writes
                .last()
                .filter(|it| it.by != by)
                .map(|it| it.at.elapsed())
            {
                log(&format!("after {gap:.1?}, writes go to version {by}"));
            }
            writes.push(Write {
                number,
                at: Instant::now(),
                by,
            });
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// The services that must have a process, and have none.
fn down(user: &User) -> Vec<&'static str> {
    let (running, model) = (instances(&user.access.root), user.model.borrow());
    let all = ["db", "web", "agent", "solo", "box"].into_iter();
    all.filter(|job| model.must_run(job) && running.iter().all(|it| it.0 != *job))
        .collect()
}

/// Checks that `status` succeeds on no node while a service is down.
pub(super) async fn watch_status(user: &User, violations: &mut Violations) -> ! {
    let (mut since, mut node) = (SortedMap::new(), 0);
    loop {
        sleep(Duration::from_secs(1)).await;
        since = down(user)
            .into_iter()
            .map(|job| (job, since.get(job).copied().unwrap_or_else(Instant::now)))
            .collect();
        let Some((job, _)) = since.iter().find(|(_, at)| at.elapsed() > OUTAGE_GRACE) else {
            continue;
        };
        node = (node + 1) % user.access.count();
        if user.access.cli(node, "status").await.code == Some(0) {
            let jobs = user.access.cli(node, "ps").await.out;
            // The cause of a long outage may have ended just now, so that the task is rightly shown as starting.
            sleep(OUTAGE_GRACE / 3).await;
            if down(user).contains(job) {
                log(&format!(
                    "{job} is down, but n{node} reports no problem:\n{jobs}"
                ));
                violations.insert(
                    format!("silent-outage:{job}"),
                    format!("`status` succeeded on n{node}"),
                );
            }
        }
    }
}
