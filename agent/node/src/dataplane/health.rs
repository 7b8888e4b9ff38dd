//! Serves the ports that external load balancers check: the node's own, and the `healthCheckNodePort` of each Service
//! with `externalTrafficPolicy: Local`. Source: Kubernetes documentation, "Virtual IPs and Service Proxies".

use super::node_health::NodeHealth;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_daemon::limiter::{Limiter, source_of};
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_ingress::Sockets;
use skiff_pods::Key;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};

/// The ports are unauthenticated, so concurrent connections per port and their duration are limited.
const CONNECTIONS_MAX: usize = 64;
const CONNECTIONS_PER_SOURCE_MAX: usize = 16;
pub const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_DELAY: Duration = Duration::from_secs(2);

/// By Service: its health check port and the number of ready local endpoints.
pub type DesiredHealthChecks = BTreeMap<Key, (u16, usize)>;

type HealthResponse = http::Result<Response<Full<Bytes>>>;
/// Responds to a request for a path.
type Handler = Arc<dyn Fn(&str) -> HealthResponse + Send + Sync>;

/// The open health check ports, which close when this is dropped.
pub struct HealthCheckServers {
    sockets: Sockets,
    open: BTreeMap<(Key, u16), HealthCheckServer>,
    pub node: watch::Sender<NodeHealth>,
    _serving_node: Tasks,
}

struct HealthCheckServer {
    ready: watch::Sender<usize>,
    _serving: Tasks,
}

impl HealthCheckServers {
    /// `node_port` is 0 for none.
    pub fn new(sockets: Sockets, node_port: u16, is_eligible: bool) -> HealthCheckServers {
        let (node, health) = watch::channel(NodeHealth { is_eligible, rules_failing_seconds: 0 });
        let serving = Tasks::new(());
        if node_port != 0 {
            let sockets = sockets.clone();
            serving.spawn("proxy-health-port", move |()| serve_node(sockets.clone(), node_port, health.clone()));
        }

        HealthCheckServers { sockets, open: BTreeMap::new(), node, _serving_node: serving }
    }

    pub fn update(&mut self, desired: &DesiredHealthChecks) {
        self.open
            .retain(|(service, port), _| desired.get(service).is_some_and(|(desired_port, _)| desired_port == port));
        for (service, &(port, count)) in desired {
            let open = || {
                let (ready, counts) = watch::channel(count);
                let serving = Tasks::new(()).about(format!("{}/{}", service.0, service.1));
                let sockets = self.sockets.clone();
                let service = service.clone();
                let node = self.node.subscribe();
                let respond: Handler = Arc::new(move |_| service_response(&service, *counts.borrow(), *node.borrow()));
                serving.spawn("health-check-port", move |()| serve_service(sockets.clone(), port, respond.clone()));
                HealthCheckServer { ready, _serving: serving }
            };
            self.open.entry((service.clone(), port)).or_insert_with(open).ready.send_replace(count);
        }
    }
}

/// A taken port fails no task: a CNI plugin that replaces kube-proxy may serve it, and most clusters never use it.
async fn serve_node(sockets: Sockets, port: u16, health: watch::Receiver<NodeHealth>) -> TaskResult {
    let respond: Handler = Arc::new(move |path| {
        let (status, body) = health.borrow().respond(path, jiff::Timestamp::now());
        json_response(status).body(body.to_string().into())
    });

    let mut last_error_kind = None;
    while let Err(error) = serve(&sockets, port, &respond).await {
        if last_error_kind != Some(error.kind()) {
            last_error_kind = Some(error.kind());
            tracing::warn!("cannot serve /healthz on port {port}: {error}; free the port or set --proxy-health-port");
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
    Ok(())
}

async fn serve_service(sockets: Sockets, port: u16, respond: Handler) -> TaskResult {
    while let Err(error) = serve(&sockets, port, &respond).await {
        tasks::report_error(&format!("cannot serve the Service's health checks on port {port}: {error}"));
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
    Ok(())
}

async fn serve(sockets: &Sockets, port: u16, respond: &Handler) -> std::io::Result<()> {
    let (listener, _registration) = sockets.listen(port)?;
    tasks::report_success();
    accept(listener, respond).await
}

async fn accept(listener: TcpListener, respond: &Handler) -> std::io::Result<()> {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let limiter = Limiter::new("health check connections", usize::MAX, CONNECTIONS_PER_SOURCE_MAX);

    while let Ok(slot) = slots.clone().acquire_owned().await {
        let (stream, from) = listener.accept().await?;
        let Some(source_permit) = limiter.try_acquire(source_of(from.ip())) else { continue };

        let stream = TokioIo::new(stream);
        let respond = respond.clone();
        let handler = service_fn(move |request: Request<_>| std::future::ready(respond(request.uri().path())));
        let connection = hyper::server::conn::http1::Builder::new().keep_alive(false).serve_connection(stream, handler);
        // Detached, so that closing the port drops no request in flight.
        tokio::spawn(
            async move { drop((tokio::time::timeout(CONNECTION_TIMEOUT, connection).await, slot, source_permit)) },
        );
    }
    Ok(())
}

fn json_response(status: StatusCode) -> http::response::Builder {
    Response::builder()
        .status(status)
        .header("content-type", "application/json")
        .header("x-content-type-options", "nosniff")
}

fn service_response((namespace, name): &Key, ready: usize, node: NodeHealth) -> HealthResponse {
    let is_healthy = node.has_current_rules();
    let service = skiff_json::json!({"namespace": namespace, "name": name});
    let body = skiff_json::json!({"service": service, "localEndpoints": ready, "serviceProxyHealthy": is_healthy});

    json_response(if ready > 0 && is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
        .header("x-load-balancing-endpoint-weight", ready)
        .body(body.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn idle_connections_of_one_source_do_not_block_another() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let respond: Handler = Arc::new(|_| Response::builder().body("healthy".into()));
        let connect = async |source: &str| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(source.parse().unwrap()).unwrap();
            socket.connect(address).await.unwrap()
        };

        let check = async {
            let mut idle = Vec::new();
            for _ in 0..CONNECTIONS_MAX {
                idle.push(connect("127.0.0.2:0").await);
            }

            let mut balancer = connect("127.0.0.3:0").await;
            let mut response = String::new();
            balancer.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            balancer.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with("healthy"), "{response}");
        };

        // No idle connection times out.
        tokio::select! {
            served = accept(listener, &respond) => panic!("{served:?}"),
            () = skiff_test_support::with_stopped_clock(check) => {}
        }
    }
}
