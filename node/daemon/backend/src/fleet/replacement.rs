//! Gives a new node the role, labels, pinned jobs and volumes of a dead one. Each step may be repeated, so the same
//! command finishes a replacement that was interrupted.
//!
//! Pinned jobs are not changed, because the next `apply` or commit would undo that. The new node instead meets the
//! constraints on the old name. The old node is expelled, so that it cannot return and run those jobs on outdated data.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_api::fleet::LabelChange;
use starling_api::{
    ApiError, BackupProgress, BackupResult, ItemStream, MemberRole, NodeRef, PromoteVolume,
    TrustChange, VolumeStatus, codes, resolve_node,
};
use starling_engine::Engine;
use starling_engine::trust::Mode;
use starling_http::VolumeChange;
use starling_http::backend::fleet::Fleet as _;
use starling_peer::backup::Recovery;
use starling_peer::call;
use starling_placement::constraint::{NAME_LABEL, REPLACES_LABEL, replaced_names};
use starling_sorted::SortedSet;
use starling_spec::labels::{INGRESS, INGRESS_ADDRESS, INGRESS_SETTINGS, NOTIFY};
use starling_trust::members::known_nodes;
use starling_wire::NodeId;
use starling_wire::local_data::is_host_path;
use starling_wire::trust::NodeRole;
use tokio::time::{Instant, sleep};

use super::ingress::undiscovered;
use super::labels::is_from_users;
use crate::Cluster;
use crate::backups::{Progress, SETTLE_TIME, report};
use crate::job_logs::parse;
use crate::lifecycle::impossible;
use crate::volumes::is_reachable;

/// Maximum wait for the new node to reload, and the interval between checks.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of admins that are asked for the labels of the old node.
const MAX_ASKED: usize = 4;

type Labels = BTreeMap<String, String>;

/// The changes of a replacement that follow from the membership alone.
struct Plan {
    old: NodeRef,
    new: NodeRef,
    /// `None` if the old node is expelled already, so that its role is unknown.
    role: Option<MemberRole>,
    /// All labels that are granted to the new node.
    granted: Labels,
    /// The old node's labels from its users.
    labels: Labels,
    /// The value of [`REPLACES_LABEL`].
    replaces: String,
    /// The parts of the old node's configuration file that the cluster now lacks.
    notes: Vec<String>,
}

/// Finds the dead node, also if an earlier attempt has expelled it.
fn find_old(engine: &Engine, text: &str) -> Result<NodeRef, ApiError> {
    let (gone, live) = known_nodes(engine);
    let expelled = engine.roster().expelled().iter();
    let expelled = expelled.map(|(node, expulsion)| NodeRef {
        id: node.to_string(),
        name: expulsion.name.clone(),
    });
    let is_absent = |error: &ApiError| error.code == codes::NOT_FOUND;
    let found = match resolve_node(text, gone) {
        Err(error) if is_absent(&error) => resolve_node(text, expelled),
        found => found,
    };
    match (found, resolve_node(text, live)) {
        (Err(error), Ok(node)) if is_absent(&error) => Err(impossible(
            format!("node {} is alive", node.label()),
            "if it has just been switched off, retry in a minute; otherwise shut it down first, or move its tasks and volumes with `starling drain NODE --deadline 10m`",
        )),
        (found, _) => found,
    }
}

fn configuration_notes(old: &NodeRef, labels: &Labels) -> Vec<String> {
    let (name, mut notes) = (old.label(), Vec::new());
    if labels.contains_key(INGRESS) && !labels.contains_key(INGRESS_SETTINGS) {
        let address = labels.get(INGRESS_ADDRESS);
        let flag = address.map_or_else(String::new, |list| format!(" --address {list}"));
        notes.push(format!(
            "{name} was an ingress by its own configuration; `starling ingress set{flag}` makes the cluster's nodes one"
        ));
    }
    if labels.contains_key(NOTIFY) {
        notes.push(format!(
            "{name} sent notifications; set `notify` on another node"
        ));
    }
    notes.push(format!(
        "the configuration file of {name} is not copied; set keys such as `api` on the new node"
    ));
    notes
}

