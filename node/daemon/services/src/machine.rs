//! Service names for programs on the host. An interface connects the host to a namespace with the service addresses,
//! and systemd-resolved, if it runs, sends queries for `.internal` there. Other servers may have names in that zone
//! too, so queries that match no service are forwarded.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Stdio;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use starling_exec::SharedNetwork;
use starling_sorted::SortedSet;
use tokio::process::Command;
use tokio::time::timeout;

use crate::dns::{self, Lookup, Names};
use crate::endpoint::{Service, ServiceQuery};
use crate::names::{ZONE, of_task, records, strip_port};
use crate::namespace::Namespace;
use crate::proxies::{Proxies, Subnet};
use crate::resolv_conf;
use crate::segment::Segment;

/// The host's address and prefix length in that network. The range is reserved for benchmarks, so it hides no real
/// network.
pub(crate) const SUBNET: Subnet = Subnet {
    address: Ipv4Addr::new(198, 19, 83, 1),
    prefix: 24,
};
/// Timeout for one `resolvectl` command.
const RESOLVECTL_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves names until the future is dropped.
pub(crate) async fn serve(proxies: Proxies) {
    if let Err(problem) = answer(proxies).await {
        tracing::warn!("programs on this machine cannot resolve service names: {problem}");
    }
}

async fn answer(proxies: Proxies) -> Result<(), String> {
    let (gateway, prefix) = (SUBNET.address, SUBNET.prefix);
    let (namespace, interface) = Namespace::beside(gateway, prefix, proxies.descriptors()).await?;
    let network = SharedNetwork::new("", gateway, prefix);
    proxies.directory().follow();
    let segment = Segment::open(&network, namespace, proxies.clone()).await?;
    let resolver = segment.resolver();
    let sockets = segment.dns_sockets(resolver)?;
    segment.activate().await?;
    let names = MachineNames { proxies, segment };
    let served = dns::serve(sockets, names);
    let configured = async {
        match configure_resolved(&interface.to_string(), resolver).await {
            Ok(()) => {
                tracing::info!(%resolver, "programs on this machine can resolve service names")
            }
            Err(problem) => tracing::info!(
                %resolver, %problem,
                "to resolve service names on this machine, forward the `internal` domain to this resolver"
            ),
        }
    };
    tokio::join!(served, configured);
    Ok(())
}

/// Configures systemd-resolved to use the resolver on an interface for the zone, and for nothing else.
async fn configure_resolved(interface: &str, resolver: Ipv4Addr) -> Result<(), String> {
    let (resolver, zone) = (resolver.to_string(), format!("~{}", &ZONE[1..]));
    for (what, value) in [
        ("dns", &*resolver),
        ("domain", &zone),
        ("default-route", "no"),
    ] {
        let run = Command::new("resolvectl")
            .args([what, interface, value])
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let late = |_| "resolvectl timed out".to_owned();
        let output = timeout(RESOLVECTL_TIMEOUT, run).await.map_err(late)?;
        let output = output.map_err(|error| format!("resolvectl: {error}"))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(format!("resolvectl: {}", stderr.trim()));
        }
    }
    Ok(())
}

/// Resolves the cluster's services by job name.
struct MachineNames {
    proxies: Proxies,
    segment: Segment,
}

impl Names for MachineNames {
    async fn look_up(&self, name: &str, kind: RecordType, _: IpAddr) -> Option<Lookup> {
        if name == &ZONE[1..] {
            return Some(Lookup::Nothing);
        }
        let Some(bare) = name.strip_suffix(ZONE) else {
            return Some(Lookup::Refused(ResponseCode::Refused));
        };
        let directory = self.proxies.directory();
        directory.settle().await;
        let named = directory.endpoints(|endpoint| !endpoint.name.is_empty());
        let named = named.into_iter().map(|located| located.endpoint);
        let sleepers = directory.sleepers(|_| true).into_iter();
        let services = named
            .chain(sleepers.map(|sleeper| sleeper.endpoint))
            .map(|endpoint| (endpoint.project, endpoint.name))
            .collect();
        let roster = directory.engine().roster().borrow().clone();
        let restricted = roster.restricted_projects();
        let Some(query) = resolve_name(strip_port(bare).1, &services, &restricted) else {
            return Some(Lookup::Shared(code_without_service(
                bare,
                &services,
                &restricted,
            )));
        };
        let Some(address) = self.segment.address(&query).await else {
            return Some(Lookup::Refused(ResponseCode::NXDomain));
        };
        Some(records(kind, address, name, || directory.ready(&query)))
    }

