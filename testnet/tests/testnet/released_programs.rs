//! The custom policies as the manual of 0.4.0 shows them. This module stops compiling if a promised name changes.
#![expect(dead_code)]

#[rustfmt::skip]
#[path = "../recorded/rust/own_policy.rs"]
mod own_policy;
#[rustfmt::skip]
#[path = "../recorded/rust/ranking.rs"]
mod ranking;

/// The manual omits the imports.
mod manual {
    use std::process::ExitCode;

    use starling_testnet::play::command::run_with_rankings;
    use starling_testnet::{Choice, Ranking};

    include!("../recorded/rust/manual.rs");
}
