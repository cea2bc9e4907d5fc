//! Isolated projects. Their daemons write firewall rules, so each runs in a network namespace of the test. The checks
//! that are public here run for containers too.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use starling_api::{SetSecret, TaskState};
use starling_fleet::network::{TestNetwork, enter};
use starling_testing::{has_programs, static_busybox};

use crate::needs;
use crate::partitions::wires;
use crate::world::{CommandResult, EXE, SOON, World, program, temp_dir, until};

/// The flags of the first node. The projects that are not isolated share a user other than root.
pub(crate) const FLAGS: [&str; 6] = [
    "--task-user",
    "nobody",
    "--host-names",
    "--ingress",
    "--api",
    "0.0.0.0:4300",
];
/// Makes the programs of the test image available to processes.
const PRELUDE: &str = "nc() { busybox nc \"$@\"; }; ";

/// A cluster, and one more machine that is outside it.
pub(crate) struct Site {
    pub(crate) world: World,
    pub(crate) wires: TestNetwork,
    /// The image of all jobs, or `None` for processes.
    pub(crate) image: Option<String>,
}

pub(crate) fn network(nodes: usize) -> Option<TestNetwork> {
    static_busybox().filter(|_| has_programs(&["nft"]))?;
    wires(nodes + 1)
}

impl Site {
    async fn of_processes(nodes: usize) -> Option<Self> {
        let wires = network(nodes)?;
        let world = World::on_with(&wires, nodes, &FLAGS).await;
        Some(Self {
            world,
            wires,
            image: None,
        })
    }

    pub(crate) async fn isolate(&self, projects: &[&str]) {
        for project in projects {
            self.world
                .cli(0, &["project", "set", project, "--isolated"])
                .await
                .ok();
        }
    }

    pub(crate) async fn set_secret(&self, project: &str) {
        let secret = SetSecret {
            project: project.into(),
            name: "key".into(),
            base64: data_encoding::BASE64.encode(format!("of-{project}").as_bytes()),
            ..SetSecret::default()
        };
        self.world.client(0).set_secret(&secret).await.unwrap();
    }

    /// Submits a job that runs a script and then stays, by default on the first node.
    async fn submit(&self, job: &str, script: &str, mut keys: Value) -> String {
        let (project, name) = job.split_once('/').unwrap();
        let command = ["sh", "-c", &format!("{PRELUDE}{script}\nexec sleep 1000")];
        let usual = json!({"project": project, "name": name, "command": command, "grace": "0s",
            "constraints": ["name=node-0"], "image": self.image, "pull": self.image.as_ref().map(|_| "never")});
        for (key, value) in usual.as_object().unwrap() {
            keys.as_object_mut()
                .unwrap()
                .entry(key)
                .or_insert_with(|| value.clone());
        }
        let request = serde_json::from_value(keys).unwrap();
        self.world.client(0).submit(&request).await.unwrap().job
    }

    pub(crate) async fn start(&self, job: &str, script: &str, keys: Value) {
        let id = self.submit(job, script, keys).await;
        self.world
            .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
            .await;
    }

    /// Starts a job that sends its name to each client of a port.
    async fn serve(&self, job: &str, port: u16, mut keys: Value) {
        let (project, name) = job.split_once('/').unwrap();
        match self.image {
            Some(_) => keys["networks"] = json!({project: [name]}),
            None => keys["expose"] = json!([port]),
        }
        self.start(job, &format!("nc -ll -p {port} -e echo {name} &"), keys)
            .await;
    }

    pub(crate) async fn stop(&self, job: &str) {
        self.world.cli(0, &["stop", job]).await.ok();
        self.world.over(0, job).await;
    }

    async fn exec(&self, job: &str, script: &str) -> CommandResult {
        let script = format!("{PRELUDE}{script}");
        self.world
            .cli(0, &["exec", job, "--", "sh", "-c", &script])
            .await
    }

