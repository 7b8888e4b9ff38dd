//! A container's state inside the helper (the per-pod shim process): its process, pipes, log and attached clients.

use super::attached::AttachedClient;
use super::channel::{channel, fork_into};
use super::init::{self, Stdio};
use super::logs::{LINE_BYTES_MAX, Log, Stream};
use super::sandbox::Sandbox;
use crate::spec::{ContainerState, Phase, PodSpec};
use crate::sys;
use crate::wire::StartRequest;
use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;

pub struct Container {
    pub request: StartRequest,
    pub state: ContainerState,
    /// The child's status channel, open until its program runs.
    pub channel: Option<OwnedFd>,
    /// The connection that waits for the start.
    pub waiter: Option<u64>,
    pub outputs: Vec<Output>,
    /// Holds the container's stdin open.
    pub stdin: Option<OwnedFd>,
    pub master: Option<OwnedFd>,
    log: Option<Log>,
    attached: Vec<AttachedClient>,
}

/// One output stream of a container.
pub struct Output {
    /// `None` after EOF; the entry remains so that indices stay valid.
    fd: Option<fs::File>,
    stream: Stream,
    pending: Vec<u8>,
}

impl Output {
    /// The descriptor to poll, until EOF.
    pub fn raw(&self) -> Option<RawFd> {
        self.fd.as_ref().map(AsRawFd::as_raw_fd)
    }
}

impl Container {
    /// Clones the container's first process. `pid_namespace` is the pod's shared PID namespace, if it has one.
    pub fn start(
        request: StartRequest,
        pod: &PodSpec,
        pod_dir: &Path,
        pid_namespace: Option<i32>,
        sandbox: &Sandbox,
    ) -> io::Result<Container> {
        let spec = &request.spec;
        let log = spec.log.as_ref().map(Log::open).transpose()?;
        let (parent_end, child_end) = channel()?;

        let mut outputs = Vec::new();
        let mut stdin = None;
        let mut stdio: Stdio = None;
        if !spec.tty {
            let input = if spec.stdin {
                let (read, write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
                stdin = Some(write);
                read
            } else {
                fs::File::open("/dev/null")?.into()
            };
            let mut ends = vec![input];
            for stream in [Stream::Stdout, Stream::Stderr] {
                let (read, write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
                sys::set_nonblocking(read.as_raw_fd())?;
                outputs.push(Output { fd: Some(read.into()), stream, pending: Vec::new() });
                ends.push(write);
            }
            stdio = ends.try_into().ok();
        }

        let has_own_pids = !pod.host_pid && pid_namespace.is_none();
        let flags = libc::CLONE_NEWNS | if has_own_pids { libc::CLONE_NEWPID } else { 0 };
        let pid = fork_into(pid_namespace, flags)?;
        if pid == 0 {
            let Err(error) = init::container(&request, pod, pod_dir, sandbox, stdio, &child_end);
            init::fail(&child_end, &error);
        }

        sys::set_nonblocking(parent_end.as_raw_fd())?;
        let state = ContainerState {
            id: spec.id.clone(),
            phase: Phase::Starting,
            pid,
            exit_code: 0,
            signal: 0,
            oom_killed: false,
            error: String::new(),
            started_ms: sys::now_ms(),
            finished_ms: 0,
        };
        Ok(Container {
            request,
            state,
            channel: Some(parent_end),
            waiter: None,
            outputs,
            stdin,
            master: None,
            log,
            attached: Vec::new(),
        })
    }

    /// Stores the terminal's master, which serves as both input and output.
    pub fn set_master(&mut self, master: OwnedFd) -> io::Result<()> {
        sys::set_nonblocking(master.as_raw_fd())?;
        let copy = master.try_clone()?;
        self.outputs.push(Output { fd: Some(copy.into()), stream: Stream::Stdout, pending: Vec::new() });
        self.master = Some(master);
        Ok(())
    }

    /// Whether an output is paused until attached clients have read its pending bytes.
    pub fn is_backpressured(&self, index: usize) -> bool {
        let stream_index = self.outputs.get(index).map(|output| usize::from(output.stream == Stream::Stderr));
        stream_index.is_some_and(|stream_index| self.attached.iter().any(|client| client.has_pending(stream_index)))
    }

    /// Descriptors of attached clients with pending output.
    pub fn pending_fds(&self) -> impl Iterator<Item = RawFd> {
        self.attached.iter().flat_map(AttachedClient::waiting)
    }

    /// Flushes pending output to attached clients, and drops disconnected or stalled ones.
    pub fn flush_clients(&mut self) {
        self.attached.retain_mut(AttachedClient::flush_all);
        let is_drained = self.outputs.iter().all(|output| output.fd.is_none());
        if is_drained && self.channel.is_none() {
            self.attached.retain(|client| client.waiting().next().is_some());
        }
    }

    /// Reads available output, logs it and copies it to clients. Backpressure is ignored once the container has exited
    /// (`has_exited`), because a pipe holds only a bounded amount.
    pub fn pump(&mut self, index: usize, has_exited: bool) {
        let mut buffer = [0u8; LINE_BYTES_MAX];
        // Bounded, so that one noisy container does not starve the others.
        for _ in 0..16 {
            if !has_exited && self.is_backpressured(index) {
                return;
            }

            let Some(output) = self.outputs.get_mut(index) else { return };
            let Some(file) = &mut output.fd else { return };
            let (count, is_eof) = match file.read(&mut buffer) {
                Ok(0) => (0, true),
                Ok(count) => (count, false),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // A terminal returns EIO once its slave side is closed.
                Err(_) => (0, true),
            };

            let bytes = &buffer[..count];
            let stream_index = usize::from(output.stream == Stream::Stderr);
            self.attached.retain_mut(|client| client.send(stream_index, bytes));
            if let Some(log) = &mut self.log {
                output.pending.extend_from_slice(bytes);
                if let Err(error) = log.drain(output.stream, &mut output.pending, is_eof) {
                    eprintln!("write the log of {}: {error}", self.state.id);
                    output.pending.clear();
                }
            }

            if is_eof {
                output.fd = None;
                if self.outputs.iter().all(|output| output.fd.is_none()) {
                    // Clients with nothing pending have received everything.
                    self.attached.retain(|client| client.waiting().next().is_some());
                }
                return;
            }
        }
    }

    /// Reads what the exited process left in its pipes.
    pub fn drain_outputs(&mut self) {
        for index in 0..self.outputs.len() {
            self.pump(index, true);
        }
    }

    /// Attaches an output-only client.
    pub fn attach_output(&mut self, ends: [OwnedFd; 2]) -> io::Result<()> {
        for end in &ends {
            sys::set_nonblocking(end.as_raw_fd())?;
        }
        self.attached.push(AttachedClient::new(ends));
        Ok(())
    }

    /// Attaches a client and returns the descriptor for its input.
    pub fn attach(&mut self, ends: [OwnedFd; 2]) -> io::Result<Option<OwnedFd>> {
        self.attach_output(ends)?;
        if let Some(master) = &self.master {
            return master.try_clone().map(Some);
        }
        if self.request.spec.stdin_once {
            return Ok(self.stdin.take());
        }
        self.stdin.as_ref().map(OwnedFd::try_clone).transpose()
    }

    /// After the container exits, closes its stdin and drops clients with nothing pending.
    pub fn close(&mut self) {
        self.attached.retain(|client| client.waiting().next().is_some());
        self.stdin = None;
    }
}
