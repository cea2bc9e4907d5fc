//! Checks the structure of the workspace: the direction of dependencies, sizes, and the purity of the deterministic packages.

mod vocabulary;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each package's directory, and the packages that it may use, without the prefix `starling-`. They are all above it.
#[rustfmt::skip]
const ARROWS: [(&str, &str); 35] = [
    ("testnet/testing", ""),
    ("gossip/units", ""),
    ("placement", ""),
    ("gossip/types", "placement"),
    ("gossip/spec", "placement types units"),
    ("gossip/wire", "placement spec types"),
    ("gossip/core", "placement types"),
    ("gossip/net", "types"),
    ("node/engine", "gossip placement wire"),
    ("node/store", ""),
    ("node/probe", "placement"),
    ("node/content", "spec types"),
    ("node/runner", "placement wire"),
    ("node/exec", "runner wire"),
    ("node/api", "units"),
    ("node/request", "api placement spec types"),
    ("node/jobfile", "api content request spec units"),
    ("node/deploy", "api content jobfile placement request spec types"),
    ("node/fleet", "api runner"),
    ("node/cli", "api content deploy fleet jobfile placement probe request spec types units"),
    ("node/http", "api content deploy request spec types"),
    ("node/fixtures", "api content http spec types"),
    ("node/core", "api content engine exec gossip net placement request store units wire"),
    ("node/trust", "api core engine gossip net spec store types wire"),
    ("node/secrets", "api core engine exec net placement spec trust types"),
    ("node/services", "api core engine exec gossip net placement wire"),
    ("node/ingress", "api core engine gossip net secrets services wire"),
    ("node/notify", "api core"),
    ("node/server", "api content core engine exec gossip http ingress net notify placement probe request secrets services spec store trust wire"),
    ("node/daemon", "api cli content core engine exec fleet gossip http ingress jobfile net placement probe secrets server services spec store trust wire"),
    ("testnet/fuzz", "gossip jobfile request types wire"),
    ("testnet/sim", "engine gossip placement wire"),
    ("testnet/model", "placement sim"),
    ("testnet/whatif", "api engine gossip placement request sim wire"),
    ("testnet", "api engine fleet model placement probe sim units whatif wire"),
];

/// Packages without a clock, I/O, threads or unseeded randomness.
const PURE: [&str; 7] = [
    "placement",
    "gossip/units",
    "gossip/types",
    "gossip/spec",
    "gossip/wire",
    "gossip/core",
    "node/engine",
];

/// Identifiers that the pure packages must not use.
const OUTSIDE: [&str; 12] = [
    "Instant::now",
    "SystemTime",
    "rand::rng()",
    "thread_rng",
    "SysRng",
    "HashMap",
    "HashSet",
    "std::fs",
    "std::net::",
    "std::thread",
    "std::env",
    "tokio",
];

/// A longer file has more than one subject.
const MAX_LINES: usize = 600;

