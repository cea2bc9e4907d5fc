//! API views of workload classes and their interference.

use std::time::Duration;

use starling_api::{CellView, ClassView, InterferenceView, NeighbourView, ObserverView, PairView};
use starling_engine::Engine;
use starling_placement::learn::{Colocation, EIGHTY, Pair, PairCell, PlatformId, Profile};
use starling_placement::{ClassId, Column, PRIOR, RESOURCES};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::observation::{column_name, column_of};

use super::views::node_ref;

/// Maximum number of neighbours listed for a class.
const MAX_NEIGHBOURS: usize = 3;
/// Maximum number of classes in the interference table. Those with the most measurements are chosen.
const MAX_PAIRED: usize = 48;
/// The range of a pair with fewer samples than the first number reaches at least this multiple of its estimate.
const MIN_SAMPLES: u32 = 3;
const UNMEASURED_RANGE: f64 = 1.5;
/// The standard deviation of a logarithm that was measured once.
const PRIOR_DEVIATION: f64 = 0.25;

/// The classes, sorted by name.
pub fn classes(engine: &Engine) -> Vec<ClassView> {
    let names = engine.gossip().observations().classes();
    let ids: SortedMap<ClassId, &str> = names.map(|name| (ClassId::of(name), name)).collect();
    let names = engine.gossip().observations().classes();
    let classes = names.map(|name| class(engine, name, &ids));
    // A class without cells is only the tombstone of a forgotten class.
    classes.filter(|class| !class.cells.is_empty()).collect()
}

fn class(engine: &Engine, name: &str, names: &SortedMap<ClassId, &str>) -> ClassView {
    let table = engine.gossip().observations();
    let columns = table
        .columns(name)
        .filter(|column| *column != starling_wire::pairs::PAIRS);
    let cells = columns.filter_map(|column| cell(engine, name, column));
    let mut cells: Vec<CellView> = cells.collect();
    // Run times come first.
    cells.order_by_key(|cell| !matches!(column_of(&cell.column), Some(Column::Platform(_))));
    let seen = cells.iter().flat_map(|cell| &cell.observers);
    let observers: SortedSet<&str> = seen.map(|seen| seen.node.id.as_str()).collect();
    let neighbours = engine.learned().neighbours(ClassId::of(name)).into_iter();
    let neighbours = neighbours.filter_map(|(class, share)| {
        let class = (*names.get(&class)?).to_owned();
        Some(NeighbourView { class, share })
    });
    ClassView {
        name: name.to_owned(),
        neighbours: neighbours.take(MAX_NEIGHBOURS).collect(),
        observers: u32::try_from(observers.len()).unwrap_or(u32::MAX),
        cells,
    }
}

fn cell(engine: &Engine, class: &str, column: &str) -> Option<CellView> {
    let (gossip, now) = (engine.gossip(), engine.gossip().date());
    let summary = gossip.observations().summary(class, column, now)?;

    // All other columns are logarithms.
    let is_plain = column == "size:serial"
        || matches!(
            column_of(column),
            Some(Column::Exerts { .. } | Column::Threads)
        );
    // The variance of few values is too low, and that of one value is 0.
    let prior = f64::from(!is_plain) * (PRIOR_DEVIATION / summary.count.max(1.0)).powi(2);
    let spread = EIGHTY * (summary.variance + prior).sqrt();
    let to_linear = |value: f64| {
        if is_plain {
            value.max(0.0)
        } else {
            value.exp()
        }
    };
    let observers = gossip.observations().said(class, column).into_iter();
    let observers = observers.map(|report| ObserverView {
        node: node_ref(engine, &report.node),
        value: to_linear(report.mean),
        count: report.count,
        age_ms: millis(now.since(report.at)),
    });
    Some(CellView {
        column: column.to_owned(),
        value: to_linear(summary.mean),
        low: to_linear(summary.mean - spread),
        high: to_linear(summary.mean + spread),
        count: summary.count,
        confidence: summary.count / (summary.count + PRIOR),
        age_ms: millis(summary.age),
        set_aside: gossip.set_aside(class, column),
        observers: observers.collect(),
    })
}

/// A class in the interference table.
struct Paired<'a> {
    name: &'a str,
    id: ClassId,
    profile: Profile,
    cells: &'a [PairCell],
    /// Number of measurements next to known neighbours.
    samples: f64,
    /// The platforms on which it was measured.
    platforms: Vec<&'a str>,
}

impl<'a> Paired<'a> {
    fn new(engine: &'a Engine, name: &'a str) -> Self {
        let (learned, id) = (engine.learned(), ClassId::of(name));
        let cells = learned.pair_cells(id);
        let shared = cells.iter().filter(|cell| cell.pair.neighbour.is_some());
        let columns = engine.gossip().observations().columns(name);
        let platforms = columns.filter_map(|column| match column_of(column)? {
            Column::Platform(platform) => Some(platform),
            _ => None,
        });
        Self {
            name,
            id,
            profile: learned.profile(id),
            cells,
            samples: shared.fold(0.0, |sum, cell| sum + cell.count + cell.failures),
            platforms: platforms.collect(),
        }
    }

