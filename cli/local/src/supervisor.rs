//! The supervisor: PID 1 of a local cluster. It holds the namespaces, starts and reaps node processes, and proxies the
//! API.

use crate::children::Children;
use crate::forward::{self, LiveServers};
use crate::frame;
use crate::launch::{LIFELINE_FD, READY_FD};
use crate::plan;
use crate::publish::Publisher;
use crate::resolver::{self, Relays};
use crate::spec::{NodeSpec, NodeStatus, Ready, Request, Response, Status, SupervisorSpec};
use crate::switch::Switch;
use anyhow::{Context, Result, bail};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use skiff_netlink::Cidr;
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::FromRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};

/// Time that a restart waits for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the supervisor described by `spec` until it gets a shutdown request or SIGTERM, or its parent exits. All of its
/// processes then exit with it.
///
/// Only [`crate::Host::create`] may start it, as PID 1 of a new namespace and with the prepared descriptors.
pub fn supervisor_main(spec: &Path) -> Result<()> {
    if std::process::id() != 1 {
        bail!("the local cluster's supervisor must be started by skiff up or skiff demo");
    }

    // SAFETY: the parent set up these two descriptors exclusively for this process.
    let (lifeline, mut ready) = unsafe { (File::from_raw_fd(LIFELINE_FD), File::from_raw_fd(READY_FD)) };
    let mut report = |message: &Ready| -> Result<()> { Ok(ready.write_all(&skiff_json::to_vec(message)?)?) };

    match prepare(spec) {
        Ok((runtime, supervisor, listeners)) => {
            report(&Ready::Yes { port: supervisor.port })?;
            drop(ready);
            runtime.block_on(run(supervisor, listeners, lifeline))
        }
        Err(error) => {
            report(&Ready::No { why: format!("{error:#}") })?;
            Err(error)
        }
    }
}

struct Supervisor {
    spec: SupervisorSpec,
    pid: i32,
    port: u16,
    started: Instant,
    switch: Switch,
    children: Children,
    live: watch::Sender<LiveServers>,
    publisher: Publisher,
}

/// The control socket and the API listener.
struct Listeners {
    control: UnixListener,
    api: TcpListener,
}

type PendingRequest = (Request, oneshot::Sender<Response>);

fn prepare(path: &Path) -> Result<(tokio::runtime::Runtime, Supervisor, Listeners)> {
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let spec: SupervisorSpec = skiff_json::from_slice(&text).with_context(|| format!("parse {}", path.display()))?;

    // /proc is still the parent's, so this yields the PID in the root namespace.
    let own_pid = std::fs::read_link("/proc/self").context("read /proc/self")?;
    let pid = own_pid.to_str().and_then(|name| name.parse().ok()).context("understand /proc/self")?;
    isolate_mounts()?;

    let subnet: Cidr = spec.subnet.parse()?;
    let mut switch = Switch::new(subnet)?;
    if spec.uplink {
        switch.add_uplink(&spec.instance).context("connect the local cluster to this machine's network")?;
        skiff_network::firewall::start_for_uplink(&spec.instance, subnet)?;
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    let listeners = runtime.block_on(bind_listeners(&spec))?;
    let port = listeners.api.local_addr().context("get the API port")?.port();
    let live = watch::Sender::new(LiveServers::new());
    let publisher = Publisher::default();
    let supervisor =
        Supervisor { spec, pid, port, started: Instant::now(), switch, children: Children::default(), live, publisher };
    Ok((runtime, supervisor, listeners))
}

/// Nodes keep their attachments of replicated volumes there, which end with the cluster's processes.
fn mount_storage_state(flags: MsFlags) -> Result<()> {
    let dir = "/run/skiff-storage";
    std::fs::create_dir_all(dir)?;
    Ok(mount(Some("tmpfs"), dir, Some("tmpfs"), flags, Some("mode=700"))?)
}

/// Makes mounts private to this namespace and mounts a /proc for the new PID namespace.
fn isolate_mounts() -> Result<()> {
    let no_value: Option<&str> = None;
    mount(no_value, "/", no_value, MsFlags::MS_REC | MsFlags::MS_PRIVATE, no_value)
        .context("make the mounts private")?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount_storage_state(flags).context("mount /run/skiff-storage for the local cluster")?;
    mount(Some("proc"), "/proc", Some("proc"), flags, no_value).context("mount /proc for the local cluster")
}

async fn bind_listeners(spec: &SupervisorSpec) -> Result<Listeners> {
    // Remove a stale socket from a killed instance. A live one would have prevented this start.
    match std::fs::remove_file(&spec.socket) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("remove the old socket {}", spec.socket.display()));
        }
        _ => {}
    }

    let control = UnixListener::bind(&spec.socket).with_context(|| format!("listen on {}", spec.socket.display()))?;
    std::fs::set_permissions(&spec.socket, std::fs::Permissions::from_mode(0o600))
        .context("restrict the socket's permissions")?;

    let api = TcpListener::bind((Ipv4Addr::LOCALHOST, spec.port)).await;
    let api =
        api.with_context(|| format!("listen on 127.0.0.1:{}: choose another port, or 0 for any free one", spec.port))?;
    Ok(Listeners { control, api })
}

