//! Suggestions for mistyped names.

/// Minimum Jaro-Winkler similarity for a suggestion.
const MIN_SIMILARITY: f64 = 0.8;
/// Maximum length of a word that gets a suggestion, in bytes.
const MAX_WORD: usize = 256;

/// Returns the known name most similar to `word`, if any is similar enough.
pub fn nearest(word: &str, known: impl Iterator<Item = String>) -> Option<String> {
    let word = (word.len() <= MAX_WORD).then(|| word.to_lowercase())?;
    known
        .map(|name| (strsim::jaro_winkler(&word, &name), name))
        .filter(|(likeness, _)| *likeness >= MIN_SIMILARITY)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, name)| name)
}

/// Returns the job key that other schedulers call `word`.
pub fn synonym(word: &str) -> Option<&'static str> {
    Some(match word {
        "replicas" | "scale" | "instances" => "count",
        "environment" => "env",
        "args" | "cmd" => "command",
        "working_dir" | "workdir" => "dir",
        "depends_on" => "after",
        "cron" => "schedule",
        "node" => "on",
        "namespace" => "project",
        _ => return None,
    })
}
