//! Checks the structure of the workspace: the direction of dependencies, boundaries, and the purity of the deterministic packages.

mod links;
mod vocabulary;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each package's directory, and the packages that it may use, without the prefix `starling-`. They are all above it.
/// Every package may use `sorted`.
#[rustfmt::skip]
const ARROWS: &[(&str, &str)] = &[
    ("testnet/testing", ""),
    ("gossip/sorted", ""),
    ("gossip/units", ""),
    ("gossip/lookup", ""),
    ("placement", ""),
    ("gossip/types", "placement"),
    ("gossip/spec", "placement types units"),
    ("gossip/wire", "placement spec types"),
    ("gossip/core", "placement types units"),
    ("gossip/net", "lookup types"),
    ("node/engine", "gossip placement units wire"),
    ("node/replace", ""),
    ("node/spawn", ""),
    ("node/store", ""),
    ("node/probe", "placement replace"),
    ("node/content", "replace spec types"),
    ("node/runner", "placement replace units wire"),
    ("node/daemon/outbound", "lookup spawn"),
    ("node/exec", "content outbound replace runner spawn units wire"),
    ("node/api", "lookup units"),
    ("node/request", "api placement spec types"),
    ("node/jobfile", "api content request spec units"),
    ("node/deploy", "api content jobfile placement request spawn spec types units"),
    ("node/fleet", "api runner"),
    ("node/cli", "api content deploy fleet jobfile placement probe request spawn spec types units"),
    ("node/http", "api content deploy replace request spawn spec types"),
    ("node/fixtures", "api content http spec types"),
    ("node/daemon/views", "api engine gossip net placement request wire"),
    ("node/daemon/local", "api engine exec gossip lookup net outbound replace spawn store units views wire"),
    ("node/daemon/peer", "api content engine net views wire"),
    ("node/daemon/trust", "api engine gossip local net peer placement spawn spec views wire"),
    ("node/daemon/secrets", "api engine exec local peer placement spawn spec trust types units views"),
    ("node/daemon/proxy", "api exec lookup net peer placement spawn units views wire"),
    ("node/daemon/services", "api engine exec gossip local net peer placement proxy replace spawn units wire"),
    ("node/daemon/ingress", "api engine gossip local net outbound peer proxy replace secrets services spawn units views wire"),
    ("node/daemon/notify", "api outbound units"),
    ("node/daemon/transfer", "api content engine exec local net peer secrets spawn spec trust views wire"),
    ("node/daemon/volumes", "api content engine exec local net peer spawn transfer views wire"),
    ("node/daemon/backup", "api engine gossip local peer secrets spawn spec types views wire"),
    ("node/daemon/driver", "api engine exec gossip local net outbound peer placement probe services spawn spec store transfer units views volumes wire"),
    ("node/daemon/backend", "api backup content driver engine exec gossip http ingress local net notify peer placement replace request secrets services spawn spec transfer trust units views volumes wire"),
    ("node/daemon", "api backend cli content driver engine exec fleet gossip http ingress jobfile local net placement probe proxy replace secrets services spawn spec store transfer trust units volumes wire"),
    ("testnet/fuzz", "gossip jobfile request types wire"),
    ("testnet/sim", "engine gossip placement wire"),
    ("testnet/schedules", "api engine exec local net peer sim trust views wire"),
    ("testnet/model", "placement sim"),
    ("testnet/whatif", "api engine gossip placement request sim wire"),
    ("testnet", "api engine fleet model placement probe sim units whatif wire"),
];

