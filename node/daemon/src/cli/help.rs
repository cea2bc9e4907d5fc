//! The layout of the help: commands in groups, examples, and a short form for `-h`.

use std::fmt::Write as _;

use clap::{Arg, Command};
use starling_cli::output::wrap;
use starling_sorted::Order as _;

/// The size of a screen.
pub(super) const COLUMNS: usize = 80;
pub(super) const LINES: usize = 24;
/// The width of the column of names.
const NAMES: usize = 26;

/// Every visible command is in one group.
pub(super) const GROUPS: [(&str, &str); 9] = [
    (
        "Everyday",
        "status apply plan ps logs exec restart down nodes open",
    ),
    (
        "Services",
        "scale rollback promote start stop history source outdated follow services addresses ingress forward",
    ),
    ("Batch jobs", "run wait retry collect trigger rm"),
    (
        "Diagnosis",
        "inspect why events top partitions classes interference profile",
    ),
    ("Data", "cp volume secret certificate backup restore"),
    (
        "Machines",
        "up token join drain undrain leave rebalance upgrade service config",
    ),
    (
        "Access",
        "user context projects project trust expel recovery-key audit",
    ),
    ("Experiments", "whatif snapshot chaos demo"),
    ("Help", "docs explain help version completions"),
];

const EXAMPLES: &str = include_str!("examples.txt");

/// All examples: the purpose, and the command line.
pub(super) fn all_examples() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = EXAMPLES.lines().filter_map(|line| line.split_once(" # "));
    lines.map(|(command, purpose)| (purpose, command.trim_end()))
}

/// The examples of a command such as `volume copy`, and of its subcommands.
pub(super) fn examples(name: &str) -> Vec<(&'static str, &'static str)> {
    let start = format!("starling {name} ");
    let is_of = |(_, line): &(&str, &str)| format!("{line} ").contains(&start);
    all_examples().filter(is_of).collect()
}

fn examples_text(name: &str, most: usize) -> String {
    let mut text = "Examples:".to_owned();
    for (purpose, line) in examples(name).into_iter().take(most) {
        let _ = write!(text, "\n  # {purpose}\n  {line}");
    }
    text
}

/// Adds the examples to the long help of all commands, and the groups to that of the program.
pub(super) fn decorated(root: Command) -> Command {
    fn with_examples(command: Command, name: &str) -> Command {
        let own = command.get_after_help().map(|it| format!("{it}\n\n"));
        let command =
            command.after_help(own.unwrap_or_default() + &examples_text(name, usize::MAX));
        command.mut_subcommands(|it| {
            let name = format!("{name} {}", it.get_name());
            with_examples(it, &name)
        })
    }
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _ = write!(text, "\n{title}:\n{}", command_lines(&root, names));
    }
    let root = root.help_template(text + "\nOptions:\n{options}{after-help}");
    root.mut_subcommands(|it| {
        let name = it.get_name().to_owned();
        if it.is_hide_set() {
            it
        } else {
            with_examples(it, &name)
        }
    })
}

fn about(command: &Command) -> String {
    command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default()
}

fn command_lines(root: &Command, names: &str) -> String {
    let line = |name| {
        let text = root
            .find_subcommand(name)
            .map_or_else(|| "Print the help of a command".to_owned(), about);
        row(name, &text, 16)
    };
    names.split(' ').map(line).collect()
}

/// A name, and its text beside it.
fn row(name: &str, text: &str, indent: usize) -> String {
    let next_line = format!("\n{:indent$}", "");
    let text = wrap(text, COLUMNS - indent).join(&next_line);
    match (indent - 2).checked_sub(name.len() + 1) {
        Some(_) => format!("  {name:width$}{text}\n", width = indent - 2),
        None => format!("  {name}{next_line}{text}\n"),
    }
}

/// A flag or an argument as the user writes it.
pub(super) fn spelling(arg: &Arg) -> String {
    let value = arg.get_value_names().and_then(<[_]>::first);
    let value = value.map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string);
    let Some(long) = arg.get_long() else {
        return value;
    };
    let short = arg
        .get_short()
        .map(|it| format!("-{it}, "))
        .unwrap_or_default();
    match arg.get_action().takes_values() {
        true => format!("{short}--{long} {value}"),
        false => format!("{short}--{long}"),
    }
}

/// The first clause of a help text, without the default.
fn gist(text: &str) -> &str {
    let ends = ["; ", ". ", " [", ", for example"]
        .iter()
        .filter_map(|mark| text.find(mark));
    &text[..ends.min().unwrap_or(text.len())]
}

/// The text of `-h`, for the last command of `path`. It omits the subcommands and flags that do not fit on a screen.
pub(super) fn short(path: &[&Command]) -> String {
    let name = Vec::from_iter(path.iter().skip(1).map(|it| it.get_name())).join(" ");
    let command = match path {
        [_, .., command] => command,
        [root] => return overview(root),
        [] => return String::new(),
    };
    let mut own = (*command).clone().bin_name(format!("starling {name}"));
    let usage = own.render_usage().to_string();
    let usage = usage.lines().flat_map(|line| wrap(line, COLUMNS));
    let head = [
        wrap(&about(command), COLUMNS),
        vec![String::new()],
        usage.collect(),
    ]
    .concat()
    .join("\n");
    let tail = format!(
        "{}\n\nAll flags and details: starling {name} --help",
        examples_text(&name, 2)
    );

    let is_shown = |arg: &&Arg| !arg.is_hide_set() && arg.get_help_heading() != Some("Connection");
    let mut args: Vec<&Arg> = command.get_arguments().filter(is_shown).collect();
    // Flags come in the order in which the examples introduce them.
    let used = Vec::from_iter(
        examples(&name)
            .into_iter()
            .flat_map(|(_, line)| line.split(' ')),
    );
    args.order_by_key(|arg| {
        let flags = [
            arg.get_long().map(|it| format!("--{it}")),
            arg.get_short().map(|it| format!("-{it}")),
        ];
        let first = used
            .iter()
            .position(|word| flags.iter().flatten().any(|flag| flag == word));
        (!arg.is_positional(), first.unwrap_or(usize::MAX))
    });
    let subcommands = command.get_subcommands().filter(|it| !it.is_hide_set());
    let rows = subcommands.map(|it| row(it.get_name(), gist(&about(it)), 14));
    let rows = rows.chain(args.iter().map(|arg| {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        row(&spelling(arg), gist(&help), NAMES)
    }));
    // Two empty lines, and one for the prompt.
    let mut free = (LINES - 3).saturating_sub(head.lines().count() + tail.lines().count());
    let fitting = rows.take_while(|row| {
        free.checked_sub(row.lines().count())
            .map(|it| free = it)
            .is_some()
    });
    match String::from_iter(fitting) {
        rows if rows.is_empty() => format!("{head}\n\n{tail}"),
        rows => format!("{head}\n\n{rows}\n{tail}"),
    }
}

fn overview(root: &Command) -> String {
    let others: Vec<String> = GROUPS[1..]
        .iter()
        .map(|(title, _)| title.to_lowercase())
        .collect();
    let more = format!(
        "`starling --help` lists all commands, for {}.",
        others.join(", ")
    );
    format!(
        "{}\n\nUsage: starling <COMMAND>\n\n{}\n{}\n`starling COMMAND -h` has examples, and `starling docs` is the manual.",
        wrap(&about(root), COLUMNS).join("\n"),
        command_lines(root, GROUPS[0].1),
        wrap(&more, COLUMNS).join("\n"),
    )
}
