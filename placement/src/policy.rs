//! Switches for the parts of the placement rule. The daemon enables all of them. Benchmarks disable one at a time to
//! measure its effect.

use std::fmt;
use std::str::FromStr;

/// The parts of the rule, each on by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Candidates are ranked by the learned fit of the task's class, not by measured load alone.
    pub classes: bool,
    /// Scores include contention between classes.
    pub contention: bool,
    /// Many cached candidates are ranked. Otherwise only the nodes to be probed are sampled.
    pub cached: bool,
    /// The best candidates are probed before one is chosen.
    pub live: bool,
    /// Scouts are asked for the best candidate nodes in their groups.
    pub scouts: bool,
    /// A refused task goes to the next best candidate immediately.
    pub bounce: bool,
    /// Candidates are sampled in proportion to their capacity instead of uniformly.
    pub capacity: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            classes: true,
            contention: true,
            cached: true,
            live: true,
            scouts: true,
            bounce: true,
            capacity: true,
        }
    }
}

/// An error from parsing a [`Policy`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid placement policy option `{0}`; use -PART, where PART is one of {names}", names = NAMES.join(", "))]
pub struct PolicyError(String);

/// The names of the parts.
pub const NAMES: [&str; 7] = [
    "classes",
    "contention",
    "cached",
    "live",
    "scouts",
    "bounce",
    "capacity",
];
/// Names that are accepted without an effect: ties are always broken at random, and free capacity is always offered.
const INERT: [&str; 2] = ["-jitter", "-stealing"];

impl Policy {
    fn part(&mut self, name: &str) -> Option<&mut bool> {
        Some(match name {
            "classes" => &mut self.classes,
            "contention" => &mut self.contention,
            "cached" => &mut self.cached,
            "live" => &mut self.live,
            "scouts" => &mut self.scouts,
            "bounce" => &mut self.bounce,
            "capacity" => &mut self.capacity,
            _ => return None,
        })
    }
}

impl FromStr for Policy {
    type Err = PolicyError;

    /// Parses a list of parts to disable, such as `-classes,-bounce`. An empty string leaves all parts enabled.
    fn from_str(text: &str) -> Result<Self, PolicyError> {
        let mut policy = Self::default();
        for word in text
            .split(',')
            .filter(|word| !word.is_empty() && !INERT.contains(word))
        {
            let part = word.strip_prefix('-').and_then(|name| policy.part(name));
            *part.ok_or_else(|| PolicyError(word.to_owned()))? = false;
        }
        Ok(policy)
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut copy = *self;
        let mut separator = "";
        for name in NAMES {
            if copy.part(name).is_some_and(|part| !*part) {
                write!(f, "{separator}-{name}")?;
                separator = ",";
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_disabled_by_name() {
        assert_eq!("".parse(), Ok(Policy::default()));
        assert_eq!("-jitter,-live,-stealing".parse::<Policy>(), "-live".parse());
        for name in NAMES {
            let text = format!("-{name}");
            let policy: Result<Policy, _> = text.parse();
            assert!(policy.is_ok_and(|p| p != Policy::default() && p.to_string() == text));
        }
        for wrong in ["classes", "-speed", "-live,bounce"] {
            let error = wrong.parse::<Policy>().map_err(|e| e.to_string());
            assert!(error.is_err_and(|text| text.contains("-PART")), "{wrong}");
        }
    }
}
