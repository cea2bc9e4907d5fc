//! Certificates from TLS secrets.

use rustls::pki_types::CertificateDer;

use super::client::ask_securely;
use super::{listeners, service};
use crate::secrets::{assert_found_nowhere, script};
use crate::world::{SOON, World, temp_dir, until};

#[tokio::test]
async fn a_tls_secret_is_served_for_its_project_and_replaced_and_ends_with_the_grant() {
    let (mut world, dir) = (World::of(1).await, temp_dir());
    let flags = [
        "--ingress",
        "--ingress-http=127.0.0.1:0",
        "--ingress-https=127.0.0.1:0",
    ];
    world.fleet.set_flags(&flags);
    let token = world
        .cli(0, &["token", "--role=worker", "--label=ingress"])
        .await
        .ok();
    world
        .fleet
        .add_with_token(token.trim().to_owned())
        .await
        .unwrap();
    world.formed(2).await;
    let (_, secure) = listeners(&world, 1).await;
    for (project, host) in [("blog", "blog.example.com"), ("shop", "shop.example.com")] {
        let mut job = service(project, 0, &[host]);
        job.project = Some(project.to_owned());
        world.client(0).submit(&job).await.unwrap();
    }
    let mut trusted = rustls::RootCertStore::empty();
    for _ in 0..2 {
        let made = rcgen::generate_simple_self_signed(["*.example.com".to_owned()]).unwrap();
        let key = made.signing_key.serialize_pem();
        std::fs::write(dir.path().join("tls.pem"), key.clone() + &made.cert.pem()).unwrap();
        script(
            &world,
            0,
            dir.path(),
            "starling secret set shop/tls:web -f tls.pem",
        )
        .await;
        trusted = rustls::RootCertStore::empty();
        trusted.add(CertificateDer::from(made.cert)).unwrap();
        until("the ingress serves the certificate", SOON, async || {
            let response = ask_securely(secure, &trusted, "shop.example.com", "/").await?;
            response
                .status
                .is_success()
                .then_some(())
                .ok_or_else(|| format!("{response:?}"))
        })
        .await;
        assert_found_nowhere(&world, key.lines().nth(2).unwrap(), &[]).await;
    }
    assert!(
        ask_securely(secure, &trusted, "blog.example.com", "/")
            .await
            .is_err()
    );
    let stored = world.member(1).dir.join("secrets/certificates");
    assert_eq!(std::fs::read_dir(&stored).unwrap().count(), 1);
    world
        .cli(0, &["trust", "grant", "node-1", "--no-labels"])
        .await
        .ok();
    until(
        "the worker has no key without the grant",
        SOON,
        async || {
            let status = world.cli(0, &["status", "--json"]).await.out;
            let is_gone = status.contains("the ingress on node-1 cannot serve")
                && std::fs::read_dir(&stored).unwrap().count() == 0
                && ask_securely(secure, &trusted, "shop.example.com", "/")
                    .await
                    .is_err();
            is_gone.then_some(()).ok_or(status)
        },
    )
    .await;
    world
        .cli(0, &["trust", "grant", "node-1", "--label=ingress"])
        .await
        .ok();
    until(
        "the ingress serves the certificate again",
        SOON,
        async || ask_securely(secure, &trusted, "shop.example.com", "/").await,
    )
    .await;
    for project in ["blog", "shop"] {
        world.cli(0, &["down", project]).await.ok();
    }
    world.end().await;
}
