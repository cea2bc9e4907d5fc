//! A guest that boots in a fraction of a second, even emulated: a disk whose boot sector says something
//! on the serial console and does one thing.

use std::path::{Path, PathBuf};

use starling_api::{JobRequest, VmRequest};

use crate::needs::{Part, need};
use crate::world::{SOON, World, skipped, until};

/// Set where a test that is skipped must fail.
const NEEDED: &str = "STARLING_NEED_QEMU";
/// The smallest disk that the firmware reads.
const DISK: usize = 1 << 20;
/// Where the boot sector keeps what it says first and last, and what it does; texts end in a zero.
const FIRST: usize = 0x100;
const LAST: usize = 0x180;
const DOES: usize = 0x1fd;
/// What the second sector of each disk says.
pub(crate) const ON_DISK: &str = "as it was\n";

/// What a guest does after its first word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Does {
    /// It powers off.
    PowersOff = b'o' as isize,
    /// It restarts itself.
    Restarts = b'r' as isize,
    /// It stands still, and hears nothing.
    Stands = b's' as isize,
    /// It waits for the power button, says its last word, and powers off.
    WaitsForTheButton = b'b' as isize,
    /// It says what the second sector holds, writes its last word there, reads it again, says it, and
    /// powers off.
    Writes = b'w' as isize,
}

/// The code of the boot sector, for a processor in its first mode, with the texts at 0x7d00 and 0x7d80.
#[rustfmt::skip]
const CODE: [u8; 178] = [
    // 7c00: interrupts off, all segments 0, the stack below; the drive's number is kept
    0xfa, 0xfc, 0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0, 0x8e, 0xd0, 0xbc, 0x00, 0x7c,
    0x88, 0x16, 0xfc, 0x7d,
    // say the first word
    0xbe, 0x00, 0x7d, 0xe8, 0x83, 0x00,
    // what to do: o, r, b, w, or else stand still
    0xa0, 0xfd, 0x7d, 0x3c, b'o', 0x74, 0x10, 0x3c, b'r', 0x74, 0x15,
    0x3c, b'b', 0x74, 0x19, 0x3c, b'w', 0x74, 0x2f,
    // 7c2a: stand still
    0xfa, 0xf4, 0xeb, 0xfc,
    // 7c2e: off: 0x2000 (sleep, deepest) to port 0x604, the power controller
    0xba, 0x04, 0x06, 0xb8, 0x00, 0x20, 0xef, 0xeb, 0xf3,
    // 7c37: restart: 6 to port 0xcf9
    0xba, 0xf9, 0x0c, 0xb0, 0x06, 0xee, 0xeb, 0xeb,
    // 7c3f: the button: let it be told at port 0x602, look at port 0x600 with each tick of the clock
    0xba, 0x02, 0x06, 0xb8, 0x00, 0x01, 0xef, 0xfb, 0xf4, 0xba, 0x00, 0x06, 0xed,
    0xa9, 0x00, 0x01, 0x74, 0xf5, 0xbe, 0x80, 0x7d, 0xe8, 0x43, 0x00, 0xeb, 0xd5,
    // 7c59: read the second sector to 0x8000 and say it
    0xb8, 0x01, 0x02, 0xe8, 0x2a, 0x00, 0xbe, 0x00, 0x80, 0xe8, 0x35, 0x00,
    // write the last word there; forget it, read it, say it
    0xbf, 0x00, 0x80, 0xbe, 0x80, 0x7d, 0xb9, 0x40, 0x00, 0xf3, 0xa4,
    0xb8, 0x01, 0x03, 0xe8, 0x13, 0x00, 0xc6, 0x06, 0x00, 0x80, 0x00,
    0xb8, 0x01, 0x02, 0xe8, 0x08, 0x00, 0xbe, 0x00, 0x80, 0xe8, 0x13, 0x00, 0xeb, 0xa5,
    // 7c89: a sector to or from 0x8000, by the firmware; stand still if that fails
    0xbb, 0x00, 0x80, 0xb9, 0x02, 0x00, 0x30, 0xf6, 0x8a, 0x16, 0xfc, 0x7d, 0xcd, 0x13,
    0x72, 0x91, 0xc3,
    // 7c9a: say a text: each byte to port 0x3f8 when port 0x3fd says that there is room
    0xac, 0x84, 0xc0, 0x74, 0x12, 0x88, 0xc4, 0xba, 0xfd, 0x03, 0xec, 0xa8, 0x20, 0x74, 0xfb,
    0xba, 0xf8, 0x03, 0x88, 0xe0, 0xee, 0xeb, 0xe9, 0xc3,
];

/// Makes the disk of a guest that says `up`, does something, and says `bye` if it comes to that.
pub(crate) fn disk(folder: &Path, does: Does) -> PathBuf {
    let mut disk = vec![0; DISK];
    let mut put = |at: usize, bytes: &[u8]| disk[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, &CODE);
    put(FIRST, b"up\n");
    put(LAST, b"bye\n");
    put(DOES, &[does as u8, 0x55, 0xaa]);
    put(512, ON_DISK.as_bytes());
    let path = folder.join(format!("{does:?}.img"));
    std::fs::write(&path, disk).unwrap();
    path
}

/// A job whose tasks are virtual machines with this disk.
pub(crate) fn job(disk: &Path) -> JobRequest {
    JobRequest {
        vm: Some(VmRequest {
            disk: Some(disk.to_str().unwrap().to_owned()),
            ..VmRequest::default()
        }),
        memory: Some("16MiB".into()),
        ..JobRequest::new([""; 0])
    }
}

/// Whether there is a QEMU to test with.
pub(crate) fn qemu() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let there = std::env::split_paths(&path).any(|dir| dir.join("qemu-system-x86_64").exists());
    or_skipped(there.then_some(()), "there is no qemu-system-x86_64").is_some()
}

/// What is there; or, where it is not needed, a word about why it is not.
pub(crate) fn or_skipped<T>(there: Option<T>, why: &str) -> Option<T> {
    need(Part::VirtualMachines);
    if there.is_none() {
        let needed = std::env::var_os(NEEDED).is_some();
        assert!(
            !needed,
            "{NEEDED} is set, but virtual machines cannot be tested: {why}"
        );
        skipped(&format!("virtual machines cannot be tested: {why}"));
    }
    there
}

/// Waits until a task's console holds a text.
pub(crate) async fn says(world: &World, at: usize, task: &str, text: &str) {
    until("the guest says it", SOON, async || {
        let said = world.cli(at, &["logs", task]).await.out;
        if said.contains(text) {
            Ok(())
        } else {
            Err(said)
        }
    })
    .await;
}

/// Waits until nothing is left of a member's virtual machines: no process, no file.
pub(crate) async fn nothing_left(world: &World, at: usize) {
    let work = world.member(at).dir.join("tasks/work");
    until("nothing is left", SOON, async || {
        let files = std::fs::read_dir(&work).unwrap().flatten();
        let mut left: Vec<_> = files
            .map(|file| file.path().display().to_string())
            .collect();
        left.extend(machines(world, at));
        if left.is_empty() {
            Ok(())
        } else {
            Err(left.join("\n"))
        }
    })
    .await;
}

/// The processes that run virtual machines of a member.
pub(crate) fn machines(world: &World, at: usize) -> Vec<String> {
    let mut all = crate::world::processes_in(&world.member(at).dir.join("tasks/work"));
    all.retain(|line| line.contains("-machine q35"));
    all
}
