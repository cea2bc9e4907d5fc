//! Parallel lookahead. No machine can affect another sooner than the minimum network latency, so engines can process
//! the events within that window in parallel. Their effects are applied in event order, which makes a run identical for
//! any number of threads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use starling_engine::{Effect, Effects, Engine, Input};
use starling_wire::{NodeId, Time};

use super::machine::{Clock, EngineStatus, Machine};
use super::queue::{Action, Queued};
use super::sensors::{SETTLED, read};
use super::world::{World, handle_input, tick};
use crate::truth::Truth;

/// Maximum lookahead. It must be much shorter than the delay before the agenda retries a job.
const MAX_LOOKAHEAD: Duration = Duration::from_millis(10);
/// Number of times that an idle thread spins before it starts to yield.
const SPIN_LIMIT: u32 = 2_000;
/// With one helper, the main thread handles only one in this many engines, because it also runs the world.
const MAIN_THREAD_DIVISOR: usize = 4;

/// The thread that an engine is assigned to; 0 is the main thread. A fixed assignment keeps the engine's state in one
/// core's caches and one thread's allocator.
pub(super) const fn worker_of(machine: u32, helpers: usize) -> usize {
    let machine = machine as usize;
    match helpers {
        0 => 0,
        1 => !machine.is_multiple_of(MAIN_THREAD_DIVISOR) as usize,
        _ => 1 + machine % helpers,
    }
}

/// Identifies a work unit by the parity of its window and its index in that window.
type Number = (usize, usize);

/// An engine that is borrowed from its machine, and the inputs that it processes in order.
struct WorkUnit {
    number: Number,
    me: NodeId,
    clock: Clock,
    /// Time of the next queued tick.
    wake: Option<Time>,
    /// `None` once the engine has been returned to its machine.
    engine: Option<Box<Engine>>,
    /// Link changes during the steps.
    links: Vec<Change>,
    steps: Vec<Step>,
}

/// A change in an engine's link to a peer, and the step at which it occurred.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    step: usize,
    pub(super) peer: NodeId,
    pub(super) is_linked: bool,
}

struct Step {
    at: Time,
    from: NodeId,
    what: Action,
    /// `None` if the step was not run ahead, and is left to the world.
    after: Option<StepResult>,
}

/// The result of a step.
struct StepResult {
    /// None where nothing was due.
    fx: Option<Effects>,
    status: EngineStatus,
}

impl WorkUnit {
    fn work(&mut self) {
        let Some(engine) = &mut self.engine else {
            return;
        };
        let before = engine.reserved();
        let last = self.steps.last().map(|step| step.at);
        for (number, step) in self.steps.iter_mut().enumerate() {
            let local = self.clock.at(step.at);
            let met = match &step.what {
                Action::Input(input) => match **input {
                    Input::LinkUp(peer) | Input::LinkDown(peer) => Some(peer),
                    _ => None,
                },
                _ => None,
            };
            let was_linked = met.map(|peer| engine.gossip().is_linked(&peer));
            let fx = match &step.what {
                Action::Frame { bytes, .. } => {
                    let (from, bytes) = (step.from, bytes.clone());
                    Some(handle_input(engine, local, Input::Frame { from, bytes }))
                }
                Action::Input(input) => Some(handle_input(engine, local, Input::clone(input))),
                Action::Reading(reading) => {
                    Some(handle_input(engine, local, Input::Sample(*reading)))
                }
                _ => tick(engine, local),
            };
            let effects = fx.iter().flat_map(|fx| &fx.now);
            let closed = effects.filter_map(|effect| match effect {
                Effect::HangUp(peer) => Some(*peer),
                _ => None,
            });
            let change = |peer, is_linked| Change {
                step: number,
                peer,
                is_linked,
            };
            self.links.extend(closed.map(|peer| change(peer, false)));
            if let Some(peer) = met {
                let is_linked = engine.gossip().is_linked(&peer);
                if Some(is_linked) != was_linked {
                    self.links.push(change(peer, is_linked));
                }
            }
            let status = EngineStatus::of(engine);
            if matches!(step.what, Action::Tick) {
                self.wake = None;
            }
            let due = status
                .deadline
                .map(|due| self.clock.reaches(due).max(step.at));
            let ticks = due.filter(|due| self.wake.is_none_or(|wake| wake > *due));
            self.wake = ticks.or(self.wake);
            // Continue only if this step cannot affect the machine itself before the unit's last step.
            let can_continue = status.reserved == before
                && ticks.is_none_or(|due| Some(due) > last)
                && fx.as_ref().is_none_or(|fx| concerns_others(fx, &self.me));
            step.after = Some(StepResult { fx, status });
            if !can_continue {
                return;
            }
        }
    }
}

