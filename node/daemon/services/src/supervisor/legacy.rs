//! The descriptors of a daemon without a proxy (0.3.0). At a reload, it sends them into a Unix socket that becomes the
//! standard input of this one.

use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketType, recvmsg, sockopt,
};
use starling_proxy::protocol::Label;
use starling_wire::codec;

/// Descriptors per message.
const BATCH: usize = 250;
/// Maximum size of the labels of one message, in bytes.
const MAX_LABELS: usize = 64 * 1024;

/// The descriptors in `socket`. Any other kind of file yields none, and is left unread.
pub(super) fn inherit(socket: impl AsFd) -> Vec<(Label, OwnedFd)> {
    if sockopt::socket_type(&socket) != Ok(SocketType::SEQPACKET) {
        return Vec::new();
    }
    std::iter::from_fn(|| receive(&socket)).flatten().collect()
}

/// The next batch; `None` at the end. A batch that cannot be decoded is closed and comes back empty.
fn receive(socket: impl AsFd) -> Option<Vec<(Label, OwnedFd)>> {
    let mut labels = vec![0; MAX_LABELS];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let data = &mut [IoSliceMut::new(&mut labels)];
    let size = recvmsg(socket, data, &mut control, flags).ok()?.bytes;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    let labels: Vec<Label> = codec::decode_shared(&labels[..size], MAX_LABELS).unwrap_or_default();
    (size > 0).then(|| labels.into_iter().zip(descriptors).collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{IoSlice, Read as _, Write as _};

    use rustix::net::{
        AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, sendmsg,
        socketpair,
    };

    use super::*;

    #[test]
    fn recorded_labels_are_read_with_their_descriptors() {
        let (sender, receiver) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )
        .unwrap();
        let (mut space, files) = (
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))],
            [sender.as_fd(); 2],
        );
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        let labels = b"\x82\xa1\x69Namespace\x07\x67Relayed";
        sendmsg(
            &sender,
            &[IoSlice::new(labels)],
            &mut control,
            SendFlags::empty(),
        )
        .unwrap();
        let labels = Vec::from_iter(inherit(receiver).into_iter().map(|it| it.0));
        assert_eq!(labels, [Label::Namespace(7), Label::Relayed]);
    }

    #[test]
    fn an_ordinary_standard_input_is_left_unread() {
        let (mut near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
        near.write_all(b"x").unwrap();
        assert!(inherit(&far).is_empty());
        assert_eq!(far.read(&mut [0]).unwrap(), 1);
    }
}
