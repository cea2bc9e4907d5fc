//! `starling projects` and `starling project set`: weights, quotas and usage.

use std::process::ExitCode;

use clap::{ArgGroup, Args, Subcommand};
use starling_api::{Client, ProjectList, ProjectView, Quantity, SetProject};
use starling_deploy::quotas::amounts;

use crate::apply::deployer;
use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{units, values};

/// List projects with their weights, quotas and usage
///
/// USAGE is the amount that a project's tasks reserve. SHARE is the largest fraction of any resource of the cluster that
/// this amounts to. Projects that compete for capacity get shares in proportion to their weights.
#[derive(Args, Debug)]
pub struct ProjectsArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Set a project's weight, quota, addresses and isolation
#[derive(Args, Debug)]
pub struct ProjectArgs {
    #[command(subcommand)]
    command: ProjectCommand,
}

#[derive(Subcommand, Debug)]
enum ProjectCommand {
    Set(SetArgs),
}

/// Set a project's weight, quota, addresses and isolation
///
/// Settings and resources that are not specified keep their values. Tasks above the quota wait; lowering a quota stops
/// no task.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("settings").args(["weight", "quota", "no_quota", "isolated", "addresses"]).multiple(true).required(true)))]
struct SetArgs {
    /// Project name, or '' for the jobs without a project
    name: String,
    /// Relative share of a full cluster, 0.001 to 1000; a project starts with 1
    #[arg(long, allow_negative_numbers = true)]
    weight: Option<f64>,
    /// Maximum amounts that the project's tasks may reserve: cpu=8,memory=32GiB,gpu=2; `none` removes a limit
    #[arg(long, value_name = "NAME=LIMIT", value_delimiter = ',', value_parser = values::quota)]
    quota: Vec<(String, Quantity)>,
    /// Remove all limits that --quota does not specify
    #[arg(long)]
    no_quota: bool,
    /// Addresses or networks from which deployers may choose floating addresses, or `none`
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    addresses: Option<Vec<String>>,
    /// Give the project its own user ID, network, cgroup and firewall rules; this cannot be undone
    #[arg(long)]
    isolated: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn projects(args: ProjectsArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    show(&client, &client.projects().await?, args.json)
}

pub(crate) async fn project(args: ProjectArgs) -> Result<ExitCode, CliError> {
    let ProjectCommand::Set(args) = args.command;
    let change = SetProject {
        name: args.name,
        weight: args.weight,
        quota: args.quota.into_iter().collect(),
        clear_quota: args.no_quota,
        isolated: args.isolated,
        addresses: args.addresses.map(|ranges| {
            if ranges == ["none"] {
                Vec::new()
            } else {
                ranges
            }
        }),
    };
    let client = args.connect.client()?;
    show(&client, &client.set_project(&change).await?, args.json)
}

fn show(client: &Client, projects: &ProjectList, json: bool) -> Result<ExitCode, CliError> {
    if json {
        output::json(projects)?;
    } else if projects.items.is_empty() {
        output::note("no project has settings or unfinished jobs");
    } else {
        output::line(&table(&projects.items, Style::of_stdout()))?;
    }
    deployer(client).silent(&projects.silent);
    crate::members::warn(&projects.warnings);
    Ok(ExitCode::SUCCESS)
}

fn table(projects: &[ProjectView], style: Style) -> String {
    let columns = [
        "PROJECT",
        ">WEIGHT",
        "QUOTA",
        "USAGE",
        "BEST-EFFORT",
        ">SHARE",
        ">WAITING",
        "ISOLATED",
        "ADDRESSES",
    ];
    let has_isolated = projects.iter().any(|it| it.isolated);
    let has_addresses = projects.iter().any(|it| !it.addresses.is_empty());
    let unused = usize::from(!has_addresses) + usize::from(!has_addresses && !has_isolated);
    let mut rows = Rows::new(&columns[..columns.len() - unused]);
    for project in projects {
        let cells = [
            if project.name.is_empty() {
                "(none)"
            } else {
                &project.name
            }
            .to_owned(),
            project.weight.to_string(),
            amounts(&project.quota),
            amounts(&project.usage),
            amounts(&project.best_effort),
            units::percent(project.share),
            project.waiting.to_string(),
            if project.isolated { "yes" } else { "no" }.to_owned(),
            project.addresses.join(","),
        ];
        rows.row(
            if project.waiting > 0 {
                Tone::Busy
            } else {
                Tone::Plain
            },
            cells,
        );
    }
    rows.render(style)
}