    /// Waits until a script in a job's task has this output.
    pub(crate) async fn prints(&self, job: &str, script: &str, expected: &str) {
        until(
            &format!("`{script}` in {job} prints {expected}"),
            SOON,
            async || {
                let result = self.exec(job, script).await;
                (result.out.trim() == expected)
                    .then_some(())
                    .ok_or_else(|| format!("{result:?}"))
            },
        )
        .await;
    }

    pub(crate) async fn reaches(&self, job: &str, address: &str, reply: &str) {
        self.prints(job, &format!("nc -w 5 {address} </dev/null"), reply)
            .await;
    }

    pub(crate) async fn is_refused(&self, jobs: &[&str], addresses: &[&str]) {
        let attempts = addresses
            .iter()
            .map(|it| format!("{{ nc -w 3 {it} </dev/null && echo reached {it}; }} & "));
        let script = attempts.collect::<String>() + "wait";
        let results =
            futures::future::join_all(jobs.iter().map(|job| self.exec(job, &script))).await;
        for (job, result) in jobs.iter().zip(results) {
            assert_eq!(result.ok(), "", "{job}");
        }
    }

    /// The address at which a job on the first node listens.
    pub(crate) async fn address(&self, job: &str) -> String {
        match self.image {
            Some(_) => self.exec(job, "hostname -i").await.ok().trim().to_owned(),
            None => "127.0.0.1".to_owned(),
        }
    }

    /// Runs a script as root on a machine.
    pub(crate) async fn on(&self, at: usize, script: &str) -> CommandResult {
        let network = format!("--net={}", self.wires.file(at).display());
        program(
            "nsenter",
            &[&network, "sh", "-ec", &format!("{PRELUDE}{script}")],
        )
        .await
    }

    /// Serves `mock` at a port of all addresses of a machine. Returns the number of connections.
    fn mock(&self, at: usize, port: u16) -> Arc<AtomicUsize> {
        let file = self.wires.file(at);
        let bind = move || enter(&file).and_then(|()| TcpListener::bind(("::", port)));
        let listener = std::thread::spawn(bind).join().unwrap().unwrap();
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                counted.fetch_add(1, Ordering::Relaxed);
                let _ = stream.write_all(b"mock\n");
            }
        });
        count
    }

    pub(crate) async fn has_table(&self) -> bool {
        self.on(0, "nft list tables")
            .await
            .ok()
            .contains("starling")
    }

    pub(crate) async fn end(self) {
        self.world.end().await;
    }
}

