//! Tests for the less common forms found in real Compose files, and for skipped services.

use super::*;

fn one(extra: &str) -> JobRequest {
    service_with(extra).0
}

#[test]
fn null_variables_are_inherited_and_empty_ones_stay_empty() {
    let job = one("environment: {TAG: \"\", A: '', WORD: \"null\", DEBUG: True, NONE: }");
    let env: Vec<String> = job.env.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(env, ["A=", "DEBUG=true", "TAG=", "WORD=null"]);
    assert_eq!(one("environment: {TAG: }").env["TAG"], "16");
    assert_eq!(one("environment: [TAG, NONE]").env.len(), 1);
}

#[test]
fn unset_variables_are_empty_with_a_warning() {
    let (job, warnings) = service_with("environment: {A: \"v$NONE\", B: \"${NONE}\"}");
    assert_eq!((job.env["A"].as_str(), job.env["B"].as_str()), ("v", ""));
    assert_eq!((warnings.len(), warnings[0].line), (1, 4), "{warnings:?}");
    // An empty value is equivalent to an omitted key.
    for key in [
        "platform",
        "user",
        "mem_limit",
        "network_mode",
        "restart",
        "ports",
        "deploy",
    ] {
        assert_eq!(
            one(&format!("{key}: ${{NONE:-}}")),
            one("x-nothing: 1"),
            "{key}"
        );
    }
}

#[test]
fn limits_accept_fractions_and_zero_is_unlimited() {
    let job = one("mem_limit: 1.5g\n    shm_size: 0.5gb\n    cpus: 0.5");
    let spec = spec_from_request(job).unwrap();
    assert_eq!(spec.memory_limit, Some(3 << 29));
    assert_eq!(spec.container.unwrap().runtime.shm_size, Some(1 << 29));
    assert_eq!(
        one(
            "mem_limit: 0\n    cpus: '0.0'\n    pids_limit: -1\n    cpu_shares: 0\n    memswap_limit: 0"
        ),
        one("x-nothing: 1")
    );
}

#[test]
fn boolean_spellings_are_accepted() {
    let job =
        one("privileged: True\n    read_only: yes\n    init: TRUE\n    tty: off\n    restart: No");
    let expected = JobRequest {
        privileged: Some(true),
        read_only: Some(true),
        init: Some(true),
        ..one("restart: \"no\"")
    };
    assert_eq!(job, expected);
}

#[test]
fn runtime_options_are_passed_through() {
    type Check = fn(&starling_api::RuntimeRequest) -> bool;
    let cases: [(&str, Check); 14] = [
        ("tty: true", |e| e.tty == Some(true)),
        ("stdin_open: true", |e| e.stdin_open == Some(true)),
        ("network_mode: none", |e| e.no_network == Some(true)),
        ("dns: 1.1.1.1", |e| e.dns == ["1.1.1.1"]),
        ("dns_search: [lan]", |e| e.dns_search == ["lan"]),
        ("dns_opt: [\"ndots:1\"]", |e| e.dns_options == ["ndots:1"]),
        ("ulimits: {nofile: {soft: 1, hard: 2}, core: 0}", |e| {
            e.ulimits["nofile"] == "1:2" && e.ulimits["core"] == "0"
        }),
        ("cpu_shares: 512", |e| e.cpu_shares == Some(512)),
        ("mem_limit: 64m\n    memswap_limit: 128m", |e| {
            e.memory_swap == Some(128 << 20)
        }),
        ("ipc: host", |e| e.ipc.as_deref() == Some("host")),
        ("runtime: nvidia", |e| {
            e.runtime.as_deref() == Some("nvidia")
        }),
        (
            "security_opt: [\"label:type:x\", seccomp=unconfined]",
            |e| e.security == ["label=type:x", "seccomp=unconfined"],
        ),
        ("gpus: all", |e| e.device_requests[0].count == Some(-1)),
        (
            "deploy: {resources: {reservations: {devices: [{driver: nvidia, count: all, capabilities: [gpu]}]}}}",
            |e| e.device_requests[0].count == Some(-1),
        ),
    ];
    for (extra, check) in cases {
        let (job, warnings) = service_with(extra);
        assert!(job.engine.as_ref().is_some_and(check), "{extra}: {job:?}");
        assert!(warnings.is_empty(), "{extra}: {warnings:?}");
    }
    assert_eq!(one("tty: false\n    stdin_open: false").engine, None);
}

