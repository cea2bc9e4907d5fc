//! Carries the counts of an ingress or a service proxy to the hosts of the tasks.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::jobs::MAX_TASKS;
use starling_wire::sizing::{SizingMessage, Traffic};
use starling_wire::{NodeId, Time};

use crate::context::Ctx;
use crate::host::Host;

/// Interval at which unchanged counts are repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

impl Host {
    /// Sends the traffic from this node to the hosts that received it.
    pub(crate) fn forward_traffic(&mut self, traffic: Vec<(NodeId, Traffic)>, ctx: &mut Ctx<'_>) {
        let sent = &mut self.sizer.forwarded;
        sent.retain(|_, (_, at)| ctx.now < *at + REPEAT_INTERVAL);
        let mut by_host: SortedMap<NodeId, Vec<Traffic>> = SortedMap::new();
        for (host, traffic) in traffic {
            let key = (traffic.task, traffic.epoch);
            if sent
                .get(&key)
                .is_none_or(|(counts, _)| *counts != traffic.counts)
            {
                sent.insert(key, (traffic.counts, ctx.now));
                by_host.entry(host).or_default().push(traffic);
            }
        }
        for (host, all) in by_host {
            for part in all.chunks(MAX_TASKS / 4) {
                ctx.send(host, SizingMessage::Traffic(part.to_vec()).into());
            }
        }
    }

    pub(crate) fn on_traffic(&mut self, from: NodeId, traffic: Vec<Traffic>, now: Time) {
        for traffic in traffic.into_iter().take(MAX_TASKS) {
            if let Some(held) = self.current(traffic.task, traffic.epoch) {
                let start = held.start.is_some().then_some(held.since);
                held.usage
                    .get_or_insert_default()
                    .inflow
                    .add(from, &traffic, start, now);
            }
        }
    }
}
