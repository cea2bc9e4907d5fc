//! The certificates of TLS secrets. Each is served only for the hosts that its project publishes.

use std::sync::Arc;
use std::time::Duration;

use starling_peer::secrets::SecretId;
use starling_services::RouteTable;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::route::Route;
use tokio::time::{Instant, sleep, sleep_until};

use super::Certificates;
use crate::LocalNode;
use crate::certificate::Certificate;

/// Minimum interval between requests to the holders.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between requests to the holders while the routes do not change.
const UPDATE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Provided {
    pub(super) certificate: Arc<Certificate>,
    /// The routes of the secret's project. The last ones remain while the project has none.
    pub(super) routes: Vec<Route>,
}

impl Provided {
    /// The names and wildcards for which [`Provided::is_for`] holds.
    pub(super) fn hosts(&self) -> Vec<String> {
        let is_published = |name: &&String| self.routes.iter().any(|route| route.covers_host(name));
        let names = self.certificate.names.iter().filter(is_published);
        let hosts = self
            .routes
            .iter()
            .filter(|it| !it.is_wildcard())
            .map(|it| &it.name.host);
        let hosts = hosts.filter(|host| self.certificate.is_for(host));
        SortedSet::from_iter(names.chain(hosts).cloned())
            .into_iter()
            .collect()
    }

    pub(super) fn is_for(&self, host: &str) -> bool {
        self.certificate.is_for(host) && self.routes.iter().any(|route| route.covers_host(host))
    }
}

/// Also passes on the requests for DNS challenges, which travel as TLS secrets.
async fn load(
    certificates: &Certificates,
    local: &LocalNode,
    before: &SortedMap<SecretId, Provided>,
) -> SortedMap<SecretId, Provided> {
    let secrets = local.secrets.clone();
    let secrets = starling_spawn::spawn_blocking(move || secrets.certificates()).await;
    let (mut secrets, mut orders) = (secrets.unwrap_or_default(), SortedMap::new());
    secrets.retain(|secret| {
        let Some(order) = secret.dns_order() else {
            return true;
        };
        orders.insert(order.name.clone(), (secret.id.version, order));
        false
    });
    certificates.set_dns_orders(orders);
    let parsed = secrets.into_iter().filter_map(|secret| {
        let read = Certificate::read(String::from_utf8_lossy(&secret.pem).into_owned());
        let warn =
            |error: &String| tracing::warn!(secret = %secret.id, error, "cannot use a TLS secret");
        let mut certificate = read.inspect_err(warn).ok()?;
        certificate.pem.clear();
        let earlier = before
            .iter()
            .find(|(id, _)| id.project == secret.id.project);
        let provided = Provided {
            certificate: Arc::new(certificate),
            routes: earlier.map(|(_, it)| it.routes.clone()).unwrap_or_default(),
        };
        Some((secret.id, provided))
    });
    parsed.collect()
}

/// Keeps the certificates of TLS secrets current. Never returns.
pub(crate) async fn follow(certificates: Certificates, local: LocalNode) {
    let (mut table, mut roster) = (
        RouteTable::new(local.services.clone()),
        local.handle.roster(),
    );
    let mut all = load(&certificates, &local, &SortedMap::new()).await;
    let (mut jobs, mut loaded, mut due) = (Vec::new(), 0, Instant::now());
    loop {
        if !local.secrets.may_serve_tls() {
            // The next update with the grant loads the secrets again.
            (all, loaded, due) = (SortedMap::new(), u64::MAX, Instant::now());
            certificates.set_provided(Vec::new());
            certificates.set_dns_orders(SortedMap::new());
            let _ = roster.changed().await;
            continue;
        }
        let current = table.jobs();
        for (id, provided) in &mut all {
            let own = current.iter().filter(|job| job.project == id.project);
            let routes: Vec<_> = own.flat_map(|job| &job.routes).cloned().collect();
            if !routes.is_empty() {
                provided.routes = routes;
            }
        }
        certificates.set_provided(all.values().cloned().collect());
        let current: Vec<_> = current.iter().map(|job| job.job).collect();
        if current == jobs && Instant::now() < due {
            tokio::select! {
                () = table.changed() => {}
                _ = roster.changed() => {}
                () = sleep_until(due) => {}
            }
            continue;
        }
        match local.secrets.update_certificates().await {
            Ok(changes) if changes != loaded => {
                (all, loaded) = (load(&certificates, &local, &all).await, changes)
            }
            Ok(_) => sleep(MIN_INTERVAL).await,
            Err(error) => tracing::debug!(%error, "cannot update the TLS secrets"),
        }
        (jobs, due) = (current, Instant::now() + UPDATE_INTERVAL);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::Publish;

    use super::*;
    use crate::certificate::tests::pem;

    #[test]
    fn a_project_cannot_provide_the_certificate_of_a_foreign_host() {
        let all = Certificates::default();
        all.set_provided(vec![Provided {
            certificate: Certificate::read(pem(&["*.b.c"], 2100)).unwrap().into(),
            routes: vec![Route::from("own.b.c=80".parse::<Publish>().unwrap())],
        }]);
        assert!(all.find("own.b.c").is_some() && all.has_own("own.b.c", 2_000_000_000));
        assert!(all.find("other.b.c").is_none() && !all.has_own("other.b.c", 2_000_000_000));
        assert_eq!(all.expiries().len(), 1);
        assert_eq!(all.credentials()[0].hosts, ["own.b.c"]);
    }
}
