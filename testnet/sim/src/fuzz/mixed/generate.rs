//! Draws a plan. Each run uses a random subset of the features, because a few frequent ones reach deeper states than
//! all at once (swarm testing, Groce et al. 2012).

use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;

use super::features::{FEATURES, Feature, Kind};
use super::job;
use super::plan::{Plan, Step, range};

/// Longer than the time for which a rollback waits for unreachable owners.
const LONG_WAIT: &str = "wait ms=600000..700000";

struct Generator {
    rng: ChaCha12Rng,
    plan: Plan,
    enabled: Vec<&'static Feature>,
    /// The nodes of the last fault.
    struck: Vec<usize>,
}

impl Plan {
    /// The plan that a seed draws.
    pub fn generate(seed: u64) -> Self {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let mut enabled: Vec<&Feature> = Vec::new();
        for feature in FEATURES {
            if rng.random_ratio(feature.percent, 100) {
                enabled.push(feature);
            }
        }
        let plan = Self {
            seed,
            nodes: rng.random_range(2..8),
            steps: Vec::new(),
        };
        let mut generator = Generator {
            rng,
            plan,
            enabled,
            struck: Vec::new(),
        };
        generator.fill();
        generator.plan
    }
}

impl Generator {
    fn fill(&mut self) {
        for feature in self
            .enabled
            .clone()
            .iter()
            .filter(|it| it.kind == Kind::Cluster)
        {
            self.push(feature.template);
        }
        if self.enabled.iter().any(|it| it.name() == "quota") && self.rng.random_bool(0.7) {
            // Only a quota that is in force before the first job binds all its tasks.
            for project in 0..3 {
                self.push(&format!(
                    "quota N project={project} cpu=1500..8000 weight=500..4000"
                ));
            }
            self.push("wait ms=10000..12000");
        }
        let rounds = self.rng.random_range(6..28);
        // Some oracles judge only while there has been no fault.
        let calm = self.rng.random_range(1..rounds / 2);
        let backup = self.rng.random_range(0..=calm);
        // Commands conflict only if many concern one job.
        let is_focused = self.rng.random_ratio(1, 5);
        for round in 0..rounds {
            match self.rng.random_range(0..if round < calm { 8 } else { 20 }) {
                _ if round == 0 => self.submit(),
                0..4 if !is_focused => self.submit(),
                0..9 => self.draw(Kind::Operation),
                9..16 => self.draw(Kind::Fault),
                16..18 => self.push("boot"),
                _ => self.push("heal"),
            }
            let wait = match self.rng.random_range(0..200) {
                0 if !self.plan.uses("large") => LONG_WAIT,
                0..50 => "wait ms=0..200",
                50..140 => "wait ms=200..5000",
                _ => "wait ms=5000..40000",
            };
            self.push(wait);
            if round == backup && self.enabled.iter().any(|it| it.name() == "restore") {
                self.push("backup");
            }
        }
    }

    fn push(&mut self, template: &str) {
        let step = self.expand(template).map(|line| Step::read(&line));
        self.plan.steps.extend(step);
    }

    fn choose(&mut self, kind: Kind) -> Option<Step> {
        let mut features = self.enabled.clone();
        features.retain(|it| it.kind == kind);
        let feature = features
            .choose_weighted(&mut self.rng, |it| it.percent)
            .ok()?;
        Some(Step::read(&self.expand(feature.template)?))
    }

    fn draw(&mut self, kind: Kind) {
        let Some(step) = self.choose(kind) else {
            return;
        };
        if kind == Kind::Fault {
            self.struck.clone_from(&step.nodes);
        }
        // These would be refused without an earlier step.
        let earlier = match &*step.verb {
            "roll-back" => Some("update"),
            "start" => Some("stop"),
            "remove" => Some("crash"),
            _ => None,
        };
        if let Some(verb) = earlier {
            self.plan.steps.push(Step {
                verb: verb.to_owned(),
                ..step.clone()
            });
            self.push("wait ms=100..6000");
        }
        if let (Some(job), "revert") = (step.job, &*step.verb) {
            self.push(&format!(
                "apply j{job} NN version=1..3 differ=0..1 count=1..4"
            ));
            self.push("wait ms=100..20000");
        }
        // Independent draws almost never let one side complete an update that the other has rolled back.
        let is_isolated = step.verb == "roll-back"
            && self.enabled.iter().any(|it| it.name() == "partition")
            && !self.plan.uses("large")
            && self.rng.random_bool(0.5);
        if let Some(node) = step.nodes.first().filter(|_| is_isolated) {
            self.push(&format!("partition n{node}"));
            self.push("wait ms=200..5000");
        }
        self.plan.steps.push(step);
        if is_isolated {
            self.push(LONG_WAIT);
        }
    }

    fn submit(&mut self) {
        let Some(mut step) = self.choose(Kind::Job) else {
            return;
        };
        let last = self.plan.steps.iter().filter_map(|it| it.job).max();
        step.job = Some(last.map_or(0, |last| last + 1));
        for feature in self.enabled.clone() {
            if step.takes(feature.kind)
                && self.rng.random_bool(if feature.name() == "applied" {
                    0.8
                } else {
                    0.5
                })
                && let Some(options) = self.expand(feature.template)
            {
                let longer = Step::read(&format!("{step} {options}"));
                if job::spec(&longer).check().is_ok() {
                    step = longer;
                }
            }
        }
        self.plan.steps.push(step);
    }

    /// Fills in a template. `None` if it needs a kind of job that has not been submitted.
    fn expand(&mut self, template: &str) -> Option<String> {
        let words = template.split(' ').map(|word| match word.split_once('=') {
            Some((key, value)) => Some(format!("{key}={}", self.value(value)?)),
            None => self.value(word),
        });
        Some(words.collect::<Option<Vec<_>>>()?.join(" "))
    }

    fn value(&mut self, word: &str) -> Option<String> {
        let (rng, count) = (&mut self.rng, self.plan.nodes);
        Some(match word {
            "N" | "NN" => {
                // Faults interact most if they strike the same nodes.
                let mut nodes = self.struck.clone();
                if nodes.is_empty() || rng.random_bool(0.6) {
                    let size = rng.random_range(1..count);
                    nodes = (0..count).sample(rng, size);
                    nodes.sort_unstable();
                }
                let names: Vec<String> = nodes.iter().map(|node| format!("n{node}")).collect();
                match word {
                    "N" => names.choose(rng)?.clone(),
                    _ => names.join(" "),
                }
            }
            "J" | "S" | "B" | "D" => {
                let jobs = self.plan.steps.iter().filter(|step| match word {
                    "S" => ["service", "web", "worker"].contains(&&*step.verb),
                    "B" => step.verb == "batch",
                    "D" => step.kind() == Some(Kind::Job) && job::spec(step).is_declarable(),
                    _ => step.kind() == Some(Kind::Job),
                });
                format!("j{}", jobs.choose(rng)?.job?)
            }
            _ => range(word).map_or_else(
                || word.to_owned(),
                |(least, most)| rng.random_range(least..=most).to_string(),
            ),
        })
    }
}
