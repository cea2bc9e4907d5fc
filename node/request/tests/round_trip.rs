//! Every request field survives the conversion to a specification and back, also through a job file.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use starling_api::{ApiError, JobRequest};
use starling_request::{request_from_spec, scheduling_request, spec_from_request};
use starling_spec::JobSpec;

/// One row per field: its path, the kinds of task that accept it (process, container, VM), values
/// other than the default, and the fields that it requires. `#` is a random number.
const FIELDS: &str = r##"
name | pcv | ["job#"]
project | pcv | ["project#"]
class | pcv | ["class#"]
count | pcv | [#]
count | pcv | ["1..#", "#..100"] | {"restart": "always", "publish": "a.b=80", "target.p95": "1s"}
each_file | pc | [{"hash": "HASH", "size": #}]
each_line | pc | [{"hash": "HASH", "size": #}]
array | pc | ["1-3#", "0-100:2"]
max_parallel | pcv | [#]
max_failures | pcv | [#]
keep_alive | pcv | ["#m", #]
offers | pc | [true]
target.p95 | pcv | ["#ms", #] | {"restart": "always", "publish": "a.b=80"}
target.rate | pcv | [#, 0.#] | {"restart": "always", "progress.metric": "done", "progress.port": 80}
target.finish | pc | ["#h"]
target.by_name | pc | [true] | {"restart": "always", "name": "db", "publish": "a.b=80", "target.p95": "1s"}
target.routes | pcv | [["/a#", "!a.b/c"]] | {"restart": "always", "publish": "a.b=80", "target.p95": "1s"}
target.backlog | pcv | [#] | {"restart": "always", "count": "0..4", "target.service": "q", "target.metric": "m"}
target.service | pcv | ["q#"] | {"restart": "always", "count": "0..4", "target.backlog": 5, "target.metric": "m"}
target.command | pcv | [["llen", "#"]] | {"restart": "always", "count": "0..4", "target.backlog": 5, "target.service": "q"}
target.metric | pcv | ["m#"] | {"restart": "always", "count": "0..4", "target.backlog": 5, "target.service": "q"}
target.port | pcv | [#] | {"restart": "always", "count": "0..4", "target.backlog": 5, "target.service": "q", "target.metric": "m"}
target.path | pcv | ["/m#"] | {"restart": "always", "count": "0..4", "target.backlog": 5, "target.service": "q", "target.metric": "m"}
sleep_after | pc | ["#m"] | {"restart": "always", "name": "web", "publish": "a.b=80"}
command | pc | [["sleep", "#"], ["false"]]
image | c | ["app:#", "other"]
pull | c | ["never", "always"]
entrypoint | c | [["/init", "#"]]
read_only | c | [true]
pids | pc | [#]
volumes | p | [["db#"], ["db:copies=1,every=#m,lost_after=10m"]]
volumes | c | [["/srv:/srv#:ro,create"], ["db:/db:lost=empty"], ["db:/db:copies=2,every=#m"]]
volumes | c | [["db:/db:subpath=a/#"], ["work:/work:ro,scope=task"]]
fs_group | c | [0, #]
services | p | [["shop/db#"]]
expose | p | [[#], ["auto"]]
ports | c | [["0:#"]]
publish | p | ["app#.example.com"] | {"expose": ["auto"]}
proxy_protocol | pcv | [[#]]
ports | cv | [["90#:80"], ["8080:80", "127.0.0.1:#:53/udp"]]
address | p | ["192.168.1.#", ["192.168.1.#", "FD00:0::#"]] | {"restart": "always"}
publish | pcv | [["app#.example.com/api=80"]]
routes | pcv | [[{"publish": "other#.example.com/admin=80"}]]
health.test | pc | [["CMD", "check#"], ["CMD-SHELL", "true"]]
health.port | pc | [#, 80]
health.http | pcv | ["/health#"] | {"health.port": 80}
health.interval | pcv | ["#s"] | {"health.port": 80}
health.interval | c | ["#m"]
health.every | pcv | ["#s"] | {"health.port": 80}
health.timeout | pcv | ["#s"] | {"health.port": 80}
health.retries | pcv | [#] | {"health.port": 80}
health.start_period | pcv | ["#s"] | {"health.port": 80}
health.start_interval | pcv | ["#s"] | {"health.port": 80}
labels | c | [{"tier": "#"}]
cap_add | c | [["NET_ADMIN"]]
cap_drop | c | [["ALL"]]
no_new_privileges | c | [true]
tmpfs | c | [["/run:size=#m"]]
shm_size | c | ["#MiB"]
hostname | c | ["host#"]
extra_hosts | c | [["db:10.0.0.#"]]
init | c | [true]
stop_signal | c | ["SIGINT"]
privileged | c | [true]
devices | c | [["/dev/tty#"]]
host_network | c | [true]
host_pid | c | [true]
groups | c | [["#"]]
sysctls | c | [{"net.core.somaxconn": "#"}]
networks | c | [{"a": ["web#"], "b": []}, {"a": ["web", "web:80=#"], "b": []}]
engine.tty | c | [true]
engine.stdin_open | c | [true]
engine.no_network | c | [true]
engine.external_networks | c | [["a"]] | {"networks": {"a": [], "b": []}}
engine.internal_networks | c | [["b"]] | {"networks": {"a": [], "b": []}}
engine.network_options | c | [{"a": {"driver_options": {"mtu": "#"}, "ipv6": true, "subnets": ["10.0.0.0/24"]}}] | {"networks": {"a": [], "b": []}}
engine.dns | c | [["10.0.0.#"]]
engine.dns_search | c | [["lan#"]]
engine.dns_options | c | [["ndots:#"]]
engine.ulimits | c | [{"nofile": "#:4096"}]
engine.cpu_shares | c | [#]
engine.memory_swap | c | [-1, #000000]
engine.ipc | c | ["host"]
engine.runtime | c | ["runtime#"]
engine.security | c | [["seccomp=unconfined"]]
engine.own_volumes | c | [["/cache#"]]
engine.device_requests | c | [[{"count": #, "capabilities": ["gpu"]}], [{"driver": "x", "ids": ["#"], "capabilities": ["gpu"]}]]
vm.disk | v | ["/a#.img", "/b.img"]
vm.kernel | v | ["/kernel#"]
vm.initrd | v | ["/initrd#"] | {"vm.kernel": "/kernel"}
vm.append | v | ["panic=#"] | {"vm.kernel": "/kernel"}
vm.user_data | v | ["data #"]
vm.vcpus | v | [#]
env | pc | [{"KEY": "#"}]
dir | pc | ["/work#"]
user | pcv | ["user#"]
cpu | pcv | ["#m", #]
cpu | pc | ["0.5..#", "#.."]
memory | pcv | ["#GiB"]
memory | pc | ["auto", "64MiB..#GiB"]
disk | pcv | ["#GiB"]
request.cpu | pcv | ["1m"]
request.memory | pc | ["#MiB"]
resources | pc | [{"gpu": #}, {"gpu": 0.#, "licence": 1}]
priority | pcv | ["best-effort", "system"]
gang | pcv | [true]
spread | pcv | ["rack#"]
near | pcv | [["cache#"]]
apart | pcv | [["shop/web#", "db"]]
max_unavailable | pcv | [0, #] | {"restart": "always"}
constraints | pcv | [["rack=#"], ["rack!=#"], ["rack in (a, #)"]]
restart | pcv | ["on-failure", "always"]
service | pcv | [true]
attempts | pcv | [1#] | {"restart": "on-failure"}
grace | pcv | ["#ms"]
timeout | pcv | ["#s"]
partition | p | ["stop"]
reconcile | pcv | ["original", "replacement"]
replace_after | pcv | ["#m"]
max_slowdown | pcv | [1.#]
progress.metric | pcv | ["done#", "other"] | {"progress.port": 80}
progress.port | pcv | [#, 80] | {"progress.metric": "done"}
progress.path | pcv | ["/metrics#"] | {"progress.metric": "done", "progress.port": 80}
progress.pipe | p | [true]
progress.total | pcv | [#, 0.#]
progress.file | pc | ["in#.tar"]
fence | p | [true]
secrets | pc | [["a#"], ["a@#-0000000a,env=B", "a,file=b,mode=440"]]
files | pcv | [[{"hash": "HASH", "size": #, "dest": "a"}], [{"hash": "HASH", "size": #, "dest": "a", "mode": "700"}]]
collect | pc | [["out#/*"]]
schedule | pcv | ["1 # * * *"]
time_zone | pcv | ["Europe/Berlin"] | {"schedule": "0 3 * * *", "time_zone": "UTC"}
overlap | pcv | ["allow", "replace"] | {"schedule": "0 3 * * *"}
late | pcv | ["#m"] | {"schedule": "0 3 * * *"}
on | pcv | ["each-node"] | {"schedule": "0 3 * * *"}
on | pcv | ["node#"]
on | pcv | ["each-node"] | {"restart": "always", "name": "agent"}
after | pcv | [["db#"], ["db#:healthy"], ["db#:succeeded"]]
after_jobs | pcv | [{"db": "#000000000000"}] | {"after": ["db:succeeded"]}
inputs | pc | [["split#"], ["split#:in"]]
ready.command | pc | [["check", "#"]]
ready.port | pc | [#, 80]
ready.http | pcv | ["/ready#"] | {"ready.port": 80}
ready.every | pcv | ["#ms"] | {"ready.port": 80}
ready.interval | pcv | ["#ms"] | {"ready.port": 80}
ready.timeout | pcv | ["#ms"] | {"ready.port": 80}
init_steps | pc | [[{"name": "a", "command": ["x", "#"], "env": {"A": "b"}, "dir": "/a"}]]
init_steps | c | [[{"name": "a", "image": "b", "cpu": #, "secrets": ["a#"], "volumes": ["only:/a:copies=1,every=#m"], "files": [{"hash": "HASH", "size": #, "dest": "/a"}]}]]
sidecars | pc | [[{"name": "b", "command": ["y"], "ready": {"port": #}}]]
sidecars | c | [[{"name": "b", "image": "b", "request": {"cpu": "#m", "memory": "#MiB"}, "ready": {"port": 80}, "wait": false, "health": {"port": 80}}], [{"name": "b", "request": {"cpu": 0.1}}], [{"name": "b", "request": {"cpu": "1m"}}]]
sidecars | pc | [[{"name": "b", "command": ["#"], "before": "a"}]] | {"init_steps": [{"name": "a", "command": ["x"]}]}
update.order | pcv | ["start-first", "stop-first"]
update.at_once | pcv | [#]
update.watch | pcv | ["#ms"]
update.within | pcv | ["#ms"]
update.on_failure | pcv | ["pause"] | {"update.at_once": 2}
update.canary | pcv | [#] | {"restart": "always"}
update.waves | pcv | [["ring=#"], ["a=b", "c!=d"]] | {"restart": "always", "name": "web", "on": "each-node"}
update.promote | pcv | ["#m"] | {"restart": "always", "update.canary": 1}
update.pull | c | ["0 4 * * *", "CRON_TZ=Europe/Berlin 0 4 * * *"] | {"restart": "always", "name": "web", "project": "shop"}
"##;

struct Field {
    path: &'static str,
    kinds: &'static str,
    values: Vec<Value>,
    requires: serde_json::Map<String, Value>,
}

fn fields(number: u8) -> Vec<Field> {
    let hash = starling_types::Digest([number; 32]).to_string();
    let fill = |text: &str| {
        text.replace('#', &number.to_string())
            .replace("HASH", &hash)
    };
    let field = |row: &'static str| {
        let cells: Vec<_> = row.split(" | ").collect();
        Field {
            path: cells[0],
            kinds: cells[1],
            values: serde_json::from_str(&fill(cells[2])).unwrap(),
            requires: serde_json::from_str(cells.get(3).unwrap_or(&"{}")).unwrap(),
        }
    };
    FIELDS.trim().lines().map(field).collect()
}

fn minimal(kind: char) -> Value {
    match kind {
        'p' => json!({"command": ["true"]}),
        'c' => json!({"image": "app"}),
        _ => json!({"vm": {"disk": "/disk.img"}, "ports": ["8080:80"]}),
    }
}

fn slot<'a>(request: &'a mut Value, path: &str) -> &'a mut Value {
    path.split('.').fold(request, |table, key| &mut table[key])
}

/// Returns `request` with the fields that `field` requires, and with `value` if there is one.
fn with(request: &Value, field: &Field, value: Option<&Value>) -> Value {
    let mut request = request.clone();
    for (path, required) in &field.requires {
        let slot = slot(&mut request, path);
        if slot.is_null() {
            *slot = required.clone();
        }
    }
    if let Some(value) = value {
        *slot(&mut request, field.path) = value.clone();
    }
    request
}

fn convert(request: &Value) -> Result<JobSpec, ApiError> {
    let request = serde_json::from_value(request.clone());
    spec_from_request(request.map_err(|error| ApiError::invalid("", error.to_string(), ""))?)
}

/// Checks the round trip of each valid value of `field`, and that each value makes a difference.
fn check_field(request: &Value, field: &Field) {
    let before = with(request, field, None);
    // `starling plan` compares this form of two requests.
    let compared = |spec| serde_json::to_value(request_from_spec(spec)).unwrap();
    let mut requests = vec![before.clone()];
    requests.extend(
        field
            .values
            .iter()
            .map(|value| with(request, field, Some(value))),
    );
    let valid: Vec<_> = requests
        .iter()
        .filter_map(|one| Some((one, convert(one).ok()?)))
        .collect();
    for (index, (one, spec)) in valid.iter().enumerate() {
        assert_eq!(
            spec_from_request(request_from_spec(spec)).as_ref(),
            Ok(spec),
            "{one}"
        );
        let text = starling_jobfile::export::job_file(request_from_spec(spec)).unwrap();
        let mut file = starling_jobfile::job_file::parse("job.toml", &text).unwrap();
        let exported = spec_from_request(file.jobs.remove(0));
        // A file has the addresses in a key of their own, so they follow the constraints.
        let mut expected = spec.clone();
        expected
            .constraints
            .sort_by_key(|constraint| constraint.key == starling_placement::subnet::ADDRESS_KEY);
        assert_eq!(exported, Ok(expected), "{text}");
        for (other, other_spec) in valid[..index].iter().filter(|(other, _)| other != one) {
            assert_ne!(spec, other_spec, "{one} and {other}");
            assert_ne!(compared(spec), compared(other_spec), "{one} and {other}");
        }
    }
}

/// Returns the field names of the table at `prefix`, which serde lists in its unknown-field error.
fn field_names(prefix: &str) -> Vec<String> {
    let mut request = json!({});
    *slot(&mut request, &format!("{prefix}?")) = json!(0);
    let error = serde_json::from_value::<JobRequest>(request)
        .unwrap_err()
        .to_string();
    assert!(error.starts_with("unknown field"), "{error}");
    error
        .split('`')
        .skip(3)
        .step_by(2)
        .map(|name| format!("{prefix}{name}"))
        .collect()
}

#[test]
fn every_field_has_a_row() {
    let fields = fields(2);
    let mut paths = field_names("");
    while let Some(path) = paths.pop() {
        let table = format!("{path}.");
        if fields.iter().any(|field| field.path.starts_with(&table)) {
            paths.extend(field_names(&table));
        } else {
            assert!(
                fields.iter().any(|field| field.path == path),
                "add `{path}` to FIELDS"
            );
        }
    }
}

#[test]
fn every_value_is_valid_and_changes_a_minimal_job() {
    for field in fields(7) {
        for request in field.kinds.chars().map(minimal) {
            for value in &field.values {
                let request = with(&request, &field, Some(value));
                assert_eq!(convert(&request).err(), None, "{request}");
            }
            check_field(&request, &field);
        }
    }
}

/// The fields whose values may appear in a snapshot.
const SCHEDULING: &str = "name project class count max_parallel volumes expose ports cpu memory disk request resources \
    priority gang spread near apart max_unavailable constraints restart service attempts grace partition reconcile \
    replace_after max_slowdown schedule time_zone overlap late on after update";

#[test]
fn a_snapshot_has_the_fields_that_affect_scheduling_and_no_others() {
    for field in fields(7) {
        for request in field.kinds.chars().map(minimal) {
            let reduced = |value| {
                let spec = convert(&with(&request, &field, value)).ok()?;
                let request = scheduling_request(&spec);
                let like = spec_from_request(request.clone()).expect(field.path);
                let effect = |it: &JobSpec| {
                    let ports = it.reserved_ports().into_iter().map(|port| port.host);
                    let volumes = it.binding_volumes().map(str::to_owned);
                    let sets: (BTreeSet<_>, BTreeSet<_>) = (ports.collect(), volumes.collect());
                    (sets, it.need, it.priority(), it.class_name())
                };
                assert_eq!(effect(&like), effect(&spec), "{}", field.path);
                let mut request = serde_json::to_value(request).unwrap();
                let table = request.as_object_mut().unwrap();
                table.retain(|key, _| SCHEDULING.split(' ').all(|it| it != key));
                Some(request)
            };
            let plain = scheduling_request(&convert(&request).unwrap());
            let plain = serde_json::to_value(plain).unwrap();
            for other in field.values.iter().filter_map(|it| reduced(Some(it))) {
                let mut table = other.as_object().unwrap().iter();
                assert!(table.all(|(key, value)| plain[key] == *value), "{other}");
            }
        }
    }
    let secret = json!({"image": "hunter2.lan/app", "command": ["app", "hunter2"], "env": {"hunter2": "hunter2"},
        "volumes": ["db:/hunter2:copies=1,before=dump hunter2", "/hunter2:/etc"]});
    let reduced = scheduling_request(&convert(&secret).unwrap());
    assert!(!format!("{reduced:?}").contains("hunter2"), "{reduced:?}");
}

#[test]
fn cpu_is_automatic_with_a_target_unless_it_is_specified_or_cannot_change() {
    let target = json!({"rate": 1});
    for (kind, mut request, is_auto) in [
        ('p', json!({"cpu": "auto"}), true),
        ('c', json!({"target": target}), true),
        ('c', json!({"target": target, "cpu": 1}), false),
        (
            'c',
            json!({"target": target, "request": {"cpu": 0.1}}),
            false,
        ),
        ('v', json!({"target": target}), false),
    ] {
        let service = json!({"restart": "always", "progress": {"metric": "done", "port": 80}});
        for table in [minimal(kind), service] {
            let keys = table.as_object().unwrap().clone();
            request.as_object_mut().unwrap().extend(keys);
        }
        let spec = convert(&request).unwrap();
        assert_eq!(spec.sizing.cpu.is_some(), is_auto, "{request}");
        assert_eq!(spec_from_request(request_from_spec(&spec)), Ok(spec));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_jobs_round_trip_and_every_field_changes_them(
        kind in prop::sample::select(vec!['p', 'c', 'v']),
        number in 2..24_u8,
        choices in prop::collection::vec(any::<Option<u8>>(), FIELDS.lines().count()),
    ) {
        let mut fields = fields(number);
        fields.retain(|field| field.kinds.contains(kind));
        let mut request = minimal(kind);
        for (field, choice) in fields.iter().zip(choices) {
            let value = choice.map(|choice| &field.values[usize::from(choice) % field.values.len()]);
            let extended = with(&request, field, value);
            // Some fields exclude each other.
            if value.is_some() && convert(&extended).is_ok() {
                request = extended;
            }
        }
        for field in &fields {
            check_field(&request, field);
        }
    }
}
