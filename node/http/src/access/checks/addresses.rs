//! Keeps a floating address to one project.

use starling_api::{ApiError, clipped};
use starling_spec::JobSpec;
use starling_spec::route::IpRange;

use super::Checks;
use crate::access::forbidden;

impl Checks<'_> {
    /// Checks that an admin has given a deployer's project the addresses of a job.
    pub(super) async fn granted_addresses(&self, spec: &JobSpec) -> Result<(), ApiError> {
        if spec.addresses().next().is_none() {
            return Ok(());
        }
        let projects = self.app.backend.projects().await?.items;
        let own = projects
            .iter()
            .filter(|it| it.name == spec.project)
            .flat_map(|it| &it.addresses);
        let ranges: Vec<IpRange> = own.flat_map(|it| it.parse()).collect();
        let Some(address) = spec
            .addresses()
            .find(|address| !ranges.iter().any(|it| it.contains(*address)))
        else {
            return Ok(());
        };
        let project = clipped(&spec.project);
        let refusal = forbidden(format!(
            "project `{project}` may not use the address {address}"
        ));
        Err(refusal.with_field("address").with_remedy(format!(
            "ask an admin for `starling project set {project} --addresses {address}`"
        )))
    }

    /// Checks that neither the ingress nor another project has an address of a job. Within a project, an address may pass
    /// from one service to another.
    pub(super) async fn free_addresses(&self, spec: &JobSpec) -> Result<(), ApiError> {
        let wanted = Vec::from_iter(spec.addresses().map(|it| it.to_string()));
        if wanted.is_empty() {
            return Ok(());
        }
        let used = self.app.backend.addresses().await?.items;
        match used
            .iter()
            .find(|it| wanted.contains(&it.address) && it.is_foreign_to(&spec.project))
        {
            Some(it) => Err(ApiError::invalid(
                "address",
                format!("{} uses {}", it.user(), it.address),
                "choose another address",
            )),
            None => Ok(()),
        }
    }
}
