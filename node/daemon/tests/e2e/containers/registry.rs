//! Image updates from a real registry with a password, and eviction by disk space.

use std::path::PathBuf;

use data_encoding::{BASE64, HEXLOWER};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use starling_api::SetSecret;
use starling_testing::free_port;
use tokio::process::{Child, Command};

use super::private_runtime::PrivateRuntime;
use super::runtime::{ARCH, Runtime, docker, image_folder, run};
use crate::world::{SOON, World, start, until, until_true};

/// The user `ann` with the password `secret`.
const PASSWORDS: &str = "ann:$2y$04$XsprpI8QwpbSwT8a7cOzOel2.msjItUsWkfZL/Icgp8FJkDUWWV76";
const TYPE: &str = "application/vnd.docker";
const WORKS: &str = "echo $VERSION; exec sleep 1000";

struct Registry {
    host: String,
    dir: PathBuf,
    server: Child,
}

impl Registry {
    async fn start(world: &World) -> Option<Self> {
        let (program, dir) = (
            starling_testing::path_from("STARLING_REGISTRY")?,
            world.root().join("registry"),
        );
        let host = format!("127.0.0.1:{}", free_port());
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("passwords"), PASSWORDS).unwrap();
        let config = json!({
            "version": "0.1", "log": {"level": "error", "accesslog": {"disabled": true}}, "http": {"addr": host},
            "storage": {"filesystem": {"rootdirectory": dir.join("data")}},
            "auth": {"htpasswd": {"realm": "test", "path": dir.join("passwords")}},
        });
        std::fs::write(dir.join("config.yml"), config.to_string()).unwrap();
        let server = start(
            Command::new(program)
                .arg("serve")
                .arg(dir.join("config.yml"))
                .stderr(std::process::Stdio::null()),
        );
        until_true("the registry listens", SOON, || {
            std::net::TcpStream::connect(&host).is_ok()
        })
        .await;
        Some(Self { host, dir, server })
    }

    fn curl(args: &[&str]) -> String {
        run(
            "curl",
            &[&["-fsS", "--noproxy", "*", "-u", "ann:secret"], args].concat(),
        )
        .unwrap()
    }

    /// Uploads a blob, or else a manifest under a tag or its digest. Returns its descriptor.
    fn put(&self, name: &str, kind: &str, bytes: &[u8], tag: Option<&str>) -> Value {
        let (file, kind) = (self.dir.join("upload"), format!("{TYPE}.{kind}"));
        let (digest, base) = (
            format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes))),
            format!("http://{}/v2/{name}", self.host),
        );
        std::fs::write(&file, bytes).unwrap();
        let url = match kind.contains("manifest") {
            true => format!("{base}/manifests/{}", tag.unwrap_or(&digest)),
            false => format!(
                "{}&digest={digest}",
                Self::curl(&[
                    "-X",
                    "POST",
                    "-w",
                    "%header{location}",
                    &format!("{base}/blobs/uploads/")
                ])
                .trim()
            ),
        };
        Self::curl(&[
            "-T",
            file.to_str().unwrap(),
            "-H",
            &format!("Content-Type: {kind}"),
            "-H",
            "Expect:",
            &url,
        ]);
        json!({"mediaType": kind, "digest": digest, "size": bytes.len()})
    }

    /// Pushes `NAME:1` with these versions for this architecture and for another.
    fn push(&self, name: &str, versions: [u32; 2], script: &str) {
        let manifests = [ARCH, "s390x"].into_iter().zip(versions).map(|(arch, version)| {
            let folder = image_folder(&format!("{}/{name}:{version}", self.host), arch).unwrap();
            let mut config: Value = serde_json::from_slice(&std::fs::read(folder.path().join("config.json")).unwrap()).unwrap();
            config["config"] = json!({"Env": ["PATH=/bin", format!("VERSION=v{version}")], "Cmd": ["sh", "-c", script]});
            let layer = self.put(name, "image.rootfs.diff.tar.gzip", &std::fs::read(folder.path().join("layer.tar")).unwrap(), None);
            let config = self.put(name, "container.image.v1+json", config.to_string().as_bytes(), None);
            let kind = "distribution.manifest.v2+json";
            let manifest = json!({"schemaVersion": 2, "mediaType": format!("{TYPE}.{kind}"), "config": config, "layers": [layer]});
            let mut manifest = self.put(name, kind, manifest.to_string().as_bytes(), None);
            manifest["platform"] = json!({"os": "linux", "architecture": arch});
            manifest
        });
        let kind = "distribution.manifest.list.v2+json";
        let index = json!({"schemaVersion": 2, "mediaType": format!("{TYPE}.{kind}"), "manifests": Vec::from_iter(manifests)});
        self.put(name, kind, index.to_string().as_bytes(), Some("1"));
    }

    async fn log_in(&self, world: &World) {
        let secret = SetSecret {
            project: "shop".into(),
            name: format!("registry:{}", self.host),
            base64: BASE64.encode(b"ann:secret"),
            ..SetSecret::default()
        };
        world.client(0).set_secret(&secret).await.unwrap();
    }

    /// Writes a file with a service for each name.
    fn file(&self, names: &[&str], update: &str) -> String {
        let job = |name: &&str| {
            format!(
                "[[job]]\nproject = 'shop'\nname = '{name}'\nimage = '{}/{name}:1'\nrestart = 'always'\ngrace = '0s'\nupdate = {{ watch = '2s'{update} }}\n",
                self.host
            )
        };
        let file = self.dir.join("shop.toml");
        std::fs::write(&file, String::from_iter(names.iter().map(job))).unwrap();
        file.display().to_string()
    }

    fn images(&self) -> Vec<String> {
        let all = docker(&["images", "--format", "{{.Repository}} {{.ID}}"]).unwrap();
        all.lines()
            .filter(|it| it.starts_with(&self.host))
            .filter_map(|it| Some(it.split_once(' ')?.1.to_owned()))
            .collect()
    }

    async fn end(mut self, runtime: Runtime, world: World) {
        self.server.kill().await.unwrap();
        runtime.end(world).await;
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.images()
            .iter()
            .for_each(|it| drop(docker(&["rmi", "--force", it])));
    }
}

