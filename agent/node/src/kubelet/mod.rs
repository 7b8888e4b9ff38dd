//! The kubelet HTTP API: pods, logs and resource metrics. Requests arrive through a server (`nodes/NAME/proxy`), which
//! authorizes them, or on port 10250 (`listener`, `auth`).
//!
//! ```text
//!   sample      cgroups and /proc ─► current usage of the node, its pods and containers
//!   summary     sample ─► /stats/summary          (JSON)
//!   prometheus  sample ─► /metrics, /metrics/resource
//!   cadvisor    cgroups ─► /metrics/cadvisor
//!   io          interfaces, files, drivers ─► the rest of the summary, and volumes in /metrics
//!   usage       sample ─► the servers, with heartbeats
//! ```

mod auth;
mod cadvisor;
mod disk_cache;
mod io;
mod listener;
pub mod merged_logs;
mod prometheus;
mod sample;
mod summary;
mod usage;

use crate::context::Agent;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::{any, get, post};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use sample::UsageSample;
use skiff_base::reports::TaskStatus;
use skiff_daemon::tasks;
use skiff_identity::ReloadableCert;
use skiff_json::{Value, json};
use skiff_pods::{LogRange, LogRequest, PodDirectory, PodsConfig};
use skiff_routes::exec::StreamError;
use skiff_volumes::{VolumeManager, VolumeStats};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use summary::CpuRates;
use tokio::io::DuplexStream;
use tokio_stream::wrappers::ReceiverStream;

pub use listener::Listener;
pub use usage::report as report_usage;

const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// An error response.
type ErrorResponse = (StatusCode, String);

/// Disconnects the node from its servers for a duration.
pub type DisconnectFn = Arc<dyn Fn(Duration) + Send + Sync>;

/// Returns the node's Ingress response counts, by the first digit of the status code, the proxy's further metrics
/// as text, and the data plane's tasks.
pub type DataPlaneMetricsFn =
    Arc<dyn Fn() -> futures_util::future::BoxFuture<'static, ([u64; 6], String, Vec<TaskStatus>)> + Send + Sync>;

/// The node's kubelet API handler. Clones share state.
#[derive(Clone)]
pub struct Kubelet(Arc<Inner>);

struct Inner {
    node: String,
    disconnect: DisconnectFn,
    dataplane_metrics: DataPlaneMetricsFn,
    /// Additional routes.
    extra_routes: Router,
    data_dir: PathBuf,
    pods: PodDirectory,
    mounts: Option<Arc<VolumeManager>>,
    settings: Value,
    rates: CpuRates,
    disk_cache: Arc<tokio::sync::Mutex<disk_cache::DiskCache>>,
    /// The node's client certificate and that of the listener.
    certificates: OnceLock<[ReloadableCert; 2]>,
}

/// Returns the node's pod settings as a KubeletConfiguration.
pub fn settings(config: &PodsConfig) -> Value {
    let pressure = &config.pressure;
    json!({"kubeletconfig": {
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "clusterDomain": config.cluster_domain,
        "clusterDNS": config.cluster_dns,
        "maxPods": config.max_pods,
        "seccompDefault": config.bounds.seccomp_default,
        "containerLogMaxSize": config.bounds.log_bytes.to_string(),
        "containerLogMaxFiles": config.bounds.log_files,
        "evictionSoft": pressure.eviction_soft.thresholds.texts().collect::<HashMap<_, _>>(),
        "podPidsLimit": if config.pod_pids_max == 0 { -1 } else { i64::try_from(config.pod_pids_max).unwrap_or(i64::MAX) },
        "allowedUnsafeSysctls": config.allowed_unsafe_sysctls,
        "podLogsDir": "/var/log/pods",
        "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}},
        "authorization": {"mode": "Webhook"},
        "evictionHard": pressure.eviction_hard.texts().collect::<HashMap<_, _>>(),
        "evictionPressureTransitionPeriod": format!("{}s", pressure.transition_period().as_secs_f64()),
        "imageGCHighThresholdPercent": pressure.image_gc.high_percent,
        "imageGCLowThresholdPercent": pressure.image_gc.low_percent,
    }})
}