pub(crate) async fn check_ports(mut site: Site) {
    // The addresses of the machines are not private, so the last one is the internet. It also gets private addresses.
    let (node, internet) = (site.wires.host(0).to_owned(), site.wires.host(2).to_owned());
    let outside = format!(
        "ip addr add 10.9.0.2/24 dev eth0; ip addr add fd09::2/64 dev eth0 nodad; ip route add default via {node}"
    );
    site.on(2, &outside).await.ok();
    site.on(
        0,
        "ip route add 10.9.0.0/24 dev eth0; ip addr add fd09::1/64 dev eth0 nodad",
    )
    .await
    .ok();
    site.mock(0, 7000);
    site.mock(2, 7000);
    site.isolate(&["shop", "bank"]).await;
    site.start("open/client", "", json!({})).await;
    let on_node = format!("{node} 7000");
    let mut foreign = vec![&*on_node, "10.9.0.2 7000"];
    if site.image.is_none() {
        foreign.extend(["127.0.0.1 7000", "::1 7000", "fd09::2 7000"]);
    }
    for address in &foreign {
        site.reaches("open/client", address, "mock").await;
    }
    assert!(!site.has_table().await);

    site.serve("shop/db", 5432, json!({})).await;
    site.serve("shop/far", 5433, json!({"constraints": ["name=node-1"]}))
        .await;
    let (keys, by_name) = match site.image {
        Some(_) => (json!({"networks": {"shop": []}}), ["db 5432", "far 5433"]),
        None => (
            json!({"services": ["db", "far"]}),
            [
                "${STARLING_SERVICE_DB%:*} 4311",
                "${STARLING_SERVICE_FAR%:*} 4311",
            ],
        ),
    };
    site.start("shop/client", "", keys).await;
    site.start("bank/client", "", json!({})).await;
    let direct = format!("{} 5432", site.address("shop/db").await);
    let to_internet = format!("{internet} 7000");
    let own = [
        (&*direct, "db"),
        (by_name[0], "db"),
        (by_name[1], "far"),
        (&to_internet, "mock"),
    ];
    for (address, reply) in own {
        site.reaches("shop/client", address, reply).await;
    }
    let api = format!("nc -w 5 {node} 4300 </dev/null && echo connected");
    site.prints("shop/client", &api, "connected").await;
    site.is_refused(&["shop/client"], &foreign).await;
    let service = match site.image {
        Some(_) => {
            "echo $(nslookup -type=a db | awk '/^Address/ {a = $2} END {print a}') 5432".to_owned()
        }
        None => format!("echo {}", by_name[0]),
    };
    let service = site
        .exec("shop/client", &service)
        .await
        .ok()
        .trim()
        .to_owned();
    site.reaches("shop/client", &service, "db").await;
    site.is_refused(&["bank/client", "open/client"], &[&direct, &service])
        .await;
    let from_outside = format!("nc -w 3 {} </dev/null", direct.replace("127.0.0.1", &node));
    site.on(2, &from_outside).await.fails(1);
    if site.image.is_some() {
        site.serve("shop/web", 80, json!({"ports": ["8080:80"]}))
            .await;
        let published = format!("{node} 8080");
        site.reaches("shop/client", &published, "web").await;
        site.reaches("open/client", &published, "web").await;
    }

    let keys = json!({"publish": ["site.example=8000"], "ready": {"port": 8000, "every": "100ms"}, "restart": "always"});
    site.start(
        "shop/site",
        "cd /tmp; echo page >index.html; busybox httpd -p 8000",
        keys,
    )
    .await;
    until("the ingress serves the page", SOON, async || {
        let get = format!("busybox wget -q -O - --header 'Host: site.example' http://{node}/");
        let result = site.on(2, &get).await;
        (result.out == "page\n")
            .then_some(())
            .ok_or_else(|| format!("{result:?}"))
    })
    .await;

    // A new daemon derives the rules from the running tasks, and restores them after each flush.
    site.world.fleet.kill(0, true);
    site.on(0, "nft flush ruleset").await.ok();
    site.world.boot(0).await;
    for is_last in [false, true] {
        until("the table is restored", SOON, async || {
            site.has_table().await.then_some(()).ok_or_else(String::new)
        })
        .await;
        if !is_last {
            site.on(0, "nft flush ruleset").await.ok();
        }
    }
    site.reaches("shop/client", by_name[0], "db").await;
    site.is_refused(&["shop/client"], &foreign).await;
    let Site { world, wires, .. } = site;
    world.end().await;
    let network = format!("--net={}", wires.file(0).display());
    assert_eq!(
        program("nsenter", &[&network, "nft", "list", "tables"])
            .await
            .ok(),
        ""
    );
}

