//! The settings by which a job shares the cluster with others.

use serde::{Deserialize, Serialize};
use starling_placement::items::{ItemRequest, MAX_ITEMS, MAX_NAME, WHOLE, is_resource_name};
use starling_placement::{Amounts, Priority};

use crate::error::SpecError;
use crate::job::{JobSpec, Partition, Reconcile, Restart};

/// Maximum number of a gang's members. Their addresses must fit into one frame.
pub const MAX_GANG: u32 = 512;
/// Maximum number of entries in `resources`, `near` and `apart`.
pub const MAX_ENTRIES: usize = 16;
/// Maximum length of a label key or a qualified job name, in bytes.
const MAX_TEXT: usize = 257;

/// A job's priority, named resources and placement rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sharing {
    /// The priority, if it was specified. See [`JobSpec::priority`].
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// Whether tasks of a higher priority may preempt the job's tasks. The engine sets it on submission. It is false
    /// with `partition = "wait"`, and for jobs that an older version accepted.
    #[serde(rename = "v", skip_serializing_if = "std::ops::Not::not")]
    pub preemptible: bool,
    /// The named resources of each task, in thousandths of an item.
    #[serde(rename = "r", skip_serializing_if = "ItemRequest::is_empty")]
    pub resources: ItemRequest,
    /// Whether all tasks start together or none does.
    #[serde(rename = "g", skip_serializing_if = "std::ops::Not::not")]
    pub gang: bool,
    /// The node label over whose values the tasks are spread. `None` spreads the replicas of a service over zones.
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    pub spread: Option<String>,
    /// Jobs that must each have a task on a task's node. See [`JobSpec::resolve_name`].
    #[serde(rename = "n", skip_serializing_if = "Vec::is_empty")]
    pub near: Vec<String>,
    /// Jobs that must have no task on a task's node.
    #[serde(rename = "a", skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<String>,
    /// Whether the service has one replica on each matching node. `count` is then ignored.
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    pub each_node: bool,
    /// Maximum number of replicas that may be down because of drains. `None` uses `update.at_once`.
    #[serde(rename = "u", skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<u32>,
    /// The set of services of which this one is a replica. They are spread, updated and drained as one.
    #[serde(rename = "m", skip_serializing_if = "Option::is_none")]
    pub set: Option<SetMember>,
}

/// The place of a service in a set, such as a StatefulSet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMember {
    /// Identifies the set in its project.
    pub name: String,
    /// Updates begin with the highest.
    pub ordinal: u32,
}

impl Sharing {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether tasks must run near or apart from others. A service on each node runs apart from itself.
    pub fn has_affinity(&self) -> bool {
        self.each_node || !self.near.is_empty() || !self.apart.is_empty()
    }
}

impl JobSpec {
    /// The job's priority. The default is `service` for a job that always restarts, and otherwise `batch`.
    pub fn priority(&self) -> Priority {
        self.sharing.priority.unwrap_or(match self.restart {
            Restart::Always => Priority::Service,
            Restart::Never | Restart::OnFailure => Priority::Batch,
        })
    }

    /// The amounts that `tasks` tasks reserve.
    pub fn amounts(&self, tasks: u32) -> Amounts {
        Amounts::of_tasks(&self.need, &self.sharing.resources, tasks.into())
    }

    /// Qualifies a job name, which is `NAME` in this job's project or `PROJECT/NAME`.
    pub fn resolve_name(&self, name: &str) -> String {
        match self.project.is_empty() || name.contains('/') {
            true => name.to_owned(),
            false => format!("{}/{name}", self.project),
        }
    }

    pub(crate) fn check_sharing(&self) -> Result<(), SpecError> {
        self.check_requests()?;
        self.check_affinity()?;
        let (sharing, is_service) = (&self.sharing, self.restart == Restart::Always);
        let has_volumes = self.binding_volumes().next().is_some();
        #[rustfmt::skip]
        let rules = [
            (sharing.gang && self.count > MAX_GANG, "gang", "the gang has more than 512 members", "lower `count`"),
            (sharing.gang && is_service, "gang", "a gang cannot be updated or scaled like a service", "use `restart = \"on-failure\"`, which restarts all members together"),
            (sharing.gang && self.partition == Partition::Stop, "gang", "leases cannot start all members together", "omit `partition` or `gang`"),
            (sharing.gang && self.reconcile == Reconcile::Original, "reconcile", "a gang always keeps its latest attempt", "omit `reconcile`"),
            (sharing.gang && has_volumes, "gang", "named volumes are on one node, and the members may be on several", "use a bind mount, or select one node with the constraint `name=NODE`"),
            (sharing.gang && self.priority() == Priority::BestEffort, "gang", "a best-effort job cannot hold capacity while it gathers", "use the priority `batch`"),
            (sharing.gang && sharing.spread.is_some(), "spread", "a gang starts on the nodes that are free first", "omit `spread`; the job's own name in `apart` allows one member per node"),
            (sharing.each_node && (!is_service || self.schedule.is_some()), "on", "only services and scheduled jobs can run on each node", "add `restart = \"always\"` or a `schedule`"),
            (sharing.each_node && self.name.is_empty(), "on", "a service on each node needs a name", "add `name`"),
            (sharing.each_node && self.count != 1, "count", "a service on each node has one replica per node", "omit `count`"),
            (sharing.each_node && !self.volume_copies.is_empty(), "volumes", "each node has its own volume, which cannot be copied to the others", "omit `copies`"),
            (sharing.set.is_some() && (!is_service || sharing.each_node || self.schedule.is_some()), "labels", "only a service with a count can belong to a set", "remove the label `starling/set`"),
            (sharing.max_unavailable.is_some() && !is_service, "max_unavailable", "it applies only to services", "add `restart = \"always\"`, or omit it"),
        ];
        match rules.into_iter().find(|(is_broken, ..)| *is_broken) {
            Some((_, field, problem, remedy)) => Err(SpecError::new(field, problem, remedy)),
            None => Ok(()),
        }
    }

