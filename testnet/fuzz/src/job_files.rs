//! Job files in TOML, Compose files and Kubernetes manifests, up to the validated specification. The same text is also
//! read as an environment file, and written again without its secrets.

use starling_jobfile::compose::{self, Asked};
use starling_jobfile::redact::without_secrets;
use starling_jobfile::{Budget, job_file, kube, text_file};
use starling_request::spec_from_request;

pub fn decode(bytes: &[u8]) -> bool {
    let Some(text) = text_file::decode(bytes.to_vec()) else {
        return false;
    };
    let _ = compose::parse_variables(&text);
    without_secrets(&text, &Budget::default());
    // Pasted text cannot make a reader open files.
    let asked = Asked {
        pasted: true,
        default_project: Some("fuzz"),
        ..Asked::default()
    };
    let files = [("input", text.as_str())];
    let jobs = job_file::parse("input", &text)
        .map(|file| file.jobs)
        .or_else(|_| {
            let desired = if kube::is_manifest(&text) {
                kube::parse_files(&files, asked)
            } else {
                compose::parse(&files, asked)
            };
            desired.map(|desired| desired.jobs.into_iter().map(|it| it.job).collect())
        });
    jobs.is_ok_and(|jobs| jobs.into_iter().all(|job| spec_from_request(job).is_ok()))
}

/// The files of the tests, and the examples in the manual.
pub fn samples() -> Vec<Vec<u8>> {
    let files = [
        include_str!("../../../node/daemon/tests/e2e/containers/manifest/shop.yaml"),
        include_str!("../../../node/daemon/tests/e2e/containers/stacks/media.yaml"),
        include_str!("../../../node/daemon/tests/e2e/containers/stacks/monitoring.yaml"),
        include_str!("../../../node/daemon/tests/e2e/containers/stacks/web.yaml"),
        include_str!("../../../node/jobfile/src/kube/tests/shop.yaml"),
    ];
    let pages = [
        include_str!("../../../docs/services/containers.md"),
        include_str!("../../../docs/services/ingress.md"),
        include_str!("../../../docs/services/jobs.md"),
        include_str!("../../../docs/services/discovery.md"),
        include_str!("../../../docs/batch/sharing.md"),
        include_str!("../../../docs/services/task-groups.md"),
        include_str!("../../../docs/services/updates.md"),
    ];
    let blocks = pages.into_iter().flat_map(|page| page.split("```"));
    let examples = blocks.filter_map(|block| {
        block
            .strip_prefix("toml\n")
            .or_else(|| block.strip_prefix("yaml\n"))
    });
    let variables = "# Comment\nexport A=b # c\nB=\"${A:-x}\\n$A\"\nC='$B\n'\nD\n";
    files
        .into_iter()
        .chain(examples)
        .chain([variables])
        .map(Vec::from)
        .collect()
}
