//! An oracle for class estimates: the true values with a random error, like those of a fully trained learner.

use std::sync::Arc;

use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use starling_placement::{ClassId, Classes, Company, Contention, Origin, Speed};
use starling_sorted::SortedMap;

use crate::case::{Case, EstimateSource};
use crate::truth::{self, Truth, log_normal};

/// The true performance with an error, as engines see it.
#[derive(Debug)]
struct Oracle {
    truth: Arc<Truth>,
    classes: SortedMap<ClassId, u16>,
    platforms: SortedMap<String, u16>,
    /// `speed[class][platform]`, 1 on the best platform.
    speed: Vec<Vec<f64>>,
    /// Error factor of each class's loss next to each other class.
    error: Vec<Vec<f64>>,
    /// How fast each platform is for the average class, 1 for the average platform.
    general: Vec<f64>,
    /// The standard deviation of the logarithm of errors.
    deviation: f64,
}

/// The oracle for a case's engines. `None` if they have no estimates or learn their own.
pub(super) fn oracle(case: &Case) -> Option<Arc<dyn Classes>> {
    let EstimateSource::Given { error } = case.beliefs else {
        return None;
    };
    Some(with_error(Arc::clone(&case.truth), error, case.seed))
}

/// An oracle whose errors have the standard deviation `error` in their logarithm.
pub(super) fn with_error(truth: Arc<Truth>, error: f64, seed: u64) -> Arc<dyn Classes> {
    let mut rng = ChaCha12Rng::seed_from_u64(seed ^ 0x6265_6c69_6576_6564);
    let mut speed = Vec::new();
    for row in &truth.speed {
        let oracle: Vec<f64> = row
            .iter()
            .map(|speed| speed * log_normal(error, &mut rng))
            .collect();
        let best = oracle.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
        speed.push(oracle.iter().map(|speed| speed / best).collect());
    }
    let mut errors = Vec::new();
    for _ in &truth.classes {
        let row = truth.classes.iter();
        errors.push(row.map(|_| log_normal(error, &mut rng)).collect());
    }
    let index =
        |names: &[String]| -> Vec<(String, u16)> { names.iter().cloned().zip(0..).collect() };
    let classes = index(&truth.classes)
        .into_iter()
        .map(|(name, at)| (ClassId::of(&name), at))
        .collect();
    let platforms: SortedMap<String, u16> = index(&truth.platforms).into_iter().collect();
    let general = general(&speed, truth.platforms.len());
    Arc::new(Oracle {
        classes,
        platforms,
        speed,
        error: errors,
        general,
        deviation: error,
        truth,
    })
}

/// Each platform's mean speed over classes, as a share of the mean over platforms.
#[allow(clippy::cast_precision_loss)]
fn general(speed: &[Vec<f64>], platforms: usize) -> Vec<f64> {
    let classes = speed.len().max(1) as f64;
    let mean = |platform: usize| speed.iter().map(|row| row[platform]).sum::<f64>() / classes;
    let means: Vec<f64> = (0..platforms).map(mean).collect();
    let all = means.iter().sum::<f64>() / platforms.max(1) as f64;
    means.into_iter().map(|mean| mean / all.max(1e-9)).collect()
}

impl Oracle {
    /// The fraction of its speed that a class retains next to others. The error applies to the loss, so harmless
    /// neighbours are always predicted to be harmless.
    fn keeps(&self, class: u16, platform: u16, others: &[u16]) -> f64 {
        let keeps = self.truth.keeps(class, platform, others.iter().copied());
        let (Some(first), true) = (others.first(), keeps > 0.0) else {
            return keeps;
        };
        let loss = (1.0 - keeps) * self.error[usize::from(class)][usize::from(*first)];
        (1.0 - loss).clamp(0.01, 1.0)
    }
}

impl Classes for Oracle {
    fn speed(&self, class: ClassId, platform: &str) -> Option<Speed> {
        let class = *self.classes.get(&class)?;
        let platform = *self.platforms.get(platform)?;
        Some(Speed {
            relative: self.speed[usize::from(class)][usize::from(platform)],
            seconds: None,
            deviation: self.deviation,
            origin: Origin::Own,
        })
    }

    fn contention(&self, class: ClassId, platform: &str, company: &Company) -> Option<Contention> {
        if !self.disturbs() {
            return None;
        }
        let platform = self.platforms.get(platform).copied().unwrap_or(0);
        let class = *self.classes.get(&class)?;
        let named = company.mix.classes();
        let named: Vec<u16> = named
            .filter_map(|class| self.classes.get(&class).copied())
            .collect();
        // The record lists only a sample of the running tasks.
        let count = named.len().max(company.running as usize);
        let others: Vec<u16> = named.iter().copied().cycle().take(count).collect();
        let keeps = self.keeps(class, platform, &others);
        let mut harm = 0.0;
        for (at, other) in others.iter().enumerate() {
            let mut beside = others.clone();
            beside.swap_remove(at);
            let before = self.keeps(*other, platform, &beside);
            beside.push(class);
            let after = self.keeps(*other, platform, &beside);
            let speed = self.speed[usize::from(*other)][usize::from(platform)];
            harm += if before > 0.0 && after <= 0.0 {
                f64::INFINITY
            } else {
                speed * (before - after).max(0.0)
            };
        }
        Some(Contention {
            slowdown: 1.0 / keeps,
            deviation: self.deviation,
            harm,
            origin: Origin::Own,
            shares_cpu: false,
        })
    }

    fn platform(&self, platform: &str) -> f64 {
        let at = self.platforms.get(platform);
        at.map_or(1.0, |at| self.general[usize::from(*at)])
    }

    fn disturbs(&self) -> bool {
        self.truth.contention != truth::Contention::None
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use starling_placement::Mix;

    #[test]
    fn an_oracle_without_error_returns_true_values() {
        let truth = Truth {
            platforms: vec!["slow".to_owned(), "fast".to_owned()],
            classes: vec!["a".to_owned(), "b".to_owned()],
            speed: vec![vec![0.2, 1.8], vec![0.5, 1.0]],
            contention: truth::Contention::Vectors {
                sensitivity: vec![[1.0, 0.0, 0.0, 0.0], [0.0; 4]],
                pressure: vec![[0.0; 4], [1.0, 0.0, 0.0, 0.0]],
            },
            noise: 0.0,
        };
        let mut case = Case::empty(truth);
        assert!(oracle(&case).is_none());
        case.beliefs = EstimateSource::Given { error: 0.0 };
        let known = oracle(&case).unwrap();
        let (a, b) = (ClassId::of("a"), ClassId::of("b"));
        let speed = |class, platform| known.speed(class, platform).unwrap().relative;
        assert!((speed(a, "slow") - 0.2 / 1.8).abs() < 1e-9);
        assert!((speed(a, "fast") - 1.0).abs() < 1e-9);
        let met = |class, beside| {
            let company = Company {
                mix: Mix::of([beside]),
                running: 1,
                ..Company::default()
            };
            let met = known.contention(class, "fast", &company).unwrap();
            (met.slowdown, met.harm)
        };
        assert_eq!(met(a, b), (2.0, 0.0));
        // The harm to `a` is relative to its speed on its best platform, which is this one.
        assert_eq!(met(b, a), (1.0, 0.5));
        assert!(known.platform("fast") > known.platform("slow"));
    }
}
