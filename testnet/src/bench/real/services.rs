//! Services that report nothing.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::lab::{GUNICORN, LONG_QUERY, Lab, REDIS, merged, on, pause};
use super::{BenchError, Bound, Figures, figure};
use crate::bench::procs::usage_of;
use crate::bench::sharing::quantile;
use crate::bench::targets::live::{HOST, fetch};

/// The percentage of a core that learning may add to a daemon.
pub(super) const MAX_OVERHEAD: f64 = 0.3;
const RATES: [u32; 3] = [1, 10, 50];

/// The p95 in milliseconds of clients that each wait for their answer. A failed request takes forever.
async fn browse(ingress: SocketAddr, clients: usize, seconds: u64) -> f64 {
    let end = Instant::now() + Duration::from_secs(seconds);
    let client = |_| async move {
        let mut millis = Vec::new();
        while Instant::now() < end {
            let (latency, ()) = tokio::join!(
                fetch(ingress, Instant::now()),
                sleep(Duration::from_millis(100))
            );
            millis.push(latency.map_or(f64::INFINITY, |it| 1e3 * it.as_secs_f64()));
        }
        millis
    };
    quantile(
        (0..clients)
            .map(client)
            .collect::<JoinSet<_>>()
            .join_all()
            .await
            .concat(),
        0.95,
    )
}

/// Each rate has its own server, which is idle at first. The slowest gets about 250 requests.
pub(super) async fn costs(lab: &Lab) -> Figures {
    const SECONDS: u32 = 250;
    for rate in RATES {
        lab.postgres(&format!("pg{rate}"), &on(0)).await?;
        lab.serve(&format!("redis{rate}"), REDIS, &on(0)).await?;
    }
    lab.serve("web", GUNICORN, &merged(on(0), &json!({ "publish": HOST })))
        .await?;
    pause(120).await;
    let load = async |rate: u32| {
        let (pg, redis) = (format!("pg{rate}"), format!("redis{rate}"));
        let command = format!(
            "redis-cli {{}} -r {} -i {} incr n",
            rate * SECONDS,
            1.0 / f64::from(rate)
        );
        tokio::try_join!(
            lab.pgbench((&pg, 1), 3_000, (rate, SECONDS.into())),
            lab.call(&redis, 1, &command)
        )
    };
    tokio::try_join!(load(RATES[0]), load(RATES[1]), load(RATES[2]), async {
        Ok(browse(lab.ingress, 1, 50).await)
    })?;
    let classes = lab.client().classes().await?.items;
    let cost = |name: &str| {
        Some(
            classes
                .iter()
                .find(|it| it.name == name)?
                .cells
                .iter()
                .find(|it| it.column.starts_with("platform:"))?
                .value,
        )
    };
    let (mut figures, mut known) = (Vec::new(), usize::from(cost("web").is_some()));
    for (name, class, most) in [("PostgreSQL", "pg", 1.25), ("Redis", "redis", 2.0)] {
        let costs =
            RATES.map(|rate| cost(&format!("{class}{rate}")).map_or(f64::NAN, |it| 1e6 * it));
        known += costs.iter().filter(|it| it.is_finite()).count();
        figures.extend(
            RATES.iter().zip(costs).map(|(rate, cost)| {
                figure(format!("{name} at {rate}/s, microseconds"), cost, None)
            }),
        );
        figures.push(figure(
            format!("{name}: highest / lowest cost"),
            quantile(costs, 1.0) / quantile(costs, 0.0),
            Bound::AtMost(most),
        ));
    }
    figures.push(figure(
        "services with a speed, of 7",
        known as f64,
        Bound::AtLeast(7.0),
    ));
    Ok(figures)
}

pub(super) async fn latency(lab: &Lab) -> Figures {
    let mut figures = Vec::new();
    for (name, keys, settling, aim) in [
        ("without a target", json!({}), 2, None),
        (
            "with p95 = 500ms",
            json!({ "count": "1..8", "target": { "p95": "500ms" } }),
            75,
            Some(Bound::AtMost(500.0)),
        ),
    ] {
        let job = lab
            .serve("web", GUNICORN, &merged(keys, &json!({ "publish": HOST })))
            .await?;
        browse(lab.ingress, 10, settling).await;
        figures.push(figure(
            format!("gunicorn {name}: p95, ms"),
            browse(lab.ingress, 10, 20).await,
            aim,
        ));
        lab.cluster.end(&job).await?;
    }
    if lab.learns {
        let job = lab
            .postgres(
                "db",
                &merged(
                    on(0),
                    &json!({ "target": { "p95": "200ms", "by_name": true } }),
                ),
            )
            .await?;
        let seen = lab.pgbench(("db", 1), LONG_QUERY, (15, 30)).await?;
        let shown = lab
            .client()
            .job_performance(&job)
            .await?
            .requests
            .map_or(f64::NAN, |it| it.p95_ms);
        figures.push(figure(
            "error of PostgreSQL's p95 by name, %",
            100.0 * (shown / seen - 1.0).abs(),
            Bound::AtMost(10.0),
        ));
    }
    Ok(figures)
}

pub(super) async fn overhead(lab: &Lab) -> Figures {
    let keys = merged(
        on(1),
        &json!({ "restart": "always", "expose": ["auto"], "request": { "cpu": 0.02 } }),
    );
    for at in 0..30 {
        lab.submit(&format!("redis{at}"), REDIS, &keys).await?;
    }
    let used = || {
        lab.cluster.fleet.members[1]
            .pid()
            .and_then(usage_of)
            .ok_or_else(|| BenchError::Wrong("the daemon has exited".to_owned()))
    };
    pause(40).await;
    let before = used()?.cpu;
    pause(30).await;
    Ok(vec![figure(
        "daemon CPU, % of a core",
        100.0 * (used()?.cpu - before) / 30.0,
        None,
    )])
}
