//! Generates the manual's references of commands, configuration keys and events.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};
use starling_api::EventKind;
use starling_sorted::Order as _;
use starling_testing::generated_page;

use super::{Cli, config_file, help};

/// Text for Markdown. Outside of code, brackets and stars would be markup.
fn escaped(text: &str) -> String {
    let prose = |part: &str| {
        part.replace('<', "&lt;")
            .replace('*', "\\*")
            .replace('[', "\\[")
    };
    let parts = text.split('`').enumerate();
    Vec::from_iter(parts.map(|(at, part)| {
        if at % 2 == 0 {
            prose(part)
        } else {
            part.to_owned()
        }
    }))
    .join("`")
}

fn cell(text: &str) -> String {
    escaped(text).replace('\n', " ").replace('|', "\\|")
}

fn flag(arg: &Arg) -> String {
    let mut text = arg
        .get_long_help()
        .or_else(|| arg.get_help())
        .map(ToString::to_string)
        .unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = Vec::from_iter(
            arg.get_possible_values()
                .iter()
                .map(|it| format!("`{}`", it.get_name())),
        );
        if !values.is_empty() {
            let _ = write!(text, " [values: {}]", values.join(", "));
        }
        if let Some(default) = arg.get_default_values().first() {
            let _ = write!(text, " [default: {}]", default.display());
        }
    }
    format!(
        "| `{}` | {} |\n",
        help::spelling(arg).replace('|', "\\|"),
        cell(&text)
    )
}

fn section(text: &mut String, command: &Command, name: &str) {
    let about = command.get_long_about().or_else(|| command.get_about());
    let _ = write!(
        text,
        "\n### `{name}`\n\n{}\n",
        escaped(&about.map(ToString::to_string).unwrap_or_default())
    );
    let is_own = |line: &str| {
        command
            .get_subcommands()
            .all(|it| !line.contains(&format!("{name} {}", it.get_name())))
    };
    let examples = help::examples(name)
        .into_iter()
        .filter(|(_, line)| is_own(line));
    let examples: String = examples
        .map(|(purpose, line)| format!("# {purpose}\n{line}\n"))
        .collect();
    if !examples.is_empty() {
        let _ = write!(text, "\n```sh\n{examples}```\n");
    }
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && arg.get_help_heading() != Some("Connection");
    let flags: String = command
        .get_arguments()
        .filter(is_listed)
        .map(flag)
        .collect();
    if name == "up" {
        text.push_str("\nEach [configuration key](configuration.md) is also a flag: `no_mdns` is `--no-mdns`.\n");
    } else if !flags.is_empty() {
        let _ = write!(text, "\n| argument | meaning |\n| --- | --- |\n{flags}");
    }
    for child in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        section(text, child, &format!("{name} {}", child.get_name()));
    }
}

#[test]
fn the_generated_commands_are_up_to_date() {
    let root = Cli::command();
    let mut text =
        "[Conventions](conventions.md) explains names, units, files and exit codes.\n".to_owned();
    for (title, names) in help::GROUPS {
        let _ = write!(text, "\n## {title}\n");
        for command in names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name))
        {
            section(&mut text, command, command.get_name());
        }
    }
    let flags = root
        .find_subcommand("ps")
        .into_iter()
        .flat_map(Command::get_arguments);
    let flags: String = flags
        .filter(|arg| arg.get_help_heading() == Some("Connection"))
        .map(flag)
        .collect();
    let _ = write!(
        text,
        "\n## Choosing a daemon\n\n| argument | meaning |\n| --- | --- |\n{flags}"
    );
    generated_page("commands", "Commands", &text);
}

#[test]
fn the_generated_configuration_keys_are_up_to_date() {
    let mut text = "These are the keys of the [configuration file](../operate/nodes.md#configuration), each with its default or \
        the form of its value.\n\n| key | value | meaning |\n| --- | --- | --- |\n".to_owned();
    for key in config_file::keys() {
        let _ = writeln!(
            text,
            "| `{}` | `{}` | {} |",
            key.name,
            key.value.replace('|', "\\|"),
            cell(&key.description)
        );
    }
    generated_page("configuration", "Configuration keys", &text);
}

#[test]
fn the_generated_events_are_up_to_date() {
    let mut text = "`starling events` prints these kinds, and `--json` has them in `kind`. A client reads a kind of \
        a later version as `other`.\n\n| kind | meaning |\n| --- | --- |\n".to_owned();
    let mut kinds = EventKind::ALL.to_vec();
    kinds.order_by_key(|kind| kind.name());
    for kind in kinds {
        let _ = writeln!(
            text,
            "| `{kind}` | {} |",
            cell(kind.description().concat().trim())
        );
    }
    generated_page("events", "Events", &text);
}
