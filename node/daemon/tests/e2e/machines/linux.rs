//! A Linux guest with Debian's kernel and a generated initramfs.

use std::path::{Path, PathBuf};

use starling_api::{JobRequest, TaskState, VmRequest};
use starling_testing::{free_port, path_from, static_busybox};
use tokio::io::AsyncReadExt;

use super::guest::{nothing_left, qemu, wait_for_output};
use super::initrd::Archive;
use crate::world::{SOON, World, until};

/// The variable that names the directory of an unpacked kernel package.
const KERNEL: &str = "STARLING_TEST_KERNEL";

/// The modules that the guest loads, in dependency order: power button, panic reporting, network, and the cloud-init
/// volume.
const MODULES: [&str; 19] = [
    "drivers/acpi/button",
    "drivers/input/evdev",
    "drivers/misc/pvpanic/pvpanic",
    "drivers/misc/pvpanic/pvpanic-pci",
    "drivers/virtio/virtio_ring",
    "drivers/virtio/virtio",
    "drivers/virtio/virtio_pci_legacy_dev",
    "drivers/virtio/virtio_pci_modern_dev",
    "drivers/virtio/virtio_pci",
    "net/core/failover",
    "drivers/net/net_failover",
    "drivers/net/virtio_net",
    "net/packet/af_packet",
    "drivers/char/hw_random/virtio-rng",
    "drivers/block/virtio_blk",
    "fs/fat/fat",
    "fs/fat/vfat",
    "fs/nls/nls_ascii",
    "fs/nls/nls_cp437",
];

/// The guest's init script.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
while read module; do insmod /modules/$module.ko; done < /modules/list
case "$(cat /proc/cmdline)" in *test=panic*) echo c > /proc/sysrq-trigger ;; esac
ip link set eth0 up
ip addr add 10.0.2.15/24 dev eth0
while :; do echo "hello from inside" | nc -l -p 80; done &
mkdir /seed
mount -t vfat -o ro /dev/vda1 /seed && cat /seed/user-data /seed/meta-data
head -c 65536 /dev/vda1 | grep -q cidata && echo "the volume has its label"
button=$(grep -l "Power Button" /sys/class/input/event*/device/name | head -n 1 | cut -d / -f 5)
echo "up with $(nproc) processors"
head -c 1 /dev/input/$button > /dev/null
echo "powering down"
poweroff -f
"#;

struct Guest {
    kernel: PathBuf,
    initrd: PathBuf,
}

impl Guest {
    /// Builds the guest. Returns `None` if the kernel or busybox is missing.
    fn make(directory: &Path) -> Option<Self> {
        let root = path_from(KERNEL)?;
        let busybox = static_busybox()?;
        let kernel = only_in(&root.join("boot"), "vmlinuz-");
        let modules = ["lib/modules", "usr/lib/modules"].map(|path| root.join(path));
        let modules = modules.into_iter().find(|path| path.exists()).unwrap();
        let modules = only_in(&modules, "").join("kernel");
        let mut archive = Archive::default();
        for directory in ["bin", "dev", "proc", "sys", "modules"] {
            archive.directory(directory);
        }
        archive.file("bin/busybox", &std::fs::read(busybox).unwrap());
        let mut list = String::new();
        for module in MODULES {
            // A missing module is built into the kernel.
            if let Ok(bytes) = std::fs::read(modules.join(format!("{module}.ko"))) {
                let name = module.rsplit('/').next().unwrap();
                archive.file(&format!("modules/{name}.ko"), &bytes);
                list += &format!("{name}\n");
            }
        }
        archive.file("modules/list", list.as_bytes());
        archive.file("init", INIT.as_bytes());
        let initrd = directory.join("initrd.img");
        archive.write(&initrd);
        Some(Self { kernel, initrd })
    }

    fn job(&self, append: &str) -> JobRequest {
        let text = |path: &Path| Some(path.to_str().unwrap().to_owned());
        JobRequest {
            vm: Some(VmRequest {
                kernel: text(&self.kernel),
                initrd: text(&self.initrd),
                append: Some(format!("console=ttyS0 quiet {append}")),
                vcpus: Some(2),
                ..VmRequest::default()
            }),
            ..JobRequest::new([""; 0])
        }
    }
}

fn only_in(directory: &Path, prefix: &str) -> PathBuf {
    let entries = std::fs::read_dir(directory).unwrap().flatten();
    let mut paths = entries.map(|entry| entry.path());
    let begins = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with(prefix)
    };
    paths.find(begins).unwrap()
}

#[tokio::test]
async fn linux_boots_serves_a_port_and_powers_down_on_request() {
    if !qemu() {
        return;
    }
    let directory = crate::world::temp_dir();
    let Some(guest) = Guest::make(directory.path()) else {
        return;
    };
    let world = World::of(1).await;
    let port = free_port();
    let mut job = guest.job("");
    let user_data = "#cloud-config\nhostname: guest\n";
    job.vm.as_mut().unwrap().user_data = Some(user_data.into());
    job.ports = vec![format!("127.0.0.1:{port}:80")];
    job.grace = Some("60s".into());
    let job = world.client(0).submit(&job).await.unwrap().job;
    let task = format!("{job}.0");
    wait_for_output(&world, 0, &task, "up with 2 processors").await;
    let output = world.cli(0, &["logs", &task]).await.out.replace('\r', "");
    let meta_data = format!("instance-id: starling-{task}-");
    for part in [user_data, &meta_data, "the volume has its label"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    until("the guest serves", SOON, async || {
        let mut output = String::new();
        let address = ("127.0.0.1", port);
        let connection = tokio::net::TcpStream::connect(address).await;
        let mut connection = connection.map_err(|error| error.to_string())?;
        let read = connection.read_to_string(&mut output);
        let _ = tokio::time::timeout(SOON, read).await;
        if output == "hello from inside\n" {
            Ok(())
        } else {
            Err(output)
        }
    })
    .await;
    world.cli(0, &["stop", &job]).await.ok();
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].state, TaskState::Stopped, "{finished:?}");
    let output = world.cli(0, &["logs", &task]).await.ok();
    assert!(output.contains("powering down"), "{output}");
    nothing_left(&world, 0).await;
    world.end().await;
}

#[tokio::test]
async fn a_kernel_panic_is_distinguished_from_a_shutdown() {
    if !qemu() {
        return;
    }
    let directory = crate::world::temp_dir();
    let Some(guest) = Guest::make(directory.path()) else {
        return;
    };
    let world = World::of(1).await;
    let job = world.client(0).submit(&guest.job("test=panic")).await;
    let finished = world.over(0, &job.unwrap().job).await;
    let task = &finished.tasks[0];
    assert_eq!((task.state, task.exit_code), (TaskState::Failed, Some(1)));
    assert_eq!(task.reason.as_deref(), Some("the guest panicked"));
    nothing_left(&world, 0).await;
    world.end().await;
}
