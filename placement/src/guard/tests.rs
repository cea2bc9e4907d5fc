use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;

use super::*;

const WEB: ClassId = ClassId(1);
const WRITER: ClassId = ClassId(2);
const COMPILER: ClassId = ClassId(3);
const SLEEPER: ClassId = ClassId(4);

/// A host on which a writer, a compiler and an idle task run beside a service.
struct Host {
    guard: Guard,
    rng: ChaCha12Rng,
    requests: u32,
    cores: f64,
    has_writer: bool,
    has_compiler: bool,
    /// The class that the cluster knows to slow the service.
    known: Option<ClassId>,
    /// The cores that the compiler gets, and the bytes per second that it writes.
    compiler_cores: f64,
    compiler_disk: f64,
    /// The share of late requests and the wait for a CPU, given the restraints of the writer and the compiler.
    truth: fn([Option<Restraint>; 2]) -> (f64, f64),
    /// The symptoms that the proxies have yet to report.
    unreported: Symptoms,
    actions: Vec<Action>,
    late_periods: u32,
}

/// The part of its work that a class gets done on an otherwise idle host.
fn activity(restraint: Option<Restraint>) -> f64 {
    match restraint {
        Some(restraint) if restraint.step() >= Step::Frozen => 0.0,
        Some(restraint) => 1.0 / f64::from(1_u32 << restraint.level),
        None => 1.0,
    }
}

impl Host {
    fn new(seed: u64, truth: fn([Option<Restraint>; 2]) -> (f64, f64)) -> Self {
        Self {
            guard: Guard::default(),
            rng: ChaCha12Rng::seed_from_u64(seed),
            requests: 30,
            cores: 0.2,
            has_writer: true,
            has_compiler: true,
            known: None,
            compiler_cores: 1.0,
            compiler_disk: 1e6,
            truth,
            unreported: Symptoms::default(),
            actions: Vec::new(),
            late_periods: 0,
        }
    }

    fn restraint(&self, class: ClassId) -> Option<Restraint> {
        Some(self.guard.restraint(class, Priority::Batch)?.1)
    }

    fn step_of(&self, class: ClassId) -> Option<Step> {
        self.restraint(class).map(|it| it.step())
    }

    fn run(&mut self, periods: u32) {
        for _ in 0..periods {
            let restraints = [WRITER, COMPILER].map(|class| self.restraint(class));
            let (share, waited) = (self.truth)(restraints);
            let late = (0..self.requests).filter(|_| self.rng.random_bool(share));
            let late = f64::from(u32::try_from(late.count()).unwrap());
            self.late_periods += u32::from(share > 0.05);
            let symptoms = Symptoms {
                seconds: 1.0,
                used: self.cores,
                waited: self.cores * waited,
                requests: self.requests.into(),
                late,
                latency: 0.01 * f64::from(self.requests) + 0.2 * late,
                ..Symptoms::default()
            };
            let service = Service {
                class: WEB,
                priority: Priority::Service,
                symptoms: std::mem::replace(&mut self.unreported, symptoms),
            };
            let neighbour = |class, cores: f64, disk: f64| Neighbour {
                class,
                priority: Priority::Batch,
                tasks: 1,
                cores: Some(cores * activity(self.restraint(class))),
                disk: disk * activity(self.restraint(class)),
                ..Neighbour::default()
            };
            let neighbours = [
                self.has_writer.then(|| neighbour(WRITER, 0.04, 80e6)),
                self.has_compiler
                    .then(|| neighbour(COMPILER, self.compiler_cores, self.compiler_disk)),
                Some(neighbour(SLEEPER, 0.0, 0.0)),
            ];
            let neighbours: Vec<Neighbour> = neighbours.into_iter().flatten().collect();
            let actions = self.guard.step(&[service], &neighbours, |noisy, _| {
                self.known == Some(noisy)
            });
            self.actions.extend(actions.into_iter().map(|it| it.1));
        }
    }

