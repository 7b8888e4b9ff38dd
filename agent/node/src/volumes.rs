//! The node's mounted volumes, and the API as they ask it: with the node's own certificate, over a connection that is kept while it works.

use super::link::Link;
use anyhow::Context as _;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::Value;
use skiff_daemon::supervise;
use skiff_volumes::{Cluster, KUBELET_DIR, KubeletDir, Mounts};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::transport::Channel;
use tower::ServiceExt as _;

const ANSWER_MAX: Duration = Duration::from_secs(10);

struct NodeApi {
    node: String,
    link: Link,
    /// The one that answered last.
    kept: Mutex<Option<Channel>>,
}

/// The machine's own node has the kubelet's directory where everybody expects it. One with another data directory may be one of several.
pub fn start(node: &str, data_dir: &Path, link: &Link) -> anyhow::Result<Arc<Mounts>> {
    let dir = match data_dir == Path::new("/var/lib/skiff") {
        true => KUBELET_DIR.into(),
        false => std::path::absolute(data_dir.join("agent/kubelet"))?,
    };
    let api = Arc::new(NodeApi { node: node.into(), link: link.clone(), kept: Mutex::default() });
    let mounts = Mounts::open(KubeletDir(dir), data_dir.join("agent/mounts"), api).map_err(anyhow::Error::msg)?;
    let running = mounts.clone();
    tokio::spawn(supervise::forever("volumes", move || running.clone().run()));
    Ok(mounts)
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
            let (mut kept, mut servers) = (self.kept.lock().await.clone(), self.link.servers().into_iter());
            let mut why = "no server is dialled".to_owned();
            while let Some(channel) = kept.take().or_else(|| self.link.channel(&servers.next()?).ok()) {
                let answer = tokio::time::timeout(ANSWER_MAX, send(channel.clone(), method, &path, &body)).await;
                match answer.context("waiting for a server").flatten() {
                    Ok(answer) => {
                        *self.kept.lock().await = Some(channel);
                        return Ok(answer);
                    }
                    Err(error) => why = format!("{error:#}"),
                }
            }
            Err(format!("{method} {path}: {why}").into())
        })
    }

    fn volume(&self, namespace: &str, claim: &str) -> Option<Arc<PersistentVolume>> {
        self.link.tables().borrow().desired.volumes.get(&(namespace.into(), claim.into())).cloned()
    }

    fn warn(&self, reason: &str, message: String) {
        tracing::warn!("{message}");
        self.link.warn(reason, message);
    }
}

async fn send(channel: Channel, method: &str, path: &str, body: &Value) -> anyhow::Result<(u16, Value)> {
    let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let body = tonic::body::Body::new(if body.is_null() { String::new() } else { body.to_string() });
    let request = http::Request::builder().method(method).uri(path).header("content-type", media);
    let answer = channel.oneshot(request.header("user-agent", "skiff-agent/1").body(body)?).await?;
    let code = answer.status().as_u16();
    let document: Value = serde_json::from_slice(&answer.into_body().collect().await?.to_bytes())?;
    // Another server, or another connection, may do better.
    anyhow::ensure!(code != 401 && code < 500, "{code} {}", document["message"]);
    Ok((code, document))
}
