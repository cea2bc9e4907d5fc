//! Applies the cluster's ingress settings. The ingress opens before the engine, so the settings that apply to this node
//! are kept in a file, and a change reloads the daemon. They never keep the daemon from starting.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_driver::{addresses, reload};
use starling_engine::Engine;
use starling_local::handle::Handle;
use starling_replace::{Durability, replace};
use starling_spec::labels::INGRESS_SETTINGS;
use starling_wire::codec;
use starling_wire::trust::{EntryHash, SharedIngress};
use tokio::time::sleep;

use crate::cli::UpArgs;

/// The file in the data directory.
const FILE: &str = "ingress-settings";
/// Delay before a comparison, in which a join or the command that changed the settings ends. Also the interval between
/// comparisons while the node's labels matter.
const SETTLE_TIME: Duration = Duration::from_secs(1);

type Applied = Option<(EntryHash, SharedIngress)>;

/// The settings with which this daemon has started.
pub(super) struct SharedIngressState {
    file: PathBuf,
    applied: Applied,
    /// Whether only these settings make the node an ingress.
    pub(super) is_optional: bool,
    /// Why they do not apply, or only in part.
    pub(super) error: Option<String>,
}

impl SharedIngressState {
    /// Adds the stored settings to the node's own.
    pub(super) fn apply(data_dir: &Path, args: &mut UpArgs) -> Self {
        let file = data_dir.join(FILE);
        // A damaged file is written again.
        let bytes = std::fs::read(&file).unwrap_or_default();
        let mut state = Self {
            applied: codec::decode_shared(&bytes, bytes.len()).unwrap_or_default(),
            file,
            is_optional: false,
            error: None,
        };
        let Some((entry, settings)) = &state.applied else {
            return state;
        };
        state.is_optional = !args.ingress.ingress;
        args.ingress.fill(settings);
        args.labels
            .push((INGRESS_SETTINGS.to_owned(), entry.short()));
        if args.ingress_address.is_empty() && !settings.address.is_empty() {
            args.ingress_address.clone_from(&settings.address);
            let unusable = args
                .check_ingress_address()
                .err()
                .map(|error| error.to_string());
            let forbidden = addresses::check_permission()
                .err()
                .map(|error| error.to_string());
            state.error = unusable.or(forbidden);
            if state.error.is_some() {
                args.ingress_address.clear();
            }
        }
        state
    }

    /// Reloads the daemon when other settings apply to this node.
    pub(super) async fn follow(self, handle: Handle) {
        handle.notes().ingress_error.clone_from(&self.error);
        let mut roster = handle.roster();
        loop {
            sleep(SETTLE_TIME).await;
            let stored = roster.borrow_and_update().ingress().cloned();
            let has_constraints = stored
                .as_ref()
                .is_some_and(|(_, settings)| !settings.constraints.is_empty());
            let wanted = move |engine: &Engine| {
                let me = engine.gossip().me();
                let wanted = stored.filter(|(_, settings)| engine.is_ingress_by(settings, &me));
                // A reload would cancel a shutdown.
                (!engine.is_leaving()).then_some(wanted)
            };
            let Ok(Some(wanted)) = handle.read(wanted).await else {
                return;
            };
            if wanted != self.applied {
                match self.prepare_reload(&wanted).await {
                    Ok(()) => {
                        tracing::info!(
                            "reloading for the cluster's ingress settings; tasks keep running"
                        );
                        return handle.restart().await;
                    }
                    Err(error) => handle.notes().ingress_error = Some(error.to_string()),
                }
            } else if has_constraints {
                continue;
            }
            if roster.changed().await.is_err() {
                return;
            }
        }
    }

    async fn prepare_reload(&self, wanted: &Applied) -> io::Result<()> {
        let (file, bytes) = (self.file.clone(), codec::encode(wanted));
        starling_spawn::spawn_blocking(move || replace(&file, &bytes, Durability::Synced))
            .await??;
        reload::check(reload::installed_program()?).await
    }
}
