//! The hosts that projects are about to publish, which no list of jobs shows yet.
//!
//! A node reserves a deployer's new hosts before it asks the other admins, so of two concurrent requests at least one
//! sees the other.

use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use starling_api::{ApiError, NodeRef};
use starling_engine::Engine;
use starling_http::backend::projects::{HostReservation, ProjectHost};
use starling_peer::call::{self, PendingHostList};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::NodeId;
use starling_wire::replicas::MAX_OWNERS;

use crate::{Cluster, NodeService};

/// The hosts of each request in progress on this node.
#[derive(Clone, Debug, Default)]
pub struct ReservedHosts(Arc<Mutex<SortedMap<u64, Vec<ProjectHost>>>>);

/// Reserves the hosts of a request until dropped.
struct Guard(ReservedHosts, u64);

impl ReservedHosts {
    fn reserve(&self, hosts: Vec<ProjectHost>) -> Guard {
        let mut requests = self.0.lock();
        let request = requests.last_key_value().map_or(0, |(last, _)| last + 1);
        requests.insert(request, hosts);
        Guard(self.clone(), request)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// The hosts of the declared services that should run. Their jobs may not exist yet.
fn declared_hosts(engine: &Engine) -> Vec<ProjectHost> {
    let (table, mut hosts) = (engine.declarations(), SortedSet::new());
    let goals = table.services(None).filter_map(|it| table.goal(it));
    for goal in goals.filter(|goal| goal.runs) {
        let names = goal.spec.published();
        hosts.extend(names.map(|it| (goal.spec.project.clone(), it.host.clone())));
    }
    hosts.into_iter().collect()
}

impl NodeService {
    pub(crate) async fn pending_hosts(&self) -> Result<PendingHostList, ApiError> {
        // A request ends after its declaration is stored, so this order misses no host.
        let reserved = self
            .reserved_hosts
            .0
            .lock()
            .values()
            .flatten()
            .cloned()
            .collect();
        Ok((reserved, self.read(declared_hosts).await?))
    }
}

impl Cluster {
    pub(crate) async fn host_reservation(
        &self,
        hosts: Vec<ProjectHost>,
    ) -> Result<HostReservation, ApiError> {
        let guard = self.local.reserved_hosts.reserve(hosts);
        let (mut reserved, mut declared) = self.local.pending_hosts().await?;
        let others = self.other_admins().await?;
        let reachable: SortedMap<NodeId, NodeRef> = self.others().await?.into_iter().collect();
        let asked = others.keys().filter(|node| reachable.contains_key(node));
        let asked = asked.map(async |node| {
            let answer = starling_peer::ask(&self.net, *node, &call::PendingHosts).await;
            (*node, answer)
        });
        let mut silent = others.clone();
        for (node, answer) in join_all(asked.collect::<Vec<_>>()).await {
            if let Ok(pending) = answer {
                reserved.extend(pending.0);
                declared.extend(pending.1);
                silent.remove(&node);
            }
        }
        Ok(HostReservation {
            guard: Box::new(guard),
            reserved,
            declared,
            admins: others.len() + 1,
            may_miss_jobs: silent.len() >= MAX_OWNERS,
            silent: silent.into_values().collect(),
        })
    }

    /// The other admins in the membership log. Gossip forgets those that stay away.
    async fn other_admins(&self) -> Result<SortedMap<NodeId, NodeRef>, ApiError> {
        let (roster, me) = (self.local.handle.roster().borrow().clone(), self.net.node());
        let named = move |engine: &Engine| {
            let admins = roster.members().iter();
            let admins = admins.filter(|(node, _)| **node != me && roster.is_admin(node));
            let admins = admins.map(|(node, listed)| {
                let name = engine.member_name(node).unwrap_or(&listed.name).to_owned();
                let id = node.to_string();
                (*node, NodeRef { id, name })
            });
            admins.collect()
        };
        self.local.read(named).await
    }
}
