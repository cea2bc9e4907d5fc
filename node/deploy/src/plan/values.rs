//! The old and new values of a changed job.

use serde_json::Value;
use starling_api::{Difference, JobRequest, PartitionPolicy, UpdateRequest};
use starling_request::confidential::{HIDDEN, hide_values};
use starling_request::{request_from_spec, spec_from_request};
use starling_sorted::SortedSet;

/// A request with the values that the cluster reports, and with its addresses in `address`.
pub(super) fn normalized(request: &JobRequest) -> Option<JobRequest> {
    let mut request = request_from_spec(&spec_from_request(request.clone()).ok()?);
    request.separate_addresses();
    if request.schedule.is_none() {
        // A job that runs, or has succeeded, must not start again only to get this policy.
        request.partition.take_if(|it| *it == PartitionPolicy::Wait);
    }
    Some(request)
}

/// The differences between the declared update settings and those of a job.
pub(super) fn update_differences(declared: &UpdateRequest, job: &JobRequest) -> Vec<Difference> {
    let Some(job) = normalized(job) else {
        return Vec::new();
    };
    let old = serde_json::to_value(declared).unwrap_or_default();
    let new = serde_json::to_value(job.update.unwrap_or_default()).unwrap_or_default();
    let mut all = Vec::new();
    compare("update".to_owned(), [&old, &new, &old, &new], &mut all);
    all
}

/// The differences within these fields, without confidential values.
pub(super) fn differences(
    old: &JobRequest,
    new: &JobRequest,
    fields: &[String],
) -> Vec<Difference> {
    let trees = [(old, false), (new, false), (old, true), (new, true)].map(|(job, hides)| {
        let mut job = normalized(job);
        job.iter_mut().filter(|_| hides).for_each(hide_values);
        serde_json::to_value(job).unwrap_or_default()
    });
    let mut all = Vec::new();
    for field in fields {
        compare(
            field.clone(),
            trees.each_ref().map(|it| &it[field]),
            &mut all,
        );
    }
    all
}

/// `values` has the old and the new value, and then both as they may be shown.
fn compare(key: String, values: [&Value; 4], all: &mut Vec<Difference>) {
    let [old, new, ..] = values;
    let both = || [old, new].into_iter();
    if old == new {
        return;
    }
    let names: SortedSet<_> = both()
        .filter_map(Value::as_object)
        .flat_map(|it| it.keys())
        .collect();
    if !names.is_empty() && both().all(|it| it.is_object() || it.is_null()) {
        return names
            .into_iter()
            .for_each(|name| compare(format!("{key}.{name}"), values.map(|it| &it[name]), all));
    }
    if both().any(|it| it[0].is_object()) {
        let length = both()
            .filter_map(Value::as_array)
            .map(Vec::len)
            .max()
            .unwrap_or(0);
        for at in 0..length {
            // A file is known by its destination, if that stays the same.
            let destination = new[at]["dest"]
                .as_str()
                .filter(|_| old[at]["dest"] == new[at]["dest"]);
            let entry = destination.map_or_else(|| at.to_string(), str::to_owned);
            compare(format!("{key}[{entry}]"), values.map(|list| &list[at]), all);
        }
        return;
    }
    let text = |value: &Value| match value {
        Value::Null => "(none)".to_owned(),
        _ if value == HIDDEN => HIDDEN.to_owned(),
        _ => value.to_string(),
    };
    let difference = Difference {
        key,
        old: text(values[2]),
        new: text(values[3]),
    };
    all.push(difference);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_is_named_by_its_destination() {
        let files = |hash: &str| serde_json::json!([{"dest": "/etc/app.conf", "hash": hash}]);
        let (old, new) = (files("1"), files("2"));
        let mut all = Vec::new();
        compare("files".to_owned(), [&old, &new, &old, &new], &mut all);
        assert_eq!(all[0].key, "files[/etc/app.conf].hash");
    }

    #[test]
    fn changed_variables_are_named_without_their_values() {
        let (mut old, mut new) = (JobRequest::new(["a"]), JobRequest::new(["b"]));
        old.env = [("KEY".into(), "1".into()), ("SAME".into(), "1".into())].into();
        new.env = [
            ("KEY".into(), "2".into()),
            ("SAME".into(), "1".into()),
            ("NEW".into(), "3".into()),
        ]
        .into();
        let all = differences(&old, &new, &crate::plan::differences(&old, &new));
        let lines: Vec<_> = all
            .iter()
            .map(|it| format!("{} {} {}", it.key, it.old, it.new))
            .collect();
        assert_eq!(
            lines,
            [
                r#"command ["a"] ["b"]"#,
                "env.KEY (hidden) (hidden)",
                "env.NEW (none) (hidden)"
            ]
        );
    }
}
