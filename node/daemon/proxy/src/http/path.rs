//! Normalizes request paths, so that the ingress and the task agree on the resource that a request is for.

use std::collections::BTreeSet;

/// The byte that the escape sequence at the start of `text` stands for.
fn escaped(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else {
        return None;
    };
    let digit = |byte| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

/// Decodes the escape sequences of the selected bytes. `None` if a sequence is invalid or stands for NUL.
fn decode(path: &str, select: impl Fn(u8) -> bool) -> Option<String> {
    let (mut decoded, mut rest) = (String::with_capacity(path.len()), path);
    while let Some(at) = rest.find('%') {
        let byte = escaped(&rest.as_bytes()[at..]).filter(|byte| *byte != 0)?;
        decoded.push_str(&rest[..at]);
        match select(byte) {
            true => decoded.push(char::from(byte)),
            false => decoded.push_str(&rest[at..at + 3]),
        }
        rest = &rest[at + 3..];
    }
    Some(decoded + rest)
}

/// Decodes unreserved characters and removes dot segments (RFC 3986, 6.2.2). `None` if the path is invalid.
pub(crate) fn normalize(path: &str) -> Option<String> {
    if path.starts_with('/') && !path.contains('%') && !path.contains("/.") {
        return Some(path.to_owned());
    }
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let decoded = decode(path.strip_prefix('/')?, is_unreserved)?;
    let mut segments = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    if matches!(decoded.rsplit('/').next(), Some("." | "..")) {
        segments.push("");
    }
    Some(format!("/{}", segments.join("/")))
}

/// The ways in which servers interpret a normalized path, in lower case. Depending on the server, `;` starts a
/// parameter, `%2F` and `\` separate segments, and `//` is `/`.
pub(crate) fn interpretations(path: &str) -> BTreeSet<String> {
    fn without_parameters(path: &str) -> String {
        let segments = path.split('/').filter_map(|it| it.split(';').next());
        segments.collect::<Vec<_>>().join("/")
    }
    let steps: [fn(&str) -> String; 5] = [
        without_parameters,
        |path| decode(path, |byte| byte.is_ascii()).unwrap_or_default(),
        |path| path.replace('\\', "/"),
        without_parameters,
        |path| {
            let mut merged: Vec<char> = path.chars().collect();
            merged.dedup_by(|a, b| *a == '/' && *b == '/');
            merged.into_iter().collect()
        },
    ];
    let mut paths = BTreeSet::from([path.to_ascii_lowercase()]);
    for step in steps {
        paths.extend(paths.iter().map(|path| step(path)).collect::<Vec<_>>());
    }
    paths
}

/// Whether a path contains `.` or `..` as a segment.
pub(crate) fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|it| it == "." || it == "..")
}

/// Splits a path into the first of `prefixes` that consists of its leading segments, and the rest.
pub(crate) fn strip_prefix<'a>(path: &'a str, prefixes: &[String]) -> Option<(&'a str, &'a str)> {
    prefixes.iter().find_map(|prefix| {
        let prefix = prefix.trim_end_matches('/');
        match path.strip_prefix(prefix)? {
            "" => Some((path, "/")),
            rest if rest.starts_with('/') => Some((&path[..prefix.len()], rest)),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized() {
        for (path, expected) in [
            ("/", "/"),
            ("/public/../admin", "/admin"),
            ("/public/%2e%2E/admin", "/admin"),
            ("/../../%61dmin/.", "/admin/"),
            ("/a/b/..", "/a/"),
            ("/a//b/", "/a//b/"),
            ("/a%2Fb%20%c3%a4%252e", "/a%2Fb%20%c3%a4%252e"),
            ("/.well-known/...", "/.well-known/..."),
        ] {
            assert_eq!(normalize(path).as_deref(), Some(expected), "{path}");
        }
        for path in [
            "", "*", "/%", "/%2", "/%%32%65", "/%+1", "/a%00", "/%\u{e4}",
        ] {
            assert_eq!(normalize(path), None, "{path}");
        }
    }

    #[test]
    fn only_whole_segments_are_stripped() {
        let prefixes = ["/api/".to_owned(), "/v1".to_owned()];
        assert_eq!(strip_prefix("/api/x", &prefixes), Some(("/api", "/x")));
        assert_eq!(strip_prefix("/v1", &prefixes), Some(("/v1", "/")));
        assert_eq!(strip_prefix("/api../x", &prefixes), None);
    }
}
