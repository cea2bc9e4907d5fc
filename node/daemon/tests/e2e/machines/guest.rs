//! A guest that boots in a fraction of a second, even when emulated. Its boot sector prints to the serial console and
//! performs one action.

use std::path::{Path, PathBuf};

use starling_api::{JobRequest, VmRequest};
use starling_testing::has_programs;

use crate::needs::{Part, need};
use crate::world::{SOON, World, until};

/// The smallest disk that the firmware reads.
const DISK: usize = 1 << 20;
/// Offsets in the boot sector of the first message, the last message and the action. Messages are NUL-terminated.
const FIRST: usize = 0x100;
const LAST: usize = 0x180;
const ACTION: usize = 0x1fd;
/// The initial content of each disk's second sector.
pub(crate) const ON_DISK: &str = "as it was\n";

/// The action that a guest performs after its first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Powers off.
    PowersOff = b'o' as isize,
    /// Reboots.
    Restarts = b'r' as isize,
    /// Halts, and ignores the power button.
    Halts = b's' as isize,
    /// Waits for the power button, prints its last message, and powers off.
    WaitsForTheButton = b'b' as isize,
    /// Prints the second sector, overwrites it with the last message, reads and prints it again, and powers off.
    Writes = b'w' as isize,
}

/// The boot sector's real-mode code. The messages are at 0x7d00 and 0x7d80.
#[rustfmt::skip]
const CODE: [u8; 178] = [
    // 7c00: interrupts off, all segments 0, the stack below; save the drive number
    0xfa, 0xfc, 0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0, 0x8e, 0xd0, 0xbc, 0x00, 0x7c,
    0x88, 0x16, 0xfc, 0x7d,
    // print the first message
    0xbe, 0x00, 0x7d, 0xe8, 0x83, 0x00,
    // dispatch on the action: o, r, b, w, or else halt
    0xa0, 0xfd, 0x7d, 0x3c, b'o', 0x74, 0x10, 0x3c, b'r', 0x74, 0x15,
    0x3c, b'b', 0x74, 0x19, 0x3c, b'w', 0x74, 0x2f,
    // 7c2a: halt
    0xfa, 0xf4, 0xeb, 0xfc,
    // 7c2e: off: 0x2000 (sleep, deepest) to port 0x604, the power controller
    0xba, 0x04, 0x06, 0xb8, 0x00, 0x20, 0xef, 0xeb, 0xf3,
    // 7c37: restart: 6 to port 0xcf9
    0xba, 0xf9, 0x0c, 0xb0, 0x06, 0xee, 0xeb, 0xeb,
    // 7c3f: power button: enable the event at port 0x602, poll port 0x600 on each timer tick
    0xba, 0x02, 0x06, 0xb8, 0x00, 0x01, 0xef, 0xfb, 0xf4, 0xba, 0x00, 0x06, 0xed,
    0xa9, 0x00, 0x01, 0x74, 0xf5, 0xbe, 0x80, 0x7d, 0xe8, 0x43, 0x00, 0xeb, 0xd5,
    // 7c59: read the second sector to 0x8000 and print it
    0xb8, 0x01, 0x02, 0xe8, 0x2a, 0x00, 0xbe, 0x00, 0x80, 0xe8, 0x35, 0x00,
    // write the last message there; clear the buffer, read the sector again, print it
    0xbf, 0x00, 0x80, 0xbe, 0x80, 0x7d, 0xb9, 0x40, 0x00, 0xf3, 0xa4,
    0xb8, 0x01, 0x03, 0xe8, 0x13, 0x00, 0xc6, 0x06, 0x00, 0x80, 0x00,
    0xb8, 0x01, 0x02, 0xe8, 0x08, 0x00, 0xbe, 0x00, 0x80, 0xe8, 0x13, 0x00, 0xeb, 0xa5,
    // 7c89: transfer a sector to or from 0x8000 through the BIOS; halt on failure
    0xbb, 0x00, 0x80, 0xb9, 0x02, 0x00, 0x30, 0xf6, 0x8a, 0x16, 0xfc, 0x7d, 0xcd, 0x13,
    0x72, 0x91, 0xc3,
    // 7c9a: print a string: write each byte to port 0x3f8 once port 0x3fd reports that the UART is ready
    0xac, 0x84, 0xc0, 0x74, 0x12, 0x88, 0xc4, 0xba, 0xfd, 0x03, 0xec, 0xa8, 0x20, 0x74, 0xfb,
    0xba, 0xf8, 0x03, 0x88, 0xe0, 0xee, 0xeb, 0xe9, 0xc3,
];

/// Creates the disk of a guest that prints `up` and performs an action. Its last message is `bye`.
pub(crate) fn disk(directory: &Path, action: Action) -> PathBuf {
    let mut disk = vec![0; DISK];
    let mut put = |at: usize, bytes: &[u8]| disk[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, &CODE);
    put(FIRST, b"up\n");
    put(LAST, b"bye\n");
    put(ACTION, &[action as u8, 0x55, 0xaa]);
    put(512, ON_DISK.as_bytes());
    let path = directory.join(format!("{action:?}.img"));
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

/// Whether QEMU is installed. If not, the test is skipped.
pub(crate) fn qemu() -> bool {
    need(Part::VirtualMachines);
    has_programs(&["qemu-system-x86_64"])
}

/// Waits until a task's console output contains `text`.
pub(crate) async fn wait_for_output(world: &World, at: usize, task: &str, text: &str) {
    until("the guest prints the text", SOON, async || {
        let output = world.cli(at, &["logs", task]).await.out;
        if output.contains(text) {
            Ok(())
        } else {
            Err(output)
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
