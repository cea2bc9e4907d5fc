//! Traefik middlewares that an admin shares between projects.

use starling_api::JobRequest;
use starling_spec::options::{ContainerOptions, Labels};

/// The labels that define and list the Traefik middlewares which a job shares with other projects.
pub fn shared_labels(labels: &Labels) -> Labels {
    let names = ContainerOptions::of(labels).shared_middlewares;
    let is_shared = |key: &str| {
        let parts: Vec<_> = key.splitn(5, '.').collect();
        parts.len() == 5
            && parts[..3]
                .join(".")
                .eq_ignore_ascii_case("traefik.http.middlewares")
            && names.contains(parts[3])
    };
    let mut shared = labels.clone();
    shared.retain(|key, _| is_shared(key));
    ContainerOptions::edit(&mut shared, |it| it.shared_middlewares = names);
    shared
}

/// The form of a shared middleware's `address` that reaches the server from another project.
pub fn shared_address(job: &JobRequest, url: &str) -> String {
    let host = url
        .split_once("://")
        .and_then(|it| it.1.split([':', '/', '?']).next());
    let is_own = |host: &&str| {
        job.name.as_deref() == Some(host) || job.networks.values().flatten().any(|it| it == host)
    };
    match (host.filter(is_own), &job.name, &job.project) {
        (Some(host), Some(name), Some(project)) => url.replacen(
            &format!("://{host}"),
            &format!("://{name}.{project}.internal"),
            1,
        ),
        _ => url.to_owned(),
    }
}