/// `old_labels` is `None` if no reachable admin has seen the old node.
fn plan(
    engine: &Engine,
    old: NodeRef,
    old_labels: Option<Labels>,
    new: &str,
) -> Result<Plan, ApiError> {
    let roster = engine.roster();
    if roster.mode() != Mode::Locked {
        return Err(impossible(
            "the old node could return with the cluster's shared secret".to_owned(),
            "run `starling trust enable` and `starling trust lock` first",
        ));
    }
    let new = resolve_node(new, known_nodes(engine).1).map_err(|error| {
        error.with_remedy("the new node must have joined, and be reachable; see `starling nodes`")
    })?;
    let (old_id, new_id): (NodeId, NodeId) = (parse(&old)?, parse(&new)?);
    let role = roster.member(&old_id).map(|member| match member.role {
        NodeRole::Admin => MemberRole::Admin,
        NodeRole::Worker => MemberRole::Worker,
    });
    if role == Some(MemberRole::Worker) && new_id == engine.gossip().me() {
        return Err(impossible(
            format!(
                "{} was a worker, so this node would become one",
                old.label()
            ),
            "run the command on another admin node",
        ));
    }

    let mut notes = Vec::new();
    // An earlier attempt that has expelled the old node has copied its labels.
    if old_labels.is_none() && role.is_some() {
        notes.push(format!(
            "the labels of {} are unknown; set them with `starling nodes label`",
            old.label()
        ));
    }
    let old_labels = old_labels.unwrap_or_default();
    notes.extend(configuration_notes(&old, &old_labels));
    let new_labels = engine.member_labels(&new_id).cloned().unwrap_or_default();
    let [mut granted, mut inherited] = [new_id, old_id].map(|node| {
        roster
            .member(&node)
            .map(|member| member.labels.clone())
            .unwrap_or_default()
    });
    // The old name passes on through the list of replaced names.
    inherited.remove(NAME_LABEL);
    granted.extend(inherited);
    let mut names = SortedSet::from([old.name.as_str()]);
    for labels in [&old_labels, &new_labels, &granted] {
        names.extend(replaced_names(labels));
    }
    let replaces = Vec::from_iter(names).join("+");
    granted.insert(REPLACES_LABEL.to_owned(), replaces.clone());
    let mut labels = old_labels;
    labels.retain(|key, _| is_from_users(key) && key != REPLACES_LABEL);
    Ok(Plan {
        notes,
        old,
        new,
        role,
        granted,
        labels,
        replaces,
    })
}

struct Replacement {
    cluster: Cluster,
    plan: Plan,
    progress: Progress,
    result: BackupResult,
}

impl Cluster {
    /// The labels of a dead node. A node that has joined after its death must ask another admin.
    async fn last_labels(&self, dead: NodeId) -> Result<Option<Labels>, ApiError> {
        if let Some(labels) = self.local.last_labels(dead).await? {
            return Ok(Some(labels));
        }
        let other_admins = |engine: &Engine| {
            let others = engine
                .gossip()
                .live()
                .filter(|node| *node != engine.gossip().me());
            let admins = others.filter(|node| engine.roster().is_admin(node));
            Vec::from_iter(admins.take(MAX_ASKED))
        };
        for admin in self.local.read(other_admins).await? {
            let known = starling_peer::ask(&self.net, admin, &call::LastLabels(dead)).await;
            if let Ok(Some(labels)) = known {
                return Ok(Some(labels));
            }
        }
        Ok(None)
    }

