//! Metrics of the proxy.

use starling_services::Totals;

use super::Page;

/// Renders the connection metrics.
pub(crate) fn service_connections(totals: &Totals, failures: u64) -> String {
    let mut page = Page::default();
    let loads = [("inbound", totals.inbound), ("outbound", totals.outbound)];
    let name = "service_connections";
    page.head(
        name,
        &["direction"],
        "gauge",
        "Open connections to services by name.",
    );
    for (direction, load) in loads {
        page.line(name, &[("direction", direction)], load.open);
    }
    let name = "service_connections_queued_total";
    page.head(
        name,
        &["direction"],
        "counter",
        "Connections to services that had to wait because too many were open.",
    );
    for (direction, load) in loads {
        page.line(name, &[("direction", direction)], load.queued);
    }
    let name = "service_connections_refused_total";
    page.head(
        name,
        &["direction"],
        "counter",
        "Connections to services that were refused because too many were open.",
    );
    for (direction, load) in loads {
        page.line(name, &[("direction", direction)], load.refused);
    }
    page.one(
        "proxy_failures_total",
        "counter",
        "Times that the proxy process died or hung, and was restarted.",
        failures,
    );
    page.0
}
