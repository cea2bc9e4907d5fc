//! The acting owner's part of retries, pools and offers.

use std::time::Duration;

use starling_api::{ApiError, JobState, OfferQuery, Offers, TaskOffer, codes};
use starling_engine::{CommandError, Engine};
use starling_local::clock::Clock;
use starling_local::handle::Handle;
use starling_views::dates::Dates;
use starling_views::{names, views};
use starling_wire::JobId;
use tokio::time::{Instant, timeout_at};

/// Maximum time that one request waits for offers. It is below the timeout of calls between nodes.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The error for a refused batch command, if clients must distinguish it from the general one.
pub(crate) fn refusal(engine: &Engine, job: JobId, error: &CommandError) -> Option<ApiError> {
    let known = engine.job(job)?;
    let name = names::job(engine, job);
    match error {
        CommandError::UnknownJob(_) => {
            let text = format!("the acting owner of job {name} is unreachable");
            Some(ApiError::new(codes::UNAVAILABLE, text).with_remedy("retry in a few seconds"))
        }
        CommandError::Over { state, .. } if *state == "withdrawn" => {
            let text =
                format!("the offer for this task of job {name} has expired or was withdrawn");
            Some(ApiError::new(codes::GONE, text).with_remedy("wait for the next offer"))
        }
        CommandError::Over { .. } if known.is_expired() => {
            let text = format!("job {name} was stopped because it was not renewed in time");
            let remedy = "submit it again, and renew it within `keep_alive`";
            Some(ApiError::new(codes::ALREADY_FINISHED, text).with_remedy(remedy))
        }
        _ => None,
    }
}

/// Waits until an owned job has an offer, a watched task has finished, or the job is not active.
pub(crate) async fn offers(
    handle: &Handle,
    clock: Clock,
    job: JobId,
    query: OfferQuery,
) -> Result<Offers, ApiError> {
    let deadline = Instant::now() + Duration::from_millis(query.wait_ms).min(MAX_WAIT);
    loop {
        // Subscribing before the read ensures that no change is missed.
        let mut events = handle.events.subscribe();
        let (watch, dates) = (query.watch.clone(), clock.dates());
        let read = move |engine: &Engine| current_offers(engine, job, &watch, dates);
        let found = handle.read(read).await??;
        if !found.offers.is_empty() || !found.finished.is_empty() || found.state != JobState::Active
        {
            return Ok(found);
        }
        let id = Some(job.to_string());
        let changed = async { while events.recv().await.is_ok_and(|event| event.job != id) {} };
        if Instant::now() >= deadline || timeout_at(deadline, changed).await.is_err() {
            return Ok(found);
        }
    }
}

fn current_offers(
    engine: &Engine,
    id: JobId,
    watch: &[u32],
    dates: Dates,
) -> Result<Offers, ApiError> {
    let job = engine.job(id);
    let job = job.ok_or_else(|| ApiError::not_found("job", &id.to_string()))?;
    if !job.spec.batch.offers {
        let problem = format!("job {} has no offers", names::job(engine, id));
        return Err(ApiError::invalid(
            "id",
            problem,
            "submit a job with `offers = true`",
        ));
    }
    let mut found = Offers::new(id.to_string(), views::job_state(job));
    for open in engine.offers(id) {
        let (index, node) = (open.task.index, views::node_ref(engine, &open.node));
        let mut offer = TaskOffer::new(&found.job, index, node, views::amount(&job.spec.need));
        let fixed = engine.gossip().member(&open.node).and_then(|it| it.fixed);
        offer.labels = fixed.map(|it| it.labels.clone()).unwrap_or_default();
        offer.address = views::address(engine, &open.node);
        offer.epoch = open.epoch;
        offer.expires_in_ms = views::millis(open.expires.since(engine.gossip().now()));
        found.offers.push(offer);
    }
    let has_ended = |index: &u32| job.task(*index).is_some_and(|task| task.state.is_over());
    let ended: Vec<u32> = watch.iter().copied().filter(has_ended).collect();
    found.finished = views::tasks(engine, job, &ended, dates);
    Ok(found)
}
