//! The learning row. Nodes start without estimates for up to 40 classes that differ in platform affinity and
//! interference, and place tasks by their own measurements. The baseline is a central greedy scheduler that knows the
//! ground truth.

use std::path::Path;

use super::fleets::LOW_RANK;
use super::measure::{ASKED, CURVE, CURVE_HEADS, LAST_THIRD, NEVER_ENDED, RESTARTED, SLOW};
use super::queues::column;
use super::row::{Aim, Bound, Column, Row, Setting, cell};

const STARLING: &str = "starling";
const BLIND: &str = "starling:-classes";
const EXACT: &str = "exact estimates";
/// A task's work in seconds.
const SERVICE: f64 = 60.0;
/// Offered load, ignoring contention. With contention, plain two choices reserves about three quarters of the
/// slots. The table shows the figure for each policy.
const LOAD: f64 = 0.58;
/// Start and duration of the partition, in seconds.
const PARTITION: (u32, u32) = (120, 180);

/// Gossip budget of the "more gossip" setting, in bytes per second: twice the default.
const LARGE_BUDGET: u32 = 8_192;

/// Number of machines in the settings with measured pairs.
const MEASURED_NODES: u32 = 100;
/// Slots per machine and offered load in the setting with more than two tasks per machine.
const CROWDED: (u32, f64) = (4, 0.35);

const LEARNED: &str = "kind = \"learned\"";
const MEAN: &str = "performance_mean";
const MESSAGES: &str = "placement_per_task";
const ALL: [&str; 4] = [STARLING, "oracle", "p2c", BLIND];

/// One setting of the row.
#[derive(Clone, Copy)]
struct Variant<'a> {
    name: &'a str,
    truth: &'a str,
    /// The directory of the files that `truth` names.
    base: &'a Path,
    nodes: u32,
    slots: u32,
    load: f64,
    /// The measured period, in seconds.
    length: f64,
    beliefs: &'a str,
    /// Whether tasks report their progress. Otherwise they are measured only when they finish.
    progress: bool,
    /// Extra `[sim]` keys, or a fault.
    more: &'a str,
    players: &'a [&'static str],
}

impl Variant<'_> {
    fn setting(&self) -> Result<Setting, String> {
        let Self {
            truth,
            nodes,
            slots,
            load,
            length,
            beliefs,
            progress,
            more,
            ..
        } = self;
        let text = format!(
            r#"name = "learning"
[cluster]
nodes = {nodes}
[[cluster.machines]]
share = 1
cpu = {slots}
memory = "16GiB"
[truth]
{truth}
noise = 0.05
[beliefs]
{beliefs}
[network]
latency = "0.5ms"
gossip_period = "1s"
[workload]
load = {load}
exact = true
duration = "{SERVICE}s"
need = {{ cpu = 1 }}
class = "uniform"
progress = {progress}
warmup = "{SERVICE}s"
length = "{length}s"
cooldown = "{SERVICE}s"
[sim]
drain = "10m"
{more}
"#
        );
        Ok(Setting::new(self.name, text, self.base, self.players)?.service(SERVICE))
    }

    /// A target for a measure, relative to the central scheduler.
    fn at_least(&self, measure: &'static str, least: f64) -> Aim {
        let of = |policy| cell(self.name, policy, measure);
        Aim::ratio(of(STARLING), of("oracle"), Bound::AtLeast(least))
    }

    /// Targets for a setting that also runs two choices.
    fn aims_against_rivals(&self) -> [Aim; 3] {
        let of = |policy, measure| cell(self.name, policy, measure);
        [
            self.at_least(MEAN, 0.97),
            Aim::ratio(of(STARLING, SLOW), of("p2c", SLOW), Bound::AtMost(0.8)),
            Aim::alone(of(STARLING, "live_per_task"), Bound::AtMost(2.5)),
        ]
    }
}

/// The settings with measured pairs. The pair model was tuned on Gavel's campaign A.
fn measured<'a>(cold: Variant<'a>, data: &'a Path) -> [Variant<'a>; 5] {
    let gavel = Variant {
        name: "Gavel A, progress",
        truth: "gavel = \"dev/gavel_pairs.csv\"",
        base: data,
        nodes: MEASURED_NODES,
        progress: true,
        players: &ALL[..2],
        ..cold
    };
    [
        Variant {
            name: "cold, Gavel's pairs",
            progress: false,
            players: &ALL,
            ..gavel
        },
        gavel,
        Variant {
            name: "Gavel A, four slots, progress",
            slots: CROWDED.0,
            load: CROWDED.1,
            ..gavel
        },
        Variant {
            name: "Gavel B, progress",
            truth: "gavel = \"dev/gavel_pairs.csv\"\ncampaign = \"B\"",
            ..gavel
        },
        Variant {
            name: "Lucid, progress",
            truth: "lucid = \"dev/lucid_pairs.csv\"",
            players: &ALL[..3],
            ..gavel
        },
    ]
}