pub(crate) async fn check_names_and_progress(site: Site) {
    site.isolate(&["shop"]).await;
    site.world
        .cli(
            0,
            &[
                "user",
                "add",
                "ci",
                "--role",
                "deployer",
                "--project",
                "lab",
            ],
        )
        .await
        .ok();
    for (job, port) in [
        ("shop/nas", 5001),
        ("lab/vault.bank", 5002),
        ("lab/db", 5003),
        ("home/db", 5004),
    ] {
        site.serve(job, port, json!({})).await;
    }
    for (name, port, reply) in [
        ("nas.shop", 5001, "nas"),
        ("db.lab", 5003, "db"),
        ("db", 5004, "db"),
    ] {
        until(&format!("{name} responds"), SOON, async || {
            let script = format!("nc -w 3 {} {port} </dev/null", look_up(name));
            let result = site.on(0, &script).await;
            (result.out.trim() == reply)
                .then_some(())
                .ok_or_else(|| format!("{result:?}"))
        })
        .await;
    }
    let address = async |name, port| {
        format!(
            "{} {port}",
            site.on(0, &format!("echo {}", look_up(name)))
                .await
                .ok()
                .trim()
        )
    };
    if site.image.is_none() {
        site.reaches("lab/db", &address("db", 5004).await, "db")
            .await;
    }
    let connect = format!("nc -w 3 {} </dev/null", address("nas.shop", 5001).await);
    assert_eq!(site.exec("lab/db", &connect).await.out, "");
    for name in ["nas", "vault.bank"] {
        assert_eq!(
            site.on(0, &format!("echo {}", look_up(name)))
                .await
                .ok()
                .trim(),
            "",
            "{name}"
        );
    }

    let connections = site.mock(0, 7000);
    let metric = |port| json!({"metric": "done", "port": port, "path": "/m"});
    let foreign = json!({"progress": metric(7000), "ready": {"port": 7000}, "restart": "always"});
    site.submit("shop/foreign", "", foreign).await;
    site.prints("shop/foreign", "echo runs", "runs").await;
    if site.image.is_some() {
        site.start("lab/foreign", "", json!({"progress": metric(7000)}))
            .await;
    }
    if site.image.is_none() {
        // Neither may the daemon lead another project to a port of an isolated one.
        site.start(
            "shop/private",
            "nc -ll -p 7002 -e touch reached &",
            json!({}),
        )
        .await;
        site.prints(
            "shop/private",
            "nc 127.0.0.1 7002 </dev/null; ls; rm reached",
            "reached",
        )
        .await;
        site.start("lab/foreign", "", json!({"progress": metric(7002)}))
            .await;
    }
    // This progress takes two readings, in whose rounds the others are due too.
    let counts = "cd /tmp; busybox httpd -p 7001; n=0; while sleep 0.2; do n=$((n + 1)); echo done $n >m; done";
    site.start("shop/own", counts, json!({"progress": metric(7001)}))
        .await;
    site.world
        .job_when(0, "shop/own", |job| job.tasks[0].progress.is_some())
        .await;
    assert_eq!(connections.load(Ordering::Relaxed), 0);
    if site.image.is_none() {
        assert_eq!(site.exec("shop/private", "ls").await.ok(), "");
    }
    site.end().await;
}

/// A shell expression for the address that a program of the node gets for a service, or for nothing.
fn look_up(name: &str) -> String {
    format!(
        "$(busybox timeout 1 busybox nslookup -type=a {name}.internal 198.19.83.254 | awk '/^Address: / {{print $2}}')"
    )
}

pub(crate) async fn check_limits(site: Site) {
    site.isolate(&["shop", "bank"]).await;
    let set_quota = async |quota| {
        site.world
            .cli(0, &["project", "set", "shop", "--quota", quota])
            .await
            .ok()
    };
    set_quota("memory=64MiB").await;
    let marker = format!("MARKER={}", site.world.root().display());
    let keys = json!({"request": {"memory": "8MiB"}, "env": {"MARKER": site.world.root()}});
    site.start("shop/one", "", keys).await;
    site.start("bank/one", "", json!({})).await;
    let allocate = "dd if=/dev/zero of=/dev/null bs=100M count=1 2>/dev/null; echo $?";
    site.prints("bank/one", allocate, "0").await;
    assert_eq!(site.exec("shop/one", allocate).await.out, "137\n");
    set_quota("memory=256MiB").await;
    site.prints("shop/one", allocate, "0").await;

    // Reaching the process limit would take long, so the test lowers it.
    let mut processes = fs::read_dir("/proc").unwrap().flatten().map(|it| it.path());
    let is_task = |it: &std::path::PathBuf| {
        fs::read_to_string(it.join("environ")).is_ok_and(|it| it.contains(&marker))
    };
    let groups = fs::read_to_string(processes.find(is_task).unwrap().join("cgroup")).unwrap();
    let group = |mark: &str, mount: &str| {
        Some(format!(
            "{mount}{}",
            groups.lines().find_map(|it| it.split_once(mark))?.1
        ))
    };
    let group = group(":pids:", "/sys/fs/cgroup/pids")
        .or_else(|| group("0::", "/sys/fs/cgroup"))
        .unwrap();
    let limit = Path::new(&group).with_file_name("pids.max");
    assert!(
        fs::read_to_string(&limit)
            .unwrap()
            .trim()
            .parse::<u32>()
            .unwrap()
            >= 4_096
    );
    fs::write(&limit, "30").unwrap();
    let fork =
        "n=0; while [ $n -lt 40 ]; do sleep 2 >/dev/null 2>&1 & n=$((n + 1)); done; echo all";
    assert_eq!(site.exec("shop/one", fork).await.out, "");
    site.prints("bank/one", fork, "all").await;
    site.end().await;
}