async fn outdated(world: &World) -> Vec<String> {
    let items = world.cli(0, &["outdated", "--json"]).await.json()["items"].take();
    items
        .as_array()
        .unwrap()
        .iter()
        .map(|it| {
            format!(
                "{} {}",
                it["name"].as_str().unwrap(),
                it["state"].as_str().unwrap()
            )
        })
        .collect()
}

async fn runs(world: &World, job: &str, version: &str) {
    until("the version runs", 2 * SOON, async || {
        let jobs = world.client(0).jobs().await.unwrap().items;
        let active = jobs
            .iter()
            .filter(|it| it.name == job && !it.state.is_over())
            .count();
        let shown = world
            .cli(
                0,
                &[
                    "exec",
                    &format!("shop/{job}"),
                    "--",
                    "sh",
                    "-c",
                    "echo $VERSION",
                ],
            )
            .await;
        (active == 1 && shown.out.trim() == version)
            .then_some(())
            .ok_or_else(|| format!("{shown:?}"))
    })
    .await;
}

#[tokio::test]
async fn outdated_lists_exactly_the_changed_images_and_a_pull_deploys_them() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let Some(registry) = Registry::start(&world).await else {
        return;
    };
    let (names, file) = (
        ["api", "db", "web"],
        registry.file(&["api", "db", "web"], ""),
    );
    names.iter().for_each(|it| registry.push(it, [1, 1], WORKS));
    let refused = world
        .cli(0, &["apply", "--pull", "-f", &file])
        .await
        .fails(1);
    assert!(refused.contains("so no job was changed"), "{refused}");
    registry.log_in(&world).await;
    world.cli(0, &["apply", "-f", &file]).await.ok();
    for name in names {
        runs(&world, name, "v1").await;
    }
    assert_eq!(outdated(&world).await, [""; 0]);

    registry.push("web", [2, 1], WORKS);
    registry.push("db", [1, 2], WORKS);
    registry.push("api", [2, 2], "exit 1");
    assert_eq!(outdated(&world).await, ["api outdated", "web outdated"]);
    // The containerd store gives the unchanged image of `db` a second ID, that of its new index.
    for image in registry.images() {
        let variables = docker(&["inspect", "--format", "{{.Config.Env}}", &image]).unwrap();
        assert!(
            variables.contains("VERSION=v1"),
            "a check has downloaded {variables}"
        );
    }
    let pulled = world.cli(0, &["apply", "--pull", "-f", &file]).await;
    assert!(
        pulled.code == 1
            && pulled.err.contains("the update of api was rolled back")
            && pulled.out.contains("db  unchanged"),
        "{pulled:?}"
    );
    // The earlier version has no recorded ID, and needs its tag.
    world.cli(0, &["restart", "shop/api.0"]).await.ok();
    for (name, version) in names.into_iter().zip(["v1", "v1", "v2"]) {
        runs(&world, name, version).await;
    }
    assert_eq!(outdated(&world).await, ["api rolled-back"]);
    assert_eq!(
        world
            .cli(0, &["apply", "-f", &file])
            .await
            .ok()
            .matches("unchanged")
            .count(),
        3
    );
    world.cli(0, &["rollback", "shop/web"]).await.ok();
    runs(&world, "web", "v1").await;
    registry.end(runtime, world).await;
}

