//! Draws the jobs of a run.

use std::time::Duration;

use starling_placement::Resources;
use starling_sorted::Order as _;

use super::arrivals::Arrivals;
use super::pick::{ClassDice, Homes};
use super::shape::{MEMORY_PER_CORE, Population};
use super::spread::Spread;
use super::trace::{MOST_TASKS, Traced};
use super::{Classes, Drawn, Listed, Pace, Source, Workload};
use crate::case::{Job, Machine, SERVICE, SharingSettings};
use crate::scenario::amount;
use crate::scenario::cluster::Fleet;
use crate::scenario::dice::{Dice, Purpose, running_sums};
use crate::scenario::error::ScenarioError;
use crate::scenario::sharing::has_items;
use crate::truth::Truth;

/// The context in which the jobs of a run are generated.
#[derive(Clone, Copy)]
pub(crate) struct Scene<'a> {
    pub(crate) fleet: &'a Fleet,
    pub(crate) truth: &'a Truth,
    pub(crate) seed: u64,
}

/// Minimum work of a task, in seconds.
const MIN_WORK: f64 = 1e-6;

impl Workload {
    /// Draws the jobs of a run, in the order of time.
    pub(crate) fn draw(&self, scene: Scene<'_>) -> Result<Drawn, ScenarioError> {
        let mut jobs = match &self.source {
            Source::None => Vec::new(),
            Source::Drawn {
                arrivals,
                populations,
                cores,
            } => self.draw_jobs(scene, arrivals, populations, cores.as_ref())?,
            Source::Traced { jobs, .. } => self.replay(scene, jobs)?,
        };
        let batches = || self.listed.iter().filter(|job| job.work != SERVICE);
        let last = jobs.last().map_or(Duration::ZERO, |job| job.at);
        let last = batches().map(|job| job.at).fold(last, Duration::max);
        // Without a length, everything up to the cool-down before the last job is measured.
        let just_after = last.saturating_add(Duration::from_micros(1));
        let measured_until = self.length.map_or_else(
            || just_after.saturating_sub(self.cooldown).max(self.warmup),
            |length| self.warmup.saturating_add(length),
        );
        let window = self.window();
        let works = jobs.iter().flat_map(|job| job.tasks.iter().copied());
        let longest = works.chain(batches().map(|job| job.work)).max();
        if !scene
            .fleet
            .machines
            .iter()
            .any(|machine| has_items(machine, &self.options))
        {
            return Err(self.resources_at.error(NO_ITEMS, NO_ITEMS_REMEDY));
        }
        let mut homes = Homes::new(&self.home, scene, Purpose::Services)?;
        let mut listed = Vec::new();
        for job in &self.listed {
            listed.push((
                self.listed_job(job, scene.fleet, homes.draw())?,
                &job.options,
            ));
        }
        // A listed job precedes the drawn jobs of the same time.
        listed.order_by_key(|(job, _)| job.at);
        let mut sharing = SharingSettings::default();
        for (before, (job, options)) in listed.iter().enumerate() {
            if **options != self.options {
                let index = before + jobs.partition_point(|other| other.at < job.at);
                sharing
                    .jobs
                    .insert(u32::try_from(index).unwrap_or(u32::MAX), (*options).clone());
            }
        }
        sharing.other_jobs.clone_from(&self.options);
        jobs.splice(0..0, listed.into_iter().map(|(job, _)| job));
        jobs.order_by_key(|job| job.at);
        Ok(Drawn {
            jobs,
            sharing,
            warmup: self.warmup,
            measured_until,
            submitted_until: window.unwrap_or(just_after),
            longest: longest.unwrap_or_default(),
        })
    }

    fn listed_job(&self, job: &Listed, fleet: &Fleet, home: u32) -> Result<Job, ScenarioError> {
        if !fits_somewhere(fleet, &job.need) {
            return Err(job.need_at.error(NOWHERE, NOWHERE_REMEDY));
        }
        let fitting = fleet
            .machines
            .iter()
            .filter(|machine| job.need.fits(&machine.capacity));
        let mut matching = fitting.filter(|machine| has_items(machine, &job.options));
        if matching.next().is_none() {
            return Err(job.resources_at.error(NO_ITEMS, NO_ITEMS_REMEDY));
        }
        let tasks = if job.options.sharing.each_node {
            1 + matching.count()
        } else {
            job.tasks
        };
        Ok(Job {
            at: job.at,
            home,
            class: job.class,
            group: match job.work {
                SERVICE => u16::try_from(self.groups().len() - 1).unwrap_or(u16::MAX),
                work => self.group(&[work.as_secs_f64()]),
            },
            need: job.need,
            tasks: vec![job.work; tasks],
        })
    }

