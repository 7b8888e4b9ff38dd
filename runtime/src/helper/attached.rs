//! Clients attached to a container's output, with buffering and backpressure.
//!
//! A client reads at its own pace and loses nothing: while it has pending bytes of a stream, that stream is not read,
//! and the container blocks as on any full pipe. A client that reads nothing for [`STALL`] is disconnected so that the
//! container can continue.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

/// How long a client with pending output may read nothing.
pub const STALL: Duration = Duration::from_secs(30);

/// One attached client.
pub struct AttachedClient {
    /// Write ends of the client's stdout and stderr pipes.
    pipes: [OwnedFd; 2],
    pending: [Vec<u8>; 2],
    /// When it last read something or had nothing pending.
    last_progress: Instant,
}

impl AttachedClient {
    /// `pipes` must be non-blocking.
    pub fn new(pipes: [OwnedFd; 2]) -> AttachedClient {
        AttachedClient { pipes, pending: Default::default(), last_progress: Instant::now() }
    }

    /// Whether this stream (0 stdout, 1 stderr) has pending bytes.
    pub fn has_pending(&self, stream: usize) -> bool {
        !self.pending[stream].is_empty()
    }

    /// The descriptors to poll for writability.
    pub fn waiting(&self) -> impl Iterator<Item = RawFd> {
        (0..2).filter(|stream| self.has_pending(*stream)).map(|stream| self.pipes[stream].as_raw_fd())
    }

    /// Queues and writes bytes for one stream. Returns false if the client has disconnected.
    pub fn send(&mut self, stream: usize, bytes: &[u8]) -> bool {
        if self.pending.iter().all(Vec::is_empty) {
            self.last_progress = Instant::now();
        }
        self.pending[stream].extend_from_slice(bytes);
        self.flush(stream)
    }

    /// Writes as many pending bytes as possible. Returns false if the client has disconnected or stalled.
    pub fn flush_all(&mut self) -> bool {
        self.flush(0)
            && self.flush(1)
            && (self.pending.iter().all(Vec::is_empty) || self.last_progress.elapsed() < STALL)
    }

    fn flush(&mut self, stream: usize) -> bool {
        while self.has_pending(stream) {
            match nix::unistd::write(&self.pipes[stream], &self.pending[stream]) {
                Ok(0) => return false,
                Ok(count) => {
                    self.pending[stream].drain(..count);
                    self.last_progress = Instant::now();
                }
                Err(nix::errno::Errno::EAGAIN) => return true,
                Err(nix::errno::Errno::EINTR) => {}
                Err(_) => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys;
    use std::io::Read as _;

    fn pair() -> (std::fs::File, OwnedFd) {
        let (read, write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).unwrap();
        sys::set_nonblocking(write.as_raw_fd()).unwrap();
        (read.into(), write)
    }

    /// A client that reads late gets more than a pipe holds, complete and in order.
    #[test]
    fn a_slow_client_loses_nothing() {
        let (mut stdout_reader, stdout_writer) = pair();
        let (_stderr_reader, stderr_writer) = pair();
        let mut client = AttachedClient::new([stdout_writer, stderr_writer]);
        let sent: Vec<u8> = (0..300_000u32).map(|n| (n % 251) as u8).collect();

        assert!(client.send(0, &sent) && client.has_pending(0) && !client.has_pending(1));
        assert_eq!(client.waiting().count(), 1);

        let mut received = vec![0; sent.len()];
        let mut offset = 0;
        while offset < received.len() {
            offset += stdout_reader.read(&mut received[offset..]).unwrap();
            assert!(client.flush_all());
        }

        assert!(received == sent && !client.has_pending(0));
    }

    #[test]
    fn drops_disconnected_client() {
        let (stdout_reader, stdout_writer) = pair();
        let (_stderr_reader, stderr_writer) = pair();
        let mut client = AttachedClient::new([stdout_writer, stderr_writer]);

        assert!(client.send(0, b"x"));
        drop(stdout_reader);
        assert!(!client.send(0, b"x"));
    }
}
