//! The table `[cluster]`: groups of machines, or a file of them.

mod read;

use std::time::Duration;

use starling_placement::Resources;
use starling_sorted::{Order as _, SortedSet};

use super::amount;
use super::dice::{Dice, Purpose};
use super::error::{At, ScenarioError};
use crate::case::Machine;

/// Maximum number of machines in a scenario.
pub const MOST_MACHINES: u32 = 100_000;

/// The validated table.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    at: At,
    groups: Vec<Group>,
    /// Default number of machines in each group.
    counts: Vec<u32>,
    /// Whether the groups are rows of a file. A smaller cluster is then a random sample of them.
    from_file: bool,
    /// Number of rows to sample from the file.
    rows: Option<u32>,
    /// Names of zones in the order in which they are first named.
    pub(crate) zones: Vec<String>,
    /// Platform names, taken from the ground truth if it defines any.
    pub(crate) platforms: Vec<String>,
}

/// The label that names a machine's zone.
const ZONE: &str = "zone";

/// A group of identical machines.
#[derive(Clone, Debug)]
struct Group {
    at: At,
    /// Prefix of the machine names.
    name: Option<String>,
    /// Assigned to the machines round-robin.
    platforms: Vec<u16>,
    zones: Vec<u16>,
    capacity: Resources,
    labels: Vec<(String, String)>,
    nat: bool,
    liar: bool,
    foreign_cpu: u32,
    clock_rate: (f64, f64),
    clock_ahead: (Duration, Duration),
    sync: (Duration, Duration),
    up: bool,
}

/// The machines of a run.
pub(crate) struct Fleet {
    pub(crate) machines: Vec<Machine>,
    /// Each machine's group, as faults name it.
    pub(crate) groups: Vec<Option<String>>,
    pub(crate) zones: Vec<String>,
}

impl Cluster {
    /// Returns the table's location.
    pub(crate) const fn at(&self) -> &At {
        &self.at
    }

    /// Returns the default number of machines.
    pub(crate) fn size(&self) -> u32 {
        self.rows.unwrap_or_else(|| self.counts.iter().sum())
    }

    /// Returns the group sizes for `nodes` machines, keeping the proportions as closely as whole machines allow.
    fn scaled(&self, nodes: u32) -> Vec<u32> {
        let total: u64 = self.counts.iter().copied().map(u64::from).sum();
        if total == 0 {
            return self.counts.clone();
        }
        deal(
            nodes,
            &self
                .counts
                .iter()
                .map(|n| u64::from(*n))
                .collect::<Vec<_>>(),
        )
    }

    /// Repeats every row equally often, and fills up to `nodes` with randomly chosen rows.
    fn chosen(&self, nodes: u32, dice: &mut Dice) -> Vec<u32> {
        let rows = self.groups.len();
        let each = nodes as usize / rows;
        let more = nodes as usize % rows;
        let mut order: Vec<usize> = (0..rows).collect();
        dice.shuffle(&mut order, more);
        let mut counts = vec![u32::try_from(each).unwrap_or(u32::MAX); rows];
        for row in order.into_iter().take(more) {
            counts[row] += 1;
        }
        counts
    }

    /// Generates the machines of a run, scaled to `nodes` if given.
    pub(crate) fn draw(&self, nodes: Option<u32>, seed: u64) -> Result<Fleet, ScenarioError> {
        let mut dice = Dice::new(seed, Purpose::Machines);
        let counts = match nodes.or(self.rows) {
            None => self.counts.clone(),
            Some(nodes) if self.from_file => self.chosen(nodes, &mut dice),
            Some(nodes) => self.scaled(nodes),
        };
        let mut fleet = Fleet {
            machines: Vec::new(),
            groups: Vec::new(),
            zones: self.zones.clone(),
        };
        let mut taken = SortedSet::new();
        for ((group, count), usual) in self.groups.iter().zip(counts).zip(&self.counts) {
            for i in 0..count {
                let name = match &group.name {
                    None => format!("n{}", fleet.machines.len()),
                    // The first machine of a single-machine group has no number, even when the group is scaled up.
                    Some(name) if *usual <= 1 && i == 0 => name.clone(),
                    Some(name) if *usual <= 1 => format!("{name}-{i}"),
                    Some(name) => format!("{name}{i}"),
                };
                if !taken.insert(name.clone()) {
                    return Err(group.at.error(
                        format!("two machines are named `{name}`"),
                        "give each group its own `name`",
                    ));
                }
                let mut machine = group.machine(name, i, &mut dice);
                // Label the zone, as users do for their failure domains.
                let is_labelled = machine.labels.iter().any(|(key, _)| key == ZONE);
                if self.zones.len() > 1
                    && !is_labelled
                    && let Some(zone) = self.zones.get(usize::from(machine.zone))
                {
                    machine.labels.push((ZONE.to_owned(), zone.clone()));
                }
                fleet.machines.push(machine);
                fleet.groups.push(group.name.clone());
            }
        }
        if fleet.machines.iter().all(|machine| !machine.up) {
            return Err(self.at.error(
                "no machine is up at the start",
                "remove `up = false` from at least one group",
            ));
        }
        Ok(fleet)
    }
}

impl Group {
    fn machine(&self, name: String, i: u32, dice: &mut Dice) -> Machine {
        let nth = |list: &[u16]| list[i as usize % list.len()];
        let ahead = dice.between(
            self.clock_ahead.0.as_secs_f64(),
            self.clock_ahead.1.as_secs_f64(),
        );
        Machine {
            zone: nth(&self.zones),
            labels: self.labels.clone(),
            nat: self.nat,
            liar: self.liar,
            foreign_cpu: self.foreign_cpu,
            clock_rate: dice.between(self.clock_rate.0, self.clock_rate.1),
            clock_ahead: amount::seconds(ahead).unwrap_or(self.clock_ahead.0),
            sync: self.sync,
            up: self.up,
            ..Machine::new(name, nth(&self.platforms), self.capacity)
        }
    }
}

/// Apportions `total` by `weights` with the largest remainder method.
fn deal(total: u32, weights: &[u64]) -> Vec<u32> {
    let sum: u128 = weights.iter().copied().map(u128::from).sum();
    if sum == 0 {
        return vec![0; weights.len()];
    }
    let part = |weight: &u64| u128::from(total) * u128::from(*weight);
    let mut counts: Vec<u32> = weights
        .iter()
        .map(|weight| u32::try_from(part(weight) / sum).unwrap_or(u32::MAX))
        .collect();
    let mut order: Vec<usize> = (0..weights.len()).collect();
    order.order_by_key(|i| (std::cmp::Reverse(part(&weights[*i]) % sum), *i));
    let left = total.saturating_sub(counts.iter().sum());
    for i in order.into_iter().take(left as usize) {
        counts[i] += 1;
    }
    counts
}
