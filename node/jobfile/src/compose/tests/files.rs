//! Tests for projects of several files.

use super::*;

/// Writes `files` to a directory, and parses the first `count` of them. `DIR` stands for the directory in errors.
fn project(
    files: &[(&str, &str)],
    count: usize,
    env_files: &[&str],
) -> Result<Vec<DesiredJob>, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    for (name, text) in files {
        std::fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        std::fs::write(path(name), text).unwrap();
    }
    let names: Vec<_> = files
        .iter()
        .map(|(name, _)| path(name).display().to_string())
        .collect();
    let given = names
        .iter()
        .zip(files)
        .map(|(name, (_, text))| (name.as_str(), *text));
    let env_files: Vec<_> = env_files.iter().map(|name| path(name)).collect();
    let asked = Asked {
        env_files: &env_files,
        ..Asked::default()
    };
    let short = |text: &str| text.replace(directory.path().to_str().unwrap(), "DIR");
    let parsed = parse(&given.take(count).collect::<Vec<_>>(), asked);
    let mut jobs = parsed.map_err(|error| short(&error.to_string()))?.jobs;
    for one in &mut jobs {
        let json = short(&serde_json::to_string(&one.job).unwrap());
        one.job = serde_json::from_str(&json).unwrap();
        one.builds()
            .for_each(|(build, image)| *image = short(&build.context));
    }
    Ok(jobs)
}

#[test]
fn merging_two_values_equals_writing_the_result() {
    for (key, base, over, result) in [
        ("user", "a", "b", "b"),
        ("user", "a", "null", "a"),
        ("user", "a", "!reset b", "null"),
        ("command", "[a, b]", "[c]", "[c]"),
        (
            "healthcheck",
            "{test: [CMD, a], retries: 2}",
            "{test: b}",
            "{test: b, retries: 2}",
        ),
        (
            "environment",
            "[A=1, B=2, C=3]",
            "{A: 4, B: !reset null, D: 5}",
            "[A=4, C=3, D=5]",
        ),
        ("environment", "{A: 1}", "!override [B=2]", "[B=2]"),
        ("labels", "{a: 1}", "[b=2]", "[a=1, b=2]"),
        (
            "ports",
            "['80:80', 53:53/udp]",
            "[{target: 80, published: 80}, '81:80']",
            "['80:80', 53:53/udp, '81:80']",
        ),
        ("ports", "['80:80']", "!override ['81:80']", "['81:80']"),
        ("ports", "['80:80']", "!reset []", "[]"),
        (
            "volumes",
            "[/a:/x/, /b:/y]",
            "[{type: bind, source: /c, target: /x}]",
            "[/b:/y, /c:/x]",
        ),
        ("dns", "1.1.1.1", "8.8.8.8", "[1.1.1.1, 8.8.8.8]"),
        ("cap_add", "[CHOWN]", "[KILL, CHOWN]", "[CHOWN, KILL]"),
        ("tmpfs", "/run:size=1m", "[/run:size=2m]", "/run:size=2m"),
        (
            "extra_hosts",
            "[a:1.1.1.1]",
            "{b: 2.2.2.2}",
            "[a:1.1.1.1, b:2.2.2.2]",
        ),
        (
            "secrets",
            "[s]",
            "[{source: t, target: s}]",
            "[{source: t, target: s}]",
        ),
        (
            "build",
            "sub",
            "{target: run}",
            "{context: sub, target: run}",
        ),
        (
            "networks",
            "{default: {aliases: [x]}}",
            "[default, n]",
            "{default: {aliases: [x]}, n: }",
        ),
        (
            "depends_on",
            "{b: {condition: service_healthy}}",
            "[b]",
            "[b]",
        ),
        (
            "deploy",
            "{resources: {limits: {cpus: 1}}}",
            "{resources: {limits: {pids: 9}}}",
            "{resources: {limits: {cpus: 1, pids: 9}}}",
        ),
    ] {
        let file = |value| {
            format!(
                "services:\n  a:\n    image: x\n    {key}: {value}\n  b: {{image: x}}\nnetworks: {{n: }}\n\
                 secrets: {{s: {{content: s}}, t: {{content: t}}}}\n"
            )
        };
        let jobs = |files: &[(&str, &str)]| {
            let all = project(files, files.len(), &[]).unwrap().into_iter();
            all.map(|one| (one.job, one.after)).collect::<Vec<_>>()
        };
        let merged = jobs(&[("a.yml", &file(base)), ("b.yml", &file(over))]);
        assert_eq!(merged, jobs(&[("a.yml", &file(result))]), "{key}: {over}");
    }
}

