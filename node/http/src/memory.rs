//! Limits the memory that files and declarations take together while the daemon works on them.

use std::sync::Arc;

use parking_lot::Mutex;
use starling_api::{ApiError, codes};
use starling_sorted::SortedMap;

/// Maximum for all users together, in bytes.
const MAX_TOTAL: usize = 256 << 20;
/// Maximum for one user, in bytes.
const MAX_PER_USER: usize = 160 << 20;

/// The reserved bytes of each user.
#[derive(Clone, Default)]
pub(crate) struct Memory(Arc<Mutex<SortedMap<String, usize>>>);

/// Memory that is released when this is dropped.
pub(crate) struct Reservation {
    memory: Memory,
    user: String,
    bytes: usize,
}

impl Memory {
    pub(crate) fn reserve(&self, user: &str, bytes: usize) -> Result<Reservation, ApiError> {
        let (memory, user) = (self.clone(), user.to_owned());
        let mut reservation = Reservation {
            memory,
            user,
            bytes: 0,
        };
        reservation.grow(bytes)?;
        Ok(reservation)
    }
}

impl Reservation {
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        let mut users = self.memory.0.lock();
        let (own, total) = (
            users.get(&self.user).copied().unwrap_or_default(),
            users.values().sum::<usize>(),
        );
        if bytes > MAX_PER_USER - own || bytes > MAX_TOTAL - total {
            let text = "the running deployments use all the memory that this node has for them";
            return Err(ApiError::new(codes::BUSY, text).with_remedy("retry when one has finished"));
        }
        users.insert(self.user.clone(), own + bytes);
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut users = self.memory.0.lock();
        if let Some(own) = users.get_mut(&self.user) {
            *own -= self.bytes;
        }
        users.retain(|_, bytes| *bytes > 0);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_take_all_memory() {
        let memory = Memory::default();
        let mut first = memory.reserve("a", MAX_PER_USER).unwrap();
        assert!(first.grow(1).is_err() && memory.reserve("a", 1).is_err());
        let second = memory.reserve("b", MAX_TOTAL - MAX_PER_USER).unwrap();
        assert!(memory.reserve("c", 1).is_err());
        drop(first);
        assert!(memory.reserve("c", MAX_PER_USER).is_ok());
        drop(second);
        assert!(memory.0.lock().is_empty());
    }
}
