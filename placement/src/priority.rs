//! Task priorities.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The priority of a task. A task preempts only tasks of a lower priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub enum Priority {
    /// Runs in capacity that other tasks have reserved but do not use, and needs no quota.
    BestEffort,
    /// The default for tasks that finish.
    #[default]
    Batch,
    /// The default for services.
    Service,
    /// For the services that others depend on.
    System,
}

impl Priority {
    /// All priorities, lowest first.
    pub const ALL: [Self; 4] = [Self::BestEffort, Self::Batch, Self::Service, Self::System];

    /// The keyword in job files.
    pub const fn word(self) -> &'static str {
        match self {
            Self::BestEffort => "best-effort",
            Self::Batch => "batch",
            Self::Service => "service",
            Self::System => "system",
        }
    }
}

/// Priorities are stored with gaps, and an unknown number is read as the next lower priority.
const STEP: u8 = 4;

impl From<u8> for Priority {
    fn from(number: u8) -> Self {
        let known = Self::ALL.get(usize::from(number / STEP));
        known.copied().unwrap_or(Self::System)
    }
}

impl From<Priority> for u8 {
    fn from(priority: Priority) -> Self {
        priority as Self * STEP
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// An error from parsing a [`Priority`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a priority; use best-effort, batch, service or system")]
pub struct PriorityError(String);

impl FromStr for Priority {
    type Err = PriorityError;

    fn from_str(text: &str) -> Result<Self, PriorityError> {
        let found = Self::ALL.into_iter().find(|it| it.word() == text);
        found.ok_or_else(|| PriorityError(text.chars().take(40).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_keywords_round_trip() {
        for priority in Priority::ALL {
            assert_eq!(Priority::from(u8::from(priority)), priority);
            assert_eq!(priority.word().parse(), Ok(priority));
        }
        assert_eq!(
            [5, 200].map(Priority::from),
            [Priority::Batch, Priority::System]
        );
        assert!("urgent".parse::<Priority>().is_err());
    }
}
