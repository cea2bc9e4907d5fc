//! The controller with made-up periods.

use super::*;

/// One period of a task with 4 cores, whose requests cost 0.1 s.
fn period(arrived: f64, done: f64, slow: f64) -> [(u32, Activity); 1] {
    let (used, overdue) = (done * 0.1 / PERIOD, arrived - done);
    [(
        0,
        Activity {
            size: 4.0,
            speed: 1.0,
            used,
            arrived,
            done,
            slow,
            overdue,
            ..Activity::default()
        },
    )]
}

fn steady() -> ServiceController {
    let mut controller = ServiceController::new(Goal::Latency(1.0), Tuning::default());
    for _ in 0..60 {
        controller.step(&period(20.0, 20.0, 0.0));
    }
    controller
}

#[test]
fn a_burst_counts_at_once_and_is_held_for_a_minute() {
    let mut controller = steady();
    let usual = controller.step(&period(20.0, 20.0, 0.0));
    assert!((usual.cores - 2.11).abs() < 0.02, "{usual:?}");
    controller.step(&period(60.0, 60.0, 0.0));
    assert!((controller.step(&period(60.0, 60.0, 0.0)).load - 3.0).abs() < 1e-6);
    let later = controller.step(&period(20.0, 20.0, 0.0));
    assert!(
        later.peak.is_some_and(|(cores, _)| cores > 4.8),
        "{later:?}"
    );
    controller.interrupt();
    assert_eq!(controller.step(&period(20.0, 20.0, 0.0)).peak, None);
}

#[test]
fn a_rise_by_two_thirds_is_followed_within_six_seconds() {
    let mut controller = steady();
    let rates = [(); 3].map(|()| controller.step(&period(33.0, 33.0, 0.0)).rate);
    assert!(rates[0] < 11.0 && rates[2] > 16.0, "{rates:?}");
}

#[test]
fn a_jump_in_the_load_hardly_raises_the_margin() {
    let mut controller = steady();
    let before = controller.tuning().margin;
    for _ in 0..20 {
        controller.step(&period(160.0, 80.0, 80.0));
    }
    let margin = controller.tuning().margin;
    assert!(margin < before + 0.2, "{before} became {margin}");
}

#[test]
fn misses_beside_a_noisy_neighbour_do_not_raise_the_margin_of_idle_tasks() {
    let mut controller = steady();
    let before = controller.tuning().margin;
    let mut stalled = period(20.0, 20.0, 10.0);
    stalled[0].1.disturbance = Disturbance::Proved;
    for _ in 0..60 {
        controller.step(&stalled);
    }
    assert_eq!(controller.missed_for(), Some(120.0));
    assert!(controller.tuning().margin <= before);
}

#[test]
fn slow_requests_of_busy_tasks_raise_the_margin_before_a_window_is_missed() {
    let margins = [0.0, 2.0].map(|slow| {
        let mut controller = steady();
        for _ in 0..60 {
            controller.step(&period(60.0, 60.0, slow));
        }
        assert_eq!(controller.missed_for(), Some(0.0));
        controller.tuning().margin
    });
    assert!(margins[0] < 1.0 && margins[1] > 1.4, "{margins:?}");
}

#[test]
fn a_task_that_falls_behind_with_idle_cores_shows_its_knee() {
    let mut controller = steady();
    let knees = [(); 3].map(|()| controller.step(&period(40.0, 20.0, 0.0)).knee);
    assert_eq!(knees, [None, None, Some(1.0)]);
}

#[test]
fn a_margin_that_does_not_help_is_given_back() {
    let mut controller = steady();
    let margin = controller.tuning().margin;
    let steps = (0..100).position(|_| {
        controller.step(&period(20.0, 20.0, 20.0));
        controller.is_futile()
    });
    assert!(steps.is_some_and(|steps| steps > 60), "{steps:?}");
    assert!((controller.tuning().margin - margin).abs() < 1e-9);
    for _ in 0..10 {
        controller.step(&period(20.0, 20.0, 0.0));
    }
    assert_eq!(
        (controller.is_futile(), controller.missed_for()),
        (false, Some(0.0))
    );
}