/// Opens an in-memory HTTP/1.1 connection to `routes`.
pub fn connect(routes: Router, buffer_bytes: usize) -> DuplexStream {
    let (local_end, remote_end) = tokio::io::duplex(buffer_bytes);
    tokio::spawn(async move {
        let service = TowerToHyperService::new(routes);
        let serving =
            http1::Builder::new().max_buf_size(buffer_bytes).serve_connection(TokioIo::new(remote_end), service);
        if let Err(error) = serving.await {
            tracing::debug!(%error, "kubelet API connection failed");
        }
    });
    local_end
}

impl Kubelet {
    pub fn new(
        node: &str,
        data_dir: &std::path::Path,
        (pods, settings, mounts): (PodDirectory, Value, Option<Arc<VolumeManager>>),
        disconnect: DisconnectFn,
        dataplane_metrics: DataPlaneMetricsFn,
        extra_routes: Router,
    ) -> Kubelet {
        let node = node.to_owned();
        let data_dir = data_dir.to_owned();
        let rates = CpuRates::default();
        Kubelet(Arc::new(Inner {
            node,
            disconnect,
            dataplane_metrics,
            extra_routes,
            data_dir,
            pods,
            mounts,
            settings,
            rates,
            disk_cache: Arc::default(),
            certificates: OnceLock::new(),
        }))
    }

    pub fn pods(&self) -> &PodDirectory {
        &self.0.pods
    }

    /// Creates the listener that serves the API on the kubelet port.
    pub fn listener(&self, agent: &Agent) -> anyhow::Result<Listener> {
        let (_, node_cert) = agent.link.identity();
        let certificate = ReloadableCert::new(node_cert.pair())?;
        self.0.certificates.get_or_init(|| [node_cert.clone(), certificate.clone()]);

        Ok(Listener {
            link: agent.link.clone(),
            node: agent.options.node.clone(),
            addresses: [&agent.node_ips[..], &agent.options.network.node_external_ip].concat(),
            port: agent.options.settings.kubelet_port,
            certificate,
            routes: Self::kubelet_routes().with_state(self.clone()),
        })
    }

    /// The routes for servers, which include Skiff's own.
    pub fn routes(&self) -> Router {
        Self::kubelet_routes().route("/drill", post(drill)).with_state(self.clone()).merge(self.0.extra_routes.clone())
    }

    fn kubelet_routes() -> Router<Kubelet> {
        Router::new()
            .route("/healthz", get(async || "ok"))
            .route("/healthz/ping", get(async || "ok"))
            .route("/pods", get(pods))
            .route("/pods/", get(pods))
            .route("/configz", get(async |State(kubelet): State<Kubelet>| Json(kubelet.0.settings.clone())))
            .route("/metrics", get(metrics))
            .route("/metrics/resource", get(resource_metrics))
            .route("/metrics/cadvisor", get(container_metrics))
            .route("/metrics/probes", get(async || ([(CONTENT_TYPE, TEXT)], skiff_pods::metrics::render_probes())))
            .route("/metrics/slis", get(async || ([(CONTENT_TYPE, TEXT)], prometheus::health())))
            .route("/stats/summary", get(stats))
            .route("/containerLogs/{namespace}/{pod}/{container}", get(logs))
            .route("/logs", any(machine_logs))
            .route("/logs/", any(machine_logs))
            .route("/logs/{*file}", any(machine_logs))
    }

    async fn volumes(&self) -> Vec<VolumeStats> {
        let Some(mounts) = &self.0.mounts else { return Vec::new() };
        let pods = self.0.pods.clone();
        let local = tokio::task::spawn_blocking(move || io::local_volumes(&pods)).await;
        [mounts.stats().await, local.unwrap_or_default()].concat()
    }

