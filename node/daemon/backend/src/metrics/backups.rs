//! Metrics of backups, on the holders of their settings.

use starling_backup::schedule::State;

use super::Page;

pub(crate) fn backups(state: Option<State>, now_ms: u64) -> String {
    let mut page = Page::default();
    page.optional(
        "backup_healthy",
        "gauge",
        "1 unless backups have failed or are partial, overdue, damaged or paused.",
        state
            .as_ref()
            .map(|it| u8::from(it.problem(now_ms).is_none())),
    );
    page.optional(
        "backup_complete_timestamp_seconds",
        "gauge",
        "Start of the last complete backup, or 0.",
        state.map(|it| it.record.complete_ms.unwrap_or(0) / 1_000),
    );
    page.0
}
