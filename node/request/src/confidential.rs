//! The values of a job that only its deployers may see.

use starling_api::{FileRequest, ItemSource, JobRequest};
use starling_spec::options::PREFIX;

/// Replaces such a value.
pub const HIDDEN: &str = "(hidden)";

/// Removes the values that can be confidential from a job. A hash would let a deployer download the file.
pub fn hide_values(job: &mut JobRequest) {
    let shared = crate::middlewares::shared_labels(&job.labels);
    let mut values = vec![&mut job.env, &mut job.labels];
    let mut files = vec![&mut job.files];
    for step in job.init_steps.iter_mut().chain(&mut job.sidecars) {
        values.extend([&mut step.env, &mut step.labels]);
        files.push(&mut step.files);
    }
    for route in &mut job.routes {
        values.extend([&mut route.request_headers, &mut route.response_headers]);
        for entry in route.basic_auth.iter_mut().flat_map(|auth| &mut auth.users) {
            *entry = format!("{}:{HIDDEN}", entry.split(':').next().unwrap_or_default());
        }
    }
    let user_data = job.vm.iter_mut().flat_map(|vm| &mut vm.user_data);
    let values = values.into_iter().flat_map(|map| map.values_mut());
    for value in values.chain(user_data) {
        HIDDEN.clone_into(value);
    }
    for file in files.into_iter().flatten() {
        if let FileRequest::Long(entry) = file {
            entry.hash = Some(HIDDEN.to_owned());
        }
    }
    for source in job.each_file.iter_mut().chain(&mut job.each_line) {
        if let ItemSource::Uploaded(content) = source {
            HIDDEN.clone_into(&mut content.hash);
        }
    }
    // A hidden option would make the job invalid.
    job.labels.retain(|key, _| !key.starts_with(PREFIX));
    for step in job.steps_mut() {
        step.labels.retain(|key, _| !key.starts_with(PREFIX));
    }
    job.labels.extend(shared);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_confidential_value_is_left_in_a_hidden_job() {
        let (map, files) = (
            json!({"KEY": "s3cret"}),
            json!([{"hash": "s3cret", "size": 1, "dest": "a"}]),
        );
        let steps = json!([{"name": "s", "env": map, "labels": map, "files": files}]);
        let content = json!({"hash": "s3cret", "size": 1});
        let auth = json!({"users": ["alice:s3cret"]});
        let route = json!({"publish": "a=1", "basic_auth": auth, "request_headers": map, "response_headers": map});
        let mut job: JobRequest = serde_json::from_value(json!({
            "env": map, "labels": map, "files": files, "init_steps": steps, "sidecars": steps, "routes": [route],
            "vm": {"user_data": "s3cret"}, "each_file": content, "each_line": content,
        }))
        .unwrap();
        hide_values(&mut job);
        let text = serde_json::to_string(&job).unwrap();
        assert!(!text.contains("s3cret"), "{text}");
        assert!(text.contains(r#""KEY":"(hidden)""#) && text.contains("alice:(hidden)"));
    }
}
