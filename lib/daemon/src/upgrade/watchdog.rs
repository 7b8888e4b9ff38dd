//! The watchdog process, which returns a service to its installed binary if a trial exits or is not confirmed in time.

use super::files::Files;
use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

const COMMAND: &str = "upgrade-watchdog";
/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for a service manager other than systemd to restart the service. If it does, the watchdog's copy finds the
/// port or the data directory taken and exits.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// Starts a watchdog for this process. It holds `lock`, as its standard input, until the trial has ended.
pub async fn spawn(lock: std::fs::File, timeout_seconds: u32) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::from(skiff_base::process::self_command());
    command.args([COMMAND, &std::process::id().to_string(), &timeout_seconds.to_string()]).stdin(lock);
    // Without the service's arguments, the watchdog does not start it.
    if !is_systemd_service() {
        command.args(std::env::args_os().skip(1));
    }
    let status = command.status().await.context("starting the watchdog")?;
    ensure!(status.success(), "starting the watchdog: {status}");
    Ok(())
}

/// The variables alone prove nothing, because a shell inherits them from the service that started it.
fn is_systemd_service() -> bool {
    let is_main = std::env::var("SYSTEMD_EXEC_PID").ok().is_none_or(|pid| pid == std::process::id().to_string());
    is_main && std::env::var_os("INVOCATION_ID").is_some() && getppid().as_raw() == 1
}

/// Runs the watchdog and exits, if this process was started as one. Call it while single-threaded.
pub fn maybe_run() {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let [command, pid, seconds, service @ ..] = &arguments[..]
        && command == COMMAND
        && let Some(pid @ 1..) = pid.to_str().and_then(|pid| pid.parse().ok())
        && let Some(seconds) = seconds.to_str().and_then(|seconds| seconds.parse::<u32>().ok())
    {
        crate::log::init();
        let result = run(Pid::from_raw(pid), Duration::from_secs(seconds.into()), service);
        std::process::exit(result.inspect_err(|error| tracing::error!("upgrade watchdog: {error:#}")).is_err().into());
    }
}

fn run(pid: Pid, timeout: Duration, service: &[OsString]) -> anyhow::Result<()> {
    let files = Files::of_this_process()?;
    // The fork leaves the service no child to reap.
    nix::unistd::daemon(true, true).context("forking")?;

    // A zombie has no executable.
    let has_exited = || std::fs::read_link(format!("/proc/{pid}/exe")).is_err();
    wait(timeout, || has_exited() || !files.trial().exists());
    if std::fs::remove_file(files.trial()).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound) {
        return Ok(());
    }

    let reason = if has_exited() {
        "the new binary exited".to_owned()
    } else {
        format!("the new binary was not confirmed as healthy within {} s", timeout.as_secs())
    };
    tracing::warn!("upgrade: {reason}; returning to {}", files.installed.display());
    let _ = std::fs::write(files.failure(), reason);

    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        if !has_exited() {
            let _ = kill(pid, signal);
            wait(STOP_TIMEOUT, has_exited);
        }
    }

    if service.is_empty() {
        return Ok(());
    }
    std::thread::sleep(RESTART_DELAY);
    let error = std::process::Command::new(&files.installed).args(service).stdin(Stdio::null()).exec();
    Err(error).with_context(|| format!("starting {}", files.installed.display()))
}

fn wait(timeout: Duration, is_done: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_done() && started.elapsed() < timeout {
        std::thread::sleep(Duration::from_millis(50));
    }
}