#[test]
fn later_files_name_the_project_remove_services_and_use_the_first_directory() {
    let base =
        "name: one\nservices: {a: {image: x}, b: {image: x}, c: {image: x, profiles: [off]}}";
    let over = "name: two\nservices:\n  a: {volumes: [./v:/v]}\n  b: !reset null\n  c: {profiles: !reset []}";
    let jobs = project(&[("a.yml", base), ("sub/b.yml", over)], 2, &[]).unwrap();
    assert_eq!(
        jobs.iter().map(DesiredJob::name).collect::<Vec<_>>(),
        ["a", "c"]
    );
    assert_eq!(jobs[0].job.project.as_deref(), Some("two"));
    assert_eq!(jobs[0].job.volumes, ["DIR/v:/v:create"]);
}

#[test]
fn env_files_replace_the_default_one() {
    let files = [
        (
            "a.yml",
            "services: {a: {image: x, command: ['${ONE-no}', '${TWO-no}']}}",
        ),
        (".env", "ONE=default"),
        ("one.env", "TWO=1"),
        ("two.env", "TWO=${TWO}2"),
    ];
    let command = |env_files| project(&files, 1, env_files).unwrap().remove(0).job.command;
    assert_eq!(command(&[]), ["default", "no"]);
    assert_eq!(command(&["one.env", "two.env"]), ["no", "12"]);
    assert!(
        project(&files, 1, &["none.env"])
            .unwrap_err()
            .starts_with("DIR/none.env: ")
    );
}

#[test]
fn included_files_have_their_own_directory_and_variables() {
    let files = [
        (
            "a.yml",
            "include: [db/c.yml, {path: [db/c.yml, more.yml], env_file: db/.env}]\nservices: {db: {user: me}}",
        ),
        (".env", "OUTER=main"),
        ("db/.env", "OUTER=db\nINNER=db"),
        (
            "db/c.yml",
            "name: other\nservices: {db: {build: {}, environment: [OUTER, INNER], volumes: [./v:/v], secrets: [s]}}\nsecrets: {s: {file: s}}",
        ),
        ("more.yml", "services: {db: {volumes: [./w:/w]}}"),
    ];
    let job = project(&files, 1, &[]).unwrap().remove(0).job;
    assert_eq!((job.project, job.user.as_deref()), (None, Some("me")));
    assert_eq!(
        (&job.env["OUTER"][..], &job.env["INNER"][..]),
        ("main", "db")
    );
    assert_eq!(job.volumes, ["DIR/db/v:/v:create", "DIR/db/w:/w:create"]);
    assert_eq!(job.image.as_deref(), Some("DIR/db/."));
    assert!(
        matches!(&job.files[..], [FileRequest::Long(it)] if it.path.as_deref() == Some("DIR/db/s"))
    );
    let cycle = project(
        &[("a.yml", "include: [b.yml]"), ("b.yml", "include: [a.yml]")],
        1,
        &[],
    );
    assert!(cycle.unwrap_err().contains("cycle"));
}

#[test]
fn an_extended_service_is_built_in_its_own_directory() {
    let files = [
        (
            "a.yml",
            "services: {a: {extends: {file: app/b.yml, service: b}, build: {target: run}}}",
        ),
        ("app/b.yml", "services: {b: {build: .}}"),
    ];
    assert_eq!(
        project(&files, 1, &[]).unwrap()[0].job.image.as_deref(),
        Some("DIR/app/.")
    );
}

#[test]
fn one_run_reports_each_problem_once_with_its_file() {
    let base = "include: [c.yml]
services:
  a:
    image: ${NO_IMAGE:?}
    cpuset: 0
    ports:
      - x
      - {target: 80, y: 1}
    healthcheck:
      retries: many
      z: 1
    hostname: a b
    cap_add: [NET ADMIN]
    depends_on: [none]
";
    let files = [
        ("a.yml", base),
        ("b.yml", "services:\n  a:\n    volumes: [v:/v]\nmodels: {}"),
        ("c.yml", "services:\n  c: {user: x}"),
    ];
    let error = project(&files, 2, &[]).unwrap_err();
    let places = error.lines().map(|line| &line[4..line.find(": ").unwrap()]);
    let expected = "a.yml:4 a.yml:5 a.yml:7 a.yml:8 a.yml:10 a.yml:11 a.yml:12 a.yml:13 a.yml:14 b.yml:3 b.yml:4 c.yml:2";
    assert_eq!(places.collect::<Vec<_>>().join(" "), expected, "{error}");
}

