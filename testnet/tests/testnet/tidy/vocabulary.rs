//! Keeps retired words out of prose and names. docs/contributing.md lists the standard terms.

use std::fs;
use std::path::{Path, PathBuf};

use super::{ARROWS, root, sources};

/// Retired in comments, strings and docs.
const PHRASES: &str = "tell,tells,told,telling,say,says,said,whoever,somebody,anybody,anew,mend,mends,mended,absurdly,\
    once more,out of sight,held dead,held to be,goes on,taken back,stand still,stands still,by the clock,is over,are over,\
    left out,takes the place,gives way,all the same,without a word";

/// Retired in the names of types, constants and files.
const NAMES: &str = "tell told teller said known wanted how book brought here kept felt feeling trouble door doors keeper held turns \
    stock weather wires look again patience within words meant away anew cut cuts room promise promises belief beliefs past folder \
    folders visitors rights";

/// The lowercase words of a text or a name, also within `CamelCase` and `snake_case`.
fn words(text: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut was_lowercase = false;
    for c in text.chars() {
        if c.is_uppercase() && was_lowercase {
            spaced.push(' ');
        }
        was_lowercase = c.is_lowercase();
        spaced.push(if c.is_alphanumeric() { c } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

/// The comment of a line of Rust, or else its strings of several words. Code in backticks is not prose.
fn prose(line: &str, is_rust: bool) -> String {
    let text = match line.split_once("// ").or_else(|| line.split_once("//! ")) {
        _ if !is_rust => line.to_owned(),
        Some((_, comment)) => comment.to_owned(),
        None => {
            let strings = line.split('"').skip(1).step_by(2);
            strings
                .filter(|text| text.contains(' '))
                .collect::<Vec<_>>()
                .join(" | ")
        }
    };
    let outside_code = text.split(['`', '{', '}']).step_by(2);
    outside_code.collect::<Vec<_>>().join(" | ")
}

fn retired_phrase(prose: &str) -> Option<&'static str> {
    let prose = prose.to_lowercase();
    let words: Vec<&str> = prose
        .split(|c: char| !c.is_alphanumeric() && !"_|-".contains(c))
        .collect();
    let padded = format!(" {} ", words.join(" "));
    PHRASES
        .split(',')
        .find(|phrase| padded.contains(&format!(" {phrase} ")))
}

fn has_retired_name(name: &str) -> bool {
    words(name)
        .iter()
        .any(|word| NAMES.split_whitespace().any(|retired| retired == word))
}

/// The type or constant that a line declares.
fn declared(line: &str) -> Option<&str> {
    let mut tokens = line
        .split_whitespace()
        .skip_while(|token| token.starts_with("pub"));
    let keywords = ["struct", "enum", "trait", "type", "const", "static"];
    tokens.next().filter(|token| keywords.contains(token))?;
    tokens.next()?.split(['<', '(', ':', ';']).next()
}

/// All Rust files, except this one and those that must use the old names.
pub(super) fn rust_files() -> Vec<PathBuf> {
    let mut files: Vec<_> = ARROWS
        .iter()
        .flat_map(|(dir, _)| sources(&root().join(dir)))
        .collect();
    files.retain(|path| !path.ends_with("vocabulary.rs") && !path.ends_with("renamed.rs"));
    files
}

pub(super) fn manual() -> Vec<PathBuf> {
    let docs = starling_testing::pages(&root().join("docs")).into_iter();
    let readmes = ARROWS.iter().map(|(dir, _)| *dir).chain(["."]);
    let all = docs.chain(readmes.map(|dir| root().join(dir).join("README.md")));
    let all = all.chain([root().join("CHANGELOG.md")]);
    all.filter(|path| path.exists()).collect()
}

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

#[test]
fn prose_uses_no_retired_phrase() {
    let mut found = Vec::new();
    for (files, is_rust) in [(rust_files(), true), (manual(), false)] {
        for path in files {
            for (number, line) in (1..).zip(fs::read_to_string(&path).unwrap().lines()) {
                let phrase = retired_phrase(&prose(line, is_rust));
                found.extend(phrase.map(|it| format!("{}:{number}: {it}", relative(&path))));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn names_use_no_retired_word() {
    let mut found = Vec::new();
    for path in rust_files() {
        let name = relative(&path);
        found.extend(has_retired_name(&name).then(|| name.clone()));
        let text = fs::read_to_string(&path).unwrap();
        for line in text.lines() {
            let item = declared(line).filter(|item| has_retired_name(item));
            found.extend(item.map(|item| format!("{name}: {item}")));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn retired_words_are_found_only_as_whole_words() {
    let phrase = |line| retired_phrase(&prose(line, true));
    assert_eq!(phrase("x(); // The task goes on."), Some("goes on"));
    assert_eq!(phrase(r#"warn!("Told twice");"#), Some("told"));
    assert_eq!(
        phrase(r#"let told = "an essay on {said}"; // See `tell`."#),
        None
    );
    assert_eq!(declared("pub(crate) struct HeldRow<T> {"), Some("HeldRow"));
    assert!(has_retired_name("HeldRow") && has_retired_name("JOIN_PATIENCE"));
    assert!(!has_retired_name("Lookup") && !has_retired_name("UNKNOWN"));
}
