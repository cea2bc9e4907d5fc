//! The client commands, one module per command.
//!
//! ```text
//!   command ─ connect ─ Client ─ result ─┬─ --json: the API response
//!                                        └─ table, page: render functions, pure
//! ```
//!
//! An internal package of the daemon, without a stable API.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod addresses;
mod apply;
mod audit;
mod backups;
mod bind_mounts;
mod certificates;
mod chaos;
mod classes;
mod collect;
pub mod commit;
pub mod compose_share;
pub mod connect;
mod contexts;
mod cp;
mod down;
pub mod error;
mod events;
mod exec;
mod files;
mod follow;
mod forward;
mod history;
mod images;
mod ingress;
mod inspect;
mod interference;
mod key_file;
mod leave;
mod logs;
mod members;
mod new_node;
mod node_conditions;
mod node_page;
pub mod nodes;
mod one_off;
mod open;
mod outdated;
pub mod output;
mod partitions;
mod performance;
mod plan;
mod printer;
mod profile;
mod projects;
mod ps;
mod rebalance;
mod reconnect;
mod replace_node;
mod resolve;
mod retry;
mod rm;
mod run;
mod runs;
mod secrets;
mod services;
mod signals;
mod start;
mod status;
mod stop;
mod table;
#[cfg(test)]
mod tests;
pub mod tokens;
mod top;
mod units;
mod updates;
mod upgrade;
mod users;
pub mod values;
mod volume;
mod volume_moves;
mod volume_status;
mod wait;
mod whatif;
mod why;

use std::process::ExitCode;

use clap::Subcommand;
use futures::future::LocalBoxFuture;

pub use connect::default_data_dir;
pub use error::CliError;

#[derive(Subcommand, Debug)]
pub enum Command {
    Run(Box<run::RunArgs>),
    Apply(apply::ApplyArgs),
    Plan(plan::PlanArgs),
    Status(status::StatusArgs),
    Down(down::DownArgs),
    Ps(ps::PsArgs),
    Inspect(inspect::InspectArgs),
    Logs(logs::LogsArgs),
    Exec(exec::ExecArgs),
    Cp(cp::CpArgs),
    Forward(forward::ForwardArgs),
    Wait(wait::WaitArgs),
    Retry(retry::RetryArgs),
    Collect(collect::CollectArgs),
    Start(start::StartArgs),
    Stop(stop::StopArgs),
    Rm(rm::RmArgs),
    Restart(updates::RestartArgs),
    Trigger(runs::TriggerArgs),
    Scale(updates::ScaleArgs),
    Rollback(updates::RollbackArgs),
    Promote(updates::PromoteArgs),
    Outdated(outdated::OutdatedArgs),
    Follow(follow::FollowArgs),
    History(history::HistoryArgs),
    Source(history::SourceArgs),
    Rebalance(rebalance::RebalanceArgs),
    Events(events::EventsArgs),
    Top(top::TopArgs),
    Open(open::OpenArgs),
    Nodes(nodes::NodesArgs),
    Upgrade(upgrade::UpgradeArgs),
    Partitions(partitions::PartitionsArgs),
    Drain(nodes::DrainArgs),
    Undrain(nodes::UndrainArgs),
    Leave(leave::LeaveArgs),
    Expel(members::ExpelArgs),
    Trust(members::TrustArgs),
    RecoveryKey(members::RecoveryKeyArgs),
    User(users::UserArgs),
    Context(contexts::ContextArgs),
    Audit(audit::AuditArgs),
    Why(why::WhyArgs),
    Volume(volume::VolumeArgs),
    Backup(backups::BackupArgs),
    Restore(backups::RestoreArgs),
    Certificate(certificates::CertificateArgs),
    Secret(secrets::SecretArgs),
    Addresses(addresses::AddressesArgs),
    Ingress(ingress::IngressArgs),
    Services(services::ServicesArgs),
    Project(projects::ProjectArgs),
    Projects(projects::ProjectsArgs),
    Classes(classes::ClassesArgs),
    Interference(interference::InterferenceArgs),
    Profile(profile::ProfileArgs),
    Chaos(chaos::ChaosArgs),
    Snapshot(whatif::SnapshotArgs),
    Whatif(whatif::WhatifArgs),
}

