//! Starts the Skiff server under benchmark as a separate process with on-disk data, and measures its CPU and memory
//! usage.

use super::fixture::IS_OLD_RELEASE;
use super::idle::{cpu_time, pss_kib};
use anyhow::{Context as _, bail};
use skiff_client::Api;
use skiff_server::ServerFiles;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Large enough for the /24 pod CIDRs of 16,384 nodes.
const CLUSTER_CIDR: &str = "10.128.0.0/10";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A standalone server. Dropping it kills the process and deletes its data.
pub struct BenchServer {
    process: Child,
    dir: PathBuf,
    pub api: Api,
}

/// Cumulative CPU time and current memory usage.
#[derive(Clone, Copy)]
pub struct ProcessUsage {
    pub cpu_time: Duration,
    /// Proportional set size in MB.
    pub memory_mb: f64,
}

impl ProcessUsage {
    /// Sums the usage of several processes.
    ///
    /// # Errors
    /// Fails if a process has exited.
    pub fn of(pids: &[i32]) -> anyhow::Result<ProcessUsage> {
        let mut usage = ProcessUsage { cpu_time: Duration::ZERO, memory_mb: 0.0 };
        for pid in pids {
            usage.cpu_time += cpu_time(*pid)?;
            usage.memory_mb += pss_kib(*pid)? as f64 * 1024.0 / 1e6;
        }
        Ok(usage)
    }
}

/// Returns two ports, which differ because both are bound at once.
fn free_ports() -> std::io::Result<(u16, u16)> {
    let first = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let second = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;

    Ok((first.local_addr()?.port(), second.local_addr()?.port()))
}

impl BenchServer {
    /// Creates `dir`, bootstraps a cluster in it, and returns when the server responds.
    pub async fn start(dir: &Path) -> anyhow::Result<BenchServer> {
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let (port, peer_port) = free_ports().context("finding free ports")?;
        let log_path = dir.join("server.log");
        let log = std::fs::File::create(&log_path).with_context(|| format!("creating {}", log_path.display()))?;

        let binary = skiff_base::process::binary().context("finding this binary")?;
        let mut command = Command::new(binary);
        command.arg("server").args((!*IS_OLD_RELEASE).then_some("--config=/dev/null"));
        command.args(["--no-agent", "--name", "s1", "--advertise", "127.0.0.1", "--data-dir"]).arg(dir);
        command.args(["--listen", &SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()]);
        command.args(["--peer-port", &peer_port.to_string(), "--cluster-cidr", CLUSTER_CIDR]);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = command.spawn().context("starting the server")?;

        let kubeconfig = ServerFiles::new(dir.to_owned())?.admin_kubeconfig();
        let mut guard = StartupGuard { process: Some(process), dir: dir.to_owned() };

        let start_time = Instant::now();
        loop {
            if let Ok(api) = Api::from_kubeconfig(&kubeconfig)
                && api.get("/api/v1/namespaces/default").await.is_ok()
            {
                let process = guard.process.take().context("the server's process is gone")?;
                return Ok(BenchServer { process, dir: dir.to_owned(), api });
            }

            let exit_status = guard.process.as_mut().and_then(|process| process.try_wait().transpose());
            if exit_status.is_some() || start_time.elapsed() > START_TIMEOUT {
                let log = std::fs::read_to_string(&log_path).unwrap_or_default();
                let last_line = log.lines().last().unwrap_or("its log is empty").to_owned();
                bail!("the server does not respond after {:.1} s: {last_line}", start_time.elapsed().as_secs_f64());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills the server and restarts it with the same data.
    pub async fn restart(mut self) -> anyhow::Result<BenchServer> {
        let dir = std::mem::take(&mut self.dir);
        self.process.kill().context("killing the server")?;
        self.process.wait().context("waiting for the server to exit")?;
        BenchServer::start(&dir).await
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.process.id()).unwrap_or(i32::MAX)
    }

    /// # Errors
    /// Fails if the server has exited.
    pub fn used(&self) -> anyhow::Result<ProcessUsage> {
        ProcessUsage::of(&[self.pid()])
    }

    /// Returns the cluster's files, including its CA.
    pub fn files(&self) -> anyhow::Result<ServerFiles> {
        ServerFiles::new(self.dir.clone())
    }
}

impl Drop for BenchServer {
    fn drop(&mut self) {
        kill_and_clean_up(&mut self.process, &self.dir);
    }
}

/// A guard that cleans up a server that is still starting.
struct StartupGuard {
    process: Option<Child>,
    dir: PathBuf,
}

impl Drop for StartupGuard {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            kill_and_clean_up(process, &self.dir);
        }
    }
}

fn kill_and_clean_up(process: &mut Child, dir: &Path) {
    let _ = process.kill();
    let _ = process.wait();

    if dir.as_os_str().is_empty() {
        return;
    }
    if let Err(error) = std::fs::remove_dir_all(dir) {
        outln!("    could not remove {}: {error}", dir.display());
    }
}
