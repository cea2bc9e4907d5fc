//! Compares a custom ranking rule with Starling's default, in the production engine and under faults.

use std::process::ExitCode;

use starling_testnet::play::command::run_with_rankings;
use starling_testnet::{Choice, Ranking};

/// Prefers mains power to a battery, and otherwise follows the default rule, whose scores differ by about 1.
fn mains_first(choice: &Choice<'_>) -> f64 {
    let power = choice.node.labels.get("power");
    let penalty = if power.is_some_and(|it| it == "battery") {
        10.0
    } else {
        0.0
    };
    choice.default.total() - penalty
}

pub(crate) const RULES: [Ranking; 1] = [Ranking::new("mains-first", mains_first)];

fn main() -> ExitCode {
    run_with_rankings(std::env::args_os(), &RULES)
}