    /// Its measurements next to another class.
    fn beside(&self, other: &Self, platform: &str) -> PairCell {
        let pair = Pair::new(PlatformId::of(platform), Some(other.id));
        self.cells
            .iter()
            .find(|cell| cell.pair == pair)
            .copied()
            .unwrap_or_default()
    }

    fn measurements(&self) -> f64 {
        self.profile.suffered + self.profile.exerted + self.samples
    }
}

/// The estimated slowdown of each pair of classes on a machine with this node's CPU count, worst first.
pub fn interference(engine: &Engine) -> Vec<PairView> {
    let ids = engine.learned().disturbing();
    let ids: SortedSet<ClassId> = ids.chain(engine.learned().all_victims()).collect();
    let is_noisy = |class| engine.learned().victims(class).next().is_some();
    let names = engine.gossip().observations().classes();
    let classes = names.map(|name| Paired::new(engine, name));
    let mut classes: Vec<_> = classes
        .filter(|class| class.samples > 0.0 || ids.contains(&class.id) || is_noisy(class.id))
        .collect();
    classes.order_by(|a, b| b.measurements().total_cmp(&a.measurements()));
    classes.truncate(MAX_PAIRED);
    let pairs = classes
        .iter()
        .flat_map(|class| classes.iter().map(move |other| pair(engine, class, other)));
    let mut pairs: Vec<PairView> = pairs.collect();
    let failing = |pair: &PairView| {
        if pair.failures > 0 {
            pair.failure_risk
        } else {
            0.0
        }
    };
    pairs.order_by(|a, b| {
        failing(b)
            .total_cmp(&failing(a))
            .then(b.estimate.slowdown.total_cmp(&a.estimate.slowdown))
    });
    pairs
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn pair(engine: &Engine, class: &Paired<'_>, other: &Paired<'_>) -> PairView {
    let own = &*engine.gossip().my_fixed().platform;
    let failures = |platform: &str| {
        let theirs = (class.id != other.id).then(|| other.beside(class, platform).failures);
        class.beside(other, platform).failures + theirs.unwrap_or(0.0)
    };
    let mut platforms = [own].into_iter().chain(class.platforms.iter().copied());
    let platform = platforms
        .find(|platform| class.beside(other, platform).count + failures(platform) > 0.0)
        .unwrap_or(own);
    let mut view = PairView::from(estimate(engine, class, other, platform));
    view.platform = Some(platform.to_owned());
    view.samples = class.beside(other, platform).count.ceil() as u32;
    let mut stalls = engine.learned().victims(other.id);
    if let Some((_, slowdown)) = stalls.find(|(victim, _)| *victim == class.id) {
        // A guard has measured this pair directly.
        let factor = (slowdown / view.estimate.slowdown).max(1.0);
        view.estimate.slowdown *= factor;
        view.estimate.high *= factor;
        view.samples += 1;
    }
    if view.samples < MIN_SAMPLES {
        // The sensors miss some resources, such as a slow disk, so they cannot show that a pair is harmless.
        let least = UNMEASURED_RANGE * view.estimate.slowdown;
        view.estimate.high = view.estimate.high.max(least);
    }
    view.failures = failures(platform).ceil() as u32;
    view.failure_risk = engine.learned().failure_risk(class.id, other.id, platform);
    view
}

fn estimate(
    engine: &Engine,
    class: &Paired<'_>,
    other: &Paired<'_>,
    platform: &str,
) -> InterferenceView {
    let (gossip, mine, theirs) = (engine.gossip(), &class.profile, &other.profile);
    let cpus = f64::from(gossip.my_fixed().capacity.cpu) / 1e3;
    let machine = Colocation::new(engine.learned(), cpus, [(other.id, 1.0)]);
    let by_resources = machine.newcomer(class.id).mean;
    let estimate = machine.on(platform).newcomer(class.id);
    let variance = engine
        .learned()
        .pair_variance(class.id, other.id, platform)
        .unwrap_or(0.0);
    let (excess, spread) = (
        theirs.excess(),
        EIGHTY * variance.max(estimate.variance).sqrt(),
    );
    let impact = |at: &usize| mine.suffers[*at].mean * excess[*at];
    let most = if estimate.mean > 2.0 * by_resources {
        // The sensors explain less than half of the slowdown.
        None
    } else if by_resources > 2.0 * mine.slowdown(&excess).mean {
        Some(0)
    } else {
        (0..RESOURCES.len()).max_by(|a, b| impact(a).total_cmp(&impact(b)))
    };
    // A span may be counted both by resource and by neighbour.
    let suffered = mine.suffered.max(class.samples) + mine.counted;
    let exerted = theirs.exerted.max(other.samples) + theirs.counted;
    let measured = Column::pressed(&excess).and_then(|column| {
        gossip
            .observations()
            .summary(class.name, &column_name(column), gossip.date())
    });
    InterferenceView {
        class: class.name.to_owned(),
        beside: other.name.to_owned(),
        slowdown: estimate.mean.exp(),
        low: (estimate.mean - spread).exp().max(1.0),
        high: (estimate.mean + spread).exp(),
        by: most.map_or("", |at| RESOURCES[at]).to_owned(),
        measured: measured.map(|summary| summary.mean.exp()),
        suffered,
        exerted,
        confidence: (suffered / (suffered + PRIOR)).min(exerted / (exerted + PRIOR)),
    }
}

fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}
