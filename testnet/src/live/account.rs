//! Reconstructs the outcome of a case from the events that real daemons stored.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_api::{Event, EventKind};
use starling_sim::sim::outages::{Outages, Services, Time};
use starling_sorted::{SortedMap, SortedSet};

use crate::case::{Case, FaultKind};
use crate::outcome::{Messages, Moment, Outcome, Replicas, TaskFate};

/// Number of samples in a run's time series.
const MOMENTS: u32 = 200;

/// Identifies a task by its job's index in the case and its index in the job.
type Key = (u32, u32);

/// Data collected from the daemons after a run.
#[derive(Clone, Debug, Default)]
pub struct LiveResults {
    /// The daemons' events, in any order.
    pub events: Vec<Event>,
    /// Whether every node saw all others alive at the end.
    pub converged: bool,
    /// Duration of the run.
    pub length: Duration,
}

/// Maps the nodes, jobs and times of a real run to those of its case.
#[derive(Clone, Debug)]
pub struct Account<'a> {
    /// The case that was run.
    pub case: &'a Case,
    /// Name of the node that represents each machine.
    pub names: &'a [String],
    /// Index in the case of each accepted job, by job ID.
    pub jobs: &'a SortedMap<String, u32>,
    /// Start of the run, in milliseconds since the Unix epoch.
    pub began_at_ms: u64,
}

/// A state change. Simultaneous steps are applied in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Ends(Key, u32, bool),
    Reconciled(Key, u32),
    Down(u32),
    Back(u32),
    Dead(u32),
    Starts(Key, u32),
}

/// The state of the replay.
struct Replay<'a> {
    case: &'a Case,
    /// The first task of each job.
    first: Vec<usize>,
    tasks: Vec<TaskFate>,
    /// Machine and start time of each running instance of each task.
    instances: SortedMap<Key, SortedMap<u32, Duration>>,
    /// The interval in which two instances of a task ran.
    doubles: SortedMap<Key, (Duration, Duration)>,
    up: SortedSet<u32>,
    outages: Outages,
    services: Services,
    course: Vec<Moment>,
    /// Number of tasks that finished since the last sample, and the sum of their response times.
    lately: (u32, f64),
}