/// Whether the effects only reach other machines and do not depend on a disk write.
fn concerns_others(fx: &Effects, me: &NodeId) -> bool {
    let others = |effect: &Effect| match effect {
        Effect::Send { to, .. } => to != me,
        Effect::Dial { .. } => true,
        _ => false,
    };
    fx.saves.is_empty() && fx.after.is_empty() && fx.now.iter().all(others)
}

/// Backs off after `idle` consecutive polls without work.
fn pause(idle: u32) -> u32 {
    if idle < SPIN_LIMIT {
        std::hint::spin_loop();
    } else {
        thread::yield_now();
    }
    idle.saturating_add(1)
}

/// Unclaimed work units, by assigned thread.
struct Todo {
    units: Vec<Mutex<VecDeque<WorkUnit>>>,
    shutdown: AtomicBool,
}

impl Todo {
    fn add(&self, worker: usize, unit: WorkUnit) {
        if let Some(units) = self.units.get(worker) {
            let mut units = units.lock();
            units.push_back(unit);
        }
    }

    /// Takes the thread's own next unit, or steals the last one of another thread.
    fn next(&self, worker: usize) -> Option<WorkUnit> {
        let own = self.units.get(worker)?;
        let own = own.lock().pop_front();
        own.or_else(|| {
            let others = self.units.iter().filter_map(Mutex::try_lock);
            others.into_iter().find_map(|mut other| other.pop_back())
        })
    }
}

/// Runs units until shutdown.
fn help(worker: usize, todo: &Todo, done: &Sender<WorkUnit>) {
    let mut idle = 0;
    while !todo.shutdown.load(Ordering::Relaxed) {
        if let Some(mut unit) = todo.next(worker) {
            unit.work();
            if done.send(unit).is_err() {
                return;
            }
            idle = 0;
        } else {
            idle = pause(idle);
        }
    }
}

/// The state of a machine that has events in the lookahead window.
#[derive(Clone, Copy)]
enum WindowState {
    /// The engine is borrowed by this unit, which can take more steps.
    Borrowed(usize),
    /// Further events must wait, because they may depend on earlier ones.
    Waits,
}

/// The lookahead threads of a world, and their state.
pub(super) struct Lookahead {
    reach: Duration,
    /// For each machine, the number of its pending events in the window, and its state if there are any.
    near: Vec<(u32, WindowState)>,
    /// End times of the last two windows.
    seen: [Time; 2],
    helpers: Vec<JoinHandle<()>>,
    /// The main thread runs units from the first queue when it would otherwise wait.
    todo: Arc<Todo>,
    results: Receiver<WorkUnit>,
    /// Finished units of the last two windows, by index.
    done: [Vec<Option<WorkUnit>>; 2],
    /// Parity of the latest window.
    turn: usize,
}