/// Packages whose functions are short; their files may be long.
const SHORT: [&str; 5] = [
    "node/api",
    "node/content",
    "node/engine",
    "node/probe",
    "node/store",
];
/// About one screen.
const MAX_FUNCTION: usize = 70;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        let Ok(entries) = fs::read_dir(&dir) else {
            continue;
        };
        for entry in entries {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") && !path.ends_with("witness") {
                open.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

fn manifest(dir: &str) -> String {
    fs::read_to_string(root().join(dir).join("Cargo.toml")).unwrap()
}

/// The packages of this workspace that a package always uses outside its tests, without the prefix `starling-`.
fn dependencies(manifest: &str) -> Vec<&str> {
    let lines = manifest
        .lines()
        .skip_while(|line| *line != "[dependencies]");
    let lines = lines.skip(1).take_while(|line| !line.starts_with('['));
    let lines = lines.filter(|line| !line.contains("optional = true"));
    let names = lines.filter_map(|line| line.split(['.', ' ', '=']).next());
    let ours = names.filter(|name| name.starts_with("starling"));
    ours.map(|name| name.trim_start_matches("starling-"))
        .collect()
}

#[test]
fn dependencies_point_one_way() {
    // For each package so far, all that it builds.
    let mut builds: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (dir, allowed) in ARROWS {
        let manifest = manifest(dir);
        let name = manifest
            .split('"')
            .nth(1)
            .unwrap()
            .trim_start_matches("starling-");
        let mut all = BTreeSet::from([name.to_owned()]);
        for used in dependencies(&manifest) {
            let is_allowed = allowed.split(' ').any(|name| name == used);
            assert!(
                is_allowed && builds.contains_key(used),
                "{dir} may not use {used}"
            );
            all.extend(builds[used].iter().cloned());
        }
        builds.insert(name.to_owned(), all);
    }
    let members = manifest(".")
        .split(']')
        .nth(1)
        .unwrap()
        .matches(',')
        .count();
    // The witness uses all stable packages, and none uses it.
    assert_eq!(members - 1, ARROWS.len(), "add the new package to ARROWS");
    for (package, heavy) in [
        ("jobfile", ["engine", "net"]),
        ("cli", ["engine", "net"]),
        ("testnet", ["starling", "core"]),
    ] {
        for other in heavy {
            assert!(!builds[package].contains(other), "{package} builds {other}");
        }
    }
}

#[test]
fn only_the_network_crate_names_libp2p() {
    for (dir, _) in ARROWS {
        assert_eq!(
            manifest(dir).contains("libp2p"),
            dir == "gossip/net",
            "{dir}"
        );
    }
}

/// A package's source files, without their tests.
fn production_sources(dir: &str) -> impl Iterator<Item = String> {
    let src = root().join(dir).join("src");
    let files = sources(&src).into_iter().filter(move |path| {
        let mut parts = path.strip_prefix(&src).unwrap().iter();
        !parts.any(|part| part == "tests" || part == "tests.rs")
    });
    files.map(|path| {
        let mut text = fs::read_to_string(path).unwrap();
        text.truncate(text.find("\nmod tests {").unwrap_or(text.len()));
        text
    })
}

#[test]
fn packages_stay_small() {
    for (dir, _) in ARROWS {
        let limit = match dir {
            "node/engine" | "testnet" => continue,
            "node/daemon" => 4_999,
            _ => 15_000,
        };
        let lines: usize = production_sources(dir)
            .map(|text| text.lines().count())
            .sum();
        assert!(lines <= limit, "{dir} has {lines} lines");
    }
}

/// The structs with named fields in a formatted file: whether each is public, its name and its number of fields.
fn structs(text: &str) -> Vec<(bool, &str, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let found = lines.iter().enumerate().filter_map(|(at, line)| {
        let (visibility, rest) = line.strip_suffix(" {")?.split_once("struct ")?;
        let body = lines[at + 1..].iter().take_while(|line| **line != "}");
        let body = body.filter_map(|line| line.strip_prefix("    "));
        let fields = body.filter(|line| line.starts_with(char::is_lowercase));
        let name = rest.split('<').next()?;
        let is_top_level = visibility.is_empty() || visibility.starts_with("pub");
        is_top_level.then(|| (visibility == "pub ", name, fields.count()))
    });
    found.collect()
}

#[test]
fn the_engine_consists_of_small_structs() {
    let mut central = BTreeSet::from(["Owner", "Host", "Task"]);
    let texts: Vec<String> = production_sources("node/engine").collect();
    for (is_public, name, fields) in texts.iter().flat_map(|text| structs(text)) {
        let limit = match central.remove(name) {
            true => 12,
            false if is_public => continue,
            false => 16,
        };
        assert!(fields <= limit, "{name} has {fields} fields");
    }
    assert!(central.is_empty(), "not found: {central:?}");
}

#[test]
fn fields_are_counted_once_each() {
    let text = "pub(crate) struct A<T> {\n    /// a: b\n    #[x]\n    pub a: Map<\n        u8,\n    >,\n    b: T,\n}\n";
    assert_eq!(structs(text), [(false, "A", 2)]);
}

#[test]
fn the_pure_packages_touch_nothing_outside() {
    for dir in PURE {
        for path in sources(&root().join(dir).join("src")) {
            let text = fs::read_to_string(&path).unwrap();
            for (number, line) in (1..).zip(text.lines()) {
                let code = line.split("//").next().unwrap_or_default();
                for word in OUTSIDE {
                    assert!(!code.contains(word), "{}:{number}: {word}", path.display());
                }
            }
        }
    }
}

#[test]
fn files_keep_to_one_subject_and_leave_nothing_open() {
    // Built from parts, so that this file does not match itself.
    let open = ["todo", "unimplemented"].map(|word| format!("{word}!("));
    for (dir, _) in ARROWS {
        for path in sources(&root().join(dir)) {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().count();
            let path = path.display();
            if SHORT.contains(&dir) {
                for (name, lines) in functions(&text) {
                    assert!(lines <= MAX_FUNCTION, "{path}: {name} has {lines} lines");
                }
            } else {
                assert!(lines <= MAX_LINES, "{path} has {lines} lines");
            }
            for word in &open {
                assert!(!text.contains(word), "{path}: {word}");
            }
        }
    }
}

/// The functions of a formatted file, with their lengths in lines. A function ends at the brace with its own indentation.
fn functions(text: &str) -> Vec<(&str, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let named = lines.iter().enumerate().filter_map(|(at, line)| {
        let code = line.trim_start();
        let before = code.split("fn ").next()?;
        let modifiers = ["pub", "const", "async", "unsafe"];
        let is_modifier = |word: &str| modifiers.iter().any(|name| word.starts_with(name));
        let is_function = code.len() > before.len() && before.split_whitespace().all(is_modifier);
        let name = code.get(before.len() + 3..).filter(|_| is_function)?;
        let indent = &line[..line.len() - code.len()];
        let end = format!("{indent}}}");
        let body = lines[at..].iter().position(|line| line.starts_with(&end));
        let name = name.split(['(', '<']).next()?;
        Some((name, body.filter(|_| !line.ends_with([';', '}']))? + 1))
    });
    named.collect()
}

#[test]
fn functions_are_measured_with_their_signature() {
    let text =
        "fn a() {\n    b\n}\n\n    pub(crate) const fn c(\n    ) {\n        {\n        }\n    }\n";
    assert_eq!(functions(text), [("a", 3), ("c", 5)]);
}
