//! Glob patterns. `*`, `?` and `[a-c]` match within a path component, `**` matches any number of components, and `{a,b}`
//! stands for each alternative. Brackets and braces also match themselves, because patterns contain the names of items.

use std::collections::BTreeSet;

use starling_sorted::SortedSet;

/// Maximum number of alternatives of a pattern. With more, its braces match only themselves.
const MAX_ALTERNATIVES: usize = 256;

/// A glob pattern that selects paths in a directory.
#[derive(Clone, Debug)]
pub struct Pattern {
    alternatives: Vec<Vec<Component>>,
}

/// The pattern of one path component.
#[derive(Clone, Debug)]
enum Component {
    /// `**`.
    Directories,
    /// Brackets as plain characters, and as classes if they are valid ones.
    Name(Vec<glob::Pattern>),
}

impl Component {
    fn new(text: &str) -> Self {
        if text == "**" {
            return Self::Directories;
        }
        // Within a name, `**` means `*`.
        let mut chars: Vec<char> = text.chars().collect();
        chars.dedup_by(|one, other| (*one, *other) == ('*', '*'));
        let text = String::from_iter(chars);
        let readings = SortedSet::from([text.replace('[', "[[]"), text.replace("[^", "[!")]);
        Self::Name(
            readings
                .iter()
                .flat_map(|it| glob::Pattern::new(it))
                .collect(),
        )
    }
}

impl Pattern {
    /// Creates a pattern from text that job validation has accepted.
    pub fn new(text: &str) -> Self {
        let components = |text: &String| text.split('/').map(Component::new).collect();
        Self {
            alternatives: alternatives(text).iter().map(components).collect(),
        }
    }

    /// Whether the pattern matches `path`.
    pub fn matches(&self, path: &str) -> bool {
        let path: Vec<&str> = path.split('/').collect();
        self.alternatives.iter().any(|it| matches(it, &path))
    }
}

/// Backtracks only to the last `**`, so the time is at most the product of the two lengths. Given whole paths, the
/// `glob` crate can take exponential time.
fn matches(pattern: &[Component], path: &[&str]) -> bool {
    let (mut p, mut i) = (0, 0);
    let mut back: Option<(usize, usize)> = None;
    while let Some(name) = path.get(i) {
        match (pattern.get(p), back) {
            (Some(Component::Directories), _) => (back, p) = (Some((p, i)), p + 1),
            (Some(Component::Name(any)), _) if any.iter().any(|it| it.matches(name)) => {
                (p, i) = (p + 1, i + 1);
            }
            (_, Some((star, from))) => (back, p, i) = (Some((star, from + 1)), star + 1, from + 1),
            (_, None) => return false,
        }
    }
    pattern[p..]
        .iter()
        .all(|it| matches!(it, Component::Directories))
}

/// Returns the text itself, and the texts to which a shell expands its braces.
pub(crate) fn alternatives(text: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::from([text.to_owned()]);
    let (mut open, mut count) = (vec![text.to_owned()], 1);
    while let Some(next) = open.pop() {
        let Some(marks) = first_group(&next) else {
            all.insert(next);
            continue;
        };
        count += marks.len() - 2;
        if count > MAX_ALTERNATIVES {
            return BTreeSet::from([text.to_owned()]);
        }
        let (before, after) = (&next[..marks[0]], &next[marks[marks.len() - 1] + 1..]);
        let choices = marks.windows(2).map(|it| &next[it[0] + 1..it[1]]);
        open.extend(choices.map(|choice| [before, choice, after].concat()));
    }
    all
}

/// The offsets of the braces and commas of the first outermost `{a,b}`.
fn first_group(text: &str) -> Option<Vec<usize>> {
    let mut open: Vec<Vec<usize>> = Vec::new();
    let mut first: Option<Vec<usize>> = None;
    for (at, mark) in text.match_indices(['{', ',', '}']) {
        match (mark, open.last_mut()) {
            ("{", _) => open.push(vec![at]),
            (_, Some(marks)) => marks.push(at),
            (_, None) => {}
        }
        if mark == "}"
            && let Some(marks) = open.pop().filter(|marks| marks.len() > 2)
            && first.as_ref().is_none_or(|first| marks[0] < first[0])
        {
            first = Some(marks);
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_glob_rules() {
        for (pattern, yes, no) in [
            ("out.txt", &["out.txt"][..], &["a/out.txt", "out.txts"][..]),
            ("*.csv", &["a.csv", ".csv"], &["a/b.csv", "a.csvx"]),
            ("out/*", &["out/a"], &["out", "out/a/b"]),
            ("**", &["a", "a/b/c"], &[]),
            ("**/*.log", &["a.log", "x/y/a.log"], &["a.txt"]),
            ("out/**", &["out/a", "out/a/b"], &["in/a"]),
            ("a?c", &["abc"], &["ac", "a/c"]),
            ("a*b*c", &["abc", "axxbyyc"], &["ab", "acb"]),
            ("?a**z", &["éa-z"], &["éa/z"]),
            (
                "*.{jpg,png}",
                &["a.jpg", "a.png", "a.{jpg,png}"],
                &["a.gif"],
            ),
            ("{a,b/{c,d}}{,.x}", &["a", "b/d.x"], &["b", "a/c"]),
            ("[a-c]*", &["b1", "[a-c]1"], &["d1"]),
            ("[!a][^b]", &["ba"], &["aa", "bb"]),
            ("a[{}.gz", &["a[{}.gz"], &["a.gz"]),
        ] {
            for path in yes {
                assert!(Pattern::new(pattern).matches(path), "{pattern} {path}");
            }
            for path in no {
                assert!(!Pattern::new(pattern).matches(path), "{pattern} {path}");
            }
        }
        // Naive backtracking would take exponential time here.
        let long = "a".repeat(1000);
        for end in ["b", "/b"] {
            assert!(!Pattern::new(&"*a".repeat(400)).matches(&format!("{long}{end}")));
        }
        assert_eq!(alternatives(&"{a,b}".repeat(8)).len(), 1 + 256);
        assert_eq!(alternatives(&"{a,b}".repeat(200)).len(), 1);
    }
}
