//! Turns a membership request into the log entry that carries it out, or refuses it.

use starling_api::{Admission, ApiError, MemberRole, ambiguous, clipped, codes, resolve_node};
use starling_engine::trust::{Conflict, Mode};
use starling_wire::NodeId;
use starling_wire::trust::{Action, GrantedLabels, NodeRole};

use super::node_role;
use super::view::Snapshot;
use crate::join::Membership;

pub(super) fn impossible(problem: impl Into<String>, remedy: impl Into<String>) -> ApiError {
    ApiError::new(codes::IMPOSSIBLE, problem).with_remedy(remedy)
}

/// Parses labels of the form `KEY` or `KEY=VALUE`.
pub(super) fn granted_labels(texts: &[String]) -> Result<GrantedLabels, ApiError> {
    let parse = |text: &String| {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        if key.is_empty() || text.contains(char::is_control) {
            let problem = format!("`{}` is not a label", clipped(text));
            let remedy = "use KEY or KEY=VALUE, for example ingress or zone=attic";
            return Err(ApiError::invalid("labels", problem, remedy));
        }
        Ok((key.to_owned(), value.to_owned()))
    };
    texts.iter().map(parse).collect()
}

fn node_id(text: &str) -> Result<NodeId, ApiError> {
    text.parse().map_err(|_| {
        let problem = format!("`{}` is not a node ID", clipped(text));
        ApiError::invalid("nodes", problem, "use the IDs from GET /v1/trust")
    })
}

impl Snapshot {
    /// Finds a node by name or ID prefix. An expelled node does not hide a later one with its name.
    pub(super) fn resolve(&self, text: &str) -> Result<NodeId, ApiError> {
        let all = self.nodes();
        let current = all.iter().filter(|node| !self.roster.is_expelled(node));
        let found = match resolve_node(text, current.clone().map(|node| self.node(node))) {
            Err(error) if error.code == codes::NOT_FOUND => {
                let found = resolve_node(text, all.iter().map(|node| self.node(node)));
                found.map_err(|error| error.with_remedy("`starling trust status` lists the nodes"))
            }
            Err(error) => {
                let namesakes = current.filter(|node| self.node(node).name == text);
                Err(namesakes.fold(error, |error, node| {
                    error.with_detail(None, format!("{} is {}", node.short(), self.presence(node)))
                }))
            }
            found => found,
        };
        node_id(&found?.id)
    }

    /// Whether the action would change nothing, so that repeating a command does not grow the log.
    pub(super) fn has_done(&self, action: &Action) -> bool {
        let roster = &self.roster;
        match action {
            Action::Expel { node, .. } => {
                roster.is_expelled(node) && self.settlement(action).is_empty()
            }
            Action::Revoke { key } => roster.invites().get(key).is_some_and(|it| it.is_revoked),
            Action::Grant { node, role, labels } => {
                let member = roster.member(node);
                member.is_some_and(|it| it.role == *role && it.labels == *labels)
                    && !self.contested.contains(node)
            }
            Action::Lock => roster.mode() == Mode::Locked,
            Action::Isolate { project, .. } => roster.project_user(project).is_some(),
            _ => false,
        }
    }

    pub(super) fn revoke(&self, id: &str) -> Result<Action, ApiError> {
        let (keys, prefix) = (self.roster.invites().keys(), id.to_ascii_lowercase());
        let found = keys.filter(|key| !id.is_empty() && key.to_string().starts_with(&prefix));
        match found.collect::<Vec<_>>()[..] {
            [key] => Ok(Action::Revoke { key: *key }),
            [] => Err(ApiError::not_found("token", id)
                .with_remedy("`starling token ls` lists the IDs of tokens")),
            ref several => Err(ambiguous(
                &format!("{} tokens match `{}`", several.len(), clipped(id)),
                "use the whole ID",
                several.iter().filter_map(|key| Some(self.token(key)?.id)),
            )),
        }
    }

    pub(super) fn expel(&self, text: &str, force: bool) -> Result<Action, ApiError> {
        let node = self.resolve(text)?;
        let found = self.node(&node);
        let label = found.label();
        if node == self.me {
            let mut others = self.roster.members().keys().filter(|it| **it != node);
            return Err(match others.any(|other| self.roster.is_admin(other)) {
                true => impossible(
                    format!("node {label} cannot expel itself"),
                    "run the command on another admin node",
                ),
                false => impossible(
                    format!("node {label} cannot expel itself, and no other node is an admin"),
                    "promote one with `starling trust grant NODE --role admin`, and run the command there",
                ),
            });
        }
        if self.roster.mode() != Mode::Locked && !force {
            return Err(impossible(
                format!(
                    "node {label} has the shared secret, so it could join again with a new key"
                ),
                "run `starling trust lock` first, or pass --force and lock the cluster afterwards",
            ));
        }
        let name = found.name;
        Ok(Action::Expel { node, name })
    }

