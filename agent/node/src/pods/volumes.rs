//! Opens the node's volume manager and provides its API client, which uses the node certificate and reuses a working
//! connection.

use crate::link::Link;
use anyhow::Context as _;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_json::Value;
use skiff_volumes::{ApiFailure, Cluster, KUBELET_DIR, KubeletDir, VolumeManager};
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
    /// The server and the channel of the last successful request.
    cached: Mutex<Option<(String, Channel)>>,
}

/// Opens the volume manager. The default data directory uses the standard kubelet directory; with a custom one,
/// several agents may share the host.
pub fn open(node: &str, data_dir: &Path, link: &Link) -> anyhow::Result<Arc<VolumeManager>> {
    let dir = if data_dir == Path::new("/var/lib/skiff") {
        KUBELET_DIR.into()
    } else {
        std::path::absolute(data_dir.join("agent/kubelet"))?
    };
    let api = Arc::new(NodeApi { node: node.into(), link: link.clone(), cached: Mutex::default() });
    Ok(VolumeManager::open(KubeletDir(dir), data_dir.join("agent/mounts"), api)?)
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
    ) -> BoxFuture<'_, Result<(u16, Value), ApiFailure>> {
        Box::pin(async move {
            // The session's server comes first. A channel to any other may lead to a machine that is off.
            let servers = self.link.servers();
            let cached = self.cached.lock().await.clone().filter(|(server, _)| Some(server) == servers.first());
            let new_channels = servers
                .into_iter()
                .filter_map(|server| self.link.channel(&server).ok().map(|channel| (server, channel)));

            let mut reason = "no server is available".to_owned();
            for (server, channel) in cached.into_iter().chain(new_channels) {
                let response = tokio::time::timeout(REQUEST_TIMEOUT, send(channel.clone(), method, &path, &body)).await;
                match response.context("waiting for a server").flatten() {
                    Ok(response) => {
                        *self.cached.lock().await = Some((server, channel));
                        return Ok(response);
                    }
                    Err(error) => reason = format!("{error:#}"),
                }
            }
            Err(ApiFailure::Unreachable { method, path, cause: reason })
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
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = tonic::body::Body::new(if body.is_null() { String::new() } else { body.to_string() });
    let request = http::Request::builder().method(method).uri(path).header("content-type", content_type);
    let response = channel.oneshot(request.header("user-agent", "skiff-agent/1").body(body)?).await?;
    let code = response.status().as_u16();
    let document: Value = skiff_json::from_slice(&response.into_body().collect().await?.to_bytes())?;
    // Another server or connection may succeed.
    anyhow::ensure!(code != 401 && code < 500, "{code} {}", document["message"]);
    Ok((code, document))
}
