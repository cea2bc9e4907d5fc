//! Finds the ready tasks on this node that do not accept connections at a published port.

use std::time::Duration;

use futures::future::join_all;
use starling_sorted::SortedMap;
use starling_wire::JobId;
use tokio::time::timeout;

use crate::directory::Directory;

/// Maximum time for the list of tasks, and for a connection. A slower task is not reported.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of connections for one report.
const MAX_PROBES: usize = 256;

impl Directory {
    /// Describes each closed port. A port whose last connection succeeded is not tried again.
    pub async fn closed_ports(&self) -> Vec<(JobId, String)> {
        let (local, mut ports) = (self.local(), SortedMap::new());
        let mut subscription = local.listen();
        let _ = timeout(PROBE_TIMEOUT, subscription.wait_for(Option::is_some)).await;
        let Some(ready) = local.ready() else {
            return Vec::new();
        };
        for endpoint in &ready.report.endpoints {
            let jobs = ready
                .report
                .routes
                .iter()
                .filter(|it| it.job == endpoint.task.job);
            for route in jobs.flat_map(|it| &it.routes) {
                if ports.len() < MAX_PROBES && !local.has_accepted(endpoint.key(), route.name.port)
                {
                    ports.insert(
                        (endpoint.key(), route.name.port),
                        format!(
                            "{}{} does not reach task {}",
                            route.name.host,
                            route.name.path,
                            endpoint.label()
                        ),
                    );
                }
            }
        }
        let probes = ports.into_iter().map(|((key, port), text)| async move {
            let cause = timeout(PROBE_TIMEOUT, local.connect(key, port, None))
                .await
                .ok()?
                .err()?;
            Some((
                key.0.job,
                format!("{text}: {cause}; `starling logs` shows whether it is starting or failing, and otherwise the published port is wrong"),
            ))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }
}
