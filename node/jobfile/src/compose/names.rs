//! Detects services that refer to each other by name. If daemons do not run as root, names resolve on the same node
//! only, so references that are visible in the file produce a warning.

use starling_api::JobRequest;
use starling_spec::{CopyPolicy, Volume};

/// Substrings that mark a variable as holding a host name.
const HOSTS: [&str; 9] = [
    "HOST", "ADDR", "SERVER", "URL", "URI", "ENDPOINT", "UPSTREAM", "BROKER", "DSN",
];

/// Whether all jobs are pinned to the same node.
pub(super) fn are_together<'a>(jobs: impl IntoIterator<Item = &'a JobRequest>) -> bool {
    let mut places = jobs.into_iter().map(place);
    let Some(first) = places.next() else {
        return true;
    };
    first.is_some() && places.all(|place| place == first)
}

/// Returns the node that a job is pinned to, if any.
pub fn place(job: &JobRequest) -> Option<&str> {
    job.constraints.iter().find_map(|constraint| {
        let (key, name) = constraint.split_once('=')?;
        (key.trim() == "name").then(|| name.trim_start_matches('=').trim())
    })
}

/// Returns a warning if a job's tasks share a volume and must therefore all run on the node that has it.
pub fn gathered(job: &JobRequest) -> Option<String> {
    let retained = job.volumes.iter().find_map(|text| {
        let (text, _) = CopyPolicy::split(text).ok()?;
        let text = text
            .replace(":backup=false,", ":")
            .replace(":backup=false", "")
            .replace(",backup=false", "");
        let volume = text.parse::<Volume>().ok()?;
        (volume.is_named() && !volume.disposable).then_some(volume.source)
    });
    let tasks = job.max_count.unwrap_or(job.count);
    let volume = retained.filter(|_| tasks > 1 && place(job).is_none())?;
    Some(format!(
        "its {tasks} tasks share the volume `{volume}`, so they all run on the node that has it; add `lost=empty` after the \
         container path to give each node its own volume"
    ))
}

/// Returns the words of a job that [`mentions`] could find.
pub(super) fn possible_hosts(job: &JobRequest) -> impl Iterator<Item = &str> {
    let texts = job
        .env
        .values()
        .chain(job.entrypoint.iter().flatten())
        .chain(&job.command);
    texts.flat_map(|text| text.split(|c| !is_part_of_word(c)))
}

fn is_part_of_word(c: char) -> bool {
    c.is_alphanumeric() || "-_.".contains(c)
}

/// Returns where a job refers to the host `name`: in a variable or in its command.
pub(super) fn mentions(job: &JobRequest, name: &str) -> Option<String> {
    let variable = job.env.iter().find(|(key, value)| {
        let key = key.to_ascii_uppercase();
        let holds_hosts = HOSTS.iter().any(|word| key.contains(word));
        (holds_hosts && value.split(',').any(|part| part.trim() == name)) || addresses(value, name)
    });
    if let Some((key, _)) = variable {
        return Some(key.clone());
    }
    let entrypoint = job.entrypoint.iter().flatten();
    let mut words = entrypoint.chain(&job.command);
    words
        .any(|word| addresses(word, name))
        .then(|| "its command".to_owned())
}

/// Whether `text` uses `name` as a host: before a port, or after `//` or `@`.
fn addresses(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let mut after = text[at + name.len()..].chars();
        let (next, digit) = (after.next(), after.next());
        if before.is_some_and(is_part_of_word) || next.is_some_and(is_part_of_word) {
            return false;
        }
        let port = next == Some(':') && digit.is_some_and(|c| c.is_ascii_digit());
        let begun = text[..at].ends_with("//") || before == Some('@');
        port || begun
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(key: &str, value: &str) -> JobRequest {
        JobRequest {
            env: [(key.to_owned(), value.to_owned())].into(),
            ..JobRequest::new([""; 0])
        }
    }

    #[test]
    fn host_references_are_detected() {
        for (key, value) in [
            ("DB_HOST", "db"),
            ("DATABASE_URL", "postgres://app:secret@db/app"),
            ("X", "http://db/"),
            ("BACKENDS", "a:1,db:5432"),
            ("brokers_addr", "a, db"),
        ] {
            assert_eq!(mentions(&with(key, value), "db").as_deref(), Some(key));
        }
        for (key, value) in [
            ("POSTGRES_DB", "db"),
            ("POSTGRES_USER", "db"),
            ("URL", "http://my-db:80/db"),
            ("URL", "http://db.example.org/"),
            ("X", "db:/srv"),
        ] {
            assert_eq!(mentions(&with(key, value), "db"), None, "{key}={value}");
        }
        let command = JobRequest::new(["serve", "--redis=cache:6379"]);
        assert_eq!(mentions(&command, "cache").as_deref(), Some("its command"));
    }

    #[test]
    fn jobs_pinned_to_one_node_are_together() {
        let on = |place: &str| JobRequest {
            constraints: vec![place.to_owned()],
            ..JobRequest::new(["x"])
        };
        assert!(are_together(&[on("name=nas"), on("name=nas")]));
        assert!(!are_together(&[on("name=nas"), on("name=attic")]));
        assert!(!are_together(&[on("zone=roof"), on("zone=roof")]));
    }
}
