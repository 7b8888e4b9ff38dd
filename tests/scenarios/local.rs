//! Test fixture: a cluster on this machine that end-to-end tests drive through the CLI and the API.

use crate::idle;
use anyhow::{Context as _, ensure};
use skiff_cli::commands::cluster::{LocalCluster, is_ready, items};
use skiff_json::Value;
use skiff_test_support::Wait;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The binary under test: cargo's, or the one named by `SKIFF_BINARY` at build time.
pub const SKIFF: &str = match option_env!("SKIFF_BINARY") {
    Some(other) => other,
    None => env!("CARGO_BIN_EXE_skiff"),
};
/// Long enough for a heavily loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Most polls start a program, so frequent ones would starve the work being waited for.
pub const WAIT: Wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(150));

/// The number of lines per log that are shown on a failure.
const LOG_TAIL_LINES: usize = 12;

/// The cluster's directory. Dropping it always takes the cluster down.
pub struct Local {
    pub dir: PathBuf,
}

impl Local {
    /// Picks a directory for a cluster without starting it.
    pub fn new(name: &str) -> Local {
        Local { dir: std::env::temp_dir().join(format!("skiff-test-{name}-{}", std::process::id())) }
    }

    /// Starts a cluster.
    pub fn up(name: &str, servers: usize, agents: usize) -> anyhow::Result<Local> {
        let local = Local::new(name);
        let (servers, agents) = (servers.to_string(), agents.to_string());
        local.run(&["up", "--servers", &servers, "--agents", &agents, "--dir", local.dir()])?;
        Ok(local)
    }

    pub fn dir(&self) -> &str {
        self.dir.to_str().expect("a plain path")
    }

    /// Writes a file in the directory and returns its path.
    pub fn file(&self, name: &str, content: impl AsRef<[u8]>) -> anyhow::Result<String> {
        let path = self.dir.join(name);
        std::fs::write(&path, content).with_context(|| format!("writing {}", path.display()))?;
        Ok(path.display().to_string())
    }

    pub fn skiff(&self, args: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(SKIFF);
        command.args(args).env("KUBECONFIG", self.dir.join("kubeconfig"));
        command.output().with_context(|| format!("running skiff {args:?}"))
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.skiff(args)?;
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        ensure!(output.status.success(), "skiff {args:?}: {out}{err}");
        Ok(out)
    }

    /// Runs a command that must fail, and returns its stderr.
    pub fn expect_failure(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.skiff(args)?;
        ensure!(!output.status.success(), "skiff {args:?} should fail, but said:\n{}", text(&output.stdout));
        Ok(text(&output.stderr))
    }

    /// Polls until a command's output is acceptable, and returns it.
    pub fn until(&self, args: &[&str], good: impl Fn(&str) -> bool) -> anyhow::Result<String> {
        WAIT.until_blocking(&format!("the expected output of skiff {args:?}"), || {
            let output = self.skiff(args)?;
            let printed = text(&output.stdout);
            ensure!(output.status.success() && good(&printed), "{printed}{}", text(&output.stderr));
            Ok(Some(printed))
        })
    }

    /// Direct access to the cluster's processes, links and API.
    pub fn cluster(&self) -> anyhow::Result<LocalCluster> {
        LocalCluster::open(&self.dir)
    }

