//! Metrics of log shipping.

use starling_local::shipping::Shipper;

use super::Page;

pub(crate) fn shipping(shipper: Option<&Shipper>) -> String {
    let mut page = Page::default();
    if let Some(totals) = shipper.map(Shipper::totals) {
        for (name, help, value) in [
            (
                "log_lines_shipped_total",
                "Lines that were sent to the receiver of logs.",
                totals.shipped_lines,
            ),
            (
                "log_lines_dropped_total",
                "Lines that the receiver was too slow for, or refused.",
                totals.dropped_lines,
            ),
            (
                "log_bytes_missed_total",
                "Output that was deleted before it could be shipped.",
                totals.missed_bytes,
            ),
        ] {
            page.one(name, "counter", help, value);
        }
    }
    page.0
}
