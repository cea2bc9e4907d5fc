//! Metrics of ingress requests and certificates.

use starling_ingress::Ingress;

use super::Page;

/// Writes nothing unless this is an ingress node.
pub(super) fn ingress(page: &mut Page, ingress: &Ingress) {
    let Some(connections) = ingress.connections() else {
        return;
    };
    page.one(
        "ingress_connections",
        "gauge",
        "Open connections from outside the cluster.",
        connections,
    );
    page.head(
        "ingress_answers_total",
        "counter",
        "Responses to ingress requests, by status class.",
    );
    for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"]
        .into_iter()
        .zip(ingress.answers())
    {
        page.line("ingress_answers_total", &[("status", class)], count);
    }
    page.head(
        "ingress_certificate_end_seconds",
        "gauge",
        "Expiry time of each certificate that is served, in seconds since 1970.",
    );
    for (name, until) in ingress.certificate_expiries() {
        page.line("ingress_certificate_end_seconds", &[("name", &name)], until);
    }
}
