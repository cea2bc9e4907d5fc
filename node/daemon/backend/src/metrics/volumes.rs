//! Metrics of the volumes whose home is this node.

use starling_engine::{Engine, VolumeStatus};
use starling_views::volumes::copies;

use super::Page;

pub(super) fn volumes(page: &mut Page, engine: &Engine) {
    page.one(
        "volume_failovers_total",
        "counter",
        "Groups of volumes that this node promoted because their home was lost.",
        engine.volume_failovers(),
    );
    let all = engine.volume_status();
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&VolumeStatus) -> Option<u64>| {
        page.head(name, &["volume"], "gauge", help);
        for status in &all {
            if let Some(value) = value(status) {
                page.line(name, &[("volume", &status.volume)], value);
            }
        }
    };
    gauge(
        "volume_copies",
        "Copies of each volume on other nodes.",
        &|status| Some(copies(engine, &status.volume).len() as u64),
    );
    gauge(
        "volume_copies_wanted",
        "Copies requested by the jobs of each volume.",
        &|status| Some(status.wanted_copies.into()),
    );
    gauge(
        "volume_copy_timestamp_seconds",
        "Start time of the newest copy of each volume, in seconds since 1970.",
        &|status| Some(copies(engine, &status.volume).first()?.taken_at_ms / 1_000),
    );
    gauge(
        "volume_copy_overdue",
        "1 if the volume has had writes without a copy for too long.",
        &|status| Some(status.is_overdue.into()),
    );
    gauge(
        "volume_unavailable",
        "1 if the volume's data is lost or is being restored.",
        &|status| Some(status.unavailable.is_some().into()),
    );
}
