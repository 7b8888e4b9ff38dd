//! Event loop of the helper (the per-pod shim process): one `poll` over its socket, child exits, container output and
//! the fencing lease timer.
//!
//! It is single-threaded and blocks only in `poll`. Requests change containers, and each change is sent to watching
//! connections as a full state snapshot.

use super::channel::{Packet, pause};
use super::container::Container;
use super::exec::Exec;
use super::lease::Lease;
use super::sandbox::Sandbox;
use super::{HelperConfig, HelperRecord, RECORD_FILE};
use crate::error::{Context, Result, on};
use crate::spec::{ExecSpec, Phase, PodState};
use crate::sys;
use crate::wire::{self, Decoder, Reply, Request, StartRequest};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};

/// One client.
struct Connection {
    socket: OwnedFd,
    decoder: Decoder,
    /// Unsent bytes, and the descriptors to pass with the first of them.
    out: Vec<u8>,
    out_fds: Vec<OwnedFd>,
    is_watching: bool,
    /// The pod stops when this connection closes.
    holds_pod: bool,
    is_closed: bool,
}

const FENCED: &str = "the pod's fencing lease has expired: it may be running on another node";

/// Identifies a polled descriptor.
#[derive(Clone, Copy)]
enum Token {
    Listener,
    Signals,
    Lease,
    Connection(u64),
    Setup(usize),
    ExecSetup(i32),
    Output(usize, usize),
    /// An attached client with pending output.
    Attached,
}

/// The helper's state.
pub struct Server {
    dir: PathBuf,
    config: HelperConfig,
    sandbox: Sandbox,
    listener: UnixListener,
    signals: SignalFd,
    lease: Lease,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    containers: Vec<Container>,
    execs: BTreeMap<i32, Exec>,
    /// First process of the PID namespace that the containers share.
    pause: Option<i32>,
    stopping: Option<u64>,
}

impl Server {
    /// Starts listening and writes the record by which a restarted agent identifies the helper.
    pub fn new(dir: &Path, config: HelperConfig, sandbox: Sandbox) -> Result<Server> {
        let mut set = SigSet::empty();
        for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
            set.add(signal);
        }
        set.thread_block().context(|| "block signals".into())?;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let signals = SignalFd::with_flags(&set, flags).context(|| "open a signal descriptor".into())?;

        let lease = Lease::new(config.cgroup.clone()).context(|| "open a timer".into())?;
        let pause = if config.spec.share_process_namespace && !config.spec.host_pid {
            Some(pause(dir).context(|| "start the pod's first process".into())?)
        } else {
            None
        };

        let listener = wire::listen(dir).context(on("listen in", dir))?;
        listener.set_nonblocking(true).context(on("listen in", dir))?;
        let record = serde_json::to_vec(&HelperRecord::of_self())
            .map_err(io::Error::from)
            .context(|| "write the record".into())?;
        let file = dir.join(RECORD_FILE);
        crate::private::write(&file, &record).context(on("write", &file))?;

