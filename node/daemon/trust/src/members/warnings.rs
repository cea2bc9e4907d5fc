//! The conditions of the membership that need an operator's attention.

use std::collections::BTreeSet;

use starling_engine::Engine;
use starling_engine::trust::{CLOCK_TOLERANCE, Conflict, Mode};
use starling_sorted::SortedSet;
use starling_wire::NodeId;
use starling_wire::trust::{Action, KeyId, UserRole};

use super::view::{Snapshot, token_id};

/// The warnings that other nodes may not have.
pub fn own_warnings(engine: &Engine) -> Vec<String> {
    Snapshot::of(engine).own_warnings()
}

impl Snapshot {
    pub(super) fn warnings(&self) -> Vec<String> {
        let (roster, mut warnings) = (&self.roster, Vec::new());
        if roster.is_expelled(&self.me) {
            return vec![
                "this node was expelled; to join again, delete its node.key and use a new token"
                    .into(),
            ];
        }
        if roster.mode() == Mode::Enabled {
            warnings.push(
                "anyone who has the shared secret can still join as an admin; run `starling trust lock`".into(),
            );
        }
        warnings.extend(self.admin_warning());
        let is_kept = |node: &NodeId| self.kept().any(|(_, action)| removes(action, node));
        let suspended = roster.suspended().iter().filter(|(node, _)| !is_kept(node));
        warnings.extend(suspended.map(|(node, suspended)| {
            let cause = suspended.reason;
            let (name, id) = (self.node(node), node.short());
            format!(
                "node {} is suspended because {cause}; run `starling trust confirm {id}` or `starling expel {id}`",
                name.label()
            )
        }));
        let others = roster.conflicts().iter();
        let others = others.filter(|it| matches!(it, Conflict::OtherGenesis(_)));
        warnings.extend(others.map(ToString::to_string));
        warnings.extend(self.own_warnings());
        warnings
    }

    /// A node that `nodes rm` has removed will not return, so it does not count.
    fn admin_warning(&self) -> Option<String> {
        let roster = &self.roster;
        let members = roster.members().keys();
        let members: Vec<_> = members.filter(|it| !self.removed.contains(it)).collect();
        let admins: Vec<_> = members
            .iter()
            .filter(|node| roster.is_admin(node))
            .collect();
        match admins[..] {
            [] if roster.mode() == Mode::Locked => Some(match roster.recovery_key() {
                Some(_) => "the cluster has no admin; run `starling trust grant NODE --role admin --recovery-key FILE`",
                None => "the cluster has no admin and no recovery key; start a former admin, or found a new cluster",
            }.to_owned()),
            // A single node leaves nothing to recover.
            [admin] if roster.recovery_key().is_none() && members.len() > 1 => Some(format!(
                "{} is the only admin, and the cluster cannot be changed if it is lost; run `starling recovery-key` there",
                self.node(admin).label()
            )),
            _ => None,
        }
    }

    fn own_warnings(&self) -> Vec<String> {
        let kept = self.kept().filter_map(|(signer, action)| {
            let (change, remedy) = self.describe(action)?;
            Some(format!(
                "{} {change} and lost its role at the same time, so other nodes may ignore that; run {remedy} on an admin node",
                self.node(signer).label()
            ))
        });
        let is_behind = self.log_date.since(self.date) > CLOCK_TOLERANCE;
        let clock = "the clock is earlier than the membership log, so tokens and users with an expiry are refused; set the clock";
        let clock = is_behind.then(|| clock.to_owned());
        kept.chain(self.disputes()).chain(clock).collect()
    }

    /// The disputes whose loser is still a member here. The nodes where it has won report the opposite.
    fn disputes(&self) -> BTreeSet<String> {
        let open = self.roster.conflicts().iter().filter(
            |it| matches!(it, Conflict::Disputed { signer, .. } if !self.roster.is_expelled(signer)),
        );
        open.map(|it| it.describe(|node| self.node(node).label().to_owned()))
            .collect()
    }

    /// The signers and actions of the restrictions that are in force only on this node.
    fn kept(&self) -> impl Iterator<Item = (&NodeId, &Action)> {
        self.roster.conflicts().iter().filter_map(|it| match it {
            Conflict::Kept { signer, action, .. } => Some((signer, action)),
            _ => None,
        })
    }

    /// A restriction, and the commands that decide about it.
    fn describe(&self, action: &Action) -> Option<(String, String)> {
        let user = |key: &KeyId| Some(&self.roster.credentials().get(key)?.credential.name);
        Some(match action {
            Action::Expel { node, .. } | Action::Suspend { node } => (
                format!("expelled node {}", self.node(node).label()),
                format!(
                    "`starling expel {0}` or `starling trust confirm {0}`",
                    node.short()
                ),
            ),
            Action::Grant { node, .. } => (
                format!("reduced the rights of node {}", self.node(node).label()),
                format!(
                    "`starling trust grant {}` with the rights that it should have",
                    node.short()
                ),
            ),
            Action::Revoke { key } => match user(key) {
                Some(name) => (
                    format!("removed user {name}"),
                    format!("`starling user rm {name}`"),
                ),
                None => (
                    format!("revoked token {}", token_id(key)),
                    format!("`starling token revoke {}`", token_id(key)),
                ),
            },
            Action::Isolate { project, .. } => (
                format!("isolated project {project}"),
                format!("`starling project set {project} --isolated`"),
            ),
            _ => return None,
        })
    }

    /// The projects that have a deployer and are not isolated.
    pub(super) fn unisolated(&self) -> Vec<String> {
        let projects = self.users().filter_map(|it| match &it.credential.role {
            UserRole::Deployer { projects, .. } => Some(projects),
            _ => None,
        });
        let projects: SortedSet<&String> = projects.flatten().collect();
        let open = projects.into_iter();
        let open = open.filter(|it| !it.is_empty() && self.roster.project_user(it).is_none());
        open.cloned().collect()
    }
}

fn removes(action: &Action, subject: &NodeId) -> bool {
    matches!(action, Action::Expel { node, .. } | Action::Suspend { node } if node == subject)
}