#[test]
fn reservations_and_placement_become_job_keys() {
    let (job, warnings) = service_with(
        "restart: always
    mem_reservation: 64m
    deploy:
      mode: global
      placement: {max_replicas_per_node: 1, preferences: [{spread: node.labels.rack}]}
      resources:
        limits: {cpus: 2, memory: 1g}
        reservations:
          cpus: '0.25'
          devices: [{driver: nvidia, count: 2, capabilities: [gpu]}]
          generic_resources: [{discrete_resource_spec: {kind: FPGA, value: 1}}]",
    );
    assert!(warnings.is_empty() && job.engine.is_none(), "{warnings:?}");
    let spec = spec_from_request(job).unwrap();
    assert_eq!(
        (spec.need.cpu, spec.cpu_limit, spec.need.memory),
        (250, Some(2_000), 64 << 20)
    );
    let sharing = spec.sharing;
    assert_eq!(
        sharing.resources,
        [("fpga".into(), 1_000), ("gpu".into(), 2_000)].into()
    );
    assert_eq!(
        (sharing.each_node, sharing.spread.as_deref()),
        (true, Some("rack"))
    );
    assert_eq!(sharing.apart, ["a"]);
}

#[test]
fn anonymous_volumes_are_per_container() {
    let (job, warnings) = service_with("volumes: [/cache, {type: volume, target: /b}]");
    assert_eq!(job.engine.unwrap().own_volumes, ["/cache", "/b"]);
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn a_bind_mount_can_be_marked_as_shared() {
    let job = one("volumes: [{type: bind, source: /a, target: /b, x-starling: {shared: true}}]");
    assert_eq!(job.volumes, ["/a:/b:shared"]);
}

#[test]
fn defaults_match_compose() {
    let spec = spec_from_request(one("restart: on-failure")).unwrap();
    assert_eq!(
        (spec.grace_ms, spec.attempts),
        (10_000, starling_request::MAX_ATTEMPTS)
    );
    let on = "deploy: {placement: {constraints: [node.hostname == nas]}}";
    for (volume, expected) in [
        ("{type: bind, source: /a, target: /b}", "/a:/b:create"),
        (
            "{type: bind, source: /a, target: /b, bind: {create_host_path: false}}",
            "/a:/b",
        ),
    ] {
        assert_eq!(
            one(&format!("volumes: [{volume}]\n    {on}")).volumes,
            [expected]
        );
    }
}

#[test]
fn mounts_resolve_paths_and_keep_their_options() {
    let home = |name: &str| (name == "HOME").then(|| "/home/me".to_owned());
    let asked = Asked {
        on: Some("nas"),
        ..Asked::default()
    };
    for (volume, expected, is_local) in [
        ("/srv:/a:rw", "/srv:/a:create", false),
        ("data:/a:ro,z", "data:/a:ro", false),
        ("./config:/a", "/home/me/media/config:/a:create", true),
        (".:/a:ro", "/home/me/media:/a:ro,create", true),
        ("../films:/a/", "/home/me/films:/a:create", true),
        ("~/films:/a", "/home/me/films:/a:create", true),
        (
            "{type: bind, source: data, target: /a}",
            "/home/me/media/data:/a:create",
            true,
        ),
        (
            "{type: volume, source: data, target: /a, volume: {subpath: b}}",
            "data:/a:subpath=b",
            false,
        ),
    ] {
        let text = format!(
            "services:\n  a:\n    image: x\n    volumes:\n      - {volume}\nvolumes: {{data: }}"
        );
        let jobs = read(&text, asked, Path::new("/home/me/media"), &home)
            .unwrap()
            .0
            .jobs;
        assert_eq!(jobs[0].job.volumes, [expected]);
        let place = jobs[0].local.as_ref().map(|(place, _)| place.as_str());
        assert_eq!(place, is_local.then_some("compose.yaml:5"), "{volume}");
    }
    assert_eq!(
        one("volumes: [{type: tmpfs, target: /a, read_only: true}]").tmpfs,
        ["/a:ro"]
    );
    assert_eq!(
        one("devices: [{source: /dev/a, target: /dev/b}]").devices,
        ["/dev/a:/dev/b"]
    );
}

#[test]
fn networks_have_options_and_static_addresses() {
    let text = "services:
  a: {image: x, networks: {n: {ipv4_address: 10.2.0.5}}}
  b: {image: x, networks: [n, default]}
networks:
  n:
    enable_ipv6: true
    driver_opts: {com.docker.network.driver.mtu: 1400}
    ipam: {config: [{subnet: 10.2.0.0/24, gateway: 10.2.0.1}]}
";
    let options = |text: &str| {
        let jobs = composed(text).unwrap().0.into_iter();
        let all: Vec<_> = jobs
            .map(|one| one.job.engine.unwrap().network_options)
            .collect();
        assert_eq!((&all[0], all[0].len()), (&all[1], 1));
        all[0]["n"].clone()
    };
    let network = options(text);
    assert_eq!(
        network.driver_options["com.docker.network.driver.mtu"],
        "1400"
    );
    assert_eq!(
        (network.ipv6, &network.addresses["10.2.0.5"][..]),
        (Some(true), "a")
    );
    assert_eq!(network.subnets, ["10.2.0.0/24"]);
    assert!(
        options(&text.replace("ipv4_address: 10.2.0.5", ""))
            .subnets
            .is_empty()
    );
    assert_eq!(
        composed(&text.replace("10.2.0.1", "10.2.0.9"))
            .unwrap_err()
            .line,
        8
    );
}

#[test]
fn routes_have_the_keys_of_a_job() {
    let job = one("x-routes: [{publish: a.lan=80, https_only: true, allow: [10.0.0.0/8]}]");
    assert!(job.routes[0].https_only && job.routes[0].allow == ["10.0.0.0/8"]);
}

#[test]
fn empty_entrypoint_runs_the_command() {
    let job = one("entrypoint: ''\n    command: [sh, -c, x]");
    assert_eq!(job.entrypoint.unwrap(), ["sh"]);
    assert_eq!(job.command, ["-c", "x"]);
    assert_eq!(one("entrypoint: ").entrypoint, None);
}

#[test]
fn external_volumes_and_networks_have_no_project_prefix() {
    let text = "name: shop
services:
  a:
    image: x
    networks: [web, old, db]
    volumes: [\"data:/a\", \"older:/b\", \"own:/c\", \"bound:/d\"]
networks:
  web: {external: true}
  old: {external: {name: proxy}}
  db: {internal: true}
volumes:
  data: {external: true}
  older: {external: {name: shared}}
  own:
  bound: {driver: local, driver_opts: {type: none, o: bind, device: /srv/d}}
";
    let (jobs, _) = composed(text).unwrap();
    let job = &jobs[0].job;
    assert_eq!(
        job.volumes,
        ["data:/a", "shared:/b", "shop_own:/c", "/srv/d:/d"]
    );
    let networks: Vec<&String> = job.networks.keys().collect();
    assert_eq!(networks, ["proxy", "shop_db", "web"]);
    let engine = job.engine.as_ref().unwrap();
    assert_eq!(engine.external_networks, ["web", "proxy"]);
    assert_eq!(engine.internal_networks, ["shop_db"]);
    let nfs = text.replace("type: none, o: bind", "type: nfs, o: addr=nas");
    let share = composed(&nfs).unwrap().0.remove(0).job;
    assert!(
        share.volumes[3].ends_with(":scope=task")
            && share.labels["starling/storage"].contains("addr=nas")
    );
    assert_eq!(
        composed(&nfs.replace("type: nfs", "type: ext4"))
            .unwrap_err()
            .line,
        15
    );
}

#[test]
fn links_add_aliases() {
    let text = "services:
  web: {image: x, links: [\"db:database\", \"db:db\"]}
  db: {image: x}
  c: {image: x, links: [\"db:database\"]}
";
    let (jobs, _) = composed(text).unwrap();
    let db = jobs.iter().find(|job| job.name() == "db").unwrap();
    assert_eq!(db.job.networks["default"], ["db", "database"]);
    let fault =
        composed(&text.replace("c: {image: x, links: [\"db", "c: {image: x, links: [\"web"))
            .unwrap_err();
    assert!(fault.line == 4 && fault.text.contains("both"), "{fault:?}");
}

#[test]
fn images_are_built_from_a_directory() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("web")).unwrap();
    let read = |build: &str| {
        let text = format!("services:\n  Web:\n    {build}\n");
        let asked = Asked {
            project: Some("shop"),
            ..Asked::default()
        };
        let variable = |name: &str| (name == "TAG").then(|| "16".to_owned());
        let (mut desired, warnings) = read(&text, asked, folder.path(), &variable).unwrap();
        let one = desired.jobs.remove(0);
        (one.job.image.unwrap(), one.build, warnings.len())
    };
    let web = folder.path().join("web").display().to_string();
    let (image, build, _) = read("build: web");
    let build = build.unwrap();
    assert_eq!((image.as_str(), &build.context), ("shop-web", &web));
    assert!(build.arguments.is_empty() && !build.only_if_missing);
    let (_, build, _) = read(
        "build: {context: ./web, dockerfile: prod/Dockerfile, target: run, args: {A: 1, TAG: }, no_cache: true, pull: false}",
    );
    let expected = format!(
        "--target run --build-arg A=1 --build-arg TAG=16 --no-cache --file={}/prod/Dockerfile",
        folder.path().join("./web").display()
    );
    assert_eq!(build.unwrap().arguments.join(" "), expected);
    // A named image is built only if it is unavailable and the build context exists.
    let (image, build, warnings) = read("image: x\n    build: web");
    assert!(image == "x" && build.unwrap().only_if_missing && warnings == 0);
    let (_, build, _) = read("image: x\n    build: web\n    pull_policy: build");
    assert!(!build.unwrap().only_if_missing);
    let (image, build, warnings) = read("image: x\n    build: gone");
    assert_eq!((image.as_str(), build, warnings), ("x", None, 1));
}

#[test]
fn project_variable_is_read_and_set() {
    let text = "services: {a: {image: x, environment: [COMPOSE_PROJECT_NAME], volumes: [\"v:/v\"]}}\nvolumes: {v: }\n";
    let read = |text: &str, set: Option<&str>, project: Option<&str>| {
        let variable = |name: &str| set.filter(|_| name == PROJECT).map(str::to_owned);
        let asked = Asked {
            project,
            default_project: Some("folder"),
            ..Asked::default()
        };
        let mut desired = read(text, asked, Path::new(""), &variable).unwrap().0;
        let job = desired.jobs.remove(0).job;
        assert_eq!(job.project.as_ref(), job.env.get(PROJECT));
        job.volumes[0].clone()
    };
    let named = format!("name: file\n{text}");
    assert_eq!(read(text, None, None), "folder_v:/v");
    assert_eq!(read(&named, None, None), "file_v:/v");
    assert_eq!(read(&named, Some("My Stack"), None), "mystack_v:/v");
    assert_eq!(read(&named, Some(""), None), "file_v:/v");
    assert_eq!(read(&named, Some("mystack"), Some("flag")), "flag_v:/v");
}

#[test]
fn profiles_come_from_the_option_or_the_variable() {
    let text = "services:
  a: {image: x}
  b: {image: x, profiles: [extras, debug]}
  c: {image: x, profiles: [debug], depends_on: [b]}
  broken: {image: [], profiles: [never], environment: \"${NONE:?no}\", links: 3}
";
    let names = |profiles: &[&str], set: &str| {
        let profiles: Vec<String> = profiles.iter().map(|name| (*name).to_owned()).collect();
        let variable = |name: &str| (name == PROFILES).then(|| set.to_owned());
        let asked = Asked {
            profiles: &profiles,
            ..Asked::default()
        };
        let desired = read(text, asked, Path::new(""), &variable).unwrap().0;
        desired
            .jobs
            .iter()
            .map(|job| job.name().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(&[], ""), ["a"]);
    assert_eq!(names(&[], "extras"), ["a", "b"]);
    assert_eq!(names(&[], " other, debug"), ["a", "b", "c"]);
    assert_eq!(names(&["extras"], "debug"), ["a", "b"]);
    let alone = "services:\n  a: {image: x, profiles: [debug]}\n";
    assert!(
        composed(alone)
            .unwrap_err()
            .text
            .contains("--profile debug")
    );
}

#[test]
fn zero_replicas_disable_a_service_and_dependencies_on_it() {
    for off in ["deploy: {replicas: 0}", "scale: 0"] {
        let text = format!(
            "services:\n  a: {{image: x, depends_on: [b]}}\n  b:\n    image: x\n    {off}\n"
        );
        let (desired, _) = desired(&text, Asked::default()).unwrap();
        let names = |jobs: &[DesiredJob]| {
            jobs.iter()
                .map(|job| job.name().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (names(&desired.jobs), names(&desired.off)),
            (vec!["a".to_owned()], vec!["b".to_owned()])
        );
        assert!(desired.jobs[0].after.is_empty());
    }
}

#[test]
fn replicas_that_share_a_volume_are_warned_of() {
    let one = "services: {db: {image: x, volumes: [\"data:/v\"]}}\nvolumes: {data: }\n";
    assert!(composed(one).unwrap().1.is_empty());
    let text = one.replace("image: x", "image: x, scale: 2");
    let (_, warnings) = composed(&text).unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0]
            .text
            .contains("data`, so they all run on the node"),
        "{warnings:?}"
    );
    let on = Asked {
        on: Some("nas"),
        ..Asked::default()
    };
    assert!(asked(&text, on).unwrap().1.is_empty());
    let global = one.replace(
        "image: x",
        "image: x, restart: always, deploy: {mode: global}",
    );
    assert!(composed(&global).unwrap().1.is_empty());
}

#[test]
fn a_service_extends_another_one() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    std::fs::create_dir(folder.path().join("base")).unwrap();
    write("base/app.env", "FROM_FILE=1\n");
    write(
        "base/common.yml",
        "services:
  root:
    image: x:${TAG}
    env_file: app.env
    volumes: [\"./data:/data\", \"/srv/logs:/logs\"]
    environment: {A: base, B: $$base}
  app:
    extends: {service: root}
    command: [base]
    ports: [\"80:80\"]
",
    );
    let text = "services:
  web:
    extends: {file: base/common.yml, service: app}
    command: [web]
    ports: [\"81:81\"]
    volumes: [\"/srv/other:/logs:ro\"]
    environment: [A=web]
  plain:
    extends: web
    ports: !override [\"82:82\"]
    environment: {B: !reset null}
";
    let variable = |name: &str| (name == "TAG").then(|| "16".to_owned());
    let read = |text: &str| read(text, Asked::default(), folder.path(), &variable);
    let jobs = read(text).unwrap().0.jobs;
    let [web, plain] = &jobs[..] else {
        panic!("{jobs:?}")
    };
    let data = folder.path().join("base/data");
    let volumes = [
        format!("{}:/data:create", data.display()),
        "/srv/other:/logs:ro".to_owned(),
    ];
    let env = |job: &JobRequest| {
        job.env
            .iter()
            .map(|(k, v)| format!("{k}={v}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(web.job.image.as_deref(), Some("x:16"));
    assert_eq!(
        (&web.job.command[..], &web.job.ports[..]),
        (
            &["web".to_owned()][..],
            &["80:80".to_owned(), "81:81".to_owned()][..]
        )
    );
    assert_eq!(web.job.volumes, volumes);
    assert_eq!(env(&web.job), ["A=web", "B=$base", "FROM_FILE=1"]);
    assert_eq!(plain.job.ports, ["82:82"]);
    assert_eq!(env(&plain.job), ["A=web", "FROM_FILE=1"]);
    for (from, to, part) in [
        ("extends: web", "extends: plain", "cycle"),
        ("extends: web", "extends: none", "`none`"),
        ("base/common.yml", "base/none.yml", "none.yml"),
        ("service: app}", "service: apps}", "`apps`"),
    ] {
        let fault = read(&text.replace(from, to)).unwrap_err();
        assert!(fault.text.contains(part), "{to}: {fault:?}");
        assert!([3, 9].contains(&fault.line), "{to}: {fault:?}");
    }
}
