//! Converts readiness checks and update settings.

use starling_api::{ApiError, Quantity, ReadyRequest, UpdateFailure, UpdateOrder, UpdateRequest};
use starling_placement::Constraint;
use starling_spec::readiness::DEFAULT_SPAN_MS;
use starling_spec::update::{OnFailure, Order};
use starling_spec::update_options::UpdateOptions;
use starling_spec::{JobSpec, Readiness, Schedule, Update};

pub(crate) fn ready_from_request(
    ready: Option<ReadyRequest>,
) -> Result<Option<Box<Readiness>>, ApiError> {
    let Some(ready) = ready else { return Ok(None) };
    let ReadyRequest {
        http,
        port,
        command,
        every,
        timeout,
    } = ready;
    let span = |span: &Option<Quantity>, field| {
        span.as_ref()
            .map_or(Ok(DEFAULT_SPAN_MS), |span| span.millis(field))
    };
    Ok(Some(Box::new(Readiness {
        interval_ms: span(&every, "ready.every")?,
        timeout_ms: span(&timeout, "ready.timeout")?,
        port: port.unwrap_or_default(),
        path: http.unwrap_or_default(),
        command,
    })))
}

pub(crate) fn ready_into_request(ready: &Readiness) -> ReadyRequest {
    let Readiness {
        port,
        path,
        command,
        interval_ms,
        timeout_ms,
    } = ready.clone();
    let span = |millis: u32| {
        let custom = Some(millis).filter(|millis| *millis != DEFAULT_SPAN_MS);
        custom.map(|millis| Quantity::Text(format!("{millis}ms")))
    };
    ReadyRequest {
        http: Some(path).filter(|path| !path.is_empty()),
        port: Some(port).filter(|port| *port != 0),
        command,
        every: span(interval_ms),
        timeout: span(timeout_ms),
    }
}

pub(crate) fn from_request(update: Option<UpdateRequest>) -> Result<Option<Box<Update>>, ApiError> {
    let Some(update) = update else {
        return Ok(None);
    };
    let UpdateRequest {
        order,
        at_once,
        watch,
        within,
        on_failure,
        ..
    } = update;
    let defaults = Update::default();
    let span = |span: &Option<Quantity>, defaults, field| {
        span.as_ref()
            .map_or(Ok(defaults), |span| span.long_millis(field))
    };
    Ok(Some(Box::new(Update {
        order: match order {
            None => Order::Automatic,
            Some(UpdateOrder::StartFirst) => Order::StartFirst,
            Some(UpdateOrder::StopFirst) => Order::StopFirst,
        },
        at_once: at_once.unwrap_or(defaults.at_once),
        watch_ms: span(&watch, defaults.watch_ms, "update.watch")?,
        within_ms: span(&within, defaults.within_ms, "update.within")?,
        on_failure: match on_failure {
            None | Some(UpdateFailure::Rollback) => OnFailure::RollBack,
            Some(UpdateFailure::Pause) => OnFailure::Pause,
        },
    })))
}

fn into_request(update: &Update) -> UpdateRequest {
    let Update {
        order,
        at_once,
        watch_ms,
        within_ms,
        on_failure,
    } = *update;
    let defaults = Update::default();
    let span = |millis: u64, defaults: u64| {
        (millis != defaults).then(|| Quantity::Text(format!("{millis}ms")))
    };
    UpdateRequest {
        order: match order {
            Order::Automatic => None,
            Order::StartFirst => Some(UpdateOrder::StartFirst),
            Order::StopFirst => Some(UpdateOrder::StopFirst),
        },
        at_once: Some(at_once).filter(|count| *count != defaults.at_once),
        watch: span(watch_ms, defaults.watch_ms),
        within: span(within_ms, defaults.within_ms),
        on_failure: match on_failure {
            OnFailure::RollBack => None,
            OnFailure::Pause => Some(UpdateFailure::Pause),
        },
        ..UpdateRequest::default()
    }
}

/// The value of `update.promote` that waits for a user.
const MANUAL: &str = "manual";
/// The start of a schedule with a time zone, as in a crontab.
const TIME_ZONE: &str = "CRON_TZ=";
const UTC: &str = "UTC";