impl Lookahead {
    /// Starts `helpers` threads. Returns `None` if lookahead is not possible.
    pub(super) fn new(helpers: usize, reach: Duration, machines: usize) -> Option<Self> {
        if helpers == 0 || reach.is_zero() {
            return None;
        }
        let (done, results) = channel();
        let todo = Arc::new(Todo {
            units: (0..=helpers).map(|_| Mutex::default()).collect(),
            shutdown: AtomicBool::new(false),
        });
        let spawn = |worker| {
            let (todo, done) = (Arc::clone(&todo), done.clone());
            let helper = thread::Builder::new().name("ahead".to_owned());
            helper.spawn(move || help(worker, &todo, &done)).ok()
        };
        let helpers: Vec<_> = (1..=helpers).map_while(spawn).collect();
        Some(Self {
            reach: reach.min(MAX_LOOKAHEAD),
            near: vec![(0, WindowState::Waits); machines],
            seen: [Time::ZERO; 2],
            helpers,
            todo,
            results,
            done: [Vec::new(), Vec::new()],
            turn: 0,
        })
    }

    /// Opens a new window if one is due, given the time `first` of the next event, and returns its end. Windows advance
    /// by half of the reach, so that helpers do not run out of work.
    fn next_window(&mut self, first: Time, end: Time) -> Option<Time> {
        let [before, last] = self.seen;
        if first <= before {
            return None;
        }
        let until = end
            .min(first + self.reach)
            .min(last.max(first) + self.reach / 2);
        self.seen = [last, until];
        self.turn = 1 - self.turn;
        self.done[self.turn].clear();
        Some(until)
    }

    /// Dispatches work units in the order of their first steps.
    fn send(&mut self, units: Vec<(u32, WorkUnit)>) {
        self.done[self.turn].resize_with(units.len(), || None);
        for (machine, unit) in units {
            self.near[machine as usize].1 = WindowState::Waits;
            let worker = worker_of(machine, self.helpers.len());
            self.todo.add(worker, unit);
        }
    }

    /// Records that an event in the window has been handled.
    pub(super) fn passed(&mut self, event: &Queued) {
        if concerns_engine(event) {
            self.near[event.machine as usize].0 -= 1;
        }
    }

    /// Waits for a unit to finish, and runs other units meanwhile.
    fn fetch(&mut self, number: Number) -> Option<&mut WorkUnit> {
        let mut idle = 0;
        while self.done[number.0].get(number.1)?.is_none() {
            if let Ok(unit) = self.results.try_recv() {
                self.keep(unit);
            } else if let Some(mut unit) = self.todo.next(0) {
                unit.work();
                self.keep(unit);
            } else if let Some(at) = self.helpers.iter().position(JoinHandle::is_finished) {
                // Propagate the helper's panic.
                if let Err(panic) = self.helpers.swap_remove(at).join() {
                    std::panic::resume_unwind(panic);
                }
            } else {
                idle = pause(idle);
            }
        }
        self.done[number.0].get_mut(number.1)?.as_mut()
    }

    fn keep(&mut self, unit: WorkUnit) {
        let (turn, number) = unit.number;
        self.done[turn][number] = Some(unit);
    }
}

impl Drop for Lookahead {
    fn drop(&mut self) {
        self.todo.shutdown.store(true, Ordering::Relaxed);
        for helper in self.helpers.drain(..) {
            // A helper's panic has already been propagated by `fetch`.
            let _ = helper.join();
        }
    }
}

/// Whether an event can change its machine's engine within the window. The result of a dial reaches both sides only
/// after a network delay.
const fn concerns_engine(event: &Queued) -> bool {
    !matches!(event.what, Action::DialArrives(_))
}

/// Borrows a machine's engine, if it is present, to process an event. Sensors are read first, because the unit has no
/// access to the machine.
fn borrow_engine(machine: &mut Machine, event: &mut Queued, truth: &Truth) -> Option<WorkUnit> {
    machine.engine.as_ref()?;
    if matches!(event.what, Action::Sample) {
        event.what = Action::Reading(read(machine, truth)?);
    }
    Some(WorkUnit {
        number: (0, 0),
        me: machine.node,
        clock: machine.clock,
        wake: machine.wake,
        engine: machine.lend(),
        links: Vec::new(),
        steps: Vec::with_capacity(1),
    })
}

