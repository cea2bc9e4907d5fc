//! Compares a custom placement policy with the built-in ones:
//!
//! ```sh
//! cargo run --release -p starling-testnet --example own_policy -- testnet/scenarios/sparrow.toml --policy near,p2c,random
//! ```

use std::process::ExitCode;

use starling_testnet::model::{Fleet, Own, Placement, Task};

/// Picks the less loaded of two machines in the scheduler's zone. Tries more machines only if both have queued work.
struct Near;

impl Placement for Near {
    fn place(&mut self, task: &Task, fleet: &mut Fleet<'_, '_>) -> Option<u32> {
        let zone =
            |fleet: &Fleet<'_, '_>, machine: u32| fleet.case().machines[machine as usize].zone;
        let here = zone(fleet, task.scheduler);
        let mut some = fleet.some(&task.need, 8);
        some.sort_by_key(|machine| zone(fleet, *machine) != here);
        let mut best = None;
        for (asked, machine) in some.into_iter().enumerate() {
            let load = fleet.ask(machine);
            if best.is_none_or(|(least, _)| load < least) {
                best = Some((load, machine));
            }
            if asked >= 1 && best.is_some_and(|(least, _)| least < 1.0) {
                break;
            }
        }
        best.map(|(_, machine)| machine)
    }
}

const OWN: &[Own] = &[Own {
    name: "near",
    about: "two choices within the same zone, falling back to other machines if both are busy",
    make: |_| Box::new(Near),
}];

fn main() -> ExitCode {
    starling_testnet::play::command::run_with(OWN)
}
