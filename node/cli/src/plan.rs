//! `starling plan`: previews `apply`.

use std::process::ExitCode;

use clap::Args;
use starling_api::{PlanAction as Action, UpdateState};
use starling_deploy::plan::{Plan, Step, UpdateStrategy};

use crate::apply::{FileArgs, deployer};
use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::{bind_mounts, images, performance};

/// Exit code when there are changes.
const CHANGES: u8 = 2;

/// Preview the changes that `apply` would make
///
/// Exit codes: 0 for no changes, 2 for changes, 1 for an error.
#[derive(Args, Debug)]
pub struct PlanArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn plan(args: PlanArgs) -> Result<ExitCode, CliError> {
    // Usage errors normally exit with 2, which means "changes" for this command.
    show(args).await.map_err(|error| match error {
        CliError::Usage(text) => CliError::Other(text),
        error => error,
    })
}

async fn show(args: PlanArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client();
    let mut file = args.file.read(client.as_ref().ok()).await?;
    file.prepare_files().await?;
    let client = client?;
    images::last_built(&client, &mut file.wanted.jobs).await?;
    bind_mounts::pin(&client, &mut file.wanted.jobs).await?;
    file.fit_to_cluster(deployer(&client)).await?;
    let mut plan = Plan::make(deployer(&client), &file, args.file.prune).await?;
    for (one, step) in file.wanted.jobs.iter().zip(&mut plan.steps) {
        let sizing = performance::sizing(&one.job);
        let is_sized = sizing.target.is_some() || sizing.cpu.is_some() || sizing.memory.is_some();
        if is_sized && (step.action == Action::New || step.how == Some(UpdateStrategy::Replaced)) {
            step.estimate = Some(client.estimate(&one.job).await?);
        }
    }
    if args.json {
        output::json(&plan)?;
    } else {
        output::line(&table(&plan, Style::of_stdout()))?;
    }
    Ok(ExitCode::from(if plan.changes { CHANGES } else { 0 }))
}

fn sign(step: &Step) -> (&'static str, Tone) {
    match step.action {
        Action::Changed => ("~", Tone::Busy),
        Action::Unchanged if step.update == Some(UpdateState::Paused) || step.problem.is_some() => {
            ("!", Tone::Bad)
        }
        Action::Unchanged => ("=", Tone::Dim),
        Action::Removed if step.is_superseded() => ("-", Tone::Busy),
        Action::Removed => ("-", Tone::Bad),
        Action::Kept => ("!", Tone::Plain),
        _ => ("+", Tone::Good),
    }
}

fn table(plan: &Plan, style: Style) -> String {
    let width = plan.steps.iter().map(|step| step.name.chars().count());
    let width = width.max().unwrap_or(0);
    let lines = plan.steps.iter().map(|step| {
        let (sign, tone) = sign(step);
        let mut description = step.description();
        if let Some(estimate) = &step.estimate {
            description += &format!("; {}", performance::estimate(estimate));
        }
        let name = output::plain(&step.name);
        let mut text = style.paint(tone, &format!("{sign} {name:width$}  {description}"));
        for it in step.differences.iter().filter(|_| step.values.is_none()) {
            text += &format!(
                "\n    {}",
                output::plain(&format!("{}: {} -> {}", it.key, it.old, it.new))
            );
        }
        text
    });
    let quotas = plan.quotas.iter();
    let quotas = quotas.map(|quota| style.paint(Tone::Busy, &format!("~ {}", quota.description())));
    quotas
        .chain(lines)
        .chain([plan.summary()])
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use starling_api::JobRequest;
    use starling_jobfile::desired_jobs::DesiredJob;

    use super::*;

    #[test]
    fn the_table_has_aligned_steps_and_a_summary() {
        let style = Style {
            colours: false,
            width: usize::MAX,
        };
        let jobs = ["db", "cache"].map(|name| {
            DesiredJob::alone(JobRequest {
                name: Some(name.into()),
                ..JobRequest::new(["true"])
            })
        });
        let expected = "+ db     new\n+ cache  new\n2 new, 0 changed, 0 removed, 0 unchanged";
        assert_eq!(table(&Plan::of(&jobs, &[], &[], false), style), expected);
        assert_eq!(
            table(&Plan::of(&[], &[], &[], false), style),
            "nothing to do"
        );
    }
}
