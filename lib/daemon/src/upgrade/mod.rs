//! One machine's part of `skiff upgrade`: stages a binary, runs it on trial and installs it when that is confirmed.
//!
//! A new binary that crashes or never connects cannot be told to roll back. So the installed file is not touched until
//! the new one has proved itself: the service re-executes into a file beside it, and any restart, by systemd or by a
//! reboot, ends the trial. A watchdog process from the old binary covers a trial that hangs, and a crash without a
//! service manager.
//!
//! Confirmation renames the trial file over the installed one, and the watchdog unlinks it, so only one of them wins.

mod files;
mod stage;
mod watchdog;

use anyhow::{Context as _, bail, ensure};
use files::{Files, RUNNING, is_same_file};
use futures_util::Stream;
use sha2::{Digest as _, Sha256};
use skiff_base::reports::MachineStatus;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

pub use watchdog::maybe_run as maybe_run_watchdog;

/// Time for the response to leave before the process restarts.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// Handles `status`, `stage/SHA256` (the body is the binary), `try/SHA256/SECONDS`, `confirm/SHA256` or `clean`.
pub async fn handle<B: AsRef<[u8]>, E: std::fmt::Display>(
    action: &str,
    body: impl Stream<Item = Result<B, E>> + Unpin,
) -> anyhow::Result<MachineStatus> {
    let files = Files::of_this_process()?;
    let running_digest = tokio::task::spawn_blocking(running_sha256).await?.context("reading the running binary")?;

    match action.split('/').collect::<Vec<_>>()[..] {
        ["status"] => {}
        ["stage", sha256] => stage::receive(&files, sha256, body).await?,
        ["try", sha256, seconds] => start_trial(&files, running_digest, sha256, seconds.parse()?).await?,
        ["confirm", sha256] => {
            ensure!(sha256 == running_digest, "the trial has ended, and another binary runs");
            files.confirm().with_context(|| format!("replacing {}", files.installed.display()))?;
        }
        ["clean"] if files.dir.exists() => {
            let _lock = files.lock().await?;
            std::fs::remove_dir_all(&files.dir).with_context(|| format!("removing {}", files.dir.display()))?;
        }
        ["clean"] => {}
        _ => bail!("unknown upgrade request {action:?}"),
    }

    Ok(MachineStatus {
        version: skiff_base::version::version().into(),
        architecture: std::env::consts::ARCH.into(),
        sha256: running_digest.into(),
        staged: files.list(),
        versions: files.versions(),
        previous: std::fs::read_to_string(files.predecessor(running_digest)).ok(),
        is_on_trial: is_same_file(&files.trial(), RUNNING.as_ref()),
        is_watched: files.is_locked(),
        trial_failure: std::fs::read_to_string(files.failure()).ok(),
        blocker: blocker(&files),
        ..MachineStatus::default()
    })
}

/// The path that a staged binary has on this machine.
pub fn staged_path(sha256: &str) -> anyhow::Result<PathBuf> {
    Files::of_this_process()?.binary(sha256)
}

fn running_sha256() -> std::io::Result<&'static str> {
    static SHA256: OnceLock<String> = OnceLock::new();
    if let Some(digest) = SHA256.get() {
        return Ok(digest);
    }

    let mut file = std::fs::File::open(RUNNING)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(SHA256.get_or_init(|| hex::encode(hash.finalize()))),
            count => hash.update(&buffer[..count]),
        }
    }
}

fn blocker(files: &Files) -> Option<String> {
    // The supervisor of a local cluster is the init process of its nodes.
    if std::fs::read("/proc/1/cmdline").is_ok_and(|line| line.starts_with(b"skiff\0local-supervisor\0")) {
        return Some(
            "it belongs to a local cluster, which runs the binary that started it; run `skiff down --keep-data`, then \
             `skiff up` with the new binary"
                .into(),
        );
    }
    let error = nix::unistd::access(files.installed.parent()?, nix::unistd::AccessFlags::W_OK).err()?;
    Some(format!("it cannot replace {}: {}", files.installed.display(), error.desc()))
}

/// Starts the watchdog, then restarts this process with a staged binary.
async fn start_trial(files: &Files, running_digest: &str, sha256: &str, timeout_seconds: u32) -> anyhow::Result<()> {
    ensure!(files.binary(sha256)?.exists(), "the binary {sha256} is not staged");
    let lock = files.lock().await?;

    files.prepare_trial(running_digest, sha256).with_context(|| format!("writing to {}", files.dir.display()))?;
    watchdog::spawn(lock, timeout_seconds).await?;
    tracing::info!(sha256, timeout_seconds, "upgrade: restarting with another binary, on trial");

    let trial = files.trial();
    tokio::spawn(async move {
        tokio::time::sleep(RESTART_DELAY).await;
        crate::process::restart_as(trial);
    });
    Ok(())
}
