//! The store benchmark's pool of HTTP/2 connections, polled by one thread.

use super::wire::{CompletedCall, Connection};
use anyhow::Context as _;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::time::{Duration, Instant};

const SCRATCH_BYTES: usize = 256 << 10;
/// Timeout for a single call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct ConnectionPool {
    pub connections: Vec<Connection>,
    scratch: Vec<u8>,
}

impl ConnectionPool {
    pub fn new(addr: &str, connections: usize) -> anyhow::Result<ConnectionPool> {
        let connections = (0..connections.max(1)).map(|_| Connection::new(addr)).collect::<anyhow::Result<_>>()?;
        Ok(ConnectionPool { connections, scratch: vec![0; SCRATCH_BYTES] })
    }

    /// Flushes output, polls for up to `wait`, and processes input. Completed calls go to `done` with their connection
    /// index, and stream messages go to `message`.
    pub fn poll_once(
        &mut self,
        wait: Duration,
        done: &mut Vec<(usize, CompletedCall)>,
        message: &mut dyn FnMut(usize, &[u8]),
    ) -> anyhow::Result<()> {
        let mut fds = Vec::with_capacity(self.connections.len());
        for connection in &mut self.connections {
            if connection.has_output() {
                connection.flush()?;
            }
        }

        for connection in &self.connections {
            let output = if connection.has_output() { PollFlags::POLLOUT } else { PollFlags::empty() };
            fds.push(PollFd::new(connection.fd(), PollFlags::POLLIN | output));
        }
        let wait = PollTimeout::try_from(wait).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, wait) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error).context("waiting for the server"),
        }

        let ready: Vec<_> =
            fds.iter().map(|fd| fd.revents().is_some_and(|events| events.intersects(!PollFlags::POLLOUT))).collect();
        let mut responses = Vec::new();
        for (i, _) in ready.into_iter().enumerate().filter(|(_, ready)| *ready) {
            self.connections[i].receive(&mut self.scratch, &mut responses, message)?;
            done.extend(responses.drain(..).map(|response| (i, response)));
        }
        Ok(())
    }

    /// Makes one blocking call. No other call may be in flight.
    pub fn call_blocking(&mut self, path: &'static str, message: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.connections[0].call(path, 0, message);
        let begun = Instant::now();
        let mut done = Vec::new();
        while done.is_empty() {
            anyhow::ensure!(begun.elapsed() < CALL_TIMEOUT, "{path} did not respond in {} s", CALL_TIMEOUT.as_secs());
            self.poll_once(Duration::from_millis(100), &mut done, &mut |_, _| {})?;
        }
        let response = done.pop().and_then(|(_, done)| done.response);
        response.with_context(|| format!("the server returned an error for {path}"))
    }
}
