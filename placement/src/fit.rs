//! Fit: how well a task would perform on a node. The learned model and the measured baseline implement one trait, so
//! callers need not distinguish them.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::classes::{Classes, Company};
use crate::feasible::{Miss, Need, NodeFacts, NodeLoad};
use crate::learn::{Origin, WARY};

/// One named summand of a score.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// Name of the term, such as `speed`.
    #[serde(rename = "n")]
    pub name: Cow<'static, str>,
    /// Its weighted contribution.
    #[serde(rename = "v")]
    pub value: f64,
}

/// Predicted performance of a task on a node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Predicted {
    /// Speed on an idle node of this platform, relative to the task's best platform, 0 to 1.
    #[serde(rename = "s")]
    pub speed: f64,
    /// Slowdown factor caused by the running tasks, at least 1.
    #[serde(rename = "d")]
    pub slowdown: f64,
    /// Slowdown including the uncertainty margin, which is compared with the slowdown limit. `None` if an older version
    /// made the prediction.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub at_most: Option<f64>,
    /// Total speed that the running tasks lose, each as a fraction of its own speed. At least 0.
    #[serde(rename = "h")]
    pub harm: f64,
    /// Run time in seconds, including the slowdown, if known.
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<f64>,
    /// Standard deviation of the logarithm of the run time, at least 0.
    #[serde(rename = "e")]
    pub deviation: f64,
    /// Source of the speed estimate.
    #[serde(rename = "o")]
    pub speed_from: Origin,
    /// Source of the slowdown estimate. `None` if there is no estimate.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub slowdown_from: Option<Origin>,
}

impl Predicted {
    /// Combined loss of the task and the running tasks, as a fraction of a task's best speed. 0 on an idle node of its
    /// best platform.
    pub fn loss(&self) -> f64 {
        1.0 - self.speed / self.slowdown + self.harm
    }
}

/// A score in parts; the greater the total, the better the fit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FitScore {
    /// The summands, in a fixed order.
    #[serde(rename = "p")]
    pub parts: Vec<Part>,
    /// Predicted performance, if the fit uses a model.
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    pub predicted: Option<Predicted>,
}

impl FitScore {
    /// Checks the predicted slowdown against the task's limit. Passes if there is no prediction.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    pub fn within(&self, need: &Need<'_>) -> Result<(), Miss> {
        let slowdown = self.predicted.map_or(1.0, |predicted| {
            predicted.at_most.unwrap_or(predicted.slowdown)
        });
        if slowdown <= need.max_slowdown {
            return Ok(());
        }
        let milli = |times: f64| (times * 1e3).clamp(0.0, 1e9) as u32;
        Err(Miss::Slowed {
            expected: milli(slowdown),
            most: milli(need.max_slowdown),
        })
    }

    /// The sum of the parts, added in their order.
    pub fn total(&self) -> f64 {
        self.parts.iter().map(|part| part.value).sum()
    }
}

/// Scores how well a task fits a node, without contacting the node.
pub trait Fit: Send {
    /// The score of a task with `need` on a node with `facts` under `load`.
    fn fit(&self, need: &Need<'_>, facts: &NodeFacts<'_>, load: &NodeLoad) -> FitScore;

    /// Per-core speed relative to the average node. Used to sample candidates in proportion to their capacity.
    fn weight(&self, _facts: &NodeFacts<'_>) -> f64 {
        1.0
    }

    /// Whether nodes are known to differ for the task by more than their load.
    fn spreads(&self, _need: &Need<'_>) -> bool {
        false
    }
}

/// Fit by the learned profile of the task's class. Measured load breaks ties.
///
/// * `speed`, weight 1: predicted speed on the platform, 1 on the best one. It is multiplied by the idle fraction of the
///   requested CPU, unless the slowdown already includes CPU wait time.
/// * `slowdown`: minus the part of that speed lost to the running tasks.
/// * `harm`: minus the total speed that the running tasks lose, each as a fraction of its own speed.
/// * `headroom`, weight 0.2, `memory` and `calm`, weight 0.1: as in [`MeasuredFit`]. Once the class's own slowdown is
///   measured, `headroom` and `calm` get a tenth of their weight. Otherwise they would count contention twice, and send
///   insensitive tasks to the empty nodes that sensitive tasks need.
#[derive(Clone, Copy, Debug)]
pub struct LearnedFit<'a> {
    /// Source of the estimates.
    pub classes: &'a dyn Classes,
    /// Whether the score includes contention.
    pub contention: bool,
}

/// Penalty for tasks that cannot run together, in multiples of a task's best speed. It acts almost as a constraint, but
/// the node remains a last resort.
const INCOMPATIBILITY_PENALTY: f64 = 4.0;

