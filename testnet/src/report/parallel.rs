//! Independent runs on several threads, with results in order.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use parking_lot::Mutex;

use super::progress::Progress;

/// Calls `work` with each job and its index on `threads` threads (at least one), and returns the results in job order.
/// The results do not depend on the number of threads unless `work` does. Jobs that had not started when `stop` was set
/// yield `None`. A panic in `work` is propagated after all threads have exited.
pub fn parallel<T: Send, R: Send>(
    jobs: Vec<T>,
    threads: usize,
    stop: &AtomicBool,
    progress: &Progress,
    work: impl Fn(usize, T) -> R + Sync,
) -> Vec<Option<R>> {
    let threads = threads.clamp(1, jobs.len().max(1));
    let jobs: Vec<_> = jobs.into_iter().map(|job| Mutex::new(Some(job))).collect();
    let results: Vec<_> = jobs.iter().map(|_| Mutex::new(None)).collect();
    let next = AtomicUsize::new(0);
    let run = || {
        while !stop.load(Ordering::Relaxed) {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let (Some(job), Some(result)) = (jobs.get(at), results.get(at)) else {
                return;
            };
            // Each lock is held briefly by one thread, so poisoning can be ignored.
            let job = job.lock().take();
            let Some(job) = job else { return };
            let done = work(at, job);
            *result.lock() = Some(done);
            progress.done();
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(run);
        }
        run();
    });
    results.into_iter().map(Mutex::into_inner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_in_order_whatever_the_threads() {
        let alone = |threads| {
            let stop = AtomicBool::new(false);
            let jobs: Vec<u64> = (0..100).collect();
            parallel(jobs, threads, &stop, &Progress::hidden(), |at, job| {
                // Early jobs take longest.
                if at < 4 {
                    thread::sleep(std::time::Duration::from_millis(5));
                }
                (at, job * job)
            })
        };
        let expected: Vec<_> = (0..100u64)
            .zip(0..100usize)
            .map(|(job, at)| Some((at, job * job)))
            .collect();
        for threads in [0, 1, 3, 8, 1_000] {
            assert_eq!(alone(threads), expected, "{threads}");
        }
    }

    #[test]
    fn several_threads_work_at_once() {
        let stop = AtomicBool::new(false);
        let barrier = std::sync::Barrier::new(2);
        // Would hang if one thread did both.
        let done = parallel(vec![(), ()], 2, &stop, &Progress::hidden(), |_, ()| {
            barrier.wait();
            true
        });
        assert_eq!(done, [Some(true), Some(true)]);
    }

    #[test]
    fn stop_skips_jobs_that_have_not_started() {
        let stop = AtomicBool::new(false);
        let progress = Progress::hidden();
        let done = parallel((0..10).collect(), 1, &stop, &progress, |at, job: u32| {
            if at == 3 {
                stop.store(true, Ordering::Relaxed);
            }
            job
        });
        let some: Vec<_> = done.iter().flatten().copied().collect();
        assert_eq!((some, done.len()), (vec![0, 1, 2, 3], 10));
        let none: Vec<Option<()>> = parallel(Vec::new(), 2, &stop, &progress, |_, ()| ());
        assert!(none.is_empty());
    }

    #[test]
    fn panic_is_propagated() {
        let stop = AtomicBool::new(false);
        let result = std::panic::catch_unwind(|| {
            parallel(vec![1, 2, 3], 2, &stop, &Progress::hidden(), |_, job| {
                assert!(job != 2, "on purpose");
            })
        });
        assert!(result.is_err());
    }
}
