//! Converts cron schedules.

use jiff::tz::TimeZone;
use starling_api::{ApiError, JobRequest, OverlapPolicy, Quantity, RunsOn};
use starling_spec::Schedule;
use starling_spec::schedule::Times;
use starling_spec::schedule::{DEFAULT_LATE_MS, Overlap};

use crate::from_spec_error;

/// The time zone of this process.
fn local_zone() -> String {
    TimeZone::system().iana_name().unwrap_or("UTC").to_owned()
}

/// Gives a schedule without a time zone that of this process. Clients call this, since the daemon's zone may differ.
pub fn fill_in_time_zone(request: &mut JobRequest) {
    if request.schedule.is_some() {
        request.time_zone.get_or_insert_with(local_zone);
    }
}

pub(crate) fn take_schedule(job: &mut JobRequest) -> Result<Option<Box<Schedule>>, ApiError> {
    let Some(pattern) = job.schedule.take() else {
        let given = [
            ("time_zone", job.time_zone.is_some()),
            ("overlap", job.overlap.is_some()),
            ("late", job.late.is_some()),
        ];
        return match given.iter().find(|(_, given)| *given) {
            Some((field, _)) => Err(ApiError::invalid(
                field,
                "applies only to scheduled jobs",
                "set `schedule`, or omit this key",
            )),
            None => Ok(None),
        };
    };
    let schedule = Schedule {
        pattern: pattern.split_whitespace().collect::<Vec<_>>().join(" "),
        time_zone: job.time_zone.take().unwrap_or_else(local_zone),
        overlap: match job.overlap {
            None | Some(OverlapPolicy::Skip) => Overlap::Skip,
            Some(OverlapPolicy::Allow) => Overlap::Allow,
            Some(OverlapPolicy::Replace) => Overlap::Replace,
        },
        late_ms: job
            .late
            .as_ref()
            .map_or(Ok(DEFAULT_LATE_MS), |late| late.long_millis("late"))?,
        each_node: job.on == Some(RunsOn::EachNode),
    };
    Times::check(&schedule).map_err(from_spec_error)?;
    Ok(Some(Box::new(schedule)))
}

pub(crate) fn put_schedule(schedule: &Schedule, job: &mut JobRequest) {
    job.schedule = Some(schedule.pattern.clone());
    job.time_zone = Some(schedule.time_zone.clone());
    job.overlap = match schedule.overlap {
        Overlap::Skip => None,
        Overlap::Allow => Some(OverlapPolicy::Allow),
        Overlap::Replace => Some(OverlapPolicy::Replace),
    };
    job.late = (schedule.late_ms != DEFAULT_LATE_MS)
        .then(|| Quantity::Text(format!("{}ms", schedule.late_ms)));
    if schedule.each_node {
        job.on = Some(RunsOn::EachNode);
    }
}
