//! Swarm's templates in `environment` and `hostname`. Compose leaves them as text, so they need a `deploy` section.

use starling_spec::options::Placeholder;

use super::problems::Problems;
use super::service::Service;

const SUPPORTED: [Placeholder; 7] = [
    Placeholder::NodeName,
    Placeholder::NodeId,
    Placeholder::ServiceName,
    Placeholder::ServiceId,
    Placeholder::TaskId,
    Placeholder::TaskName,
    Placeholder::TaskSlot,
];

pub(super) fn apply(service: &mut Service<'_>, problems: &mut Problems) {
    let (is_swarm, line) = (
        service.node.get("deploy").is_some(),
        service.line("environment"),
    );
    let Service { job, options, .. } = service;
    for text in job
        .env
        .values_mut()
        .chain(&mut job.hostname)
        .filter(|it| it.contains("{{"))
    {
        for placeholder in SUPPORTED.iter().filter(|_| is_swarm) {
            let spaced = placeholder.text().replace("{{", "{{ ").replace("}}", " }}");
            *text = text.replace(&spaced, placeholder.text());
            options
                .placeholders
                .extend(text.contains(placeholder.text()).then_some(placeholder));
        }
        let rest = options
            .placeholders
            .iter()
            .fold(text.clone(), |rest, it| rest.replace(it.text(), ""));
        let mut templates = rest
            .split("{{")
            .skip(1)
            .filter_map(|it| it.split("}}").next());
        if templates.any(|it| {
            [".Node.", ".Service.", ".Task."]
                .iter()
                .any(|word| it.contains(word))
        }) {
            problems.warn(line, "a Swarm template in `environment` stays text: only the names, IDs and the slot are filled in, and only in a service with `deploy`");
        }
    }
    options.hostname = job
        .hostname
        .take_if(|it| is_swarm && it.contains("{{"))
        .unwrap_or_default();
}
