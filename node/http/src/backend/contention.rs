//! The pauses between attempts to reserve something that another request wants too.

use std::time::Duration;

/// Maximum number of attempts.
const MAX_ATTEMPTS: u64 = 8;

/// Counts the failed attempts of one request.
#[derive(Debug, Default)]
pub struct Contention {
    failures: u64,
}

impl Contention {
    /// Waits for a random time, because both requests may have seen each other. Returns whether an attempt remains.
    pub async fn back_off(&mut self) -> bool {
        self.failures += 1;
        if self.failures >= MAX_ATTEMPTS {
            return false;
        }
        let pause = Duration::from_millis(rand::random_range(0..100 * self.failures));
        tokio::time::sleep(pause).await;
        true
    }
}
