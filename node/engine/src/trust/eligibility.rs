//! The jobs that the membership log allows on a node. Placement, hosts, the choice of owners and the release of secrets
//! all use these rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_gossip::Gossip;
use starling_placement::constraint::NAME_LABEL;
use starling_placement::select::Exclusion;
use starling_placement::{Constraint, Miss, Operator, subnet};
use starling_wire::labels::ISOLATION;
use starling_wire::runtime::POD_NETWORK;
use starling_wire::{JobSpec, NodeId, SpecError};

type Labels = BTreeMap<String, String>;

/// The first of the user's constraints that a node's granted labels do not meet. `None` means that the node may have the
/// job's secrets. A node declares its other labels itself, so they prove nothing, and neither does their absence.
pub fn ungranted<'a>(gossip: &Gossip, node: &NodeId, spec: &'a JobSpec) -> Option<&'a Constraint> {
    match gossip.roster().is_admin(node) {
        true => None,
        false => first_ungranted(gossip, node, asked_constraints(spec)),
    }
}

/// The constraints that a user has written. Implied ones and addresses only describe abilities.
fn asked_constraints(spec: &JobSpec) -> impl Iterator<Item = &Constraint> {
    let implied = spec.implied_constraints();
    spec.constraints
        .iter()
        .filter(move |it| !implied.contains(it) && subnet::required(it).is_none())
}

fn first_ungranted<'a>(
    gossip: &Gossip,
    node: &NodeId,
    mut asked: impl Iterator<Item = &'a Constraint>,
) -> Option<&'a Constraint> {
    let roster = gossip.roster();
    let granted = roster.member(node).map(|it| &it.labels);
    asked.find(|constraint| {
        let key = &constraint.key;
        let value = granted
            .and_then(|labels| labels.get(key))
            .map(String::as_str);
        let value = value.or_else(|| (key == NAME_LABEL).then(|| held_name(gossip, node))?);
        let is_met = match value {
            Some(value) => {
                let mut labels = granted.cloned().unwrap_or_default();
                labels.insert(key.clone(), value.to_owned());
                constraint.met_by(&labels)
            }
            None => false,
        };
        !is_met
    })
}

/// The name with which a worker joined, unless it belongs to another node: an admin, or a member that joined earlier and
/// has not been removed.
fn held_name<'a>(gossip: &'a Gossip, node: &NodeId) -> Option<&'a str> {
    let roster = gossip.roster();
    let own = roster.member(node).filter(|it| !it.name.is_empty())?;
    let others = roster.members().iter();
    let mut others = others.filter(|(other, _)| *other != node && !gossip.is_removed(other));
    let is_taken = others.any(|(other, member)| {
        let declared = || Some(&gossip.member(other)?.fixed?.name);
        (member.name == own.name && member.seniority <= own.seniority)
            || (roster.is_admin(other) && declared() == Some(&own.name))
    });
    (!is_taken).then_some(&own.name)
}

/// Whether the log can keep a job's tasks off any node.
pub(crate) fn is_restricted(spec: &JobSpec, gossip: &Gossip) -> bool {
    !spec.secrets.is_empty() || gossip.roster().project_user(&spec.project).is_some()
}

/// The reason why the log or the node's ingress keeps a job's tasks off a node with these declared labels.
fn check(gossip: &Gossip, node: &NodeId, labels: &Labels, spec: &JobSpec) -> Option<Exclusion> {
    if !can_isolate(gossip, labels, &spec.project, spec.container.is_some()) {
        return Some(Exclusion::NoIsolation);
    }
    if let Some(port) = spec.port_of_ingress(labels) {
        return Some(Exclusion::Unfit(Miss::Port(port)));
    }
    if spec.secrets.is_empty() {
        return None;
    }
    ungranted(gossip, node, spec)
        .cloned()
        .map(Exclusion::Ungranted)
}

/// The reason why the log keeps a job's tasks off a node that meets its constraints.
pub(crate) fn obstacle(
    gossip: &Gossip,
    node: &NodeId,
    labels: &Labels,
    spec: &JobSpec,
) -> Option<Exclusion> {
    // An unmet constraint is the better explanation.
    check(gossip, node, labels, spec).filter(|_| meets(labels, spec))
}