impl LearnedFit<'_> {
    /// Returns the prediction, and whether it includes CPU wait time.
    fn predict(
        &self,
        need: &Need<'_>,
        facts: &NodeFacts<'_>,
        load: &NodeLoad,
    ) -> (Predicted, bool) {
        let (class, platform) = (need.class, facts.platform);
        let speed = self.classes.speed(class, platform);
        let mut predicted = Predicted {
            speed: speed.map_or_else(
                || self.classes.platform(platform).min(1.0),
                |speed| speed.relative,
            ),
            slowdown: 1.0,
            at_most: None,
            harm: 0.0,
            seconds: speed.and_then(|speed| speed.seconds),
            deviation: speed.map_or(DEFAULT_DEVIATION, |speed| speed.deviation),
            speed_from: speed.map_or(Origin::Population, |speed| speed.origin),
            slowdown_from: None,
        };
        let mut shares_cpu = false;
        if !self.contention {
            return (predicted, shares_cpu);
        }
        let company = Company {
            mix: load.mix,
            running: load.running,
            pressure: load.pressure,
            cpus: f64::from(facts.capacity.cpu) / 1e3,
            busy_cpus: f64::from(facts.capacity.cpu.saturating_sub(load.idle_cpu)) / 1e3,
        };
        if let Some(met) = self.classes.contention(class, platform, &company) {
            predicted.slowdown = met.slowdown;
            predicted.at_most = Some(met.slowdown * libm::exp(WARY * met.deviation));
            predicted.harm = met.harm;
            predicted.seconds = predicted.seconds.map(|alone| alone * met.slowdown);
            let (a, b) = (predicted.deviation, met.deviation);
            predicted.deviation = libm::sqrt(a * a + b * b);
            predicted.slowdown_from = Some(met.origin);
            shares_cpu = met.shares_cpu;
        }
        (predicted, shares_cpu)
    }
}

/// Standard deviation of the logarithm of an unknown run time: a factor of e.
const DEFAULT_DEVIATION: f64 = 1.0;

impl Fit for LearnedFit<'_> {
    fn fit(&self, need: &Need<'_>, facts: &NodeFacts<'_>, load: &NodeLoad) -> FitScore {
        let idle = load.idle_cpu.min(load.free.cpu);
        let requested = need.resources.cpu.max(1);
        let left_cpu = idle.saturating_sub(requested);
        let left_memory = load.free.memory.saturating_sub(need.resources.memory);
        let (predicted, shares_cpu) = self.predict(need, facts, load);
        let free = if shares_cpu {
            1.0
        } else {
            ratio(u64::from(idle), u64::from(requested))
        };
        let speed = free * predicted.speed;
        let mut parts = vec![part("speed", speed)];
        if predicted.slowdown_from.is_some() {
            let kept = 1.0 / predicted.slowdown;
            let impossible = predicted.slowdown.is_infinite() || predicted.speed <= 0.0;
            let harm = predicted.harm.min(INCOMPATIBILITY_PENALTY)
                + if impossible {
                    INCOMPATIBILITY_PENALTY
                } else {
                    0.0
                };
            parts.push(part("slowdown", -speed * (1.0 - kept)));
            parts.push(part("harm", -harm));
        } else if predicted.speed <= 0.0 {
            parts.push(part("harm", -INCOMPATIBILITY_PENALTY));
        }
        let weight = if predicted.slowdown_from == Some(Origin::Own) {
            0.1
        } else {
            1.0
        };
        parts.push(part(
            "headroom",
            weight * 0.2 * ratio(left_cpu.into(), facts.capacity.cpu.into()),
        ));
        parts.push(part(
            "memory",
            0.1 * ratio(left_memory, facts.capacity.memory),
        ));
        parts.push(part("calm", weight * 0.1 * calm(load)));
        FitScore {
            parts,
            predicted: Some(predicted),
        }
    }

    fn weight(&self, facts: &NodeFacts<'_>) -> f64 {
        self.classes.platform(facts.platform)
    }

    fn spreads(&self, _: &Need<'_>) -> bool {
        self.contention && self.classes.disturbs()
    }
}

fn part(name: &'static str, value: f64) -> Part {
    Part {
        name: Cow::Borrowed(name),
        value,
    }
}

/// One minus the greatest pressure on any shared resource.
fn calm(load: &NodeLoad) -> f64 {
    let pressure = &load.pressure;
    let contended = pressure
        .cpu
        .max(pressure.memory)
        .max(pressure.io)
        .max(pressure.network);
    1.0 - f64::from(contended) / 255.0
}

