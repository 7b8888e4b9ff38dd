//! Store and etcd processes under test, with temporary data directories.

use anyhow::{Context as _, bail};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Startup timeout of a server.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The server implementation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// This binary's store.
    Skiff,
    /// The etcd binary at this path.
    Etcd(PathBuf),
}

/// A member's launch configuration.
#[derive(Clone)]
pub struct Member {
    pub server_kind: ServerKind,
    name: String,
    dir: PathBuf,
    client: u16,
    peer: u16,
    /// All members of its cluster: (name, peer port).
    cluster: Vec<(String, u16)>,
}

/// A running server.
pub struct Server {
    pub name: String,
    pub endpoint: String,
    pid: u32,
    /// Set if the benchmark started this server.
    started: Option<(Member, Child)>,
}

/// Returns a client port and a peer port for each member.
fn free_ports(count: usize) -> anyhow::Result<Vec<(u16, u16)>> {
    // All listeners stay open until the last one is bound, or the kernel could return a port twice.
    let bind = || TcpListener::bind("127.0.0.1:0");
    let listeners = (0..count).map(|_| Ok((bind()?, bind()?))).collect::<anyhow::Result<Vec<_>>>()?;

    listeners.iter().map(|(client, peer)| Ok((client.local_addr()?.port(), peer.local_addr()?.port()))).collect()
}

/// Configures `count` members of one cluster, with data directories in `parent_dir`, without starting them.
pub fn members(server_kind: &ServerKind, count: usize, parent_dir: &Path) -> anyhow::Result<Vec<Member>> {
    let kind = if *server_kind == ServerKind::Skiff { "skiff" } else { "etcd" };
    let ports = free_ports(count)?;
    let name = |index: usize| format!("m{index}");
    let cluster: Vec<_> = ports.iter().enumerate().map(|(index, (_, peer))| (name(index), *peer)).collect();

    let member = |(index, (client, peer)): (usize, &(u16, u16))| Member {
        server_kind: server_kind.clone(),
        name: name(index),
        dir: parent_dir.join(format!("skiff-bench-{}-{kind}-{index}", std::process::id())),
        client: *client,
        peer: *peer,
        cluster: cluster.clone(),
    };
    Ok(ports.iter().enumerate().map(member).collect())
}

impl Member {
    fn command(&self) -> anyhow::Result<Command> {
        let Member { name, dir, client, peer, cluster, .. } = self;
        Ok(match &self.server_kind {
            ServerKind::Skiff => {
                let mut command = Command::new(std::env::current_exe()?);
                // Retain history, as etcd does without compaction.
                command.args([
                    "store",
                    "serve",
                    "--history-revisions",
                    "1000000000",
                    "--history-bytes",
                    "1000000000000",
                ]);
                command.arg("--quota-bytes=0").arg("--data-dir").arg(dir).args(["--name", name]);
                command.arg(format!("--listen-client=127.0.0.1:{client}"));
                command.arg(format!("--listen-peer=127.0.0.1:{peer}"));
                if cluster.len() > 1 {
                    let peers: Vec<_> = cluster.iter().map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
                    command.arg("--initial-cluster").arg(peers.join(","));
                }
                command
            }
            // etcd's defaults, except for the quota.
            ServerKind::Etcd(binary) => {
                let mut command = Command::new(binary);
                let client = format!("http://127.0.0.1:{client}");
                let peer = format!("http://127.0.0.1:{peer}");
                command.arg("--data-dir").arg(dir).args(["--quota-backend-bytes", "8589934592", "--name", name]);
                command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
                command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
                let peers: Vec<_> =
                    cluster.iter().map(|(name, port)| format!("{name}=http://127.0.0.1:{port}")).collect();
                command.args(["--initial-cluster", &peers.join(","), "--log-level", "error"]);
                command
            }
        })
    }

    /// Starts the member on its existing data, without waiting until it serves.
    pub fn launch(&self) -> anyhow::Result<Server> {
        let mut command = self.command()?;
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = process.with_context(|| format!("running {:?}", command.get_program()))?;
        let name = if self.server_kind == ServerKind::Skiff { "skiff" } else { "etcd" }.to_owned();
        let endpoint = format!("127.0.0.1:{}", self.client);
        Ok(Server { name, endpoint, pid: process.id(), started: Some((self.clone(), process)) })
    }

    /// Removes its data.
    pub fn clear(&self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }

    /// Starts it without data, and waits until it accepts connections.
    pub fn start(&self) -> anyhow::Result<Server> {
        self.clear();
        let mut server = self.launch()?;
        server.wait_until_it_listens()?;
        Ok(server)
    }
}

impl Server {
    /// Wraps an already running server.
    pub fn running(endpoint: &str, pid: Option<u32>) -> Server {
        Server { name: String::new(), endpoint: endpoint.to_owned(), pid: pid.unwrap_or(0), started: None }
    }

    pub fn wait_until_it_listens(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(&self.endpoint).is_err() {
            if let Some((_, process)) = &mut self.started
                && let Some(status) = process.try_wait()?
            {
                bail!("{} exited immediately: {status}", self.name);
            }
            if Instant::now() > deadline {
                bail!("{} is not serving after {} s", self.name, START_TIMEOUT.as_secs());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    pub fn signal(&self, signal: nix::sys::signal::Signal) -> anyhow::Result<()> {
        let pid = nix::unistd::Pid::from_raw(self.pid as i32);
        nix::sys::signal::kill(pid, signal).with_context(|| format!("sending {signal} to {}", self.name))
    }

    /// Kills the process and restarts it on its data, without waiting until it serves.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        let (member, mut process) =
            self.started.take().context("only a server that the benchmark started can be restarted")?;
        process.kill()?;
        process.wait()?;
        let relaunched = member.launch()?;
        *self = relaunched;
        Ok(())
    }

    /// Returns the log sync count from the server's metrics.
    pub fn syncs(&self) -> Option<u64> {
        let text = http_get(&self.endpoint, "/metrics").ok()?;
        let names = ["skiff_store_syncs_total ", "etcd_disk_wal_fsync_duration_seconds_count "];
        let value = text.lines().find_map(|line| names.iter().find_map(|name| line.strip_prefix(name)))?;
        value.trim().parse::<f64>().ok().map(|number| number as u64)
    }

    /// Returns resident and anonymous memory in bytes. The difference is reclaimable file pages.
    pub fn memory(&self) -> (u64, u64) {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let field = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|line| line.trim().split(' ').next()?.parse::<u64>().ok()).unwrap_or(0) << 10
        };
        (field("VmRSS:"), field("RssAnon:"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some((member, process)) = &mut self.started {
            let _ = process.kill();
            let _ = process.wait();
            let _ = std::fs::remove_dir_all(&member.dir);
        }
    }
}

fn http_get(addr: &str, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Microseconds of CPU that a process has used so far.
pub fn cpu_us(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name may contain spaces; the fields after its closing parenthesis do not.
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks: u64 = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    // The kernel reports these in hundredths of a second, regardless of its tick rate.
    Some(ticks * 10_000)
}