pub(crate) fn options_from_request(update: UpdateRequest) -> Result<UpdateOptions, ApiError> {
    let UpdateRequest {
        canary,
        waves,
        promote,
        pull,
        ..
    } = update;
    let waves = waves
        .iter()
        .map(|it| it.parse::<Constraint>())
        .collect::<Result<_, _>>();
    let promote = promote.filter(|it| it.to_string() != MANUAL);
    let schedule = |text: String| {
        let zoned = text
            .strip_prefix(TIME_ZONE)
            .and_then(|it| it.split_once(' '));
        let (time_zone, pattern) = zoned.unwrap_or((UTC, &text));
        Schedule {
            pattern: pattern.trim().to_owned(),
            time_zone: time_zone.to_owned(),
            ..Schedule::default()
        }
    };
    Ok(UpdateOptions {
        canary: canary.unwrap_or(0),
        waves: waves.map_err(|error| {
            ApiError::invalid(
                "update.waves",
                error.to_string(),
                "write one constraint for each wave, such as ring=early",
            )
        })?,
        promote_ms: promote
            .map(|it| it.long_millis("update.promote"))
            .transpose()?,
        pull: pull.map(schedule),
    })
}

/// The key `update` of a job.
pub fn update_settings(spec: &JobSpec) -> Option<UpdateRequest> {
    let update = spec.update.as_deref().map(into_request);
    let Some(UpdateOptions {
        canary,
        waves,
        promote_ms,
        pull,
    }) = spec.update_options()
    else {
        return update;
    };
    Some(UpdateRequest {
        canary: Some(*canary).filter(|it| *it > 0),
        waves: waves.iter().map(ToString::to_string).collect(),
        promote: promote_ms.map(|millis| Quantity::Text(format!("{millis}ms"))),
        pull: pull.as_ref().map(|it| match &*it.time_zone {
            UTC => it.pattern.clone(),
            zone => format!("{TIME_ZONE}{zone} {}", it.pattern),
        }),
        ..update.unwrap_or_default()
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn stages_and_pulls_round_trip_as_keys() {
        let job = |update: serde_json::Value| {
            let keys = serde_json::json!({
                "image": "a", "project": "p", "name": "a", "restart": "always", "on": "each-node", "update": update,
            });
            crate::spec_from_request(serde_json::from_value(keys).unwrap())
        };
        let spec = job(serde_json::json!({
            "canary": 2, "waves": ["ring=a,b", "site!=hq"], "promote": 90, "pull": "CRON_TZ=Europe/Berlin 0 4 * * *",
        }))
        .unwrap();
        let options = spec.update_options().unwrap();
        assert_eq!(
            (options.canary, options.waves.len(), options.promote_ms),
            (2, 2, Some(90_000))
        );
        let shown = serde_json::to_value(crate::request_from_spec(&spec)).unwrap();
        assert_eq!(shown["update"]["canary"], 2);
        assert_eq!(shown.get("constraints"), None);
        assert_eq!(
            crate::spec_from_request(serde_json::from_value(shown).unwrap()).unwrap(),
            spec
        );
        for (key, value) in [
            ("promote", "1m"),
            ("promote", "soon"),
            ("pull", "daily"),
            ("pull", "CRON_TZ=Mars 0 4 * * *"),
        ] {
            let error = job(serde_json::json!({key: value})).unwrap_err();
            assert_eq!(error.field, Some(format!("update.{key}")));
        }
    }

    #[test]
    fn readiness_and_update_settings_round_trip() {
        let ready = ReadyRequest {
            http: Some("/healthz".into()),
            port: Some(8080),
            every: Some("250ms".into()),
            ..ReadyRequest::default()
        };
        let converted = ready_from_request(Some(ready.clone())).unwrap().unwrap();
        assert_eq!(converted.timeout_ms, DEFAULT_SPAN_MS);
        assert_eq!(ready_into_request(&converted), ready);
        let update = UpdateRequest {
            order: Some(UpdateOrder::StopFirst),
            at_once: Some(2),
            watch: Some("1000ms".into()),
            within: None,
            on_failure: Some(UpdateFailure::Pause),
            ..UpdateRequest::default()
        };
        let converted = from_request(Some(update.clone())).unwrap().unwrap();
        assert_eq!(into_request(&converted), update);
        let defaults = from_request(Some(UpdateRequest::default())).unwrap();
        assert_eq!(defaults.as_deref(), Some(&Update::default()));
        let wrong = UpdateRequest {
            watch: Some("soon".into()),
            ..UpdateRequest::default()
        };
        let error = from_request(Some(wrong)).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("update.watch"));
    }
}
