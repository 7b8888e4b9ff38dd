//! Decides whether this node has its machine to itself, which is the condition for rebooting it.
//!
//! An agent in a network namespace or a container may well reach the host's systemd. So the agent needs proof that
//! systemd runs it as Skiff's installed unit, and whatever cannot be read counts against a reboot.

use anyhow::{Context as _, ensure};
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(8);
/// What the agent must have in common with PID 1, below `/proc/PID`.
const SHARED_WITH_INIT: [&str; 4] = ["ns/net", "ns/pid", "ns/uts", "root"];
/// The subcommands of the processes that run a node or a server.
const MACHINE_COMMANDS: [&str; 3] = ["agent", "server", "local-supervisor"];

#[derive(Debug, PartialEq)]
pub(super) enum Obstacle {
    NoSystemd,
    Isolated,
    NotInstalled,
    /// With the ID of the other process.
    Shared(u32),
    NoShutdownUnit,
    Unknown(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NoSystemd => f.write_str("systemd does not run it, so it may share its machine with others"),
            Obstacle::Isolated => {
                f.write_str("it runs in a namespace or container, as under `skiff up`, and shares its machine")
            }
            Obstacle::NotInstalled => {
                f.write_str("it was not started by the unit of `skiff install`, so it may share its machine")
            }
            Obstacle::Shared(pid) => write!(f, "it shares its machine with another node or server (process {pid})"),
            Obstacle::NoShutdownUnit => f.write_str(
                "a reboot would kill its pods; run `systemctl enable --now skiff-shutdown.service` on it first",
            ),
            Obstacle::Unknown(error) => write!(f, "it cannot tell whether it shares its machine: {error}"),
        }
    }
}

/// The default permits nothing.
#[derive(Clone, Copy, Default)]
struct Host {
    is_init_systemd: bool,
    is_beside_init: bool,
    /// The agent, or the server that started it, is the main process of its unit.
    is_unit: bool,
    other_process: Option<u32>,
    has_shutdown_unit: bool,
}

fn decide(host: Host) -> Result<(), Obstacle> {
    match host {
        Host { is_init_systemd: false, .. } => Err(Obstacle::NoSystemd),
        Host { is_beside_init: false, .. } => Err(Obstacle::Isolated),
        Host { is_unit: false, .. } => Err(Obstacle::NotInstalled),
        Host { other_process: Some(pid), .. } => Err(Obstacle::Shared(pid)),
        Host { has_shutdown_unit: false, .. } => Err(Obstacle::NoShutdownUnit),
        _ => Ok(()),
    }
}

pub(super) async fn check() -> Result<(), Obstacle> {
    decide(observe().await.map_err(|error| Obstacle::Unknown(format!("{error:#}")))?)
}

async fn observe() -> anyhow::Result<Host> {
    let init = std::fs::read_to_string("/proc/1/comm").context("reading /proc/1/comm")?;
    let is_init_systemd = init.trim() == "systemd" && Path::new("/run/systemd/system").is_dir();
    let is_beside_init = SHARED_WITH_INIT.iter().all(|entry| has_same(1, entry));
    if !is_init_systemd || !is_beside_init {
        return Ok(Host { is_init_systemd, is_beside_init, ..Host::default() });
    }

    let mut own = vec![std::process::id()];
    let parent = std::os::unix::process::parent_id();
    let is_embedded = parent > 1 && property("skiff-server.service", "MainPID").await? == parent.to_string();
    let is_unit = is_embedded || property("skiff-agent.service", "MainPID").await? == own[0].to_string();
    own.extend(is_embedded.then_some(parent));

    let other_process = tokio::task::spawn_blocking(move || other_process(&own)).await?.context("listing /proc")?;
    let shutdown_unit = property("skiff-shutdown.service", "ActiveState").await?;
    let has_shutdown_unit = matches!(shutdown_unit.as_str(), "active" | "deactivating");

    Ok(Host { is_init_systemd, is_beside_init, is_unit, other_process, has_shutdown_unit })
}

/// Whether an entry below `/proc/PID` leads to the same file for that process and for this one.
fn has_same(pid: u32, entry: &str) -> bool {
    let identity = |path: String| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let own = identity(format!("/proc/self/{entry}"));
    own.is_some() && own == identity(format!("/proc/{pid}/{entry}"))
}

/// Finds another node or server, also one of `skiff up`, which has its own namespaces on the host's root directory. It
/// skips containers, where a pod could pose as one. The leader recognizes a node in there by its boot ID.
fn other_process(own: &[u32]) -> std::io::Result<Option<u32>> {
    for entry in std::fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse::<u32>() else { continue };
        // The process may have exited.
        let Ok(command) = std::fs::read(format!("/proc/{pid}/cmdline")) else { continue };

        let command = String::from_utf8_lossy(&command);
        let mut arguments = command.split('\0');
        let program = arguments.next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let runs_machine = arguments.next().is_some_and(|subcommand| MACHINE_COMMANDS.contains(&subcommand));
        if !runs_machine || own.contains(&pid) || !(has_same(pid, "root") || has_same(pid, "ns/pid")) {
            continue;
        }

        // A child has its parent's command line between fork and exec.
        let is_foreign = parent_of(pid).is_some_and(|parent| !own.contains(&parent));
        if is_foreign && (program.starts_with("skiff") || has_same(pid, "exe")) {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

async fn property(unit: &str, name: &str) -> anyhow::Result<String> {
    systemctl(&["show", unit, "--value", "--property", name]).await
}

pub(super) async fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    let command = format!("systemctl {}", arguments.join(" "));
    let output =
        tokio::process::Command::new("systemctl").args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(SYSTEMCTL_TIMEOUT, output).await.context("no response");
    let output = output.and_then(|output| Ok(output?)).with_context(|| format!("running `{command}`"))?;

    ensure!(output.status.success(), "`{command}` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_installed_node_that_is_alone_may_reboot() {
        let installed = Host {
            is_init_systemd: true,
            is_beside_init: true,
            is_unit: true,
            other_process: None,
            has_shutdown_unit: true,
        };

        for (host, expected) in [
            (installed, Ok(())),
            (Host::default(), Err(Obstacle::NoSystemd)),
            (Host { is_init_systemd: false, ..installed }, Err(Obstacle::NoSystemd)),
            (Host { is_beside_init: false, ..installed }, Err(Obstacle::Isolated)),
            (Host { is_unit: false, ..installed }, Err(Obstacle::NotInstalled)),
            (Host { other_process: Some(7), ..installed }, Err(Obstacle::Shared(7))),
            (Host { has_shutdown_unit: false, ..installed }, Err(Obstacle::NoShutdownUnit)),
        ] {
            assert_eq!(decide(host), expected);
        }
    }
}
