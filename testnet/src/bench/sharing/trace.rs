//! Replays the pods of Alibaba's GPU cluster trace on some of its nodes.
//!
//! The trace is `cluster-trace-gpu-v2023` (openb) from github.com/alibaba/clusterdata, under CC BY 4.0. See Weng et al.,
//! "Beware of Fragmentation", USENIX ATC 2023. It is not distributed with Starling.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use starling_placement::items::WHOLE;
use starling_placement::{Priority, Resources};
use starling_sorted::Order as _;
use starling_testnet::sim::Durations;

use super::row::{Row, Unit, mean, quantile, rows};
use super::workload::{Instance, Job, Record, Size, Workload};
use super::{Part, Setting, central};

/// Arrivals and durations are this many times faster than in the trace, which spans weeks.
const SPEED_UP: f64 = 100.0;
/// The cluster has nodes until the pods need at most this fraction of its GPUs on average.
const LOAD: f64 = 0.9;
/// The distance between the chosen rows of the node list, which is sorted by type in parts. A prime.
const STRIDE: usize = 131;

#[derive(Deserialize)]
struct Node {
    cpu_milli: u32,
    memory_mib: u32,
    gpu: u8,
}

#[derive(Deserialize)]
struct Pod {
    cpu_milli: u32,
    memory_mib: u32,
    num_gpu: u8,
    gpu_milli: u16,
    qos: Qos,
    creation_time: u32,
    deletion_time: u32,
}

#[derive(Clone, Copy, Deserialize)]
enum Qos {
    Guaranteed,
    #[serde(rename = "LS")]
    LatencySensitive,
    Burstable,
    #[serde(rename = "BE")]
    BestEffort,
}

impl Qos {
    const fn priority(self) -> Priority {
        match self {
            Self::Guaranteed => Priority::System,
            Self::LatencySensitive => Priority::Service,
            Self::Burstable => Priority::Batch,
            Self::BestEffort => Priority::BestEffort,
        }
    }
}

fn size(cpu: u32, mebibytes: u32, gpu: u32) -> Size {
    let resources = Resources {
        cpu,
        memory: u64::from(mebibytes) << 20,
        disk: 0,
    };
    Size { resources, gpu }
}

pub(super) struct Trace {
    /// The nodes with GPUs.
    nodes: Vec<Node>,
    /// Ordered by creation time.
    pods: Vec<Pod>,
}

/// Reads a CSV file, which may be compressed with gzip.
pub(crate) fn read_rows<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>, String> {
    let invalid = |why: &dyn std::error::Error| {
        format!("--data: {}: {why}; see testnet/README.md", path.display())
    };
    let file = File::open(path).map_err(|why| invalid(&why))?;
    let input: Box<dyn Read> = match path.extension().is_some_and(|it| it == "gz") {
        true => Box::new(MultiGzDecoder::new(file)),
        false => Box::new(file),
    };
    let rows: Result<Vec<T>, _> = csv::Reader::from_reader(input).into_deserialize().collect();
    rows.map_err(|why| invalid(&why))
}

impl Trace {
    pub(super) fn read(data: &Path) -> Result<Self, String> {
        let mut nodes: Vec<Node> = read_rows(&data.join("traces/alibaba_openb_nodes.csv"))?;
        let mut pods: Vec<Pod> = read_rows(&data.join("traces/alibaba_openb_pods.csv.gz"))?;
        nodes.retain(|node| node.gpu > 0);
        pods.order_by_key(|pod| pod.creation_time);
        if nodes.is_empty() || pods.is_empty() {
            let data = data.display();
            return Err(format!(
                "--data: Alibaba's trace in {data} has no pods or no GPUs; see testnet/README.md"
            ));
        }
        Ok(Self { nodes, pods })
    }