async fn run(mut supervisor: Supervisor, listeners: Listeners, lifeline: File) -> Result<()> {
    let switch =
        Arc::new(supervisor.switch.namespace().try_clone().context("duplicate the switch's namespace descriptor")?);
    tokio::spawn(forward::serve(listeners.api, switch, supervisor.live.subscribe()));
    let (requests_tx, mut requests) = mpsc::channel::<PendingRequest>(64);
    tokio::spawn(listen(listeners.control, requests_tx));

    let mut child_exits = signal(SignalKind::child()).context("watch for exited processes")?;
    let mut terminate = signal(SignalKind::terminate()).context("watch for SIGTERM")?;
    let mut parent = tokio::task::spawn(wait_for_parent_exit(lifeline, supervisor.spec.tied));
    let mut relays = Relays::default();
    let has_uplink = supervisor.spec.uplink;

    loop {
        if has_uplink {
            relays.reconcile(supervisor.switch.ports().iter().map(|(name, port)| (name, &port.namespace)));
        }
        tokio::select! {
            () = tokio::time::sleep(resolver::RELOAD_EVERY), if has_uplink => {}
            _ = child_exits.recv() => {
                for name in supervisor.children.reap() {
                    let outcome = supervisor.children.get(&name).and_then(|child| child.ended.clone());
                    eprintln!("{name} exited: {}", outcome.unwrap_or_default());
                }
            }
            Some((request, respond)) = requests.recv() => {
                let is_shutdown = matches!(request, Request::Shutdown);
                let reply = supervisor.respond(request).await.unwrap_or_else(|error| Response::Failed(format!("{error:#}")));
                // The client may have disconnected.
                let _ = respond.send(reply);
                if is_shutdown {
                    // Let the response be sent before this process exits.
                    tokio::task::yield_now().await;
                    return Ok(());
                }
            }
            _ = terminate.recv() => return Ok(()),
            _ = &mut parent => return Ok(()),
        }
        supervisor.publish_live();
    }
}

/// Completes when the parent closes its end of the pipe. Never completes for an untied instance.
async fn wait_for_parent_exit(lifeline: File, is_tied: bool) {
    if !is_tied {
        return std::future::pending().await;
    }
    if let Ok(mut pipe) = tokio::net::unix::pipe::Receiver::from_file(lifeline) {
        let mut byte = [0];
        while matches!(pipe.read(&mut byte).await, Ok(1)) {}
    }
}

