//! The state that every handler gets.

use std::sync::Arc;

use starling_api::authority::Authority;
use starling_api::{ApiError, PageView, codes};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::backend::Backend;
use crate::deployments::Deployments;
use crate::error::HttpError;
use crate::guard::Secret;
use crate::memory::Memory;
use crate::reader::Reader;
use crate::sessions::Sessions;

#[derive(Clone)]
pub(crate) struct App {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) web_ui: WebUiListener,
    pub(crate) deployments: Arc<Deployments>,
    pub(crate) memory: Memory,
    pub(crate) reader: Reader,
    /// Ends streams when the daemon stops.
    pub(crate) stop: CancellationToken,
    pub(crate) secret: Secret,
    pub(crate) sessions: Arc<Sessions>,
    /// Without it, the server has no users and no audit log.
    pub(crate) authority: Option<Arc<dyn Authority>>,
    /// The names and addresses that `Host` may have, besides the connection's own.
    pub(crate) host_names: Arc<[String]>,
}

impl App {
    pub(crate) fn authority(&self) -> Result<&dyn Authority, ApiError> {
        let missing = || ApiError::new(codes::IMPOSSIBLE, "this server has no users");
        self.authority.as_deref().ok_or_else(missing)
    }

    /// The projects that have a deployer.
    pub(crate) fn projects_of_users(&self) -> impl Iterator<Item = String> {
        let users = self.authority.iter().flat_map(|it| it.users());
        users.flat_map(|user| user.access.projects)
    }
}

/// Asks the server to open the TCP listener for the web UI.
#[derive(Clone)]
pub(crate) struct WebUiListener(
    pub(crate) mpsc::Sender<oneshot::Sender<Result<PageView, HttpError>>>,
);

impl WebUiListener {
    pub(crate) async fn open(&self) -> Result<PageView, ApiError> {
        let stopping = || ApiError::new(codes::UNAVAILABLE, "the daemon is stopping");
        let (answer, opened) = oneshot::channel();
        self.0.send(answer).await.map_err(|_| stopping())?;
        let opened = opened.await.map_err(|_| stopping())?;
        opened.map_err(|error| ApiError::new(codes::UNAVAILABLE, error.to_string()))
    }
}
