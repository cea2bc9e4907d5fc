//! Limits, freezing, priorities and isolation on cgroup v2, for processes and for Docker's containers. systemd rewrites
//! the files of its cgroups at a `daemon-reload`, so the checks also run after one.

use crate::guest::{Guest, Lab};

/// The kinds of task. They are also the prefixes of the jobs' names.
const KINDS: [&str; 2] = ["process", "container"];
const KILLED: i32 = 128 + 9;

const BUILD_IMAGE: &str = "set -e
mkdir -p /tmp/image/bin
cp /usr/bin/busybox /tmp/image/bin/
for applet in sh dd nc; do ln -s busybox /tmp/image/bin/$applet; done
tar -C /tmp/image -c . | docker import - busybox:1";
/// The canary would compete for the CPU.
const CONFIGURE: &str = r#"sed -i '1i label = { chaos = "yes" }\nprobe_budget = 0' /etc/starling/config.toml && systemctl reload starling"#;

/// A running task. It is stopped with SIGSTOP, and otherwise keeps a CPU busy.
struct Task {
    job: String,
    pid: String,
}

impl Task {
    /// `keys` are additional lines of the job file.
    fn start(guest: &mut Guest, project: &str, kind: &str, purpose: &str, keys: &str) -> Self {
        let name = format!("{kind}-{purpose}");
        let image = if kind == "container" {
            "image = 'busybox:1'\ninit = true"
        } else {
            ""
        };
        let job = format!(
            "project = '{project}'\nname = '{name}'\ngrace = '0s'\n{image}\n{keys}\n\
             command = ['sh', '-c', 'kill -STOP $$; while :; do :; done', '{name}']"
        );
        let started = guest.run(
            "cat >/tmp/job.toml && starling apply -f /tmp/job.toml",
            &job,
        );
        assert_eq!(started.code, 0, "{started:#?}");
        let pid = guest
            .until(&format!("pgrep --runstates T --full '^sh -c .* {name}$'"))
            .trim()
            .to_owned();
        let job = format!("{project}/{name}");
        guest.until(&format!("starling exec {job} -- sh -c :"));
        Self { job, pid }
    }

    /// A shell expression for the directory of its cgroup. A task without limits gets its own only when it needs one.
    fn cgroup(&self) -> String {
        format!("$(sed 's|^0::|/sys/fs/cgroup|' /proc/{}/cgroup)", self.pid)
    }

    fn read(&self, guest: &mut Guest, files: &str) -> String {
        guest.ok(&format!("cd {} && cat {files}", self.cgroup()))
    }

    /// Runs a command in the task, and returns its exit code.
    fn exec(&self, guest: &mut Guest, command: &str) -> i32 {
        guest
            .run(
                &format!("starling exec {} -- sh -c '{command}; exit $?'", self.job),
                "",
            )
            .code
    }

    fn allocate(&self, guest: &mut Guest, mebibytes: u32) -> i32 {
        self.exec(
            guest,
            &format!("dd if=/dev/zero of=/dev/null bs={mebibytes}M count=1"),
        )
    }
}

fn start_each(guest: &mut Guest, project: &str, purpose: &str, keys: &str) -> [Task; 2] {
    KINDS.map(|kind| Task::start(guest, project, kind, purpose, keys))
}

/// Lets the tasks compete for the guest's only CPU, and returns the share that each gets, from 0 to 1.
fn cpu_shares<const N: usize>(guest: &mut Guest, tasks: [&Task; N]) -> [f64; N] {
    let pids = tasks.map(|task| task.pid.as_str()).join(" ");
    let sample = format!(
        "date +%s%N; for pid in {pids}; do read -r used _ </proc/$pid/schedstat; echo $used; done"
    );
    let samples = guest.ok(&format!(
        "{sample}; kill -CONT {pids}; sleep 4; kill -STOP {pids}; {sample}"
    ));
    let nanoseconds: Vec<f64> = samples.lines().map(|line| line.parse().unwrap()).collect();
    let (before, after) = nanoseconds.split_at(N + 1);
    let shares =
        std::array::from_fn(|task| (after[task + 1] - before[task + 1]) / (after[0] - before[0]));
    eprintln!("CPU shares: {shares:.3?}");
    shares
}

fn before_and_after_a_reload(guest: &mut Guest, check: impl Fn(&mut Guest)) {
    check(guest);
    guest.ok("systemctl daemon-reload");
    check(guest);
}

/// The kernel may kill the whole task, so this is its last check.
fn assert_killed_at(guest: &mut Guest, tasks: &[Task; 2], mebibytes: u32) {
    for task in tasks {
        assert_eq!(task.allocate(guest, mebibytes), KILLED, "{}", task.job);
    }
}

