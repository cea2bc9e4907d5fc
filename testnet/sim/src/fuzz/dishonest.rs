//! The `dishonest` profile: one worker forges messages with its own key while honest nodes run jobs.
//!
//! There are no other faults, so every change to a job that the worker neither owns nor hosts is the worker's doing.

mod forger;
mod mutate;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::trust::Roster;
use starling_engine::{Command, Engine, JobState, Target};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::Partition;
use starling_wire::{JobId, JobSpec, NodeId, Restart, TaskId, Time};

use super::run::{Run, SECOND};
use super::{FaultProfile, Seen};
pub use forger::Lie;
use forger::{Forger, Overheard};

/// Number of bursts of forged messages, and the messages in each.
const BURSTS: usize = 12;
const LIES_PER_BURST: usize = 12;

/// A job as an admin submitted it.
struct Signed {
    spec: Arc<JobSpec>,
    owners: Vec<NodeId>,
    is_stopped: bool,
    at: Time,
}

/// The state that honest nodes must keep.
struct Expected {
    liar: NodeId,
    roster: Arc<Roster>,
    jobs: SortedMap<JobId, Signed>,
    /// The jobs that the liar owns or was asked to host.
    exempt: SortedSet<JobId>,
}

/// Runs one seed with only the given kinds of forgery. Unless `is_locked`, the cluster has only a shared secret.
pub fn run(seed: u64, lies: &[Lie], is_locked: bool) -> Result<Seen, String> {
    Run::new(seed, FaultProfile::Dishonest, None).lie(lies, is_locked)
}

impl Run {
    pub(super) fn dishonest(self) -> Result<Seen, String> {
        self.lie(&Lie::ALL, true)
    }

    fn lie(mut self, lies: &[Lie], is_locked: bool) -> Result<Seen, String> {
        let mut nodes = self.nodes.clone();
        nodes.shuffle(&mut self.rng);
        // With fewer than three admins, workers own jobs too.
        let admins = self
            .rng
            .random_range(1..nodes.len())
            .max(self.rng.random_range(1..4));
        let (admins, workers) = nodes.split_at(admins);
        let liar = workers[0];
        if is_locked {
            self.world.lock(admins, workers);
        }
        // The liar can delete the jobs that it owns. `changes` checks the records of the others.
        self.world.skip_durability_checks();
        let overheard = Rc::new(RefCell::new(Overheard::new(liar)));
        let tap = Rc::clone(&overheard);
        self.world.loses = Some(Box::new(move |_, to, message| {
            tap.borrow_mut().note(to, message);
            false
        }));
        let engine = self.world.engine(liar).ok_or("the liar is down")?;
        let mut expected = Expected {
            liar,
            roster: Arc::clone(engine.roster()),
            jobs: SortedMap::new(),
            exempt: SortedSet::new(),
        };
        let mut forger = Forger::new(liar, ChaCha12Rng::from_rng(&mut self.rng));
        for burst in 0..BURSTS {
            for _ in 0..[3, 1, 0, 1, 0, 1].get(burst).copied().unwrap_or(0) {
                self.submit_signed(admins, &mut expected)?;
            }
            if burst == 4 {
                self.stop_one(&mut expected);
            }
            for _ in 0..LIES_PER_BURST {
                let lie = *lies.choose(&mut self.rng).ok_or("no lies")?;
                for (to, message) in forger.forge(lie, &self.world, &overheard.borrow()) {
                    self.world.inject(liar, to, &message);
                    self.seen.faults += 1;
                }
            }
            let pause = self.rng.random_range(5..400);
            self.world.run_for(Duration::from_millis(pause));
            expected.exempt.extend(&overheard.borrow().claimed);
            self.check_unchanged(&expected)?;
        }
        self.world.run_for(3 * SECOND);
        expected.exempt.extend(&overheard.borrow().claimed);
        self.check_unchanged(&expected)?;
        let mut seen = self.into_stats();
        let watched = expected
            .jobs
            .keys()
            .filter(|id| !expected.exempt.contains(id));
        seen.jobs = watched.count() as u64;
        Ok(seen)
    }

    /// Submits a service or a batch job. The first is for the liar, so that it holds genuine proofs.
    fn submit_signed(&mut self, admins: &[NodeId], expected: &mut Expected) -> Result<(), String> {
        let (rng, number) = (&mut self.rng, expected.jobs.len());
        let is_service = rng.random_bool(0.4);
        let millis = match is_service || rng.random_bool(0.5) {
            true => 3_600_000,
            false => rng.random_range(1..2_000),
        };
        let name = &self.world.machines[&expected.liar].fixed.name;
        let constraint = format!("name{}{name}", if number == 0 { "=" } else { "!=" });
        let mut spec = JobSpec {
            name: format!("job{number}"),
            count: rng.random_range(1..4),
            command: vec!["sim".into(), millis.to_string(), "0".into()],
            attempts: 1,
            constraints: vec![constraint.parse().map_err(|_| "invalid constraint")?],
            ..JobSpec::default()
        };
        spec.need.cpu = 100;
        if is_service {
            (spec.restart, spec.attempts) = (Restart::Always, u32::MAX);
        }
        if rng.random_bool(0.25) {
            spec.partition = Partition::Stop;
        }
        let admin = *admins.choose(rng).ok_or("no admin")?;
        let id = self.world.submit(admin, spec);
        let id = id.map_err(|error| format!("a submission was refused: {error}"))?;
        let job = self.world.job(admin, id).ok_or("a new job has no record")?;
        if job.owners.contains(&expected.liar) {
            expected.exempt.insert(id);
        }
        let signed = Signed {
            spec: Arc::clone(&job.spec),
            owners: job.owners.clone(),
            is_stopped: false,
            at: self.world.now(),
        };
        expected.jobs.insert(id, signed);
        Ok(())
    }

