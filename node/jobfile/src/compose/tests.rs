#![allow(clippy::unwrap_used)]

mod behaviour;
mod files;
mod groups;
mod job_keys;
mod keys;
mod reading;
mod stacks;

use std::collections::BTreeMap;

use starling_api::{
    FileEntry, FileRequest, JobRequest, Quantity, RestartPolicy, UpdateFailure, UpdateOrder,
};
use starling_request::spec_from_request;
use starling_spec::{After, Condition};

use super::*;
use crate::desired_jobs::DesiredJob;

/// Reads a file in `directory`. Returns the jobs and the warnings, or the first error.
fn read(
    text: &str,
    asked: Asked<'_>,
    directory: &Path,
    variable: Environment<'_>,
) -> Result<(DesiredJobs, Warnings), Fault> {
    let scope = Scope::new(directory, BTreeMap::new());
    let mut context = FileContext::new(Some(variable), &Budget::default());
    let (desired, mut problems) = convert(&[("compose.yaml", text)], asked, &scope, &mut context);
    problems.warnings.dedup();
    match problems.errors.into_iter().next() {
        Some(fault) => Err(fault),
        None => Ok((desired, problems.warnings)),
    }
}

/// Reads a file with the variable `TAG` set.
fn desired(text: &str, asked: Asked<'_>) -> Result<(DesiredJobs, Warnings), Fault> {
    let variable = |name: &str| (name == "TAG").then(|| "16".to_owned());
    read(text, asked, Path::new("/nonexistent"), &variable)
}

fn asked(text: &str, asked: Asked<'_>) -> Result<(Vec<DesiredJob>, Warnings), Fault> {
    desired(text, asked).map(|(desired, warnings)| (desired.jobs, warnings))
}

fn composed(text: &str) -> Result<(Vec<DesiredJob>, Warnings), Fault> {
    asked(text, Asked::default())
}

/// Reads a file with one service that has an image and the keys in `extra`. Returns the job and the warnings.
fn service_with(extra: &str) -> (JobRequest, Warnings) {
    let text = format!("services:\n  a:\n    image: x\n    {extra}\n");
    let (mut jobs, mut warnings) =
        composed(&text).unwrap_or_else(|fault| panic!("{extra}: {fault:?}"));
    // Any `deploy` section causes this warning, which has its own tests.
    warnings.retain(|warning| !warning.text.contains("has no restart policy"));
    (jobs.remove(0).job, warnings)
}

#[test]
fn a_whole_file_becomes_jobs() {
    let text = r#"
name: shop
version: "3.8"
x-common: &common
  restart: unless-stopped
  environment:
    TZ: Europe/Berlin
services:
  web:
    <<: *common
    image: nginx:1.27
    command: nginx -g 'daemon off;'
    ports: ["8080:80", {target: 443, published: 8443, protocol: tcp, host_ip: 10.0.0.1}]
    volumes:
      - /srv/www:/usr/share/nginx/html:ro
      - {type: tmpfs, target: /run, tmpfs: {size: 16m, mode: 1777}}
      - {type: volume, source: cache, target: /cache, read_only: true}
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully, required: true}
    read_only: true
    user: "101:101"
    stop_grace_period: 1m30s
    networks: {front: {aliases: [www]}, default: null}
    deploy:
      replicas: 3
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 50}
      placement:
        constraints: [node.labels.zone == roof, node.hostname != attic, "node.platform.arch == arm64"]
      restart_policy: {condition: on-failure, max_attempts: 2}
  db:
    image: postgres:${TAG}-alpine
    container_name: pg
    entrypoint: ["/entry", "postgres"]
    environment: [POSTGRES_PASSWORD=a$$b, UNSET]
    volumes: ["pg:/var/lib/postgresql/data"]
    restart: on-failure:4
    healthcheck:
      test: pg_isready -U $$POSTGRES_USER
      interval: 10s
      timeout: 1m30s
      retries: 5
      start_period: 1m
  migrate:
    image: app
    depends_on: [db]
    networks: [proxy]
volumes:
  pg:
  cache: {name: shared-cache, external: false, driver: local}
networks:
  front: {driver: bridge}
  proxy: {external: true}
