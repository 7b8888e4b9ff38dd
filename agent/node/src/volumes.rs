//! Opens the node's volume manager and provides its API client, which uses the node certificate and reuses a working
//! connection.

use super::link::Link;
use anyhow::Context as _;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_json::Value;
use skiff_volumes::{Cluster, KUBELET_DIR, KubeletDir, VolumeManager};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::transport::Channel;
use tower::ServiceExt as _;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

struct NodeApi {
    node: String,
    link: Link,
    /// The channel of the last successful request.
    cached: Mutex<Option<Channel>>,
}

/// Opens the volume manager. The default data directory uses the standard kubelet directory; with a custom one,
/// several agents may share the host.
pub fn open(node: &str, data_dir: &Path, link: &Link) -> anyhow::Result<Arc<VolumeManager>> {
    let dir = match data_dir == Path::new("/var/lib/skiff") {
        true => KUBELET_DIR.into(),
        false => std::path::absolute(data_dir.join("agent/kubelet"))?,
    };
    let api = Arc::new(NodeApi { node: node.into(), link: link.clone(), cached: Mutex::default() });
    VolumeManager::open(KubeletDir(dir), data_dir.join("agent/mounts"), api).map_err(anyhow::Error::msg)
}

impl Cluster for NodeApi {
    fn node(&self) -> &str {
        &self.node
    }

    fn request(
        &self,
        method: &'static str,
        path: String,
        body: Value,
    ) -> BoxFuture<'_, Result<(u16, Value), skiff_volumes::ApiFailure>> {
        Box::pin(async move {
            let (mut cached, mut servers) = (self.cached.lock().await.clone(), self.link.servers().into_iter());
            let mut reason = "no server is available".to_owned();
            while let Some(channel) = cached.take().or_else(|| self.link.channel(&servers.next()?).ok()) {
                let response = tokio::time::timeout(REQUEST_TIMEOUT, send(channel.clone(), method, &path, &body)).await;
                match response.context("waiting for a server").flatten() {
                    Ok(response) => {
                        *self.cached.lock().await = Some(channel);
                        return Ok(response);
                    }
                    Err(error) => reason = format!("{error:#}"),
                }
            }
            Err(format!("{method} {path}: {reason}").into())
        })
    }

    fn volume(&self, namespace: &str, claim: &str) -> Option<Arc<PersistentVolume>> {
        self.link.tables().borrow().desired.volumes.get(&(namespace.into(), claim.into())).cloned()
    }

    fn is_connected(&self) -> bool {
        self.link.has_session()
    }

    fn warn(&self, reason: &str, message: String) {
        self.link.warn(reason, message);
    }
}

async fn send(channel: Channel, method: &str, path: &str, body: &Value) -> anyhow::Result<(u16, Value)> {
    let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = tonic::body::Body::new(if body.is_null() { String::new() } else { body.to_string() });
    let request = http::Request::builder().method(method).uri(path).header("content-type", media);
    let response = channel.oneshot(request.header("user-agent", "skiff-agent/1").body(body)?).await?;
    let code = response.status().as_u16();
    let document: Value = skiff_json::from_slice(&response.into_body().collect().await?.to_bytes())?;
    // Another server or connection may succeed.
    anyhow::ensure!(code != 401 && code < 500, "{code} {}", document["message"]);
    Ok((code, document))
}
