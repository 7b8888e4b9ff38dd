//! Direct API requests with the node's credentials, for data needed too rarely to include in the state stream.

use super::link::Link;
use super::metrics;
use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full};
use k8s_openapi::api::core::v1::Node;
use skiff_json::Value;
use skiff_pods::{NodeError, NodeSource, RuntimeClasses};
use skiff_types::read::Decode as _;
use std::time::{Duration, Instant};
use tower::ServiceExt as _;

/// Timeout per server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the response of the first server that can handle the request. A null `body` sends none.
pub async fn request(link: &Link, method: &str, path: &str, body: &Value) -> Result<Value, String> {
    let mut reason = String::new();
    for server in link.servers() {
        let started_at = Instant::now();
        let response = tokio::time::timeout(REQUEST_TIMEOUT, send(link, &server, method, path, body)).await;
        let response = response.context("request timed out").flatten();

        let code = response.as_ref().map_or("<error>", |(code, _)| code.as_str());
        metrics::REQUESTS.add(&[("code", code), ("host", &server), ("method", method)], 1);
        metrics::REQUEST_DURATIONS.observe(&[("host", &server), ("verb", method)], started_at.elapsed());

        match response {
            Ok((code, response)) if code.is_success() => return Ok(response),
            Ok((code, response)) => {
                reason = response["message"].as_str().unwrap_or(code.as_str()).to_owned();
                if code.is_client_error() {
                    break;
                }
            }
            Err(error) => reason = format!("calling the server at {server}: {error:#}"),
        }
    }
    Err(reason)
}

async fn send(
    link: &Link,
    server: &str,
    method: &str,
    path: &str,
    body: &Value,
) -> anyhow::Result<(http::StatusCode, Value)> {
    let bytes = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = http::Request::builder().method(method).uri(path).header("content-type", content_type);
    let request = request.body(tonic::body::Body::new(Full::new(bytes)))?;
    let channel = link.channel(server)?;
    let (head, body) = channel.clone().oneshot(request).await?.into_parts();
    Ok((head.status, skiff_json::from_slice(&body.collect().await?.to_bytes())?))
}

pub struct ApiRuntimeClasses(pub Link);

impl RuntimeClasses for ApiRuntimeClasses {
    fn handler(&self, class: String) -> BoxFuture<'static, Result<String, NodeError>> {
        let link = self.0.clone();
        Box::pin(async move {
            let runtime_class =
                request(&link, "GET", &format!("/apis/node.k8s.io/v1/runtimeclasses/{class}"), &Value::Null).await;
            let runtime_class = runtime_class.map_err(|cause| NodeError::ReadRuntimeClass { class, cause })?;
            Ok(runtime_class["handler"].as_str().unwrap_or_default().to_owned())
        })
    }
}

/// Reads the Node of this name.
pub struct ApiNodeSource(pub Link, pub String);

impl NodeSource for ApiNodeSource {
    fn node(&self) -> BoxFuture<'static, Result<Node, NodeError>> {
        let link = self.0.clone();
        let path = format!("/api/v1/nodes/{}", self.1);
        Box::pin(async move {
            let node = request(&link, "GET", &path, &Value::Null).await.map_err(NodeError::ReadNode)?;
            Node::decode_exact(node.to_string().as_bytes()).map_err(|error| NodeError::ReadNode(error.to_string()))
        })
    }
}
