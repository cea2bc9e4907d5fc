//! Batch jobs that report no progress.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use serde_json::json;
use tokio::time::Instant;

use super::lab::{FFMPEG, Lab, durations, merged, on, pause};
use super::{BenchError, Bound, Figures, figure};

const TRIALS: usize = 10;
/// The least size of an item in bytes. The greatest is 30 times that.
const MIN_ITEM: f64 = 2e5;
/// Stands for a machine that is 1.5 times slower: it suspends the last background process for a third of the time.
/// It waits with `read`, because the files that each `sleep` loads would count as a tenth more input.
const SLOWED: &str = "& p=$!; bash -c 'exec 3<> <(:); while read -t 0.1 -u 3; kill -STOP $0; \
    do read -t 0.05 -u 3; kill -CONT $0; done' $p & wait $p";

/// Writes the files `item.0` and so on, which are random parts of the sample.
fn write_items(lab: &Lab, count: usize) -> Result<(), BenchError> {
    let mut rng = ChaCha12Rng::seed_from_u64(lab.seed);
    let written = std::fs::read(lab.file("sample")).and_then(|sample| {
        (0..count).try_for_each(|at| {
            let size = ((MIN_ITEM * 30_f64.powf(rng.random())) as usize).min(sample.len());
            std::fs::write(
                lab.file(&format!("item.{at}")),
                &sample[rng.random_range(..=sample.len() - size)..][..size],
            )
        })
    });
    written.map_err(BenchError::io("cannot write the items"))
}

fn compress(first: usize) -> String {
    format!("xz -T1 -c item.$(({first} + STARLING_INDEX)) >/dev/null")
}

/// Each trial has its own class. The slower machine alternates, so that no class learns from the others.
pub(super) async fn faster(lab: &Lab) -> Figures {
    write_items(lab, 6 * TRIALS)?;
    let train = async |node: usize| {
        for trial in 0..TRIALS {
            let script =
                compress(6 * trial + 3 * node) + if node == trial % 2 { "" } else { SLOWED };
            lab.run(
                &format!("pack{trial}"),
                &script,
                &merged(on(node), &json!({ "count": 3, "max_parallel": 1 })),
            )
            .await?;
        }
        Ok::<_, BenchError>(())
    };
    tokio::try_join!(train(0), train(1))?;
    pause(15).await;
    let mut found = 0.0;
    for trial in 0..TRIALS {
        let job = lab
            .submit(&format!("pack{trial}"), "exec sleep 60", &json!({}))
            .await?;
        let task = lab.cluster.task(&job, |it| it.node.is_some()).await?;
        found += f64::from(
            task.node
                .is_some_and(|it| it.name == format!("node-{}", trial % 2)),
        );
        lab.cluster.end(&job).await?;
        pause(1).await;
    }
    Ok(vec![figure(
        "next item on the faster node, %",
        100.0 * found / TRIALS as f64,
        Bound::AtLeast(85.0),
    )])
}

/// One machine first gets large inputs, and the other small ones. Ideally both are then busy until a job ends.
pub(super) async fn items(lab: &Lab) -> Figures {
    write_items(lab, 80)?;
    let [large, small] =
        [0, 1].map(|node| merged(on(node), &json!({ "count": 3, "max_parallel": 1 })));
    let script = compress(0);
    tokio::try_join!(
        lab.run("pack", "xz -T1 -c sample sample >/dev/null", &large),
        lab.run("pack", &script, &small)
    )?;
    pause(12).await;
    let (began, mut work) = (Instant::now(), 0.0);
    for first in [0, 40] {
        work += durations(
            &lab.run(
                "pack",
                &compress(first),
                &json!({ "count": 40, "request": { "cpu": 0.9 } }),
            )
            .await?,
        )
        .sum::<f64>();
    }
    Ok(vec![figure(
        "duration / ideal",
        began.elapsed().as_secs_f64() / (work / 2.0),
        Bound::AtMost(1.1),
    )])
}

/// The deadline is 1.25 times the run time without one.
pub(super) async fn deadline(lab: &Lab) -> Figures {
    lab.run(
        "input",
        "for i in 1 2 3; do cat sample; done >input",
        &json!({}),
    )
    .await?;
    let mut figures = Vec::new();
    for (name, script, keys) in [
        (
            "xz",
            "exec xz -T2 -c input >/dev/null".to_owned(),
            json!({ "progress": { "file": "input" } }),
        ),
        ("ffmpeg", format!("exec {FFMPEG} 80 -"), json!({})),
    ] {
        let time = async |keys| {
            let began = Instant::now();
            lab.run(name, &script, &keys)
                .await
                .map(|_| began.elapsed().as_secs_f64())
        };
        let plain = time(json!({})).await?;
        let with = time(merged(
            keys,
            &json!({ "target": { "finish": format!("{:.0}ms", 1_250.0 * plain) } }),
        ))
        .await?;
        figures.push(figure(format!("{name} without a target, s"), plain, None));
        figures.push(figure(
            format!("{name} with a deadline / without"),
            with / plain,
            Bound::AtMost(1.25),
        ));
    }
    Ok(figures)
}