"#;
    let (jobs, warnings) = composed(text).unwrap();
    // Dependencies come first.
    let [db, migrate, web] = &jobs[..] else {
        panic!("{jobs:?}")
    };
    let after = |name: &str, condition| After {
        name: name.to_owned(),
        condition,
    };
    assert_eq!(
        web.after,
        [
            after("db", Condition::Healthy),
            after("migrate", Condition::Succeeded)
        ]
    );
    assert_eq!(migrate.after, [after("db", Condition::Started)]);
    let (db, web, migrate) = (&db.job, &web.job, &migrate.job);
    assert_eq!(web.name.as_deref(), Some("web"));
    assert_eq!(web.project.as_deref(), Some("shop"));
    assert_eq!(web.command, ["nginx", "-g", "daemon off;"]);
    assert_eq!((web.count, web.pids), (3, Some(50)));
    assert_eq!(web.ports, ["8080:80", "10.0.0.1:8443:443/tcp"]);
    assert_eq!(
        web.volumes,
        [
            "/srv/www:/usr/share/nginx/html:ro",
            "shared-cache:/cache:ro"
        ]
    );
    assert_eq!(web.tmpfs, ["/run:size=16777216,mode=1777"]);
    // `deploy` overrides `restart`.
    assert_eq!(
        (web.restart, web.attempts),
        (Some(RestartPolicy::OnFailure), Some(3))
    );
    assert_eq!(
        web.constraints,
        ["zone=roof", "name!=attic", "arch=aarch64"]
    );
    assert_eq!(web.env["TZ"], "Europe/Berlin");
    assert_eq!(web.networks["shop_front"], ["web", "www"]);
    assert_eq!(web.networks["shop_default"], ["web"]);
    let spec = spec_from_request(web.clone()).unwrap();
    assert_eq!(
        (spec.cpu_limit, spec.memory_limit),
        (Some(500), Some(64 << 20))
    );
    assert_eq!(spec.grace_ms, 90_000);
    assert_eq!(db.image.as_deref(), Some("postgres:16-alpine"));
    assert_eq!(db.entrypoint.as_ref().unwrap().len(), 2);
    assert_eq!(db.env.len(), 1);
    assert_eq!(db.env["POSTGRES_PASSWORD"], "a$b");
    assert_eq!(db.volumes, ["shop_pg:/var/lib/postgresql/data"]);
    assert_eq!(db.networks["shop_default"], ["db", "pg"]);
    assert_eq!(
        (db.restart, db.attempts),
        (Some(RestartPolicy::OnFailure), Some(5))
    );
    let health = db.health.as_ref().unwrap();
    assert_eq!(health.test, ["CMD-SHELL", "pg_isready -U $POSTGRES_USER"]);
    assert_eq!(health.timeout, Some(Quantity::Text("90000ms".into())));
    assert_eq!(migrate.networks["proxy"], ["migrate"]);
    let lines: Vec<usize> = warnings.iter().map(|warning| warning.line).collect();
    assert_eq!(lines, [9, 34, 32, 9, 40], "{warnings:?}");
}

