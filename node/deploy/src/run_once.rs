//! Runs a Compose service with `mode: global` that is not restarted: once on each present node. The engine has no such
//! job, so each node gets a job `NAME@NODE` that is pinned to it.

use std::collections::BTreeSet;

use starling_api::{ApiError, ClientError, JobRequest, NodeState, NodeView, codes};
use starling_jobfile::desired_jobs::{DesiredJob, DesiredJobs};
use starling_placement::Constraint;
use starling_sorted::SortedMap;
use starling_spec::After;

use crate::{DeployError, Deployer};

/// Replaces each such job with one job per matching node.
pub(crate) async fn expand(
    deployer: Deployer<'_>,
    wanted: &mut DesiredJobs,
) -> Result<(), DeployError> {
    if !wanted.jobs.iter().any(|one| one.once_per_node) {
        return Ok(());
    }
    let nodes = deployer.client.nodes().await?;
    deployer.silent(&nodes.silent);
    wanted.jobs = spread(std::mem::take(&mut wanted.jobs), &nodes.items)?;
    Ok(())
}

fn spread(jobs: Vec<DesiredJob>, nodes: &[NodeView]) -> Result<Vec<DesiredJob>, DeployError> {
    let mut done: Vec<DesiredJob> = Vec::new();
    let mut names: SortedMap<String, Vec<String>> = SortedMap::new();
    for mut one in jobs {
        let waits = std::mem::take(&mut one.after)
            .into_iter()
            .flat_map(|after| {
                let all = names.get(&after.name).cloned();
                let all = all.unwrap_or_else(|| vec![after.name.clone()]);
                let condition = after.condition;
                all.into_iter().map(move |name| After { name, condition })
            });
        one.after = waits.collect();
        if !one.once_per_node {
            done.push(one);
            continue;
        }
        let hosts = hosts(&one.job, nodes);
        if hosts.is_empty() {
            let name = one.name();
            let text = format!(
                "`{name}` should run on every matching node, but no node meets its requirements"
            );
            return Err(ClientError::Refused(ApiError::new(codes::IMPOSSIBLE, text)).into());
        }
        // Other jobs do not wait for the instances on offline nodes, unless there are no others.
        let is_online = |host: &&String| {
            let mut online = nodes.iter().filter(|node| node.state != NodeState::Dead);
            online.any(|node| node.name == **host)
        };
        let none_online = !hosts.iter().any(|host| is_online(&host));
        let awaited = hosts.iter().filter(|host| none_online || is_online(host));
        let awaited = awaited.map(|host| format!("{}@{host}", one.name()));
        names.insert(one.name().to_owned(), awaited.collect());
        let each = hosts.into_iter().map(|host| {
            let mut mine = one.clone();
            mine.once_per_node = false;
            mine.job.name = Some(format!("{}@{host}", one.name()));
            mine.job.constraints.push(format!("name={host}"));
            mine
        });
        done.extend(each);
    }
    Ok(done)
}

/// Returns the names of the matching nodes, including unreachable ones, which may return.
fn hosts(job: &JobRequest, nodes: &[NodeView]) -> BTreeSet<String> {
    let members = nodes.iter().filter(|node| node.state != NodeState::Left);
    let hosts = members.filter(|node| fits(job, node));
    hosts.map(|node| node.name.clone()).collect()
}

/// Whether a node meets a job's constraints, and can run its image if it has one.
pub fn fits(job: &JobRequest, node: &NodeView) -> bool {
    // The constraints were validated with the job.
    let asked = job.constraints.iter();
    let mut asked = asked.filter_map(|constraint| constraint.parse::<Constraint>().ok());
    asked.all(|asked| asked.met_by(&node.labels))
        && job
            .address
            .iter()
            .flat_map(|text| text.parse())
            .all(|address| starling_placement::subnet::can_hold(&node.labels, address))
        && (job.image.is_none() || node.containers.is_some())
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;
    use starling_spec::Condition;

    use super::*;

    fn node(name: &str, state: NodeState, containers: bool) -> NodeView {
        let mut node = samples::node();
        node.containers = node.containers.filter(|_| containers);
        node.labels.insert("name".into(), name.into());
        (node.name, node.state) = (name.into(), state);
        node
    }

    fn job(name: &str, once_per_node: bool) -> DesiredJob {
        let mut one = DesiredJob::alone(JobRequest {
            name: Some(name.into()),
            image: Some("app".into()),
            ..JobRequest::new([""; 0])
        });
        one.once_per_node = once_per_node;
        one
    }

    #[test]
    fn each_matching_node_gets_a_job_and_dependents_await_online_nodes() {
        let nodes = [
            node("a", NodeState::Alive, true),
            node("b", NodeState::Dead, true),
            node("c", NodeState::Left, true),
            node("d", NodeState::Alive, false),
            node("e", NodeState::Alive, true),
        ];
        let mut agent = job("agent", true);
        agent.job.constraints = vec!["name!=e".into()];
        let mut web = job("web", false);
        web.after = vec![After {
            name: "agent".into(),
            condition: Condition::Started,
        }];
        let done = spread(vec![agent.clone(), web], &nodes).unwrap_or_default();
        let names: Vec<&str> = done.iter().map(DesiredJob::name).collect();
        assert_eq!(names, ["agent@a", "agent@b", "web"]);
        assert_eq!(done[1].job.constraints, ["name!=e", "name=b"]);
        let waits: Vec<&str> = done[2].after.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(waits, ["agent@a"]);
        agent.job.constraints = vec!["name=z".into()];
        let error = spread(vec![agent], &nodes).unwrap_err().to_string();
        assert!(error.contains("agent"), "{error}");
    }
}