impl Command {
    pub fn run(self) -> LocalBoxFuture<'static, Result<ExitCode, CliError>> {
        Box::pin(async move {
            match self {
                Self::Run(args) => run::run(*args).await,
                Self::Apply(args) => apply::apply(args).await,
                Self::Plan(args) => plan::plan(args).await,
                Self::Status(args) => status::status(args).await,
                Self::Down(args) => down::down(args).await,
                Self::Ps(args) => ps::ps(args).await,
                Self::Inspect(args) => inspect::inspect(args).await,
                Self::Logs(args) => logs::logs(args).await,
                Self::Exec(args) => exec::exec(args).await,
                Self::Cp(args) => cp::cp(args).await,
                Self::Forward(args) => forward::forward(args).await,
                Self::Wait(args) => wait::wait_for_jobs(args).await,
                Self::Retry(args) => retry::retry(args).await,
                Self::Collect(args) => collect::collect(args).await,
                Self::Start(args) => start::start(args).await,
                Self::Stop(args) => stop::stop(args).await,
                Self::Rm(args) => rm::rm(args).await,
                Self::Restart(args) => updates::restart(args).await,
                Self::Trigger(args) => runs::trigger(args).await,
                Self::Scale(args) => updates::scale(args).await,
                Self::Rollback(args) => updates::roll_back(args).await,
                Self::Promote(args) => updates::promote(args).await,
                Self::Outdated(args) => outdated::outdated(args).await,
                Self::Follow(args) => follow::follow(args).await,
                Self::Upgrade(args) => upgrade::upgrade(args).await,
                Self::History(args) => history::history(args).await,
                Self::Source(args) => history::source(args).await,
                Self::Rebalance(args) => rebalance::rebalance(args).await,
                Self::Project(args) => projects::project(args).await,
                Self::Projects(args) => projects::projects(args).await,
                Self::Events(args) => events::events(args).await,
                Self::Top(args) => top::top(args).await,
                Self::Open(args) => open::open(args).await,
                Self::Nodes(args) => nodes::nodes(args).await,
                Self::Partitions(args) => partitions::partitions(args).await,
                Self::Drain(args) => nodes::drain(args).await,
                Self::Undrain(args) => nodes::undrain(args).await,
                Self::Leave(args) => leave::leave(args).await,
                Self::Expel(args) => members::expel(args).await,
                Self::Trust(args) => members::trust(args).await,
                Self::RecoveryKey(args) => members::recovery_key(args).await,
                Self::User(args) => users::user(args).await,
                Self::Context(args) => contexts::context(args).await,
                Self::Audit(args) => audit::audit(args).await,
                Self::Why(args) => why::why(args).await,
                Self::Volume(args) => volume::volume(args).await,
                Self::Backup(args) => backups::backup(args).await,
                Self::Restore(args) => backups::restore(args).await,
                Self::Certificate(args) => certificates::certificate(args).await,
                Self::Secret(args) => secrets::secret(args).await,
                Self::Addresses(args) => addresses::addresses(args).await,
                Self::Ingress(args) => ingress::ingress(args).await,
                Self::Services(args) => services::services(args).await,
                Self::Classes(args) => classes::classes(args).await,
                Self::Interference(args) => interference::interference(args).await,
                Self::Profile(args) => profile::profile(args).await,
                Self::Snapshot(args) => whatif::snapshot(args).await,
                Self::Whatif(args) => whatif::whatif(args).await,
                Self::Chaos(args) => chaos::chaos(args).await,
            }
        })
    }
}
