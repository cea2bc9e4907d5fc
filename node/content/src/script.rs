//! Shell scripts that contain placeholders. The shell parses the text of an item there, so an item can be code.

use crate::items::{Item, Part, parts};

const SHELLS: [&str; 8] = ["sh", "bash", "dash", "ash", "ksh", "mksh", "zsh", "fish"];
/// Characters by which a word can become a command, a substitution or a redirection.
const SPECIAL: &str = ";&|$`()<>\"'\\\n";
/// Parts of a script that parse text a second time, or in which quotes have another meaning.
const REPARSING: [&str; 8] = ["$(", "$'", "`", "<<", "#", "eval", "sh ", "su "];

/// The script of a shell's option `-c`, with the characters that are unsafe in each of its placeholders.
#[derive(Debug)]
pub struct Script(Vec<(String, &'static str)>);

impl Script {
    /// The scripts of a command that have a placeholder for the item.
    pub fn find(command: &[String]) -> Option<Self> {
        let is_shell =
            |word: &String| SHELLS.contains(&word.rsplit('/').next().unwrap_or_default());
        let shells = (0..command.len()).filter(|at| is_shell(&command[*at]));
        let scripts = shells.filter_map(|at| argument_of_c(&command[at + 1..]));
        let all: Vec<_> = scripts.flat_map(placeholders).collect();
        (!all.is_empty()).then_some(Self(all))
    }

    /// Whether the shell would run a part of this item as code.
    pub fn would_run(&self, item: &Item) -> bool {
        let mut all = self.0.iter();
        all.any(|(placeholder, special)| {
            item.substitute(placeholder)
                .contains(|c| special.contains(c))
        })
    }
}

/// The first operand among a shell's arguments, if an option before it has the letter `c`.
fn argument_of_c(arguments: &[String]) -> Option<&str> {
    let (mut words, mut has_c) = (arguments.iter(), false);
    while let Some(word) = words.next() {
        match word.strip_prefix(['-', '+']) {
            Some(letters) if letters.starts_with('-') => {}
            Some(letters) => {
                has_c |= letters.contains('c');
                if letters.contains(['o', 'O']) {
                    words.next();
                }
            }
            None => return has_c.then_some(word),
        }
    }
    None
}

fn placeholders(script: &str) -> Vec<(String, &'static str)> {
    let plain = script.replace("{#}", "");
    let is_simple = !REPARSING.iter().any(|it| plain.contains(it));
    let (mut quote, mut is_escaped, mut found) = (None, false, Vec::new());
    for part in parts(script) {
        match part {
            Part::Placeholder("#") => {}
            Part::Placeholder(name) => {
                let special = match quote.filter(|_| is_simple) {
                    Some('\'') => "'",
                    Some(_) => "\"$`\\",
                    None => SPECIAL,
                };
                found.push((format!("{{{name}}}"), special));
                is_escaped = false;
            }
            Part::Text(text) => {
                for c in text.chars() {
                    match (c, quote) {
                        _ if is_escaped => is_escaped = false,
                        ('\\', None | Some('"')) => is_escaped = true,
                        ('\'' | '"', None) => quote = Some(c),
                        _ if quote == Some(c) => quote = None,
                        _ => {}
                    }
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_is_code_if_its_quotes_do_not_protect_it() {
        for (command, text, expected) in [
            (&["sh", "-c", "echo {}"][..], "a; echo x", Some(true)),
            (&["sh", "-c", "echo {}"], "a b é.jpg", Some(false)),
            (&["sh", "-c", "{}"], "a|b", Some(true)),
            (
                &["env", "/bin/bash", "-eo", "pipefail", "-c", "-x", "cat {}"],
                "$(x)",
                Some(true),
            ),
            (&["sh", "-c", "cat \"{}\" >{#}"], "it's (1); a", Some(false)),
            (&["sh", "-c", "cat \"{}\""], "`x`", Some(true)),
            (&["sh", "-c", "cat \\\"{}\\\""], "a;b", Some(true)),
            (&["sh", "-c", "cat '{}'"], "$a \"b\"", Some(false)),
            (&["sh", "-c", "cat '{}'"], "a';b", Some(true)),
            (&["sh", "-c", "echo \"$(cat {})\""], "a;b", Some(true)),
            (&["sh", "-c", "ssh host \"cat {}\""], "a;b", Some(true)),
            (&["sh", "-c", "echo {name}"], "a;b/c.x", Some(false)),
            (&["sh", "-c", "cat \"$1\"", "sh", "{}"], "a;b", None),
            (&["sh", "run.sh", "-c", "{}"], "a;b", None),
            (&["gzip", "-c", "in/{}"], "a;b", None),
        ] {
            let words: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
            let item = Item {
                index: 0,
                text: text.to_owned(),
                file: None,
            };
            let found = Script::find(&words).map(|script| script.would_run(&item));
            assert_eq!(found, expected, "{command:?} {text}");
        }
    }
}