        Ok(Server {
            dir: dir.to_owned(),
            config,
            sandbox,
            listener,
            signals,
            lease,
            connections: BTreeMap::new(),
            next_connection: 0,
            containers: Vec::new(),
            execs: BTreeMap::new(),
            pause,
            stopping: None,
        })
    }

    /// Serves until the pod is stopped; the result is the exit code.
    pub fn run(mut self) -> i32 {
        loop {
            let (mut fds, tokens) = self.poll_set();
            // A stalled client causes no event, so a timeout is needed to detect it.
            let has_pending = tokens.iter().any(|token| matches!(token, Token::Attached));
            let timeout_ms = if has_pending { 1000 } else { -1 };
            // SAFETY: the array outlives the call and its length is its own.
            let ready = unsafe { libc::poll(fds.as_mut_ptr(), fds.len() as libc::nfds_t, timeout_ms) };
            if ready < 0 && io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
                eprintln!("poll: {}", io::Error::last_os_error());
                return 1;
            }

            // Output comes first, so that it is logged before an exit is reported. Requests, which may remove
            // containers, come last.
            let ready: Vec<(i16, Token)> = fds
                .iter()
                .zip(tokens)
                .filter(|(fd, _)| fd.revents != 0)
                .map(|(fd, token)| (fd.revents, token))
                .collect();
            let (outputs, others): (Vec<_>, Vec<_>) =
                ready.into_iter().partition(|(_, token)| matches!(token, Token::Output(..)));
            for (events, token) in outputs.into_iter().chain(others.into_iter().rev()) {
                self.handle(token, events);
            }

            if has_pending {
                self.containers.iter_mut().for_each(Container::flush_clients);
            }
            self.connections.retain(|_, connection| !connection.is_closed || !connection.out.is_empty());
            if self.finish_if_stopped() {
                return 0;
            }
        }
    }

    fn poll_set(&self) -> (Vec<libc::pollfd>, Vec<Token>) {
        let mut fds = Vec::new();
        let mut tokens = Vec::new();
        let mut add = |fd: RawFd, events: i16, token: Token| {
            fds.push(libc::pollfd { fd, events, revents: 0 });
            tokens.push(token);
        };

        add(self.listener.as_raw_fd(), libc::POLLIN, Token::Listener);
        add(self.signals.as_raw_fd(), libc::POLLIN, Token::Signals);
        add(self.lease.timer(), libc::POLLIN, Token::Lease);
        for (id, connection) in &self.connections {
            let writing = if connection.out.is_empty() { 0 } else { libc::POLLOUT };
            add(connection.socket.as_raw_fd(), libc::POLLIN | writing, Token::Connection(*id));
        }
        for exec in self.execs.values() {
            if let Some(channel) = &exec.channel {
                add(channel.as_raw_fd(), libc::POLLIN, Token::ExecSetup(exec.pid));
            }
        }

        for (index, container) in self.containers.iter().enumerate() {
            if let Some(channel) = &container.channel {
                add(channel.as_raw_fd(), libc::POLLIN, Token::Setup(index));
            }
            for (output, stream) in container.outputs.iter().enumerate() {
                if let Some(raw) = stream.raw().filter(|_| !container.is_backpressured(output)) {
                    add(raw, libc::POLLIN, Token::Output(index, output));
                }
            }
            for raw in container.pending_fds() {
                add(raw, libc::POLLOUT, Token::Attached);
            }
        }
        (fds, tokens)
    }

    fn handle(&mut self, token: Token, events: i16) {
        match token {
            Token::Listener => self.accept(),
            Token::Signals => {
                while let Ok(Some(_)) = self.signals.read_signal() {}
                self.reap();
            }
            Token::Lease => self.change_lease(Lease::check),
            // `run` flushes all attached clients after each iteration.
            Token::Attached => {}
            Token::Connection(id) => self.serve(id, events),
            Token::Setup(index) => self.setup(index),
            Token::ExecSetup(pid) => self.exec_setup(pid),
            Token::Output(index, output) => {
                if let Some(container) = self.containers.get_mut(index) {
                    container.pump(output, false);
                }
            }
        }
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            if socket.set_nonblocking(true).is_err() {
                continue;
            }
            self.next_connection += 1;
            let connection = Connection {
                socket: socket.into(),
                decoder: Decoder::default(),
                out: Vec::new(),
                out_fds: Vec::new(),
                is_watching: false,
                holds_pod: false,
                is_closed: false,
            };
            self.connections.insert(self.next_connection, connection);
        }
    }

    fn serve(&mut self, id: u64, events: i16) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if events & libc::POLLOUT != 0 {
            connection.flush();
        }

        let mut requests = Vec::new();
        if events & (libc::POLLIN | libc::POLLHUP | libc::POLLERR) != 0 {
            let raw = connection.socket.as_raw_fd();
            loop {
                match connection.decoder.receive(raw) {
                    Ok(0) => connection.is_closed = true,
                    Ok(_) => continue,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(_) => connection.is_closed = true,
                }
                break;
            }

            loop {
                match connection.decoder.take::<Request>() {
                    Ok(Some(request)) => requests.push((request, std::mem::take(&mut connection.decoder.fds))),
                    Ok(None) => break,
                    Err(error) => {
                        eprintln!("invalid request: {error}");
                        connection.is_closed = true;
                        break;
                    }
                }
            }
        }

        let is_closed = connection.is_closed;
        let is_abandoned = is_closed && connection.holds_pod;
        for (request, fds) in requests {
            if let Err(error) = self.handle_request(id, request, fds) {
                self.reply(id, Reply::Failed(error), Vec::new());
            }
        }

        if is_closed {
            for exec in self.execs.values().filter(|exec| exec.connection == id) {
                exec.kill();
            }
        }
        if is_abandoned && self.stopping.is_none() {
            // The connection is closed, so the reply is discarded.
            let _ = self.stop(id);
        }
    }

    /// Handles a request and replies. Slow requests get their reply on completion.
    fn handle_request(&mut self, id: u64, request: Request, fds: Vec<OwnedFd>) -> std::result::Result<(), String> {
        let (reply, reply_fds) = match request {
            Request::Start(request) => return self.start(id, *request, fds),
            Request::Exec(spec) => return self.exec(id, &spec, fds),
            Request::Stop => return self.stop(id),
            Request::Attach { container } => (Reply::Done, self.attach(&container, fds)?),
            Request::Signal { container, signal, all } => (self.signal(&container, signal, all)?, Vec::new()),
            Request::Watch => (self.watch(id), Vec::new()),
            Request::Hold => (self.hold(id), Vec::new()),
            Request::Remove { container } => (self.remove(&container)?, Vec::new()),
            Request::Lease { deadline_boottime_ms, freeze } => {
                let renewed = self.change_lease(|lease| lease.renew(deadline_boottime_ms, freeze));
                renewed.map_err(|error| format!("set the lease: {error}"))?;
                self.check_lease()?;
                (Reply::Done, Vec::new())
            }
            Request::ExtendLease { deadline_boottime_ms } => {
                let extended = self.change_lease(|lease| lease.extend(deadline_boottime_ms));
                extended.map_err(|error| format!("extend the lease: {error}"))?;
                (Reply::Done, Vec::new())
            }
            Request::Release => {
                self.change_lease(Lease::release);
                (Reply::Done, Vec::new())
            }
        };

        self.reply(id, reply, reply_fds);
        Ok(())
    }

    fn exec(&mut self, id: u64, spec: &ExecSpec, fds: Vec<OwnedFd>) -> std::result::Result<(), String> {
        self.check_lease()?;
        self.find_running(&spec.container)?;

        let stdio = match (spec.tty, <[OwnedFd; 3]>::try_from(fds)) {
            (true, _) => None,
            (false, Ok(ends)) => Some(ends),
            (false, Err(_)) => return Err("exec without a terminal takes three descriptors".into()),
        };

        let container = self.containers.iter().find(|container| container.state.id == spec.container);
        if let Some(container) = container {
            let exec = Exec::start(spec, container, &self.config, self.sandbox.users.as_ref(), stdio, id)
                .map_err(|error| format!("exec: {error}"))?;
            self.execs.insert(exec.pid, exec);
        }
        Ok(())
    }

    /// Attaches a client to the container's output, and returns its input if it has one.
    fn attach(&mut self, id: &str, fds: Vec<OwnedFd>) -> std::result::Result<Vec<OwnedFd>, String> {
        let container = self.find(id)?;
        let ends = fds.try_into().map_err(|_| "attach takes two descriptors".to_owned())?;
        let input = container.attach(ends).map_err(|error| format!("attach: {error}"))?;
        Ok(input.into_iter().collect())
    }

    fn signal(&mut self, id: &str, signal: i32, all_processes: bool) -> std::result::Result<Reply, String> {
        let container = self.find_running(id)?;
        if all_processes && signal == libc::SIGKILL {
            // With cgroup v1, a frozen process dies only when it is thawed too.
            container.request.cgroup.kill();
        }

        let pids = if all_processes { container.request.cgroup.pids() } else { vec![container.state.pid] };
        for pid in pids {
            // SAFETY: kill takes no pointers; the processes are this pod's.
            unsafe { libc::kill(pid, signal) };
        }
        Ok(Reply::Done)
    }

    fn watch(&mut self, id: u64) -> Reply {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.is_watching = true;
        }
        Reply::State(self.state())
    }

    fn hold(&mut self, id: u64) -> Reply {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.holds_pod = true;
        }
        Reply::Done
    }

    fn remove(&mut self, id: &str) -> std::result::Result<Reply, String> {
        if let Some(index) = self.containers.iter().position(|container| container.state.id == id) {
            if self.containers[index].state.phase != Phase::Exited {
                return Err(format!("container {id} is still running; kill it first"));
            }
            self.containers.remove(index);
            self.publish();
        }
        Ok(Reply::Done)
    }

    /// Kills everything. The reply is sent when the last process has exited.
    fn stop(&mut self, id: u64) -> std::result::Result<(), String> {
        self.stopping = Some(id);
        self.kill_all();
        if let Some(pause) = self.pause {
            // SAFETY: our own child.
            unsafe { libc::kill(pause, libc::SIGKILL) };
        }
        self.reap();
        Ok(())
    }

    fn start(&mut self, id: u64, request: StartRequest, fds: Vec<OwnedFd>) -> std::result::Result<(), String> {
        self.check_lease()?;
        if self.stopping.is_some() {
            return Err("the pod is being stopped".into());
        }
        if self.containers.iter().any(|container| container.state.id == request.spec.id) {
            return Err(format!("container {} already exists", request.spec.id));
        }

        let pid_namespace = self.pid_namespace(&request.spec.processes_of)?;
        let mut container = Container::start(request, &self.config.spec, &self.dir, pid_namespace, &self.sandbox)
            .map_err(|error| format!("start the container's process: {error}"))?;
        container.waiter = Some(id);
        if let Ok(ends) = fds.try_into() {
            // No output has been read yet, so the client receives all of it. Input is reserved for `Attach`.
            container.attach_output(ends).map_err(|error| format!("attach: {error}"))?;
        }

        self.containers.push(container);
        Ok(())
    }

    /// The process whose PID namespace a new container joins; `None` for a new namespace.
    fn pid_namespace(&mut self, target_container: &str) -> std::result::Result<Option<i32>, String> {
        if target_container.is_empty() || self.config.spec.host_pid || self.config.spec.share_process_namespace {
            return Ok(self.pause);
        }
        self.find_running(target_container).map(|container| Some(container.state.pid))
    }

    fn find(&mut self, id: &str) -> std::result::Result<&mut Container, String> {
        self.containers
            .iter_mut()
            .find(|container| container.state.id == id)
            .ok_or_else(|| format!("there is no container {id}"))
    }

    fn find_running(&mut self, id: &str) -> std::result::Result<&mut Container, String> {
        let container = self.find(id)?;
        match container.state.phase {
            Phase::Exited => Err(format!("container {id} has exited")),
            _ => Ok(container),
        }
    }

    /// Handles a message from a starting container: its terminal, an error, or EOF once its program runs.
    fn setup(&mut self, index: usize) {
        let Some(container) = self.containers.get_mut(index) else { return };
        let Some(channel) = &container.channel else { return };
        let mut packet = Packet::default();
        if !packet.read(channel) {
            return;
        }

        if let Some(socket) = packet.hook_socket {
            // If the client is gone, the socket closes and the start fails.
            let pid = container.state.pid;
            if let Some(waiter) = container.waiter {
                self.reply(waiter, Reply::Mounted { pid }, vec![socket]);
            }
            return;
        }

        if let Some(master) = packet.fd {
            if let Err(error) = container.set_master(master) {
                eprintln!("terminal of {}: {error}", container.state.id);
            }
            return;
        }

        container.channel = None;
        let waiter = container.waiter.take();
        let reply = match packet.error {
            Some(error) => {
                container.state.error = error.clone();
                Reply::Failed(error)
            }
            None => {
                container.state.phase = Phase::Running;
                container.state.started_ms = sys::now_ms();
                Reply::Started { pid: container.state.pid }
            }
        };

        if let Some(waiter) = waiter {
            self.reply(waiter, reply, Vec::new());
        }
        self.publish();
    }

    fn exec_setup(&mut self, pid: i32) {
        let Some(exec) = self.execs.get_mut(&pid) else { return };
        let Some(channel) = &exec.channel else { return };
        let mut packet = Packet::default();
        if !packet.read(channel) {
            return;
        }

        if packet.fd.is_some() {
            exec.master = packet.fd;
            return;
        }

        exec.channel = None;
        exec.replied = packet.error.is_some();
        let connection = exec.connection;
        match packet.error {
            Some(error) => self.reply(connection, Reply::Failed(error), Vec::new()),
            None => {
                // While a copy is open, a client that leaves does not hang up the terminal. The program would die of
                // that before its supervisor has killed the session, whose jobs would pass to the first process.
                let copy = exec.master.as_ref().and_then(|master| master.try_clone().ok());
                let master = std::mem::replace(&mut exec.master, copy);
                self.reply(connection, Reply::Started { pid }, master.into_iter().collect());
            }
        }
    }

    /// Reaps all exited children. The exit of a container's main process terminates that container.
    fn reap(&mut self) {
        let mut has_changed = false;
        while let Some((pid, status)) = sys::reap_child() {
            let signal = status.signal().unwrap_or(0);
            let code = status.code().unwrap_or(128 + signal);

            if self.pause == Some(pid) {
                self.pause = None;
            }
            if self.execs.contains_key(&pid) {
                self.finish_exec(pid, code);
                continue;
            }
            if let Some(index) = self
                .containers
                .iter()
                .position(|container| container.state.pid == pid && container.state.phase != Phase::Exited)
            {
                self.drain_channel(index);
                self.handle_exit(index, code, signal);
                has_changed = true;
            }
        }
        if has_changed {
            self.publish();
        }
    }

    /// Replies to the client of an exec whose supervisor has exited.
    fn finish_exec(&mut self, pid: i32, code: i32) {
        // Its last messages may still be in the channel.
        for _ in 0..4 {
            self.exec_setup(pid);
        }

        let Some(exec) = self.execs.remove(&pid).filter(|exec| !exec.replied) else { return };
        // When a container exits, its supervisors may die before their children, which then still hold the channel. The
        // client would take an exit code for the start, and wait for another one forever.
        let reply = match exec.channel {
            Some(_) => Reply::Failed("the process was killed before its program started".into()),
            None => Reply::Exited { code },
        };
        self.reply(exec.connection, reply, Vec::new());
    }

    /// Reads an exited child's remaining messages, then closes the channel even if another process still holds it.
    fn drain_channel(&mut self, index: usize) {
        for _ in 0..4 {
            self.setup(index);
        }

        let container = &mut self.containers[index];
        container.channel = None;
        if let Some(waiter) = container.waiter.take() {
            self.reply(
                waiter,
                Reply::Failed("the container's process exited before its program started".into()),
                Vec::new(),
            );
        }
    }

    fn handle_exit(&mut self, index: usize, code: i32, signal: i32) {
        let container = &mut self.containers[index];
        // In a private PID namespace the kernel has killed the remaining processes; in a shared one the helper must.
        let is_joined = !container.request.spec.processes_of.is_empty();
        if is_joined || self.config.spec.host_pid || self.config.spec.share_process_namespace {
            container.request.cgroup.kill();
        }

        container.drain_outputs();
        container.close();

        container.state.phase = Phase::Exited;
        container.state.exit_code = code;
        container.state.signal = signal;
        container.state.oom_killed = container.request.cgroup.oom_kills() > 0;
        container.state.finished_ms = sys::now_ms();
        eprintln!("container {} exited with code {code} (signal {signal})", container.state.id);
    }

    fn kill_all(&mut self) {
        for container in self.containers.iter().filter(|container| container.state.phase != Phase::Exited) {
            container.request.cgroup.kill();
            // SAFETY: our own child, not reaped yet.
            unsafe { libc::kill(container.state.pid, libc::SIGKILL) };
        }
        for exec in self.execs.values() {
            // SAFETY: as above.
            unsafe { libc::kill(exec.pid, libc::SIGKILL) };
        }
    }

    /// Applies a change to the lease and publishes any resulting state change.
    fn change_lease<T>(&mut self, change: impl FnOnce(&mut Lease) -> T) -> T {
        let previous = (self.lease.state(), self.lease.has_killed());
        let result = change(&mut self.lease);
        if previous != (self.lease.state(), self.lease.has_killed()) {
            if self.lease.has_killed() {
                // Also processes that have not entered their cgroups yet.
                self.kill_all();
            }
            self.publish();
        }
        result
    }

    /// Checks the lease first: it may have expired while the helper was stopped, and queued requests must then be
    /// rejected.
    fn check_lease(&mut self) -> std::result::Result<(), String> {
        self.change_lease(Lease::check);
        if self.lease.has_killed() || self.lease.state().frozen { Err(FENCED.into()) } else { Ok(()) }
    }

    fn state(&self) -> PodState {
        PodState {
            containers: self.containers.iter().map(|container| container.state.clone()).collect(),
            fenced: self.lease.has_killed(),
            lease: Some(self.lease.state()),
            ..PodState::default()
        }
    }

    fn publish(&mut self) {
        let watching: Vec<u64> =
            self.connections.iter().filter(|(_, connection)| connection.is_watching).map(|(id, _)| *id).collect();
        for id in watching {
            let state = self.state();
            self.reply(id, Reply::State(state), Vec::new());
        }
    }

    fn reply(&mut self, id: u64, reply: Reply, fds: Vec<OwnedFd>) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match wire::encode(&reply) {
            Ok(frame) => connection.out.extend_from_slice(&frame),
            Err(error) => eprintln!("encode a reply: {error}"),
        }
        connection.out_fds.extend(fds);
        connection.flush();
    }

    /// Whether the pod was stopped and its last process has exited.
    fn finish_if_stopped(&mut self) -> bool {
        let Some(id) = self.stopping else { return false };
        let is_alive = self.pause.is_some()
            || !self.execs.is_empty()
            || self.containers.iter().any(|container| container.state.phase != Phase::Exited);
        if is_alive {
            return false;
        }
        self.reply(id, Reply::Done, Vec::new());
        true
    }
}

impl Connection {
    fn flush(&mut self) {
        while !self.out.is_empty() {
            let fds: Vec<RawFd> = self.out_fds.iter().map(AsRawFd::as_raw_fd).collect();
            match wire::send(self.socket.as_raw_fd(), &self.out, &fds) {
                Ok(count) => {
                    self.out.drain(..count);
                    self.out_fds.clear();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.out.clear();
                    self.is_closed = true;
                }
            }
        }
        self.out = Vec::new();
    }
}