#[tokio::test]
async fn a_pull_restarts_an_outdated_service_that_records_no_image() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let Some(mut registry) = Registry::start(&world).await else {
        return;
    };
    let file = registry.file(&["web"], "");
    std::fs::write(
        &file,
        std::fs::read_to_string(&file).unwrap() + "pull = 'always'",
    )
    .unwrap();
    registry.push("web", [1, 1], WORKS);
    registry.log_in(&world).await;
    world.cli(0, &["apply", "-f", &file]).await.ok();
    runs(&world, "web", "v1").await;
    registry.push("web", [2, 2], WORKS);
    world.cli(0, &["apply", "--pull", "-f", &file]).await.ok();
    runs(&world, "web", "v2").await;
    assert_eq!(outdated(&world).await, [""; 0]);
    let again = world.cli(0, &["apply", "--pull", "-f", &file]).await;
    assert!(!again.err.contains("restarting"), "{again:?}");

    // The service returns from a crash while its registry is down.
    registry.server.kill().await.unwrap();
    let containers = || {
        docker(&[
            "ps",
            "-q",
            "--filter",
            &format!("ancestor={}/web:1", registry.host),
        ])
        .unwrap()
    };
    let crashed = containers();
    docker(&["kill", crashed.trim()]).unwrap();
    until_true("another container runs", SOON, || {
        !["", &*crashed].contains(&&*containers())
    })
    .await;
    runs(&world, "web", "v2").await;
    runtime.end(world).await;
}

#[tokio::test]
#[ignore = "waits for several scheduled minutes"]
async fn a_scheduled_pull_does_not_try_a_broken_image_again() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let Some(registry) = Registry::start(&world).await else {
        return;
    };
    ["api", "web"]
        .iter()
        .for_each(|it| registry.push(it, [1, 1], WORKS));
    registry.log_in(&world).await;
    let file = registry.file(&["api", "web"], ", pull = '* * * * *'");
    world.cli(0, &["apply", "--pull", "-f", &file]).await.ok();
    registry.push("api", [2, 1], "exit 1");
    until("the failure is shown", 2 * SOON, async || {
        let status = world.cli(0, &["status"]).await.out;
        status
            .contains("shop/api was rolled back, and is not tried again")
            .then_some(())
            .ok_or(status)
    })
    .await;
    // An `apply` clears the failure, and the update of `web` shows that a further pull has happened.
    world.cli(0, &["apply", "-f", &file]).await.ok();
    registry.push("web", [2, 1], WORKS);
    runs(&world, "web", "v2").await;
    let versions = world
        .client(0)
        .jobs()
        .await
        .unwrap()
        .items
        .iter()
        .filter(|it| it.name == "api")
        .count();
    assert_eq!(versions, 2);
    registry.push("api", [3, 1], WORKS);
    runs(&world, "api", "v3").await;
    registry.end(runtime, world).await;
}

#[tokio::test]
#[ignore = "waits for the periodic eviction"]
async fn a_nearly_full_disk_evicts_only_fetched_images() {
    let Some(second) = PrivateRuntime::on_disk(128 << 20).await else {
        return;
    };
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    world.fleet.set_flags(&["--docker-host", &second.socket()]);
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let images = || {
        // The list has a line for each tag.
        let ids = second.docker(&["images", "--quiet"]).unwrap();
        std::collections::BTreeSet::from_iter(ids.lines()).len()
    };
    world
        .cli(
            1,
            &[
                "run",
                "--wait",
                "--constraint",
                "name=node-1",
                "--image",
                &runtime.image,
                "--",
                "true",
            ],
        )
        .await
        .ok();
    assert_eq!(images(), 2);
    let free = rustix::fs::statvfs(second.path(""))
        .map(|it| it.f_bavail * it.f_frsize)
        .unwrap();
    std::fs::write(
        second.path("filler"),
        vec![0; usize::try_from(free).unwrap() - (4 << 20)],
    )
    .unwrap();
    until_true("the fetched image is evicted", 2 * SOON, || images() == 1).await;
    assert!(
        second
            .docker(&["image", "inspect", &runtime.image])
            .is_err()
    );
    runtime.end(world).await;
}
