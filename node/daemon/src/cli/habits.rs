//! Other spellings of commands. They are rewritten before the command line is parsed, and only if it has no meaning as it is.

use std::ffi::OsString;

use clap::Command;

/// The flags that select a daemon. Each has a value.
const CONNECTION: [&str; 3] = ["--context", "--api", "--data-dir"];

/// A kind of object: its singular, its plural, the command that lists it, and the top-level commands that act on it.
type Noun = (&'static str, &'static str, &'static str, &'static str);

const NOUNS: [Noun; 15] = [
    ("address", "addresses", "addresses", ""),
    ("backup", "backups", "backup ls", "restore"),
    ("certificate", "certificates", "certificate ls", ""),
    ("class", "classes", "classes", ""),
    ("context", "contexts", "context ls", ""),
    ("event", "events", "events", ""),
    (
        "job",
        "jobs",
        "ps",
        "run inspect logs status start stop restart scale rollback promote trigger retry wait rm",
    ),
    (
        "node",
        "nodes",
        "nodes",
        "inspect drain undrain leave expel",
    ),
    ("partition", "partitions", "partitions", ""),
    (
        "project",
        "projects",
        "projects",
        "logs status restart history source rollback down",
    ),
    ("secret", "secrets", "secret ls", ""),
    (
        "service",
        "services",
        "services",
        "inspect logs ps restart scale rollback promote",
    ),
    ("token", "tokens", "token ls", ""),
    ("user", "users", "user ls", ""),
    ("volume", "volumes", "volume ls", ""),
];

/// Verbs, and those that they stand for.
const VERBS: [(&str, &[&str]); 6] = [
    ("list", &["ls"]),
    ("remove", &["rm", "revoke"]),
    ("delete", &["rm", "revoke"]),
    ("rm", &["revoke"]),
    ("create", &["add", "set"]),
    ("describe", &["inspect"]),
];

/// The commands that the arguments name, from the program down to the last subcommand.
pub(super) fn path<'a>(root: &'a Command, args: &[OsString]) -> Vec<&'a Command> {
    let mut path = vec![root];
    for word in args.iter().skip(1) {
        match path.last().and_then(|it| it.find_subcommand(word)) {
            Some(command) => path.push(command),
            None => break,
        }
    }
    path
}

/// Returns the arguments in their usual spelling.
pub(super) fn usual(root: &Command, mut args: Vec<OsString>) -> Vec<OsString> {
    let mut flags = Vec::new();
    while let Some(word) = args.get(1).and_then(|it| it.to_str()) {
        let (name, count) = word
            .split_once('=')
            .map_or((word, 2), |(name, _)| (name, 1));
        if !CONNECTION.contains(&name) || args.len() <= count {
            break;
        }
        flags.extend(args.drain(1..=count));
    }
    let word = |at: usize| args.get(at).and_then(|it| it.to_str()).unwrap_or_default();
    if let Some((count, words)) = respell(root, word(1), word(2)) {
        let words: Vec<OsString> = words.split(' ').map(OsString::from).collect();
        args.splice(1..=count, words);
    }
    let end = path(root, &args).len().min(args.len());
    args.splice(end..end, flags);
    args
}

/// The number of words to replace, and the words that replace them.
fn respell(root: &Command, first: &str, second: &str) -> Option<(usize, String)> {
    let meanings = VERBS.iter().filter(|(verb, _)| *verb == second);
    let mut verbs = [second]
        .into_iter()
        .chain(meanings.flat_map(|(_, it)| it.iter().copied()));
    let Some((one, many, list, others)) =
        NOUNS.into_iter().find(|it| [it.0, it.1].contains(&first))
    else {
        return ["ls", "list"]
            .contains(&first)
            .then(|| (1, "ps".to_owned()));
    };
    let own = root.find_subcommand(first);
    // The argument of `classes` is a name.
    if own.is_some_and(|it| {
        it.find_subcommand(second).is_some() || it.get_positionals().next().is_some()
    }) {
        return None;
    }
    let has = |noun: &&str, verb| {
        root.find_subcommand(noun)
            .is_some_and(|it| it.find_subcommand(verb).is_some())
    };
    let found = verbs.find_map(
        |verb| match [one, many].iter().find(|noun| has(noun, verb)) {
            Some(noun) => Some(format!("{noun} {verb}")),
            None if verb == "ls" => Some(list.to_owned()),
            None => others
                .split_whitespace()
                .find(|it| *it == verb)
                .map(str::to_owned),
        },
    );
    let is_bare = second.is_empty() || second.starts_with('-');
    match found {
        Some(words) => Some((2, words)),
        None if own.is_some() => None,
        // With an unknown verb, the real command's error lists the known ones.
        None if is_bare && !["-h", "--help"].contains(&second) => Some((1, list.to_owned())),
        None => list.split(' ').next().map(|it| (1, it.to_owned())),
    }
}

/// Advice for a command line that another tool would accept.
pub(super) fn advice(args: &[OsString]) -> Option<&'static str> {
    let has = |flags: &[&str]| args.iter().any(|it| flags.iter().any(|flag| it == flag));
    Some(match args.get(1)?.to_str()? {
        "up" if has(&["-d", "--detach", "-f", "--file", "--build"]) => {
            "`up` runs the daemon; `starling apply` deploys a Compose file, and `starling service install` runs the daemon in the background"
        }
        "compose" | "stack" | "deploy" => {
            "`starling apply` deploys a Compose file, and `starling down` stops it"
        }
        "get" => "`starling ps`, `starling nodes` and `starling volume ls` list objects",
        "describe" => "`starling inspect` shows a job, a task or a node",
        "delete" | "kill" => "`starling stop` stops a job, and `starling down` a project",
        "cordon" | "uncordon" => {
            "`starling drain` stops placing tasks on a node, and `starling undrain` resumes"
        }
        "rollout" => {
            "see `starling history`, `starling rollback`, `starling restart` and `starling promote`"
        }
        "stats" => "`starling top` shows the usage of tasks",
        "info" => "`starling status` summarises the cluster",
        "pull" => "`starling apply --pull` deploys newer images",
        "run" if has(&["--replicas"]) => "the number of replicas is --count",
        "logs" if has(&["--project"]) => "`starling logs PROJECT` prints the output of a project",
        _ if has(&["-o", "--format", "-q"]) => "for scripts, use --json",
        _ => return None,
    })
}