    pub(super) async fn begin_replacement(
        &self,
        old: &str,
        new: &str,
    ) -> Result<ItemStream<BackupProgress>, ApiError> {
        // A node that has just joined cannot yet distinguish a dead member from one that it has not reached.
        while !self.local.read(undiscovered).await?.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        let (old, new) = (old.to_owned(), new.to_owned());
        let old = self
            .local
            .read(move |engine| find_old(engine, &old))
            .await??;
        let old_labels = self.last_labels(parse(&old)?).await?;
        let plan = self
            .local
            .read(move |engine| plan(engine, old, old_labels, &new))
            .await??;
        let cluster = self.clone();
        Ok(report(move |progress| {
            let replacement = Replacement {
                cluster,
                plan,
                progress,
                result: BackupResult::default(),
            };
            // It outlasts its client.
            let running = starling_spawn::spawn(replacement.run());
            Box::pin(async move {
                running
                    .await
                    .map_err(|error| ApiError::internal(error.to_string()))?
            })
        }))
    }
}

impl Replacement {
    async fn run(mut self) -> Result<BackupResult, ApiError> {
        self.progress.step("copying the role and the labels", 0);
        self.grant().await?;
        self.await_reload().await?;
        self.label(self.plan.labels.clone()).await?;
        self.await_reload().await?;
        self.expel().await?;
        self.progress.step("waiting for the other nodes", 0);
        sleep(SETTLE_TIME).await;
        self.recover_volumes().await?;
        // Only now, because a pinned job would start empty in place of a volume that has no home.
        if self.plan.replaces != self.plan.new.name {
            let name = (REPLACES_LABEL.to_owned(), self.plan.replaces.clone());
            self.label([name].into()).await?;
        }
        let old = self.plan.old.label();
        self.result
            .restored
            .push(format!("the jobs that are pinned to {old}"));
        self.result.notes.append(&mut self.plan.notes);
        Ok(self.result)
    }

