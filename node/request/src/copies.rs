//! Volume copy policies. A request has them inside each volume string; a specification has a separate map.

use std::collections::BTreeMap;

use starling_api::ApiError;
use starling_spec::CopyPolicy;

use crate::from_spec_error;

/// Removes the copy options from `volumes` and returns them by volume name, and whether one has `partition=keep`.
pub(crate) fn from_request(
    volumes: &mut [String],
) -> Result<(BTreeMap<String, CopyPolicy>, bool), ApiError> {
    let (mut copies, mut any_keeps) = (BTreeMap::new(), false);
    for volume in volumes {
        let (rest, policy, keeps) = CopyPolicy::parse(volume).map_err(from_spec_error)?;
        any_keeps |= keeps;
        if let Some(policy) = policy {
            let name = rest.split(':').next().unwrap_or_default().to_owned();
            copies.insert(name, policy);
        }
        *volume = rest;
    }
    Ok((copies, any_keeps))
}

/// Moves each copy policy to the first string of its volume, if there is one.
pub(crate) fn into_request(
    copies: &mut BTreeMap<String, CopyPolicy>,
    keeps: bool,
    volumes: &mut [String],
) {
    for volume in volumes {
        if let Some(policy) = volume
            .split(':')
            .next()
            .and_then(|name| copies.remove(name))
        {
            *volume = policy.join_all(volume, keeps);
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_api::JobRequest;

    use super::super::{request_from_spec, spec_from_request};

    #[test]
    fn copy_policies_round_trip_in_volume_strings() {
        let process = JobRequest {
            volumes: vec!["db:copies=1,every=15m,lost_after=10m".into(), "log".into()],
            ..JobRequest::new(["true"])
        };
        let container = JobRequest {
            image: Some("db:1".into()),
            volumes: vec!["db:/db:ro,copies=2,every=1h,before=sync; true".into()],
            ..JobRequest::new([""; 0])
        };
        let unleased = JobRequest {
            volumes: vec![
                "db:copies=1,every=15m,partition=keep,lost_after=10m".into(),
                "log:copies=1,every=15m,partition=keep,before=sync".into(),
            ],
            ..process.clone()
        };
        for request in [process, container, unleased] {
            let spec = spec_from_request(request.clone()).unwrap();
            assert!(spec.volume_copies.contains_key("db"));
            assert_eq!(spec.kept_volumes().next(), Some("db"));
            assert_eq!(request_from_spec(&spec).volumes, request.volumes);
        }
        for wrong in [
            "/srv:/srv:copies=1",
            "db:/db:lost=empty,copies=1",
            "db:/db:copies=9",
            "db:/db:partition=keep",
            "db:/db:lost_after=1m,partition=go",
        ] {
            let request = JobRequest {
                image: Some("db:1".into()),
                volumes: vec![wrong.into()],
                ..JobRequest::new([""; 0])
            };
            let error = spec_from_request(request).unwrap_err();
            assert_eq!(error.field.as_deref(), Some("volumes"), "{wrong}");
        }
    }
}
