//! A container's volume is exported while the container writes to it, and imported again.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};

use starling_api::{JobDetail, JobRequest};

use super::private_runtime::PrivateRuntime;
use crate::volume_archives::{WRITER, assert_consistent};
use crate::world::{SOON, World, program, until_true};

#[tokio::test]
async fn a_container_is_paused_for_a_consistent_archive() {
    let Some(runtime) = PrivateRuntime::with(&[]).await else {
        return;
    };
    let world = World::with(1, &["--docker-host", &runtime.socket()]).await;
    let job = JobRequest {
        name: Some("db".to_owned()),
        volumes: vec!["db:/data".into()],
        ..PrivateRuntime::job(&format!("cd /data; {WRITER}"))
    };
    world.client(0).submit(&job).await.unwrap();
    let runs = |job: &JobDetail| job.summary.running == 1;
    world.job_when(0, "db", runs).await;
    let data = |volume: &str| runtime.path("data/volumes").join(volume).join("_data");
    let written = || fs::metadata(data("db").join("z")).map_or(0, |meta| meta.len());
    until_true("the container writes", SOON, || written() > 0).await;
    let sparse = fs::File::create(data("db").join("sparse")).unwrap();
    sparse.set_len(3 << 20).unwrap();
    for path in ["", "sparse"] {
        chown(data("db").join(path), Some(70), Some(71)).unwrap();
    }

    let root = world.root().display().to_string();
    let file = format!("{root}/db.tar");
    world.cli(0, &["volume", "export", "db", &file]).await.ok();
    program("tar", &["-xf", &file, "-C", &root]).await.ok();
    assert_consistent(&world.root().join("volume"));
    let before = written();
    until_true("the container writes again", SOON, || written() > before).await;

    world
        .cli(0, &["volume", "import", "clone", &file])
        .await
        .ok();
    assert_consistent(&data("clone"));
    assert_eq!(
        fs::read(data("clone").join("sparse")).unwrap().len(),
        3 << 20
    );
    // The second import copies the data of the first to a leftover.
    let again = ["volume", "import", "clone", &file, "--force"];
    world.cli(0, &again).await.ok();
    let volumes = runtime.docker(&["volume", "ls", "--quiet"]).unwrap();
    let leftover = volumes
        .lines()
        .find(|name| name.starts_with("clone.before-"));
    for volume in ["clone", leftover.unwrap()] {
        assert_consistent(&data(volume));
        for path in ["", "sparse"] {
            let file = fs::metadata(data(volume).join(path)).unwrap();
            assert_eq!((file.uid(), file.gid()), (70, 71), "{volume}/{path}");
        }
    }
    world.cli(0, &["stop", "db"]).await.ok();
    world.over(0, "db").await;
    runtime.is_empty().await;
    world.end().await;
}
