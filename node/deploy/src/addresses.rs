//! The floating addresses of a file. The `loadBalancerIP` of a manifest is often meant for another network, and its pods
//! then run without the address.

use std::net::IpAddr;

use starling_api::ClientError;
use starling_jobfile::desired_jobs::DesiredJobs;
use starling_placement::subnet::can_hold;
use starling_sorted::SortedMap;
use starling_spec::route::IpRange;

use crate::rollout::named;
use crate::{DeployError, Deployer};

/// Fails if two jobs of a file have one address. The cluster compares each only with those of other projects.
pub(crate) fn check_distinct(desired: &DesiredJobs) -> Result<(), DeployError> {
    let mut users = SortedMap::new();
    for (at, one) in desired.jobs.iter().enumerate() {
        for address in one.job.addresses().flat_map(str::parse::<IpAddr>) {
            let first = *users.entry(address).or_insert(at);
            if first != at {
                return Err(DeployError::Other(format!(
                    "{} and {} both have the address {address}; give each its own address",
                    named(first, &desired.jobs[first]),
                    named(at, one)
                )));
            }
        }
    }
    Ok(())
}

impl Deployer<'_> {
    /// Removes the addresses for which the cluster would refuse a pod, with a warning.
    pub(crate) async fn drop_unusable_addresses(
        &self,
        desired: &mut DesiredJobs,
        is_deployer: bool,
    ) -> Result<(), ClientError> {
        if desired
            .jobs
            .iter()
            .all(|one| one.job.addresses().next().is_none())
        {
            return Ok(());
        }
        let nodes = self.client.nodes().await?.items;
        let used = self.client.addresses().await?.items;
        let projects = self.client.projects().await?.items;
        let mut given = Vec::new();
        for job in desired.jobs.iter_mut().map(|one| &mut one.job) {
            let project = job.project.clone().unwrap_or_default();
            let ranges = projects
                .iter()
                .filter(|it| it.name == project)
                .flat_map(|it| &it.addresses);
            let ranges: Vec<IpRange> = ranges.flat_map(|it| it.parse()).collect();
            job.separate_addresses();
            for address in std::mem::take(&mut job.address)
                .iter()
                .flat_map(|it| it.parse::<IpAddr>())
            {
                let text = address.to_string();
                let obstacle = match used.iter().find(|it| it.address == text) {
                    Some(other) if other.is_foreign_to(&project) => {
                        Some(format!("{} uses it", other.user()))
                    }
                    _ if given.contains(&address) => {
                        Some("another pod of the file has it".to_owned())
                    }
                    // An outage of its nodes must not take the address from a running service.
                    Some(_) => None,
                    None if !nodes
                        .iter()
                        .any(|it| can_hold(&it.labels, address) && crate::fits(job, it)) =>
                    {
                        Some(
                            "no node that can run the pod and hold addresses is in its subnet"
                                .to_owned(),
                        )
                    }
                    None => (is_deployer && !ranges.iter().any(|it| it.contains(address)))
                        .then(|| "it is not among the project's `--addresses`".to_owned()),
                };
                match obstacle {
                    Some(cause) => self.warn(&format!(
                        "`loadBalancerIP` {text} has no effect, because {cause}; the ports are published on the task's node"
                    )),
                    None => {
                        job.add_address(&text);
                        given.push(address);
                    }
                }
            }
        }
        Ok(())
    }
}