    /// Samples usage on a blocking thread, because cgroup files can be slow to read.
    async fn sample(&self) -> Result<UsageSample, ErrorResponse> {
        let kubelet = self.clone();
        let gathered =
            tokio::task::spawn_blocking(move || UsageSample::gather(&kubelet.0.pods, &kubelet.0.data_dir)).await;
        gathered.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))
    }
}

/// Disconnects from the servers for `seconds`, at most ten minutes. See `skiff drill`.
async fn drill(
    State(kubelet): State<Kubelet>,
    Query(query): Query<HashMap<String, String>>,
) -> Result<Response, ErrorResponse> {
    let seconds =
        query.get("seconds").and_then(|text| text.parse::<u64>().ok()).filter(|seconds| (1..=600).contains(seconds));
    let bad_request = || (StatusCode::BAD_REQUEST, "seconds must be a number from 1 to 600\n".to_owned());
    let seconds = seconds.ok_or_else(bad_request)?;
    (kubelet.0.disconnect)(Duration::from_secs(seconds));
    Ok(Json(json!({"silentSeconds": seconds})).into_response())
}

async fn pods(State(kubelet): State<Kubelet>) -> Response {
    let items: Vec<Value> = kubelet.0.pods.all().iter().map(|(_, pod)| json!(*pod.object)).collect();
    Json(json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items})).into_response()
}

async fn metrics(State(kubelet): State<Kubelet>) -> Response {
    let (response_counts, proxy, dataplane_tasks) = (kubelet.0.dataplane_metrics)().await;
    let text = prometheus::agent_metrics(&kubelet.0.node, &kubelet.0.pods.all(), response_counts);
    let volumes = io::metrics(&kubelet.volumes().await);
    let certificates = kubelet.0.certificates.get().map(prometheus::certificates).unwrap_or_default();
    let recorded =
        [skiff_pods::metrics::render(), crate::metrics::render(), skiff_daemon::recorded::process()].concat();
    ([(CONTENT_TYPE, TEXT)], [text, proxy, volumes, certificates, recorded, tasks::metrics(&dataplane_tasks)].concat())
        .into_response()
}

async fn resource_metrics(State(kubelet): State<Kubelet>) -> Result<Response, ErrorResponse> {
    Ok(([(CONTENT_TYPE, TEXT)], prometheus::resources(&kubelet.sample().await?)).into_response())
}

async fn container_metrics(State(kubelet): State<Kubelet>) -> Result<Response, ErrorResponse> {
    let text = tokio::task::spawn_blocking(move || cadvisor::gather(&kubelet.0.pods)).await;
    let text = text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?;
    Ok(([(CONTENT_TYPE, TEXT)], text).into_response())
}

async fn stats(
    State(kubelet): State<Kubelet>,
    Query(query): Query<HashMap<String, String>>,
) -> Result<Response, ErrorResponse> {
    let sample = kubelet.sample().await?;
    let rates = kubelet.0.rates.of(&sample);
    let summary = summary::of(&kubelet.0.node, &sample, &rates);
    if query.get("only_cpu_and_memory").is_some_and(|value| value == "true") {
        return Ok(Json(summary).into_response());
    }

    let volumes = kubelet.volumes().await;
    // Allow one walk at a time. It continues after its client disconnects, on a blocking thread that pod startup also
    // needs.
    let mut cache = kubelet.0.disk_cache.clone().lock_owned().await;
    let walk = move || io::complete(summary, &kubelet.0.pods, &volumes, &mut cache);

    let completed = tokio::task::spawn_blocking(walk).await;
    let summary = completed.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?;
    Ok(Json(summary).into_response())
}

