//! Asks the cluster about a whole plan before its first step.

use starling_api::{CheckRequest, ClientError, PlanAction as Action, RolloutCheck, codes};
use starling_sorted::SortedMap;

use super::{Rollout, request};
use crate::DeployError;
use crate::declare::{Projects, is_declared, take_position};
use crate::plan::{Plan, UpdateStrategy};

impl Rollout<'_> {
    /// Fails if the cluster would refuse a part of the plan. It changes nothing.
    pub(super) async fn check(&self, plan: &Plan, projects: &Projects) -> Result<(), DeployError> {
        let wanted = &self.file.wanted.jobs;
        let (declared, mut positions): (Vec<usize>, Vec<usize>) =
            (0..wanted.len()).partition(|at| is_declared(&wanted[*at].job, projects));
        positions.retain(|at| plan.steps[*at].action != Action::Unchanged);
        let mut rollout = RolloutCheck {
            takes_over: self.takes_over,
            ..RolloutCheck::default()
        };
        for (index, at) in positions.iter().enumerate() {
            if plan.steps[*at]
                .how
                .is_some_and(|how| how != UpdateStrategy::Replaced)
            {
                rollout.updates.push(index);
            }
        }
        for step in &plan.steps {
            if step.action == Action::Removed || step.how == Some(UpdateStrategy::Replaced) {
                rollout.stops.extend(step.job.clone());
            }
        }
        for change in &plan.quotas {
            rollout
                .quotas
                .insert(change.project.clone(), change.quota.clone());
        }
        let jobs = positions.iter().map(|at| request(&wanted[*at])).collect();
        for project in projects.keys() {
            let is_own = |at: &usize| wanted[*at].job.project.as_ref() == Some(project);
            let own = Vec::from_iter(declared.iter().copied().filter(is_own));
            let declaration = self.declaration(plan, project, &own, true, &SortedMap::new());
            rollout.declarations.insert(project.clone(), declaration);
            positions.extend(own);
        }
        let check = CheckRequest {
            jobs,
            projects: Vec::new(),
            rollout: Some(rollout),
        };
        match self.deployer.client.check(&check).await {
            Ok(_) => Ok(()),
            // A daemon of 0.4.0 checks each job only when it gets it. Release 0.6.0 removes this case.
            Err(ClientError::Refused(error))
                if error.code == codes::BAD_REQUEST
                    && error.field.as_deref() == Some("rollout") =>
            {
                Ok(())
            }
            Err(mut error) => {
                let refused = take_position(&mut error).and_then(|index| positions.get(index));
                Err(match refused {
                    Some(at) => self.rejected(*at, error),
                    None => error.into(),
                })
            }
        }
    }
}