impl World {
    /// Dispatches engines with the events that they can process early, up to `end`.
    pub(super) fn look_ahead(&mut self, end: Time) {
        let (Some(ahead), Some(first)) = (&mut self.ahead, self.queue.next_at()) else {
            return;
        };
        let Some(until) = ahead.next_window(first, end) else {
            return;
        };
        let mut units: Vec<(u32, WorkUnit)> = Vec::new();
        while let Some(event) = self.queue.draw(until) {
            if !concerns_engine(event) {
                continue;
            }
            let at = event.machine;
            ahead.near[at as usize].0 += 1;
            let machine = self.machines.at_mut(at);
            let (count, near) = ahead.near[at as usize];
            let alone = count == 1;
            let heeded = machine.life == event.life && machine.paused <= event.at;
            let may = heeded
                && match event.what {
                    Action::Frame { .. } | Action::Input(_) => true,
                    Action::Tick => machine.wake == Some(event.at),
                    Action::Sample => alone && machine.sampled.1 + 1 < SETTLED,
                    _ => false,
                };
            let number = match near {
                WindowState::Borrowed(number) if may && !alone => Some(number),
                _ if may && alone => borrow_engine(machine, event, &self.truth).map(|mut unit| {
                    unit.number = (ahead.turn, units.len());
                    units.push((at, unit));
                    units.len() - 1
                }),
                _ => None,
            };
            let Some(number) = number else {
                ahead.near[at as usize].1 = WindowState::Waits;
                continue;
            };
            ahead.near[at as usize].1 = WindowState::Borrowed(number);
            let from = match event.what {
                Action::Frame { from, .. } => from,
                _ => at,
            };
            let steps = &mut units[number].1.steps;
            let lent = Action::Lent {
                unit: (ahead.turn, number),
                step: steps.len(),
            };
            steps.push(Step {
                at: event.at,
                from: self.machines.node(from),
                what: std::mem::replace(&mut event.what, lent),
                after: None,
            });
        }
        ahead.send(units);
    }

    /// Applies the result of a step that was run ahead. If the step was not run, returns its event for normal handling.
    pub(super) fn return_lent(&mut self, at: u32, unit: Number, step: usize) -> Option<Action> {
        let unit = self.ahead.as_mut()?.fetch(unit)?;
        let machine = self.machines.at_mut(at);
        if let Some(engine) = unit.engine.take() {
            machine.take_back(engine);
            machine.pending_links = std::mem::take(&mut unit.links);
        }
        machine.pending_links.retain(|change| change.step > step);
        let step = unit.steps.get_mut(step)?;
        let what = std::mem::replace(&mut step.what, Action::Tick);
        let Some(StepResult { fx, status }) = step.after.take() else {
            return Some(what);
        };
        machine.status = Some(status);
        let input = match what {
            Action::Frame { bytes, .. } => Input::Frame {
                from: step.from,
                bytes,
            },
            Action::Input(input) => {
                self.links_changed(at, &input);
                *input
            }
            Action::Reading(reading) => {
                self.sample_later(at);
                Input::Sample(reading)
            }
            _ => {
                self.ticked(at, fx);
                return None;
            }
        };
        self.note(at, &input);
        self.after_input(at, fx.unwrap_or_default());
        None
    }

    /// Returns all borrowed engines to their machines and stops the lookahead. Pending effects are discarded.
    pub(super) fn stop_lookahead(&mut self) {
        while let Some(event) = self.queue.pop_near() {
            if let (Action::Lent { unit, .. }, Some(ahead)) = (event.what, &mut self.ahead)
                && let Some(unit) = ahead.fetch(unit)
                && let Some(engine) = unit.engine.take()
            {
                self.machines.at_mut(event.machine).take_back(engine);
            }
        }
        self.ahead = None;
    }
}
