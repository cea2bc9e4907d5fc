//! Restart policies, the defaults of Swarm stacks, and the choice between a service and a job that runs once.

use std::collections::BTreeSet;

use starling_api::{JobRequest, RestartPolicy, RunsOn};
use starling_request::MAX_ATTEMPTS;
use starling_spec::Condition;

use super::problems::Problems;
use super::read::{map, number, scalar};
use super::service::Service;
use super::yaml::{Fault, Node};

/// Parses `restart` into the policy and the number of attempts.
pub(super) fn restart(node: &Node) -> Result<(Option<RestartPolicy>, Option<u32>), Fault> {
    let text = scalar(node)?.to_ascii_lowercase();
    let retries = match text.as_str() {
        "no" | "false" | "off" => return Ok((None, None)),
        "always" | "unless-stopped" => return Ok((Some(RestartPolicy::Always), None)),
        "on-failure" => Some(0),
        other => other
            .strip_prefix("on-failure:")
            .and_then(|it| it.parse().ok()),
    };
    let retries = retries.ok_or_else(|| {
        let text = format!(
            "`{text}`: expected \"no\", always, unless-stopped, on-failure or on-failure:N"
        );
        Fault::new(node.line, text)
    })?;
    Ok((
        Some(RestartPolicy::OnFailure),
        attempts(retries).or(Some(MAX_ATTEMPTS)),
    ))
}

/// Converts a number of retries, where 0 means no limit.
fn attempts(retries: u32) -> Option<u32> {
    (retries > 0).then(|| retries.saturating_add(1))
}

pub(super) fn restart_policy(job: &mut JobRequest, node: &Node, problems: &mut Problems) {
    // The default condition is `any`.
    (job.restart, job.attempts) = (Some(RestartPolicy::Always), None);
    problems.section(node, "deploy.restart_policy", |key, node, _| {
        match key {
            "condition" => {
                job.restart = match scalar(node)?.as_str() {
                    "none" | "no" => None,
                    "on-failure" => Some(RestartPolicy::OnFailure),
                    // The last two are values of `restart`, accepted here too.
                    "any" | "always" | "unless-stopped" => Some(RestartPolicy::Always),
                    other => {
                        let text = format!("`{other}`: expected none, on-failure or any");
                        return Err(Fault::new(node.line, text));
                    }
                }
            }
            "max_attempts" => job.attempts = attempts(number(node)?),
            _ => return Ok(false),
        }
        Ok(true)
    });
    if job.restart.is_none() {
        job.attempts = None;
    } else if job.restart == Some(RestartPolicy::OnFailure) {
        job.attempts.get_or_insert(MAX_ATTEMPTS);
    }
}

/// Whether the file sets a restart policy for the service.
pub(super) fn has_policy(service: &Service<'_>) -> bool {
    let policy = service
        .node
        .get("deploy")
        .and_then(|it| it.get("restart_policy"));
    policy.is_some() || service.node.get("restart").is_some()
}

/// Makes each service of the file a service of the cluster, whatever its restart policy, unless it is meant to complete.
pub(super) fn choose_services(all: &mut [Service<'_>], problems: &mut Problems) {
    let dependencies = all.iter().flat_map(|service| &service.dependencies);
    let awaited = dependencies.filter(|one| one.after.condition == Condition::Succeeded);
    let awaited: BTreeSet<String> = awaited.map(|one| one.after.name.clone()).collect();
    // Many files for one machine use `deploy.resources`, so that key does not mark a stack.
    let is_stack = all
        .iter()
        .filter_map(|it| map(it.node.get("deploy")?, "").ok());
    let is_stack = is_stack.flatten().any(|(key, _)| key.text != "resources");
    for service in all {
        let completes = awaited.contains(service.name()) || is_meant_to_complete(service);
        let lacks_policy = !completes && !has_policy(service);
        let (name, line) = (&service.key.text, service.key.line);
        if lacks_policy && service.job.update.is_some() {
            service.job.restart = Some(RestartPolicy::Always);
        } else if lacks_policy && (is_stack || service.node.get("deploy").is_some()) {
            let text = format!(
                "service `{name}` has no restart policy, so it is not restarted, although Swarm would restart it; \
                 set `restart: always` or `restart: \"no\"`"
            );
            problems.warn(line, text);
        }
        if !completes && !service.job.is_service() {
            service.job.service = Some(true);
        }
        if service.job.is_service() {
            service.job.on = service.each_node.then_some(RunsOn::EachNode);
        } else if service.job.update.is_some() {
            let text = format!("`update_config` has no effect: `{name}` runs to completion");
            problems.warn(service.line("deploy"), text);
        }
    }
}

/// Whether a service's own keys make it a job that runs once.
fn is_meant_to_complete(service: &Service<'_>) -> bool {
    let job = &service.job;
    let has_deadline = job.target.as_ref().is_some_and(|it| it.finish.is_some());
    // That is how a Swarm stack runs a command once on each node.
    let is_once_per_node =
        service.each_node && job.restart.is_none() && job.update.is_none() && has_policy(service);
    job.service == Some(false) || job.schedule.is_some() || has_deadline || is_once_per_node
}
