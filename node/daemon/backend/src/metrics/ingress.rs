//! Metrics of ingress requests and certificates.

use starling_ingress::Ingress;
use starling_services::Totals;

use super::Page;

/// Writes nothing unless this is an ingress node.
pub(super) fn ingress(page: &mut Page, (ingress, totals): &(Ingress, Totals)) {
    if !ingress.is_on() {
        return;
    }
    page.one(
        "ingress_connections",
        "gauge",
        "Open connections from outside the cluster.",
        totals.ingress.open,
    );
    page.one(
        "ingress_queued_total",
        "counter",
        "Times that clients had to wait because too many connections were open.",
        totals.ingress.queued,
    );
    page.one(
        "ingress_refused_total",
        "counter",
        "Connections and HTTP/2 requests that were refused at a limit.",
        totals.ingress.refused,
    );
    page.head(
        "ingress_answers_total",
        "counter",
        "Responses to ingress requests, by status class.",
    );
    for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"]
        .into_iter()
        .zip(totals.answers)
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
