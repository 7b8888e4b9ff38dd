//! Test fixture: a cluster on this machine that end-to-end tests drive through the CLI and the API.

use crate::idle;
use crate::json::{is_ready, items};
use anyhow::{Context as _, ensure};
use skiff_json::Value;
use skiff_machine::local_cluster::LocalCluster;
use skiff_test_support::Wait;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The binary under test: cargo's, or the one named by `SKIFF_BINARY` at build time.
pub const SKIFF: &str = match option_env!("SKIFF_BINARY") {
    Some(other) => other,
    None => env!("CARGO_BIN_EXE_skiff"),
};
/// Long enough for a heavily loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// Most polls start a program, so frequent ones would starve the work being waited for.
pub const WAIT: Wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(150));

/// The number of lines per log that are shown on a failure.
const LOG_TAIL_LINES: usize = 12;

/// No node is suspected because the machine is busy.
const SUSPICION_TIMEOUT: &str = "45s";

/// Takes the cluster down when its standard input ends, even if the scenario was killed.
const CLEANUP: &str = r#"read -r _; "$0" down --dir "$1"; rm -rf "$1""#;

/// The cluster's directory. Dropping it always takes the cluster down.
pub struct Local {
    pub dir: PathBuf,
    has_default_timeouts: bool,
    cleanup: Child,
}

impl Local {
    /// Picks a directory for a cluster without starting it.
    pub fn new(name: &str) -> anyhow::Result<Local> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("skiff-test-{name}-{}-{number}", std::process::id()));

        let mut cleanup = Command::new("sh");
        cleanup.args(["-c", CLEANUP, SKIFF]).arg(&dir).process_group(0);
        cleanup.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let cleanup = cleanup.spawn().context("starting the cleanup process")?;

        Ok(Local { dir, has_default_timeouts: false, cleanup })
    }

    /// Starts a cluster.
    pub fn up(name: &str, servers: usize, agents: usize) -> anyhow::Result<Local> {
        let local = Local::new(name)?;
        local.start(servers, agents)?;
        Ok(local)
    }

    fn start(&self, servers: usize, agents: usize) -> anyhow::Result<()> {
        let servers = servers.to_string();
        let agents = agents.to_string();
        self.run(&["up", "--servers", &servers, "--agents", &agents, "--dir", self.dir()]).map(drop)
    }

    /// Checks that no process spins. A scenario that starts its own cluster ends with this.
    pub fn wait_until_quiet(&self) -> anyhow::Result<()> {
        skiff_test_support::wait_until_quiet(&self.dir)
    }

    /// Takes the cluster down, and checks that nothing of it remains on the host.
    pub fn down(&self) -> anyhow::Result<()> {
        let instance = self.cluster()?.host.instance().to_owned();
        self.run(&["down", "--dir", self.dir()])?;

        // The kernel removes some namespaces in the background.
        wait_until("a clean host", || {
            let left = traces(&instance)?;
            ensure!(left.is_empty(), "left behind: {left:?}");
            Ok(true)
        })
    }

    /// Imports the image of the demo's web server, which holds the whole binary.
    pub fn demo_image(&self) -> anyhow::Result<()> {
        self.run(&["demo-image"]).map(drop)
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
        self.command(args).output().with_context(|| format!("running skiff {args:?}"))
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(SKIFF);
        command.args(args).env("KUBECONFIG", self.dir.join("kubeconfig"));
        if !self.has_default_timeouts {
            command.env("SKIFF_NODE_SUSPICION_TIMEOUT", SUSPICION_TIMEOUT);
        }
        command
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.skiff(args)?;
        let out = text(&output.stdout);
        let err = text(&output.stderr);
        ensure!(output.status.success(), "skiff {args:?}: {out}{err}");
        Ok(out)
    }

    /// Runs a command that must fail, and returns its stderr.
    pub fn expect_failure(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.skiff(args)?;
        ensure!(!output.status.success(), "skiff {args:?} should fail, but printed:\n{}", text(&output.stdout));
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

        // Waiting closes its standard input.
        if let Err(error) = self.cleanup.wait() {
            eprintln!("removing {}: {error}", self.dir.display());
        }
    }
}

/// Host resources with an instance's name: cgroups, devices, mounts and records.
fn traces(instance: &str) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    let mut check_path = |path: String| {
        if std::path::Path::new(&path).exists() {
            found.push(path);
        }
    };

    check_path(format!("/sys/class/net/skl-{instance}"));
    check_path(format!("/run/skiff/local/{instance}.json"));
    for group in skiff_local::cgroups::bases()? {
        check_path(group.join("skiff").join(instance).display().to_string());
    }

    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    found.extend(mounts.lines().filter(|line| line.contains(instance)).map(str::to_owned));
    Ok(found)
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
    let mut tails = String::new();
    for path in logs {
        let name = path.file_stem().unwrap_or_default().display().to_string();
        let log = text(&std::fs::read(&path).unwrap_or_default());
        let lines: Vec<_> = log.lines().rev().take(LOG_TAIL_LINES).collect();
        for line in lines.iter().rev() {
            tails += &format!("  {name}: {}\n", line.chars().take(400).collect::<String>());
        }
    }
    tails
}

/// The cluster that a scenario starts with.
#[derive(Clone, Copy)]
pub struct Shape {
    pub servers: usize,
    pub agents: usize,
    /// The cluster has the product's failure timeouts, for a scenario whose subject is failover.
    pub has_default_timeouts: bool,
}

impl Shape {
    /// Runs a scenario on a new cluster, and checks that the cluster is healthy and idle afterwards.
    pub fn run(self, scenario: fn(&Local) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut local = Local::new("scenario")?;
        local.has_default_timeouts = self.has_default_timeouts;

        let run = || {
            local.start(self.servers, self.agents)?;
            let fresh = idle::fresh(&local)?;

            scenario(&local)?;

            local.repair(self.servers, self.agents).context("after the scenario")?;
            idle::settles(&local, &fresh).context("after the scenario")
        };
        run().map_err(|error| {
            anyhow::anyhow!(
                "{error:#}
Last log lines:
{}",
                log_tails(&local.dir)
            )
        })?;

        local.down()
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