/// Whether the log keeps a job's tasks off a known node. Scouts would still offer it.
pub(crate) fn has_excluded_nodes(spec: &JobSpec, gossip: &Gossip) -> bool {
    let mut nodes = gossip.members().filter_map(|it| Some((it.node, it.fixed?)));
    is_restricted(spec, gossip)
        && nodes.any(|(node, fixed)| obstacle(gossip, &node, &fixed.labels, spec).is_some())
}

/// Whether a node with these declared labels could run a job if it had the capacity.
pub fn could_run(gossip: &Gossip, node: &NodeId, labels: &Labels, spec: &JobSpec) -> bool {
    meets(labels, spec) && check(gossip, node, labels, spec).is_none()
}

/// Whether a node gives a project the isolation that it needs, if any.
fn can_isolate(gossip: &Gossip, labels: &Labels, project: &str, is_container: bool) -> bool {
    gossip.roster().project_user(project).is_none() || isolates(labels, is_container)
}

/// The values of the label `isolation` that cover a kind of task.
const fn covering(is_container: bool) -> [&'static str; 2] {
    [
        "all",
        if is_container {
            "containers"
        } else {
            "processes"
        },
    ]
}

fn isolates(labels: &Labels, is_container: bool) -> bool {
    labels
        .get(ISOLATION)
        .is_some_and(|it| covering(is_container).contains(&it.as_str()))
}

/// The constraint that has the effect of isolation on a job's placement, for a simulation without the log.
pub fn isolation_constraint(spec: &JobSpec) -> Constraint {
    Constraint {
        key: ISOLATION.to_owned(),
        operator: Operator::In,
        values: covering(spec.container.is_some()).map(str::to_owned).into(),
    }
}

/// Whether a node with these declared labels meets a job's constraints, and could isolate its tasks.
pub fn could_isolate(labels: &Labels, spec: &JobSpec) -> bool {
    meets(labels, spec) && isolates(labels, spec.container.is_some())
}

/// Whether a job is on the network of all projects' pods, where isolation does not filter its traffic.
pub fn shares_pod_network(spec: &JobSpec) -> bool {
    let container = spec.container.as_ref();
    container.is_some_and(|it| it.runtime.networks.contains_key(POD_NETWORK))
}

/// Refuses the settings that cannot work in an isolated project.
pub fn check_isolatable(spec: &JobSpec) -> Result<(), SpecError> {
    if spec.container.is_none() && spec.user.is_some() {
        let problem = "the processes of an isolated project run as the project's user";
        return Err(SpecError::new(
            "user",
            problem,
            "remove `user` from the job",
        ));
    }
    let is_pinned = |constraint: &Constraint| {
        constraint.key == NAME_LABEL && constraint.operator == Operator::Is
    };
    if spec.sharing.gang && spec.count > 1 && !spec.constraints.iter().any(is_pinned) {
        let problem = "in an isolated project, the members of a gang cannot connect to other nodes";
        let remedy = "select one node with the constraint `name=NODE`, or use another project";
        return Err(SpecError::new("gang", problem, remedy));
    }
    Ok(())
}

/// The parts of a job on which these rules depend. A volume's home stores them to choose its successor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Restrictions {
    #[serde(rename = "p")]
    project: String,
    #[serde(rename = "c")]
    is_container: bool,
    /// The constraints for which a worker needs grants.
    #[serde(rename = "g")]
    guarded: Vec<Constraint>,
}

impl Restrictions {
    /// `None` if no entry of the log could restrict the job.
    pub(crate) fn of(spec: &JobSpec) -> Option<Self> {
        let guarded = asked_constraints(spec).filter(|_| !spec.secrets.is_empty());
        let restrictions = Self {
            project: spec.project.clone(),
            is_container: spec.container.is_some(),
            guarded: guarded.cloned().collect(),
        };
        Some(restrictions).filter(|it| !it.project.is_empty() || !it.guarded.is_empty())
    }

    pub(crate) fn allow(&self, gossip: &Gossip, node: &NodeId, labels: &Labels) -> bool {
        can_isolate(gossip, labels, &self.project, self.is_container)
            && (gossip.roster().is_admin(node)
                || first_ungranted(gossip, node, self.guarded.iter()).is_none())
    }
}

fn meets(labels: &Labels, spec: &JobSpec) -> bool {
    spec.constraints.iter().all(|it| it.met_by(labels))
}