#[tokio::test]
async fn an_isolated_process_reaches_only_its_project_and_the_internet() {
    if let Some(site) = Site::of_processes(2).await {
        check_ports(site).await;
    }
}

#[tokio::test]
async fn daemons_of_one_machine_keep_each_other_s_rules() {
    let Some(wires) = network(0) else {
        return;
    };
    let root = temp_dir();
    let (exe, file) = (root.path().join("in-the-namespace"), wires.file(0));
    fs::write(
        &exe,
        format!(
            "#!/bin/sh\nexec nsenter --net={} '{EXE}' \"$@\"\n",
            file.display()
        ),
    )
    .unwrap();
    fs::set_permissions(&exe, fs::Permissions::from_mode(0o700)).unwrap();
    let configuration = needs::configuration(root.path());
    let world = World::start(root, &exe, 2, &["--config", &configuration]).await;
    let site = Site {
        world,
        wires,
        image: None,
    };
    site.mock(0, 7000);
    site.isolate(&["shop"]).await;
    site.serve("shop/db", 5432, json!({})).await;
    site.start(
        "shop/client",
        "",
        json!({"services": ["db"], "constraints": ["name=node-1"]}),
    )
    .await;
    for address in ["127.0.0.1 5432", "${STARLING_SERVICE_DB%:*} 4311"] {
        site.reaches("shop/client", address, "db").await;
    }
    let has_tables = async |count| {
        let tables = site.on(0, "nft list tables").await.ok();
        (tables.lines().count() == count)
            .then_some(())
            .ok_or(tables)
    };
    has_tables(2).await.unwrap();
    site.stop("shop/client").await;
    until("one table is left", SOON, async || has_tables(1).await).await;
    site.is_refused(&["shop/db"], &["127.0.0.1 7000"]).await;
    site.end().await;
}

#[tokio::test]
async fn the_daemon_gives_an_isolated_process_no_foreign_name_or_port() {
    if let Some(site) = Site::of_processes(1).await {
        check_names_and_progress(site).await;
    }
}

#[tokio::test]
async fn isolated_processes_share_their_project_s_limits() {
    if let Some(site) = Site::of_processes(1).await {
        check_limits(site).await;
    }
}