    fn blamed(&self) -> Vec<ClassId> {
        let blamed = self.actions.iter().filter_map(|action| match action {
            Action::Blame(class, _) => Some(*class),
            _ => None,
        });
        let mut blamed: Vec<_> = blamed.collect();
        blamed.dedup();
        blamed
    }

    fn freezes(&self) -> usize {
        let is_freeze = |action: &&Action| matches!(action, Action::Freeze(..));
        self.actions.iter().filter(is_freeze).count()
    }
}

#[test]
fn a_writer_is_proved_limited_as_little_as_needed_and_released_when_it_is_harmless() {
    let mut host = Host::new(1, |[writer, _]| {
        (if activity(writer) > 0.25 { 0.6 } else { 0.0 }, 0.0)
    });
    host.run(14);
    assert_eq!(host.blamed(), [WRITER]);
    assert_eq!(host.step_of(WRITER), Some(Step::DiskLimit));
    host.run(3_600);
    assert!(host.late_periods < 40, "{}", host.late_periods);
    assert_eq!(host.restraint(WRITER).map(|it| it.level), Some(2));
    assert!(host.step_of(COMPILER) <= Some(Step::Weight));
    assert_eq!(host.freezes(), 1);
    host.truth = |_| (0.0, 0.0);
    host.run(2_400);
    assert_eq!(host.step_of(WRITER), None);
}

/// The processes of a database wait for each other, with or without neighbours.
#[test]
fn a_writer_is_singled_out_beside_a_service_that_always_waits_for_a_cpu() {
    let mut host = Host::new(1, |[writer, _]| (0.6 * activity(writer).floor(), 1.0));
    host.run(20);
    assert_eq!(host.blamed(), [WRITER]);
    assert_eq!(host.step_of(COMPILER), Some(Step::Weight));
}

#[test]
fn a_restraint_has_the_latest_symptom_as_its_reason() {
    let mut host = Host::new(1, |_| (0.2, 0.0));
    host.run(4);
    assert_eq!(host.restraint(SLEEPER).unwrap().risk, Risk::LateRequests);
    host.truth = |_| (0.0, 1.0);
    host.run(20);
    assert_eq!(host.restraint(SLEEPER).unwrap().risk, Risk::Waits);
}

#[test]
fn a_freeze_continues_while_the_service_works_off_its_queue() {
    let mut host = Host::new(1, |_| (1.0, 0.0));
    host.run(3);
    assert_eq!(host.step_of(WRITER), Some(Step::Frozen));
    host.requests = 90;
    host.run(4);
    assert_eq!(host.step_of(WRITER), Some(Step::Frozen));
    host.requests = 30;
    host.truth = |[writer, _]| (activity(writer).floor(), 0.0);
    host.run(10);
    assert_eq!(host.blamed(), [WRITER]);
}

/// The culprit starves the other neighbours too, so they look new when it is frozen.
#[test]
fn a_class_that_resumes_during_a_freeze_does_not_spoil_the_proof() {
    let mut host = Host::new(1, |[_, compiler]| (0.6 * activity(compiler).floor(), 0.0));
    host.has_writer = false;
    host.run(3);
    assert_eq!(host.step_of(COMPILER), Some(Step::Frozen));
    host.has_writer = true;
    host.run(11);
    assert_eq!((host.blamed(), host.freezes()), (vec![COMPILER], 1));
}

#[test]
fn a_newcomer_is_suspected_before_a_writer_that_did_no_harm() {
    let mut host = Host::new(1, |_| (0.0, 1.0));
    host.has_compiler = false;
    host.run(20);
    host.has_compiler = true;
    host.truth = |[_, compiler]| (0.6 * activity(compiler).floor(), 1.0);
    host.run(20);
    assert_eq!((host.blamed(), host.freezes()), (vec![COMPILER], 1));
}

#[test]
fn a_lower_weight_that_ends_the_wait_for_a_cpu_names_the_busy_class_and_limits_nothing() {
    let mut host = Host::new(1, |[_, compiler]| match compiler {
        None => (0.5, 2.0),
        Some(_) => (0.0, 0.0),
    });
    host.run(3);
    assert_eq!(host.step_of(COMPILER), Some(Step::Weight));
    host.run(600);
    assert_eq!((host.blamed(), host.freezes()), (vec![COMPILER], 0));
}

