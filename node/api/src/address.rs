//! Floating addresses.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobRequest, NodeRef};

/// The start of the constraint that stands for one value of the job key `address`.
const CONSTRAINT: &str = "floating-address=";

/// A floating address of the ingress or of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AddressView {
    /// The IP address.
    pub address: String,
    /// The service's project; empty for the ingress and for a service without one.
    pub project: String,
    /// The service's name, or else its ID; omitted for the ingress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The nodes that have the address. Normally there is one.
    pub holders: Vec<NodeRef>,
    /// The other nodes that could take it at once.
    pub candidates: Vec<NodeRef>,
    /// The reasons why nodes cannot take it.
    pub problems: Vec<String>,
}

impl AddressView {
    /// The ingress, or the service's qualified name.
    #[doc(hidden)]
    pub fn user(&self) -> String {
        match (&self.service, &*self.project) {
            (None, _) => "the ingress".to_owned(),
            (Some(name), "") => name.clone(),
            (Some(name), project) => format!("{project}/{name}"),
        }
    }

    /// Whether the address belongs to the ingress or to another project than this one.
    #[doc(hidden)]
    pub fn is_foreign_to(&self, project: &str) -> bool {
        self.service.is_none() || self.project != project
    }
}

/// The job key `address`. It is kept in `constraints`, so that released clients read it and submit it again.
#[doc(hidden)]
impl JobRequest {
    pub fn add_address(&mut self, address: &str) {
        let parsed = address.parse::<std::net::IpAddr>();
        let constraint = CONSTRAINT.to_owned()
            + &parsed.map_or_else(|_| address.to_owned(), |it| it.to_string());
        if !self.constraints.contains(&constraint) {
            self.constraints.push(constraint);
        }
    }

    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.constraints
            .iter()
            .filter_map(|it| it.strip_prefix(CONSTRAINT))
    }

    pub fn take_addresses(&mut self) -> Vec<String> {
        let addresses = self.addresses().map(str::to_owned).collect();
        self.constraints.retain(|it| !it.starts_with(CONSTRAINT));
        addresses
    }
}
