//! Installs the upgrade of the membership log on this node, when the engine gives it its turn.
//!
//! ```text
//!   fetch, unpack, check ─ reload into the unpacked program ─ watcher: it works ─ install the package ─ reload
//!                                                                     └ it does not ─ the installed program starts again
//! ```
//!
//! The installed program stays untouched during the trial, so a crash or a power cut returns to it.

mod package;
mod record;
mod watcher;

use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_api::text::report;
use starling_backend::{Cluster, append_action};
use starling_cli::CliError;
use starling_driver::reload;
use starling_engine::upgrade::{State, has_turn};
use starling_engine::{Engine, Saved};
use starling_wire::labels::UPGRADE;
use starling_wire::trust::{Action, EntryHash, Upgrade};
use tokio::time::{Instant, sleep};

use package::{Obstacle, Staged};
use record::{Phase, Record};
pub(crate) use record::{abandon_trial, stored_label};
pub(crate) use watcher::{WatchArgs, watch};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which the other nodes learn of a label, or a node that has just started learns of theirs.
const GOSSIP_TIME: Duration = Duration::from_secs(5);
/// Delay after an obstacle that may pass.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum time for the watcher to install a package.
const INSTALL_TIMEOUT: Duration = Duration::from_mins(15);
/// Maximum length of a reason in the log, in bytes.
const MAX_REASON: usize = 500;

/// Opens a copy of a node's state as a start would, and checks that this version works with its members.
pub(crate) fn check_state(file: &Path) -> Result<(), CliError> {
    Engine::can_restore(&open_state(file)?).map_err(|error| CliError::Other(report(&error)))
}

fn open_state(file: &Path) -> Result<Saved, CliError> {
    let (_store, rows) =
        starling_store::Store::open(file).map_err(|error| CliError::Other(report(&error)))?;
    Ok(Saved {
        rows,
        held: Vec::new(),
    })
}

struct Upgrader {
    cluster: Cluster,
    dir: PathBuf,
    is_allowed: bool,
    trial: Duration,
}

/// Never returns.
pub(crate) async fn follow_log(cluster: Cluster, is_allowed: bool, trial: Duration) {
    let mut roster = cluster.local.handle.roster();
    let upgrader = Upgrader {
        dir: record::directory(&cluster.data_dir),
        cluster,
        is_allowed,
        trial,
    };
    upgrader.finish_trial().await;
    let settled = Instant::now() + GOSSIP_TIME;
    loop {
        let current = roster.borrow_and_update().upgrade().cloned();
        let id = current.as_ref().map(|it| it.0);
        let replaced = roster.wait_for(|it| it.upgrade().map(|it| it.0) != id);
        let work = async {
            if let Some((id, upgrade)) = &current {
                tokio::join!(
                    upgrader.take_part(*id, upgrade, settled),
                    upgrader.halt_after_failure(*id)
                );
            }
            std::future::pending().await
        };
        tokio::select! {
            is_open = async { replaced.await.is_ok() } => if !is_open { return },
            () = work => {}
        }
    }
}

impl Upgrader {
    fn publish(&self, id: EntryHash, state: State, detail: Option<String>) {
        let mut notes = self.cluster.local.handle.notes();
        notes
            .labels
            .insert(UPGRADE.to_owned(), Some(state.label(id)));
        notes.upgrade = detail;
    }

    fn conclude(&self, id: EntryHash, phase: Phase) {
        if let Phase::Failed(reason) = &phase {
            tracing::error!(%reason, "the upgrade has failed");
        }
        self.publish(id, phase.state(), phase.detail());
        if let Err(error) = (Record { id, phase }).write(&self.dir) {
            tracing::warn!(%error, "cannot store the result of the upgrade");
        }
    }