    /// Returns the length of the submission period, if the scenario specifies it.
    fn window(&self) -> Option<Duration> {
        let length = self.length?;
        Some(
            self.warmup
                .saturating_add(length)
                .saturating_add(self.cooldown),
        )
    }

    fn draw_jobs(
        &self,
        scene: Scene<'_>,
        arrivals: &Arrivals,
        populations: &[Population],
        cores: Option<&Spread>,
    ) -> Result<Vec<Job>, ScenarioError> {
        let largest = largest(scene.fleet);
        let cores = cores
            .filter(|_| self.need.is_none())
            .map(|cores| cores.capped(f64::from(largest.capacity.cpu) / 1_000.0));
        if cores.is_none() {
            self.check_need(scene)?;
        }
        let rate = self.rate(scene, arrivals, populations, cores.as_ref())?;
        let until = self.window().map(|window| window.as_secs_f64());
        let enough = match (self.pace, until) {
            (Pace::Load(load), Some(until)) if self.exact => {
                Some(load * self.capacity(scene, cores.is_some())? * until)
            }
            _ => None,
        };
        let shares = running_sums(populations.iter().map(|population| population.share));
        let mut when = Dice::new(scene.seed, Purpose::Arrivals);
        let mut sizes = Dice::new(scene.seed, Purpose::Sizes);
        let mut classes = ClassDice::new(&self.weights(scene.truth), scene);
        let mut homes = Homes::new(&self.home, scene, Purpose::Homes)?;
        let mut jobs: Vec<(f64, Job)> = Vec::new();
        let (mut now, mut tasks, mut offered) = (0.0, 0, 0.0);
        while jobs.len() < self.jobs {
            now += arrivals.gap(jobs.len(), &mut when) / rate;
            if enough.is_none() && until.is_some_and(|until| now >= until) {
                break;
            }
            let population = &populations[sizes.weighted(&shares)];
            let works = works(population, &mut sizes);
            let need = match &cores {
                Some(cores) => {
                    let cores = cores.draw(&mut sizes);
                    limited((cores, cores * MEMORY_PER_CORE), largest)
                }
                None => self.need(),
            };
            let each = cores
                .as_ref()
                .map_or(1.0, |_| f64::from(need.cpu) / 1_000.0);
            let work = works.iter().sum::<f64>() * each;
            // Include the last job only if it brings the total work closer to the target.
            if enough.is_some_and(|enough| offered + work / 2.0 > enough) {
                break;
            }
            offered += work;
            if tasks + works.len() > self.limit {
                if self.limit < MOST_TASKS {
                    break;
                }
                return Err(self.too_many());
            }
            tasks += works.len();
            let job = Job {
                at: Duration::ZERO,
                home: homes.draw(),
                class: classes.draw(),
                group: self.group(&works),
                need,
                tasks: durations(&works),
            };
            jobs.push((now, job));
        }
        // Stretch time so that the last gap ends with the window.
        let stretch = match (enough, until) {
            (Some(_), Some(until)) if now > 0.0 => until / now,
            _ => 1.0,
        };
        let placed = jobs.into_iter().map(|(at, mut job)| {
            job.at = amount::seconds(at * stretch).ok_or_else(|| {
                self.pace_at.error(
                    "the jobs would arrive over more than 10 years",
                    "write a higher rate",
                )
            })?;
            Ok(job)
        });
        placed.collect()
    }

