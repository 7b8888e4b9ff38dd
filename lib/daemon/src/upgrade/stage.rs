//! Receives a binary, and stores it once its checksum is right and it runs on this machine.

use super::files::Files;
use anyhow::{Context as _, anyhow, ensure};
use futures_util::{Stream, StreamExt as _};
use sha2::{Digest as _, Sha256};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

/// The limit for a pause in the transfer, and for a run of the binary.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn receive<B: AsRef<[u8]>, E: std::fmt::Display>(
    files: &Files,
    sha256: &str,
    body: impl Stream<Item = Result<B, E>> + Unpin,
) -> anyhow::Result<()> {
    let partial = files.dir.join("partial");
    let path = files.binary(sha256)?;
    std::fs::create_dir_all(&files.dir).with_context(|| format!("creating {}", files.dir.display()))?;
    let _lock = files.lock().await?;

    let stored = async {
        let actual = write(&partial, body).await.with_context(|| format!("writing {}", partial.display()))?;
        ensure!(actual == sha256, "the file arrived with the SHA-256 {actual} instead of {sha256}; try again");
        std::fs::write(files.version(sha256), check(&partial).await?)?;
        Ok(std::fs::rename(&partial, path)?)
    };
    stored.await.inspect_err(|_| drop(std::fs::remove_file(&partial)))
}

/// Writes an executable file and returns its SHA-256.
async fn write<B: AsRef<[u8]>, E: std::fmt::Display>(
    path: &Path,
    mut body: impl Stream<Item = Result<B, E>> + Unpin,
) -> anyhow::Result<String> {
    let file = tokio::fs::File::create(path).await?;
    let mut file = tokio::io::BufWriter::with_capacity(1 << 20, file);
    let mut hash = Sha256::new();

    while let Some(chunk) = timeout(STALL_TIMEOUT, body.next()).await.context("the transfer stalled")? {
        let chunk = chunk.map_err(|error| anyhow!("the transfer failed: {error}"))?;
        hash.update(&chunk);
        file.write_all(chunk.as_ref()).await?;
    }

    file.flush().await?;
    file.get_ref().set_permissions(std::fs::Permissions::from_mode(0o755)).await?;
    file.get_ref().sync_all().await?;
    Ok(hex::encode(hash.finalize()))
}

/// Returns the binary's version.
async fn check(path: &Path) -> anyhow::Result<String> {
    let version = run(path, &["--version"]).await.context("the binary does not run here")?;
    let message = String::from_utf8_lossy(&version.stderr);
    ensure!(version.status.success(), "the binary does not run here ({}): {}", version.status, message.trim());
    ensure!(version.stdout.starts_with(b"skiff "), "the binary is not Skiff, according to its --version");
    // Such a release could never confirm its trial.
    let has_upgrade = run(path, &["upgrade", "--help"]).await?.status.success();
    ensure!(has_upgrade, "the binary is from a release without `skiff upgrade`; install it by hand on each machine");
    Ok(String::from_utf8_lossy(&version.stdout).split_whitespace().nth(1).unwrap_or_default().into())
}

async fn run(path: &Path, arguments: &[&str]) -> anyhow::Result<Output> {
    let mut command = tokio::process::Command::new(path);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);

    let output = async {
        loop {
            match command.output().await {
                // A child that was forked during the transfer has the file open for writing until it calls exec.
                Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                output => return output,
            }
        }
    };
    Ok(timeout(STALL_TIMEOUT, output).await.context("it did not exit")??)
}
