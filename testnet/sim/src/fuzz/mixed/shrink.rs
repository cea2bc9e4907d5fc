//! Reduces a failing plan to the steps and options that the failure needs.

use super::{Failure, Plan};

/// Maximum number of runs for one plan.
const MAX_RUNS: u32 = 400;

struct Shrinker<'a> {
    plan: Plan,
    failure: Failure,
    check: &'a dyn Fn(&Plan) -> Result<(), Failure>,
    runs: u32,
    is_interrupted: &'a dyn Fn() -> bool,
}

impl Plan {
    /// A shorter plan that `check` rejects with the same oracle, and its failure.
    pub fn shrink(
        self,
        failure: Failure,
        check: &dyn Fn(&Self) -> Result<(), Failure>,
        is_interrupted: &dyn Fn() -> bool,
    ) -> (Self, Failure) {
        let mut shrinker = Shrinker {
            plan: self,
            failure,
            check,
            runs: 0,
            is_interrupted,
        };
        let mut size = shrinker.plan.steps.len();
        while size > 2 {
            size /= 2;
            shrinker.remove_steps(size);
        }
        loop {
            let before = shrinker.plan.clone();
            shrinker.remove_steps(1);
            shrinker.simplify();
            if shrinker.plan == before {
                return (shrinker.plan, shrinker.failure);
            }
        }
    }
}

impl Shrinker<'_> {
    /// Keeps a change if the plan still fails.
    fn attempt(&mut self, change: impl FnOnce(&mut Plan)) {
        let mut plan = self.plan.clone();
        change(&mut plan);
        let is_valid =
            plan.nodes > 0 && plan.steps.iter().all(|step| step.check(plan.nodes).is_ok());
        if !is_valid || self.runs >= MAX_RUNS || (self.is_interrupted)() {
            return;
        }
        self.runs += 1;
        if let Some(failure) = (self.check)(&plan)
            .err()
            .filter(|it| it.oracle == self.failure.oracle)
        {
            (self.plan, self.failure) = (plan, failure);
        }
    }

    fn remove_steps(&mut self, size: usize) {
        for end in (1..=self.plan.steps.len()).rev().step_by(size) {
            self.attempt(|plan| drop(plan.steps.drain(end.saturating_sub(size)..end)));
        }
    }

    fn simplify(&mut self) {
        for at in (0..self.plan.steps.len()).rev() {
            for option in (0..self.plan.steps[at].options.len()).rev() {
                self.attempt(|plan| drop(plan.steps[at].options.remove(option)));
            }
            if let [one, next, ..] = &self.plan.steps[at..]
                && one.verb == "wait"
                && next.verb == "wait"
            {
                let sum = one.number("ms") + next.number("ms");
                self.attempt(|plan| {
                    plan.steps.remove(at);
                    plan.steps[at].options = vec![("ms".to_owned(), sum.to_string())];
                });
            }
        }
        self.attempt(|plan| plan.nodes -= 1);
    }
}
