//! `apply --wait` with several jobs: waits for each job that finishes.

use std::collections::BTreeSet;
use std::process::ExitCode;

use starling_api::{Applied, RestartPolicy};
use starling_deploy::Rollout;
use starling_deploy::plan::Plan;
use starling_deploy::plan::pipeline::{inputs, order, position};
use starling_sorted::SortedSet;
use starling_spec::Condition;

use crate::error::CliError;
use crate::run::Submitting;
use crate::{collect, output, signals, wait};

/// Waits for the steps that can run, and downloads the output files that no other step takes as its input. Returns the
/// exit code of the first step that failed.
pub(super) async fn wait_for_steps(
    rollout: &Rollout<'_>,
    plan: &Plan,
    applied: &[Applied],
    flags: &Submitting,
) -> Result<ExitCode, CliError> {
    let (client, wanted) = (rollout.deployer.client, &rollout.file.wanted.jobs);
    let (mut failed, mut blocked) = (SortedSet::new(), SortedSet::new());
    let (mut code, mut finished) = (0, Vec::new());
    for at in order(wanted)? {
        let one = &wanted[at];
        let is_blocked = one.after.iter().any(|after| {
            position(wanted, one, &after.name).is_some_and(|on| {
                let needs_success = after.condition == Condition::Succeeded;
                blocked.contains(&on) || (needs_success && failed.contains(&on))
            })
        });
        let id = std::slice::from_ref(&applied[at].job);
        if is_blocked && !client.job_summary(&id[0]).await?.state.is_over() {
            blocked.insert(at);
        } else if one.job.restart != Some(RestartPolicy::Always) && one.job.schedule.is_none() {
            rollout.await_others(one, applied).await?;
            let Some(job) = wait::all(client, id).await?.and_then(|mut all| all.pop()) else {
                return Ok(ExitCode::from(signals::INTERRUPTED));
            };
            if flags.json {
                output::json_line(&job)?;
            }
            if let own @ 1.. = wait::code(&job) {
                code = if failed.is_empty() { own } else { code };
                failed.insert(at);
            }
            finished.push((one.name(), job));
        }
    }
    let inputs = wanted.iter().flat_map(|one| inputs(&one.job));
    let inputs: BTreeSet<String> = inputs.map(|input| input.name).collect();
    for (name, job) in finished {
        if !job.spec.collect.is_empty() && !inputs.contains(name) {
            match collect::download(client, &job, &flags.into, flags.layout).await? {
                signals::INTERRUPTED => return Ok(ExitCode::from(signals::INTERRUPTED)),
                own => code = code.max(own),
            }
        }
    }
    if !blocked.is_empty() {
        let names = |steps: &SortedSet<usize>| {
            let names: Vec<_> = steps.iter().map(|at| wanted[*at].name()).collect();
            output::plain(&format!("`{}`", names.join("`, `")))
        };
        let (blocked, failed) = (names(&blocked), names(&failed));
        output::note(&format!(
            "{blocked} cannot start because {failed} failed; `starling retry` or another `apply` continues the pipeline"
        ));
    } else if code == 0 && !rollout.detach {
        rollout.verify(plan, applied).await?;
    }
    Ok(ExitCode::from(code))
}