impl Account<'_> {
    /// Converts the results into the simulator's outcome format, without message counts. Every task that
    /// finished counts as successful. Use [`Account::outcome_with_failures`] if tasks can fail for good.
    pub fn outcome(&self, policy: &str, results: &LiveResults) -> Outcome {
        self.outcome_with_failures(policy, results, &BTreeSet::new())
    }

    /// Like [`Account::outcome`], but the tasks in `failed` (`JOB.INDEX`) count as lost. Events have no typed exit
    /// status, so the caller must take it from the tasks' states.
    pub fn outcome_with_failures(
        &self,
        policy: &str,
        results: &LiveResults,
        failed: &BTreeSet<String>,
    ) -> Outcome {
        self.outcome_with_replicas(policy, results, failed).0
    }

    /// Like [`Account::outcome_with_failures`], and also returns the number of service replicas over time.
    pub fn outcome_with_replicas(
        &self,
        policy: &str,
        results: &LiveResults,
        failed: &BTreeSet<String>,
    ) -> (Outcome, Replicas) {
        let mut steps = self.steps(&results.events, failed);
        steps.sort();
        let mut replay = Replay::new(self.case);
        let every = (results.length / MOMENTS).max(Duration::from_millis(1));
        let mut next = every;
        for (at, step) in steps.into_iter().filter(|(at, _)| *at <= results.length) {
            while next < at {
                replay.note(next);
                next += every;
            }
            replay.take(at, step);
        }
        while next <= results.length {
            replay.note(next);
            next += every;
        }
        let end = moment(results.length);
        let duplicate_seconds = replay.duplicate_seconds(results.length);
        let outcome = Outcome {
            policy: policy.to_owned(),
            seed: self.case.seed,
            tasks: replay.tasks,
            messages: Messages::default(),
            course: replay.course,
            end: results.length,
            converged: Some(results.converged),
            duplicate_seconds,
            recovery: replay.outages.recovery(),
            availability: replay.services.availability(end),
            events: results.events.len() as u64,
            digest: "none (real runs are not deterministic)".to_owned(),
            violations: Vec::new(),
        };
        (outcome, replay.services.replicas(Time::ZERO))
    }

    fn steps(&self, events: &[Event], failed: &BTreeSet<String>) -> Vec<(Duration, Step)> {
        let mut steps = Vec::new();
        for fault in &self.case.faults {
            match &fault.what {
                FaultKind::Crash { machines, tasks } => {
                    let down = machines.iter().filter(|_| *tasks);
                    steps.extend(down.map(|machine| (fault.at, Step::Down(*machine))));
                }
                FaultKind::Boot { machines } => {
                    steps.extend(machines.iter().map(|m| (fault.at, Step::Back(*m))));
                }
                _ => {}
            }
        }
        let reported = events.iter().filter_map(|event| {
            let at = event.at_ms.checked_sub(self.began_at_ms)?;
            Some((Duration::from_millis(at), self.step(event, failed)?))
        });
        steps.extend(reported);
        steps
    }

    fn step(&self, event: &Event, failed: &BTreeSet<String>) -> Option<Step> {
        let named = &event.subject.as_ref()?.name;
        let machine = self.names.iter().position(|name| name == named)?;
        let machine = u32::try_from(machine).ok()?;
        let task = || {
            let (job, index) = event.task.as_ref()?.rsplit_once('.')?;
            Some((*self.jobs.get(job)?, index.parse().ok()?))
        };
        Some(match event.kind {
            EventKind::NodeDead => Step::Dead(machine),
            EventKind::TaskStarted => Step::Starts(task()?, machine),
            EventKind::TaskRetried => Step::Ends(task()?, machine, false),
            EventKind::TaskEnded => {
                Step::Ends(task()?, machine, !failed.contains(event.task.as_ref()?))
            }
            EventKind::TaskReconciled => Step::Reconciled(task()?, machine),
            _ => return None,
        })
    }
}

impl<'a> Replay<'a> {
    fn new(case: &'a Case) -> Self {
        let (mut tasks, mut first) = (Vec::new(), Vec::new());
        let mut services = Services::default();
        for (index, job) in (0..).zip(&case.jobs) {
            first.push(tasks.len());
            if job.is_service() {
                services.add(index, u32::try_from(job.tasks.len()).unwrap_or(u32::MAX));
            }
            tasks.extend((0..).zip(&job.tasks).map(|(at, work)| TaskFate {
                job: index,
                index: at,
                submitted: job.at,
                started: None,
                ended: None,
                machine: None,
                starts: 0,
                ideal: *work,
            }));
        }
        Self {
            case,
            first,
            tasks,
            instances: SortedMap::new(),
            doubles: SortedMap::new(),
            up: (0..).take(case.machines.len()).collect(),
            outages: Outages::default(),
            services,
            course: Vec::new(),
            lately: (0, 0.0),
        }
    }

    fn take(&mut self, at: Duration, step: Step) {
        match step {
            Step::Down(machine) => {
                self.up.remove(&machine);
                self.outages.went_down(machine, moment(at));
                let here = self
                    .instances
                    .iter()
                    .filter(|(_, instances)| instances.contains_key(&machine));
                let here: Vec<Key> = here.map(|(task, _)| *task).collect();
                for task in here {
                    // The task is not displaced if another instance is running.
                    if self
                        .instances
                        .get(&task)
                        .is_some_and(|instances| instances.len() == 1)
                    {
                        self.outages.displaced(task, moment(at));
                    }
                    self.remove_instance(task, machine, at);
                }
            }
            Step::Back(machine) => {
                self.up.insert(machine);
                self.outages.came_back(machine);
            }
            Step::Dead(machine) => self.outages.noticed(machine, moment(at)),
            Step::Starts(task, machine) => self.starts(task, machine, at),
            Step::Ends(task, machine, succeeded) => self.ends(task, machine, succeeded, at),
            Step::Reconciled(task, machine) => {
                let others = self
                    .instances
                    .get(&task)
                    .into_iter()
                    .flat_map(SortedMap::keys);
                let others: Vec<u32> = others.copied().filter(|other| *other != machine).collect();
                for other in others {
                    self.remove_instance(task, other, at);
                }
                self.end_duplicate(task, at);
            }
        }
    }