    fn replay(&self, scene: Scene<'_>, traced: &[Traced]) -> Result<Vec<Job>, ScenarioError> {
        let Source::Traced {
            classes,
            time_scale,
            size_scale,
            measured_on,
            ..
        } = &self.source
        else {
            return Ok(Vec::new());
        };
        let largest = largest(scene.fleet);
        let from_trace = self.need.is_none() && traced.iter().all(|job| job.need.is_some());
        if !from_trace {
            self.check_need(scene)?;
        }
        let mut dice = ClassDice::new(&self.weights(scene.truth), scene);
        let mut homes = Homes::new(&self.home, scene, Purpose::Homes)?;
        let (mut jobs, mut tasks, mut offered) = (Vec::new(), 0, 0.0);
        for (i, traced) in traced.iter().take(self.jobs).enumerate() {
            let drawn = dice.draw();
            let own = classes
                .as_ref()
                .filter(|_| matches!(self.class, Classes::Traced));
            let class = own.map_or(drawn, |own| own[i]);
            // Convert durations at the measured speed to work at speed 1.
            let speed = measured_on.map_or(1.0, |platform| scene.truth.alone(class, platform));
            let scale = size_scale * speed;
            let works: Vec<f64> = traced
                .tasks
                .iter()
                .map(|s| (s * scale).max(MIN_WORK))
                .collect();
            tasks += works.len();
            if tasks > self.limit {
                break;
            }
            let need = match traced.need {
                Some(need) if from_trace => limited(need, largest),
                _ => self.need(),
            };
            let each = if from_trace {
                f64::from(need.cpu) / 1_000.0
            } else {
                1.0
            };
            offered += works.iter().sum::<f64>() * each;
            let job = Job {
                at: Duration::ZERO,
                home: homes.draw(),
                class,
                group: self.group(&works),
                need,
                tasks: durations(&works),
            };
            jobs.push((traced.at, job));
        }
        let span = jobs.last().map_or(0.0, |(at, _)| *at);
        let own_pace = jobs.len().saturating_sub(1);
        let factor = match self.pace {
            Pace::Own => *time_scale,
            _ if span <= 0.0 => {
                return Err(self.pace_at.error(
                    "cannot compute the arrival rate: all jobs in the trace arrive at the same time",
                    "remove it, or use a larger part of the trace",
                ));
            }
            Pace::Rate(rate) => as_float(own_pace) / span / rate,
            Pace::Load(load) => {
                let capacity = self.capacity(scene, from_trace)?;
                offered / span / (load * capacity)
            }
        };
        let until = self.window().map(|window| window.as_secs_f64());
        let mut kept = Vec::new();
        for (at, mut job) in jobs {
            let at = at * factor;
            if until.is_some_and(|until| at >= until) {
                break;
            }
            job.at = amount::seconds(at).ok_or_else(|| {
                self.pace_at.error(
                    "the trace spans more than 10 years",
                    "write a smaller `time_scale`",
                )
            })?;
            kept.push(job);
        }
        Ok(kept)
    }

    /// Jobs per second.
    fn rate(
        &self,
        scene: Scene<'_>,
        arrivals: &Arrivals,
        populations: &[Population],
        cores: Option<&Spread>,
    ) -> Result<f64, ScenarioError> {
        match self.pace {
            Pace::Rate(rate) => Ok(rate),
            Pace::Own => arrivals.own_rate().ok_or_else(|| {
                self.at
                    .error("no arrival rate is specified", "write a `load`")
            }),
            Pace::Load(load) => {
                let shares: f64 = populations.iter().map(|one| one.share).sum();
                let work: f64 = populations.iter().map(|one| one.share * one.work()).sum();
                let work = work / shares * cores.map_or(1.0, Spread::mean);
                Ok(load * self.capacity(scene, cores.is_some())? / work)
            }
        }
    }

    /// Returns the work that the fleet completes per second at the mean speed of the classes, in task-seconds or, with
    /// `by_core`, in core-seconds.
    fn capacity(&self, scene: Scene<'_>, by_core: bool) -> Result<f64, ScenarioError> {
        let need = self.need();
        if !by_core && need == Resources::default() {
            return Err(self.pace_at.error(
                "cannot compute the arrival rate: tasks request no resources",
                "write need = { cpu = 1 }, or a `rate` instead",
            ));
        }
        let weights = self.weights(scene.truth);
        let total: f64 = weights.iter().sum();
        let mean = |machine: &Machine| {
            let platform = usize::from(machine.platform);
            let speeds = weights.iter().zip(&scene.truth.speed);
            speeds
                .map(|(weight, row)| weight * row[platform])
                .sum::<f64>()
                / total
        };
        let up = scene.fleet.machines.iter().filter(|machine| machine.up);
        let capacity: f64 = up
            .map(|machine| {
                let room = if by_core {
                    f64::from(machine.capacity.cpu) / 1_000.0
                } else {
                    f64::from(machine.capacity.room_for(&need, u32::MAX))
                };
                room * mean(machine)
            })
            .sum();
        if capacity > 0.0 {
            return Ok(capacity);
        }
        Err(self.pace_at.error(
            "cannot compute the arrival rate: no machine that is up can run such a task",
            "write a smaller `need`, or larger machines",
        ))
    }

