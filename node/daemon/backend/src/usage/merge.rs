//! Turns the records of several nodes into the points of a chart.

use starling_api::usage::UsagePoint;

use super::store::{Records, Sums};

/// One point for each of the steps that start in `minutes`. `nodes` has the name and the records of each node.
///
/// Sums are divided by the longest time that a node has measured in the step. So a task that moved counts once, and the
/// step in progress is not too low.
#[allow(clippy::cast_precision_loss)]
pub(super) fn points(
    minutes: impl Iterator<Item = u64>,
    nodes: &[(String, Records)],
) -> Vec<UsagePoint> {
    let mut has_share = vec![false; nodes.len()];
    let point = |minute: u64| {
        let records = nodes
            .iter()
            .map(|(name, records)| (name, records.get(&minute)));
        let millis = records
            .clone()
            .filter_map(|it| Some(it.1?.millis))
            .max()
            .unwrap_or(0);
        let mut point = UsagePoint {
            at_ms: minute * 60_000,
            ..UsagePoint::default()
        };
        let mut total: Option<Sums> = None;
        for ((name, record), has_share) in records.zip(&mut has_share) {
            let sums = record.and_then(|it| it.sums.as_ref());
            *has_share = record.map_or(*has_share, |_| sums.is_some());
            // Nodes sample at different moments.
            let absent = millis - record.map_or(0, |it| it.millis);
            let is_short = absent > (millis / 10).max(super::TOLERANCE_MS);
            if (*has_share && is_short) || record.is_some_and(|it| it.is_incomplete) {
                point.missing.push(name.clone());
            }
            if let Some(sums) = sums {
                total.get_or_insert_default().add(sums);
            }
        }
        if let Some(total) = total.filter(|_| millis > 0) {
            let latency = |share| Some(total.latencies.quantile(share)?.as_secs_f64() * 1e3);
            point.cpu_millis = total.cpu.map(|it| it / millis);
            point.memory = total.memory.map(|it| (it / millis).saturating_mul(1024));
            point.requests = Some(1e3 * total.latencies.requests() as f64 / millis as f64);
            (point.p50_ms, point.p95_ms) = (latency(0.5), latency(0.95));
        }
        point
    };
    minutes.map(point).collect()
}

#[cfg(test)]
mod tests {
    use super::super::store::Record;
    use super::*;

    /// A node's record of some minutes, during `running` of which a task used one core.
    fn record(minutes: u64, running: u64) -> Record {
        let sums = Sums {
            cpu: Some(running * 60_000 * 1000),
            ..Sums::default()
        };
        Record {
            millis: minutes * 60_000,
            is_incomplete: false,
            sums: (running > 0).then_some(sums),
        }
    }

    #[test]
    fn a_moved_task_counts_once_and_missing_records_are_gaps_or_named() {
        let attic = [(0, record(5, 5)), (5, record(2, 2)), (20, record(1, 0))];
        let cellar = [
            (0, record(5, 0)),
            (5, record(5, 3)),
            (10, record(5, 5)),
            (20, record(1, 1)),
        ];
        let nodes = [
            ("attic".into(), attic.into()),
            ("cellar".into(), cellar.into()),
        ];
        let points = points((0..25).step_by(5), &nodes);
        let found: Vec<_> = points
            .iter()
            .map(|it| (it.cpu_millis, it.missing.join("")))
            .collect();
        let expected = [
            (Some(1000), ""),
            (Some(1000), "attic"),
            (Some(1000), "attic"),
            (None, ""),
            (Some(1000), ""),
        ];
        assert_eq!(
            found,
            expected.map(|(cpu, missing)| (cpu, missing.to_owned()))
        );
    }
}
