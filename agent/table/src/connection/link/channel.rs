//! Frames the messages of a link on a non-blocking Unix stream.
//!
//! A message is UTF-8 text that ends with a NUL byte. If a sealed memory file accompanies a message,
//! the file has the text, and its owner is the sender.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::socket::{
    self, AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType,
    UnixAddr, sockopt,
};

use crate::limits::LINK_MESSAGE_BYTES;
use crate::storage::file::path_with_suffix;

const IMMUTABLE: SealFlag = SealFlag::F_SEAL_WRITE
    .union(SealFlag::F_SEAL_GROW)
    .union(SealFlag::F_SEAL_SHRINK);

/// The size from which a message may exceed the socket's buffer.
const LARGE_MESSAGE_BYTES: usize = 64 << 10;

/// The kernel's limit on the descriptors in one message. With less room, they could not be closed.
const SCM_MAX_FD: usize = 253;

/// Returns the path at which the agent that writes `table` accepts links.
#[must_use]
pub fn socket_path(table: &Path) -> PathBuf {
    path_with_suffix(table, ".link")
}

/// Returns an immutable memory file with `text`, which belongs to the calling user.
pub(super) fn seal(text: &str) -> io::Result<File> {
    let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
    let mut file = File::from(memfd_create("watchfire", flags)?);
    file.write_all(text.as_bytes())?;
    fcntl(&file, FcntlArg::F_ADD_SEALS(IMMUTABLE))?;
    Ok(file)
}

