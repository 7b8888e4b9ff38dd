//! Handle ([`Host`]) with which the CLI and tests start, control and stop a local cluster.

use crate::cgroups;
use crate::client::send_request;
use crate::folder::{BINARY_CACHE, LOG, SOCKET, SPEC};
use crate::launch::{self, Launched};
use crate::plan;
use crate::publish::PublishedPort;
use crate::registry::{self, Record};
use crate::spec::{Direction, NodeSpec, Ready, Request, Response, Status, SupervisorSpec};
use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use skiff_netlink::route::Rt;
use skiff_netlink::{Cidr, netns};
use std::fs::{self, File};
use std::io::Read;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time allowed for the supervisor to exit, including the kernel killing all processes in its namespace.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Configuration for a new local cluster.
#[derive(Debug, Clone)]
pub struct LocalConfig {
    /// The data directory. Created if missing.
    pub dir: PathBuf,
    /// The instance name, used in cgroups, devices and rules. At most 10 lower-case letters and digits.
    pub instance: String,
    /// Gives nodes masqueraded access to this machine's networks.
    pub uplink: bool,
    /// The API port on 127.0.0.1. 0 picks a free port.
    pub port: u16,
    /// `None` picks a free subnet.
    pub subnet: Option<Cidr>,
    /// Whether the cluster stops when this process exits for any reason. Otherwise it runs until [`Host::shutdown`].
    pub tied: bool,
    /// The directory is removed with the cluster.
    pub temporary: bool,
    /// Arguments that make this program call [`crate::supervisor_main`]. The spec file's path is appended.
    pub supervisor_args: Vec<String>,
    /// The instance registry directory, normally [`registry::FOLDER`].
    pub registry: PathBuf,
}

/// A running local cluster. Its methods block briefly. A tied cluster stops when this value is dropped.
#[derive(Debug)]
pub struct Host {
    record: Record,
    socket: PathBuf,
    registry: PathBuf,
    subnet: Cidr,
    port: u16,
    /// Present in the process that started a tied instance.
    lifeline: Option<OwnedFd>,
    /// The supervisor is a child of this process, which must reap it.
    is_child: bool,
}

impl Host {
    /// Cleans up dead instances, chooses a subnet and starts the supervisor.
    ///
    /// # Errors
    /// Fails if the caller is not root, an instance with this name or directory is running, no subnet or port is free,
    /// or a namespace or device cannot be created.
    pub fn create(config: LocalConfig) -> Result<Host> {
        check_instance(&config.instance)?;
        if !nix::unistd::geteuid().is_root() {
            bail!("a local cluster creates namespaces and network devices, which needs root: run it with sudo");
        }

        let _registry_lock = registry::lock(&config.registry)?;
        registry::sweep(&config.registry)?;
        let others = registry::all(&config.registry);
        let dir = std::path::absolute(&config.dir).with_context(|| format!("resolve {}", config.dir.display()))?;
        ensure_not_running(&others, &config.instance, &dir)?;

        let cgroup_bases = cgroups::bases()?;
        cgroups::remove(&cgroup_bases, &config.instance)?;
        registry::remove_device(&config.instance)?;
        let subnet = match config.subnet {
            Some(subnet) => subnet,
            None => choose_subnet(&others)?,
        };

        fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        let socket = dir.join(SOCKET);
        let spec = SupervisorSpec {
            instance: config.instance.clone(),
            dir: dir.clone(),
            socket: socket.clone(),
            subnet: subnet.to_string(),
            uplink: config.uplink,
            port: config.port,
            tied: config.tied,
        };
        let spec_path = dir.join(SPEC);
        fs::write(&spec_path, skiff_json::to_vec_pretty(&spec)?)
            .with_context(|| format!("write {}", spec_path.display()))?;

        cgroups::prepare(&cgroup_bases, &config.instance)?;
        let mut argv = config.supervisor_args.clone();
        argv.push(spec_path.display().to_string());
        let Launched { pid, lifeline, ready } = launch::launch(&argv, &dir.join(LOG), &dir.join(BINARY_CACHE))?;

        let started = registry::started(pid.as_raw()).unwrap_or_default();
        let record = Record {
            instance: config.instance,
            pid: pid.as_raw(),
            started,
            subnet: subnet.to_string(),
            dir,
            temporary: config.temporary,
            groups: cgroup_bases,
        };
        registry::save(&config.registry, &record)?;

        let lifeline = config.tied.then_some(lifeline);
        let mut host = Host { record, socket, registry: config.registry, subnet, port: 0, lifeline, is_child: true };
        match read_ready(ready) {
            Ok(port) => host.port = port,
            Err(error) => {
                let log_tail = last_lines(&host.record.dir.join(LOG), 5);
                host.wait_for_exit()?;
                registry::clean_up(&host.registry, &host.record)?;
                return Err(error.context(format!("start the local cluster's supervisor\n{log_tail}")));
            }
        }
        Ok(host)
    }

