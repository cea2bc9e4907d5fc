//! Converts a job's items.

use std::collections::BTreeSet;

use starling_api::{ApiError, ContentRef, ItemSource, JobRequest};
use starling_spec::content::DEFAULT_MODE;
use starling_spec::items::{Array, Items};
use starling_spec::{JobFile, JobSpec};

/// Sets the items of a spec whose count is already set. An array replaces the default count.
pub(crate) fn take_items(job: &mut JobRequest, spec: &mut JobSpec) -> Result<(), ApiError> {
    let mut items = Items::default();
    match (job.each_file.take(), job.each_line.take(), job.array.take()) {
        (None, None, None) => return Ok(()),
        (Some(files), None, None) => items.files = Some(content("each_file", files)?),
        (None, Some(lines), None) => items.lines = Some(content("each_line", lines)?),
        (None, None, Some(array)) => {
            spec.count = count_of(&array, spec.count)?;
            items.array = Some(array);
        }
        (files, ..) => {
            return Err(ApiError::invalid(
                files.map_or("each_line", |_| "each_file"),
                "a job has only one source of items",
                "set only one of `each_file`, `each_line` and `array`",
            ));
        }
    }
    spec.items = Some(Box::new(items));
    Ok(())
}

fn count_of(array: &str, requested: u32) -> Result<u32, ApiError> {
    let array = Array::parse(array)
        .map_err(|error| ApiError::invalid("array", error.problem, error.remedy))?;
    let mut seen = BTreeSet::new();
    let mut numbers = (0..).map_while(|index| array.get(index));
    if let Some(twice) = numbers.find(|number| !seen.insert(*number)) {
        let problem = format!("{twice} is listed twice");
        return Err(ApiError::invalid("array", problem, "list each number once"));
    }
    let count = array.count();
    if requested != 1 && requested != count {
        let problem = format!("the job has {count} items, but {requested} tasks");
        return Err(ApiError::invalid("count", problem, "omit `count`"));
    }
    Ok(count)
}

fn content(key: &'static str, source: ItemSource) -> Result<JobFile, ApiError> {
    let remedy = "upload the content to /v1/content first, then specify its hash and size";
    let ItemSource::Uploaded(ContentRef { hash, size }) = source else {
        let problem = "a path is not supported in API requests";
        return Err(ApiError::invalid(key, problem, remedy));
    };
    let hash = hash.parse::<starling_types::Digest>();
    Ok(JobFile {
        hash: hash.map_err(|error| ApiError::invalid(key, error.to_string(), remedy))?,
        size,
        mode: DEFAULT_MODE,
        dest: format!("`{key}`"),
        step: String::new(),
    })
}

pub(crate) fn put_items(spec: &JobSpec, job: &mut JobRequest) {
    let source = |file: JobFile| {
        let (hash, size) = (file.hash.to_string(), file.size);
        ItemSource::Uploaded(ContentRef { hash, size })
    };
    let items = spec.items.as_deref().cloned().unwrap_or_default();
    job.each_file = items.files.map(source);
    job.each_line = items.lines.map(source);
    job.array = items.array;
}
