//! `starling profile`: measures a task under contention for one resource at a time.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use serde::Serialize;
use starling_api::text::report;
use starling_api::{Client, JobDetail, JobRequest, NodeView, Target, TaskState};
use starling_probe::{Calibration, Hardware, Kind, Rates};
use starling_sorted::Order as _;
use tokio::time::{Instant, sleep};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{signals, units};

/// Time for which the load runs before a trial starts, so that the sensors and the canary reflect it.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// Interval between job status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for a task to start or stop.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(20);
/// Trials are repeated until this much time has passed, up to `MAX_TRIALS` times.
const MIN_TRIAL_DURATION: Duration = Duration::from_secs(2);
const MAX_TRIALS: usize = 3;
/// Maximum number of settings.
const MAX_SETTINGS: usize = 40;
/// Seconds added to the timeouts of trials and load generators, which stop them if the client has died.
const TIMEOUT_MARGIN_S: u64 = 30;
/// File in the data directory that holds the machine's calibration.
const CALIBRATION: &str = "probe.json";

/// Measure a job's sensitivity to CPU, cache, memory, disk and network contention
///
/// Runs trials of the job's task on this machine, first alone and then next to a load generator for one resource at a
/// time, and shows the slowdown. The results count towards the job's class like any other run. A long-running task must
/// report progress through STARLING_PROGRESS.
///
/// Trials have all the side effects of the task, so do not profile a job that must run only once. Ctrl-C stops the
/// trials and the load generators.
#[derive(Args, Debug)]
pub struct ProfileArgs {
    /// Job name or ID
    job: String,
    /// Resources to load
    #[arg(
        long = "resource",
        value_name = "RESOURCE",
        value_delimiter = ',',
        default_value = "cpu,cache,memory,disk,network"
    )]
    resources: Vec<Kind>,
    /// Load intensity, as a percentage of the time
    #[arg(
        long = "intensity",
        value_name = "PERCENT",
        value_delimiter = ',',
        default_value = "50,100",
        value_parser = clap::value_parser!(u8).range(1..=100)
    )]
    intensities: Vec<u8>,
    /// Maximum run time of each trial, in seconds
    #[arg(long, value_name = "S", default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=600))]
    limit: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// The result for one setting.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Profiled {
    /// The loaded resource; omitted for the baseline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resource: Option<Kind>,
    /// Load intensity, in percent.
    pub(crate) intensity: u8,
    /// Number of trials.
    pub(crate) copies: usize,
    /// Median seconds per trial or per unit of work.
    pub(crate) seconds: f64,
    /// Whether `seconds` is per unit of work.
    pub(crate) per_unit: bool,
    /// Slowdown relative to the baseline.
    pub(crate) slowdown: f64,
}

/// The loaded resource and the intensity, or `None` for the baseline.
type Setting = Option<(Kind, u8)>;

/// The duration of one trial.
#[derive(Clone, Copy, Debug)]
struct Timing {
    seconds: f64,
    per_unit: bool,
}