    /// Stops a job, so that the liar overhears how that is done.
    fn stop_one(&mut self, expected: &mut Expected) {
        let at = self.rng.random_range(0..expected.jobs.len());
        if let Some((id, job)) = expected.jobs.iter_mut().nth(at) {
            job.is_stopped = true;
            self.world
                .command(job.owners[0], Command::Stop(Target::Job(*id)));
        }
    }

    fn check_unchanged(&self, expected: &Expected) -> Result<(), String> {
        let (mut problems, mut changed) = (String::new(), SortedSet::new());
        for node in self.nodes.iter().filter(|node| **node != expected.liar) {
            let engine = self.world.engine(*node).ok_or("an honest node has left")?;
            let checks = [
                self.check_members(engine, expected),
                self.check_signed(engine, expected),
            ];
            for problem in checks.into_iter().filter_map(Result::err) {
                problems += &format!("\n{node:?} {problem}");
            }
            let jobs = expected.jobs.iter();
            for (id, signed) in jobs.filter(|(id, _)| !expected.exempt.contains(id)) {
                for change in self.changes(engine, *id, signed) {
                    problems += &format!("\n{node:?} sees a change of the {change} of {id}");
                    changed.insert(*id);
                }
            }
        }
        if let Some(id) = changed.first() {
            problems += &(self.describe_job(*id) + &self.history(*id, None));
        }
        if problems.is_empty() {
            return Ok(());
        }
        let (now, liar) = (self.world.now(), expected.liar);
        Err(format!("at {now}, with the liar {liar:?}:{problems}"))
    }

    fn check_members(&self, engine: &Engine, expected: &Expected) -> Result<(), String> {
        let is_invented = |node: &NodeId| !self.nodes.contains(node);
        let gossip = engine.gossip();
        if let Some(node) = gossip.members().map(|it| it.node).find(is_invented) {
            return Err(format!("has the invented member {node:?}"));
        }
        let mut observers = gossip.observations().iter().map(|it| it.seen.node);
        if let Some(node) = observers.find(is_invented) {
            return Err(format!(
                "has an observation of the invented member {node:?}"
            ));
        }
        if *engine.roster() != expected.roster {
            return Err(format!("has another roster: {:?}", engine.roster()));
        }
        Ok(())
    }

    fn check_signed(&self, engine: &Engine, expected: &Expected) -> Result<(), String> {
        for (task, runs) in &self.world.machines[&engine.gossip().me()].tasks {
            let is_signed = expected.jobs.get(&task.job).is_some_and(|job| {
                let may_scale = expected.exempt.contains(&task.job);
                job.spec == runs.spec && (task.index < job.spec.count || may_scale)
            });
            if !is_signed {
                let spec = &runs.spec;
                return Err(format!("runs {task}, which no admin signed: {spec:?}"));
            }
        }
        match engine.jobs().find(|it| !expected.jobs.contains_key(&it.id)) {
            Some(job) => Err(format!("stores the unsigned job {}", job.id)),
            None => Ok(()),
        }
    }

    /// The parts of a job on one node that differ from what its admin and its real tasks did.
    fn changes(&self, engine: &Engine, id: JobId, signed: &Signed) -> Vec<&'static str> {
        let mut hosted = engine.hosted().filter(|it| it.job == id);
        let mut changes = vec![("owners", hosted.any(|it| it.owners != signed.owners))];
        if let Some(job) = engine.job(id) {
            let is_stopped = matches!(job.state, JobState::Stopping | JobState::Stopped);
            let is_resized = job.tasks.len() != signed.spec.count as usize;
            let is_usurped = !signed.owners.contains(&job.actor);
            changes.push(("spec", job.spec != signed.spec || is_resized));
            changes.push(("owners", job.owners != signed.owners || is_usurped));
            changes.push(("stopped state", is_stopped && !signed.is_stopped));
            for (index, task) in (0..).zip(&job.tasks).filter(|_| !signed.is_stopped) {
                let id = TaskId { job: id, index };
                let ends = self.world.ends.get(&id).map_or(&[][..], Vec::as_slice);
                let outcome = task.outcome.as_ref();
                let is_real = ends.iter().any(|end| Some(&end.outcome) == outcome);
                let was_ended = ends.iter().any(|end| !end.outcome.is_success());
                let was_restarted = self.world.starts.get(&id).is_some_and(|it| it.len() > 1);
                changes.push(("results", task.state.is_over() && !is_real));
                changes.push(("running tasks", was_ended || was_restarted));
            }
        } else if signed.owners.contains(&engine.gossip().me()) {
            // The third owner receives its replica shortly after the acknowledgement.
            changes.push(("record", self.world.now().since(signed.at) > SECOND));
        }
        changes.retain(|(_, has_changed)| *has_changed);
        changes.into_iter().map(|(part, _)| part).collect()
    }
}
