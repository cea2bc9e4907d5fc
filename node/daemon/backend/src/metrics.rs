//! This node's metrics in the Prometheus text format. By its conventions, names that end in `_total` are counters,
//! which never decrease while the process runs.

mod backups;
mod ingress;
mod jobs;
mod services;
mod sharing;
mod shipping;
mod targets;
mod volumes;
mod work;

use std::fmt::{Display, Write as _};
use std::time::Duration;

use starling_api::ResidentView;
use starling_driver::pressure::SharedPressure;
use starling_engine::{Engine, JobState, invariant};
use starling_gossip::MemberState;
use starling_ingress::Ingress;
use starling_local::latency::Latency;
use starling_net::{ClassStats, NetStats};
use starling_views::dates::Dates;

pub(crate) use backups::backups;
pub(crate) use services::service_connections;
pub(crate) use shipping::shipping;

/// Renders the metrics. `residents` are the tasks on this node.
pub(crate) fn text(
    engine: &Engine,
    net: &NetStats,
    pressure: &SharedPressure,
    latency: &Latency,
    residents: &[ResidentView],
    ingress_state: &(Ingress, starling_services::Totals),
    dates: Dates,
) -> String {
    let mut page = Page::default();
    work::machine(&mut page, engine);
    work::tasks(&mut page, residents);
    jobs::jobs(&mut page, engine, dates);
    work::placements(&mut page, latency);
    cluster(&mut page, engine);
    volumes::volumes(&mut page, engine);
    sharing::sharing(&mut page, engine);
    targets::targets(&mut page, engine);
    gossip(&mut page, engine);
    observations(&mut page, engine);
    network(&mut page, net);
    canary(&mut page, pressure);
    ingress::ingress(&mut page, ingress_state);
    page.0
}

fn canary(page: &mut Page, pressure: &SharedPressure) {
    let (cost, bursts) = pressure.cost();
    page.one(
        "canary_bursts_total",
        "counter",
        "Probe bursts run by the canary.",
        bursts,
    );
    page.one(
        "canary_cpu_seconds_total",
        "counter",
        "CPU time used by the canary.",
        format!("{:.6}", cost.as_secs_f64()),
    );
    let last = pressure.last();
    page.head(
        "canary_slowdown",
        &["work"],
        "gauge",
        "Run time of each canary workload relative to the idle machine.",
    );
    let pieces = last.iter().flat_map(|it| {
        [
            ("arithmetic", it.arithmetic),
            ("loads", it.loads),
            ("stream", it.stream),
        ]
    });
    for (piece, times) in pieces {
        page.line("canary_slowdown", &[("work", piece)], format!("{times:.3}"));
    }
    page.optional(
        "canary_waiting_ratio",
        "gauge",
        "Fraction of time that the canary waited for a CPU.",
        last.map(|it| format!("{:.3}", it.waiting)),
    );
}

fn cluster(page: &mut Page, engine: &Engine) {
    let members = |state| {
        engine
            .gossip()
            .members()
            .filter(|m| m.state == state)
            .count()
    };
    page.head(
        "view_members",
        &["state"],
        "gauge",
        "Nodes in this node's view, including itself, by state.",
    );
    for (name, state) in [
        ("alive", MemberState::Alive),
        ("suspect", MemberState::Suspect),
        ("dead", MemberState::Dead),
        ("left", MemberState::Left),
    ] {
        page.line("view_members", &[("state", name)], members(state));
    }
    let active =
        |job: &&starling_engine::Job| matches!(job.state, JobState::Active | JobState::Stopping);
    page.head(
        "jobs_owned",
        &["over"],
        "gauge",
        "Jobs owned by this node, by whether all their tasks have finished.",
    );
    let open = engine.jobs().filter(active).count();
    page.line("jobs_owned", &[("over", "false")], open);
    page.line(
        "jobs_owned",
        &[("over", "true")],
        engine.jobs().count() - open,
    );
    page.one(
        "tasks_held",
        "gauge",
        "Allocations on this node.",
        engine.held().count(),
    );
    let counters = engine.counters();
    page.one(
        "tasks_duplicated_total",
        "counter",
        "Duplicate task instances of this node's jobs that were stopped because another instance continued.",
        counters.duplicates,
    );
    page.one(
        "tasks_duplicated_milliseconds_total",
        "counter",
        "Former name of tasks_duplicated_seconds_total, in milliseconds.",
        counters.duplicate_ms,
    );
    page.one(
        "tasks_duplicated_seconds_total",
        "counter",
        "Total time during which two instances of a task ran.",
        Duration::from_millis(counters.duplicate_ms).as_secs_f64(),
    );
    page.one(
        "results_dropped_total",
        "counter",
        "Finished jobs that were evicted early to free space for new jobs.",
        counters.results_dropped,
    );
    page.one(
        "frames_undecodable_total",
        "counter",
        "Frames from members that could not be decoded.",
        engine.undecodable(),
    );
    page.one(
        "invariant_violations_total",
        "counter",
        "Invariant violations in the engine. Each is a bug and is described in the log.",
        invariant::violations(),
    );
}

