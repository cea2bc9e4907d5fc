//! Parsers for flag values. Each error shows the expected format.

use std::io::Read as _;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use starling_api::quantity::AUTO;
use starling_api::{ApiError, Quantity, TargetRequest, TaskCount};
use starling_placement::Constraint;
use starling_units::parse_duration;

/// Maximum length of a node name, label key or label value, in bytes.
const MAX_LABEL: usize = 63;

/// An image's name.
pub(crate) fn image(text: &str) -> Result<String, String> {
    as_written(text, starling_spec::container::check_image(text))
}

/// A container mount.
pub(crate) fn volume(text: &str) -> Result<String, String> {
    as_written(text, text.parse::<starling_spec::Volume>().map(|_| ()))
}

/// A volume of a container, or the name of a process's.
pub(crate) fn volume_or_name(text: &str) -> Result<String, String> {
    match starling_spec::CopyPolicy::split(text) {
        Ok((rest, _)) if rest.contains(':') => volume(&rest).map(|_| text.to_owned()),
        result => as_written(text, result.map(|_| ())),
    }
}

/// A port mapping.
pub(crate) fn port(text: &str) -> Result<String, String> {
    as_written(text, text.parse::<starling_spec::Port>().map(|_| ()))
}

/// An ingress route.
pub(crate) fn published(text: &str) -> Result<String, String> {
    as_written(text, text.parse::<starling_spec::Publish>().map(|_| ()))
}

/// Returns `text` if it is valid. clap adds the flag name to the error.
fn as_written(text: &str, outcome: Result<(), starling_spec::SpecError>) -> Result<String, String> {
    match outcome {
        Ok(()) => Ok(text.to_owned()),
        Err(error) => Err(format!("{}; {}", error.problem, error.remedy)),
    }
}

/// A percentage.
pub fn percent(text: &str) -> Result<f64, String> {
    let share = text.trim_end_matches('%').parse::<f64>().ok();
    share
        .filter(|share| (0.0..=100.0).contains(share))
        .ok_or_else(|| "expected a percentage of one CPU, 0 to 100".to_owned())
}

/// Reads a local file with cloud-init user data.
pub(crate) fn user_data(path: &str) -> Result<String, String> {
    let most = starling_spec::vm::MAX_USER_DATA;
    let mut text = String::new();
    let file = std::fs::File::open(path).map_err(|error| error.to_string())?;
    let limit = u64::try_from(most).unwrap_or(u64::MAX).saturating_add(1);
    let read = file.take(limit).read_to_string(&mut text);
    match read.map_err(|error| error.to_string())? {
        length if length > most => Err(format!(
            "the file is too large (maximum {} KiB)",
            most >> 10
        )),
        _ => Ok(text),
    }
}

/// An amount of bytes.
pub fn bytes(text: &str) -> Result<u64, String> {
    let bytes = Quantity::from(text).disk("size");
    bytes.map_err(|error| error.to_string())
}

/// The gossip budget, in bytes per second.
pub fn gossip_budget(text: &str) -> Result<u32, String> {
    let budget = bytes(text)?;
    let budget = u32::try_from(budget).ok();
    budget
        .filter(|budget| (1 << 10..=1 << 30).contains(budget))
        .ok_or_else(|| "expected 1KiB to 1GiB".to_owned())
}

/// Parses a past time, given as an age, a time of day or a date, into milliseconds since 1970.
pub(crate) fn moment(text: &str) -> Result<u64, String> {
    let (now, zone) = (Timestamp::now(), TimeZone::system());
    let of = |at: DateTime| zone.to_timestamp(at).ok();
    // `Time` also accepts a date with a time and drops the date, so it is tried after the longer forms.
    let at = if let Ok(at) = text.parse::<Timestamp>() {
        Some(at)
    } else if let Ok(at) = text.parse::<DateTime>() {
        of(at)
    } else if let Ok(time) = text.parse::<Time>() {
        let today = zone.to_datetime(now).date();
        // A time of day in the future refers to yesterday.
        let yesterday = || of(today.yesterday().ok()?.to_datetime(time));
        of(today.to_datetime(time))
            .filter(|at| *at <= now)
            .or_else(yesterday)
    } else {
        let ago = parse_duration(text).ok();
        ago.and_then(|ago| now.checked_sub(ago).ok())
    };
    let millis = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
    millis.ok_or_else(|| {
        "expected an age (90s, 2h, 3days), a time of day (08:30) or a date (2026-12-20, 2026-12-20T08:30)".to_owned()
    })
}