#[test]
fn a_service_that_is_slow_by_itself_gets_nobody_blamed_and_few_frozen() {
    for seed in 0..40 {
        let mut host = Host::new(seed, |_| (0.1, 0.0));
        host.run(1_800);
        assert_eq!(host.blamed(), [], "seed {seed}");
        assert!(host.freezes() < 60, "{} freezes", host.freezes());
    }
}

#[test]
fn a_new_neighbour_is_probed_during_the_pause_after_fruitless_rounds() {
    let mut host = Host::new(1, |_| (0.1, 0.0));
    host.has_writer = false;
    host.run(400);
    host.has_writer = true;
    host.truth = |[writer, _]| (0.1 + 0.8 * activity(writer).floor(), 0.0);
    host.run(25);
    assert_eq!(host.blamed(), [WRITER]);
}

#[test]
fn a_class_is_not_blamed_for_one_that_arrives_during_its_probe() {
    let mut host = Host::new(1, |_| (0.6, 0.0));
    host.has_writer = false;
    host.run(3);
    assert_eq!(host.step_of(COMPILER), Some(Step::Frozen));
    host.truth = |_| (0.0, 0.0);
    host.run(4);
    host.has_writer = true;
    host.truth = |[writer, _]| (0.6 * activity(writer).floor(), 0.0);
    host.run(25);
    assert_eq!(host.blamed(), [WRITER]);
}

#[test]
fn a_service_with_few_requests_finds_its_neighbour_by_several_probes() {
    let mut host = Host::new(1, |[writer, _]| (0.7 * activity(writer).floor(), 0.0));
    host.requests = 1;
    host.run(400);
    assert_eq!(host.blamed(), [WRITER]);
}

#[test]
fn two_classes_that_each_suffice_are_limited_together_and_neither_is_blamed() {
    let mut host = Host::new(1, |restraints| {
        let most = restraints.map(activity).into_iter().fold(0.0, f64::max);
        (if most > 0.25 { 0.6 } else { 0.0 }, 0.0)
    });
    host.run(55);
    let steps = [WRITER, COMPILER, SLEEPER].map(|class| host.step_of(class));
    let expected = [Step::DiskLimit, Step::DiskLimit, Step::Weight].map(Some);
    assert_eq!((steps, host.blamed()), (expected, vec![]));
}

#[test]
fn a_class_is_evicted_only_if_freezing_it_is_the_only_help() {
    let mut host = Host::new(1, |[writer, _]| (0.6 * activity(writer).ceil(), 0.0));
    host.run(70);
    assert_eq!(host.actions.last(), Some(&Action::Evict(WRITER)));
    assert_eq!(host.step_of(WRITER), Some(Step::Evicted));
    host.run(300);
    assert!(host.step_of(WRITER) < Some(Step::Evicted));
}

#[test]
fn limits_end_when_even_a_freeze_does_not_help() {
    let mut host = Host::new(1, |[writer, _]| (0.6 * activity(writer).floor(), 0.0));
    host.run(14);
    assert_eq!(host.step_of(WRITER), Some(Step::DiskLimit));
    host.truth = |_| (0.9, 0.0);
    host.run(35);
    assert_eq!(host.restraint(WRITER).map(|it| it.level), Some(0));
    assert!(!host.actions.contains(&Action::Evict(WRITER)));
}

#[test]
fn limits_pause_while_the_load_is_low_and_return_without_a_probe() {
    let noisy = |[writer, _]: [Option<Restraint>; 2]| (0.6 * activity(writer).floor(), 0.0);
    let mut host = Host::new(1, noisy);
    host.run(18);
    assert_eq!(host.step_of(WRITER), Some(Step::DiskLimit));
    (host.cores, host.truth) = (0.03, |_| (0.0, 0.0));
    host.run(4);
    assert_eq!(host.step_of(WRITER), Some(Step::Weight));
    (host.cores, host.truth) = (0.2, noisy);
    host.run(4);
    assert_eq!(
        (host.step_of(WRITER), host.freezes()),
        (Some(Step::DiskLimit), 1)
    );
}

