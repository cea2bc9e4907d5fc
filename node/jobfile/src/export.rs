//! Writes a job as a TOML job file.

use starling_api::{JobRequest, Quantity};

const TIME_UNITS: [(u64, &str); 3] = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
const SIZE_UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

/// Returns a job file that `apply` matches with `job` by project and name.
pub fn job_file(mut job: JobRequest) -> Result<String, toml::ser::Error> {
    let comment = match (&job.name, &job.project) {
        (_, Some(_)) => "",
        (Some(_), None) => {
            job.project = Some(String::new());
            "# The empty project makes `apply` update the job with this name, instead of submitting another.\n"
        }
        (None, None) => "# The job has no name, so every `apply` submits a new job.\n",
    };
    job.separate_addresses();
    // The cluster has validated the job.
    let _ = job.read_update_constraints();
    use_larger_units(&mut job);
    Ok(format!("{comment}{}", toml::to_string(&job)?))
}

/// The API returns sizes in bytes and times in milliseconds.
fn use_larger_units(job: &mut JobRequest) {
    let mut sizes = vec![&mut job.memory, &mut job.disk, &mut job.shm_size];
    sizes.extend(job.request.as_mut().map(|request| &mut request.memory));
    for size in sizes.into_iter().flatten() {
        convert(size, "", &SIZE_UNITS);
    }
    let mut times = vec![
        &mut job.grace,
        &mut job.timeout,
        &mut job.replace_after,
        &mut job.sleep_after,
        &mut job.late,
    ];
    if let Some(target) = &mut job.target {
        times.extend([&mut target.p95, &mut target.finish]);
    }
    if let Some(ready) = &mut job.ready {
        times.extend([&mut ready.every, &mut ready.timeout]);
    }
    if let Some(update) = &mut job.update {
        times.extend([&mut update.watch, &mut update.within, &mut update.promote]);
    }
    if let Some(health) = &mut job.health {
        times.extend([&mut health.interval, &mut health.timeout]);
        times.extend([&mut health.start_period, &mut health.start_interval]);
    }
    for time in times.into_iter().flatten() {
        convert(time, "ms", &TIME_UNITS);
    }
}

/// Rewrites an amount in the unit `base` in the largest of `units` that divides it.
fn convert(quantity: &mut Quantity, base: &str, units: &[(u64, &str)]) {
    let Quantity::Text(text) = quantity else {
        return;
    };
    let amount = text
        .strip_suffix(base)
        .and_then(|it| it.parse::<u64>().ok());
    if let Some(amount @ 1..) = amount
        && let Some((size, unit)) = units.iter().find(|(size, _)| amount.is_multiple_of(*size))
    {
        *text = format!("{}{unit}", amount / size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_get_readable_units_and_a_name_gets_a_project() {
        let job = JobRequest {
            name: Some("web".into()),
            memory: Some("67108864".into()),
            disk: Some("1000".into()),
            grace: Some("90000ms".into()),
            ..JobRequest::new(["true"])
        };
        let text = job_file(job).expect("the job is valid");
        for line in [
            "project = \"\"",
            "memory = \"64MiB\"",
            "disk = \"1000\"",
            "grace = \"90s\"",
        ] {
            assert!(text.lines().any(|known| known == line), "{text}");
        }
    }
}