    /// Opens the running cluster in `dir`.
    pub fn open(dir: &Path, registry: &Path) -> Result<Host> {
        let mut host = Host::find(dir, registry)?
            .ok_or_else(|| anyhow!("no local cluster is running in {}: start one with skiff up", dir.display()))?;
        host.port = host.status()?.port;
        Ok(host)
    }

    /// Stops the cluster that runs in a directory, even if its supervisor does not respond, and sweeps dead instances.
    /// Returns whether one was running.
    pub fn stop(dir: &Path, registry: &Path) -> Result<bool> {
        let was_running = Host::find(dir, registry)?.map(Host::shutdown).transpose()?.is_some();
        let _registry_lock = registry::lock(registry)?;
        registry::sweep(registry)?;
        Ok(was_running)
    }

    fn find(dir: &Path, registry: &Path) -> Result<Option<Host>> {
        let dir = std::path::absolute(dir).with_context(|| format!("resolve {}", dir.display()))?;
        let record = registry::all(registry).into_iter().find(|record| record.is_in(&dir) && record.is_alive());
        let Some(record) = record else { return Ok(None) };
        let socket = record.dir.join(SOCKET);
        let subnet = record.subnet.parse()?;
        Ok(Some(Host {
            socket,
            record,
            registry: registry.to_owned(),
            subnet,
            port: 0,
            lifeline: None,
            is_child: false,
        }))
    }

    pub fn instance(&self) -> &str {
        &self.record.instance
    }

    pub fn dir(&self) -> &Path {
        &self.record.dir
    }

    pub fn subnet(&self) -> Cidr {
        self.subnet
    }

    /// The port on 127.0.0.1 that is proxied to a live server's API.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// A node's address, which is fixed before the node starts.
    pub fn address(&self, name: &str) -> Result<Ipv4Addr> {
        plan::address(self.subnet, name)
    }

    /// The cgroup under which a node must create its pods, so that they can be cleaned up.
    pub fn cgroup(&self, name: &str) -> String {
        cgroups::name(&self.record.instance, name)
    }

    /// Creates a node's namespace and link without starting a process.
    pub fn prepare(&self, name: &str) -> Result<()> {
        self.request(Request::Prepare { name: name.to_owned() }).map(drop)
    }

    /// Starts a node's process and returns its PID in the instance's PID namespace.
    pub fn spawn(&self, node: NodeSpec) -> Result<i32> {
        match self.request(Request::Spawn(node))? {
            Response::Pid(pid) => Ok(pid),
            other => bail!("unexpected response from the supervisor to a spawn request: {other:?}"),
        }
    }

    /// Signals a node's process, but not its children.
    pub fn kill(&self, name: &str, signal: Signal) -> Result<()> {
        self.request(Request::Kill { name: name.to_owned(), signal: signal as i32 }).map(drop)
    }

    /// Restarts a node's process with the same spec, killing it first if it is running.
    pub fn restart(&self, name: &str) -> Result<i32> {
        match self.request(Request::Restart { name: name.to_owned() })? {
            Response::Pid(pid) => Ok(pid),
            other => bail!("unexpected response from the supervisor to a restart request: {other:?}"),
        }
    }

    /// Partitions a node by dropping its packets in the switch. Its link stays up.
    pub fn cut(&self, name: &str, direction: Direction) -> Result<()> {
        self.request(Request::Cut { name: name.to_owned(), direction }).map(drop)
    }

    /// Removes all partitions of a node.
    pub fn heal(&self, name: &str) -> Result<()> {
        self.request(Request::Heal { name: name.to_owned() }).map(drop)
    }

    /// Replaces the set of published ports.
    pub fn publish(&self, ports: &[PublishedPort]) -> Result<()> {
        self.request(Request::Publish(ports.to_vec())).map(drop)
    }

    pub fn status(&self) -> Result<Status> {
        match self.request(Request::Status)? {
            Response::Status(status) => Ok(status),
            other => bail!("unexpected response from the supervisor to a status request: {other:?}"),
        }
    }

    /// A node's network namespace.
    pub fn namespace(&self, name: &str) -> Result<File> {
        let status = self.status()?;
        let node = status
            .nodes
            .iter()
            .find(|node| node.name == name)
            .with_context(|| format!("no node {name} was started"))?;
        Ok(netns::open(Path::new(&format!("/proc/{}/fd/{}", status.pid, node.namespace_fd)))?)
    }

