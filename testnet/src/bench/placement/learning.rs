//! The row of learning: nodes begin knowing nothing of forty classes that differ in where they run
//! well and in whom they disturb, and place by what they measure, beside a central greedy that knows
//! the truth.

use std::path::Path;

use super::fleets::LOW_RANK;
use super::measure::{ASKED, CURVE, CURVE_HEADS, LAST_THIRD, NEVER_ENDED, SLOW};
use super::queues::column;
use super::row::{Aim, Bound, Column, Row, Setting, cell};

const STARLING: &str = "starling";
const BLIND: &str = "starling:-classes";
const TOLD: &str = "knowing the truth";
/// A task's work in seconds.
const SERVICE: f64 = 60.0;
/// Offered work to the cores, by speeds alone: contention makes plain two choices reserve about three
/// quarters of the slots with it. The table shows what each policy does.
const LOAD: f64 = 0.58;
/// When halves of the cluster are parted, and for how long, in seconds.
const CUT: (u32, u32) = (120, 180);

/// What a node may spend on gossip in one of the settings, in bytes per second; by default it is half.
const MORE: u32 = 8_192;

/// Machines of two slots; learning or told the truth. `more` are keys of `[sim]`, or a fault.
fn text(truth: &str, nodes: u32, load: f64, length: f64, beliefs: &str, more: &str) -> String {
    format!(
        r#"name = "learning"
[cluster]
nodes = {nodes}
[[cluster.machines]]
share = 1
cpu = 2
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
warmup = "{SERVICE}s"
length = "{length}s"
cooldown = "{SERVICE}s"
[sim]
drain = "10m"
{more}
"#
    )
}

/// How near to the central greedy placement is to come, and at what cost.
fn aims_at_any_size() -> Vec<Aim> {
    let told = |measure| cell(TOLD, STARLING, measure);
    let cold = |policy, measure| cell("cold", policy, measure);
    let mean = "performance_mean";
    vec![
        Aim::over(told(mean), cold("oracle", mean), Bound::AtLeast(0.96)),
        Aim::alone(told(ASKED), Bound::AtMost(4.0)),
        Aim::over(
            cold(STARLING, LAST_THIRD),
            cold("oracle", LAST_THIRD),
            Bound::AtLeast(0.93),
        ),
        Aim::over(cold(STARLING, SLOW), cold("p2c", SLOW), Bound::AtMost(0.7)),
    ]
}

/// The row. With a given `size` it has only the settings that sizes are compared by.
pub(super) fn learning(quick: bool, size: Option<u32>, data: Option<&Path>) -> Result<Row, String> {
    let nodes = size.unwrap_or(if quick { 100 } else { 500 });
    let length = if quick { 420.0 } else { 600.0 };
    // As many tasks of each class in a small fleet as in a large one.
    let classes = (nodes / 10).clamp(10, 40);
    let truth = LOW_RANK.replace("classes = 40", &format!("classes = {classes}"));
    let low_rank = truth.as_str();
    let cold = "kind = \"learned\"";
    let told = "kind = \"given\"\nerror = 0";
    let cut = format!(
        "[[fault]]\nat = \"{}s\"\nkind = \"cut\"\nshare = 0.5\nfor = \"{}s\"\n",
        CUT.0, CUT.1
    );
    let here = Path::new("");
    let budget = format!("byte_budget = {MORE}");
    let mut all = vec![STARLING, BLIND, "p2c", "oracle"];
    all.retain(|policy| size.is_none() || *policy != BLIND);
    let mut wanted = vec![
        ("cold", low_rank, here, cold, "", &all[..]),
        (TOLD, low_rank, here, told, "", &all[..1]),
        (
            "cold, more gossip",
            low_rank,
            here,
            cold,
            budget.as_str(),
            &all[..1],
        ),
        (
            "cold, parted",
            low_rank,
            here,
            cold,
            cut.as_str(),
            &all[..1],
        ),
    ];
    let mut skipped = Vec::new();
    match data {
        _ if size.is_some() => wanted.truncate(2),
        Some(data) => {
            let pairs = "gavel = \"dev/gavel_pairs.csv\"";
            wanted.push(("cold, Gavel's pairs", pairs, data, cold, "", &all[..]));
        }
        None => skipped.push("Gavel's pairs: no measured data (--data)".to_owned()),
    }
    let (mut settings, mut aims) = (Vec::new(), aims_at_any_size());
    if size.is_none() {
        let parted = cell("cold, parted", STARLING, CURVE[9]);
        let whole = cell("cold", STARLING, CURVE[9]);
        aims.push(Aim::over(parted, whole, Bound::AtLeast(0.95)));
    }
    for (name, truth, base, beliefs, more, players) in wanted {
        let text = text(truth, nodes, LOAD, length, beliefs, more);
        settings.push(Setting::new(name, text, base, players)?.service(SERVICE));
        let of = |policy, measure| cell(name, policy, measure);
        aims.push(Aim::alone(of(STARLING, NEVER_ENDED), Bound::AtMost(0.0)));
        if players.len() > 1 && size.is_none() {
            let ours = of(STARLING, "performance_mean");
            let oracle = of("oracle", "performance_mean");
            aims.push(Aim::over(ours, oracle, Bound::AtLeast(0.97)));
            let (ours, theirs) = (of(STARLING, SLOW), of("p2c", SLOW));
            aims.push(Aim::over(ours, theirs, Bound::AtMost(0.8)));
            let asked = of(STARLING, "live_per_task");
            aims.push(Aim::alone(asked, Bound::AtMost(2.5)));
        }
    }
    let mut columns = vec![
        column("performance_mean", "performance"),
        column(LAST_THIRD, "last third"),
        column(SLOW, "under 0.8"),
        column("waiting_mean", "waiting s"),
        column("reserved", "slots used"),
        column("live_per_task", "live/task"),
        column(ASKED, "with claims"),
        column("placement_per_task", "messages/task"),
        column("view_age_mean", "view age s"),
    ];
    columns.extend(
        CURVE
            .iter()
            .zip(CURVE_HEADS)
            .map(|(measure, head)| Column { measure, head }),
    );
    let mut about = format!(
        "{nodes} machines of two slots and six platforms, {classes} classes, tasks of {SERVICE} s of \
         work, load {LOAD} by speeds alone; nothing is known at the start; performance by tenths \
         of the tasks in the order of their submission"
    );
    if size.is_none() {
        let (from, to) = (CUT.0, CUT.0 + CUT.1);
        about += &format!(
            "; more gossip: {MORE} B/s instead of 4,096; parted: halves from {from} s to {to} s"
        );
    }
    Ok(Row {
        name: "learning",
        about,
        columns,
        settings,
        aims,
        skipped,
    })
}
