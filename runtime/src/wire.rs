//! Wire protocol between the node agent and a pod's helper (its shim process): length-prefixed JSON frames on a Unix
//! socket. File descriptors are passed with a frame's first byte.
//!
//! A connection carries one request. The response is one [`Reply`]; `Watch` and `Exec` send several. Container input
//! and output flow through the passed descriptors, never through messages, which avoids a copy.

use crate::spec::{ContainerSpec, ExecSpec, PodState};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

/// Maximum frame size, far larger than any container's environment.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Name of the socket in a pod's directory.
pub const SOCKET: &str = "s";

/// In a container's directory: its root, in its own mount namespace. The overlay hides only its work directory, and
/// needs no other mount point.
pub const ROOT_DIR: &str = "work";
/// In a container's directory: the content of the image's `VOLUME` paths.
pub const IMAGE_VOLUMES_DIR: &str = "image-volumes";

/// A request to a helper.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Create and start a container. The reply is sent once its program has started or failed. If two descriptors are
    /// passed, output is copied to them from the first byte, as with `Attach`.
    Start(Box<StartRequest>),
    /// Run a program in a container. Three descriptors (stdin, stdout, stderr) are passed, unless a terminal is
    /// requested, whose master is returned with the reply. `Exited` follows. Closing the connection kills the program.
    Exec(ExecSpec),
    /// Copy a container's further output to two descriptors. The reply carries its stdin or terminal.
    Attach { container: String },
    /// Send a signal to a container's first process, or to all of them.
    Signal { container: String, signal: i32, all: bool },
    /// The pod's state, now and after every change.
    Watch,
    /// Remove a container, killing it first if it is running.
    Remove { container: String },
    /// Kill all containers and exit the helper.
    Stop,
    /// Like `Stop`, but when this connection closes. For owners that do not recover their pods.
    Hold,
    /// Let the containers run until CLOCK_BOOTTIME reaches this many milliseconds, or a later deadline set earlier.
    /// They are then frozen, or killed permanently without `freeze`. Frozen containers resume on a renewal with
    /// `freeze`, and are killed on one without. COMPAT(0.1): those helpers always kill.
    Lease {
        deadline_boottime_ms: u64,
        #[serde(default)]
        freeze: bool,
    },
    /// Let the containers run without a lease. COMPAT(0.1): those helpers do not know this request.
    Release,
    /// Move the deadline of an existing lease, and resume frozen containers. It arms no lease. COMPAT(0.2): those
    /// helpers do not know this request.
    ExtendLease { deadline_boottime_ms: u64 },
}

/// Everything needed for a container that is not in its specification.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StartRequest {
    pub spec: ContainerSpec,
    /// Directory in which the layer directories are.
    pub layers_dir: String,
    /// Layer directories, the top one first.
    pub layers: Vec<String>,
    /// The container's own directory, with `upper` and `work` in it.
    pub dir: String,
    /// cgroup directories, already created and with limits set.
    pub cgroup: crate::cgroup::Cgroup,
    /// The image's `VOLUME` paths. COMPAT(0.1): those helpers leave them in the writable layer.
    #[serde(default)]
    pub image_volumes: Vec<String>,
}

/// A helper's response.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Failed(String),
    /// A container with hooks is mounted, and waits on the passed socket for the result of those on the host, as JSON.
    Mounted {
        pid: i32,
    },
    Started {
        pid: i32,
    },
    Exited {
        code: i32,
    },
    State(PodState),
}

/// Encodes a message as a frame.
pub fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let body = serde_json::to_vec(message)?;
    let mut frame = Vec::with_capacity(4 + body.len());
    frame.extend_from_slice(&(body.len() as u32).to_be_bytes());
    frame.extend_from_slice(&body);
    Ok(frame)
}

/// Buffers bytes until a frame is complete.
#[derive(Default)]
pub struct Decoder {
    bytes: Vec<u8>,
    pub fds: Vec<OwnedFd>,
}

impl Decoder {
    /// The next message, if it is complete.
    pub fn take<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        if self.bytes.len() < 4 {
            return Ok(None);
        }

        let length = u32::from_be_bytes([self.bytes[0], self.bytes[1], self.bytes[2], self.bytes[3]]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::other(format!("frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}")));
        }
        if self.bytes.len() < 4 + length {
            return Ok(None);
        }

        let message = serde_json::from_slice(&self.bytes[4..4 + length])?;
        self.bytes.drain(..4 + length);
        if self.bytes.is_empty() {
            self.bytes = Vec::new();
        }
        Ok(Some(message))
    }

    /// One `recvmsg`. `Ok(0)` is the end of the stream; `WouldBlock` as usual.
    pub fn receive(&mut self, socket: RawFd) -> io::Result<usize> {
        let mut chunk = [0u8; 4096];
        let mut control_buffer = nix::cmsg_space!([RawFd; 4]);
        let mut slices = [IoSliceMut::new(&mut chunk)];
        let message = recvmsg::<()>(socket, &mut slices, Some(&mut control_buffer), MsgFlags::MSG_CMSG_CLOEXEC)?;

        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(fds) = control {
                // SAFETY: the kernel just created these descriptors for this process, and nothing else owns them.
                self.fds.extend(fds.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
            }
        }

        let count = message.bytes;
        self.bytes.extend_from_slice(&chunk[..count]);
        Ok(count)
    }
}

/// One `sendmsg`, possibly partial. Descriptors are attached to the first byte.
pub fn send(socket: RawFd, bytes: &[u8], fds: &[RawFd]) -> io::Result<usize> {
    let rights = [ControlMessage::ScmRights(fds)];
    let control: &[ControlMessage] = if fds.is_empty() { &[] } else { &rights };
    Ok(sendmsg::<()>(socket, &[IoSlice::new(bytes)], control, MsgFlags::MSG_NOSIGNAL, None)?)
}

/// Connects to a socket in a directory whose path may be longer than a socket address can hold.
pub fn connect(dir: &std::path::Path) -> io::Result<std::os::unix::net::UnixStream> {
    let dir = std::fs::File::open(dir)?;
    std::os::unix::net::UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))
}

/// Listens on a socket in a directory, as [`connect`] finds it.
pub fn listen(dir: &std::path::Path) -> io::Result<std::os::unix::net::UnixListener> {
    let dir = std::fs::File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd());
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    std::os::unix::net::UnixListener::bind(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_only_complete_frames() {
        let frame = encode(&Request::Signal { container: "a".into(), signal: 15, all: false }).unwrap();
        let mut decoder = Decoder::default();
        for (index, byte) in frame.iter().enumerate() {
            assert!(decoder.take::<Request>().unwrap().is_none(), "after {index} bytes");
            decoder.bytes.push(*byte);
        }

        assert!(matches!(decoder.take::<Request>().unwrap(), Some(Request::Signal { signal: 15, .. })));
        decoder.bytes.extend_from_slice(&u32::MAX.to_be_bytes());
        assert!(decoder.take::<Request>().is_err());
    }

    #[test]
    fn passes_file_descriptors() {
        let (left, right) = std::os::unix::net::UnixStream::pair().unwrap();
        let file = std::fs::File::open("/dev/null").unwrap();
        send(left.as_raw_fd(), &encode(&Reply::Done).unwrap(), &[file.as_raw_fd()]).unwrap();
        let mut decoder = Decoder::default();
        decoder.receive(right.as_raw_fd()).unwrap();

        assert!(matches!(decoder.take::<Reply>().unwrap(), Some(Reply::Done)));
        assert_eq!(decoder.fds.len(), 1);
    }
}