    fn check_requests(&self) -> Result<(), SpecError> {
        let wrong =
            |problem: String, remedy: &str| Err(SpecError::new("resources", problem, remedy));
        let resources = &self.sharing.resources;
        if resources.len() > MAX_ENTRIES {
            return wrong(
                format!("more than {MAX_ENTRIES} resources are listed"),
                "list fewer",
            );
        }
        if self.vm.is_some() && !resources.is_empty() {
            return wrong(
                "devices cannot be passed to a virtual machine".to_owned(),
                "omit `resources`",
            );
        }
        for (name, amount) in resources {
            if !is_resource_name(name) {
                let problem = format!("{name:?} is not the name of a named resource");
                let remedy = format!(
                    "use up to {MAX_NAME} lowercase letters, digits and `-`; cpu, memory and disk have their own keys"
                );
                return wrong(problem, &remedy);
            }
            let is_whole = amount % WHOLE == 0 && (1..=MAX_ITEMS).contains(&(amount / WHOLE));
            if !is_whole && !(1..WHOLE).contains(amount) {
                let problem = format!(
                    "the amount of {name} is neither a number of items nor a fraction of one"
                );
                return wrong(
                    problem,
                    &format!("specify 1 to {MAX_ITEMS}, or a fraction such as 0.25"),
                );
            }
        }
        Ok(())
    }

    fn check_affinity(&self) -> Result<(), SpecError> {
        let Sharing {
            near,
            apart,
            spread,
            ..
        } = &self.sharing;
        let is_text = |text: &String| {
            (1..=MAX_TEXT).contains(&text.len()) && !text.contains(char::is_control)
        };
        if !spread.iter().all(is_text) {
            return Err(SpecError::new(
                "spread",
                "the label is empty or invalid",
                "name a node label, for example `rack`",
            ));
        }
        for (field, names) in [("near", near), ("apart", apart)] {
            if names.len() > MAX_ENTRIES || !names.iter().all(is_text) {
                let remedy = format!("list up to {MAX_ENTRIES} jobs, each as NAME or PROJECT/NAME");
                return Err(SpecError::new(
                    field,
                    "the list is too long, or a name is invalid",
                    remedy,
                ));
            }
        }
        let excluded: Vec<String> = apart
            .iter()
            .chain([&self.name])
            .map(|name| self.resolve_name(name))
            .collect();
        match near
            .iter()
            .find(|name| excluded.contains(&self.resolve_name(name)))
        {
            Some(name) => {
                let problem = format!(
                    "{name} is this job or is also listed in `apart`, so no task could start"
                );
                Err(SpecError::new("near", problem, "remove it from `near`"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_placement::Resources;

    use super::*;

    #[test]
    fn errors_name_the_invalid_field() {
        type Mutation = fn(&mut JobSpec);
        let cases: [(&str, Mutation); 9] = [
            ("resources", |s| {
                s.sharing.resources = [("gpu".into(), 1_500)].into()
            }),
            ("resources", |s| {
                s.sharing.resources = [("gpu".into(), 0)].into()
            }),
            ("resources", |s| {
                s.sharing.resources = [("cpu".into(), WHOLE)].into()
            }),
            ("gang", |s| {
                (s.sharing.gang, s.restart) = (true, Restart::Always)
            }),
            ("gang", |s| (s.sharing.gang, s.count) = (true, MAX_GANG + 1)),
            ("on", |s| s.sharing.each_node = true),
            ("max_unavailable", |s| s.sharing.max_unavailable = Some(1)),
            ("near", |s| s.sharing.near = vec!["lab/train".into()]),
            ("apart", |s| s.sharing.apart = vec![String::new()]),
        ];
        for (field, mutate) in cases {
            let mut spec = JobSpec {
                name: "train".into(),
                project: "lab".into(),
                count: 1,
                command: vec!["true".into()],
                need: Resources {
                    cpu: 1,
                    ..Resources::default()
                },
                attempts: 1,
                ..JobSpec::default()
            };
            assert_eq!(spec.check(), Ok(()));
            mutate(&mut spec);
            assert_eq!(
                spec.check().map_err(|error| error.field),
                Err(field.to_owned())
            );
        }
    }
}
