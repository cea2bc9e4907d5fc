//! Projects, drains, named resources, and the keys by which jobs share a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_placement::Amounts;
use starling_placement::items::{self, MAX_ITEMS, WHOLE, is_resource_name};
use starling_wire::JobSpec;

use super::amount;
use super::error::{At, ScenarioError};
use super::reader::{Table, Value};
use crate::case::{Drain, JobOptions, Machine, Project};

/// The keys that [`job_options`] reads for every kind of job.
pub(crate) const JOB_KEYS: [&str; 8] = [
    "project",
    "priority",
    "resources",
    "gang",
    "spread",
    "near",
    "apart",
    "progress",
];

fn check_resource_name(name: &str, value: &Value<'_>) -> Result<(), ScenarioError> {
    match is_resource_name(name) {
        true => Ok(()),
        false => Err(value.at.error(
            format!("`{name}` is not the name of a named resource"),
            "use lowercase letters, digits and `-`, for example `gpu`",
        )),
    }
}

/// The entries of the table at a key; none without it.
fn entries<'a>(table: &Table<'a>, key: &str) -> Result<Vec<(String, Value<'a>)>, ScenarioError> {
    table
        .get(key)
        .map_or(Ok(Vec::new()), |value| Ok(value.any_table()?.entries()))
}

/// Reads a machine's `resources`, as the labels that publish them.
pub(super) fn resource_labels(group: &Table<'_>) -> Result<Vec<(String, String)>, ScenarioError> {
    let mut labels = Vec::new();
    for (name, value) in entries(group, "resources")? {
        check_resource_name(&name, &value)?;
        let ids: Vec<String> = (0..value.count(1, MAX_ITEMS.into())?)
            .map(|id| id.to_string())
            .collect();
        labels.extend(items::labels(&name, &ids));
    }
    Ok(labels)
}

/// Whether a machine has the named resources that a task needs.
pub(crate) fn has_items(machine: &Machine, options: &JobOptions) -> bool {
    let labels: BTreeMap<String, String> = machine.labels.iter().cloned().collect();
    items::Items::from_labels(&labels).tasks_for(&options.sharing.resources, 1) > 0
}

/// Reads the options of a job, and validates them as a node would. `spec` has the job's other relevant settings.
pub(crate) fn job_options(
    table: &Table<'_>,
    mut spec: JobSpec,
) -> Result<JobOptions, ScenarioError> {
    let text = |key: &str| {
        table
            .get(key)
            .map(|value| value.text("a name").map(str::to_owned))
            .transpose()
    };
    let names = |key: &str| -> Result<Vec<String>, ScenarioError> {
        let names = table
            .get(key)
            .map(|value| value.texts("the name of a job"))
            .transpose()?;
        Ok(names.into_iter().flatten().map(|(_, name)| name).collect())
    };
    let mut options = JobOptions {
        name: text("name")?.unwrap_or_default(),
        project: text("project")?.unwrap_or_default(),
        progress: table
            .get("progress")
            .map_or(Ok(false), |value| value.flag())?,
        ..JobOptions::default()
    };
    let sharing = &mut options.sharing;
    if let Some(value) = table.get("priority") {
        let priority = value.text("\"batch\"")?.parse();
        let remedy = "write best-effort, batch, service or system";
        sharing.priority = Some(priority.map_err(|_| value.wrong("is not a priority", remedy))?);
    }
    for (name, value) in entries(table, "resources")? {
        sharing.resources.insert(name, value.items()?);
    }
    sharing.gang = table.get("gang").map_or(Ok(false), |value| value.flag())?;
    (sharing.spread, sharing.near, sharing.apart) =
        (text("spread")?, names("near")?, names("apart")?);
    if let Some(value) = table.get("on") {
        sharing.each_node = value.text("\"each-node\"")? == "each-node";
        if !sharing.each_node {
            return Err(value.wrong("is not a valid value", "write \"each-node\", or remove it"));
        }
    }
    if let Some(value) = table.get("max_unavailable") {
        sharing.max_unavailable = u32::try_from(value.count(0, 100_000)?).ok();
    }
    (spec.command, spec.need.cpu, spec.attempts) = (vec!["case".to_owned()], 1, 1);
    options.apply(&mut spec);
    match spec.check() {
        Err(error) if options != JobOptions::default() => {
            Err(table.place(&error.field).error(error.problem, error.remedy))
        }
        _ => Ok(options),
    }
}

/// Reads the `[[project]]` tables.
pub(super) fn projects(root: &Table<'_>) -> Result<Vec<Project>, ScenarioError> {
    let mut projects: Vec<Project> = Vec::new();
    for table in root.tables("project", &["name", "weight", "quota"])? {
        let value = table.need("name", "name = \"lab\"")?;
        let mut project = Project::default();
        value.text("a name")?.clone_into(&mut project.name);
        if projects.iter().any(|other| other.name == project.name) {
            return Err(value.wrong("is defined twice", "merge the two tables"));
        }
        if let Some(value) = table.get("weight") {
            let weight = value.number("a weight such as 2")?;
            if !(0.001..=1_000.0).contains(&weight) {
                return Err(value.wrong("is out of range", "write 0.001 to 1000"));
            }
            project.weight = Some((weight * 1e3).round() as u32);
        }
        project.quota = quota(&table)?;
        projects.push(project);
    }
    Ok(projects)
}

fn quota(project: &Table<'_>) -> Result<Amounts, ScenarioError> {
    let one = |(name, value): (String, Value<'_>)| {
        let amount = match name.as_str() {
            "cpu" => value.cpu()?.into(),
            "memory" => value.memory()?,
            "disk" => value.disk()?,
            _ => {
                check_resource_name(&name, &value)?;
                (value.above_zero("a number of items")? * f64::from(WHOLE)).round() as u64
            }
        };
        Ok((name, amount))
    };
    entries(project, "quota")?.into_iter().map(one).collect()
}

/// A `[[drain]]` table, whose machine is resolved for each case.
#[derive(Clone, Debug)]
pub(super) struct DrainSpec {
    at: At,
    machine: String,
    drain: Drain,
}

impl DrainSpec {
    pub(super) fn read(root: &Table<'_>) -> Result<Vec<Self>, ScenarioError> {
        let one = |table: &Table<'_>| {
            let machine = table.need("machine", "machine = \"n0\"")?;
            let time = |key: &str| table.get(key).map(|value| value.time()).transpose();
            let drain = Drain {
                at: table.need("at", "at = \"30s\"")?.time()?,
                deadline: time("deadline")?.unwrap_or(Duration::MAX),
                length: time("for")?,
                // The name is resolved when all machines are known.
                machine: 0,
            };
            Ok(Self {
                machine: machine.text("the name of a machine")?.to_owned(),
                at: machine.at,
                drain,
            })
        };
        root.tables("drain", &["at", "machine", "deadline", "for"])?
            .iter()
            .map(one)
            .collect()
    }

    pub(super) fn resolve(&self, machines: &[Machine]) -> Result<Drain, ScenarioError> {
        let names = machines.iter().map(|machine| machine.name.as_str());
        let Some((_, index)) = names
            .clone()
            .zip(0..)
            .find(|(name, _)| *name == self.machine)
        else {
            let problem = format!("unknown machine `{}`", self.machine);
            return Err(self
                .at
                .error(problem, amount::instead(&self.machine, names)));
        };
        let mut drain = self.drain;
        drain.machine = index;
        Ok(drain)
    }
}
