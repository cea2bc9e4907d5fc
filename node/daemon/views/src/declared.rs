//! API views of declarations and revisions.

use std::sync::Arc;

use starling_api::{
    ApiError, DeclaredProject, DeclaredService, DeclaredState, RevisionView, clipped, codes,
};
use starling_engine::Engine;
use starling_engine::declared::{Progress, name_of};
use starling_gossip::MemberState;
use starling_sorted::SortedSet;
use starling_wire::declared::{Revision, Transition, Verdict};

pub fn project(engine: &Engine, project: &str) -> DeclaredProject {
    let table = engine.declarations();
    let (gossip, latest) = (engine.gossip(), table.revisions(project).last());
    let admins = gossip
        .members()
        .filter(|it| it.state != MemberState::Left && gossip.roster().is_admin(&it.node));
    let (live, lost): (Vec<_>, Vec<_>) = admins.partition(|it| it.state.is_live());
    let mut view = DeclaredProject {
        declares: engine.declares(),
        taken_down: table.is_taken_down(project),
        has_source: latest.is_some_and(|it| it.1.source.is_some()),
        revised_ms: latest.map(|it| it.1.stamp.at.as_millis()),
        in_minority: live.len() < lost.len(),
        services: Vec::new(),
        warnings: Vec::new(),
    };
    view.services
        .extend(table.services(Some(project)).map(|service| {
            let job = service.current.as_ref().map(|it| it.job);
            let (state, job, reason) = match table.progress(service) {
                Progress::Pending => (DeclaredState::Pending, job, None),
                Progress::Updating(next) => (DeclaredState::Updating, Some(next), None),
                Progress::Applied => (DeclaredState::Applied, job, None),
                Progress::Failed(reason) => (DeclaredState::Failed, job, Some(reason)),
                Progress::Stopped => (DeclaredState::Stopped, job, None),
            };
            let goal = table.goal(service).filter(|goal| goal.runs);
            DeclaredService {
                update: goal
                    .map(|goal| starling_request::update_settings(&goal.spec).unwrap_or_default()),
                name: service.name.1.clone(),
                definition: format!(
                    "{:032x}",
                    service
                        .definition
                        .value
                        .0
                        .iter()
                        .take(16)
                        .fold(0, |all, byte| all << 8 | u128::from(*byte))
                ),
                state,
                job: job.map(|it| it.to_string()),
                reason,
            }
        }));
    view
}

/// A revision with its number, by default the latest.
pub fn revision(
    engine: &Engine,
    project: &str,
    number: Option<u32>,
) -> Result<(u32, Arc<Revision>), ApiError> {
    let (all, name): (Vec<_>, _) = (
        engine.declarations().revisions(project).collect(),
        clipped(project),
    );
    if let Some((number, revision)) = all
        .iter()
        .rfind(|it| number.is_none_or(|number| number == it.0))
    {
        return Ok((*number, Arc::clone(revision)));
    }
    let (text, remedy) = match number.filter(|_| !all.is_empty()) {
        Some(number) => (
            format!("project `{name}` has no revision {number}"),
            "`starling history` lists the last ten",
        ),
        None => (
            format!("project `{name}` has no revision"),
            "`starling apply` records one, once all nodes run this version",
        ),
    };
    Err(ApiError::new(codes::NOT_FOUND, text).with_remedy(remedy))
}

pub fn history(engine: &Engine, project: &str) -> Result<Vec<RevisionView>, ApiError> {
    let (table, (latest, _)) = (engine.declarations(), revision(engine, project, None)?);
    let is_busy = table.services(Some(project)).any(|it| {
        matches!(
            table.progress(it),
            Progress::Pending | Progress::Updating(_)
        )
    });
    let mut before = SortedSet::new();
    let views = table.revisions(project).map(|(number, revision)| {
        let services = revision.services.iter().collect();
        let changed = before
            .symmetric_difference(&services)
            .filter_map(|it: &&(_, _)| table.definition(it.0));
        let changed = Vec::from_iter(
            changed
                .map(|spec| spec.name.clone())
                .collect::<SortedSet<_>>(),
        );
        before = services;
        let poll = revision.poll.clone().unwrap_or_default();
        let verdict = poll
            .failure
            .map_or_else(|| table.verdict(revision), Verdict::Failed);
        let (result, reason) = match verdict {
            Verdict::Applied if number == latest => {
                (DeclaredState::Applied, later_changes(engine, revision))
            }
            Verdict::Applied => (DeclaredState::Applied, None),
            Verdict::Failed(reason) => (DeclaredState::Failed, Some(reason)),
            Verdict::Open if number == latest && is_busy => (DeclaredState::Updating, None),
            Verdict::Open => (DeclaredState::Superseded, None),
        };
        RevisionView {
            revision: number,
            at_ms: revision.stamp.at.as_millis(),
            author: revision.author.clone(),
            result,
            reason,
            restores: revision.restores,
            changed,
            commit: revision.commit.clone(),
            warnings: poll.warnings,
        }
    });
    Ok(views.collect())
}

/// Names the services that a command for one job has redefined since a revision.
fn later_changes(engine: &Engine, revision: &Revision) -> Option<String> {
    let table = engine.declarations();
    let changed = revision.services.iter().filter_map(|(hash, _)| {
        let then = table.definition(*hash)?;
        let now = table.definition(table.service(&name_of(then))?.definition.value)?;
        (now.transition_to(then) != Transition::Keep).then_some(then.name.as_str())
    });
    let names = changed.collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| format!("a later command has changed {names}"))
}
