//! Turns the results of a readiness check into the readiness of a program.

use starling_wire::options::Checks;

/// The default number of consecutive failures after which a ready program becomes unready.
const FAILURES: u32 = 3;

/// Counts the consecutive results that contradict the present readiness.
#[derive(Debug)]
pub struct ReadyFilter {
    failures: u32,
    successes: u32,
    is_ready: bool,
    streak: u32,
}

impl ReadyFilter {
    pub fn new(checks: &Checks) -> Self {
        Self {
            failures: Some(checks.ready_failures)
                .filter(|it| *it > 0)
                .unwrap_or(FAILURES),
            successes: checks.ready_successes,
            is_ready: false,
            streak: 0,
        }
    }

    /// Returns the readiness after this result.
    pub const fn record(&mut self, passes: bool) -> bool {
        self.streak = if passes == self.is_ready {
            0
        } else {
            self.streak + 1
        };
        if self.streak
            >= if passes {
                self.successes
            } else {
                self.failures
            }
        {
            (self.is_ready, self.streak) = (passes, 0);
        }
        self.is_ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_changes_after_consecutive_results() {
        let follow = |ready_failures, ready_successes, results: &str| -> String {
            let mut filter = ReadyFilter::new(&Checks {
                ready_failures,
                ready_successes,
                ..Checks::default()
            });
            results
                .chars()
                .map(|it| if filter.record(it == '+') { '+' } else { '-' })
                .collect()
        };
        assert_eq!(follow(0, 0, "-+--+---+"), "-++++++-+");
        assert_eq!(follow(1, 2, "+-++-++"), "---+--+");
    }
}
