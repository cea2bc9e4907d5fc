//! Floating addresses.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobRequest, NodeRef};

/// The start of the constraint that stands for one value of the job key `address`.
const CONSTRAINT: &str = "floating-address=";

/// A floating address of the ingress or of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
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
    pub fn user(&self) -> String {
        match (&self.service, &*self.project) {
            (None, _) => "the ingress".to_owned(),
            (Some(name), "") => name.clone(),
            (Some(name), project) => format!("{project}/{name}"),
        }
    }

    /// Whether the address belongs to the ingress or to another project than this one.
    pub fn is_foreign_to(&self, project: &str) -> bool {
        self.service.is_none() || self.project != project
    }
}

/// An address in the form in which a job stores it. Invalid text stays, for the job's validation.
fn canonical(address: &str) -> String {
    address
        .parse::<std::net::IpAddr>()
        .map_or_else(|_| address.to_owned(), |parsed| parsed.to_string())
}

/// A job stores its floating addresses among its constraints, and responses list them there.
impl JobRequest {
    /// Adds a floating address, unless the job has it.
    pub fn add_address(&mut self, address: &str) {
        let address = canonical(address);
        if !self.addresses().any(|known| known == address) {
            self.address.push(address);
        }
    }

    /// The floating addresses in `constraints` and in `address`.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        let listed = self
            .constraints
            .iter()
            .filter_map(|text| text.strip_prefix(CONSTRAINT));
        listed.chain(self.address.iter().map(String::as_str))
    }

    /// Moves all floating addresses to `address`.
    pub fn separate_addresses(&mut self) {
        self.address = self.addresses().map(str::to_owned).collect();
        self.constraints
            .retain(|text| !text.starts_with(CONSTRAINT));
    }

    /// Moves `address` to the end of `constraints`.
    pub fn inline_addresses(&mut self) {
        let mut known = BTreeSet::from_iter(self.constraints.iter().cloned());
        for address in std::mem::take(&mut self.address) {
            let constraint = format!("{CONSTRAINT}{}", canonical(&address));
            if known.insert(constraint.clone()) {
                self.constraints.push(constraint);
            }
        }
    }

    /// Adds constraints behind the present ones and the addresses. Nodes compare them in order, so another order would
    /// make another version of a running service.
    pub fn add_constraints(&mut self, constraints: impl IntoIterator<Item = String>) {
        for constraint in constraints {
            self.inline_addresses();
            self.constraints.push(constraint);
        }
    }
}