/// The baseline fit: from measured load alone, without a learned profile.
///
/// * `speed`, weight 1: the share of the requested CPU that is idle now, 0 to 1;
/// * `headroom`, weight 0.5: the share of the node's CPU left idle with the task on it;
/// * `memory`, weight 0.25: the share of the node's memory left free with the task on it;
/// * `calm`, weight 0.25: one minus the greatest pressure on any shared resource.
#[derive(Clone, Copy, Debug, Default)]
pub struct MeasuredFit;

impl Fit for MeasuredFit {
    fn fit(&self, need: &Need<'_>, facts: &NodeFacts<'_>, load: &NodeLoad) -> FitScore {
        let idle = load.idle_cpu.min(load.free.cpu);
        let requested = need.resources.cpu.max(1);
        let left_cpu = idle.saturating_sub(requested);
        let left_memory = load.free.memory.saturating_sub(need.resources.memory);
        FitScore {
            parts: vec![
                part("speed", ratio(u64::from(idle), u64::from(requested))),
                part(
                    "headroom",
                    0.5 * ratio(left_cpu.into(), facts.capacity.cpu.into()),
                ),
                part("memory", 0.25 * ratio(left_memory, facts.capacity.memory)),
                part("calm", 0.25 * calm(load)),
            ],
            predicted: None,
        }
    }
}

/// `have / of`, between 0 and 1.
#[allow(clippy::cast_precision_loss)]
fn ratio(have: u64, of: u64) -> f64 {
    if of == 0 {
        0.0
    } else {
        (have as f64 / of as f64).min(1.0)
    }
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeMap;

    use super::*;
    use crate::classes::{ClassId, Contention, Speed};
    use crate::resources::{Pressure, Resources};

    /// A class that is 5% slower on `slow` and insensitive to contention.
    #[derive(Debug)]
    struct Tolerant(Origin);

    impl Classes for Tolerant {
        fn speed(&self, _: ClassId, platform: &str) -> Option<Speed> {
            Some(Speed {
                relative: if platform == "slow" { 0.95 } else { 1.0 },
                seconds: None,
                deviation: 0.0,
                origin: Origin::Own,
            })
        }

        fn contention(&self, _: ClassId, _: &str, _: &Company) -> Option<Contention> {
            Some(Contention {
                slowdown: 1.0,
                deviation: 0.0,
                harm: 0.0,
                origin: self.0,
                shares_cpu: false,
            })
        }

        fn platform(&self, _: &str) -> f64 {
            1.0
        }

        fn disturbs(&self) -> bool {
            true
        }
    }

    #[test]
    fn an_insensitive_class_shares_the_faster_node() {
        let labels = BTreeMap::new();
        let cores = |cores: u32| Resources {
            cpu: cores * 1_000,
            ..Resources::default()
        };
        let need = Need {
            resources: cores(1),
            constraints: &[],
            class: ClassId(1),
            max_slowdown: f64::INFINITY,
        };
        let score = |origin, platform, free| {
            let fit = LearnedFit {
                classes: &Tolerant(origin),
                contention: true,
            };
            let facts = NodeFacts {
                capacity: cores(2),
                labels: &labels,
                platform,
            };
            let load = NodeLoad {
                free: cores(free),
                idle_cpu: cores(free).cpu,
                ..NodeLoad::default()
            };
            fit.fit(&need, &facts, &load).total()
        };
        assert!(score(Origin::Own, "fast", 1) > score(Origin::Own, "slow", 2));
        assert!(score(Origin::Own, "fast", 1) < score(Origin::Own, "fast", 2));
        assert!(score(Origin::Prior, "fast", 1) < score(Origin::Prior, "slow", 2));
    }

    #[test]
    fn external_load_and_pressure_lower_the_score() {
        let labels = BTreeMap::new();
        let capacity = Resources {
            cpu: 4_000,
            memory: 1 << 32,
            disk: 1 << 32,
        };
        let facts = NodeFacts {
            capacity,
            labels: &labels,
            platform: "",
        };
        let need = Need {
            resources: Resources {
                cpu: 1_000,
                ..Resources::default()
            },
            constraints: &[],
            class: ClassId::default(),
            max_slowdown: f64::INFINITY,
        };
        let idle = NodeLoad {
            free: capacity,
            idle_cpu: 4_000,
            ..NodeLoad::default()
        };
        let hogged = NodeLoad {
            idle_cpu: 200,
            ..idle
        };
        let contended = NodeLoad {
            pressure: Pressure {
                io: 200,
                ..Pressure::default()
            },
            ..idle
        };
        let full = NodeLoad {
            free: Resources {
                cpu: 1_000,
                ..capacity
            },
            ..idle
        };
        let score = |load| MeasuredFit.fit(&need, &facts, load).total();
        assert!(score(&idle) > score(&contended));
        assert!(score(&contended) > score(&full));
        assert!(score(&full) > score(&hogged));
    }
}
