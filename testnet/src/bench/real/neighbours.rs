//! A database and its noisy neighbours.

use serde_json::json;

use super::lab::{FFMPEG, GUNICORN, LONG_QUERY, Lab, REDIS, merged, on, pause};
use super::{BenchError, Bound, Figures, figure};

/// Trials on each machine.
const TRIALS: u32 = 5;
/// Compresses until it is stopped.
const BACKUP: &str = "while :; do xz -T2 -c sample >/dev/null; done";
/// The neighbours that are idle, or nearly so.
const INNOCENT: [&str; 4] = [
    REDIS,
    GUNICORN,
    "exec sleep 1000",
    "while sleep 2; do cksum sample; done",
];

/// Runs three episodes of 6 seconds. Returns whether the noisy class was named, and the number of other classes that were.
async fn trial(lab: &Lab, node: usize, db: &str, number: u32) -> Result<(bool, usize), BenchError> {
    let (noisy, quiet) = (
        format!("noisy{node}-{number}"),
        format!("quiet{node}-{number}-"),
    );
    let mut jobs = Vec::new();
    for (at, script) in INNOCENT.iter().enumerate() {
        jobs.push(
            lab.submit(
                &format!("{quiet}{at}"),
                script,
                &merged(
                    on(node),
                    &json!({ "restart": "always", "expose": ["auto"] }),
                ),
            )
            .await?,
        );
    }
    let script = if number.is_multiple_of(2) {
        BACKUP.to_owned()
    } else {
        format!("exec {FFMPEG} 9999 -")
    };
    for _ in 0..3 {
        pause(6).await;
        let job = lab.submit(&noisy, &script, &on(node)).await?;
        pause(6).await;
        lab.cluster.end(&job).await?;
    }
    for job in jobs {
        lab.cluster.end(&job).await?;
    }
    pause(3).await;
    let named = lab.client().job_performance(db).await?.slowed_by;
    Ok((
        named.iter().any(|it| it.class == noisy),
        named
            .iter()
            .filter(|it| it.class.starts_with(&quiet))
            .count(),
    ))
}

pub(super) async fn blame(lab: &Lab) -> Figures {
    let machine = async |node: usize| {
        let name = format!("db{node}");
        let db = lab.postgres(&name, &on(node)).await?;
        let trials = async {
            let mut results = Vec::new();
            for number in 0..TRIALS {
                results.push(trial(lab, node, &db, number).await?);
            }
            Ok(results)
        };
        tokio::select! {
            results = trials => results,
            ended = lab.pgbench((&name, node), LONG_QUERY, (10, 600)) => ended.map(|_| Vec::new()),
        }
    };
    let results = <[_; 2]>::from(tokio::try_join!(machine(0), machine(1))?).concat();
    let (named, blamed) = (
        results.iter().filter(|it| it.0).count(),
        results.iter().map(|it| it.1).sum::<usize>(),
    );
    Ok(vec![
        figure(
            "noisy neighbours named, of 10",
            named as f64,
            Bound::AtLeast(9.0),
        ),
        figure(
            "idle neighbours blamed, of 40",
            blamed as f64,
            Bound::AtMost(2.0),
        ),
    ])
}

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