fn invalid(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

/// One end of a link's connection. No method blocks.
#[derive(Debug)]
pub struct Channel {
    socket: OwnedFd,
    input: Vec<u8>,
    /// The number of bytes at the start of `input` that are known not to end a message.
    scanned: usize,
    attachment: Option<File>,
    output: VecDeque<Arc<str>>,
    /// The number of bytes of the first item of `output` that have been sent.
    sent: usize,
}

/// A received message.
#[derive(Debug)]
pub struct Message {
    /// The ID of the user who wrote the message, according to the kernel.
    pub sender: u32,
    bytes: Vec<u8>,
    attachment: Option<File>,
}

impl Message {
    /// Returns the message's text.
    ///
    /// # Errors
    /// Fails if the text is not UTF-8, or is longer than `limit` bytes.
    pub fn into_text(mut self, limit: usize) -> io::Result<String> {
        if let Some(file) = self.attachment {
            let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
            if length > limit.min(LINK_MESSAGE_BYTES) {
                return Err(invalid("the message is too large"));
            }
            self.bytes = vec![0; length];
            file.read_exact_at(&mut self.bytes, 0)?;
        }
        String::from_utf8(self.bytes).map_err(|_| invalid("the message is not UTF-8"))
    }
}

impl Channel {
    /// Wraps a connected Unix stream `socket`.
    #[must_use]
    pub const fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            input: Vec::new(),
            scanned: 0,
            attachment: None,
            output: VecDeque::new(),
            sent: 0,
        }
    }

    pub(crate) fn connect(path: &Path) -> nix::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let stream = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        socket::connect(stream.as_raw_fd(), &UnixAddr::new(path)?)?;
        Ok(Self::new(stream))
    }

    /// Fails unless the listener is a user from whom a reader accepts `table`: root, this process's user, or
    /// the owner of the table's directory.
    pub(crate) fn verify_listener(&self, table: &Path) -> io::Result<()> {
        let user = socket::getsockopt(&self.socket, sockopt::PeerCredentials)?.uid();
        let owner = table.parent().unwrap_or(table).metadata()?.uid();
        match [0, nix::unistd::geteuid().as_raw(), owner].contains(&user) {
            true => Ok(()),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    /// Sends the message `text` on an idle channel. A large one goes into a file, because it would otherwise
    /// take many calls of [`flush`](Self::flush).
    pub(crate) fn send_at_once(&mut self, text: String) -> io::Result<()> {
        let send_file = || seal(&text).and_then(|file| self.send_sealed(&file));
        if text.len() < LARGE_MESSAGE_BYTES || send_file().is_err() {
            self.queue(text.into());
        }
        self.flush()
    }

    /// Queues the message `text`. To bound the queue, call this only while the channel
    /// [is idle](Self::is_idle).
    pub fn queue(&mut self, text: Arc<str>) {
        self.output.extend([text, "\0".into()]);
    }

    /// Returns whether all queued messages have been sent.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.output.is_empty()
    }

    /// Sends as much of the queue as the socket accepts.
    ///
    /// # Errors
    /// Fails if the connection has ended.
    pub fn flush(&mut self) -> io::Result<()> {
        while let Some(text) = self.output.front() {
            match self.send(&text.as_bytes()[self.sent..], &[]) {
                Err(Errno::EAGAIN) => break,
                count => self.sent += count?,
            }
            if self.sent == text.len() {
                self.output.pop_front();
                self.sent = 0;
            }
        }
        Ok(())
    }

    /// Sends the result of [`seal`] as a message. The channel must be idle.
    pub(super) fn send_sealed(&self, file: &File) -> io::Result<()> {
        self.send(b"\0", &[ControlMessage::ScmRights(&[file.as_raw_fd()])])?;
        Ok(())
    }

    fn send(&self, bytes: &[u8], control: &[ControlMessage<'_>]) -> nix::Result<usize> {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let stream = self.socket.as_raw_fd();
        socket::sendmsg::<()>(stream, &[IoSlice::new(bytes)], control, flags, None)
    }

    /// Returns the next message, or `None` if it has not arrived completely.
    ///
    /// # Errors
    /// Fails if the connection has ended. The kind of the error is `InvalidData` if the message is
    /// longer than `limit` bytes, or has an invalid attachment.
    pub fn receive(&mut self, limit: usize) -> io::Result<Option<Message>> {
        loop {
            let end = self.input[self.scanned..]
                .iter()
                .position(|&byte| byte == 0);
            self.scanned = end.map_or(self.input.len(), |end| self.scanned + end);
            if self.scanned > limit {
                return Err(invalid("the message is too large"));
            }
            if end.is_some() {
                break;
            }
            match self.read_more() {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(Errno::EAGAIN) => return Ok(None),
                result => result?,
            };
        }
        let rest = self.input.split_off(std::mem::take(&mut self.scanned) + 1);
        let mut bytes = std::mem::replace(&mut self.input, rest);
        bytes.pop();
        let attachment = self.attachment.take_if(|_| bytes.is_empty());
        let sender = match &attachment {
            None => socket::getsockopt(&self.socket, sockopt::PeerCredentials)?.uid(),
            Some(file) => {
                let seals = fcntl(file, FcntlArg::F_GET_SEALS).map(SealFlag::from_bits_truncate);
                if !seals.is_ok_and(|seals| seals.contains(IMMUTABLE)) {
                    return Err(invalid("the attached file is not sealed"));
                }
                file.metadata()?.uid()
            }
        };
        Ok(Some(Message {
            sender,
            bytes,
            attachment,
        }))
    }

    fn read_more(&mut self) -> nix::Result<usize> {
        let mut chunk = [0; 8 << 10];
        let mut slices = [IoSliceMut::new(&mut chunk)];
        let mut control = nix::cmsg_space!([RawFd; SCM_MAX_FD]);
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
        let stream = self.socket.as_raw_fd();
        let received = socket::recvmsg::<()>(stream, &mut slices, Some(&mut control), flags)?;
        for message in received.cmsgs()? {
            if let ControlMessageOwned::ScmRights(descriptors) = message {
                for descriptor in descriptors {
                    // SAFETY: The kernel has just created the descriptor, so nothing else owns it.
                    self.attachment = Some(unsafe { File::from_raw_fd(descriptor) });
                }
            }
        }
        let count = received.bytes;
        self.input.extend_from_slice(&chunk[..count]);
        Ok(count)
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    fn pair() -> [Channel; 2] {
        <[_; 2]>::from(UnixStream::pair().unwrap()).map(|stream| Channel::new(stream.into()))
    }

    #[test]
    fn a_message_that_exceeds_the_socket_buffer_arrives_whole() {
        let [mut sender, mut receiver] = pair();
        let texts = ["x".repeat(1 << 20), "next".to_owned()];
        texts
            .iter()
            .for_each(|text| sender.queue(text.as_str().into()));
        let mut received = Vec::new();
        while received.len() < texts.len() {
            sender.flush().unwrap();
            let message = receiver.receive(1 << 20).unwrap();
            received.extend(message.map(|message| message.into_text(1 << 20).unwrap()));
        }
        assert_eq!(received, texts);
    }

    #[test]
    fn only_a_sealed_file_speaks_for_its_owner() {
        let [sender, mut receiver] = pair();
        sender.send_sealed(&seal("text").unwrap()).unwrap();
        assert_eq!(
            receiver.receive(0).unwrap().unwrap().into_text(4).unwrap(),
            "text"
        );
        sender.send_sealed(&tempfile::tempfile().unwrap()).unwrap();
        assert_eq!(
            receiver.receive(0).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
