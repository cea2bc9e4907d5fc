//! Running virtual machines: console output, shutdown and exit.

use starling_api::{RestartPolicy, TaskState};
use starling_testing::{has_programs, skipped};

use super::guest::{Action, ON_DISK, disk, job, machines, nothing_left, qemu, wait_for_output};
use super::programs::kernel;
use crate::world::{EXE, SOON, World, all_succeeded_once, is_root, until_true};

#[tokio::test]
async fn a_virtual_machine_runs_until_its_guest_powers_off() {
    if !qemu() {
        return;
    }
    let world = World::of(1).await;
    let image = disk(world.root(), Action::PowersOff);
    let image = image.to_str().unwrap();
    let run = [
        "run", "--wait", "--vm", image, "--vcpus", "2", "--memory", "32MiB",
    ];
    let output = world.cli(0, &run).await;
    assert_eq!(
        (output.code, output.out.as_str()),
        (0, "up\n"),
        "{output:?}"
    );
    let jobs = world.client(0).jobs().await.unwrap().items;
    let finished = world.client(0).job(&jobs[0].id).await.unwrap();
    all_succeeded_once(&finished, 1);
    // The console stays when the machine is gone.
    let task = &finished.tasks[0].id;
    assert_eq!(world.cli(0, &["logs", task]).await.ok(), "up\n");
    let page = world.cli(0, &["inspect", task]).await.ok();
    for part in [image, "vcpus", "32MiB"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert!(!page.contains("constraints"), "{page}");
    // The node reports its accelerator, and a constraint can select it.
    let nodes = world.client(0).nodes().await.unwrap().items;
    let how = nodes[0].vms.clone().unwrap().accelerator;
    assert!(["kvm", "emulated"].contains(&how.as_str()), "{how}");
    assert!(world.cli(0, &["nodes"]).await.ok().contains(&how));
    let on = format!("vm={how}");
    let run = ["run", "--wait", "--constraint", &on, "--vm", image];
    assert_eq!(world.cli(0, &run).await.ok(), "up\n");
    nothing_left(&world, 0).await;
    world.end().await;
}

#[tokio::test]
async fn a_kernel_is_booted_beside_a_disk() {
    if !qemu() {
        return;
    }
    let world = World::of(1).await;
    let (image, kernel) = (disk(world.root(), Action::PowersOff), kernel(world.root()));
    let (image, kernel) = (image.to_str().unwrap(), kernel.to_str().unwrap());
    let run = ["run", "--wait", "--vm", image, "--kernel", kernel];
    assert_eq!(world.cli(0, &run).await.ok(), "kernel\n");
    nothing_left(&world, 0).await;
    world.end().await;
}

#[tokio::test]
async fn a_job_file_asks_for_virtual_machines() {
    if !qemu() {
        return;
    }
    let world = World::of(1).await;
    let image = disk(world.root(), Action::PowersOff);
    let file = world.root().join("job.toml");
    let path = file.to_str().unwrap();
    let text = format!("memory = '16MiB'\n[vm]\ndisk = '{}'\n", image.display());
    std::fs::write(&file, &text).unwrap();
    let output = world.cli(0, &["apply", "--wait", "-f", path]).await.ok();
    assert_eq!(output, "up\n");
    for (invalid, line, word) in [
        ("floppy = '/a'\n", "line 4", "floppy"),
        ("vcpus = 0\n", "job.toml:2", "vm.vcpus"),
        ("append = 'quiet'\n", "job.toml:2", "vm.append"),
    ] {
        std::fs::write(&file, format!("{text}{invalid}")).unwrap();
        let refused = world.cli(0, &["apply", "-f", path]).await.fails(2);
        assert!(
            refused.contains(line) && refused.contains(word),
            "{refused}"
        );
    }
    world.end().await;
}

#[tokio::test]
async fn a_disk_is_uploaded_with_its_job() {
    if !qemu() {
        return;
    }
    let world = World::of(2).await;
    let image = disk(world.root(), Action::PowersOff);
    let file = format!("{}:images/a.img", image.display());
    let run = [
        "run",
        "--wait",
        "--constraint",
        "name=node-1",
        "--file",
        &file,
        "--vm",
        "images/a.img",
    ];
    let output = world.cli(0, &run).await;
    assert_eq!(
        (output.code, output.out.as_str()),
        (0, "up\n"),
        "{output:?}"
    );
    // A relative path that is not among the job's files is refused, and the error names the field.
    let refused = world
        .cli(0, &["run", "--vm", "images/a.img"])
        .await
        .fails(1);
    assert!(
        refused.contains("vm.disk") && refused.contains("--file"),
        "{refused}"
    );
    nothing_left(&world, 1).await;
    world.end().await;
}

/// Several tasks share a disk image, and none sees another's writes.
async fn each_writes_for_itself(format: &str) {
    let world = World::of(1).await;
    let raw = disk(world.root(), Action::Writes);
    let image = world.root().join(format!("disk.{format}"));
    let convert = ["convert", "-f", "raw", "-O", format];
    let paths = [raw.to_str().unwrap(), image.to_str().unwrap()];
    let made = crate::world::program("qemu-img", &[&convert[..], &paths].concat()).await;
    made.ok();
    let before = std::fs::read(&image).unwrap();
    let mut job = job(&image);
    job.count = 3;
    let job = world.client(0).submit(&job).await.unwrap().job;
    let finished = world.over(0, &job).await;
    all_succeeded_once(&finished, 3);
    for task in &finished.tasks {
        let output = world.cli(0, &["logs", &task.id]).await.ok();
        assert_eq!(output, format!("up\n{ON_DISK}bye\n"));
    }
    assert!(
        std::fs::read(&image).unwrap() == before,
        "the image was written to"
    );
    nothing_left(&world, 0).await;
    world.end().await;
}

#[tokio::test]
async fn guest_writes_are_discarded_with_the_task() {
    if !qemu() || !has_programs(&["qemu-img"]) {
        return;
    }
    each_writes_for_itself("raw").await;
    each_writes_for_itself("qcow2").await;
}

#[tokio::test]
async fn a_stop_presses_the_power_button_and_then_kills() {
    if !qemu() {
        return;
    }
    let world = World::of(1).await;
    for (action, grace, last_words) in [
        (Action::WaitsForTheButton, "60s", "up\nbye\n"),
        (Action::Halts, "300ms", "up\n"),
    ] {
        let mut job = job(&disk(world.root(), action));
        job.grace = Some(grace.into());
        let job = world.client(0).submit(&job).await.unwrap().job;
        let task = format!("{job}.0");
        wait_for_output(&world, 0, &task, "up\n").await;
        assert!(!machines(&world, 0).is_empty());
        world.cli(0, &["stop", &job]).await.ok();
        let finished = world.over(0, &job).await;
        assert_eq!(finished.tasks[0].state, TaskState::Stopped, "{finished:?}");
        assert_eq!(world.cli(0, &["logs", &task]).await.ok(), last_words);
        nothing_left(&world, 0).await;
    }
    world.end().await;
}

#[tokio::test]
async fn a_guest_that_restarts_itself_has_failed() {
    if !qemu() {
        return;
    }
    let world = World::of(1).await;
    let mut job = job(&disk(world.root(), Action::Restarts));
    job.restart = Some(RestartPolicy::OnFailure);
    job.attempts = Some(2);
    let job = world.client(0).submit(&job).await.unwrap().job;
    let finished = world.over(0, &job).await;
    let task = &finished.tasks[0];
    assert_eq!((task.state, task.exit_code), (TaskState::Failed, Some(1)));
    let reason = task.reason.as_deref().unwrap();
    assert!(reason.starts_with("the guest restarted itself"), "{reason}");
    assert_eq!(task.attempts, 2, "{task:?}");
    nothing_left(&world, 0).await;
    world.end().await;
}

#[tokio::test]
async fn an_unbootable_disk_fails_with_that_reason() {
    if !qemu() {
        return;
    }
    let world = World::of(1).await;
    let blank = world.root().join("blank.img");
    std::fs::write(&blank, vec![0; 1 << 20]).unwrap();
    let job = world.client(0).submit(&job(&blank)).await.unwrap().job;
    let finished = world.over(0, &job).await;
    let task = &finished.tasks[0];
    assert_eq!(task.state, TaskState::Failed);
    let reason = task.reason.as_deref().unwrap();
    assert!(reason.contains("the disk is not bootable"), "{reason}");
    nothing_left(&world, 0).await;
    world.end().await;
}

#[tokio::test]
async fn a_leaving_node_presses_the_power_button_too() {
    if !qemu() {
        return;
    }
    let mut world = World::of(2).await;
    let mut job = job(&disk(world.root(), Action::WaitsForTheButton));
    job.constraints = vec!["name=node-1".into()];
    let job = world.client(0).submit(&job).await.unwrap().job;
    let task = format!("{job}.0");
    wait_for_output(&world, 0, &task, "up\n").await;
    let log = log_of(&world, 1);
    assert!(world.fleet.leave(1).await.unwrap().success());
    assert_eq!(std::fs::read_to_string(log).unwrap(), "up\nbye\n");
    until_true("no machine is left", SOON, || {
        machines(&world, 1).is_empty()
    })
    .await;
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    world.end().await;
}

/// The only log of a member.
fn log_of(world: &World, at: usize) -> std::path::PathBuf {
    let logs = world.member(at).dir.join("tasks/logs");
    let directories = std::fs::read_dir(logs).unwrap().flatten();
    let files =
        directories.flat_map(|directory| std::fs::read_dir(directory.path()).unwrap().flatten());
    let mut out = files.map(|file| file.path());
    out.find(|path| path.extension().is_some_and(|end| end == "out"))
        .unwrap()
}

#[tokio::test]
async fn a_missing_disk_is_fetched_from_a_node_that_has_the_same_path() {
    if !qemu() {
        return;
    }
    if !is_root() {
        return skipped("only root may hide a directory from a node");
    }
    let root = crate::world::temp_dir();
    let (images, empty) = (root.path().join("images"), root.path().join("empty"));
    let open = images.join("open");
    for directory in [&images, &empty, &open] {
        std::fs::create_dir(directory).unwrap();
    }
    let image = disk(&open, Action::PowersOff);
    // This image is outside the directory that is shared with other nodes.
    let secret = disk(&images, Action::PowersOff);
    let script = format!(
        "#!/bin/sh\ncase \" $* \" in *' node-1 '*)\n\
         exec unshare -m sh -c 'mount --bind \"$0\" \"$1\" && shift && exec \"$@\"' {} {} {EXE} \"$@\";;\n\
         esac\nexec {EXE} \"$@\"\n",
        empty.display(),
        images.display(),
    );
    let program = root.path().join("starling");
    std::fs::write(&program, script).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&program, mode).unwrap();
    let flags = ["--vm-images", open.to_str().unwrap()];
    let world = World::start(root, &program, 2, &flags).await;
    let there = |image: &std::path::Path| {
        let mut job = job(image);
        job.constraints = vec!["name=node-1".into()];
        job
    };
    let refused = world.client(0).submit(&there(&secret)).await.unwrap().job;
    let refused = world.over(0, &refused).await;
    let reason = refused.tasks[0].reason.clone().unwrap_or_default();
    assert!(reason.contains("no such file on this node"), "{refused:?}");
    let mut job = there(&image);
    job.count = 3;
    let job = world.client(0).submit(&job).await.unwrap().job;
    let finished = world.over(0, &job).await;
    all_succeeded_once(&finished, 3);
    // All tasks share one assembled copy, stored in addition to its chunks.
    let whole = world.member(1).dir.join("content/whole");
    assert_eq!(std::fs::read_dir(whole).unwrap().count(), 1);
    nothing_left(&world, 1).await;
    world.end().await;
}
