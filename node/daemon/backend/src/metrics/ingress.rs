//! Metrics of ingress requests and certificates.

use starling_ingress::Ingress;
use starling_services::Totals;

use super::Page;

/// Writes no values unless this is an ingress node.
pub(super) fn ingress(page: &mut Page, (ingress, totals): &(Ingress, Totals)) {
    let is_on = ingress.is_on();
    page.optional(
        "ingress_connections",
        "gauge",
        "Open connections from outside the cluster.",
        is_on.then_some(totals.ingress.open),
    );
    page.optional(
        "ingress_queued_total",
        "counter",
        "Times that clients had to wait because too many connections were open.",
        is_on.then_some(totals.ingress.queued),
    );
    page.optional(
        "ingress_refused_total",
        "counter",
        "Connections and HTTP/2 requests that were refused at a limit.",
        is_on.then_some(totals.ingress.refused),
    );
    page.head(
        "ingress_answers_total",
        &["status"],
        "counter",
        "Responses to ingress requests, by status class.",
    );
    for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"]
        .into_iter()
        .zip(totals.answers)
        .filter(|_| is_on)
    {
        page.line("ingress_answers_total", &[("status", class)], count);
    }
    page.head(
        "ingress_certificate_end_seconds",
        &["name"],
        "gauge",
        "Expiry time of each certificate that is served, in seconds since 1970.",
    );
    for (name, until) in ingress.certificate_expiries().into_iter().filter(|_| is_on) {
        page.line("ingress_certificate_end_seconds", &[("name", &name)], until);
    }
}
