//! The server that is measured: a process of its own, with its data on disk, and what the kernel says of its time and memory.

use super::idle::{processor_time, pss_kib};
use anyhow::{Context as _, bail};
use skiff_client::Api;
use skiff_server::Files;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Room for the ranges (/24) of 16,384 nodes.
const CLUSTER_CIDR: &str = "10.128.0.0/10";
const PATIENCE: Duration = Duration::from_secs(30);

/// A server with nothing beside it. It ends, and its data goes, when this is dropped.
pub struct Server {
    process: Child,
    dir: PathBuf,
    pub api: Api,
}

/// What the server has used so far.
#[derive(Clone, Copy)]
pub struct Used {
    pub processor: Duration,
    /// Proportional share of memory, MB.
    pub memory_mb: f64,
}

impl Used {
    /// What processes have used together.
    ///
    /// # Errors
    /// One does not run any more.
    pub fn of(pids: &[i32]) -> anyhow::Result<Used> {
        let mut used = Used { processor: Duration::ZERO, memory_mb: 0.0 };
        for pid in pids {
            used.processor += processor_time(*pid)?;
            used.memory_mb += pss_kib(*pid)? as f64 * 1024.0 / 1e6;
        }
        Ok(used)
    }
}

fn free_port() -> anyhow::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("finding a free port")?;
    Ok(listener.local_addr()?.port())
}

impl Server {
    /// Founds a cluster in `dir`, which is made, and returns when its server answers.
    pub async fn start(dir: &Path) -> anyhow::Result<Server> {
        std::fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
        let (port, peer_port) = (free_port()?, free_port()?);
        let log_path = dir.join("server.log");
        let log = std::fs::File::create(&log_path).with_context(|| format!("making {}", log_path.display()))?;
        let own = skiff_daemon::process::binary().context("finding this binary")?;
        let mut command = Command::new(own);
        command.args(["server", "--no-agent", "--name", "s1", "--advertise", "127.0.0.1", "--data-dir"]).arg(dir);
        command.args(["--listen", &SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()]);
        command.args(["--peer-port", &peer_port.to_string(), "--cluster-cidr", CLUSTER_CIDR]);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = command.spawn().context("starting the server")?;
        let kubeconfig = Files::new(dir.to_owned())?.admin_kubeconfig();
        let mut starting = Starting { process: Some(process), dir: dir.to_owned() };
        let begun = Instant::now();
        loop {
            if let Ok(api) = Api::from_kubeconfig(&kubeconfig)
                && api.get("/api/v1/namespaces/default").await.is_ok()
            {
                let process = starting.process.take().context("the server's process is gone")?;
                return Ok(Server { process, dir: dir.to_owned(), api });
            }
            let ended = starting.process.as_mut().and_then(|process| process.try_wait().transpose());
            if ended.is_some() || begun.elapsed() > PATIENCE {
                let log = std::fs::read_to_string(&log_path).unwrap_or_default();
                let last = log.lines().last().unwrap_or("it said nothing").to_owned();
                bail!("the server does not answer after {:.1} s: {last}", begun.elapsed().as_secs_f64());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Ends the server as a crash would, and starts it again with the data that it had.
    pub async fn start_again(mut self) -> anyhow::Result<Server> {
        let dir = std::mem::take(&mut self.dir);
        self.process.kill().context("ending the server")?;
        self.process.wait().context("waiting for the server's end")?;
        Server::start(&dir).await
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.process.id()).unwrap_or(i32::MAX)
    }

    /// # Errors
    /// The server does not run any more.
    pub fn used(&self) -> anyhow::Result<Used> {
        Used::of(&[self.pid()])
    }

    /// The cluster's files: its authority above all.
    pub fn files(&self) -> anyhow::Result<Files> {
        Files::new(self.dir.clone())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        end(&mut self.process, &self.dir);
    }
}

/// A server that does not answer yet: ends like one that does.
struct Starting {
    process: Option<Child>,
    dir: PathBuf,
}

impl Drop for Starting {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            end(process, &self.dir);
        }
    }
}

fn end(process: &mut Child, dir: &Path) {
    let _ = process.kill();
    let _ = process.wait();
    if dir.as_os_str().is_empty() {
        return;
    }
    if let Err(e) = std::fs::remove_dir_all(dir) {
        tell!("    {} stays: {e}", dir.display());
    }
}