/// An absolute path of a program.
pub fn program(text: &str) -> Result<std::path::PathBuf, String> {
    if text.starts_with('/') && !text.ends_with('/') {
        return Ok(text.into());
    }
    Err("expected an absolute path, for example /usr/bin/qemu-system-x86_64".to_owned())
}

/// `KEY=VALUE`, neither of them empty, for a node's label.
pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or("use KEY=VALUE, for example zone=attic")?;
    starling_spec::labels::check(key, value)?;
    Ok((key.to_owned(), value.to_owned()))
}

/// A node's name.
pub fn node_name(text: &str) -> Result<String, String> {
    let fits = (1..=MAX_LABEL).contains(&text.len())
        && text
            .chars()
            .all(|c| c.is_alphanumeric() || "-_.".contains(c));
    if fits {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "a name must consist of 1 to {MAX_LABEL} letters, digits, dots, dashes and underscores"
        ))
    }
}

/// `KEY=VALUE` for the environment, or `KEY` alone to pass this process's value on.
pub(crate) fn env(text: &str) -> Result<(String, String), String> {
    let remedy = "use KEY=VALUE, or KEY alone to pass on the value from this shell";
    match text.split_once('=') {
        Some(("", _)) => Err(format!("the key is missing; {remedy}")),
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
        None if text.is_empty() => Err(remedy.to_owned()),
        None => std::env::var(text)
            .map(|value| (text.to_owned(), value))
            .map_err(|_| format!("the variable `{text}` is not set in this shell; {remedy}")),
    }
}

/// A constraint, validated before any request is sent.
pub(crate) fn constraint(text: &str) -> Result<String, String> {
    match text.parse::<Constraint>() {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// An amount of CPU.
pub(crate) fn cpu(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.cpu_millis("--cpu").map(drop))
}

/// An amount of memory.
pub(crate) fn memory(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.memory("--memory").map(drop))
}

/// An amount of CPU, a range or `auto`.
pub(crate) fn cpu_or_range(text: &str) -> Result<Quantity, String> {
    let range = starling_request::cpu_range(Some(&text.into())).map_err(with_remedy)?;
    range.map_or_else(|| cpu(text), |_| Ok(text.into()))
}

/// An amount of memory, a range or `auto`.
pub(crate) fn memory_or_range(text: &str) -> Result<Quantity, String> {
    let range = starling_request::memory_range(Some(&text.into())).map_err(with_remedy)?;
    range.map_or_else(|| memory(text), |_| Ok(text.into()))
}

/// A number of tasks or a range.
pub(crate) fn count(text: &str) -> Result<TaskCount, String> {
    text.parse().map_err(with_remedy)
}

/// A performance target.
pub(crate) fn target(text: &str) -> Result<TargetRequest, String> {
    let target = text.parse().map_err(with_remedy)?;
    starling_request::target_from_request(&target).map_err(with_remedy)?;
    Ok(target)
}

/// The source of a task's progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) pipe: bool,
    pub(crate) total: Option<f64>,
    pub(crate) file: Option<String>,
}

/// `pipe`, `total=UNITS` or `file=PATH`.
pub(crate) fn progress(text: &str) -> Result<Progress, String> {
    let invalid = || "use, for example, total=1200, file=in.tar or pipe".to_owned();
    let mut progress = Progress::default();
    match text.split_once('=') {
        Some(("total", total)) => {
            let total = total.parse().ok().filter(|total: &f64| total.is_finite());
            progress.total = Some(total.ok_or_else(invalid)?);
        }
        Some(("file", file)) => progress.file = Some(file.to_owned()),
        None if text == "pipe" => progress.pipe = true,
        _ => return Err(invalid()),
    }
    Ok(progress)
}

/// The idle time after which a service sleeps.
pub(crate) fn sleep_after(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.long_millis("--sleep-after").map(drop))
}

/// A port, or `auto` for 0.
pub(crate) fn exposed(text: &str) -> Result<u16, String> {
    let port = if text == AUTO { "0" } else { text }.parse();
    port.map_err(|_| format!("expected a port from 1 to 65535, or `{AUTO}`"))
}

/// An amount of disk.
pub(crate) fn disk(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.disk("--disk").map(drop))
}

