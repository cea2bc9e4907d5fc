//! A Debian virtual machine that runs scripts sent over a serial port.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use data_encoding::BASE64;

use crate::{package, required_path, source};

/// Timeout for any guest operation. Guests are emulated, so they are many times slower than the host.
const GUEST_TIMEOUT: Duration = Duration::from_secs(300);
const AGENT_UNIT: &str = "[Unit]\nAfter=basic.target dbus.service\nDefaultDependencies=no\n\
                          [Service]\nExecStart=/usr/local/sbin/guest-agent\n";

/// The files of one test's guests, and the network link between them.
pub(crate) struct Lab {
    directory: tempfile::TempDir,
    kernel: PathBuf,
    root: Root,
}

/// The root file system of the guests.
enum Root {
    Initramfs(PathBuf),
    /// Each guest writes to its own snapshot of this image.
    Disk(PathBuf),
}

/// A virtual machine. Dropping it powers it off and, if the test failed, prints its console.
pub(crate) struct Guest {
    name: String,
    qemu: Child,
    console: PathBuf,
    serial: BufReader<UnixStream>,
}

/// The exit code and output of a script.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) code: i32,
    pub(crate) text: String,
}

/// Creates a directory whose subdirectory `over` has the files that a guest needs in addition to its root.
fn overlay(prepare: impl FnOnce(&Path)) -> Option<tempfile::TempDir> {
    let deb = package(".deb")?;
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("over/home/ann");
    fs::create_dir_all(&home).unwrap();
    fs::copy(&deb, home.join(deb.file_name().unwrap())).unwrap();
    prepare(&home);
    let programs = directory.path().join("over/usr/local/sbin");
    fs::create_dir_all(&programs).unwrap();
    fs::copy(source(".ci/guest-agent"), programs.join("guest-agent")).unwrap();
    Some(directory)
}

fn kernel_in(root: &Path) -> PathBuf {
    let boot = fs::read_dir(root.join("boot")).unwrap();
    let mut boot = boot.map(|entry| entry.unwrap().path());
    let is_kernel = |path: &PathBuf| path.to_str().is_some_and(|path| path.contains("/vmlinuz"));
    boot.find(is_kernel).expect("a kernel")
}

impl Root {
    fn qemu_arguments(&self) -> Vec<String> {
        match self {
            Self::Initramfs(archive) => vec!["-initrd".into(), archive.display().to_string()],
            Self::Disk(image) => vec![
                "-drive".into(),
                format!(
                    "id=root,if=none,format=raw,snapshot=on,file={}",
                    image.display()
                ),
                "-device".into(),
                "nvme,drive=root,serial=root".into(),
            ],
        }
    }

    const fn kernel_arguments(&self) -> &'static str {
        match self {
            Self::Initramfs(_) => "rdinit=/sbin/init",
            // The agent configures the network, and no device manager would report the serial port.
            Self::Disk(_) => {
                "root=/dev/nvme0n1 rw rootwait systemd.wants=guest-agent.service systemd.mask=systemd-networkd.service \
                 systemd.mask=systemd-networkd.socket \
                 systemd.mask=systemd-networkd-wait-online.service systemd.mask=serial-getty@ttyS0.service"
            }
        }
    }
}

impl Lab {
    /// Builds a root file system that contains the package. Returns `None` if there is no package.
    pub(crate) fn open() -> Option<Self> {
        Self::with_files(|_| {})
    }

    /// Like [`Self::open`]. `prepare` may change the home directory, which has the package.
    pub(crate) fn with_files(prepare: impl FnOnce(&Path)) -> Option<Self> {
        let directory = overlay(prepare)?;
        let kernel = kernel_in(&required_path("STARLING_TEST_KERNEL"));
        let base = required_path("STARLING_GUEST_ROOT");
        let root = directory.path().join("root.cpio");
        let script = "(cat \"$1\" && cd over && find . | cpio --quiet -o -H newc) >root.cpio";
        let made = Command::new("sh")
            .args(["-c", script, "sh"])
            .arg(base)
            .current_dir(directory.path())
            .status();
        assert!(made.unwrap().success());
        Some(Self {
            directory,
            kernel,
            root: Root::Initramfs(root),
        })
    }

    /// Like [`Self::open`], with Debian 13, its kernel and Docker.
    pub(crate) fn with_docker() -> Option<Self> {
        let directory = overlay(|_| {})?;
        let units = directory.path().join("over/etc/systemd/system");
        fs::create_dir_all(&units).unwrap();
        fs::write(units.join("guest-agent.service"), AGENT_UNIT).unwrap();
        let base = required_path("STARLING_MACHINE_ROOT");
        let script = "mkdir merged && mount -t overlay -o \"lowerdir=over:$1\" overlay merged && \
                      mkfs.ext4 -q -d merged disk 4G";
        let made = Command::new("unshare")
            .args(["--mount", "sh", "-c", script, "sh"])
            .arg(&base)
            .current_dir(directory.path())
            .status();
        assert!(made.unwrap().success());
        Some(Self {
            kernel: kernel_in(&base),
            root: Root::Disk(directory.path().join("disk")),
            directory,
        })
    }

