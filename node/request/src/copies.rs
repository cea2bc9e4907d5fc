//! Volume copy policies. A request has them inside each volume string; a specification has a separate map.

use starling_api::ApiError;
use starling_sorted::SortedMap;
use starling_spec::{CopyPolicy, JobSpec};

use crate::from_spec_error;

/// Removes the copy options from `volumes` and returns them by volume name, and whether one has `partition=keep`.
pub(crate) fn from_request(
    volumes: &mut [String],
) -> Result<(SortedMap<String, CopyPolicy>, bool), ApiError> {
    let (mut copies, mut any_keeps) = (SortedMap::new(), false);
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

/// The copy policies of a job, including `copies=0`.
pub(crate) fn policies(spec: &JobSpec) -> SortedMap<String, CopyPolicy> {
    let mut policies = spec.volume_copies.clone();
    let declined = spec.volumes_without_copies().iter();
    policies.extend(declined.map(|name| (name.clone(), CopyPolicy::default())));
    policies
}

/// Moves each copy policy to the first string of its volume, if there is one.
pub(crate) fn into_request(
    copies: &mut SortedMap<String, CopyPolicy>,
    keeps: bool,
    volumes: &mut [String],
) {
    for volume in volumes {
        if let Some(policy) = volume
            .split(':')
            .next()
            .and_then(|name| copies.remove(name))
        {
            *volume = policy.join_all(volume, keeps && policy.count > 0);
        }
    }
}

/// A volume string's source, its options, and the rest from `before=`.
fn split_options(text: &str) -> (&str, Vec<&str>, &str) {
    let start = [":before=", ",before="]
        .iter()
        .filter_map(|it| text.find(it))
        .min();
    let (head, command) = text.split_at(start.unwrap_or(text.len()));
    match head
        .rsplit_once(':')
        .filter(|(_, last)| !last.starts_with('/'))
    {
        Some((source, options)) => (
            source,
            options.split(',').collect(),
            command.get(1..).unwrap_or_default(),
        ),
        None => (head, Vec::new(), command.get(1..).unwrap_or_default()),
    }
}

fn join_options<'a>(source: &str, mut options: Vec<&'a str>, command: &'a str) -> String {
    options.extend(Some(command).filter(|it| !it.is_empty()));
    match options.is_empty() {
        true => source.to_owned(),
        false => format!("{source}:{}", options.join(",")),
    }
}

/// Removes the option `backup` from `volumes`, and returns the names of those with `backup=false`.
pub(crate) fn take_backup_options(volumes: &mut [String]) -> Result<Vec<String>, ApiError> {
    let mut names = std::collections::BTreeSet::new();
    for volume in volumes {
        let (source, mut options, command) = split_options(volume);
        let name = source.split(':').next().unwrap_or_default();
        let Some(option) = options
            .extract_if(.., |it| it.starts_with("backup="))
            .last()
        else {
            continue;
        };
        if !(starling_spec::volumes::is_name(name) || source == name)
            || !["backup=true", "backup=false"].contains(&option)
        {
            return Err(ApiError::invalid(
                "volumes",
                "`backup` has an unknown value, or is not on a volume",
                "write NAME:/PATH:backup=false",
            ));
        }
        names.extend((option == "backup=false").then(|| name.to_owned()));
        *volume = join_options(source, options, command);
    }
    Ok(names.into_iter().collect())
}

/// The inverse of [`take_backup_options`].
pub(crate) fn add_backup_options(names: &[String], volumes: &mut [String]) {
    for volume in volumes {
        let (source, mut options, command) = split_options(volume);
        if names
            .iter()
            .any(|name| source.split(':').next() == Some(name))
        {
            options.push("backup=false");
            *volume = join_options(source, options, command);
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_api::{JobRequest, RuntimeRequest};

    use super::super::{request_from_spec, spec_from_request};

    #[test]
    fn a_volume_can_decline_the_default_copy() {
        let request = |volume: &str| JobRequest {
            volumes: vec![volume.into()],
            ..JobRequest::new(["true"])
        };
        let spec = spec_from_request(request("db:copies=0")).unwrap();
        assert!(spec.volume_copies.is_empty());
        assert_eq!(spec.volumes_without_copies(), ["db"]);
        assert_eq!(request_from_spec(&spec).volumes, ["db:copies=0"]);
        assert!(spec_from_request(request("db:copies=0,lost_after=1m")).is_err());
    }

    #[test]
    fn an_anonymous_volume_can_only_decline_its_copy_and_its_backup() {
        let request = |volume: &str| JobRequest {
            name: Some("db".into()),
            image: Some("db:1".into()),
            engine: Some(RuntimeRequest {
                own_volumes: vec![volume.into()],
                ..RuntimeRequest::default()
            }),
            ..JobRequest::new(["true"])
        };
        let declined = request("/data/:copies=0,backup=false");
        let spec = spec_from_request(declined.clone()).unwrap();
        for list in [spec.volumes_without_copies(), spec.volumes_without_backup()] {
            assert_eq!(spec.volumes_listed(list), ["db:volume:/data"]);
        }
        assert_eq!(request_from_spec(&spec).engine, declined.engine);
        assert!(spec_from_request(request("/data:copies=1")).is_err());
    }

    #[test]
    fn the_backup_option_round_trips_beside_others() {
        for (image, volume) in [
            (None, "db:backup=false"),
            (
                None,
                "db:copies=1,every=15m,backup=false,before=echo a:b,backup=true",
            ),
            (Some("db:1"), "db:/db:backup=false"),
            (Some("db:1"), "db:/db:ro,backup=false"),
        ] {
            let request = JobRequest {
                image: image.map(Into::into),
                volumes: vec![volume.into()],
                ..JobRequest::new(["true"])
            };
            let spec = spec_from_request(request).unwrap();
            let stored = starling_types::codec::encode(&spec);
            let spec: starling_spec::JobSpec =
                starling_types::codec::decode_shared(&stored, stored.len()).unwrap();
            assert_eq!(spec.volumes_without_backup(), ["db"]);
            assert_eq!(spec.volume_copies.is_empty(), !volume.contains("copies"));
            assert_eq!(request_from_spec(&spec).volumes, [volume]);
        }
    }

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
            "db:/db:backup=no",
            "/srv:/srv:backup=false",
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
