//! The network of the `remote` profile.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use starling_gossip::{LINK_LABEL, METERED, WIRELESS};

use super::run::{Run, SECOND};
use crate::case::Latency;
use crate::sim::{Options, World};

/// Distributes the machines over two sites. The first can always be dialled, so that the others can join.
pub(super) fn equip(options: &mut Options, rng: &mut ChaCha12Rng) {
    options.acquaintances = 16 * options.machines.len();
    for machine in options.machines.iter_mut().skip(1) {
        machine.zone = rng.random_range(0..2);
        machine.nat = rng.random_bool(0.3);
        let link = [METERED, WIRELESS].get(rng.random_range(0..8));
        let label = link.map(|link| (LINK_LABEL.to_owned(), (*link).to_owned()));
        machine.labels.extend(label);
    }
}

/// Gives the link between the sites a round-trip time of up to 600 ms, and sometimes limits uplinks to 1 Mbit/s.
pub(super) fn connect(world: &mut World, rng: &mut ChaCha12Rng) {
    let one_way = Duration::from_millis(rng.random_range(5..250));
    let near = world.network.latency.clone();
    let far = Latency::Uniform(one_way, one_way * 5 / 4);
    world.network.latency = Latency::Zones(vec![vec![near.clone(), far.clone()], vec![far, near]]);
    world.network.bandwidth = rng.random_bool(0.3).then_some(125_000);
}

impl Run {
    /// Stalls the links of a machine, for less or more than its failure timeout.
    pub(super) fn stall(&mut self) {
        let node = self.some_node();
        let length = self.rng.random_range(SECOND..30 * SECOND);
        self.world.stall(node, length);
        self.world.run_for(length.mul_f64(self.rng.random()));
    }
}
