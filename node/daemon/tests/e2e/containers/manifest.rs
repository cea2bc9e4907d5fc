//! A Kubernetes manifest with nginx and PostgreSQL runs on three machines and answers over HTTPS.

use std::path::Path;
use std::time::Duration;

use starling_testing::skipped;

use super::names::machines;
use super::runtime::run;
use crate::partitions::wires;
use crate::world::{World, temp_dir, until};

const MACHINES: usize = 3;
const HOST: &str = "shop.example.com";
const MANIFEST: &str = include_str!("manifest/shop.yaml");
/// Maximum time for one step. The private runtimes copy the whole image for each container.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

async fn apply(world: &World, text: &str) {
    let file = world.root().join("shop.yaml");
    std::fs::write(&file, text).unwrap();
    let file = file.to_str().unwrap();
    world.cli(0, &["apply", "-f", file]).await.ok();
    world.cli(1, &["plan", "-f", file]).await.ok();
}

/// Waits until a shell script in the first task of a job prints `expected`.
async fn prints(world: &World, job: &str, script: &str, expected: &str) {
    until(script, STEP_TIMEOUT, async || {
        let output = world.cli(0, &["exec", job, "--", "sh", "-c", script]).await;
        let is_expected = output.out.trim() == expected;
        is_expected
            .then_some(())
            .ok_or_else(|| format!("{output:?}"))
    })
    .await;
}

#[tokio::test]
#[ignore = "takes minutes; needs nginx and PostgreSQL"]
async fn nginx_and_postgresql_answer_over_https() {
    if !["/usr/sbin/nginx", "/usr/lib/postgresql"]
        .iter()
        .all(|path| Path::new(path).exists())
    {
        return skipped("needs nginx and PostgreSQL");
    }
    let Some(wires) = wires(MACHINES + 1) else {
        return;
    };
    let (files, certificates) = (temp_dir(), temp_dir());
    let (files, certificates) = (files.path().display(), certificates.path().display());
    let certificate = format!("{certificates}/tls.crt");
    let create = format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={HOST} -addext subjectAltName=DNS:{HOST} \
         -keyout {certificates}/tls.key -out {certificate}"
    );
    run("sh", &["-c", &create]).unwrap();
    let flags = [
        "--ingress",
        "--acme=off",
        &format!("--certificates={certificates}"),
    ];
    let Some((mut world, runtimes)) = machines(&wires, MACHINES, &flags).await else {
        return;
    };
    // The other machines fetch the image from the first.
    let script = include_str!("manifest/image.sh");
    run("sh", &["-c", script, "image.sh", &files.to_string()]).unwrap();
    let root = format!("{files}/root.tar");
    let import = ["import", "--change", "ENV PATH=/bin", &root, "servers:1"];
    runtimes[0].docker(&import).unwrap();

    let serves = async |path: &str, expected: &str| {
        let curl = format!(
            "nsenter --net={} curl -sS -m 5 --noproxy '*' --cacert {certificate} --resolve {HOST}:443:{} \
             -w 'HTTP/%{{http_version}}' https://{HOST}{path}",
            wires.file(MACHINES).display(),
            wires.host(0)
        );
        until(expected, STEP_TIMEOUT, async || {
            let page = run("sh", &["-c", &curl])?;
            (page == format!("{expected}HTTP/2"))
                .then_some(())
                .ok_or(page)
        })
        .await;
    };
    apply(&world, MANIFEST).await;
    serves("/", "42\n").await;
    serves("/version", "first https").await;
    // The Service maps port 80 to the named port.
    prints(&world, "db-1", "wget -qO- http://web/", "42").await;
    // Each replica has its own name and volume.
    let sql = |host: &str, query: &str| {
        format!("PGPASSWORD=sesame psql -h {host} -d postgres -Atc \"{query}\"")
    };
    let tables = "select count(*) from pg_tables where tablename = 'stock'";
    prints(&world, "web", &sql("db-0.db", tables), "1").await;
    prints(&world, "web", &sql("db-1.db.shop", tables), "0").await;

    // Sidecars keep running while the daemons are reloaded.
    for at in 0..MACHINES {
        world.fleet.hang_up(at).await.unwrap();
        world.boot(at).await;
    }
    prints(
        &world,
        "web",
        &sql("db-0.db", "update stock set amount = 43"),
        "UPDATE 1",
    )
    .await;
    serves("/", "43\n").await;

    // A changed ConfigMap replaces the pods. The database keeps its data when it restarts.
    world.cli(0, &["restart", "db-0"]).await.ok();
    apply(&world, &MANIFEST.replace("first", "second")).await;
    serves("/version", "second https").await;
    serves("/", "43\n").await;

    world.fleet.kill(1, false);
    runtimes[1].lose_containers();
    world
        .job_when(0, "web", |job| {
            let nodes = job.tasks.iter().filter_map(|task| task.node.as_ref());
            job.summary.running == 2 && nodes.filter(|node| node.name == "node-2").count() == 2
        })
        .await;
    serves("/", "43\n").await;
    world.end().await;
    for at in [0, 2] {
        runtimes[at].is_empty().await;
    }
}
