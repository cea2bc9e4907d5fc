use super::*;

#[test]
fn toml_and_json_parse_to_the_same_request() {
    let toml = "command = ['sh', '-c', 'exit 0']\ncpu = 0.5\nmemory = '64MiB'\n[env]\nA = 'b'\n";
    let json = r#"{"command":["sh","-c","exit 0"],"cpu":0.5,"memory":"64MiB","env":{"A":"b"}}"#;
    let from_toml: JobRequest = toml::from_str(toml).unwrap();
    let from_json: JobRequest = serde_json::from_str(json).unwrap();
    assert_eq!(from_toml, from_json);
    assert_eq!(from_toml.count, 1);
    let again = serde_json::to_string(&from_json).unwrap();
    assert_eq!(
        serde_json::from_str::<JobRequest>(&again).unwrap(),
        from_json
    );
}

#[test]
fn publish_accepts_a_string_or_a_list() {
    let read = |publish: &str| {
        let toml = format!("command = ['x']\npublish = {publish}\n");
        toml::from_str::<JobRequest>(&toml).map(|request| request.publish)
    };
    assert_eq!(read("'a.b=80'").unwrap(), ["a.b=80"]);
    assert_eq!(read("['a.b=80', 'c.d=81']").unwrap(), ["a.b=80", "c.d=81"]);
    assert!(
        read("80")
            .unwrap_err()
            .to_string()
            .contains("list of strings")
    );
}

#[test]
fn files_accept_the_short_and_the_table_form() {
    let toml = "command = ['x']\nfiles = ['a:b', { text = 'c', dest = 'd', mode = '600' }]\n";
    let request: JobRequest = toml::from_str(toml).unwrap();
    let FileRequest::Long(long) = &request.files[1] else {
        panic!("{request:?}");
    };
    assert_eq!(request.files[0], FileRequest::Short("a:b".into()));
    assert_eq!(
        (long.text.as_deref(), long.dest.as_deref()),
        (Some("c"), Some("d"))
    );
    let json = serde_json::to_string(&request).unwrap();
    assert_eq!(serde_json::from_str::<JobRequest>(&json).unwrap(), request);
    let error = toml::from_str::<JobRequest>("files = [{ dset = 'd' }]").unwrap_err();
    assert!(error.to_string().contains("dset"), "{error}");
}

#[test]
fn unknown_fields_are_refused_by_name() {
    let error = serde_json::from_str::<JobRequest>(r#"{"command":["x"],"cpus":1}"#)
        .unwrap_err()
        .to_string();
    assert!(error.contains("cpus") && error.contains("`cpu`"), "{error}");
}

#[test]
fn count_progress_and_expose_keep_their_forms_in_json() {
    let toml =
        "count = '2..8'\nexpose = ['auto', 80]\nprogress = { metric = 'm', port = 1, total = 9 }\n";
    let request: JobRequest = toml::from_str(toml).unwrap();
    assert_eq!((request.count, request.max_count), (2, Some(8)));
    assert_eq!(request.expose, [0, 80]);
    let json = serde_json::to_value(&request).unwrap();
    let progress = serde_json::json!({"metric": "m", "port": 1, "total": 9.0});
    let expected =
        serde_json::json!({"count": "2..8", "expose": ["auto", 80], "progress": progress});
    assert_eq!(json, expected);
    assert_eq!(serde_json::from_value::<JobRequest>(json).unwrap(), request);
    for (toml, part) in [
        ("count = '2..'", "2..8"),
        ("count = -1", "2..8"),
        ("count = 1.5", "2..8"),
        ("expose = ['any']", "auto"),
        ("progress = {}", "`total`"),
        ("progress = { port = 80, total = 1 }", "`metric`"),
        ("target = '200ms'", "p95"),
    ] {
        let error = toml::from_str::<JobRequest>(toml).unwrap_err();
        assert!(error.message().contains(part), "{toml}: {error}");
    }
}
