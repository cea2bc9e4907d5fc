//! Runs tasks as real processes under a real runner. This test has its own `main`, because the executor re-executes its
//! binary as the runner and as the `enter` step. Pass test names, or parts of them, to select tests.
// Real processes take real time.
#![allow(clippy::disallowed_methods)]

mod endings;
mod freezing;
mod leases;
mod leftovers;
mod limits;
mod logs;
mod progress;
mod spawners;
mod starting;
mod survival;
mod world;

use std::ffi::OsString;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Timeout of each test.
const TEST_TIMEOUT: Duration = Duration::from_secs(90);

type Test = fn() -> Pin<Box<dyn Future<Output = ()>>>;

macro_rules! tests {
    ($($module:ident: $($name:ident),+;)+) => {
        &[$($((
            concat!(stringify!($module), "::", stringify!($name)),
            (|| Box::pin($module::$name())) as Test,
        )),+),+]
    };
}

const TESTS: &[(&str, Test)] = tests! {
    starting: exit_codes_and_signals_are_distinguished, start_failures_report_their_cause,
        a_task_gets_its_environment_and_a_directory_of_its_own, a_task_is_started_once,
        two_thousand_tasks_end_exactly_once, hundreds_run_at_once, a_task_can_run_as_another_user,
        a_long_data_directory_works, a_second_runner_does_not_start,
        a_script_without_an_interpreter_line_runs_in_the_shell;
    spawners: a_task_gets_the_same_process_as_from_the_runner, every_way_to_end_is_reported,
        tasks_run_once_and_keep_their_status_when_they_attack_their_parent,
        a_spawner_is_closed_to_its_user_and_ends_when_idle, the_time_of_a_task_counts_once;
    endings: a_stopped_task_ends_in_its_grace_or_is_killed, a_stop_overrides_an_eviction,
        a_token_file_exists_until_its_task_must_stop,
        stopping_an_unknown_task_prevents_its_start, shutdown_evicts_and_ends_the_runner,
        sigterm_shuts_the_runner_down_gracefully;
    freezing: all_processes_of_a_task_stop_and_resume, a_stop_ends_the_freeze,
        tasks_resume_when_the_daemon_dies, the_next_daemon_thaws_if_the_guard_died_too;
    leftovers: detached_processes_are_killed_with_their_task, processes_of_other_tasks_are_spared,
        a_stop_signals_detached_processes_with_a_grace_period, a_chain_of_processes_is_caught;
    leases: a_lease_expires_while_the_runner_is_paused,
        an_exit_before_lease_expiry_keeps_its_outcome, a_leased_task_dies_with_its_runner,
        a_watchdog_that_is_gone_is_replaced, without_runner_and_watchdog_the_main_process_dies;
    logs: both_streams_are_stored, large_output_is_stored_completely, logs_are_rotated_and_bounded,
        a_follower_sees_lines_as_they_come, the_oldest_logs_are_removed,
        logs_of_running_containers_are_retained;
    progress: a_task_reports_its_progress, a_flood_makes_its_writer_wait,
        another_user_has_a_pipe;
    survival: tasks_outlive_the_daemon, a_dead_runner_is_replaced_and_its_tasks_lost,
        a_hung_runner_is_replaced, the_next_daemon_replaces_a_hung_runner,
        orphans_are_found_by_the_next_daemon, garbage_on_the_socket_is_harmless,
        an_idle_runner_exits, a_corrupt_journal_is_tolerated;
    limits: memory_is_limited_and_oom_kills_are_reported, cpu_is_limited,
        a_limited_task_reports_its_start_failure, own_cpu_is_measured, weights_follow_requests,
        processes_get_a_parent_with_the_requested_weight,
        another_user_can_read_its_memory_limit,
        a_best_effort_task_has_the_lowest_priority, the_kernel_kills_tasks_before_the_runner,
        a_task_is_resized_in_place,
        usage_is_measured_with_and_without_a_group, a_cpu_limit_is_measured_as_throttling;
};

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    match args.first().and_then(|arg| arg.to_str()) {
        Some(world::RUNNER) => {
            let Some(dir) = args.get(1) else {
                return ExitCode::FAILURE;
            };
            return match starling_exec::runner_main(Path::new(dir)) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => {
                    eprintln!("{error}");
                    ExitCode::FAILURE
                }
            };
        }
        Some(world::ENTER) => starling_exec::enter_main(args.into_iter().skip(1)),
        _ => {}
    }
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    if words.contains(&"--list") {
        let tests = TESTS.iter().filter(|_| !words.contains(&"--ignored"));
        tests.for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let wanted: Vec<&str> = words
        .into_iter()
        .filter(|word| !word.starts_with('-'))
        .collect();
    let chosen = |name: &str| wanted.is_empty() || wanted.iter().any(|word| name.contains(word));
    // Use a login shell's low limit. The runner must raise its own limit and give tasks this one.
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let low = rustix::process::Rlimit {
        current: Some(512),
        maximum: files.maximum,
    };
    if let Err(error) = rustix::process::setrlimit(rustix::process::Resource::Nofile, low) {
        println!("cannot lower the open file limit: {error}");
    }
    let mut failed = Vec::new();
    for (name, test) in TESTS.iter().filter(|(name, _)| chosen(name)) {
        let begin = Instant::now();
        // A skipped test is reported by the name of its thread.
        let thread = std::thread::Builder::new().name((*name).to_owned());
        let passed = thread
            .spawn(|| run(*test))
            .is_ok_and(|it| it.join().unwrap_or(false));
        let verdict = if passed { "ok" } else { "FAILED" };
        println!(
            "test {name} ... {verdict} ({} ms)",
            begin.elapsed().as_millis()
        );
        if !passed {
            failed.push(*name);
        }
    }
    println!(
        "\n{} failed{}",
        failed.len(),
        failed
            .iter()
            .map(|n| format!("\n    {n}"))
            .collect::<String>()
    );
    if failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run(test: Test) -> bool {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let Ok(runtime) = runtime else { return false };
    let timed = || runtime.block_on(async { tokio::time::timeout(TEST_TIMEOUT, test()).await });
    match catch_unwind(AssertUnwindSafe(timed)) {
        Ok(Ok(())) => true,
        Ok(Err(_)) => {
            println!("timed out after {}s", TEST_TIMEOUT.as_secs());
            false
        }
        Err(_) => false,
    }
}