pub(crate) async fn profile(args: ProfileArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let mut settings = vec![None];
    for kind in &args.resources {
        settings.extend(
            args.intensities
                .iter()
                .map(|percent| Some((*kind, *percent))),
        );
    }
    // Repeat the baseline at the end, because the machine's conditions may drift.
    settings.push(None);
    if settings.len() > MAX_SETTINGS {
        return Err(CliError::Usage(format!(
            "too many settings: {} (maximum {MAX_SETTINGS}); specify fewer resources or intensities",
            settings.len()
        )));
    }
    let mut bench = Bench::new(&client, &args).await?;
    let mut stop = signals::Stop::new()?;
    let done = tokio::select! {
        done = bench.all(&settings) => Some(done),
        () = stop.asked() => None,
    };
    // Clean up even after an error or an interrupt.
    let cleared = bench.clear().await;
    let Some(done) = done else {
        output::note("stopped");
        cleared?;
        return Ok(ExitCode::from(signals::INTERRUPTED));
    };
    let profile = done?;
    cleared?;
    if args.json {
        output::json(&profile)?;
    } else {
        output::line(&profile_table(&profile, Style::of_stdout()))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs trials and load generators on this machine.
struct Bench<'a> {
    client: &'a Client,
    copy: JobRequest,
    on: String,
    exe: String,
    /// Path of the calibration file, for the load generators.
    calibration: Option<String>,
    limit: Duration,
    /// Jobs that may still be running.
    open: Vec<String>,
    /// The submit in progress. It outlives an interrupt, because its job may already run.
    submitting: Option<BoxFuture<'a, Result<String, CliError>>>,
}

impl<'a> Bench<'a> {
    async fn new(client: &'a Client, args: &ProfileArgs) -> Result<Self, CliError> {
        let Target::Unix(socket) = client.target() else {
            return Err(CliError::Usage(
                "profile requires the local daemon; use --data-dir instead of --api".to_owned(),
            ));
        };
        let job = client.job(&args.job).await?;
        let nodes = client.nodes().await?.items;
        let here = nodes.iter().find(|node| node.is_self);
        let here = here.ok_or_else(|| {
            CliError::Other("the daemon's node list does not include itself".into())
        })?;
        let same = nodes.iter().filter(|node| node.name == here.name).count();
        if same > 1 {
            return Err(CliError::Other(format!(
                "{same} nodes are named {}, but trials are placed by node name; restart this node with a unique --name",
                here.name
            )));
        }
        let exe = std::env::current_exe()?;
        let exe = exe.to_str().map(str::to_owned);
        let exe = exe
            .ok_or_else(|| CliError::Other("the path of this program is not valid UTF-8".into()))?;
        let dir = socket.parent().unwrap_or_else(|| Path::new("."));
        let calibration = calibrate(&std::path::absolute(dir)?);
        Ok(Self {
            client,
            copy: trial_request(&job, here, args.limit),
            on: here.name.clone(),
            exe,
            calibration,
            limit: Duration::from_secs(args.limit),
            open: Vec::new(),
            submitting: None,
        })
    }

    async fn all(&mut self, settings: &[Setting]) -> Result<Vec<Profiled>, CliError> {
        let each = (self.limit.max(MIN_TRIAL_DURATION * 2) + SETTLE_DELAY).as_secs();
        let most = each * u64::try_from(settings.len()).unwrap_or(u64::MAX);
        output::note(&format!(
            "{} settings on {}, {} at most",
            settings.len(),
            self.on,
            units::span(most.saturating_mul(1_000))
        ));
        let mut found: Vec<(Setting, Vec<Timing>)> = Vec::new();
        for setting in settings {
            let took = self.one(*setting).await?;
            let name = setting.map_or_else(
                || "alone".to_owned(),
                |(kind, percent)| format!("{kind} at {percent}%"),
            );
            output::note(&format!("{name}: {}", format_timings(&took)));
            match found.iter_mut().find(|(known, _)| known == setting) {
                Some((_, known)) => known.extend(took),
                None => found.push((*setting, took)),
            }
        }
        summarize(&found)
    }

    /// Runs the trials for one setting.
    async fn one(&mut self, setting: Setting) -> Result<Vec<Timing>, CliError> {
        let press = match setting {
            None => None,
            Some((kind, percent)) => {
                let seconds =
                    self.limit.max(MIN_TRIAL_DURATION * 2) + SETTLE_DELAY + TRANSITION_TIMEOUT;
                let request = self.press(kind, percent, seconds.as_secs() + TIMEOUT_MARGIN_S);
                let job = self.submit(&request).await?;
                self.wait(&job, |job| {
                    job.tasks
                        .iter()
                        .any(|task| task.state == TaskState::Running)
                })
                .await?;
                sleep(SETTLE_DELAY).await;
                Some(job)
            }
        };
        let mut took: Vec<Timing> = Vec::new();
        let begin = Instant::now();
        while took.len() < MAX_TRIALS && (took.is_empty() || begin.elapsed() < MIN_TRIAL_DURATION) {
            took.extend(self.run_trial().await?);
        }
        if let Some(job) = press {
            self.end(&job).await?;
        }
        Ok(took)
    }

    /// Runs one trial until it exits or its rate is known. Fails on a timeout.
    async fn run_trial(&mut self) -> Result<Option<Timing>, CliError> {
        let request = self.copy.clone();
        let job = self.submit(&request).await?;
        let until = Instant::now() + self.limit + TRANSITION_TIMEOUT;
        let began = self
            .wait(&job, |job| {
                !job.tasks.iter().any(|task| is_to_start(task.state))
            })
            .await?;
        let until = if began.summary.state.is_over() {
            until
        } else {
            Instant::now() + self.limit
        };
        let took = loop {
            let detail = self.client.job(&job).await?;
            let Some(task) = detail.tasks.first() else {
                return Err(CliError::Other(
                    "the trial task no longer exists".to_owned(),
                ));
            };
            let rate = task
                .progress
                .as_ref()
                .and_then(|reported| reported.per_second);
            if let Some(rate) = rate.filter(|rate| *rate > 0.0) {
                break Some(Timing {
                    seconds: 1.0 / rate,
                    per_unit: true,
                });
            }
            if task.state == TaskState::Succeeded {
                let ran = task.ended_at_ms.zip(task.started_at_ms);
                let ran = ran.map_or(0, |(ended, started)| ended.saturating_sub(started));
                #[allow(clippy::cast_precision_loss)]
                break Some(Timing {
                    seconds: ran.max(1) as f64 / 1e3,
                    per_unit: false,
                });
            }
            if task.state.is_over() {
                let why = task.reason.as_deref().unwrap_or("unknown reason");
                return Err(CliError::Other(format!("a trial {}: {why}", task.state)));
            }
            if Instant::now() >= until {
                break None;
            }
            sleep(POLL_INTERVAL).await;
        };
        self.end(&job).await?;
        if took.is_none() {
            return Err(CliError::Other(format!(
                "a trial did not finish within {} or report progress through STARLING_PROGRESS; try a larger --limit",
                units::span(u64::try_from(self.limit.as_millis()).unwrap_or(u64::MAX))
            )));
        }
        Ok(took)
    }

    /// Returns the job request for a load generator.
    fn press(&self, kind: Kind, percent: u8, seconds: u64) -> JobRequest {
        let words = [
            "press",
            kind.name(),
            &percent.to_string(),
            &seconds.to_string(),
        ];
        let command = [self.exe.as_str()].into_iter().chain(words);
        let command = command.chain(self.calibration.as_deref());
        JobRequest {
            name: Some(format!("press-{kind}-{percent}")),
            class: Some(format!("press/{kind}/{percent}")),
            constraints: vec![format!("name={}", self.on)],
            timeout: Some(format!("{seconds}s").into()),
            ..JobRequest::new(command)
        }
    }

    async fn submit(&mut self, request: &JobRequest) -> Result<String, CliError> {
        let (client, request) = (self.client, request.clone());
        let submit = async move { Ok(client.submit(&request).await?.job) };
        let reply = self.submitting.insert(submit.boxed()).await;
        self.submitting = None;
        let job = reply?;
        self.open.push(job.clone());
        Ok(job)
    }

    /// Waits until `holds` is true of a job or the job has finished.
    async fn wait(
        &self,
        job: &str,
        holds: impl Fn(&JobDetail) -> bool,
    ) -> Result<JobDetail, CliError> {
        let until = Instant::now() + TRANSITION_TIMEOUT;
        loop {
            let detail = self.client.job(job).await?;
            if holds(&detail) || detail.summary.state.is_over() {
                return Ok(detail);
            }
            if Instant::now() >= until {
                let waits = detail.tasks.first().and_then(|task| task.waits_for.clone());
                let waits = waits.unwrap_or_else(|| "its node".to_owned());
                return Err(CliError::Other(format!(
                    "timed out: job {job} waits for {waits}"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops a job and waits for its end.
    async fn end(&mut self, job: &str) -> Result<(), CliError> {
        if !self.client.job_summary(job).await?.state.is_over() {
            // The stop may fail because the job has just finished.
            let stopped = self.client.stop_job(job).await;
            let finished = self.wait(job, |job| job.summary.state.is_over()).await;
            if finished.is_err() {
                stopped?;
                finished?;
            }
        }
        self.open.retain(|open| open != job);
        Ok(())
    }

    /// Stops all remaining jobs.
    async fn clear(&mut self) -> Result<(), CliError> {
        let reply = OptionFuture::from(self.submitting.take()).await;
        let mut outcome = reply.transpose().map(|job| self.open.extend(job));
        for job in self.open.clone() {
            let ended = self.end(&job).await;
            outcome = outcome.and(ended);
        }
        outcome
    }
}

const fn is_to_start(state: TaskState) -> bool {
    matches!(state, TaskState::Pending | TaskState::Starting)
}

/// Calibrates the load generators unless that was done before, so that they can report their share of a resource.
/// Returns the path of the calibration file if it is valid UTF-8.
fn calibrate(dir: &Path) -> Option<String> {
    let file = dir.join(CALIBRATION);
    let mut calibration = Calibration::load(&file, Hardware::here());
    if calibration.rates.is_none() {
        output::note("calibrating this machine (once, about two seconds)");
        calibration.rates = Some(Rates::measure(calibration.hardware(), dir));
        if let Err(error) = calibration.save(&file) {
            output::note(&format!("cannot save the calibration: {}", report(&error)));
        }
    }
    file.to_str().map(str::to_owned)
}

/// Returns a request for one trial on the local node. It keeps the name, command and class, so that its measurements
/// count towards the same class.
fn trial_request(job: &JobDetail, here: &NodeView, limit: u64) -> JobRequest {
    let seconds = limit + TIMEOUT_MARGIN_S;
    JobRequest {
        count: 1,
        constraints: vec![format!("name={}", here.name)],
        restart: None,
        attempts: None,
        timeout: Some(format!("{seconds}s").into()),
        partition: None,
        reconcile: None,
        replace_after: None,
        max_slowdown: None,
        publish: Vec::new(),
        ..job.spec.clone()
    }
}

fn format_timings(took: &[Timing]) -> String {
    let each = took.iter().map(|took| {
        if took.per_unit {
            format!("{:.4} per second", 1.0 / took.seconds)
        } else {
            format!("{:.2}s", took.seconds)
        }
    });
    each.collect::<Vec<_>>().join(", ")
}

/// Computes the median of each setting and its ratio to the baseline.
fn summarize(found: &[(Setting, Vec<Timing>)]) -> Result<Vec<Profiled>, CliError> {
    let kinds = |reported: bool| {
        found
            .iter()
            .flat_map(|(_, took)| took)
            .filter(move |t| t.per_unit == reported)
    };
    if kinds(true).next().is_some() && kinds(false).next().is_some() {
        return Err(CliError::Other(
            "cannot compare the trials: only some of them reported progress".to_owned(),
        ));
    }
    let mut all: Vec<Profiled> = Vec::new();
    for (setting, took) in found {
        let mut seconds: Vec<f64> = took.iter().map(|took| took.seconds).collect();
        seconds.order_by(f64::total_cmp);
        let Some(median) = seconds.get(seconds.len() / 2).copied() else {
            continue;
        };
        let alone = all.first().map_or(median, |alone| alone.seconds);
        all.push(Profiled {
            resource: setting.map(|(kind, _)| kind),
            intensity: setting.map_or(0, |(_, percent)| percent),
            copies: took.len(),
            seconds: median,
            per_unit: took.first().is_some_and(|took| took.per_unit),
            slowdown: median / alone,
        });
    }
    Ok(all)
}

pub(crate) fn profile_table(profile: &[Profiled], style: Style) -> String {
    let unit = profile.first().is_some_and(|alone| alone.per_unit);
    let speed = if unit { ">PER SECOND" } else { ">TIME" };
    let mut rows = Rows::new(&["LOAD", ">INTENSITY", speed, ">SLOWDOWN", ">TRIALS"]);
    for row in profile {
        let pressed = row.resource.map_or("none", Kind::name);
        let intensity = row.resource.map(|_| format!("{}%", row.intensity));
        rows.row(
            Tone::Plain,
            [
                pressed.to_owned(),
                intensity.unwrap_or_default(),
                if row.per_unit {
                    format!("{:.2}", 1.0 / row.seconds)
                } else {
                    format!("{:.2}s", row.seconds)
                },
                format!("{:.2}", row.slowdown),
                row.copies.to_string(),
            ],
        );
    }
    rows.render(style)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn took(seconds: f64, per_unit: bool) -> Timing {
        Timing { seconds, per_unit }
    }

    #[test]
    fn medians_are_compared_with_the_baseline() {
        let found = [
            (
                None,
                vec![took(2.0, false), took(2.2, false), took(1.0, false)],
            ),
            (Some((Kind::Cpu, 50)), vec![took(3.0, false)]),
        ];
        let profile = summarize(&found).unwrap();
        assert_eq!((profile[0].seconds, profile[0].copies), (2.0, 3));
        assert!((profile[1].slowdown - 1.5).abs() < 1e-9);
        let table = profile_table(
            &profile,
            Style {
                colours: false,
                width: usize::MAX,
            },
        );
        let expected = "\
LOAD  INTENSITY   TIME  SLOWDOWN  TRIALS
none             2.00s      1.00       3
cpu         50%  3.00s      1.50       1
";
        assert_eq!(table, expected, "\n{table}");
    }

    #[test]
    fn rates_and_durations_do_not_mix() {
        let found = [
            (None, vec![took(2.0, true)]),
            (Some((Kind::Disk, 100)), vec![took(3.0, false)]),
        ];
        assert!(summarize(&found).is_err());
    }
}
