//! Signs upgrades into the membership log, and reports their progress. Each node's daemon installs them itself.

use starling_api::fleet::{NodeUpgrade, PackageName, UpgradeRequest, UpgradeView};
use starling_api::{ApiError, codes};
use starling_engine::trust::TrustCommand;
use starling_engine::upgrade::State;
use starling_engine::{Command, Engine};
use starling_local::handle::Handle;
use starling_sorted::SortedSet;
use starling_views::views::node_ref;
use starling_wire::Digest;
use starling_wire::trust::{Action, Package, Upgrade};

use crate::Cluster;

/// Signs an entry of the membership log with this node's key.
pub async fn append_action(handle: &Handle, action: Action) -> Result<(), ApiError> {
    handle
        .execute(Command::Trust(TrustCommand::Append(action)))
        .await
        .map(drop)
}

fn no_upgrade() -> ApiError {
    ApiError::new(codes::NOT_FOUND, "the cluster has had no upgrade")
        .with_remedy("`starling upgrade PACKAGE` begins one")
}

/// Describes an upgrade that has failed, or that waits for a node which has disappeared.
pub(crate) fn upgrade_problem(engine: &Engine) -> Option<String> {
    let (id, Upgrade { version, .. }) = engine.roster().upgrade()?;
    let all = engine.upgrade_participants(*id);
    let name =
        |it: &starling_engine::upgrade::Participant| node_ref(engine, &it.node).label().to_owned();
    let failed = all.iter().find(|it| it.state == State::Failed).map(name);
    let lost = all
        .iter()
        .find(|it| it.state == State::Installing && !it.is_live)
        .map(name);
    match (
        failed,
        lost.filter(|_| engine.roster().upgrade_halt().is_none()),
    ) {
        (Some(node), _) => Some(format!(
            "the upgrade to {version} has failed on {node}, and is halted; see `starling upgrade`"
        )),
        (None, Some(node)) => Some(format!(
            "the upgrade to {version} waits for {node}, which has not returned; start it, or run `starling nodes rm {node}`"
        )),
        (None, None) => None,
    }
}

impl Cluster {
    pub(super) async fn upgrade_view(&self) -> Result<UpgradeView, ApiError> {
        let parts = self.all_findings(false).await?.items;
        let view = move |engine: &Engine| {
            let (id, upgrade) = engine.roster().upgrade()?;
            let mut view = UpgradeView {
                id: id.to_string(),
                version: upgrade.version.clone(),
                halted: engine.roster().upgrade_halt().map(str::to_owned),
                nodes: Vec::new(),
            };
            for it in engine.upgrade_participants(*id) {
                let fixed = engine.gossip().member(&it.node).and_then(|it| it.fixed);
                let mut node = NodeUpgrade {
                    node: node_ref(engine, &it.node),
                    is_live: it.is_live,
                    state: it.state.word().to_owned(),
                    version: fixed.map(|it| it.version.clone()).unwrap_or_default(),
                    detail: None,
                };
                let own = parts
                    .iter()
                    .find(|part| part.0.id == node.node.id && it.state != State::Waiting);
                node.detail = own.and_then(|it| it.1.upgrade.clone());
                if it.state == State::Skipped
                    && fixed
                        .is_some_and(|it| !it.labels.contains_key(starling_wire::labels::UPGRADE))
                {
                    node.detail = Some(
                        "its version cannot upgrade itself; install the package on it".to_owned(),
                    );
                }
                view.nodes.push(node);
            }
            Some(view)
        };
        self.local.read(view).await?.ok_or_else(no_upgrade)
    }

    pub(super) async fn sign_upgrade(
        &self,
        request: UpgradeRequest,
    ) -> Result<UpgradeView, ApiError> {
        let refuse = |problem: String, remedy: &str| ApiError::invalid("packages", problem, remedy);
        let (mut versions, mut packages, mut holds) = (SortedSet::new(), Vec::new(), Vec::new());
        for (file, hash) in &request.packages {
            let PackageName {
                version,
                arch,
                is_deb,
            } = PackageName::parse(file)?;
            let content = hash.parse::<Digest>().ok();
            holds.extend(content.map(|it| self.contents.store().hold(it)));
            let content = content.filter(|it| self.contents.store().is_whole(*it));
            let content = content
                .ok_or_else(|| refuse(format!("{file} is not on this node"), "upload it first"))?;
            versions.insert(version);
            packages.push(Package {
                arch: arch.to_owned(),
                is_deb,
                content,
            });
        }
        let [version] = Vec::from_iter(versions)[..] else {
            return Err(refuse(
                "the packages do not have exactly one version".to_owned(),
                "pass those of one release",
            ));
        };
        let store = self.contents.store().clone();
        let synced = starling_spawn::spawn_blocking(move || store.sync())
            .await
            .map_err(|error| ApiError::internal(error.to_string()))?;
        synced.map_err(|error| ApiError::new(codes::STORAGE, error.to_string()))?;
        append_action(
            &self.local.handle,
            Action::Upgrade(Upgrade {
                version: version.to_owned(),
                packages,
            }),
        )
        .await?;
        // The next pass over the store pins the packages.
        starling_spawn::spawn(async move {
            tokio::time::sleep(std::time::Duration::from_secs(60)).await;
            drop(holds);
        });
        self.upgrade_view().await
    }

    pub(super) async fn sign_halt(&self, reason: String) -> Result<UpgradeView, ApiError> {
        let roster = self.local.handle.roster().borrow().clone();
        let upgrade = roster.upgrade().ok_or_else(no_upgrade)?.0;
        if roster.upgrade_halt().is_none() {
            append_action(&self.local.handle, Action::HaltUpgrade { upgrade, reason }).await?;
        }
        self.upgrade_view().await
    }
}