fn check_task_limits(guest: &mut Guest) {
    let tasks = start_each(
        guest,
        "open",
        "limited",
        "cpu = 0.1\nmemory = '64MiB'\npids = 20",
    );
    before_and_after_a_reload(guest, |guest| {
        for task in &tasks {
            assert_eq!(
                task.read(guest, "cpu.max memory.max pids.max"),
                "10000 100000\n67108864\n20\n"
            );
            let [share] = cpu_shares(guest, [task]);
            assert!(share > 0.0 && share < 0.15, "{} got {share}", task.job);
        }
    });
    assert_killed_at(guest, &tasks, 100);
}

/// A node runs one freeze at a time.
fn check_freezing(guest: &mut Guest, task: &Task) {
    let events = format!("{}/cgroup.events", task.cgroup());
    // A freeze skips the processes that are stopped already.
    guest.ok(&format!("kill -CONT {}", task.pid));
    guest.ok(&format!("starling chaos pause {} --for 10m", task.job));
    guest.until(&format!("grep -x 'frozen 1' {events}"));
    before_and_after_a_reload(guest, |guest| {
        let [share] = cpu_shares(guest, [task]);
        assert!(share < 0.001, "{} got {share} while frozen", task.job);
    });
    guest.ok("starling chaos stop");
    guest.until(&format!("grep -x 'frozen 0' {events}"));
    let [share] = cpu_shares(guest, [task]);
    assert!(share > 0.01, "{} got {share} after the freeze", task.job);
}

/// Each kind of best-effort task uses an idle CPU, and yields it to each kind of ordinary task.
fn check_best_effort(guest: &mut Guest, purpose: &str, ordinary: &[Task; 2]) {
    let tasks = start_each(guest, "open", purpose, "priority = 'best-effort'");
    before_and_after_a_reload(guest, |guest| {
        for task in &tasks {
            let [alone] = cpu_shares(guest, [task]);
            assert!(alone > 0.2, "{} got {alone} of an idle CPU", task.job);
            for rival in ordinary {
                let [yielded, taken] = cpu_shares(guest, [task, rival]);
                assert!(
                    yielded < taken / 10.0,
                    "{} got {yielded}, and {} {taken}",
                    task.job,
                    rival.job
                );
            }
        }
    });
    for task in tasks {
        guest.ok(&format!("starling stop {}", task.job));
    }
}

#[test]
#[ignore = "takes minutes in emulated machines"]
fn each_kind_of_batch_task_yields_to_each_kind_of_service() {
    let Some(lab) = Lab::with_docker() else {
        return;
    };
    let guest = &mut boot(&lab);
    for service_kind in KINDS {
        let service = Task::start(guest, "open", service_kind, "service", "restart = 'always'");
        for kind in KINDS {
            let purpose = format!("beside-{service_kind}");
            let batch = Task::start(guest, "open", kind, &purpose, "");
            guest.until(&format!("grep -x 1 {}/cpu.weight", batch.cgroup()));
            before_and_after_a_reload(guest, |guest| {
                let [yielded, taken] = cpu_shares(guest, [&batch, &service]);
                assert!(
                    yielded < taken / 2.0,
                    "{} got {yielded}, and {} {taken}",
                    batch.job,
                    service.job
                );
            });
            guest.ok(&format!("starling stop {}", batch.job));
        }
        guest.ok(&format!("starling stop {}", service.job));
    }
}

fn check_isolation(guest: &mut Guest, ordinary: &[Task; 2]) {
    guest.ok("systemd-run busybox httpd -f -p 8000; starling project set shop --isolated --quota memory=64MiB");
    let tasks = start_each(guest, "shop", "isolated", "request = { memory = '8MiB' }");
    let connect = "busybox nc -w 5 10.0.0.1 8000 </dev/null";
    before_and_after_a_reload(guest, |guest| {
        for (isolated, ordinary) in tasks.iter().zip(ordinary) {
            assert_eq!(ordinary.exec(guest, connect), 0);
            assert_eq!(isolated.exec(guest, connect), 1);
        }
    });
    assert_killed_at(guest, &tasks, 100);
}

/// The tasks have no limits of their own.
fn check_slice_limit(guest: &mut Guest, tasks: &[Task; 2]) {
    for task in tasks {
        assert_eq!(task.allocate(guest, 600), 0);
    }
    guest.ok("systemctl set-property starling.slice MemoryMax=500M");
    // Best-effort tasks that start under this limit have other parent groups.
    check_best_effort(guest, "idle-in-slice", tasks);
    assert_killed_at(guest, tasks, 600);
}

