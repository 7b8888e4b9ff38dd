//! Client of the admin socket of a local Ceph daemon, which works without the monitors and without the bridge.

use crate::paths::Paths;
use anyhow::{Context as _, Result, ensure};
use serde::de::DeserializeOwned;
use skiff_json::Value;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// `admin_socket` in `ceph.conf`, below the root of the daemon's container.
const SOCKET: &str = "dev/shm/ceph.asok";
/// The protocol has no status code: the response to a failed command starts with this.
const FAILURE: &[u8] = b"ERROR: ";
const RESPONSE_BYTES_MAX: u32 = 64 << 20;

pub(super) struct AdminSocket(PathBuf);

impl AdminSocket {
    /// `None` if the daemon does not run.
    pub async fn of(paths: &Paths, daemon: &str) -> Result<Option<AdminSocket>> {
        let paths = paths.clone();
        let daemon = daemon.to_owned();
        let pid = tokio::task::spawn_blocking(move || paths.daemon_pid(&daemon)).await??;
        Ok(pid.map(|pid| AdminSocket(format!("/proc/{pid}/root/{SOCKET}").into())))
    }

    pub async fn query<T: DeserializeOwned>(&self, command: Value) -> Result<T> {
        let response = self.send(&command).await?;
        skiff_json::from_slice(&response).with_context(|| format!("decoding Ceph's response to {command}"))
    }

    /// Waits for as long as the daemon takes. It runs one command at a time.
    pub async fn send(&self, command: &Value) -> Result<Vec<u8>> {
        let mut stream = UnixStream::connect(&self.0).await.context("connecting to Ceph's admin socket")?;
        stream.write_all(format!("{command}\0").as_bytes()).await?;

        let length = stream.read_u32().await?;
        ensure!(length <= RESPONSE_BYTES_MAX, "Ceph's response to {command} has {length} bytes");
        let mut response = vec![0; length as usize];
        stream.read_exact(&mut response).await?;

        ensure!(!response.starts_with(FAILURE), "{command}: {}", String::from_utf8_lossy(&response).trim());
        Ok(response)
    }
}
