//! A database beside a recurring backup.

use serde_json::json;

use super::lab::{LONG_QUERY, Lab, REDIS, merged, on};
use super::{Bound, Figures, figure};

/// Compresses until it is stopped.
const BACKUP: &str = "while :; do xz -T2 -c sample >/dev/null; done";

/// The backup is tied to the database's machine, or free. The other machine has an idle service with a large reservation.
pub(super) async fn backup(lab: &Lab) -> Figures {
    lab.postgres("db", &on(0)).await?;
    lab.serve(
        "cache",
        REDIS,
        &merged(on(1), &json!({ "request": { "cpu": 0.6 } })),
    )
    .await?;
    let p95 = async || lab.pgbench(("db", 0), LONG_QUERY, (15, 12)).await;
    let mut figures = Vec::new();
    for (name, keys) in [("tied", on(0)), ("free", json!({}))] {
        let (mut alone, mut beside) = (0.0, 0.0);
        for run in 1..=4 {
            let counts = f64::from(run >= 3) / 2.0;
            alone += counts * p95().await?;
            let job = lab.submit(name, BACKUP, &keys).await?;
            beside += counts * p95().await?;
            lab.cluster.end(&job).await?;
        }
        figures.push(figure(
            format!("p95 beside a {name} backup from its third run, ms"),
            beside,
            None,
        ));
        figures.push(figure(
            format!("p95 beside a {name} backup / alone"),
            beside / alone,
            Bound::AtMost(1.3),
        ));
    }
    Ok(figures)
}