#[test]
fn container_options_are_parsed() {
    for (extra, check) in [
        (
            "cap_add: [NET_ADMIN]",
            (|job| job.cap_add == ["NET_ADMIN"]) as fn(&JobRequest) -> bool,
        ),
        ("cap_drop: [ALL]", |job| job.cap_drop == ["ALL"]),
        ("security_opt: [\"no-new-privileges:true\"]", |job| {
            job.no_new_privileges == Some(true)
        }),
        ("tmpfs: /run", |job| job.tmpfs == ["/run"]),
        ("tmpfs: [/run, \"/tmp:size=1m\"]", |job| {
            job.tmpfs.len() == 2
        }),
        ("shm_size: 128mb", |job| {
            job.shm_size == Some("128MiB".into())
        }),
        ("hostname: web", |job| {
            job.hostname.as_deref() == Some("web")
        }),
        ("extra_hosts: [\"nas=10.0.0.9\", \"b:10.0.0.8\"]", |job| {
            job.extra_hosts == ["nas:10.0.0.9", "b:10.0.0.8"]
        }),
        ("extra_hosts: {nas: host-gateway}", |job| {
            job.extra_hosts == ["nas:host-gateway"]
        }),
        ("init: true", |job| job.init == Some(true)),
        ("stop_signal: SIGINT", |job| {
            job.stop_signal.as_deref() == Some("SIGINT")
        }),
        ("labels: {a: b, c: }", |job| {
            job.labels["a"] == "b" && job.labels["c"].is_empty()
        }),
        ("labels: [\"traefik.enable=true\"]", |job| {
            job.labels["traefik.enable"] == "true"
        }),
        ("platform: linux/arm64/v8", |job| {
            job.constraints == ["arch=aarch64"]
        }),
        ("healthcheck: {disable: true}", |job| {
            job.health.as_ref().unwrap().test == ["NONE"]
        }),
        ("ports: [\"8000-8001:80-81/udp\"]", |job| {
            job.ports == ["8000:80/udp", "8001:81/udp"]
        }),
        ("deploy: {restart_policy: {condition: any}}", |job| {
            job.restart == Some(RestartPolicy::Always)
        }),
        ("deploy: {restart_policy: {condition: none}}", |job| {
            job.restart.is_none()
        }),
        ("network_mode: bridge", |job| {
            job.networks["default"] == ["a"]
        }),
        ("privileged: false", |job| job.privileged.is_none()),
        ("privileged: true", |job| job.privileged == Some(true)),
        ("devices: [\"/dev/dri:/dev/dri\"]", |job| {
            job.devices == ["/dev/dri:/dev/dri"]
        }),
        ("network_mode: host", |job| {
            job.host_network == Some(true) && job.networks.is_empty()
        }),
        ("pid: host", |job| job.host_pid == Some(true)),
        ("group_add: [video, 44]", |job| {
            job.groups == ["video", "44"]
        }),
        ("sysctls: [net.ipv4.ip_forward=1]", |job| {
            job.sysctls["net.ipv4.ip_forward"] == "1"
        }),
        // The job is not pinned to a node, so the directory is not created.
        ("volumes: [\"/srv/a:/a\"]", |job| {
            job.volumes == ["/srv/a:/a"]
        }),
        (
            "volumes: [\"/srv/a:/a\", \"./b:/b:ro\"]\n    deploy: {placement: {constraints: [node.hostname == nas]}}",
            |job| job.volumes == ["/srv/a:/a:create", "/nonexistent/b:/b:ro,create"],
        ),
        (
            "depends_on: {b: {condition: service_started, required: false}}",
            |job| job.env.is_empty(),
        ),
        (
            "deploy: {update_config: {parallelism: 2, order: stop-first, delay: 10s, monitor: 1s, failure_action: pause}}",
            |job| {
                let update = job.update.clone().unwrap();
                let watch = update.watch.map(|watch| watch.long_millis("watch"));
                (update.at_once, update.order) == (Some(2), Some(UpdateOrder::StopFirst))
                    && watch == Some(Ok(10_000))
                    && update.on_failure == Some(UpdateFailure::Pause)
            },
        ),
    ] {
        let (job, warnings) = service_with(extra);
        assert!(check(&job), "{extra}: {job:?}");
        assert!(warnings.is_empty(), "{extra}: {warnings:?}");
    }
}

#[test]
fn ignored_keys_warn_with_their_line() {
    for (extra, line) in [
        ("logging: {driver: syslog}", 4),
        ("container_name: web", 4),
        ("volumes: [\"/a:/b:roz\"]", 4),
        ("deploy: {resources: {reservations: {pids: 10}}}", 4),
        ("mem_limit: 1g\n    mem_reservation: 2g", 2),
        ("deploy:\n      rollback_config: {order: start-first}", 5),
        ("deploy:\n      restart_policy:\n        delay: 5s", 6),
        (
            "deploy: {placement: {preferences: [{spread: node.labels.zone}, {spread: node.labels.rack}]}}",
            4,
        ),
        ("deploy: {replicas: 2}\n    ports: [\"80:80\"]", 2),
        ("network_mode: host\n    ports: [\"80:80\"]", 2),
        ("ports: [{target: 80, published: 80, mode: ingress}]", 4),
    ] {
        let (_, warnings) = service_with(extra);
        let lines: Vec<usize> = warnings.iter().map(|warning| warning.line).collect();
        assert_eq!(lines, [line], "{extra}: {warnings:?}");
    }
}