#[test]
fn every_missing_value_is_an_error_if_values_are_required() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(path("bare.env"), "UNSET_A\n").unwrap();
    std::fs::write(path("refers.env"), "B=${UNSET_A}\n").unwrap();
    let stored = crate::stored::StoredSecrets::default();
    let missing = |keys: &str| {
        let text = format!("services:\n  db:\n    image: db\n    {keys}\n");
        let asked = Asked {
            project: Some("shop"),
            stored: Some(&stored),
            ..Asked::default()
        };
        match parse(&[(&path("compose.yaml"), &text)], asked) {
            Err(JobFileError::MissingValues(values)) => {
                Vec::from_iter(values.into_iter().map(|value| value.missing))
            }
            other => other.map(|_| Vec::new()).unwrap(),
        }
    };
    let variable = [Missing::Variable("UNSET_A".to_owned())];
    for keys in [
        "environment: {A: '${UNSET_A}', B: $UNSET_A}",
        "environment: {A: '${UNSET_A:?set it}'}",
        "environment: {A: '${UNSET_B:-$UNSET_A}'}",
        "environment: [UNSET_A]",
        "environment: {UNSET_A: }",
        "ports: ['${UNSET_A}']",
        "env_file: bare.env",
        "env_file: [{path: bare.env, format: raw}]",
        "env_file: refers.env",
        "secrets: [a]\nsecrets: {a: {environment: UNSET_A}}",
    ] {
        assert_eq!(missing(keys), variable, "{keys}");
    }
    assert_eq!(
        missing("env_file: db.env"),
        [Missing::File {
            path: path("db.env"),
            secret: "db.env".to_owned()
        }]
    );
    for keys in [
        "environment: {A: '${UNSET_A:-}${UNSET_A-a}${UNSET_A:+a}$$UNSET_A'}",
        "env_file: [{path: db.env, required: false}]",
        "init: true\n  debug: {image: '${UNSET_A}', profiles: [debug]}",
    ] {
        assert_eq!(missing(keys), [], "{keys}");
    }
    std::fs::write(path(".env"), "B=${UNSET_A}\n").unwrap();
    assert_eq!(missing("environment: [B]"), variable);
}

#[test]
fn small_read_only_mounts_of_the_project_directory_are_uploaded() {
    let large = "x".repeat(2 << 20);
    for (mount, is_uploaded) in [
        ("./app.conf:/x:ro", true),
        ("./conf/:/x/:ro", true),
        (
            "{type: bind, source: conf/a, target: /x, read_only: true}",
            true,
        ),
        ("./app.conf:/x", false),
        ("./media:/x:ro", false),
        ("./certs/live:/x:ro", false),
        ("./missing:/x:ro", false),
        ("../outside:/x:ro", false),
    ] {
        let file = format!(
            "services:\n  app: {{image: a, volumes: [{mount}]}}\n  renew: {{image: a, volumes: [./certs:/certs]}}\n"
        );
        let files = [
            ("shop/compose.yaml", &*file),
            ("shop/app.conf", ""),
            ("shop/conf/a", "a"),
            ("shop/media/film", &large),
            ("shop/certs/live/key", "k"),
            ("outside", "o"),
        ];
        let app = project(&files, 1, &[]).unwrap().remove(0);
        let found = (
            app.job.files.len(),
            app.job.volumes.len(),
            app.local.is_some(),
        );
        let expected = if is_uploaded {
            (1, 0, false)
        } else {
            (0, 1, true)
        };
        assert_eq!(found, expected, "{mount}");
    }
}