/// A host on which the writer has just been proved noisy and limited.
fn host_with_a_limited_writer() -> Host {
    let mut host = Host::new(1, |[writer, _]| (0.6 * activity(writer).floor(), 0.0));
    host.has_compiler = false;
    host.run(14);
    assert_eq!(host.step_of(WRITER), Some(Step::DiskLimit));
    host
}

#[test]
fn a_new_writer_is_probed_before_an_old_one_is_limited_further() {
    let mut host = host_with_a_limited_writer();
    host.run(6);
    let before = host.restraint(WRITER);
    (host.has_compiler, host.compiler_disk) = (true, 80e6);
    host.truth = |[_, compiler]| (0.6 * activity(compiler).floor(), 0.0);
    host.run(14);
    assert_eq!(host.blamed(), [WRITER, COMPILER]);
    assert!(host.restraint(WRITER).unwrap().level <= before.unwrap().level);
}

/// The kernel keeps writing the file cache of a frozen task.
#[test]
fn a_writer_stays_frozen_until_its_file_cache_is_written() {
    let mut host = Host::new(1, |_| (0.6, 0.0));
    host.run(7);
    assert_eq!(host.step_of(WRITER), Some(Step::Frozen));
    host.truth = |[writer, _]| (0.6 * activity(writer).floor(), 0.0);
    host.run(11);
    assert_eq!(host.blamed(), [WRITER]);
}

#[test]
fn a_proof_outlasts_an_update_of_the_service() {
    let mut host = host_with_a_limited_writer();
    let writer = Neighbour {
        class: WRITER,
        ..Neighbour::default()
    };
    host.guard.step(&[], &[writer], |_, _| false);
    assert_eq!(host.restraint(WRITER), None);
    host.run(4);
    assert!(host.step_of(WRITER) > Some(Step::Weight));
    assert_eq!(host.freezes(), 1);
}

#[test]
fn the_work_on_a_queue_of_requests_does_not_pass_for_the_usual_load() {
    let mut host = Host::new(1, |[writer, _]| (0.6 * activity(writer).floor(), 0.0));
    host.cores = 0.9;
    host.run(13);
    host.cores = 0.2;
    for _ in 0..7 {
        host.run(1);
        assert_eq!(host.step_of(WRITER), Some(Step::DiskLimit));
    }
}

#[test]
fn a_short_stall_ends_the_pause_of_a_proved_writer_s_limits() {
    let mut host = host_with_a_limited_writer();
    host.run(4);
    (host.cores, host.truth) = (0.03, |_| (0.0, 0.0));
    host.run(4);
    assert_eq!(host.step_of(WRITER), Some(Step::Weight));
    host.truth = |_| (0.5, 0.0);
    host.run(1);
    host.truth = |_| (0.0, 0.0);
    host.run(2);
    assert_eq!(host.step_of(WRITER), Some(Step::DiskLimit));
}

#[test]
fn a_short_stall_takes_back_the_relaxation_of_a_proved_class() {
    let mut host = host_with_a_limited_writer();
    let level = |host: &Host| host.restraint(WRITER).unwrap().level;
    let before = level(&host);
    host.run(14);
    assert_eq!(level(&host), before - 1);
    host.truth = |_| (0.5, 0.0);
    host.run(1);
    host.truth = |_| (0.0, 0.0);
    host.run(2);
    assert_eq!(level(&host), before);
}

/// Runs a host whose writer stalls the service for two periods in each `interval`, unless it has a disk limit.
fn run_with_bursts(host: &mut Host, interval: u32, rounds: u32) {
    for _ in 0..rounds {
        host.truth = |_| (0.0, 0.0);
        host.run(interval - 2);
        host.truth = |[writer, _]| (if activity(writer) > 0.2 { 0.8 } else { 0.0 }, 0.0);
        host.run(2);
    }
}