fn observations(page: &mut Page, engine: &Engine) {
    let (table, counters) = (engine.gossip().observations(), engine.gossip().counters());
    page.one(
        "observations",
        "gauge",
        "Observations of classes stored on this node, from all nodes.",
        table.len(),
    );
    page.one(
        "observations_unsaved",
        "gauge",
        "Observations added or removed since the last save.",
        table.unsaved(),
    );
    page.head(
        "observations_total", &["what"],
        "counter",
        "Observations published by this node, accepted from peers, or refused as implausible or forged; local \
         measurements that were outliers for their class, and classes that were relearned because of them.",
    );
    for (what, count) in [
        ("told", counters.observations_told),
        ("taken", counters.observations_taken),
        ("refused", counters.observations_refused),
        ("astray", counters.observations_astray),
        ("anew", counters.observations_anew),
    ] {
        page.line("observations_total", &[("what", what)], count);
    }
    let predictions = engine.predictions();
    page.head(
        "predictions_total", &["came"],
        "counter",
        "Finished tasks of this node's jobs with a predicted run time, by whether it was within the 80% prediction interval.",
    );
    let beyond = predictions.count - predictions.within;
    for (came, count) in [("within", predictions.within), ("beyond", beyond)] {
        page.line("predictions_total", &[("came", came)], count);
    }
    page.one(
        "prediction_error",
        "gauge",
        "Running mean of the absolute logarithm of actual over predicted run times; 0.1 is about 10%.",
        predictions.error,
    );
}

fn gossip(page: &mut Page, engine: &Engine) {
    let counters = engine.gossip().counters();
    page.head(
        "gossip_bytes_total",
        &["direction"],
        "counter",
        "Bytes of gossip messages, by direction.",
    );
    page.line(
        "gossip_bytes_total",
        &[("direction", "sent")],
        counters.bytes_sent,
    );
    page.line(
        "gossip_bytes_total",
        &[("direction", "received")],
        counters.bytes_received,
    );
    page.head(
        "gossip_messages_total",
        &["direction"],
        "counter",
        "Gossip messages, by direction.",
    );
    page.line(
        "gossip_messages_total",
        &[("direction", "sent")],
        counters.messages_sent,
    );
    page.line(
        "gossip_messages_total",
        &[("direction", "received")],
        counters.messages_received,
    );
    for (name, help, value) in [
        ("exchanges", "Record exchanges started.", counters.exchanges),
        (
            "records_taken",
            "Received records that were newer than the stored ones.",
            counters.records_taken,
        ),
        (
            "records_refused",
            "Records refused because of an invalid encoding or signature.",
            counters.quarantined,
        ),
        (
            "budget_drops",
            "Exchanges deferred because the gossip budget was exhausted.",
            counters.budget_drops,
        ),
        (
            "suspicions",
            "Suspicions raised by this node.",
            counters.suspicions,
        ),
        (
            "refutations",
            "Suspicions of this node that were refuted.",
            counters.refutations,
        ),
        ("deaths", "Members marked dead.", counters.deaths),
        (
            "returns",
            "Members that returned after being marked dead.",
            counters.returns,
        ),
        (
            "false_deaths",
            "Times this node was wrongly marked dead.",
            counters.false_deaths,
        ),
        ("stalls", "Times this process stalled.", counters.stalls),
        (
            "evictions",
            "Members dropped because the view was full.",
            counters.evictions,
        ),
    ] {
        page.one(&format!("gossip_{name}_total"), "counter", help, value);
    }
}