    /// The grants that confirm the nodes which an expelled node has removed in a dispute. Other nodes keep those removals.
    pub(super) fn settlement(&self, action: &Action) -> Vec<Action> {
        let Action::Expel { node: expelled, .. } = action else {
            return Vec::new();
        };
        let subjects = self.roster.conflicts().iter().filter_map(|it| match it {
            Conflict::Disputed {
                signer,
                action: Action::Expel { node, .. } | Action::Grant { node, .. },
                ..
            } if signer == expelled => Some(*node),
            _ => None,
        });
        let confirm = |node: NodeId| {
            let member = self.roster.member(&node)?;
            let (role, labels) = (member.role, member.labels.clone());
            Some(Action::Grant { node, role, labels })
        };
        subjects.filter_map(confirm).collect()
    }

    pub(super) fn isolate(&self, project: &str) -> Result<Action, ApiError> {
        if project.is_empty() {
            let problem = "the jobs without a project cannot be isolated";
            return Err(ApiError::invalid("name", problem, "give them a project"));
        }
        if self.roster.mode() == Mode::SharedSecret {
            let problem = "isolation needs a membership log";
            return Err(impossible(problem, "run `starling trust enable`"));
        }
        Ok(self.roster.isolation(project))
    }

    pub(super) fn grant(
        &self,
        text: &str,
        role: Option<MemberRole>,
        labels: Option<Vec<String>>,
    ) -> Result<Action, ApiError> {
        let node = self.resolve(text)?;
        let (old_role, old_labels) = self.rights(&node)?;
        let labels = labels.as_deref().map(granted_labels).transpose()?;
        Ok(Action::Grant {
            node,
            role: role.map_or(old_role, node_role),
            labels: labels.unwrap_or(old_labels),
        })
    }

    /// The role and labels that a node has, or would have after its confirmation.
    fn rights(&self, node: &NodeId) -> Result<(NodeRole, GrantedLabels), ApiError> {
        if self.roster.is_expelled(node) {
            return Err(impossible(
                format!("node {} was expelled", self.node(node).label()),
                "delete its node.key, and join it with a new token",
            ));
        }
        let member = self.roster.member(node);
        let suspended = self.roster.suspended().get(node);
        let listed = member.map(|it| (it.role, it.labels.clone()));
        let listed = listed.or_else(|| suspended.map(|it| (it.role, it.labels.clone())));
        // An unlisted node has the shared secret.
        Ok(listed.unwrap_or((NodeRole::Admin, GrantedLabels::new())))
    }

    pub(super) fn enable(
        &self,
        nodes: &[String],
        membership: &Membership,
    ) -> Result<Action, ApiError> {
        let secret = membership.secret();
        let Some(secret) = secret.filter(|_| self.roster.mode() == Mode::SharedSecret) else {
            let problem = "the cluster already has a membership log";
            return Err(impossible(problem, "see `starling trust status`"));
        };
        let admins: Result<Vec<NodeId>, _> = nodes.iter().map(|id| node_id(id)).collect();
        let mut admins = admins?;
        admins.retain(|node| *node != self.me);
        Ok(Action::Genesis {
            cluster: *membership.cluster_id().as_bytes(),
            admins,
            locked: false,
            proof: Some(secret.endorse(&self.me)),
        })
    }

    /// Refuses while the lock would cut off a live node.
    pub(super) fn lock(&self) -> Result<Action, ApiError> {
        let live = self.known.iter();
        let live = live.filter(|(node, it)| it.is_live && self.roster.is_member(node));
        let unlisted = live.filter(|(node, _)| self.admission(node) == Admission::Unlisted);
        let obstacles = unlisted.map(|(node, _)| {
            let id = node.short();
            let text = format!("is not in the membership log; run `starling trust confirm {id}` or `starling expel {id} --force`");
            (self.node(node), text)
        });
        let error = ApiError::new(codes::IMPOSSIBLE, "locking would cut off live nodes");
        let error = obstacles.fold(error, |all, (node, text)| all.with_detail(Some(node), text));
        match error.details.is_empty() || self.has_done(&Action::Lock) {
            true => Ok(Action::Lock),
            false => Err(error),
        }
    }
}