    /// Continues after the reload of a trial. The new program shows the watcher that it works, and the old one that it is back.
    async fn finish_trial(&self) {
        let (handle, deadline) = (
            &self.cluster.local.handle,
            Instant::now() + self.trial + INSTALL_TIMEOUT,
        );
        while let Some(Record { id, phase }) = Record::read(&self.dir) {
            self.publish(id, phase.state(), phase.detail());
            match phase {
                Phase::Done => break,
                Phase::Failed(reason) => {
                    tracing::warn!(%reason, "the last upgrade has failed, so the installed version runs");
                    break;
                }
                _ if deadline < Instant::now() => self.conclude(id, Phase::Failed("the installation was interrupted; run `dpkg --configure -a` on a Debian node".to_owned())),
                Phase::Trial { .. } if !reload::is_on_trial() => {
                    let cause = handle.notes().reload_error.take().map(|it| format!(" ({it})")).unwrap_or_default();
                    self.conclude(id, Phase::Failed(format!("the new daemon did not keep running{cause}; see the node's log")));
                }
                Phase::Trial { had_peers } => {
                    if handle.read(has_peers).await.is_ok_and(|has| has || !had_peers) {
                        watcher::note_health(&self.dir);
                    }
                }
                Phase::Installing => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        if reload::is_on_trial() {
            reload::end_trial();
            handle.restart().await;
            std::future::pending::<()>().await;
        }
        package::remove_unused(&self.dir);
    }

    /// Signs the halt after a failure, so that it holds while that node is offline.
    async fn halt_after_failure(&self, id: EntryHash) {
        let handle = &self.cluster.local.handle;
        while handle.roster().borrow().upgrade_halt().is_none() {
            let failed = move |engine: &Engine| {
                let (all, gossip) = (engine.upgrade_participants(id), engine.gossip());
                let signer = all
                    .iter()
                    .find(|it| it.is_admin && it.is_live && it.state != State::Skipped)?;
                let failed = all
                    .iter()
                    .find(|it| it.state == State::Failed && signer.node == gossip.me())?;
                Some(gossip.member(&failed.node)?.fixed?.name.clone())
            };
            if let Ok(Some(node)) = handle.read(failed).await {
                let reason = format!(
                    "the new version has failed on {}",
                    &node[..node.floor_char_boundary(MAX_REASON)]
                );
                if let Err(error) = append_action(
                    handle,
                    Action::HaltUpgrade {
                        upgrade: id,
                        reason,
                    },
                )
                .await
                {
                    tracing::warn!(%error, "cannot halt the upgrade");
                }
            }
            sleep(GOSSIP_TIME).await;
        }
    }

    async fn has_turn(&self, id: EntryHash) -> bool {
        let read = move |engine: &Engine| {
            engine.roster().upgrade_halt().is_none()
                && has_turn(engine.gossip().me(), &engine.upgrade_participants(id))
        };
        self.cluster.local.handle.read(read).await.unwrap_or(false)
    }

    async fn take_part(&self, id: EntryHash, upgrade: &Upgrade, settled: Instant) {
        let handle = &self.cluster.local.handle;
        if Record::read(&self.dir).is_some_and(|it| it.id == id) {
            // The proxy of the trial exits after the start of this daemon.
            sleep(RETRY_DELAY).await;
            return package::remove_unused(&self.dir);
        }
        if !self.is_allowed {
            return self.publish(
                id,
                State::Skipped,
                Some("the node has `no_upgrade`".to_owned()),
            );
        }
        let package = match package::choose(upgrade).await {
            Ok(package) => package,
            Err(reason) => return self.publish(id, State::Skipped, Some(reason)),
        };
        tokio::time::sleep_until(settled).await;
        while handle.roster().borrow().upgrade_halt().is_none() {
            self.publish(id, State::Waiting, None);
            if !self.has_turn(id).await {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            self.publish(
                id,
                State::Installing,
                Some("fetching and checking the package".to_owned()),
            );
            // Another node may have announced its turn at the same time.
            let prepared =
                Staged::prepare(&self.cluster, &self.dir, id, &package, &upgrade.version);
            match tokio::join!(prepared, sleep(GOSSIP_TIME)).0 {
                Err(Obstacle::Passing(reason)) => {
                    self.publish(
                        id,
                        State::Skipped,
                        Some(format!("{reason}; it retries every minute")),
                    );
                    sleep(RETRY_DELAY).await;
                }
                Err(Obstacle::Broken(reason)) => return self.conclude(id, Phase::Failed(reason)),
                Ok(staged) if staged.is_installed => return self.conclude(id, Phase::Done),
                Ok(staged) if self.has_turn(id).await => return self.begin_trial(id, staged).await,
                Ok(_) => {}
            }
        }
        self.publish(id, State::Waiting, None);
    }

    async fn begin_trial(&self, id: EntryHash, staged: Staged) {
        let handle = &self.cluster.local.handle;
        let phase = Phase::Trial {
            had_peers: handle.read(has_peers).await.unwrap_or(true),
        };
        let started = (Record { id, phase })
            .write(&self.dir)
            .and_then(|()| watcher::start(&self.dir, &staged, self.trial));
        if let Err(error) = started {
            return self.conclude(
                id,
                Phase::Failed(format!("cannot start the watcher of the upgrade: {error}")),
            );
        }
        tracing::info!(program = %staged.program().display(), "trying the new version; tasks keep running");
        reload::try_next(staged.program());
        handle.restart().await;
    }
}

fn has_peers(engine: &Engine) -> bool {
    let gossip = engine.gossip();
    gossip
        .live()
        .any(|node| node != gossip.me() && gossip.has_route(&node))
}