#[test]
fn a_writer_is_found_although_the_service_recovers_between_its_bursts() {
    for interval in [8, 13, 20, 30, 40] {
        let mut host = Host::new(1, |_| (0.0, 0.0));
        run_with_bursts(&mut host, interval, 20);
        assert_eq!(host.blamed(), [WRITER], "every {interval}");
        assert!(host.late_periods <= 18, "{}", host.late_periods);
        assert!(host.step_of(COMPILER) <= Some(Step::Weight));
    }
}

#[test]
fn a_writer_whose_freeze_has_helped_is_the_first_suspect_after_a_late_relapse() {
    let is_noisy = |[writer, _]: [Option<Restraint>; 2]| (0.6 * activity(writer).floor(), 0.0);
    let mut host = Host::new(1, is_noisy);
    host.run(3);
    assert_eq!(host.step_of(WRITER), Some(Step::Frozen));
    host.truth = |_| (0.0, 0.0);
    host.run(22);
    host.truth = is_noisy;
    host.run(15);
    assert_eq!((host.blamed(), host.freezes()), (vec![WRITER], 2));
}

/// Only one of the statements of a transaction waits for the disk.
#[test]
fn a_writer_is_found_although_its_bursts_delay_only_some_requests() {
    let mut host = Host::new(1, |_| (0.0, 0.0));
    host.requests = 700;
    for _ in 0..30 {
        host.truth = |_| (0.0, 0.0);
        host.run(4);
        host.truth = |[writer, _]| (if activity(writer) > 0.2 { 0.15 } else { 0.0 }, 0.0);
        host.run(1);
    }
    assert_eq!(host.blamed(), [WRITER]);
}

#[test]
fn a_class_that_is_known_for_its_cpu_use_is_not_taken_for_the_noisy_writer() {
    let mut host = Host::new(1, |_| (0.0, 0.0));
    (host.known, host.compiler_disk) = (Some(COMPILER), 3e6);
    host.has_writer = false;
    host.run(10);
    host.has_writer = true;
    host.run(10);
    host.truth = |[writer, _]| (0.6 * activity(writer).floor(), 0.0);
    for _ in 0..30 {
        host.run(1);
        assert!(host.step_of(COMPILER) <= Some(Step::Weight));
    }
    assert_eq!(host.blamed(), [WRITER]);
}

#[test]
fn a_writer_is_seldom_blamed_or_limited_for_the_random_stalls_of_a_service() {
    let (mut blamed, mut limited) = (0, 0);
    for seed in 0..600 {
        let mut host = Host::new(seed, |_| (0.0, 0.0));
        let chance = [0.1, 0.05, 0.03, 0.02][usize::try_from(seed % 4).unwrap()];
        for _ in 0..600 {
            host.truth = match host.rng.random_bool(chance) {
                true => |_| (0.8, 0.0),
                false => |_| (0.0, 0.0),
            };
            host.run(1);
            let restraint = host.restraint(WRITER);
            limited += u32::from(restraint.is_some_and(|restraint| restraint.level > 0));
        }
        blamed += host.blamed().len();
    }
    assert!(blamed <= 600 / 40, "{blamed} of 600");
    assert!(limited <= 600 * 600 / 5, "{limited}");
}

/// In their bursts, the services of a full machine wait for each other, and leave little to the lowest weight.
#[test]
fn a_class_that_gets_only_idle_cpu_is_not_taken_for_the_cause_of_waits() {
    let mut blamed = 0;
    for seed in 0..40 {
        let mut host = Host::new(seed, |_| (0.0, 0.0));
        (host.has_writer, host.compiler_disk) = (false, 0.0);
        for _ in 0..150 {
            let is_burst = host.rng.random_bool(0.3);
            host.compiler_cores = if is_burst { 0.1 } else { 0.3 };
            host.truth = match is_burst {
                true => |_| (0.6, 2.0),
                false => |_| (0.0, 1.0),
            };
            host.run(4);
        }
        blamed += host.blamed().len();
    }
    assert_eq!(blamed, 0);

    let mut host = Host::new(1, |_| (0.6, 2.0));
    (host.has_writer, host.compiler_cores, host.compiler_disk) = (false, 0.1, 0.0);
    host.run(60);
    assert_eq!(host.freezes(), 0);
}