#[test]
fn stored_secrets_fill_variables_and_files_and_are_marked_as_secret() {
    let directory = tempfile::tempdir().unwrap();
    let text = "services:
  db:
    image: db
    command: serve --password ${PASSWORD} --port 1
    healthcheck: {test: 'ping -a ${TOKEN}'}
    environment: ['URL=pg://app:${PASSWORD}@db', PLAIN=public]
    env_file: db/.env
    labels: {widget.key: '${TOKEN}', title: db}
    ports: ['${PORT}:80']
    secrets: [key]
    configs: [conf]
secrets: {key: {file: ./key.pem}}
configs: {conf: {content: 'password=${PASSWORD}'}}";
    let values = [
        ("PASSWORD", "hunter2"),
        ("env", "TOKEN=swordfish\nPORT=8080"),
        ("db.env", "ROOT=letmein"),
        ("key", "pem"),
    ];
    let values = values.map(|(name, value)| (name.to_owned(), value.into()));
    let stored = crate::stored::StoredSecrets::new(values.into());
    let asked = Asked {
        project: Some("shop"),
        stored: Some(&stored),
        ..Asked::default()
    };
    let file = directory.path().join("compose.yaml").display().to_string();
    let desired = parse(&[(&file, text)], asked).unwrap();
    let one = &desired.jobs[0];
    let secret = one.secrets.iter().map(|secret| match &secret.place {
        crate::desired_jobs::SecretPlace::Variable(name) => one.job.env[name].as_str(),
        crate::desired_jobs::SecretPlace::File { dest, .. } => dest,
    });
    assert_eq!(
        Vec::from_iter(secret),
        [
            "/conf",
            "letmein",
            "pg://app:hunter2@db",
            "hunter2",
            "ping -a swordfish",
            "swordfish"
        ]
    );
    assert_eq!(
        one.job.command,
        ["serve", "--password", "SEALED_WORD_0", "--port", "1"]
    );
    assert_eq!(one.job.labels["widget.key"], "SEALED_WORD_2");
    assert_eq!(one.job.secrets, ["key,file=/run/secrets/key,mode=444"]);
    assert_eq!(one.job.ports, ["8080:80"]);
    let open = desired
        .warnings
        .iter()
        .filter(|text| text.contains("unencrypted"));
    assert!(matches!(Vec::from_iter(open)[..], [text] if text.contains("PORT is used in `ports`")));
    assert_eq!(stored.hide("not swordfish"), "not [hidden]");
}

/// Parses a followed project whose only secret is `PASSWORD`.
fn followed(text: &str) -> DesiredJobs {
    let directory = tempfile::tempdir().unwrap();
    let values = [("PASSWORD".to_owned(), "hunter2".into())];
    let stored = crate::stored::StoredSecrets::new(values.into());
    let asked = Asked {
        project: Some("shop"),
        stored: Some(&stored),
        ..Asked::default()
    };
    let file = directory.path().join("compose.yaml").display().to_string();
    parse(&[(&file, text)], asked).unwrap()
}

#[test]
fn the_mount_options_of_a_share_are_sealed_and_its_other_keys_get_a_warning() {
    let text = "services:
  web: {image: web, volumes: ['films:/films', 'cache:/cache']}
volumes:
  films: {driver_opts: {type: cifs, device: //nas/films, o: 'password=${PASSWORD}'}}
  cache: {}";
    let desired = followed(text);
    let one = &desired.jobs[0];
    let crate::desired_jobs::SecretPlace::Variable(word) = &one.secrets[0].place else {
        panic!("the secret is a file");
    };
    assert_eq!(one.job.env[word], "password=hunter2");
    let labels = format!("{:?}", one.job.labels);
    assert!(
        labels.contains(word) && !labels.contains("hunter2"),
        "{labels}"
    );
    assert!(!desired.warnings.concat().contains("unencrypted"));

    let desired = followed(&text.replace("cache: {}", "cache: {name: '${PASSWORD}'}"));
    assert!(
        desired
            .warnings
            .concat()
            .contains("PASSWORD is used in `volumes`")
    );
}

#[test]
fn a_followed_service_uses_its_image_unless_it_must_always_be_built() {
    let text = "services: {web: {image: web, build: .}}";
    let desired = followed(text);
    assert!(desired.jobs[0].build.is_none());
    assert!(desired.warnings.concat().contains("builds nothing"));
    let desired = followed(&text.replace("build:", "pull_policy: build, build:"));
    assert!(desired.jobs[0].build.is_some());
}

#[test]
fn a_decimal_mode_and_a_misplaced_mount_are_read_as_compose_reads_them() {
    let desired = followed(
        "services:
  web: {image: web, environment: ['data:/data'], configs: [{source: run, mode: 493}]}
configs: {run: {content: x}}",
    );
    let job = &desired.jobs[0].job;
    assert!(job.env.is_empty());
    assert!(
        serde_json::to_string(&job.files)
            .unwrap()
            .contains(r#""mode":"755""#)
    );
}

#[test]
fn an_error_names_no_part_of_a_stored_env_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml").display().to_string();
    let text = "services: {web: {image: web, env_file: db.env}}";
    for (name, value) in [
        ("env", "A=1\nB=pa$sword"),
        ("db.env", "A=1\nB=pa${sword}"),
        ("db.env", "B=pa\nsword"),
    ] {
        let values = [("db.env", "A=1"), (name, value)];
        let values = values.map(|(name, value)| (name.to_owned(), value.into()));
        let stored = crate::stored::StoredSecrets::new(values.into());
        let asked = Asked {
            project: Some("shop"),
            stored: Some(&stored),
            ..Asked::default()
        };
        let error = parse(&[(&file, text)], asked).unwrap_err().to_string();
        assert!(
            error.contains("line 2") && !error.contains("sword"),
            "{error}"
        );
    }
}