    async fn upstream(&self) -> Vec<IpAddr> {
        resolv_conf::beyond(self.segment.resolver().into()).await
    }

    fn admits(&self, from: IpAddr) -> bool {
        self.segment.subnet().contains(from)
    }
}

/// The response code for a name that is not a service. NXDOMAIN would also deny all names below it (RFC 8020).
fn code_without_service(
    name: &str,
    services: &SortedSet<(String, String)>,
    restricted: &SortedSet<&str>,
) -> ResponseCode {
    let suffix = format!(".{name}");
    let is_below = |(project, service): &(String, String)| {
        let whole = format!("{service}.{project}").to_ascii_lowercase();
        whole.trim_end_matches('.').ends_with(&suffix)
    };
    let service = ["_tcp.", "_udp."].map(|label| name.strip_prefix(label));
    let mut service = service.into_iter().flatten();
    if services.iter().any(is_below)
        || service.any(|it| resolve_name(it, services, restricted).is_some())
    {
        ResponseCode::NoError
    } else {
        ResponseCode::NXDomain
    }
}

/// Resolves `SERVICE.PROJECT`, or `SERVICE` if that is unique, among these (project, name) pairs. Either form may be
/// prefixed with a task index. The `restricted` projects have only the first form.
fn resolve_name(
    name: &str,
    services: &SortedSet<(String, String)>,
    restricted: &SortedSet<&str>,
) -> Option<ServiceQuery> {
    let find = |text: &str| {
        let is_whole = |(project, name): &&(String, String)| match &project[..] {
            "" => name.eq_ignore_ascii_case(text),
            // The job `vault.eu` of `shop` would take a name of the project `eu.shop`.
            project if restricted.contains(project) && name.contains('.') => false,
            project => format!("{name}.{project}").eq_ignore_ascii_case(text),
        };
        let mut named = services.iter().filter(|(project, name)| {
            name.eq_ignore_ascii_case(text) && !restricted.contains(&**project)
        });
        let only = || named.next().filter(|_| named.next().is_none());
        let (project, name) = services.iter().find(is_whole).or_else(only)?.clone();
        Some(Service::Job { project, name })
    };
    if let Some(service) = find(name) {
        return Some(service.into());
    }
    let (index, name) = of_task(name)?;
    Some(ServiceQuery {
        index: Some(index),
        ..find(name)?.into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_exists_if_names_below_it_do() {
        let services = [("Shop".to_owned(), "db".to_owned())].into();
        for name in ["shop", "_tcp.db", "_udp.db.shop"] {
            assert_eq!(
                code_without_service(name, &services, &SortedSet::new()),
                ResponseCode::NoError
            );
        }
        for name in ["nas", "hop", "web.shop", "_tcp.web"] {
            let code = code_without_service(name, &services, &SortedSet::new());
            assert_eq!(code, ResponseCode::NXDomain);
        }
    }

    #[test]
    fn a_name_resolves_only_if_it_is_unambiguous() {
        let service = |(project, name): (&str, &str)| (project.to_owned(), name.to_owned());
        let services = [("", "dns"), ("shop", "db"), ("zoo", "db"), ("zoo", "Web")];
        let services = services.map(service).into();
        let resolve_name =
            |name| resolve_name(name, &services, &SortedSet::new()).map(|query| query.to_string());
        for (name, expected) in [
            ("dns", Some("dns")),
            ("db.shop", Some("shop/db")),
            ("1.db.zoo", Some("task 1 of zoo/db")),
            ("web", Some("zoo/Web")),
            ("0.web", Some("task 0 of zoo/Web")),
            ("db", None),
            ("shop", None),
            ("x.dns", None),
        ] {
            assert_eq!(resolve_name(name).as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn a_restricted_project_gets_only_names_below_its_own() {
        let services = [
            ("home", "db"),
            ("shop", "db"),
            ("shop", "nas"),
            ("shop", "vault.bank"),
            ("shop", "web.eu"),
        ];
        let services = services.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
        let found = |name| {
            Some(
                resolve_name(name, &services, &["shop"].into())?
                    .service
                    .to_string(),
            )
        };
        assert_eq!(found("nas.shop").as_deref(), Some("shop/nas"));
        assert_eq!(found("db").as_deref(), Some("home/db"));
        for name in ["nas", "0.nas", "vault.bank", "web.eu.shop"] {
            assert_eq!(found(name), None, "{name}");
        }
    }
}
