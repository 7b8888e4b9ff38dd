//! Skiff's systemd units, and calls of `systemctl` and `journalctl`.

use anyhow::{Context as _, ensure};
use skiff_operations::service::layout::{PACKAGE_BINARY, UNIT_DIR};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

pub const SHUTDOWN_UNIT: &str = "skiff-shutdown.service";
/// The name and the text of each unit.
pub const UNITS: [(&str, &str); 3] = [
    ("skiff-server.service", include_str!("../../../../docs/systemd/skiff-server.service")),
    ("skiff-agent.service", include_str!("../../../../docs/systemd/skiff-agent.service")),
    (SHUTDOWN_UNIT, include_str!("../../../../docs/systemd/skiff-shutdown.service")),
];

pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Whether a package has installed the binary and the units.
pub fn has_package() -> bool {
    Path::new(PACKAGE_BINARY).exists() && Path::new("/usr/lib/systemd/system").join(SHUTDOWN_UNIT).exists()
}

/// Where `skiff install` saves a unit file that it replaces.
pub fn saved_unit(name: &str) -> PathBuf {
    format!("/etc/skiff/{name}.previous").into()
}

/// Where `skiff install` writes a file before it renames it.
pub fn unfinished(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().to_string_lossy()))
}

/// Serializes `install` and `uninstall`. Locking a directory leaves no file behind.
pub fn lock() -> anyhow::Result<Option<std::fs::File>> {
    is_booted().then(|| skiff_runtime::owned::lock_dir(UNIT_DIR.as_ref())).transpose().context(UNIT_DIR)
}

pub fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    run("systemctl", arguments)
}

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("running {program}"))?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {}", arguments.join(" "), message.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The last lines that a unit has logged since a time.
pub fn log_since(unit: &str, since: SystemTime) -> String {
    let since = since.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let since = format!("--since=@{}.{:06}", since.as_secs(), since.subsec_micros());
    let _ = run("journalctl", &["--sync"]);
    let log = run("journalctl", &["--unit", unit, &since, "--lines=15", "--output=cat", "--no-pager", "--quiet"]);
    log.unwrap_or_else(|error| format!("{error:#}"))
}

/// The state of a unit. The default is that on a machine without systemd.
#[derive(Debug, Default)]
pub struct Unit {
    /// As in `systemctl status`, such as `active (running)`.
    pub state: String,
    pub is_enabled: bool,
    /// It runs, or systemd is about to restart it.
    pub is_active: bool,
    pub needs_reload: bool,
    pub pid: Option<i32>,
}

impl Unit {
    pub fn read(name: &str) -> anyhow::Result<Unit> {
        if !is_booted() {
            return Ok(Unit::default());
        }

        let properties =
            systemctl(&["show", name, "--property=ActiveState,SubState,UnitFileState,MainPID,NeedDaemonReload"])?;
        let property =
            |key: &str| properties.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or("");
        Ok(Unit {
            state: format!("{} ({})", property("ActiveState"), property("SubState")),
            is_enabled: property("UnitFileState") == "enabled",
            is_active: !matches!(property("ActiveState"), "inactive" | "failed"),
            needs_reload: property("NeedDaemonReload") == "yes",
            pid: property("MainPID").parse().ok().filter(|pid| *pid != 0),
        })
    }

    pub fn is_in_use(&self) -> bool {
        self.is_enabled || self.is_active
    }

    /// The binary that the main process runs, even if its file was replaced.
    pub fn binary(&self) -> Option<PathBuf> {
        self.pid.map(|pid| format!("/proc/{pid}/exe").into())
    }

    /// When the main process started, rounded up. The kernel reports it in ticks of 10 ms.
    pub fn started(&self) -> Option<SystemTime> {
        let started_ms = (skiff_local::registry::started(self.pid?)? + 1) * 10;
        SystemTime::now().checked_sub(Duration::from_millis(skiff_runtime::boottime_ms().saturating_sub(started_ms)))
    }
}
