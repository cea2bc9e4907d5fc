//! Runs the manual's commands verbatim. A block is run if `<!-- run -->` precedes it. With `<!-- run on second -->` it
//! runs on the second machine, and its input is the token that the previous block printed.

use std::fs;
use std::path::{Path, PathBuf};

use crate::guest::{Guest, Lab};
use crate::source;

#[derive(Debug, PartialEq, Eq)]
struct Block {
    commands: String,
    on_second: bool,
}

/// The marked blocks of a page.
fn blocks(page: &str) -> Vec<Block> {
    let mut found = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let on_second = match line.trim() {
            "<!-- run -->" => false,
            "<!-- run on second -->" => true,
            _ => continue,
        };
        let fence = lines.next().unwrap_or_default();
        assert!(
            fence.starts_with("```sh"),
            "`{line}` is not followed by an sh block: {fence}"
        );
        let commands = lines.by_ref().take_while(|line| !line.starts_with("```"));
        found.push(Block {
            commands: commands.collect::<Vec<_>>().join("\n"),
            on_second,
        });
    }
    found
}

/// The installation page, which must run first, and all other pages.
fn pages() -> (PathBuf, Vec<PathBuf>) {
    let docs = source("docs");
    let first = docs.join("start/installing.md");
    let mut others = starling_testing::pages(&docs);
    others.retain(|page| *page != first);
    others.push(source("README.md"));
    others.sort();
    (first, others)
}

fn blocks_of(page: &Path) -> Vec<Block> {
    blocks(&fs::read_to_string(page).unwrap())
}

/// Runs commands in the login shell of an ordinary user, and returns their output.
fn run_as_user(guest: &mut Guest, commands: &str, input: &str) -> String {
    let script = format!("su --login ann <<'COMMANDS'\nset -e\n{commands}\nCOMMANDS\n");
    let script = match input {
        "" => script,
        // Stands in for pasting the token at the prompt.
        _ => format!(
            "cat >/run/pasted; chmod 644 /run/pasted\n{}",
            script.replace("starling join", "starling join </run/pasted")
        ),
    };
    let output = guest.run(&script, input);
    assert_eq!(output.code, 0, "{commands}: {output:#?}");
    output.text
}

#[test]
#[ignore = "takes minutes in emulated machines"]
fn the_commands_of_the_manual_work_on_two_machines() {
    let Some(lab) = Lab::open() else { return };
    let mut first = lab.boot("one", 1);
    let mut second = lab.boot("two", 2);
    first.ready();
    second.ready();
    let mut printed = String::new();
    let (installing, others) = pages();
    let installing = blocks_of(&installing);
    assert!(installing.iter().any(|block| block.on_second));
    for block in installing {
        if block.on_second {
            let token = printed
                .lines()
                .rev()
                .find(|line| line.starts_with("starling1"));
            run_as_user(&mut second, &block.commands, token.unwrap_or_default());
        } else {
            printed = run_as_user(&mut first, &block.commands, "");
        }
    }
    let nodes = first.ok("starling nodes");
    assert!(nodes.contains("one") && nodes.contains("two"), "{nodes}");
    let others: Vec<Block> = others.iter().flat_map(|page| blocks_of(page)).collect();
    assert!(others.len() > 3);
    for block in others {
        run_as_user(&mut first, &block.commands, "");
    }
}

#[test]
fn blocks_are_found_by_their_comments() {
    let page = "a\n<!-- run -->\n```sh\necho 1\necho 2\n```\n```sh\nnot this\n```\n\
                <!-- run on second -->\n```sh\necho 3\n```\n";
    let block = |commands: &str, on_second| Block {
        commands: commands.into(),
        on_second,
    };
    assert_eq!(
        blocks(page),
        [block("echo 1\necho 2", false), block("echo 3", true)]
    );
}
