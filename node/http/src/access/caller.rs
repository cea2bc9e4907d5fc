//! The authenticated client of a request.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use parking_lot::Mutex;
use starling_api::authority::Proof;
use starling_api::{ApiError, CredentialKind, UserRole, UserView, clipped};

use super::forbidden;
use crate::reply::Refusal;
use crate::sessions::Session;

/// A user, and the way in which it was authenticated.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) user: UserView,
    /// `None` for the Unix socket and `api.token`, which the membership log does not list.
    pub(crate) proof: Option<Proof>,
    /// The client's address. `None` for the Unix socket.
    pub(crate) from: Option<IpAddr>,
    /// The session or link whose token stood for the credential.
    pub(crate) session: Option<Arc<Session>>,
}

impl Identity {
    /// A client that has the node's own permissions.
    pub(crate) fn of_node(name: &str, from: Option<IpAddr>) -> Self {
        let user = UserView {
            name: name.to_owned(),
            access: UserRole::Admin.into(),
            kind: CredentialKind::Token,
            expires_at_ms: None,
            added_by: None,
            issuer: None,
            added_users: Vec::new(),
            exposed: Vec::new(),
            jobs: Vec::new(),
        };
        let (proof, session) = (None, None);
        Self {
            user,
            proof,
            from,
            session,
        }
    }

    pub(crate) fn is_link(&self) -> bool {
        self.session.as_ref().is_some_and(|it| it.is_link)
    }
}

/// The client of one request.
#[derive(Clone)]
pub(crate) struct Caller {
    identity: Arc<Identity>,
    is_on_admin_node: bool,
    object: Arc<Mutex<Option<String>>>,
}

impl Caller {
    pub(crate) fn new(identity: Identity, is_on_admin_node: bool) -> Self {
        Self {
            identity: Arc::new(identity),
            is_on_admin_node,
            object: Arc::default(),
        }
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn user(&self) -> &UserView {
        &self.identity.user
    }

    pub(crate) fn name(&self) -> &str {
        &self.user().name
    }

    /// Names the object of the request in the audit log, instead of the path parameter.
    pub(crate) fn acts_on(&self, object: impl Into<String>) {
        *self.object.lock() = Some(object.into());
    }

    pub(crate) fn object(&self) -> Option<String> {
        self.object.lock().clone()
    }

    /// Whether the caller may change a project and see its values.
    pub(crate) fn may_use(&self, project: &str) -> bool {
        self.require_project(project).is_ok()
    }

    /// Requires an admin, or a deployer of the project, on an admin node.
    pub(crate) fn require_project(&self, project: &str) -> Result<(), ApiError> {
        self.require(UserRole::Deployer)?;
        match self.user().access.role {
            UserRole::Admin => Ok(()),
            _ => self.require_deployer_of(project),
        }
    }

    pub(super) fn require_deployer_of(&self, project: &str) -> Result<(), ApiError> {
        let (name, projects) = (self.name(), &self.user().access.projects);
        if projects.iter().any(|own| own == project) {
            return Ok(());
        }
        let text = match project {
            "" => format!("user {name} may not use jobs without a project"),
            _ => format!("user {name} may not use project `{}`", clipped(project)),
        };
        let remedy = format!(
            "specify one of the user's projects: {}",
            projects.join(", ")
        );
        Err(forbidden(text).with_remedy(remedy))
    }

    /// Requires the role `Deployer` or `Admin`, on an admin node.
    pub(super) fn require(&self, needed: UserRole) -> Result<(), ApiError> {
        let role = self.user().access.role;
        if role != needed && role != UserRole::Admin {
            let name = self.name();
            let text = format!("user {name} is a {role}, and this request needs the role {needed}");
            return Err(forbidden(text).with_remedy("ask an admin to do it, or for that role"));
        }
        self.require_admin_node()
    }

    pub(crate) fn require_admin_node(&self) -> Result<(), ApiError> {
        if self.is_on_admin_node {
            return Ok(());
        }
        let text = "this node is not an admin node, so it cannot change the cluster or show confidential data";
        Err(forbidden(text).with_remedy(
            "run the command on an admin node, or connect to one with `starling context`",
        ))
    }

    pub(super) fn require_socket(&self) -> Result<(), ApiError> {
        if self.identity.from.is_none() {
            return Ok(());
        }
        let text = "this request is available only over the Unix socket";
        Err(forbidden(text).with_remedy(
            "run the command on the node itself, without --api or a context, as the user who runs the daemon",
        ))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refusal> {
        let caller = parts.extensions.get::<Self>().cloned();
        caller.ok_or_else(|| ApiError::internal("the request was not authenticated").into())
    }
}