/// Packages without a clock, I/O, threads or unseeded randomness.
const PURE: [&str; 8] = [
    "placement",
    "gossip/sorted",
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
            if path.is_dir() && !path.ends_with("target") {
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
    for &(dir, allowed) in ARROWS {
        let manifest = manifest(dir);
        let name = manifest
            .split('"')
            .nth(1)
            .unwrap()
            .trim_start_matches("starling-");
        let mut all = BTreeSet::from([name.to_owned()]);
        for used in dependencies(&manifest) {
            let is_allowed = used == "sorted" || allowed.split(' ').any(|name| name == used);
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
    assert_eq!(members, ARROWS.len(), "add the new package to ARROWS");
    for (package, heavy) in [
        ("jobfile", ["engine", "net"]),
        ("cli", ["engine", "net"]),
        ("testnet", ["starling", "local"]),
    ] {
        for other in heavy {
            assert!(!builds[package].contains(other), "{package} builds {other}");
        }
    }
}

#[test]
fn only_the_network_crate_names_libp2p() {
    for &(dir, _) in ARROWS {
        assert_eq!(
            manifest(dir).contains("libp2p"),
            dir == "gossip/net",
            "{dir}"
        );
    }
}

/// Parts of the engine, and the names that they must not use.
const BOUNDARIES: &[(&str, &str)] = &[
    // Owners and hosts meet only through messages, even on one node.
    ("owner", "crate::host crate::engine"),
    ("host", "crate::owner crate::engine"),
    ("volumes", "crate::owner crate::engine"),
    (
        "volumes. volumes/copies volumes/data volumes/groups volumes/nodes",
        "crate::host",
    ),
    // Updates and targets decide from the jobs and facts that they are given.
    (
        "owner/workloads/updates/rollout owner/targets. owner/targets/service. owner/targets/deadline owner/targets/sizes owner/targets/sleep",
        "Owner",
    ),
    // Nodes are chosen through `placement::select`.
    (
        "owner/scheduler owner/targets owner/zones owner/workloads/rebalance owner/workloads/moves scout volume engine",
        "could_ever( feasible(",
    ),
];

#[test]
fn the_parts_of_the_engine_keep_their_boundaries() {
    let src = root().join("node/engine/src");
    for (parts, names) in BOUNDARIES {
        for part in parts.split(' ') {
            let mut files = sources(&src);
            files.retain(|path| {
                path.strip_prefix(&src)
                    .unwrap()
                    .to_str()
                    .unwrap()
                    .starts_with(part)
            });
            assert!(!files.is_empty(), "the engine has no part {part}");
            for path in files {
                let text = fs::read_to_string(&path).unwrap();
                for name in names.split(' ') {
                    assert!(!text.contains(name), "{} uses {name}", path.display());
                }
            }
        }
    }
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
fn each_protection_of_the_threat_model_names_its_tests() {
    let page = fs::read_to_string(root().join("docs/operate/security.md")).unwrap();
    let section = page.split("\n## ").find(|it| it.starts_with("Protections"));
    let rows = section.unwrap().lines().filter(|it| it.starts_with('|'));
    let files = ARROWS
        .iter()
        .flat_map(|(dir, _)| sources(&root().join(dir)));
    let code: String = files.map(|it| fs::read_to_string(it).unwrap()).collect();
    let functions: BTreeSet<&str> = code
        .lines()
        .filter_map(|line| line.strip_suffix("() {")?.rsplit_once("fn "))
        .map(|(_, name)| name)
        .collect();
    let rows: Vec<&str> = rows.skip(2).collect();
    assert!(!rows.is_empty());
    for row in rows {
        let tests = row
            .split_once("<!-- ")
            .and_then(|it| it.1.split_once(" -->"));
        for name in tests
            .unwrap_or_else(|| panic!("no test: {row}"))
            .0
            .split(' ')
        {
            assert!(functions.contains(name), "no such test: {name}");
        }
    }
}

#[test]
fn files_leave_nothing_open() {
    // Built from parts, so that this file does not match itself.
    let open = ["todo", "unimplemented"].map(|word| format!("{word}!("));
    for &(dir, _) in ARROWS {
        for path in sources(&root().join(dir)) {
            let text = fs::read_to_string(&path).unwrap();
            let path = path.display();
            for word in &open {
                assert!(!text.contains(word), "{path}: {word}");
            }
        }
    }
}
