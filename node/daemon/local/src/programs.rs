//! Other programs that the daemon runs for itself.

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Child;

/// Maximum size of an output that is kept, in bytes.
const MAX_TAIL: usize = 64 << 10;

/// The leader of a process group. Dropping it kills the group, unless the leader has been reaped.
pub struct Group(pub Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

/// The end of an output.
pub async fn tail(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let (Some(mut pipe), mut kept) = (pipe, Vec::new()) else {
        return String::new();
    };
    while pipe.read_buf(&mut kept).await.is_ok_and(|count| count > 0) {
        kept.drain(..kept.len().saturating_sub(MAX_TAIL));
    }
    String::from_utf8_lossy(&kept).into_owned()
}