    /// Returns the relative frequency of each class.
    fn weights(&self, truth: &Truth) -> Vec<f64> {
        match (&self.class, &self.source) {
            (Classes::Weighted(weights), _) => weights.clone(),
            (
                Classes::Traced,
                Source::Traced {
                    classes: Some(found),
                    ..
                },
            ) => {
                let mut weights = vec![0.0; truth.classes.len()];
                for class in found {
                    weights[usize::from(*class)] += 1.0;
                }
                weights
            }
            _ => vec![1.0; truth.classes.len()],
        }
    }

    fn check_need(&self, scene: Scene<'_>) -> Result<(), ScenarioError> {
        if fits_somewhere(scene.fleet, &self.need()) {
            return Ok(());
        }
        Err(self.need_at.error(NOWHERE, NOWHERE_REMEDY))
    }

    fn too_many(&self) -> ScenarioError {
        self.at.error(
            format!("too many tasks (maximum {MOST_TASKS})"),
            "write a lower load, a shorter `length`, or a `limit` on tasks",
        )
    }

    /// Short jobs are the first group, long ones the second.
    fn group(&self, works: &[f64]) -> u16 {
        let Some(above) = self.long_above else {
            return 0;
        };
        u16::from(works.iter().sum::<f64>() > above * as_float(works.len()))
    }
}

const NOWHERE: &str = "the task does not fit on any machine";
const NOWHERE_REMEDY: &str = "write a smaller `need`, or larger machines";
const NO_ITEMS: &str = "no machine has these resources";
const NO_ITEMS_REMEDY: &str = "write `resources` in [[cluster.machines]]";

/// The work of a job's tasks, in seconds at speed 1.
fn works(population: &Population, dice: &mut Dice) -> Vec<f64> {
    let count = population.tasks.draw_count(dice);
    // One task above the limit is enough to trigger the error.
    let count = usize::try_from(count)
        .unwrap_or(usize::MAX)
        .min(MOST_TASKS + 1);
    let typical = population.duration.draw(dice);
    let mut one = |i: usize| {
        let work = if population.per_task && i > 0 {
            population.duration.draw(dice)
        } else if population.within > 0.0 {
            typical * dice.jitter(population.within)
        } else {
            typical
        };
        work.max(MIN_WORK)
    };
    (0..count).map(&mut one).collect()
}

fn durations(works: &[f64]) -> Vec<Duration> {
    let one = |work: &f64| amount::seconds(*work).unwrap_or(MAX_DURATION);
    works.iter().map(one).collect()
}

/// Cap on durations from unbounded distributions: ten years.
const MAX_DURATION: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The machine with most CPU, then memory.
fn largest(fleet: &Fleet) -> &Machine {
    let size = |machine: &&Machine| (machine.capacity.cpu, machine.capacity.memory);
    let up = fleet.machines.iter().filter(|machine| machine.up);
    up.max_by_key(size).unwrap_or(&fleet.machines[0])
}

/// Converts cores and bytes to resources, capped at the capacity of the largest machine.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn limited((cores, memory): (f64, f64), largest: &Machine) -> Resources {
    let capacity = largest.capacity;
    Resources {
        cpu: ((cores * 1_000.0).round() as u32).clamp(1, capacity.cpu.max(1)),
        memory: (memory.round() as u64).min(capacity.memory),
        disk: 0,
    }
}

fn fits_somewhere(fleet: &Fleet, need: &Resources) -> bool {
    fleet
        .machines
        .iter()
        .any(|machine| need.fits(&machine.capacity))
}

#[allow(clippy::cast_precision_loss)]
const fn as_float(n: usize) -> f64 {
    n as f64
}
