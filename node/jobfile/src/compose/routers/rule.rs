//! Parses the rule of a Traefik router.

use crate::budget::VALUE;

/// Maximum nesting of parentheses, and maximum number of names in a rule.
const MAX_DEPTH: usize = 8;
const MAX_NAMES: usize = 64;
/// Maximum length of a rule, in bytes.
const MAX_RULE: usize = 16 << 10;

/// A host with a path, one of the alternatives of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) is_exact: bool,
}

impl Name {
    /// Whether Traefik would match this name for the path of `other`.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let covers_path = match self.is_exact {
            true => other.is_exact && self.path == other.path,
            false => self.path == "/" || other.path.starts_with(&self.path),
        };
        covers_path && self.host.eq_ignore_ascii_case(&other.host)
    }

    /// The memory of the name, in bytes.
    pub(crate) const fn size(&self) -> usize {
        2 * VALUE + self.host.len() + self.path.len()
    }

    /// Combines a host with a path. `None` if both have a host or a path.
    fn and(&self, other: &Self) -> Option<Self> {
        let is_disjoint = (self.host.is_empty() || other.host.is_empty())
            && (self.path.is_empty() || other.path.is_empty());
        is_disjoint.then(|| Self {
            host: format!("{}{}", self.host, other.host),
            path: format!("{}{}", self.path, other.path),
            is_exact: self.is_exact || other.is_exact,
        })
    }
}

/// The names that a rule matches. `None` if it has other matchers, or an alternative without a host.
pub(crate) fn names(mut rule: &str) -> Option<Vec<Name>> {
    if rule.len() > MAX_RULE {
        return None;
    }
    let names = alternatives(&mut rule, 0)?;
    let is_complete = rule.trim().is_empty() && names.iter().all(|name| !name.host.is_empty());
    is_complete.then_some(names)
}

/// Consumes `token` if the text starts with it.
fn take(text: &mut &str, token: &str) -> bool {
    let rest = text.trim_start().strip_prefix(token);
    rest.map(|rest| *text = rest).is_some()
}

fn alternatives(text: &mut &str, depth: usize) -> Option<Vec<Name>> {
    let mut all = Vec::new();
    loop {
        let mut names = term(text, depth)?;
        while take(text, "&&") {
            let others = term(text, depth)?;
            let pairs = names
                .iter()
                .flat_map(|a| others.iter().map(move |b| a.and(b)));
            names = pairs.take(MAX_NAMES + 1).collect::<Option<_>>()?;
        }
        all.extend(names);
        if all.len() > MAX_NAMES || !take(text, "||") {
            return (all.len() <= MAX_NAMES).then_some(all);
        }
    }
}

fn term(text: &mut &str, depth: usize) -> Option<Vec<Name>> {
    if depth < MAX_DEPTH && take(text, "(") {
        return alternatives(text, depth + 1).filter(|_| take(text, ")"));
    }
    let (matcher, rest) = text.split_once('(')?;
    let (values, rest) = rest.split_once(')')?;
    *text = rest;
    let name = |value: &str| {
        let (value, mut name) = (value.trim().trim_matches(['`', '"', '\'']), Name::default());
        match matcher.trim() {
            "Host" if !value.is_empty() && !value.contains(['/', '=', '*']) => {
                name.host = value.to_owned()
            }
            // Braces enclose a regular expression in Traefik 2.
            "Path" | "PathPrefix" if value.starts_with('/') && !value.contains('{') => {
                (name.path, name.is_exact) = (value.to_owned(), matcher.trim() == "Path");
            }
            _ => return None,
        }
        Some(name)
    };
    values.split(',').map(name).collect()
}
