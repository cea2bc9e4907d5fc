//! Messages with file descriptors on a Unix stream socket. A frame has the length of its CBOR in four bytes, the number of
//! its descriptors in one, and the CBOR.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_wire::codec;
use tokio::io::Interest;
use tokio::net::UnixStream;

const HEADER: usize = 5;
/// Maximum size of a message in bytes.
const MAX_MESSAGE: usize = 256 << 20;
const MAX_DESCRIPTORS: usize = 2;
/// Minimum size of a read in bytes.
const READ_SIZE: usize = 8 << 10;

pub fn split(socket: UnixStream) -> (Reader, Writer) {
    let socket = Arc::new(socket);
    let reader = Reader {
        socket: Arc::clone(&socket),
        bytes: Vec::new(),
        descriptors: VecDeque::new(),
    };
    (reader, Writer(socket))
}

#[derive(Debug)]
pub struct Writer(Arc<UnixStream>);

impl Writer {
    /// Not cancel safe: drop the writer after cancelling.
    pub async fn send(
        &mut self,
        message: &impl Serialize,
        descriptors: &[impl AsFd],
    ) -> io::Result<()> {
        let descriptors = Vec::from_iter(descriptors.iter().map(AsFd::as_fd));
        self.write(&codec::encode(message), &descriptors).await
    }

    /// Sends a message without descriptors.
    pub async fn tell(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.write(&codec::encode(message), &[]).await
    }

    async fn write(&mut self, body: &[u8], mut descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        if body.len() > MAX_MESSAGE || descriptors.len() > MAX_DESCRIPTORS {
            return Err(io::Error::other("the message is too large"));
        }
        let (length, count) = ((body.len() as u32).to_be_bytes(), descriptors.len() as u8);
        let frame = [&length, &[count][..], body].concat();
        let mut rest = &frame[..];
        while !rest.is_empty() {
            let send = || {
                let mut space =
                    [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                if !descriptors.is_empty() {
                    control.push(SendAncillaryMessage::ScmRights(descriptors));
                }
                let data = [IoSlice::new(rest)];
                Ok(sendmsg(&self.0, &data, &mut control, SendFlags::NOSIGNAL)?)
            };
            let sent = self.0.async_io(Interest::WRITABLE, send).await?;
            (rest, descriptors) = (&rest[sent..], &[]);
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct Reader {
    socket: Arc<UnixStream>,
    bytes: Vec<u8>,
    descriptors: VecDeque<OwnedFd>,
}

impl Reader {
    /// The next message that this version knows. It lacks descriptors if too many files are open. Cancel safe.
    pub async fn next<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<OwnedFd>)> {
        loop {
            let Some(&[a, b, c, d, count]) = self.bytes.first_chunk::<HEADER>() else {
                self.fill(0).await?;
                continue;
            };
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            if length > MAX_MESSAGE {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let Some(body) = self.bytes.get(HEADER..HEADER + length) else {
                self.fill(length).await?;
                continue;
            };
            let message = codec::decode_shared(body, MAX_MESSAGE);
            self.bytes.drain(..HEADER + length);
            self.bytes.shrink_to(READ_SIZE);
            let count = self.descriptors.len().min(count.into());
            let descriptors = self.descriptors.drain(..count).collect();
            match message {
                Ok(message) => return Ok((message, descriptors)),
                Err(error) => tracing::debug!(%error, "skipping a message of another version"),
            }
        }
    }

    /// Whether more bytes have been read than returned.
    pub(crate) const fn has_more(&self) -> bool {
        !self.bytes.is_empty()
    }

    async fn fill(&mut self, expected: usize) -> io::Result<()> {
        let (socket, descriptors) = (&self.socket, &mut self.descriptors);
        let receive = || {
            let mut bytes = vec![0; expected.clamp(READ_SIZE, 32 * READ_SIZE)];
            let mut space =
                [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let data = &mut [IoSliceMut::new(&mut bytes)];
            let count = recvmsg(socket, data, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(received) = message {
                    descriptors.extend(received);
                }
            }
            bytes.truncate(count);
            Ok(bytes)
        };
        let bytes = socket.async_io(Interest::READABLE, receive).await?;
        if bytes.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.bytes.extend(bytes);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[tokio::test]
    async fn descriptors_stay_with_their_messages_between_large_and_unknown_ones() {
        let (near, far) = UnixStream::pair().unwrap();
        let ((_, mut writer), (mut reader, _)) = (split(near), split(far));
        let [null, zero] = ["/dev/null", "/dev/zero"].map(|path| File::open(path).unwrap());
        let large = "x".repeat(3 << 20);
        let send = async {
            writer.send(&large, &[&null]).await.unwrap();
            writer.send(&7, &[&null, &null]).await.unwrap();
            writer.tell(&"plain").await.unwrap();
            writer.send(&"last", &[&zero]).await.unwrap();
        };
        let receive = async {
            for (text, file) in [
                (&*large, Some(&null)),
                ("plain", None),
                ("last", Some(&zero)),
            ] {
                let (message, received) = reader.next::<String>().await.unwrap();
                let device = |file: &File| file.metadata().unwrap().rdev();
                let received = received.into_iter().map(|it| device(&it.into()));
                assert!(message == text && received.eq(file.map(device)));
            }
        };
        tokio::join!(send, receive);
    }
}
