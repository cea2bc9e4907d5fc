//! The Rust client as the manual of 0.4.0 shows it. This module stops compiling if a promised name changes.
#![expect(dead_code)]

#[rustfmt::skip]
#[path = "../recorded/rust/events.rs"]
mod events;
#[rustfmt::skip]
#[path = "../recorded/rust/manual.rs"]
mod manual;
#[rustfmt::skip]
#[path = "../recorded/rust/partition.rs"]
mod partition;
#[rustfmt::skip]
#[path = "../recorded/rust/submit.rs"]
mod submit;

use std::net::Ipv4Addr;

use starling::client::{Client, ClientError, Credential, JobDefinition, RestartPolicy};

/// The names that the manual has only in its table.
async fn other_names(credential: Credential) -> Result<(), ClientError> {
    let _ = Client::tcp("localhost:4311", Some("token".to_owned()));
    let _ = Client::tls(credential, None, |_| {});
    let job = JobDefinition::container("nginx")
        .name("web")
        .project("home")
        .command(["nginx"])
        .count(2)
        .env("TZ", "UTC")
        .cpu("500m")
        .memory("64MiB")
        .constraint("arch=x86_64")
        .restart(RestartPolicy::Always)
        .timeout("1h")
        .volume("data:/data")
        .secret("password")
        .publish("web.example.org")
        .address(Ipv4Addr::new(192, 0, 2, 7).into())
        .with(|job| job.class = Some("web".to_owned()));
    job.submit(&Client::unix("api.sock")).await.map(drop)
}
