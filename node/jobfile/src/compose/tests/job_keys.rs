use super::*;

#[test]
fn a_service_sets_job_keys_and_merges_tables() {
    let (job, warnings) = service_with(
        "restart: always\n    x-update: {canary: 1}\n    scale: 2\n    x-starling:\n      replace_after: 5m\n      \
         max_slowdown: 1.5\n      update: {at_once: 2}\n      ready: {command: [sleep, 1]}",
    );
    assert_eq!(warnings, []);
    assert_eq!(job.replace_after, Some("5m".into()));
    assert_eq!(job.max_slowdown, Some(1.5));
    let update = job.update.unwrap();
    assert_eq!((update.canary, update.at_once), (Some(1), Some(2)));
    assert_eq!(job.ready.unwrap().command, ["sleep", "1"]);
}

#[test]
fn a_service_with_a_schedule_runs_to_completion() {
    let (job, _) = service_with("x-starling: {schedule: '0 4 * * *'}");
    assert!(!job.is_service());
    assert!(spec_from_request(job).unwrap().schedule.is_some());
}

#[test]
fn a_wrong_job_key_is_refused_at_its_line() {
    for (entry, expected) in [
        ("shedule: '0 4 * * *'", "did you mean `schedule`?"),
        ("files: [/etc/shadow]", "use `configs`"),
        ("max_unavailable: many", "expected u32"),
        ("replace_after: soon", "replace_after"),
    ] {
        let text = format!("services:\n  a:\n    image: x\n    x-starling:\n      {entry}\n");
        let fault = composed(&text).unwrap_err();
        assert!(fault.text.contains(expected), "{fault:?}");
        assert_eq!(fault.line, 5, "{fault:?}");
    }
}

#[test]
fn only_an_extension_that_was_meant_for_starling_gets_a_warning() {
    for (key, expected) in [
        ("x-pubish", Some("did you mean `x-publish`?")),
        ("x-sleep_after", Some("did you mean `x-sleep-after`?")),
        ("x-schedule", Some("write `x-starling: {schedule: VALUE}`")),
        (
            "x-replace-after",
            Some("write `x-starling: {replace_after: VALUE}`"),
        ),
        ("x-casaos", None),
        ("x-env", None),
        ("x-logging", None),
    ] {
        let (_, warnings) = service_with(&format!("{key}: 1"));
        let texts = Vec::from_iter(warnings.into_iter().map(|warning| warning.text));
        assert_eq!(
            texts,
            Vec::from_iter(expected.map(|remedy| format!("`{key}` has no effect; {remedy}")))
        );
    }
}

#[test]
fn the_selinux_options_of_a_host_path_are_passed_on() {
    let (job, warnings) = service_with(
        "volumes: ['/srv/a:/a:ro,z', {type: bind, source: /srv/b, target: /b/, bind: {selinux: Z}}]",
    );
    assert_eq!(
        job.labels["starling/relabel"],
        r#"{"/a":"shared","/b":"private"}"#
    );
    assert!(
        warnings
            .iter()
            .all(|warning| !warning.text.contains("no effect")),
        "{warnings:?}"
    );
}

#[test]
fn mistyped_options_of_a_volume_name_the_right_spelling() {
    let file = |options: &str| {
        let service = "services:\n  db:\n    image: db\n    volumes: ['data:/data']\n";
        composed(&format!("{service}volumes:\n  data:\n    {options}\n"))
    };
    let (_, warnings) = file("x-starlng: {copies: 2}").unwrap();
    let texts = Vec::from_iter(warnings.into_iter().map(|warning| warning.text));
    assert_eq!(
        texts,
        ["`x-starlng` has no effect; did you mean `x-starling`?"]
    );
    let misplaced = file("x-copies: 2").unwrap().1;
    assert!(misplaced[0].text.contains("x-starling: {copies: VALUE}"));
    assert_eq!(file("x-casaos: {}").unwrap().1, []);
    let fault = file("x-starling: {lost-after: 1m}").unwrap_err();
    assert!(
        fault.text.contains("did you mean `lost_after`?"),
        "{fault:?}"
    );
}