    /// The pods that exist during `period`, in seconds of the trace. Pods that fit on no chosen node are omitted.
    fn workload(&self, seed: u64, period: &Range<u32>) -> Workload {
        let seconds = |from: u32, to: u32| f64::from(to.saturating_sub(from)) / SPEED_UP;
        let until = seconds(period.start, period.end).ceil().max(1.0);
        let mut workload = Workload {
            seed,
            until,
            ..Workload::default()
        };
        let mut demand = 0.0;
        for pod in self
            .pods
            .iter()
            .filter(|pod| pod.creation_time < period.end && pod.deletion_time > period.start)
        {
            let start = pod.creation_time.max(period.start);
            let need = size(
                pod.cpu_milli,
                pod.memory_mib,
                u32::from(pod.num_gpu) * u32::from(pod.gpu_milli),
            );
            demand +=
                f64::from(need.gpu) * seconds(start, pod.deletion_time.min(period.end)) / until;
            let durations =
                Durations::Fixed(Duration::from_secs_f64(seconds(start, pod.deletion_time)));
            let job = Job::new(
                seconds(period.start, start),
                workload.jobs.len(),
                need,
                1,
                durations,
            );
            workload.jobs.push(Job {
                priority: pod.qos.priority(),
                ..job
            });
        }
        for node in self
            .nodes
            .iter()
            .cycle()
            .skip(seed as usize % self.nodes.len())
            .step_by(STRIDE)
            .take(self.nodes.len())
        {
            workload.machines.push(size(
                node.cpu_milli,
                node.memory_mib,
                u32::from(node.gpu) * WHOLE,
            ));
            if LOAD * gpus(&workload) >= demand {
                break;
            }
        }
        let machines = &workload.machines;
        let fits = |need: &Size| {
            machines
                .iter()
                .any(|it| need.resources.fits(&it.resources) && need.gpu <= it.gpu)
        };
        workload.jobs.retain(|job| fits(&job.need));
        workload
            .jobs
            .iter_mut()
            .for_each(|job| job.home %= machines.len());
        workload
    }

    /// A quick run replays a tenth of the pods from the first half of the trace, and a full run the second half.
    pub(super) fn measure(&self, setting: &Setting<'_>) -> Result<Vec<Row>, String> {
        let tenths = if setting.quick { [3, 4] } else { [5, 10] };
        let [from, to] =
            tenths.map(|tenth| self.pods[(self.pods.len() - 1) * tenth / 10].creation_time);
        let runs = setting.run(1, |seed| self.workload(seed, &(from..to)))?;
        Ok(runs
            .iter()
            .flat_map(|(workload, record)| compare(workload, record))
            .collect())
    }
}

/// The cluster's GPUs in thousandths.
fn gpus(workload: &Workload) -> f64 {
    workload.machines.iter().map(|it| f64::from(it.gpu)).sum()
}

fn compare(workload: &Workload, record: &Record) -> Vec<Row> {
    let central = central::preempting(workload);
    let sides = [record, &central];
    let gpu = |it: &Instance| workload.jobs[it.job].need.gpu;
    let peak = sides.map(|record| {
        let machines = workload.machines.iter().enumerate();
        let peaks = machines.map(|(at, size)| {
            record.peak(|it| u32::from(it.machine == at) * gpu(it)) / f64::from(size.gpu)
        });
        peaks.fold(0.0, f64::max)
    });
    let gpu_time = |is_evicted: bool| {
        sides.map(|record| {
            let instances = record
                .instances
                .iter()
                .filter(|it| it.is_evicted == is_evicted);
            let time = instances.map(|it| it.time_in(&(0.0..workload.until)) * f64::from(gpu(it)));
            time.sum::<f64>() / gpus(workload) / workload.until
        })
    };
    let waits = sides.map(|record| record.waits(workload));
    let waiting = waits
        .each_ref()
        .map(|waits| waits.iter().filter(|wait| wait.is_infinite()).count() as f64);
    let evictions =
        sides.map(|record| record.instances.iter().filter(|it| it.is_evicted).count() as f64);
    let row = rows(Part::Alibaba, workload.machines.len());
    let mut found = vec![
        row("peak use of a node's GPUs", Unit::Number, peak).target("1.00", |it, _| it <= 1.0),
        row("GPU time in useful work", Unit::Fraction, gpu_time(false)),
        row(
            "GPU time lost by preemption",
            Unit::Fraction,
            gpu_time(true),
        ),
        row("evictions", Unit::Count, evictions),
        row(
            &format!("pods not started at the end, of {}", workload.jobs.len()),
            Unit::Count,
            waiting,
        ),
    ];
    for priority in [Priority::Service, Priority::Batch, Priority::BestEffort] {
        // A pod that has not started has waited until the end.
        let waits = waits.each_ref().map(|waits| {
            let jobs = workload
                .jobs
                .iter()
                .zip(waits)
                .filter(|(job, _)| job.priority == priority);
            jobs.map(|(job, wait)| wait.min(workload.until - job.at))
        });
        found.extend([
            row(
                &format!("mean wait, {priority}"),
                Unit::Seconds,
                waits.clone().map(mean),
            ),
            row(
                &format!("p90 wait, {priority}"),
                Unit::Seconds,
                waits.map(|waits| quantile(waits, 0.9)),
            ),
        ]);
    }
    found
}