#[tokio::test]
async fn processes_cannot_read_the_secrets_volumes_or_variables_across_an_isolation() {
    let Some(site) = Site::of_processes(1).await else {
        return;
    };
    site.isolate(&["shop", "bank"]).await;
    let mut paths = Vec::new();
    for project in ["shop", "bank", "open"] {
        site.set_secret(project).await;
        let step = json!([{"name": "first", "command": ["sh", "-c", "echo step >~/step || true"]}]);
        let keys = json!({"secrets": ["key"], "volumes": [format!("{project}_data")], "init_steps": step,
            "ready": {"command": ["sh", "-c", "test -r $STARLING_SECRETS/key"]}, "restart": "always", "fence": true});
        let volume = format!("$STARLING_VOLUME_{}_DATA", project.to_uppercase());
        // Programs often make their data readable for all.
        let script = format!(
            "cp $STARLING_SECRETS/key {volume}/copy; chmod 644 {volume}/copy; echo $$ >{volume}/pid"
        );
        let job = format!("{project}/db");
        site.start(&job, &script, keys).await;
        let own =
            format!("cat {volume}/copy; echo; wc -l <{volume}/pid; wc -l <$STARLING_TOKEN_FILE");
        site.prints(&job, &own, &format!("of-{project}\n1\n1"))
            .await;
        let list =
            format!("echo $STARLING_SECRETS/key {volume}/copy /proc/$(cat {volume}/pid)/environ");
        let list = site.exec(&job, &list).await.ok().trim().to_owned();
        site.prints(&job, &format!("cat {list} >/dev/null; echo $?"), "0")
            .await;
        paths.push((job, list));
    }
    let volumes = site.world.member(0).dir.join("volumes");
    fs::set_permissions(volumes.join("open_data"), fs::Permissions::from_mode(0o755)).unwrap();
    for (job, _) in &paths {
        for (_, list) in paths.iter().filter(|(other, _)| other != job) {
            assert_eq!(
                site.exec(job, &format!("cat {list}")).await.out,
                "",
                "{job} reads {list}"
            );
        }
    }
    let script = "[ $(id -u) -ge 1879048192 -a \"$(id -G)\" = $(id -u) -a ! -e /proc/1 ] && cat step && \
        grep -h NoNewPrivs /proc/$(cat $STARLING_VOLUME_SHOP_DATA/pid)/status /proc/self/status | cut -f 2";
    site.prints("shop/db", script, "step\n1\n1").await;
    let name = site.world.root().file_name().unwrap().display();
    let temporary = format!("/tmp/{name}.own /dev/shm/{name}.own");
    site.prints(
        "shop/db",
        &format!("touch {temporary}; ls {temporary} | wc -l"),
        "2",
    )
    .await;
    for job in ["bank/db", "open/db"] {
        assert_eq!(site.exec(job, &format!("ls {temporary}")).await.out, "");
    }

    for (job, keys, reason) in [
        (
            "open/user",
            json!({"user": "1879048192"}),
            "reserved for isolated projects",
        ),
        (
            "shop/dir",
            json!({"dir": volumes.join("open_data")}),
            "cannot enter the directory",
        ),
        (
            "open/volume",
            json!({"volumes": ["shop_data"]}),
            "belongs to another project",
        ),
    ] {
        let id = site.submit(job, "", keys).await;
        site.world
            .job_when(0, &id, |job| format!("{job:?}").contains(reason))
            .await;
    }
    site.end().await;
}

#[tokio::test]
async fn an_existing_volume_stays_writable_after_isolation_and_after_a_move() {
    let Some(site) = Site::of_processes(2).await else {
        return;
    };
    let keys = json!({"volumes": ["shop_data"], "constraints": [], "restart": "always"});
    let script = "cd $STARLING_VOLUME_SHOP_DATA; umask 77; mkdir -p a; echo line >>a/log";
    site.start("shop/db", script, keys.clone()).await;
    let count = "wc -l <$STARLING_VOLUME_SHOP_DATA/a/log";
    site.prints("shop/db", count, "1").await;
    let volume = |at: usize| site.world.member(at).dir.join("volumes/shop_data");
    let home = usize::from(volume(1).exists());
    let foreign = site.world.root().join("foreign");
    fs::write(&foreign, "").unwrap();
    symlink(&foreign, volume(home).join("link")).unwrap();

    site.isolate(&["shop"]).await;
    let warns = async |expected| {
        let status = site.world.cli(0, &["status"]).await.out;
        (status.contains("not isolated") == expected)
            .then_some(())
            .ok_or(status)
    };
    until("status names the earlier task", SOON, async || {
        warns(true).await
    })
    .await;
    site.world.cli(0, &["restart", "shop/db"]).await.ok();
    site.prints("shop/db", &format!("{count}; id -u | wc -c"), "2\n11")
        .await;
    until("status has no such task", SOON, async || warns(false).await).await;
    assert_eq!(
        std::os::unix::fs::MetadataExt::uid(&fs::metadata(foreign).unwrap()),
        0
    );

    site.stop("shop/db").await;
    let other = format!("node-{}", 1 - home);
    site.world
        .cli(0, &["volume", "copy", "shop_data", &other, "--move"])
        .await
        .ok();
    site.start("shop/db", script, keys).await;
    site.prints(
        "shop/db",
        &format!("{count}; echo $STARLING_NODE"),
        &format!("3\n{other}"),
    )
    .await;
    site.end().await;
}