/// `RESOURCE=AMOUNT`, with the amount unparsed.
fn resource_pair(text: &str) -> Result<(String, Quantity), String> {
    let (name, amount) = text
        .split_once('=')
        .ok_or("use NAME=AMOUNT, for example cpu=2 or gpu=1")?;
    Ok((name.trim().to_owned(), amount.into()))
}

/// `cpu=AMOUNT` or `memory=AMOUNT`.
pub(crate) fn reservation(text: &str) -> Result<(String, Quantity), String> {
    let (name, amount) = resource_pair(text)?;
    match name.as_str() {
        "cpu" => Ok((name, cpu(&amount.to_string())?)),
        "memory" => Ok((name, memory(&amount.to_string())?)),
        _ => Err(
            "expected cpu or memory; other resources have the flags --disk and --resource"
                .to_owned(),
        ),
    }
}

/// `NAME=ITEMS` for a named resource.
pub(crate) fn named_resource(text: &str) -> Result<(String, Quantity), String> {
    let (name, amount) = resource_pair(text)?;
    Ok((
        name,
        checked(&amount.to_string(), |amount| {
            amount.items("--resource").map(drop)
        })?,
    ))
}

/// `RESOURCE=LIMIT` or `RESOURCE=none`.
pub(crate) fn quota(text: &str) -> Result<(String, Quantity), String> {
    let (name, limit) = resource_pair(text)?;
    if limit.to_string() != starling_api::NO_LIMIT {
        checked(&limit.to_string(), |limit| {
            starling_request::amount(&name, limit).map(drop)
        })?;
    }
    Ok((name, limit))
}

/// A grace period.
pub(crate) fn grace(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.millis("--grace").map(drop))
}

/// A task timeout.
pub(crate) fn timeout(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.long_millis("--timeout").map(drop))
}

/// The maximum delay of a scheduled run.
pub(crate) fn late(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| amount.long_millis("--late").map(drop))
}

/// The time for which a node may be unreachable.
pub(crate) fn replace_after(text: &str) -> Result<Quantity, String> {
    checked(text, |amount| {
        amount.long_millis("--replace-after").map(drop)
    })
}

/// A slowdown limit.
pub(crate) fn times(text: &str) -> Result<f64, String> {
    let most = f64::from(starling_spec::job::MAX_SLOWDOWN) / 1e3;
    text.parse()
        .ok()
        .filter(|times| (1.0..=most).contains(times))
        .ok_or_else(|| format!("expected a number from 1 to {most}, for example 1.2"))
}

fn checked(
    text: &str,
    check: impl Fn(&Quantity) -> Result<(), ApiError>,
) -> Result<Quantity, String> {
    let amount = Quantity::from(text);
    check(&amount).map_err(with_remedy)?;
    Ok(amount)
}

fn with_remedy(error: ApiError) -> String {
    format!("{}; {}", error.message, error.remedy.unwrap_or_default())
}

/// A duration.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text)
        .map_err(|error| format!("the duration {error}; use for example 30s, 5m or 1h"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_date_with_a_time_keeps_its_date() {
        let at_ms = 1_700_000_000_250;
        assert_eq!(moment(&crate::units::timestamp(at_ms)), Ok(at_ms));
        assert!(moment("2023-11-14T22:13").unwrap().abs_diff(at_ms) < 24 * 3_600_000);
    }

    #[test]
    fn invalid_values_are_refused_with_a_remedy() {
        assert_eq!(label("zone=attic").unwrap().1, "attic");
        for text in [
            "zone",
            "=x",
            "zone=",
            "arch=x",
            "containers=x",
            "vm=kvm",
            "a b=c",
            "k=a,b",
        ] {
            assert!(label(text).is_err(), "{text}");
        }
        assert_eq!(env("A=b=c").unwrap(), ("A".into(), "b=c".into()));
        assert!(env("=x").is_err() && env("NO_SUCH_VARIABLE_HERE").is_err());
        assert!(node_name("attic-1").is_ok() && node_name("a b").is_err());
        assert!(constraint("arch").unwrap_err().contains("KEY=VALUE"));
        assert!(image("a:1").is_ok() && image("A b").unwrap_err().contains("NAME:TAG"));
        assert!(volume("/a:/b:ro").is_ok() && volume("a").unwrap_err().contains("TARGET"));
        assert!(
            port("80:80/udp").is_ok() && port("80").unwrap_err().contains("NODE_PORT:TASK_PORT")
        );
        assert!(program("/usr/bin/qemu").is_ok() && program("qemu").is_err());
        assert!(duration("soon").unwrap_err().contains("30s"));
    }
}
