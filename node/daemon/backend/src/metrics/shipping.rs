//! Metrics of log shipping.

use starling_local::shipping::Shipper;

use super::Page;

pub(crate) fn shipping(shipper: Option<&Shipper>) -> String {
    let mut page = Page::default();
    let totals = shipper.map(Shipper::totals);
    for (name, help, value) in [
        (
            "log_lines_shipped_total",
            "Lines that were sent to the receiver of logs.",
            totals.as_ref().map(|it| it.shipped_lines),
        ),
        (
            "log_lines_dropped_total",
            "Lines that the receiver refused.",
            totals.as_ref().map(|it| it.dropped_lines),
        ),
        (
            "log_bytes_missed_total",
            "Output that was deleted before it could be shipped.",
            totals.as_ref().map(|it| it.missed_bytes),
        ),
    ] {
        page.optional(name, "counter", help, value);
    }
    page.0
}
