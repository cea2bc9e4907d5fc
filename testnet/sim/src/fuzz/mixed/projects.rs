//! The user's commands for whole projects: `apply`, `rollback` and `down`.

use starling_engine::declared::{Apply, Change, Provenance};
use starling_wire::{JobSpec, NodeId};

use super::job;
use super::model::Field;
use super::plan::Step;
use super::run::Run;

impl<'a> Run<'a> {
    /// Gives a command on up to two nodes at once.
    pub(super) fn change_project(&mut self, step: &'a Step) -> Option<()> {
        let job = self
            .jobs
            .get(&step.job?)
            .filter(|job| job.spec.is_declarable())?;
        let (spec, project) = (job.spec.clone(), job.spec.project.clone());
        for (turn, slot) in (0..2).zip(&step.nodes) {
            let node = self.entry_from(*slot)?;
            match &*step.verb {
                "down" => {
                    let request = self.world.declare(node, Change::Down(project.clone()));
                    for number in self.numbers_in(&project) {
                        self.wish(step, (node, request), number, &[(Field::Runs, 0)]);
                    }
                }
                "revert" => self.revert(node, &project, step)?,
                verb => {
                    let version = if verb == "bad-apply" {
                        job::NEVER_READY
                    } else {
                        turn * step.number("differ")
                    };
                    let mut spec = job::with_version(&spec, version + step.number("version"));
                    if spec.sizing.is_default()
                        && spec.volume_copies.is_empty()
                        && !spec.sharing.each_node
                    {
                        spec.count = step.get("count").unwrap_or(spec.count);
                    }
                    self.apply(node, vec![(spec.count, spec)], None, step);
                }
            }
        }
        Some(())
    }

    fn numbers_in(&self, project: &str) -> Vec<u32> {
        self.jobs
            .values()
            .filter(|job| job.spec.project == project && job.spec.is_declarable())
            .map(|job| job.number)
            .collect()
    }

    /// Returns to the last but one revision that the node lists.
    fn revert(&mut self, node: NodeId, project: &str, step: &'a Step) -> Option<()> {
        let table = self.world.engine(node)?.declarations();
        let (number, revision) = *table
            .revisions(project)
            .collect::<Vec<_>>()
            .iter()
            .nth_back(1)?;
        let jobs = revision.services.iter().map(|(hash, count)| {
            table
                .definition(*hash)
                .map(|it| (count.unwrap_or(it.count), it.definition()))
        });
        self.apply(node, jobs.collect::<Option<_>>()?, Some(number), step)
    }

    pub(super) fn apply(
        &mut self,
        node: NodeId,
        jobs: Vec<(u32, JobSpec)>,
        restores: Option<u32>,
        step: &'a Step,
    ) -> Option<()> {
        let project = jobs.first()?.1.project.clone();
        let apply = Apply {
            project: project.clone(),
            jobs: jobs.iter().map(|it| it.1.clone()).collect(),
            prunes: restores.is_some(),
            provenance: Some(Provenance {
                restores,
                ..Provenance::default()
            }),
            ..Apply::default()
        };
        let sent = (node, self.world.declare(node, Change::Apply(apply)));
        for number in self.numbers_in(&project) {
            if let Some((count, spec)) =
                jobs.iter().find(|it| job::number_of(&it.1) == Some(number))
            {
                self.wish(
                    step,
                    sent,
                    number,
                    &[
                        (Field::Runs, 1),
                        (Field::Count, *count),
                        (Field::Version, job::version_of(spec)),
                    ],
                );
            } else if restores.is_some() {
                self.wish(step, sent, number, &[(Field::Runs, 0)]);
                // Only `down` covers the services that the node has not seen.
                let is_unseen = self
                    .world
                    .engine(node)?
                    .declarations()
                    .service(&(project.clone(), format!("j{number}")))
                    .is_none();
                self.jobs
                    .get_mut(&number)?
                    .wishes
                    .last_mut()?
                    .is_conditional = is_unseen;
            }
        }
        Some(())
    }
}