#[test]
fn unsupported_keys_fail_with_their_line() {
    for (extra, line, part) in [
        ("networks: [x]", 4, "`x` is not declared"),
        (
            "networks: {default: {mac_address: x}}",
            4,
            "networks.mac_address",
        ),
        ("network_mode: service:vpn", 4, "`vpn`, which is undefined"),
        ("network_mode: container:vpn", 4, "names no container"),
        ("volumes: [\"~other/films:/a\"]", 4, "`~USER`"),
        (
            "volumes: [\"/a:/b:rshared\"]",
            4,
            "`rshared` is not supported",
        ),
        (
            "network_mode: host\n    networks: [default]",
            5,
            "host network",
        ),
        ("cap_add: [NET ADMIN]", 4, "cap_add"),
        ("x-target: {p99: 1s}", 4, "p95=200ms"),
        ("x-count: 2..", 4, "2..8"),
        (
            "ports:\n      - {target: 80, published: 80, x: 1}",
            5,
            "ports.x",
        ),
        ("volumes: [x]", 4, "SOURCE:TARGET"),
        ("volumes: [\"data:/x\"]", 4, "`data` is not declared"),
        (
            "volumes: [{type: npipe, source: a, target: /b}]",
            4,
            "must be bind",
        ),
        ("restart: sometimes", 4, "unless-stopped"),
        (
            "deploy: {placement: {max_replicas_per_node: 2}}",
            4,
            "max_replicas_per_node",
        ),
        (
            "deploy: {placement: {constraints: [\"node.id == x\"]}}",
            4,
            "node.id",
        ),
        (
            "deploy: {resources: {reservations: {generic_resources: [{named_resource_spec: a}]}}}",
            4,
            "generic_resources",
        ),
        ("deploy: {mode: global-job}", 4, "mode: global-job"),
        ("deploy: {mode: global, replicas: 2}", 4, "replicas"),
        ("mem_limit: lots", 4, "512m"),
        ("mem_limit: 1m", 4, "6MiB"),
        ("environment: {A: \"${B:?is needed}\"}", 4, "variable B"),
        ("env_file: no.env", 4, "no.env"),
        (
            "depends_on: {x: {condition: service_healthy}}",
            4,
            "`x`, which is undefined",
        ),
        (
            "depends_on: {a: {condition: service_ready}}",
            4,
            "service_ready",
        ),
        ("depends_on: [a]", 4, "a -> a"),
        ("links: [\"b:db\"]", 4, "`b`, which is undefined"),
        ("healthcheck: {test: [pg_isready]}", 4, "health.test"),
        ("healthcheck: {interval: soon}", 4, "1m30s"),
        ("labels: {starling.node: x}", 4, "labels"),
        ("read_only: maybe", 4, "true or false"),
        ("image: b", 4, "duplicate key"),
        ("command: \"a 'b\"", 4, "quotation"),
        ("cpus: -1", 4, "cpu"),
        ("entrypoint: []", 2, "`entrypoint` is empty"),
        ("security_opt: [\"seccomp:./profile.json\"]", 4, "seccomp"),
        ("ulimits: {nofile: {soft: 2, hard: 1}}", 4, "ulimits"),
        ("platform: windows/amd64", 4, "linux/amd64"),
        ("hostname: a b", 4, "hostname"),
    ] {
        let text = format!("services:\n  a:\n    image: x\n    {extra}\n");
        let fault = composed(&text).unwrap_err();
        assert!(fault.text.contains(part), "{extra}: {fault:?}");
        assert_eq!(fault.line, line, "{extra}: {fault:?}");
    }
    for (text, line, part) in [
        ("services:\n  a:\n    build: {ssh: x}\n", 3, "build.ssh"),
        ("services:\n  a:\n    user: x\n", 2, "neither `image`"),
        ("services: {}\n", 1, "no services"),
        ("include: [x.yaml]\n", 1, "x.yaml"),
        ("services:\n  - a\n", 2, "must be a map"),
        (
            "volumes:\n  a: {driver: nfs}\nservices: {b: {image: x}}\n",
            2,
            "volumes.a.driver",
        ),
        (
            "networks:\n  a:\n    driver: macvlan\nservices: {b: {image: x}}\n",
            3,
            "networks.a.driver",
        ),
        ("a: [\n", 2, ""),
    ] {
        let fault = composed(text).unwrap_err();
        assert!(fault.text.contains(part), "{text}: {fault:?}");
        assert_eq!(fault.line, line, "{text}: {fault:?}");
    }
}

#[test]
fn name_references_warn_unless_services_share_a_node() {
    let text =
        "services:\n  web:\n    image: x\n    environment: {DB_HOST: db}\n  db:\n    image: y\n";
    let (_, warnings) = composed(text).unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert_eq!(warnings[0].line, 2);
    assert!(
        warnings[0].text.contains("`web` refers to `db` (DB_HOST)"),
        "{warnings:?}"
    );
    let on = Asked {
        on: Some("nas"),
        ..Asked::default()
    };
    let (jobs, warnings) = asked(text, on).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    assert!(jobs.iter().all(|job| job.job.constraints == ["name=nas"]));
    // Without a visible reference there is still a general warning.
    let text = text.replace("DB_HOST", "A");
    let (_, warnings) = composed(&text).unwrap();
    assert_eq!((warnings.len(), warnings[0].line), (1, 5), "{warnings:?}");
}

