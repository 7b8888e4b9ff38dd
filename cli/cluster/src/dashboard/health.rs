//! The findings of `skiff doctor`, and the remaining lifetimes of the cluster's certificates, as JSON.

use super::detached::detached;
use anyhow::Context as _;
use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use skiff_client::Api;
use skiff_client::kinds::Node;
use skiff_dashboard::{Failure, Upstream};
use skiff_identity::{CertPair, split_certificates};
use skiff_json::{Value, json};
use skiff_operations::doctor::report::{CONCURRENCY, DoctorReport};
use skiff_operations::doctor::{check_tasks, cluster, node_names};
use skiff_operations::timeout::in_time;
use std::sync::Arc;

pub fn routes() -> Router<Upstream> {
    Router::new().route("/local/doctor", post(doctor)).route("/local/certificates", get(certificates))
}

async fn doctor(State(upstream): State<Upstream>) -> Result<Json<Value>, Failure> {
    detached(move || async move {
        let api = upstream.api();
        let mut report = DoctorReport::default();
        check_tasks(&api, &mut report).await;
        let summary = cluster(&api, &node_names(&api).await?, &mut report).await;
        let faults = report.faults();
        let warnings = report.warnings();
        let DoctorReport { passed, untested, .. } = report;
        Ok(Json(json!({
            "summary": summary, "passed": passed, "faults": faults, "warnings": warnings, "untested": untested,
        })))
    })
    .await
}

/// Lists the kubeconfig's certificates, and those of the servers and nodes if the user may list these.
async fn certificates(State(upstream): State<Upstream>) -> Result<Json<Value>, Failure> {
    detached(move || async move {
        let api = upstream.api();
        let seconds_left =
            |certificate| CertPair { certificate, key: String::new() }.seconds_left().context("cannot parse it");
        let mut entries: Vec<_> =
            split_certificates(&api.ca).into_iter().map(|pem| entry("ca", "", seconds_left(pem))).collect();
        entries.extend(api.certificate().map(|pem| entry("user", "", seconds_left(pem.to_owned()))));

        let members = in_time(api.members()).await.unwrap_or_default();
        let servers = members.iter().map(|member| async {
            entry("server", &member.name, in_time(server_seconds_left(&api.ca, &member.api_addr)).await)
        });
        entries.extend(futures_util::future::join_all(servers).await);

        let nodes = node_names(&api).await.unwrap_or_default();
        let nodes =
            nodes.iter().map(|node| async { entry("node", node, in_time(node_seconds_left(&api, node)).await) });
        entries.extend(futures_util::stream::iter(nodes).buffered(CONCURRENCY).collect::<Vec<_>>().await);
        Ok(Json(Value::from(entries)))
    })
    .await
}

fn entry(kind: &str, name: &str, seconds_left: anyhow::Result<i64>) -> Value {
    match seconds_left {
        Ok(seconds) => json!({"kind": kind, "name": name, "secondsLeft": seconds}),
        Err(error) => json!({"kind": kind, "name": name, "error": format!("{error:#}")}),
    }
}

/// Reads the serving certificate from a TLS handshake.
async fn server_seconds_left(ca: &str, address: &str) -> anyhow::Result<i64> {
    let connector = tokio_rustls::TlsConnector::from(Arc::new(skiff_identity::client(ca, None)?));
    let tcp = tokio::net::TcpStream::connect(address).await.with_context(|| format!("connecting to {address}"))?;
    let tls = connector.connect(skiff_identity::server_name(), tcp).await?;
    let leaf = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    leaf.and_then(|der| skiff_identity::seconds_left(der)).context("cannot parse it")
}

/// Reads the earlier expiry of the client and the serving certificate from the node's metrics. COMPAT(0.1): those
/// agents report neither.
async fn node_seconds_left(api: &Api, node: &str) -> anyhow::Result<i64> {
    let body = api
        .stream(&api.all::<Node>().subresource("proxy/metrics").path(node, &[]), "*/*")
        .await?
        .collect()
        .await?
        .to_bytes();
    let seconds = |line: &str| {
        let (_, value) = line.strip_prefix("kubelet_certificate_manager_")?.split_once("_ttl_seconds ")?;
        Some(value.parse::<f64>().ok()? as i64)
    };
    String::from_utf8_lossy(&body).lines().filter_map(seconds).min().context("its agent is too old to report it")
}