    fn starts(&mut self, task: Key, machine: u32, at: Duration) {
        // Another owner may report the same start later.
        let is_finished = self.fate(task).is_none_or(|fate| fate.ended.is_some());
        let instances = self.instances.entry(task).or_default();
        if is_finished || instances.contains_key(&machine) {
            return;
        }
        // An instance that exits during a partition is not reported, but it cannot run longer than its work.
        let earlier = instances.values().min().copied();
        instances.insert(machine, at);
        let is_first = instances.len() == 1;
        if let Some(earlier) = earlier {
            let work = self.fate(task).map_or(Duration::ZERO, |fate| fate.ideal);
            self.doubles
                .insert(task, (at, earlier.saturating_add(work)));
        }
        if is_first {
            self.services.change(task, true, moment(at));
        }
        self.outages.runs(task, moment(at));
        if let Some(fate) = self.fate(task) {
            fate.started = Some(at);
            fate.machine = Some(machine);
            fate.starts += 1;
        }
    }

    fn ends(&mut self, task: Key, machine: u32, succeeded: bool, at: Duration) {
        let instances = self.instances.get(&task);
        let began = instances
            .and_then(|instances| instances.get(&machine))
            .copied();
        if !succeeded {
            return self.remove_instance(task, machine, at);
        }
        let instances = instances.into_iter().flat_map(SortedMap::keys);
        let instances: Vec<u32> = instances.copied().collect();
        for copy in instances {
            self.remove_instance(task, copy, at);
        }
        self.end_duplicate(task, at);
        let Some(fate) = self.fate(task).filter(|fate| fate.ended.is_none()) else {
            return;
        };
        fate.started = began.or(fate.started);
        fate.machine = Some(machine);
        fate.ended = Some(at);
        let response = at.saturating_sub(fate.submitted).as_secs_f64();
        self.lately = (self.lately.0 + 1, self.lately.1 + response);
    }

    /// Records that at most one instance of a task is running.
    fn end_duplicate(&mut self, task: Key, at: Duration) {
        if let Some((_, until)) = self.doubles.get_mut(&task) {
            *until = at.min(*until);
        }
    }

    fn duplicate_seconds(&self, end: Duration) -> f64 {
        let doubles = self.doubles.values();
        let each = doubles.map(|(from, until)| end.min(*until).saturating_sub(*from));
        each.sum::<Duration>().as_secs_f64()
    }

    /// Records that an instance of a task has stopped.
    fn remove_instance(&mut self, task: Key, machine: u32, at: Duration) {
        let Some(instances) = self.instances.get_mut(&task) else {
            return;
        };
        if instances.remove(&machine).is_some() && instances.is_empty() {
            self.instances.remove(&task);
            self.services.change(task, false, moment(at));
        }
    }

    fn fate(&mut self, (job, index): Key) -> Option<&mut TaskFate> {
        let first = self.first.get(job as usize)?;
        let fate = self.tasks.get_mut(first + index as usize);
        fate.filter(|fate| fate.job == job)
    }

    fn note(&mut self, at: Duration) {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let came = self.case.jobs.iter().take_while(|job| job.at <= at);
        let came: usize = came.map(|job| job.tasks.len()).sum();
        let over = self
            .tasks
            .iter()
            .filter(|fate| fate.ended.is_some())
            .count();
        let (ended, responses) = std::mem::take(&mut self.lately);
        let running = self.instances.len();
        self.course.push(Moment {
            at,
            up: count(self.up.len()),
            running: count(running),
            waiting: count(came.saturating_sub(over + running)),
            view_age: f64::NAN,
            ended,
            response: responses / f64::from(ended),
            messages: 0,
        });
    }
}