async fn listen(control: UnixListener, requests_tx: mpsc::Sender<PendingRequest>) {
    loop {
        match control.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(serve_connection(stream, requests_tx.clone()));
            }
            Err(error) => {
                eprintln!("accepting a control connection failed: {error}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve_connection(mut stream: UnixStream, requests_tx: mpsc::Sender<PendingRequest>) -> Option<()> {
    loop {
        let request = frame::read_async(&mut stream).await.ok()?;
        let (respond, reply) = oneshot::channel();
        requests_tx.send((request, respond)).await.ok()?;
        frame::write_async(&mut stream, &reply.await.ok()?).await.ok()?;
    }
}

impl Supervisor {
    async fn respond(&mut self, request: Request) -> Result<Response> {
        Ok(match request {
            Request::Prepare { name } => {
                self.switch.port(&name)?;
                Response::Done
            }
            Request::Spawn(spec) => self.spawn(spec)?,
            Request::Kill { name, signal } => {
                let signal = Signal::try_from(signal).with_context(|| format!("{signal} is not a signal"))?;
                self.children.kill(&name, signal)?;
                if signal == Signal::SIGKILL {
                    self.wait_for_exit(&name).await?;
                }
                Response::Done
            }
            Request::Restart { name } => {
                let spec =
                    self.children.get(&name).with_context(|| format!("no node {name} was started"))?.spec.clone();
                if self.children.is_running(&name) {
                    self.children.kill(&name, Signal::SIGKILL)?;
                    self.wait_for_exit(&name).await?;
                }
                self.spawn(spec)?
            }
            Request::Cut { name, direction } => {
                self.switch.cut(&name, direction)?;
                Response::Done
            }
            Request::Heal { name } => {
                self.switch.heal(&name)?;
                Response::Done
            }
            Request::Publish(ports) => {
                self.publisher.set(&ports, self.switch.namespace()).await?;
                Response::Done
            }
            Request::Status => Response::Status(self.status()),
            Request::Shutdown => Response::Done,
        })
    }

    fn spawn(&mut self, spec: NodeSpec) -> Result<Response> {
        let port = self.switch.port(&spec.name)?;
        Ok(Response::Pid(self.children.spawn(spec, &port.namespace)?.as_raw()))
    }

    async fn wait_for_exit(&mut self, name: &str) -> Result<()> {
        let started_at = Instant::now();
        loop {
            self.children.reap();
            if !self.children.is_running(name) {
                return Ok(());
            }
            if started_at.elapsed() > EXIT_TIMEOUT {
                bail!("{name} was killed but did not exit: it is stuck in the kernel");
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    fn status(&self) -> Status {
        let nodes = self.switch.ports().iter().map(|(name, port)| {
            let child = self.children.get(name);
            NodeStatus {
                name: name.clone(),
                address: port.address,
                pid: child.and_then(|child| child.pid).map(|pid| pid.as_raw()),
                ended: child.and_then(|child| child.ended.clone()),
                cut: port.cut,
                log: child.map(|child| child.spec.log.clone()).unwrap_or_default(),
                namespace_fd: port.fd(),
            }
        });

        Status {
            instance: self.spec.instance.clone(),
            pid: self.pid,
            port: self.port,
            subnet: self.spec.subnet.clone(),
            uplink: self.spec.uplink,
            uptime: self.started.elapsed().as_secs(),
            nodes: nodes.collect(),
        }
    }

    fn publish_live(&self) {
        // Pods and Ingresses are served even while their agent is down.
        let agents = self.switch.ports().iter().filter(|(name, port)| !plan::is_server(name) && port.cut.is_none());
        self.publisher.nodes.send_replace(agents.map(|(_, port)| port.address).collect());

        let nodes = self.switch.ports().iter();
        let live =
            nodes.filter(|(name, port)| plan::is_server(name) && port.cut.is_none() && self.children.is_running(name));
        let live: LiveServers = live.map(|(name, port)| (name.clone(), port.address)).collect();
        self.live.send_if_modified(|current| {
            let has_changed = *current != live;
            *current = live;
            has_changed
        });
    }
}