fn network(page: &mut Page, net: &NetStats) {
    type Field = fn(&ClassStats) -> u64;
    let per_class: [(&str, &str, &str, Field); 5] = [
        (
            "frames_total",
            "sent",
            "Frames, by class and direction.",
            |c| c.frames_sent,
        ),
        ("frames_total", "received", "", |c| c.frames_received),
        (
            "frame_bytes_total",
            "sent",
            "Bytes of frames with their headers.",
            |c| c.bytes_sent,
        ),
        ("frame_bytes_total", "received", "", |c| c.bytes_received),
        (
            "frames_dropped_total",
            "sent",
            "Frames dropped before sending.",
            |c| c.frames_dropped,
        ),
    ];
    for (name, direction, help, field) in per_class {
        let name = format!("net_{name}");
        if !help.is_empty() {
            page.head(&name, &["class", "direction"], "counter", help);
        }
        for (class, stats) in [("urgent", &net.urgent), ("gossip", &net.gossip)] {
            page.line(
                &name,
                &[("class", class), ("direction", direction)],
                field(stats),
            );
        }
    }
    page.head(
        "net_call_bytes_total",
        &["direction"],
        "counter",
        "Bytes of calls between nodes, by direction.",
    );
    page.line(
        "net_call_bytes_total",
        &[("direction", "sent")],
        net.call_bytes_sent,
    );
    page.line(
        "net_call_bytes_total",
        &[("direction", "received")],
        net.call_bytes_received,
    );
    for (name, help, value) in [
        ("calls_made", "Calls made to peers.", net.calls_made),
        ("calls_taken", "Calls from peers.", net.calls_taken),
        (
            "calls_refused",
            "Calls from peers that were refused.",
            net.calls_refused,
        ),
        ("dials", "Dials started.", net.dials),
        ("dials_failed", "Dials that failed.", net.dials_failed),
        (
            "peers_refused",
            "Peers that this node refused or that refused this node.",
            net.peers_refused,
        ),
        (
            "commands_dropped",
            "Dials and disconnects dropped because of overload.",
            net.commands_dropped,
        ),
        (
            "events_dropped",
            "Refusal and discovery events that were dropped.",
            net.events_dropped,
        ),
    ] {
        page.one(&format!("net_{name}_total"), "counter", help, value);
    }
    page.one(
        "net_links",
        "gauge",
        "Peers whose link is up.",
        net.links_up,
    );
    page.one(
        "net_connections",
        "gauge",
        "Open connections, including those not yet admitted.",
        net.connections,
    );
}

/// The metrics text being built. Writing to a string cannot fail.
#[derive(Default)]
struct Page(String);

impl Page {
    fn one(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.optional(name, kind, help, Some(value));
    }

    /// Every node describes every metric, so that the manual's reference can be generated from any node.
    fn optional(&mut self, name: &str, kind: &str, help: &str, value: Option<impl Display>) {
        self.head(name, &[], kind, help);
        if let Some(value) = value {
            self.line(name, &[], value);
        }
    }

    fn head(&mut self, name: &str, labels: &[&str], kind: &str, help: &str) {
        let labels = match labels {
            [] => String::new(),
            labels => format!(" Labels: {}.", labels.join(", ")),
        };
        let _ = writeln!(
            self.0,
            "# HELP starling_{name} {help}{labels}\n# TYPE starling_{name} {kind}"
        );
    }

    fn line(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let _ = write!(self.0, "starling_{name}");
        for (at, (label, word)) in labels.iter().enumerate() {
            // Label values may contain user input.
            let word = word.replace('\\', "\\\\").replace('"', "\\\"");
            let word = word.replace('\n', "\\n");
            let begin = if at == 0 { "{" } else { "," };
            let _ = write!(self.0, "{begin}{label}=\"{word}\"");
        }
        let _ = writeln!(
            self.0,
            "{} {value}",
            if labels.is_empty() { "" } else { "}" }
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_break_out_of_a_label() {
        let mut page = Page::default();
        page.line("x", &[("name", "a\"} 1\nb\\")], 7);
        assert_eq!(page.0, "starling_x{name=\"a\\\"} 1\\nb\\\\\"} 7\n");
    }

    #[test]
    fn the_output_is_valid_prometheus_text() {
        let mut page = Page::default();
        network(
            &mut page,
            &NetStats {
                dials: 7,
                ..NetStats::default()
            },
        );
        assert!(
            page.0
                .contains("# TYPE starling_net_dials_total counter\nstarling_net_dials_total 7\n")
        );
        let labelled = "starling_net_frames_total{class=\"urgent\",direction=\"sent\"} 0\n";
        assert!(page.0.contains(labelled));
        for line in page.0.lines().filter(|line| !line.starts_with('#')) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            let name = name.split('{').next().unwrap();
            assert!(value.parse::<u64>().is_ok(), "{line}");
            assert!(page.0.contains(&format!("# TYPE {name} ")), "{name}");
        }
    }
}
