//! Runs one credential provider plugin: a request on stdin, a response on stdout. Runs are serialized, and skipped
//! while a cached response is valid.

use super::config::Provider;
use super::response::CachedResponse;
use skiff_oci::Credentials;
use skiff_oci::ImageName;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;

/// The kubelet's timeout.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

pub struct Plugin {
    pub provider: Provider,
    program: PathBuf,
    cache: Mutex<Vec<CachedResponse>>,
}

impl Plugin {
    pub fn new(provider: Provider, program: PathBuf) -> Plugin {
        Plugin { provider, program, cache: Mutex::default() }
    }

    /// Its credentials for an image, or an error that is safe to show to the pod's owner.
    pub async fn credentials(&self, image: &ImageName) -> Result<Vec<Credentials>, String> {
        let timed_out = |_| format!("it did not respond within {} s", RUN_TIMEOUT.as_secs());
        tokio::time::timeout(RUN_TIMEOUT, self.cached_or_run(image)).await.map_err(timed_out)?
    }

    async fn cached_or_run(&self, image: &ImageName) -> Result<Vec<Credentials>, String> {
        let mut cache = self.cache.lock().await;
        let now = Instant::now();
        cache.retain(|response| now < response.expires_at);
        if let Some(response) = cache.iter().find(|response| response.applies_to(image)) {
            return Ok(response.credentials(image));
        }

        let version = &self.provider.api_version;
        let request =
            serde_json::json!({"apiVersion": version, "kind": "CredentialProviderRequest", "image": image.family()});
        let text = self.run(&format!("{request}\n")).await.map_err(|error| error.to_string())?;
        let response = CachedResponse::read(&text, version, image, now, self.provider.default_ttl())?;

        let credentials = response.credentials(image);
        cache.push(response);
        Ok(credentials)
    }

    async fn run(&self, request: &str) -> io::Result<Vec<u8>> {
        let mut child = tokio::process::Command::new(&self.program)
            .args(self.provider.args.iter().flatten())
            .envs(self.provider.env.iter().flatten().map(|variable| (&variable.name, &variable.value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // A plugin with a fixed response need not read the request.
            let _ = input.write_all(request.as_bytes()).await;
        }

        let (stdout, stderr) = tokio::try_join!(read_output(child.stdout.take()), read_output(child.stderr.take()))?;
        let status = child.wait().await?;
        if !status.success() {
            let stderr = String::from_utf8_lossy(&stderr);
            tracing::warn!(provider = self.provider.name, "credential provider failed: {:.2000}", stderr.trim());
            return Err(io::Error::other(format!("it failed with {status}; see this machine's log for its output")));
        }
        Ok(stdout)
    }
}

async fn read_output(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    pipe.ok_or(io::ErrorKind::BrokenPipe)?.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut text).await?;
    if text.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!("its output exceeds {OUTPUT_BYTES_MAX} bytes")));
    }
    Ok(text)
}
