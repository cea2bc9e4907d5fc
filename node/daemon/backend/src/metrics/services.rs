//! Metrics of the service proxy.

use starling_services::Directory;

use super::Page;

/// Renders the connection metrics.
pub(crate) fn service_connections(directory: &Directory) -> String {
    let mut page = Page::default();
    let limits = [directory.inbound(), directory.outbound()];
    let name = "service_connections";
    page.head(name, "gauge", "Open connections to services by name.");
    for limit in limits {
        page.line(name, &[("direction", limit.direction())], limit.open());
    }
    let name = "service_connections_refused_total";
    page.head(
        name,
        "counter",
        "Connections to services that were refused because too many were open.",
    );
    for limit in limits {
        page.line(name, &[("direction", limit.direction())], limit.refused());
    }
    page.0
}