/// Serves a container's log, with the options of `kubectl logs`.
async fn logs(
    State(kubelet): State<Kubelet>,
    Path((namespace, name, container)): Path<(String, String, String)>,
    Query(query): Query<HashMap<String, String>>,
) -> Result<Response, ErrorResponse> {
    let flag = |key: &str| query.get(key).is_some_and(|value| !matches!(value.as_str(), "false" | "0"));
    let number = |key: &str| match query.get(key).filter(|text| !text.is_empty()) {
        None => Ok(None),
        Some(text) => text.parse::<u64>().map(Some).map_err(|_| {
            let message = format!("{key}={text:?} is not a number of lines, bytes or seconds\n");
            (StatusCode::BAD_REQUEST, message)
        }),
    };

    let ago_ms = number("sinceSeconds")?.map(|seconds| seconds.saturating_mul(1000));
    let range = LogRange {
        tail_lines: number("tailLines")?.map(|lines| usize::try_from(lines).unwrap_or(usize::MAX)),
        since_ms: ago_ms.map(|ago| sample::now_ms().saturating_sub(ago)),
        limit_bytes: number("limitBytes")?,
        timestamps: flag("timestamps"),
        follow: flag("follow"),
    };
    let request = LogRequest { namespace, name, container, previous: flag("previous"), range };

    let lines = kubelet.0.pods.logs(&request).map_err(|error| {
        let code = match error {
            StreamError::NoPod { .. } | StreamError::NoContainer { .. } => StatusCode::NOT_FOUND,
            _ => StatusCode::BAD_REQUEST,
        };
        (code, format!("{error}\n"))
    })?;

    let body = Body::from_stream(ReceiverStream::new(lines));
    Ok(([(CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response())
}

async fn machine_logs() -> (StatusCode, &'static str) {
    let message = "the host's /var/log is not served, because it is not part of the cluster. Container logs are at /containerLogs/NAMESPACE/POD/CONTAINER\n";
    (StatusCode::FORBIDDEN, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;
    use http_body_util::BodyExt as _;
    use hyper::client::conn::http1 as client;

    async fn get_path(kubelet: &Kubelet, path: &str) -> (u16, String) {
        let (mut sender, connection) =
            client::handshake(TokioIo::new(connect(kubelet.routes(), 64 << 10))).await.expect("a connection");
        tokio::spawn(connection);
        let request = Request::get(path).header("host", "n1").body(Body::empty()).expect("a request");
        let response = sender.send_request(request).await.expect("a response");
        let code = response.status().as_u16();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (code, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn serves_kubelet_endpoints() {
        let kubelet = Kubelet::new(
            "n1",
            std::path::Path::new("/"),
            (PodDirectory::default(), json!({"kubeletconfig": {}}), None),
            Arc::new(|_| ()),
            Arc::new(|| Box::pin(async { ([0, 0, 7, 0, 0, 0], String::new(), Vec::new()) })),
            Router::new(),
        );

        let check = async |path: &str, code: u16, part: &str| {
            let (found, text) = get_path(&kubelet, path).await;
            assert!(found == code && text.contains(part), "{path}: {found} {text}");
        };

        check("/healthz", 200, "ok").await;
        check("/healthz/syncloop", 404, "").await;
        check("/pods", 200, "\"kind\":\"PodList\"").await;
        check("/configz", 200, "kubeletconfig").await;
        check("/metrics", 200, "kubelet_node_name{node=\"n1\"} 1").await;
        check("/metrics", 200, "skiff_ingress_answers_total{status=\"2xx\"} 7").await;
        check("/metrics/resource", 200, "node_cpu_usage_seconds_total ").await;
        check("/stats/summary", 200, "\"nodeName\":\"n1\"").await;
        check("/containerLogs/default/none/main", 404, "not on this node").await;
        check("/containerLogs/default/none/main?tailLines=x", 400, "tailLines").await;
        check("/logs/syslog", 403, "/containerLogs/").await;
        check("/run/default/p/c", 404, "").await;
    }
}