/// Converts an offset from the start of the run to the simulator's time type.
fn moment(at: Duration) -> Time {
    Time::ZERO + at
}

#[cfg(test)]
mod tests {
    use starling_api::NodeRef;

    use super::*;

    const SCENARIO: &str = r#"
name = "some"
[[cluster.machines]]
count = 2
[workload]
rate = 1
duration = "2s"
jobs = 1
length = "5s"
[[fault]]
at = "10s"
for = "20s"
kind = "crash"
machines = [1]
"#;

    fn event(at_ms: u64, kind: EventKind, task: Option<&str>, subject: &str, how: &str) -> Event {
        let node = |name: &str| NodeRef {
            id: String::new(),
            name: name.to_owned(),
        };
        Event {
            seq: 1,
            at_ms,
            node: node("a"),
            kind,
            job: None,
            task: task.map(str::to_owned),
            subject: Some(node(subject)),
            message: how.to_owned(),
        }
    }

    #[test]
    fn duplicate_time_ends_when_one_instance_stops() {
        let scenario = crate::scenario::parse(SCENARIO, "x", std::path::Path::new("")).unwrap();
        let mut case = scenario.case(1).unwrap();
        case.faults.clear();
        let jobs = SortedMap::from([("j".to_owned(), 0)]);
        let account = Account {
            case: &case,
            names: &["a".to_owned(), "b".to_owned()],
            jobs: &jobs,
            began_at_ms: 0,
        };
        let run = Some("j.0");
        let start = |at, on| event(at, EventKind::TaskStarted, run, on, "runs");
        let mut results = LiveResults {
            // Its work takes two seconds.
            events: vec![start(1_000, "b"), start(2_500, "a")],
            length: Duration::from_secs(40),
            ..LiveResults::default()
        };
        let doubled = |results: &LiveResults| account.outcome("real", results).duplicate_seconds;
        assert!((doubled(&results) - 0.5).abs() < 1e-9);
        let kept = event(2_600, EventKind::TaskReconciled, run, "a", "kept");
        results.events.push(kept);
        assert!((doubled(&results) - 0.1).abs() < 1e-9);
    }

    #[test]
    fn measures_detection_and_recovery_after_a_crash() {
        let scenario = crate::scenario::parse(SCENARIO, "x", std::path::Path::new("")).unwrap();
        let mut case = scenario.case(1).unwrap();
        case.jobs[0].at = Duration::ZERO;
        let jobs = SortedMap::from([("j".to_owned(), 0)]);
        let account = Account {
            case: &case,
            names: &["a".to_owned(), "b".to_owned()],
            jobs: &jobs,
            began_at_ms: 1_000,
        };
        let run = Some("j.0");
        let events = vec![
            event(10_000, EventKind::TaskStarted, run, "b", "runs"),
            event(12_500, EventKind::NodeDead, None, "b", "dead"),
            event(13_000, EventKind::TaskStarted, run, "a", "runs"),
            event(13_001, EventKind::TaskStarted, run, "a", "duplicate report"),
            event(
                15_000,
                EventKind::TaskEnded,
                run,
                "a",
                "ended on a: exit code 0",
            ),
            event(500, EventKind::TaskEnded, run, "a", "before: exit code 0"),
        ];
        let results = LiveResults {
            events,
            length: Duration::from_secs(40),
            converged: true,
        };
        let outcome = account.outcome("real", &results);
        let millis = Duration::from_millis;
        assert_eq!(outcome.recovery.noticed, [millis(1_500)]);
        assert_eq!(outcome.recovery.again, [millis(2_000)]);
        let fate = &outcome.tasks[0];
        assert_eq!(
            (fate.started, fate.ended, fate.starts),
            (Some(millis(12_000)), Some(millis(14_000)), 2)
        );
        let ups: SortedSet<u32> = outcome.course.iter().map(|moment| moment.up).collect();
        assert_eq!(ups, [1, 2].into());

        let failed = BTreeSet::from(["j.0".to_owned()]);
        let outcome = account.outcome_with_failures("real", &results, &failed);
        assert_eq!(outcome.tasks[0].ended, None);
    }
}
