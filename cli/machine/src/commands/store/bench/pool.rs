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

    /// Flushes output, polls for up to `timeout`, and processes input. Completed calls go to `completed` with their
    /// connection index, and stream messages go to `on_message`.
    pub fn poll_once(
        &mut self,
        timeout: Duration,
        completed: &mut Vec<(usize, CompletedCall)>,
        on_message: &mut dyn FnMut(usize, &[u8]),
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
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, timeout) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error).context("waiting for the server"),
        }

        let ready: Vec<_> =
            fds.iter().map(|fd| fd.revents().is_some_and(|events| events.intersects(!PollFlags::POLLOUT))).collect();
        let mut responses = Vec::new();
        for (index, _) in ready.into_iter().enumerate().filter(|(_, ready)| *ready) {
            self.connections[index].receive(&mut self.scratch, &mut responses, on_message)?;
            completed.extend(responses.drain(..).map(|response| (index, response)));
        }
        Ok(())
    }

    /// Makes one blocking call. No other call may be in flight.
    pub fn call_blocking(&mut self, path: &'static str, message: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.connections[0].call(path, 0, message);
        let started_at = Instant::now();
        let mut completed = Vec::new();
        while completed.is_empty() {
            anyhow::ensure!(
                started_at.elapsed() < CALL_TIMEOUT,
                "{path} did not respond in {} s",
                CALL_TIMEOUT.as_secs()
            );
            self.poll_once(Duration::from_millis(100), &mut completed, &mut |_, _| {})?;
        }
        let response = completed.pop().and_then(|(_, call)| call.response);
        response.with_context(|| format!("the server returned an error for {path}"))
    }
}
