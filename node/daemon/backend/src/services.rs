//! API views of services.

use starling_api::{Answer, ApiError, EndpointView, ServiceView};
use starling_sorted::{Order as _, SortedMap};
use starling_views::views;
use starling_wire::Publish;

use crate::Cluster;

impl Cluster {
    /// The services of the cluster, sorted by project and name.
    pub(crate) async fn list_services(&self) -> Result<Answer<ServiceView>, ApiError> {
        let directory = &self.local.services;
        directory.settle().await;
        let others = self.others().await?.into_iter();
        let silent = others.filter(|(node, _)| !directory.has_endpoints_of(*node));
        let silent = silent.map(|(_, name)| name).collect();
        let mut ready = directory.endpoints(|endpoint| !endpoint.name.is_empty());
        ready.order_by_key(|located| located.endpoint.key());
        let nodes = ready.iter().map(|located| located.node).collect::<Vec<_>>();
        let name = move |engine: &starling_engine::Engine| {
            let names = nodes
                .into_iter()
                .map(|node| (node, views::node_ref(engine, &node)));
            names.collect::<SortedMap<_, _>>()
        };
        let names = self.local.read(name).await?;
        let mut services: SortedMap<(String, String), ServiceView> = SortedMap::new();
        let open = directory.totals().await.tasks;
        let ready = ready.into_iter().map(|located| {
            let connections = open.get(&located.endpoint.key()).copied().unwrap_or(0);
            let view = EndpointView {
                task: located.endpoint.task.to_string(),
                node: names.get(&located.node).cloned().unwrap_or_default(),
                ports: located.endpoint.ports.clone(),
                udp: located.endpoint.udp.clone(),
                connections: connections.try_into().unwrap_or(u64::MAX),
            };
            (located.endpoint, Some(view))
        });
        let asleep = directory.sleepers(|sleeper| sleeper.is_asleep).into_iter();
        for (endpoint, view) in ready.chain(asleep.map(|sleeper| (sleeper.endpoint, None))) {
            let (project, name) = (endpoint.project, endpoint.name);
            let service = services.entry((project.clone(), name.clone()));
            let service = service.or_insert_with(|| ServiceView {
                name,
                project,
                publish: Vec::new(),
                endpoints: Vec::new(),
            });
            for Publish { host, path, .. } in endpoint.publish {
                let name = host + &path;
                if !service.publish.contains(&name) {
                    service.publish.push(name);
                }
            }
            service.endpoints.extend(view);
        }
        Ok(Answer {
            items: services.into_values().collect(),
            silent,
        })
    }
}
