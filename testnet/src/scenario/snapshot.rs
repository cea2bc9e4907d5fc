//! Machines, links and jobs from the output of `starling snapshot`.

use std::time::Duration;

use starling_api::text::plain;
use starling_api::whatif::Snapshot;
use starling_sorted::SortedSet;
use starling_whatif::{Invalid, Replay};

use super::cluster::Fleet;
use super::reader::{Table, line_of};
use super::{At, Periods, ScenarioError};
use crate::case::Case;
use crate::truth::Truth;

#[rustfmt::skip]
pub(super) const KEYS: [&str; 11] = [
    "format", "taken_at_ms", "silent", "nodes", "links", "jobs", "volumes", "projects", "classes", "length", "incident",
];

const REMEDY: &str = "correct it, or take a new snapshot with `starling snapshot`";
const DEFAULT_LENGTH: Duration = Duration::from_secs(600);
const DEFAULT_DRAIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Recorded {
    pub(super) at: At,
    pub(crate) replay: Replay,
    pub(super) zones: Vec<String>,
    length: Duration,
    /// The jobs that the faults affected in the real cluster, if the snapshot is of an incident.
    pub(crate) affected: Option<Vec<String>>,
    /// The ways in which the snapshot may differ from the real cluster.
    pub(crate) notes: Vec<String>,
}

impl Recorded {
    pub(super) fn read(root: &Table<'_>, text: &str) -> Result<Self, ScenarioError> {
        let at = root.place("format");
        let snapshot: Snapshot = toml::from_str(text).map_err(|error| {
            let line = error.span().map_or(1, |span| line_of(text, &span));
            At {
                line,
                ..root.at.clone()
            }
            .error(plain(error.message()), REMEDY)
        })?;
        let replay = Replay::new(&snapshot).map_err(|invalid| match invalid {
            Invalid::Snapshot(problem) => root.at.error(plain(&problem), REMEDY),
            _ => at.error("this version cannot read the format", "upgrade Starling"),
        })?;
        refuse_unused_keys(root, &snapshot)?;
        let incident = root.table("incident", &["began_at_ms", "affected", "notes"])?;
        let texts = |key: &str| -> Result<Option<Vec<String>>, ScenarioError> {
            let value = incident.as_ref().and_then(|table| table.get(key));
            let texts = value.map(|value| value.texts("a string")).transpose()?;
            Ok(texts.map(|texts| texts.iter().map(|(_, text)| plain(text)).collect()))
        };
        let mut notes = texts("notes")?.unwrap_or_default();
        if !snapshot.silent.is_empty() {
            let nodes = plain(&snapshot.silent.join(", "));
            notes.push(format!(
                "the jobs of nodes that did not respond are missing: {nodes}"
            ));
        }
        let zones: SortedSet<&str> = replay.machines().map(|(_, zone, _)| zone).collect();
        Ok(Self {
            at,
            zones: zones.into_iter().map(str::to_owned).collect(),
            length: root
                .get("length")
                .map_or(Ok(DEFAULT_LENGTH), |it| it.time())?,
            affected: texts("affected")?,
            notes,
            replay,
        })
    }

    /// The machines. Their groups are the sites.
    pub(super) fn fleet(&self) -> Fleet {
        let machines = self.replay.machines().map(|(mut machine, zone, site)| {
            let zone = (0..).zip(&self.zones).find(|(_, name)| *name == zone);
            machine.zone = zone.map_or(0, |(index, _)| index);
            (machine, Some(site.to_owned()))
        });
        let (machines, groups) = machines.unzip();
        Fleet {
            machines,
            groups,
            zones: self.zones.clone(),
        }
    }

    /// A case without machines and faults.
    pub(super) fn case(&self) -> (Case, Periods) {
        let case = Case {
            jobs: self.replay.jobs().map(|(job, _)| job).collect(),
            ..Case::empty(Truth::uniform())
        };
        let periods = Periods {
            submission: self.length,
            drain: DEFAULT_DRAIN,
        };
        (case, periods)
    }
}

/// Refuses keys that would have no effect, because a sweep over one would show that the setting does not matter.
fn refuse_unused_keys(root: &Table<'_>, snapshot: &Snapshot) -> Result<(), ScenarioError> {
    let used = toml::Table::try_from(snapshot).unwrap_or_default();
    for (name, entries) in &used {
        let (Some(entries), Some(given)) = (entries.as_array(), root.get(name)) else {
            continue;
        };
        for (entry, given) in entries.iter().zip(given.list()?) {
            if let Some(entry) = entry.as_table() {
                // Empty lists are not written.
                let keys = entry.keys().map(String::as_str).chain(["tasks", "copies"]);
                given.table(&Vec::from_iter(keys))?;
            }
        }
    }
    let sim = root.get("sim").map(|it| it.any_table()).transpose()?;
    let mut unused = ["form", "acquaintances"].into_iter();
    match unused.find_map(|key| sim.as_ref()?.get(key)) {
        Some(value) => Err(value
            .at
            .error("the cluster of a snapshot has formed", "remove the key")),
        None => Ok(()),
    }
}

/// Converts the output of `starling snapshot --json` to TOML.
pub(super) fn from_json(text: &str) -> Result<String, String> {
    fn drop_nulls(value: &mut serde_json::Value) {
        if let Some(map) = value.as_object_mut() {
            map.retain(|_, value| !value.is_null());
            map.values_mut().for_each(drop_nulls);
        } else if let Some(list) = value.as_array_mut() {
            list.iter_mut().for_each(drop_nulls);
        }
    }
    let mut value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    drop_nulls(&mut value);
    toml::to_string(&value).map_err(|error| error.to_string())
}