#[test]
fn a_writable_local_file_warns_that_it_pins_its_service() {
    let project = tempfile::tempdir().unwrap();
    std::fs::write(project.path().join("app.yml"), "").unwrap();
    let warnings = |mount: &str| {
        let text = format!("services:\n  a:\n    image: x\n    volumes: ['{mount}']\n");
        let read = read(&text, Asked::default(), project.path(), &|_| None);
        read.unwrap().1
    };
    let pinned = warnings("./app.yml:/etc/app.yml");
    assert!(pinned[0].text.contains("add `:ro`"), "{pinned:?}");
    assert_eq!(warnings("./app.yml:/etc/app.yml:ro"), []);
    assert_eq!(warnings("./data:/data"), []);
}

#[test]
fn project_name_follows_precedence() {
    let text = "name: file\nservices: {a: {image: x}}\n";
    let names = Asked {
        project: None,
        default_project: Some("folder"),
        ..Asked::default()
    };
    let project = |text: &str, names| asked(text, names).unwrap().0.remove(0).job.project;
    assert_eq!(project(text, names).as_deref(), Some("file"));
    let flag = Asked {
        project: Some("flag"),
        ..names
    };
    assert_eq!(project(text, flag).as_deref(), Some("flag"));
    let text = "services: {a: {image: x}}\n";
    assert_eq!(project(text, names).as_deref(), Some("folder"));
    assert_eq!(project(text, Asked::default()), None);
}

#[test]
fn configs_and_secrets_become_job_files() {
    let text = "services:
  a:
    image: x
    configs: [main, {source: inline, target: /etc/inline.conf, mode: 0440}]
    secrets:
      - password
      - {source: token, target: api-token, uid: '33'}
configs:
  main: {file: ./main.conf}
  inline: {content: 'port = 80'}
secrets:
  password: {file: ./password.txt}
  token: {environment: TAG}
";
    let (jobs, warnings) = composed(text).unwrap();
    let files = jobs[0].job.files.iter().map(|file| match file {
        FileRequest::Long(entry) => entry.clone(),
        FileRequest::Short(_) => panic!("{file:?}"),
    });
    let files: Vec<FileEntry> = files.collect();
    let expected = [
        (Some("/nonexistent/./main.conf"), None, "/main", "444"),
        (None, Some("port = 80"), "/etc/inline.conf", "440"),
        (
            Some("/nonexistent/./password.txt"),
            None,
            "/run/secrets/password",
            "444",
        ),
        (None, Some("16"), "/run/secrets/api-token", "444"),
    ];
    assert_eq!(files.len(), expected.len());
    for (file, (path, text, dest, mode)) in files.iter().zip(expected) {
        assert_eq!((file.path.as_deref(), file.text.as_deref()), (path, text));
        assert_eq!(
            (file.dest.as_deref(), file.mode.as_deref()),
            (Some(dest), Some(mode))
        );
    }
    assert_eq!((warnings.len(), warnings[0].line), (1, 7), "{warnings:?}");
    for (from, to, line, part) in [
        ("{file: ./main.conf}", "{external: true}", 9, "external"),
        ("{file: ./main.conf}", "{}", 9, "needs one of"),
        (
            "{file: ./main.conf}",
            "{file: a, content: b}",
            9,
            "needs one of",
        ),
        (
            "{environment: TAG}",
            "{environment: NONE}",
            13,
            "variable NONE",
        ),
        (
            "- password",
            "- passwords",
            6,
            "`passwords` is not declared",
        ),
        ("mode: 0440", "mode: 440", 4, "octal"),
        ("uid: '33'", "x: 1", 7, "secrets.x"),
    ] {
        let fault = composed(&text.replace(from, to)).unwrap_err();
        assert!(fault.text.contains(part), "{to}: {fault:?}");
        assert_eq!(fault.line, line, "{to}: {fault:?}");
    }
}

#[test]
fn inactive_profiles_are_skipped_with_a_warning() {
    let text = "services:\n  a: {image: x}\n  b:\n    image: y\n    profiles: [debug]\n";
    let (jobs, warnings) = composed(text).unwrap();
    assert_eq!((jobs.len(), warnings.len()), (1, 1), "{warnings:?}");
    assert_eq!(warnings[0].line, 3);
    let text = format!("{text}  c:\n    image: z\n    depends_on: [b]\n");
    let fault = composed(&text).unwrap_err();
    assert!(fault.text.contains("`b`, which is undefined"), "{fault:?}");
}