    /// Runs `work` in a node's network namespace, on a separate thread.
    pub fn run_in<T: Send>(&self, name: &str, work: impl FnOnce() -> T + Send) -> Result<T> {
        Ok(netns::inside_file(&self.namespace(name)?, work)?)
    }

    /// Translates a PID in the instance to the root PID namespace.
    pub fn outer_pid(&self, inner_pid: i32) -> Result<i32> {
        let pid_namespace =
            fs::read_link(format!("/proc/{}/ns/pid", self.record.pid)).context("find the instance's PID namespace")?;
        let pids = fs::read_dir("/proc")
            .context("list processes")?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());

        for pid in pids {
            if fs::read_link(format!("/proc/{pid}/ns/pid")).ok().as_ref() != Some(&pid_namespace) {
                continue;
            }
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let line = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
            if line.split_ascii_whitespace().last().and_then(|last| last.parse().ok()) == Some(inner_pid) {
                return Ok(pid);
            }
        }

        bail!("process {inner_pid} of the instance {} no longer exists", self.record.instance)
    }

    /// Stops all of the cluster's processes and cleans up after them.
    pub fn shutdown(mut self) -> Result<()> {
        // The supervisor may exit before its response arrives.
        let _ = self.request(Request::Shutdown);
        self.stop_and_clean_up()
    }

    fn stop_and_clean_up(&mut self) -> Result<()> {
        self.wait_for_exit()?;
        let _registry_lock = registry::lock(&self.registry)?;
        registry::clean_up(&self.registry, &self.record)
    }

    fn wait_for_exit(&mut self) -> Result<()> {
        self.lifeline = None;

        let pid = Pid::from_raw(self.record.pid);
        let started_at = Instant::now();
        while self.is_running(pid) {
            if started_at.elapsed() > Duration::from_secs(2) && self.record.is_alive() {
                // The PID has not been reused: its start time was just checked.
                let _ = kill(pid, Signal::SIGKILL);
            }
            self.record.thaw_if_exiting();
            if started_at.elapsed() > EXIT_TIMEOUT {
                bail!("the supervisor (pid {pid}) did not exit: a process of the local cluster is stuck in the kernel");
            }
            std::thread::sleep(Duration::from_millis(5));
        }

        self.is_child = false;
        Ok(())
    }

    fn is_running(&self, pid: Pid) -> bool {
        if self.is_child {
            // Also reaps it.
            return matches!(waitpid(pid, Some(WaitPidFlag::WNOHANG)), Ok(WaitStatus::StillAlive));
        }
        self.record.is_alive()
    }

    fn request(&self, request: Request) -> Result<Response> {
        send_request(&self.socket, &request)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if self.lifeline.take().is_some()
            && self.is_child
            && let Err(error) = self.stop_and_clean_up()
        {
            tracing::warn!(%error, "failed to clean up the local cluster; the next start will retry");
        }
    }
}

fn check_instance(name: &str) -> Result<()> {
    let is_valid =
        (1..=10).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    if !is_valid {
        bail!("{name:?} is not a valid local cluster name: use 1 to 10 lower-case letters and digits");
    }
    Ok(())
}

/// Fails if a running instance has the same name or directory.
fn ensure_not_running(others: &[Record], instance: &str, dir: &Path) -> Result<()> {
    let Some(other) = others.iter().find(|other| other.instance == instance || other.is_in(dir)) else {
        return Ok(());
    };
    bail!(
        "the local cluster {} is running in {} (pid {}): use it, or stop it with skiff down",
        other.instance,
        other.dir.display(),
        other.pid
    )
}

/// The last lines of a log, or an empty string if it is missing.
fn last_lines(log: &Path, count: usize) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

fn choose_subnet(others: &[Record]) -> Result<Cidr> {
    let mut rt = Rt::open()?;
    let mut used: Vec<Cidr> = rt.routes()?.into_iter().map(|route| route.to).collect();
    used.extend(rt.addresses()?.into_iter().map(|address| Cidr::around(address.ip, address.prefix)));
    used.extend(others.iter().filter_map(|other| other.subnet.parse::<Cidr>().ok()));
    plan::free_subnet(&used, (std::process::id() % 256) as u8)
}

fn read_ready(ready: OwnedFd) -> Result<u16> {
    let mut text = String::new();
    File::from(ready).read_to_string(&mut text).context("wait for the supervisor")?;
    match skiff_json::from_str(&text) {
        Ok(Ready::Yes { port }) => Ok(port),
        Ok(Ready::No { why: reason }) => bail!(reason),
        Err(_) => bail!("it exited before it was ready"),
    }
}