/// Boots a guest with Docker, the test image and the package.
fn boot(lab: &Lab) -> Guest {
    let mut guest = lab.boot("one", 1);
    guest.ready();
    guest.ok("systemctl start docker");
    guest.ok(BUILD_IMAGE);
    guest.ok("dpkg --install /home/ann/starling_*.deb");
    guest.ok(CONFIGURE);
    assert_eq!(
        guest.ok("docker info --format '{{.CgroupVersion}} {{.CgroupDriver}}'"),
        "2 systemd\n"
    );
    guest
}

/// A service that is slow while any task writes to `/srv/beat`, and eight clients. They use only built-in commands,
/// because an emulated machine would be slow by itself if each request started programs.
const SERVICE: &str = r#"set -e
install -d -m 777 /srv/beat
cat >/srv/answer <<'END'
#!/bin/bash
exec 9<> <(:)
while read -r line; do
    [ ${#line} = 1 ] || continue
    echo >/srv/beat/began.$$
    read -t 0.5 -u 9
    [ /srv/beat/file -nt /srv/beat/began.$$ ] && read -t 1 -u 9
    printf 'HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n'
done
END
cat >/srv/ask <<'END'
#!/bin/bash
exec <>/dev/tcp/127.0.0.1/80 >&0
while printf 'GET / HTTP/1.1\r\nHost: web.lan\r\n\r\n' && read -r line && [[ $line = *200* ]]; do
    while read -r line && [ ${#line} -gt 1 ]; do :; done
done
END
chmod +x /srv/answer /srv/ask
sed -i '1i ingress = true\nacme = "off"' /etc/starling/config.toml
systemctl reload starling
starling run --name web --restart always --expose auto --publish web.lan --target p95=1400ms -- \
    sh -c 'exec busybox nc -ll -p $STARLING_PORT -e /srv/answer'
for client in $(seq 8); do
    systemd-run --property=Restart=always --property=RestartSec=3 /srv/ask
done"#;

/// No limit keeps the writer from slowing the service, so the guard takes all of its steps.
fn check_guard(guest: &mut Guest, kind: &str) {
    let name = format!("{kind}-writer");
    let keys = match kind {
        "container" => "image = 'busybox:1'\nvolumes = ['/srv/beat:/srv/beat']",
        _ => "",
    };
    let job = format!(
        "name = '{name}'\nclass = '{name}'\ngrace = '0s'\n{keys}\n\
         command = ['sh', '-c', 'while :; do echo >/srv/beat/file; done 2>/dev/null', '{name}']"
    );
    let apply = "cat >/tmp/job.toml && starling apply --detach -f /tmp/job.toml";
    assert_eq!(guest.run(apply, &job).code, 0);
    let pid = guest.until(&format!("pgrep --full '^sh -c .* {name}$'"));
    let group = format!(
        "$(sed 's|^0::|/sys/fs/cgroup|; s|/starling-freeze-.*||' /proc/{}/cgroup)",
        pid.trim()
    );
    for (file, pattern) in [
        ("cpu.max", "^[0-9]{4} "),
        ("io.max", "wbps=[0-9]"),
        ("memory.high", "^[0-9]"),
    ] {
        guest.until(&format!("grep -E '{pattern}' {group}/{file}"));
    }
    guest.ok(&format!("grep -x 1 {group}/cpu.idle {group}/cpu.weight"));
    guest.until(&format!("starling why web | grep 'slowed by.*{name}'"));
    guest.until(&format!("starling status | grep '{name} is refused'"));
    guest.until(&format!("test ! -e /proc/{}", pid.trim()));
    guest.ok(&format!("starling stop {name}"));
}

#[test]
#[ignore = "takes minutes in emulated machines"]
fn the_guard_takes_each_step_against_processes_and_containers() {
    let Some(lab) = Lab::with_docker() else {
        return;
    };
    let guest = &mut boot(&lab);
    guest.ok(SERVICE);
    for kind in KINDS {
        check_guard(guest, kind);
    }
}

#[test]
#[ignore = "takes minutes in emulated machines"]
fn limits_freezing_priorities_and_isolation_outlast_a_reload_of_systemd() {
    let Some(lab) = Lab::with_docker() else {
        return;
    };
    let guest = &mut boot(&lab);
    let ordinary = start_each(guest, "open", "plain", "");
    check_task_limits(guest);
    for task in &ordinary {
        check_freezing(guest, task);
    }
    check_best_effort(guest, "idle", &ordinary);
    check_isolation(guest, &ordinary);
    check_slice_limit(guest, &ordinary);
}