    /// Restores links and processes, and waits until every node is Ready and every server responds.
    pub fn repair(&self, servers: usize, agents: usize) -> anyhow::Result<()> {
        let cluster = self.cluster()?;
        for node in cluster.host.status()?.nodes {
            cluster.host.heal(&node.name)?;
            match node.pid {
                Some(_) => cluster.host.kill(&node.name, nix::sys::signal::Signal::SIGCONT)?,
                None => drop(cluster.host.restart(&node.name)?),
            }
        }
        for n in 1..=servers {
            let name = format!("s{n}");
            wait_until(&format!("{name} serves"), || cluster.has(&name, skiff_types::keys::LEADER_LEASE))?;
        }
        block_on(async {
            let ready = || async {
                let nodes = cluster.api.get("/api/v1/nodes").await?;
                Ok(items(&nodes).filter(|n| is_ready(n)).count() == agents)
            };
            until("every node is Ready", ready).await
        })
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if std::thread::panicking() || std::env::var_os("SKIFF_TEST_LOGS").is_some() {
            keep_logs(&self.dir);
        }
        let _ = self.skiff(&["down", "--dir", self.dir()]);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Copies the process logs next to the directory before it is deleted.
fn keep_logs(dir: &Path) {
    let to = dir.with_extension("logs");
    let _ = std::fs::create_dir_all(&to);
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|e| e == "log") {
            let _ = std::fs::copy(entry.path(), to.join(entry.file_name()));
        }
    }
}

/// The last lines of each process's log, the only evidence of a failure in CI.
fn log_tails(dir: &Path) -> String {
    let mut logs: Vec<_> = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    logs.retain(|path| path.extension().is_some_and(|e| e == "log"));
    logs.sort();
    let mut said = String::new();
    for path in logs {
        let name = path.file_stem().unwrap_or_default().display().to_string();
        let log = text(&std::fs::read(&path).unwrap_or_default());
        let lines: Vec<_> = log.lines().rev().take(LOG_TAIL_LINES).collect();
        for line in lines.iter().rev() {
            said += &format!("  {name}: {}\n", line.chars().take(400).collect::<String>());
        }
    }
    said
}

/// A cluster that scenarios use one at a time.
pub struct Shared {
    name: &'static str,
    servers: usize,
    agents: usize,
    local: Mutex<Option<(Local, idle::Baseline)>>,
}

impl Shared {
    pub const fn new(name: &'static str, servers: usize, agents: usize) -> Shared {
        Shared { name, servers, agents, local: Mutex::new(None) }
    }

    /// Runs a scenario on the cluster, which is healthy and has the demo image.
    pub fn with(&self, scenario: fn(&Local) -> anyhow::Result<()>) -> anyhow::Result<()> {
        // The cluster can be repaired after a scenario panicked.
        let mut local = self.local.lock().unwrap_or_else(PoisonError::into_inner);
        if local.is_none() {
            let new = Local::up(self.name, self.servers, self.agents)?;
            new.run(&["demo-image"])?;
            let fresh = idle::fresh(&new)?;
            *local = Some((new, fresh));
        }
        let (local, fresh) = local.as_ref().context("the cluster is up")?;
        let run = || {
            local.repair(self.servers, self.agents).context("before the scenario")?;
            scenario(local)?;
            local.repair(self.servers, self.agents).context("after the scenario")?;
            idle::settles(local, fresh).context("after the scenario")
        };
        run().map_err(|error| anyhow::anyhow!("{error:#}\nLast log lines:\n{}", log_tails(&local.dir)))
    }

    /// Takes the cluster down, if it ever was up.
    pub fn end(&self) {
        drop(self.local.lock().unwrap_or_else(PoisonError::into_inner).take());
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a scenario's asynchronous part.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(work)
}

/// Polls until `done` returns true. Errors during an API server failover are ignored.
pub async fn until<F: Future<Output = anyhow::Result<bool>>>(
    what: &str,
    mut done: impl FnMut() -> F,
) -> anyhow::Result<()> {
    // A request to a server that is cut off may never return.
    let check = || {
        let attempt = tokio::time::timeout(Duration::from_secs(10), done());
        async { attempt.await.context("no response within 10 s")? }
    };
    WAIT.every(Duration::from_millis(50)).until(what, check).await
}

/// The blocking version of [`until`].
pub fn wait_until(what: &str, done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    WAIT.until_blocking(what, done)
}

/// The string at a JSON pointer, or empty if it is missing.
pub fn text_of<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