/// Targets for placement quality relative to the oracle, and for its cost.
fn aims_at_any_size() -> Vec<Aim> {
    let exact = |measure| cell(EXACT, STARLING, measure);
    let cold = |policy, measure| cell("cold", policy, measure);
    vec![
        Aim::ratio(exact(MEAN), cold("oracle", MEAN), Bound::AtLeast(0.96)),
        Aim::alone(exact(ASKED), Bound::AtMost(4.0)),
        Aim::ratio(
            cold(STARLING, LAST_THIRD),
            cold("oracle", LAST_THIRD),
            Bound::AtLeast(0.93),
        ),
        Aim::ratio(cold(STARLING, SLOW), cold("p2c", SLOW), Bound::AtMost(0.7)),
    ]
}

/// Builds the row. If `size` is given, it includes only the settings used to compare cluster sizes.
pub(super) fn learning(quick: bool, size: Option<u32>, data: Option<&Path>) -> Result<Row, String> {
    let nodes = size.unwrap_or(if quick { 100 } else { 500 });
    // Keep the number of tasks per class the same in small and large fleets.
    let classes = (nodes / 10).clamp(10, 40);
    let truth = LOW_RANK.replace("classes = 40", &format!("classes = {classes}"));
    let cut = format!(
        "[[fault]]\nat = \"{}s\"\nkind = \"cut\"\nshare = 0.5\nfor = \"{}s\"\n",
        PARTITION.0, PARTITION.1
    );
    let budget = format!("byte_budget = {LARGE_BUDGET}");
    let cold = Variant {
        name: "cold",
        truth: &truth,
        base: Path::new(""),
        nodes,
        slots: 2,
        load: LOAD,
        length: if quick { 420.0 } else { 600.0 },
        beliefs: LEARNED,
        progress: false,
        more: "",
        players: if size.is_some() { &ALL[..3] } else { &ALL },
    };
    let single = Variant {
        players: &ALL[..1],
        ..cold
    };
    let reporting = Variant {
        name: "generated, progress",
        progress: true,
        players: &ALL[..2],
        ..cold
    };
    let mut variants = vec![
        cold,
        reporting,
        Variant {
            name: EXACT,
            beliefs: "kind = \"given\"\nerror = 0",
            ..single
        },
    ];
    let (mut aims, mut skipped) = (aims_at_any_size(), Vec::new());
    aims.push(reporting.at_least(MEAN, 0.92));
    let messages =
        |setting, most| Aim::alone(cell(setting, STARLING, MESSAGES), Bound::AtMost(most));
    aims.push(messages(EXACT, 30.0));
    if size.is_none() {
        variants.push(Variant {
            name: "cold, more gossip",
            more: &budget,
            ..single
        });
        variants.push(Variant {
            name: "cold, partitioned",
            more: &cut,
            ..single
        });
        let partitioned = cell("cold, partitioned", STARLING, CURVE[9]);
        let whole = cell("cold", STARLING, CURVE[9]);
        aims.push(Aim::ratio(partitioned, whole, Bound::AtLeast(0.95)));
        aims.push(messages("cold, partitioned", 100.0));
        aims.extend(cold.aims_against_rivals());
        if let Some(data) = data {
            let pairs = measured(cold, data);
            aims.extend(pairs[0].aims_against_rivals());
            aims.extend(
                pairs
                    .iter()
                    .map(|variant| variant.at_least(LAST_THIRD, 0.9)),
            );
            variants.extend(pairs);
        } else {
            skipped.push("Gavel's and Lucid's pairs: no measured data (--data)".to_owned());
        }
    }
    let finishes = |variant: &Variant<'_>| {
        Aim::alone(
            cell(variant.name, STARLING, NEVER_ENDED),
            Bound::AtMost(0.0),
        )
    };
    aims.extend(variants.iter().map(finishes));
    Ok(Row {
        name: "learning",
        about: about(nodes, classes, size.is_none()),
        columns: columns(),
        settings: variants
            .iter()
            .map(Variant::setting)
            .collect::<Result<_, _>>()?,
        aims,
        skipped,
    })
}

fn columns() -> Vec<Column> {
    let mut columns = vec![
        column(MEAN, "performance"),
        column(LAST_THIRD, "last third"),
        column(SLOW, "under 0.8"),
        column(RESTARTED, "restarted"),
        column("waiting_mean", "waiting s"),
        column("reserved", "slots used"),
        column("live_per_task", "probes/task"),
        column(ASKED, "with claims"),
        column(MESSAGES, "messages/task"),
        column("view_age_mean", "view age s"),
    ];
    let curve = CURVE.iter().zip(CURVE_HEADS);
    columns.extend(curve.map(|(measure, head)| Column { measure, head }));
    columns
}

fn about(nodes: u32, classes: u32, has_all_settings: bool) -> String {
    let mut about = format!(
        "{nodes} machines of two slots and six platforms, {classes} classes, tasks of {SERVICE} s of \
         work, load {LOAD} ignoring contention; no initial estimates; performance per tenth \
         of the tasks in submission order; progress: tasks report their work every second, \
         and are otherwise measured when they finish"
    );
    if has_all_settings {
        let (from, to) = (PARTITION.0, PARTITION.0 + PARTITION.1);
        about += &format!(
            "; more gossip: {LARGE_BUDGET} B/s instead of 4,096; partitioned: into halves from {from} s to {to} s; \
             Gavel and Lucid: measured pairs on {MEASURED_NODES} machines; four slots: load {}",
            CROWDED.1
        );
    }
    about
}