#[test]
fn a_service_can_choose_its_partition_policy() {
    let (job, _) = service_with("x-partition: keep");
    assert_eq!(job.partition, Some(starling_api::PartitionPolicy::Keep));
}

#[test]
fn services_are_published_by_extension_or_traefik_labels() {
    let (job, warnings) = service_with("x-publish: app.example.com=80");
    assert_eq!(job.publish, ["app.example.com=80"]);
    assert!(warnings.is_empty(), "{warnings:?}");
    let (job, _) = service_with("x-publish: [a.b=80, a.b/api=81]");
    assert_eq!(job.publish.len(), 2);
    let (job, _) = service_with("x-proxy-protocol: [80]");
    assert_eq!(job.proxy_protocol, [80]);
    let traefik = "labels: ['traefik.http.routers.a.rule=Host(`a.b`)']\n    ports: ['8080:80']";
    let (job, warnings) = service_with(traefik);
    assert!(
        job.publish == ["a.b"] && warnings.is_empty(),
        "{warnings:?}"
    );
    let (job, _) = service_with(&traefik.replace("ports: ['8080:80']", "expose: [82]"));
    assert_eq!(job.publish, ["a.b=82"]);
    let swarm = "deploy: {labels: ['traefik.http.routers.a.rule=Host(`a.b`)', \
                 'traefik.http.services.a.loadbalancer.server.port=81']}";
    let (job, warnings) = service_with(swarm);
    assert!(
        job.publish == ["a.b=81"] && warnings.is_empty(),
        "{warnings:?}"
    );
    let wrong = "services:\n  a:\n    image: x\n    x-publish: 'a b'\n";
    let fault = composed(wrong).unwrap_err();
    assert!(
        fault.line == 4 && fault.text.contains("HOST=PORT"),
        "{fault:?}"
    );
}

#[test]
fn a_volume_can_be_left_out_of_backups() {
    let text = "name: p\nservices:\n  a:\n    image: x\n    volumes: ['v:/v']\nvolumes:\n  v:\n    x-starling: {backup: false}\n";
    let volumes = |text: &str| {
        parse(&[("f", text)], Asked::default()).map(|it| it.jobs[0].job.volumes.join(" "))
    };
    assert!(volumes(text).unwrap().ends_with(":/v:backup=false"));
    assert!(
        volumes(&text.replace("false", "true"))
            .unwrap()
            .ends_with(":/v")
    );
    assert!(volumes(&text.replace("false", "never")).is_err());
}

#[test]
fn a_floating_address_needs_a_service_with_a_fixed_port() {
    let text = "name: home\nservices:\n  dns:\n    image: x\n    restart: always\n    ports: ['53:53/udp']\n    x-address: 10.0.0.9\n";
    let read = |text: &str| parse(&[("f", text)], Asked::default());
    assert!(read(text).unwrap().jobs[0].job.addresses().eq(["10.0.0.9"]));
    for (from, to, cause) in [
        ("10.0.0.9", "10.0.0.9/24", "without a prefix"),
        ("restart: always", "x-service: false", "only a service"),
        ("'53:53/udp'", "", "no port"),
        ("10.0.0.9", "fd00::9", "IPv6"),
        ("'53:", "'10.0.0.9::", "cannot be dynamic"),
    ] {
        let error = read(&text.replace(from, to)).unwrap_err().to_string();
        assert!(error.starts_with("f:7") && error.contains(cause), "{error}");
    }
}

#[test]
fn x_update_takes_numbers_and_text() {
    let text = "name: shop\nservices:\n  web:\n    image: x\n    restart: always\n    x-update: {canary: 2, promote: 90, pull: '0 4 * * *'}\n";
    let job = parse(&[("compose.yaml", text)], Asked::default())
        .unwrap()
        .jobs
        .remove(0)
        .job;
    let spec = spec_from_request(job).unwrap();
    let options = spec.update_options().unwrap();
    assert_eq!(
        (options.canary, options.promote_ms, options.pull.is_some()),
        (2, Some(90_000), true)
    );
    let wrong = text.replace("canary: 2", "canary: many");
    assert!(parse(&[("compose.yaml", &wrong)], Asked::default()).is_err());
}
