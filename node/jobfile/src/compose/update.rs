//! `deploy.update_config` and `x-update`: the rolling update settings of a service.

use starling_api::{JobRequest, Quantity, UpdateFailure, UpdateOrder, UpdateRequest};
use starling_spec::job::MAX_COUNT;

use super::problems::Problems;
use super::read::{number, scalar, span};
use super::service::json;
use super::yaml::{Fault, Node};

pub(super) fn update_config(job: &mut JobRequest, node: &Node, problems: &mut Problems) {
    let mut update = job.update.take().unwrap_or_default();
    let mut spans: Vec<Quantity> = Vec::new();
    problems.section(node, "deploy.update_config", |key, node, _| {
        match key {
            // Zero means all tasks at once.
            "parallelism" => {
                update.at_once = Some(number(node)?).map(|n| if n == 0 { MAX_COUNT } else { n })
            }
            "order" => {
                update.order = match scalar(node)?.as_str() {
                    "start-first" => Some(UpdateOrder::StartFirst),
                    "stop-first" => Some(UpdateOrder::StopFirst),
                    other => {
                        let text = format!("`{other}`: expected start-first or stop-first");
                        return Err(Fault::new(node.line, text));
                    }
                }
            }
            "failure_action" => {
                update.on_failure = match scalar(node)?.as_str() {
                    "rollback" => Some(UpdateFailure::Rollback),
                    "pause" => Some(UpdateFailure::Pause),
                    other => {
                        let text = format!("`{other}` is not supported; use rollback or pause");
                        return Err(Fault::new(node.line, text));
                    }
                }
            }
            // Each new task is monitored for the longer of the two before the next one starts.
            "delay" | "monitor" => spans.push(span(node)?),
            _ => return Ok(false),
        }
        Ok(true)
    });
    let millis = |span: &Quantity| span.long_millis("update.watch").unwrap_or_default();
    update.watch = spans.into_iter().max_by_key(millis);
    job.update = Some(update);
}

/// Reads `x-update`, which has the keys that Compose lacks.
pub(super) fn stages(job: &mut JobRequest, node: &Node) -> Result<(), Fault> {
    let mut keys = json(node);
    for number in ["canary", "promote"] {
        if let Some(value) = keys.get_mut(number)
            && let Some(parsed) = value.as_str().and_then(|text| text.parse::<u32>().ok())
        {
            *value = parsed.into();
        }
    }
    let mut names = keys.as_object().into_iter().flat_map(|table| table.keys());
    if let Some(name) =
        names.find(|name| !["canary", "waves", "promote", "pull"].contains(&name.as_str()))
    {
        let text = format!(
            "`x-update`: unknown field `{name}`, expected one of `canary`, `waves`, `promote`, `pull`"
        );
        return Err(Fault::new(node.line, text));
    }
    let stages: UpdateRequest = serde_json::from_value(keys)
        .map_err(|error| Fault::new(node.line, format!("`x-update`: {error}")))?;
    if stages != UpdateRequest::default() {
        let update = job.update.get_or_insert_default();
        update.canary = stages.canary;
        update.waves = stages.waves;
        update.promote = stages.promote;
        update.pull = stages.pull;
    }
    Ok(())
}