    /// Starts a guest with the address `10.0.0.NUMBER`. The first guest must have the number 1.
    pub(crate) fn boot(&self, name: &str, number: u8) -> Guest {
        let at = |file: &str| self.directory.path().join(format!("{name}.{file}"));
        let (console, port) = (at("console"), at("port"));
        let cable = self.directory.path().join("cable");
        let end = if number == 1 { "on" } else { "off" };
        let root = self.root.kernel_arguments();
        let line = format!(
            "console=ttyS0 {root} quiet systemd.show_status=0 mitigations=off guest.name={name} \
             guest.address=10.0.0.{number}/24"
        );
        let qemu = Command::new("qemu-system-x86_64")
            .args([
                "-nodefaults",
                "-no-user-config",
                "-display",
                "none",
                "-no-reboot",
            ])
            // Newer processors are slower to emulate.
            .args([
                "-machine",
                "q35",
                "-cpu",
                "Nehalem",
                "-accel",
                "tcg,thread=multi",
            ])
            .args(["-smp", "1", "-m", "2800M"])
            .arg("-serial")
            .arg(format!("file:{}", console.display()))
            .arg("-serial")
            .arg(format!("unix:{},server=on,wait=off", port.display()))
            .arg("-netdev")
            .arg(format!(
                "stream,id=cable,server={end},addr.type=unix,addr.path={}",
                cable.display()
            ))
            .arg("-device")
            .arg(format!(
                "virtio-net-pci,netdev=cable,mac=52:54:00:00:00:0{number}"
            ))
            .arg("-kernel")
            .arg(&self.kernel)
            .args(self.root.qemu_arguments())
            .args(["-append", &line])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(at("errors")).unwrap())
            .spawn()
            .unwrap();
        let begun = Instant::now();
        let serial = loop {
            match UnixStream::connect(&port) {
                Ok(serial) if number > 1 || cable.exists() => break serial,
                _ => assert!(
                    begun.elapsed() < GUEST_TIMEOUT,
                    "{}",
                    fs::read_to_string(at("errors")).unwrap()
                ),
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        serial.set_read_timeout(Some(GUEST_TIMEOUT)).unwrap();
        Guest {
            name: name.to_owned(),
            qemu,
            console,
            serial: BufReader::new(serial),
        }
    }
}

impl Guest {
    /// Waits until the guest accepts scripts.
    pub(crate) fn ready(&mut self) {
        while self.line() != "READY" {}
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        let read = self.serial.read_line(&mut line);
        assert!(
            read.as_ref().is_ok_and(|length| *length > 0),
            "{} does not respond: {read:?}",
            self.name
        );
        line.trim_end().to_owned()
    }

    /// Runs a script as root with this standard input.
    pub(crate) fn run(&mut self, script: &str, input: &str) -> CommandResult {
        let begun = Instant::now();
        let order = format!(
            "{}\n{}\n",
            BASE64.encode(script.as_bytes()),
            BASE64.encode(input.as_bytes())
        );
        self.serial.get_mut().write_all(order.as_bytes()).unwrap();
        let answer = self.line();
        let (code, text) = answer.split_once(' ').unwrap_or((&answer, ""));
        let text = BASE64.decode(text.as_bytes()).unwrap();
        let output = CommandResult {
            code: code.parse().unwrap_or(-1),
            text: String::from_utf8_lossy(&text).into_owned(),
        };
        let took = begun.elapsed().as_secs_f32();
        let script = script.trim();
        eprintln!(
            "{}$ {script}\n{}[{}, {took:.1} s]",
            self.name, output.text, output.code
        );
        output
    }

    /// Runs a script, asserts that it succeeds, and returns its output.
    #[track_caller]
    pub(crate) fn ok(&mut self, script: &str) -> String {
        let output = self.run(script, "");
        assert_eq!(output.code, 0, "{script}: {output:#?}");
        output.text
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(crate) fn until(&mut self, script: &str) -> String {
        let timeout = GUEST_TIMEOUT.as_secs();
        self.ok(&format!(
            "for _ in $(seq {timeout}); do if out=$({script} 2>&1); then echo \"$out\"; exit; fi; sleep 1; done; \
             echo \"$out\"; exit 1"
        ))
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
        if std::thread::panicking() {
            let console = fs::read(&self.console).unwrap_or_default();
            eprintln!("{}: {}", self.name, String::from_utf8_lossy(&console));
        }
    }
}