    /// A node reloads when the cluster's ingress settings begin to apply to it: after its join, or with its new role or
    /// labels. Calls to it fail meanwhile.
    async fn await_reload(&self) -> Result<(), ApiError> {
        let deadline = Instant::now() + RELOAD_TIMEOUT;
        while Instant::now() < deadline {
            let pending = self.cluster.ingress().await?.pending;
            if pending.iter().all(|node| node.id != self.plan.new.id) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn grant(&mut self) -> Result<(), ApiError> {
        let labels = self.plan.granted.iter();
        let grant = TrustChange::Grant {
            node: self.plan.new.id.clone(),
            role: self.plan.role,
            labels: Some(
                labels
                    .map(|(key, value)| format!("{key}={value}"))
                    .collect(),
            ),
        };
        let changed = self.cluster.change_with_secrets(grant, None).await?;
        self.result.notes.extend(changed.warnings);
        let role = self.plan.role.map(|role| match role {
            MemberRole::Admin => "the role admin".to_owned(),
            _ => "the role worker".to_owned(),
        });
        self.result.restored.extend(role);
        Ok(())
    }

    async fn label(&mut self, labels: Labels) -> Result<(), ApiError> {
        let copied = labels.iter().filter(|(key, _)| *key != REPLACES_LABEL);
        let copied = Vec::from_iter(copied.map(|(key, value)| format!("the label {key}={value}")));
        let change = LabelChange {
            labels: labels
                .into_iter()
                .map(|(key, value)| (key, Some(value)))
                .collect(),
            reset: false,
        };
        self.cluster.label(self.plan.new.id.clone(), change).await?;
        self.result.restored.extend(copied);
        Ok(())
    }

    async fn expel(&mut self) -> Result<(), ApiError> {
        let expel = TrustChange::Expel {
            node: self.plan.old.id.clone(),
            force: false,
        };
        let changed = self.cluster.change_with_secrets(expel, None).await?;
        self.result.notes.extend(changed.warnings);
        self.result.notes.push(format!(
            "the old node {} is expelled; that revokes the token with which it joined, and those that it issued",
            self.plan.old.label()
        ));
        Ok(())
    }

    /// Gives each volume the newer of its copy and its backup.
    async fn recover_volumes(&mut self) -> Result<(), ApiError> {
        let node = parse(&self.plan.new)?;
        let mut wanted = Vec::new();
        for volume in self.cluster.list_volumes().await?.items {
            if volume.node.id != self.plan.old.id {
                continue;
            }
            if is_host_path(&volume.name) {
                self.leave_behind(&volume.name, "a host path has no copy or backup");
            } else if self.cluster.has_data_on(node, volume.name.clone()).await? {
                self.leave_occupied(&volume.name);
            } else {
                wanted.push(volume);
            }
        }

        let recovery = Recovery {
            node,
            former_name: self.plan.old.name.clone(),
            copies: wanted
                .iter()
                .map(|volume| (volume.name.clone(), newest_copy(volume).unwrap_or(0)))
                .collect(),
        };
        let old = parse(&self.plan.old)?;
        let recovered = self
            .cluster
            .recover_from_backup(old, recovery, &self.progress)
            .await;
        let has_read_backup = recovered.is_ok();
        match recovered {
            Ok(mut result) => {
                self.result.restored.append(&mut result.restored);
                self.result.problems.append(&mut result.problems);
                self.result.notes.append(&mut result.notes);
            }
            Err(error) => self.result.problems.push(format!("backups: {error}")),
        }

        let mut remaining = Vec::new();
        for volume in wanted {
            if !self.cluster.has_data_on(node, volume.name.clone()).await? {
                remaining.push(volume);
            }
        }
        for volume in remaining {
            if has_read_backup || newest_copy(&volume).is_some() {
                self.promote(&volume, node).await?;
            } else {
                self.result.problems.push(format!(
                    "volume {}: it has no reachable copy, so its jobs wait; repeat the command when the backups can be read",
                    volume.name
                ));
            }
        }
        Ok(())
    }

    async fn promote(&mut self, volume: &VolumeStatus, node: NodeId) -> Result<(), ApiError> {
        let name = &volume.name;
        let Some(taken_at_ms) = newest_copy(volume) else {
            self.leave_behind(name, "no reachable copy or backup has it");
            return Ok(());
        };
        self.progress
            .step(format!("promoting a copy of volume {name}"), 0);
        // A copy is promoted with the rest of its group.
        if !self.cluster.has_data_on(node, name.clone()).await? {
            let request = PromoteVolume {
                node: Some(self.plan.new.id.clone()),
                ..PromoteVolume::default()
            };
            let change = VolumeChange::Promote(request);
            if let Err(error) = self.cluster.apply_volume_change(name.clone(), change).await {
                self.result.problems.push(format!("volume {name}: {error}"));
                return Ok(());
            }
        }
        let age = self.cluster.age_of(taken_at_ms);
        self.result
            .restored
            .push(format!("volume {name}, from a copy that is {age} old"));
        Ok(())
    }

    fn leave_behind(&mut self, volume: &str, cause: &str) {
        let new = self.plan.new.label();
        self.result.problems.push(format!(
            "volume {volume}: {cause}, so its jobs wait; put the data on {new} and run `starling volume adopt {volume} {new}`, \
             or start empty with `starling volume forget {volume}`"
        ));
    }

    /// Such data may be newer than any copy, for example on the disk of the old machine.
    fn leave_occupied(&mut self, volume: &str) {
        let new = self.plan.new.label();
        self.result.problems.push(format!(
            "volume {volume}: {new} already has data under that name, so its jobs wait; use that data with \
             `starling volume adopt {volume} {new}`, or replace it with `starling volume promote {volume} {new}` or `starling restore`"
        ));
    }
}

/// The time of a volume's newest reachable copy, in milliseconds since 1970.
fn newest_copy(volume: &VolumeStatus) -> Option<u64> {
    let mut copies = volume.copies.iter();
    let newest = copies.find(|copy| is_reachable(copy.node_state))?;
    Some(newest.taken_at_ms)
}