#[test]
fn a_writer_whose_rare_flushes_stall_the_service_keeps_its_disk_limit() {
    let mut host = host_with_a_limited_writer();
    let before = host.late_periods;
    for _ in 0..60 {
        host.truth = |_| (0.0, 0.0);
        host.run(29);
        host.truth = |[writer, _]| (if activity(writer) > 0.2 { 0.7 } else { 0.0 }, 0.0);
        host.run(1);
    }
    assert!(host.late_periods - before <= 10, "{}", host.late_periods);
    host.truth = |_| (0.0, 0.0);
    host.run(3_600);
    assert_eq!(host.step_of(WRITER), None);
}

/// The writer flushes at times that happen to coincide with the probe of the compiler.
#[test]
fn one_relapse_beside_a_writer_does_not_convict_another_class() {
    let mut host = Host::new(1, |_| (0.6, 0.0));
    while host.step_of(COMPILER) != Some(Step::Frozen) {
        host.run(1);
    }
    host.truth = |_| (0.0, 0.0);
    host.run(4);
    host.truth = |[writer, _]| (0.6 * activity(writer).floor(), 0.0);
    host.run(30);
    assert_eq!(host.blamed(), [WRITER]);
    assert_eq!(host.step_of(COMPILER), Some(Step::Weight));
}

#[test]
fn a_class_that_relapses_twice_is_blamed_beside_a_writer() {
    let mut host = Host::new(1, |[_, compiler]| (0.6 * activity(compiler).floor(), 0.0));
    host.run(50);
    assert_eq!(host.blamed(), [COMPILER]);
}

#[test]
fn a_writer_may_need_some_seconds_to_fill_the_file_cache_again() {
    let mut host = Host::new(1, |[writer, _]| (0.6 * activity(writer).floor(), 0.0));
    host.run(3);
    host.truth = |_| (0.0, 0.0);
    host.run(9);
    host.truth = |[writer, _]| (0.6 * activity(writer).floor(), 0.0);
    host.run(5);
    assert_eq!((host.blamed(), host.freezes()), (vec![WRITER], 1));
}

#[test]
fn a_known_writer_is_limited_without_a_probe_unless_that_does_not_help() {
    let mut host = Host::new(1, |_| (0.9, 0.0));
    host.known = Some(WRITER);
    host.run(4);
    assert_eq!(host.step_of(WRITER), Some(Step::CpuLimit));
    assert_eq!(host.freezes(), 0);
    host.run(30);
    for _ in 0..300 {
        host.run(1);
        assert_eq!(host.restraint(WRITER).unwrap().level, 0);
    }
}

#[test]
fn a_late_relapse_also_slows_the_next_relaxation() {
    let level = |host: &Host| host.restraint(WRITER).unwrap().level;
    let holds = [0, 12].map(|delay| {
        let periods_until_relaxed = |host: &mut Host| {
            let before = level(host);
            (0..100).position(|_| {
                host.run(1);
                level(host) < before
            })
        };
        let mut host = host_with_a_limited_writer();
        for delay in [0, delay] {
            periods_until_relaxed(&mut host);
            host.run(delay);
            host.truth = |_| (0.6, 0.0);
            host.run(3);
            host.truth = |_| (0.0, 0.0);
        }
        periods_until_relaxed(&mut host)
    });
    assert!(holds.iter().all(|hold| *hold >= Some(40)), "{holds:?}");
}

#[test]
fn restraints_end_with_their_service_and_spare_its_priority() {
    let mut host = Host::new(1, |_| (0.5, 2.0));
    host.run(4);
    assert!(host.guard.restraint(COMPILER, Priority::Service).is_none());
    assert!(host.restraint(COMPILER).is_some());
    host.guard.step(&[], &[], |_, _| false);
    assert!(host.restraint(COMPILER).is_none());
}
