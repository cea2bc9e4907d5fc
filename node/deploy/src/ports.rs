//! Ports that a file publishes, and at which the ingress of every suitable node listens.

use starling_api::{JobRequest, NodeState, NodeView};
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_request::spec_from_request;
use starling_spec::Port;

use crate::Deployer;

/// A port for which no node is left.
fn blocked(job: &JobRequest, nodes: &[NodeView]) -> Option<u16> {
    let spec = (!job.ports.is_empty()).then(|| spec_from_request(job.clone()).ok())??;
    let suitable = nodes
        .iter()
        .filter(|it| it.state != NodeState::Left && crate::fits(job, it));
    let ports: Option<Vec<u16>> = suitable
        .map(|it| spec.port_of_ingress(&it.labels))
        .collect();
    ports?.first().copied()
}

impl Deployer<'_> {
    /// Warns of such ports. Many charts ask for them by default, so with `drops` their pods run without them.
    pub(crate) fn avoid_ingress_ports(
        &self,
        desired: &mut DesiredJobs,
        nodes: &[NodeView],
        drops: bool,
    ) {
        for one in &mut desired.jobs {
            let mut dropped = Vec::new();
            while let Some(port) = blocked(&one.job, nodes) {
                let is_taken = |text: &String| {
                    !text.ends_with("/udp") && text.parse::<Port>().is_ok_and(|it| it.host == port)
                };
                if !drops || !one.job.ports.iter().any(is_taken) {
                    self.warn(&format!("`{}` cannot run: the ingress uses port {port} on every suitable node; change `ports`, or use a route", one.name()));
                    break;
                }
                one.job.ports.retain(|it| !is_taken(it));
                dropped.push(port.to_string());
            }
            if !dropped.is_empty() {
                self.warn(&format!(
                    "`{}` does not publish port {} of its `LoadBalancer` or `hostPort`, which the ingress uses on every suitable node; reach it through an Ingress",
                    one.name(), dropped.join(" and ")
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_spec::labels::INGRESS_LISTENERS;

    use super::*;

    #[test]
    fn a_port_is_blocked_only_if_no_node_is_left() {
        let plain = starling_fixtures::samples::node();
        let mut ingress = plain.clone();
        ingress
            .labels
            .insert(INGRESS_LISTENERS.to_owned(), "[::]:80,[::]:443".to_owned());
        let mut job = JobRequest::new(["serve"]);
        job.image = Some("web".to_owned());
        job.ports.push("80:80".to_owned());
        assert_eq!(blocked(&job, std::slice::from_ref(&ingress)), Some(80));
        assert_eq!(blocked(&job, &[ingress, plain]), None);
    }
}
