//! Parsing of the command line.

#![allow(clippy::unwrap_used)]

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::ErrorKind;

use crate::cli::{Cli, Command, habits, help, usage_code};

fn words(line: &str) -> Vec<OsString> {
    line.split_whitespace().map(OsString::from).collect()
}

fn parse(line: &str) -> Result<Command, clap::Error> {
    super::parse(&habits::usual(&Cli::command(), words(line))).map(|cli| cli.command)
}

/// The lines that call each visible command and subcommand.
fn all_commands(command: &clap::Command, line: &str) -> Vec<String> {
    let visible = command.get_subcommands().filter(|it| !it.is_hide_set());
    let below = visible.flat_map(|it| all_commands(it, &format!("{line} {}", it.get_name())));
    [line.to_owned()].into_iter().chain(below).collect()
}

#[test]
fn the_short_help_of_each_command_fits_on_a_screen_and_has_an_example() {
    let root = Cli::command();
    let mut faults = Vec::new();
    for line in all_commands(&root, "starling") {
        let text = help::short(&habits::path(&root, &words(&line)));
        let fits = text.lines().count() < help::LINES
            && text.lines().all(|it| it.chars().count() <= help::COLUMNS);
        if !fits || !(text.contains("Examples:\n  # ") || line == "starling") {
            faults.push(text);
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    for (line, is_short) in [
        ("starling", true),
        ("starling ps a -h", true),
        ("starling ps --help", false),
    ] {
        let text = super::short_help(&parse(line).unwrap_err(), &words(line));
        assert_eq!(text.is_some(), is_short, "{line}");
    }
}

#[test]
fn each_command_is_in_one_group() {
    let mut root = Cli::command();
    root.build();
    let visible = root.get_subcommands().filter(|it| !it.is_hide_set());
    let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
    let mut grouped: Vec<&str> = help::GROUPS.iter().flat_map(|it| it.1.split(' ')).collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);
}

#[test]
fn each_example_is_a_valid_command_line() {
    let errors = help::all_examples().filter_map(|(_, line)| {
        let parts = line.split('\'').enumerate();
        let parts = parts.map(|(at, part)| {
            if at % 2 == 1 {
                vec![part]
            } else {
                part.split_whitespace().collect()
            }
        });
        let mut words: Vec<&str> = parts.flatten().collect();
        words.retain(|word| !word.starts_with(['<', '>']));
        let error = super::parse(&Vec::from_iter(words.into_iter().map(OsString::from))).err()?;
        Some(format!("{line}\n{error}"))
    });
    assert_eq!(String::from_iter(errors), "");
}

#[test]
fn habits_from_other_tools_work() {
    for (habit, usual) in [
        ("node ls", "nodes"),
        ("nodes list --json", "nodes --json"),
        ("node remove a", "nodes rm a"),
        ("node drain a", "drain a"),
        ("project ls", "projects"),
        ("projects set a --weight 2", "project set a --weight 2"),
        ("service ls", "services"),
        ("volumes", "volume ls"),
        ("volumes delete a", "volume rm a"),
        ("secrets --json", "secret ls --json"),
        ("token rm a", "token revoke a"),
        ("jobs", "ps"),
        ("job describe a", "inspect a"),
        ("--context x ps", "ps --context x"),
        (
            "--context=x volumes inspect a",
            "volume inspect a --context x",
        ),
        ("--data-dir d run ls --api", "run --data-dir d -- ls --api"),
        ("exec db ls -l", "exec db -- ls -l"),
        ("exec db -it -- sh", "exec -it db sh"),
        ("run -p a true", "run --project a true"),
    ] {
        let parsed = |line| format!("{:?}", parse(&format!("starling {line}")).unwrap());
        assert_eq!(parsed(habit), parsed(usual));
    }
    // These had a meaning before.
    for line in [
        "starling classes ls",
        "starling service install",
        "starling token",
        "starling run node ls",
    ] {
        assert_eq!(habits::usual(&Cli::command(), words(line)), words(line));
    }
}

#[test]
fn help_is_a_command() {
    for (line, part) in [
        ("starling help", "Exit codes"),
        ("starling help logs", "--previous"),
    ] {
        let error = parse(line).unwrap_err();
        assert_eq!(usage_code(&error, &words(line)), 0);
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[test]
fn hidden_commands_are_not_suggested() {
    for (typed, hidden) in [("edit", "digest"), ("retry", "enter"), ("runer", "runner")] {
        let error = parse(&format!("starling {typed}")).unwrap_err().to_string();
        assert!(!error.contains(hidden), "{error}");
    }
    assert!(
        parse("starling runer")
            .unwrap_err()
            .to_string()
            .contains("'run'")
    );
}

#[test]
fn a_wrong_flag_of_plan_does_not_exit_like_changes() {
    for (line, code) in [
        ("starling plan --no", 1),
        ("starling plan -h", 0),
        ("starling ps --no", 2),
    ] {
        assert_eq!(
            usage_code(&parse(line).unwrap_err(), &words(line)),
            code,
            "{line}"
        );
    }
}

#[test]
fn the_definition_is_sound_and_every_command_has_help() {
    Cli::command().debug_assert();
    let mut command = Cli::command();
    let help = command.render_long_help().to_string();
    assert!(help.contains("Exit codes"), "{help}");
    for name in [
        "up",
        "token",
        "run",
        "apply",
        "ps",
        "inspect",
        "logs",
        "stop",
        "events",
        "nodes",
        "classes",
        "interference",
        "partitions",
        "drain",
        "undrain",
        "why",
        "demo",
        "completions",
    ] {
        assert!(help.contains(&format!("\n  {name} ")), "{name}: {help}");
        let error = parse(&format!("starling {name} --help")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{name}");
    }
    for name in ["runner", "enter", "digest"] {
        assert!(!help.contains(&format!("\n  {name} ")), "{name}");
    }
}

#[test]
fn command_lines_of_the_table() {
    for line in [
        "starling up --data-dir D --name N --listen /ip4/0.0.0.0/tcp/1 --listen /ip6/::/tcp/1 --join T \
         --api 127.0.0.1:7700 --label zone=roof --label a=b --no-mdns --placement load --log-format json \
         --advertise-loopback",
        "starling token",
        "starling run --name N --count 3 --cpu 500m --memory 64MiB --disk 1G --constraint arch=x86_64 \
         --constraint zone!=roof --env A=b --restart on-failure --attempts 3 --grace 5s --dir /tmp \
         --user nobody --wait --json -- sh -c true",
        "starling run sleep 5",
        "starling run --count 2 ls -l --color",
        "starling apply -f job.toml --wait",
        "starling apply -f -",
        "starling ps",
        "starling ps 7k2m --json --data-dir D",
        "starling inspect 7k2m.0 --api 127.0.0.1:1",
        "starling logs -f --tail 10 7k2m",
        "starling logs -p -t -n 5 --since 10m web",
        "starling run -e A=b --on attic sh -e",
        "starling run --on each-node --restart always -- true",
        "starling version",
        "starling stop 7k2m.1",
        "starling events -f",
        "starling nodes --json",
        "starling drain attic --deadline 30s",
        "starling undrain attic",
        "starling why 7k2m.0",
        "starling demo --nodes 5 --exit --dir /tmp --tasks 100",
        "starling completions bash",
        "starling proxy /a/b",
        "starling digest LIST RESULTS",
    ] {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    match parse("starling digest --x -- -y --help").unwrap() {
        Command::Digest(hidden) => assert_eq!(hidden.args, ["--x", "--", "-y", "--help"]),
        other => panic!("{other:?}"),
    }
}

#[test]
fn slips_are_usage_errors_that_name_the_flag() {
    for (line, part) in [
        ("starling", "Usage"),
        ("starling rnu -- true", "run"),
        ("starling run", "CMD"),
        ("starling run --cpus 2 -- true", "--cpu"),
        ("starling run --count 0 -- true", "--count"),
        ("starling run --count -1 -- true", "count"),
        ("starling run --cpu 0 -- true", "1m"),
        ("starling run --cpu -2 -- true", "negative"),
        ("starling run --cpu 5MiB -- true", "500m"),
        ("starling run --memory 64 -- true", "1MiB"),
        ("starling run --memory lots -- true", "64MiB"),
        ("starling run --constraint arch -- true", "KEY=VALUE"),
        ("starling run --restart often -- true", "on-failure"),
        ("starling run --attempts 3 -- true", "--restart"),
        ("starling run --env =x -- true", "KEY"),
        ("starling up -d", "starling apply"),
        ("starling run --replicas 2 true", "--count"),
        ("starling --context", "--context"),
        ("starling up --label zone", "KEY=VALUE"),
        ("starling up --api here", "--api"),
        ("starling demo --nodes 1", "--nodes"),
        ("starling drain attic --deadline soon", "30s"),
        ("starling logs --since soon web", "08:30"),
    ] {
        let error = parse(line).unwrap_err();
        assert_eq!(error.exit_code(), 2, "{line}");
        assert!(error.to_string().contains(part), "{line}: {error}");
    }
}
