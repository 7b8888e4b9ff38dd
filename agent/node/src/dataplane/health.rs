//! Serves `healthCheckNodePort`, which reports to external load balancers whether this node has ready endpoints of a
//! Service with `externalTrafficPolicy: Local`. Source: Kubernetes documentation, "Virtual IPs and Service Proxies".

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_ingress::Sockets;
use skiff_pods::Key;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The ports are unauthenticated, so concurrent connections per port and their duration are limited.
const CONNECTIONS_MAX: usize = 64;
pub const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_DELAY: Duration = Duration::from_secs(2);

/// By Service: its health check port and the number of ready local endpoints.
pub type DesiredHealthChecks = BTreeMap<Key, (u16, usize)>;

/// The open health check ports, which close when this is dropped.
pub struct HealthCheckServers {
    sockets: Sockets,
    open: BTreeMap<(Key, u16), HealthCheckServer>,
}

struct HealthCheckServer {
    ready: watch::Sender<usize>,
    _serving: Tasks,
}

impl HealthCheckServers {
    pub fn new(sockets: Sockets) -> HealthCheckServers {
        HealthCheckServers { sockets, open: BTreeMap::new() }
    }

    pub fn update(&mut self, wanted: &DesiredHealthChecks) {
        self.open.retain(|(service, port), _| wanted.get(service).is_some_and(|(wanted, _)| wanted == port));
        for (service, &(port, count)) in wanted {
            let open = || {
                let (ready, counts) = watch::channel(count);
                let serving = Tasks::new(()).about(format!("{}/{}", service.0, service.1));
                let sockets = self.sockets.clone();
                let service = service.clone();
                serving.spawn("health-check-port", move |()| {
                    serve_with_retry(sockets.clone(), service.clone(), port, counts.clone())
                });
                HealthCheckServer { ready, _serving: serving }
            };
            self.open.entry((service.clone(), port)).or_insert_with(open).ready.send_replace(count);
        }
    }
}

async fn serve_with_retry(sockets: Sockets, service: Key, port: u16, ready: watch::Receiver<usize>) -> TaskResult {
    while let Err(error) = serve(&sockets, &service, port, &ready).await {
        tasks::report_error(&format!("cannot serve the Service's health checks on port {port}: {error}"));
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
    Ok(())
}

async fn serve(sockets: &Sockets, service: &Key, port: u16, ready: &watch::Receiver<usize>) -> std::io::Result<()> {
    let ((listener, _registration), slots) = (sockets.listen(port)?, Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    tasks::report_success();

    while let Ok(slot) = slots.clone().acquire_owned().await {
        let stream = TokioIo::new(listener.accept().await?.0);
        let (service, ready) = (service.clone(), *ready.borrow());
        let handler = service_fn(move |_| std::future::ready(response(&service, ready)));
        let connection = hyper::server::conn::http1::Builder::new().keep_alive(false).serve_connection(stream, handler);
        // Detached, so that closing the port drops no request in flight.
        tokio::spawn(async move { drop((tokio::time::timeout(CONNECTION_TIMEOUT, connection).await, slot)) });
    }
    Ok(())
}

fn response((namespace, name): &Key, ready: usize) -> http::Result<Response<Full<Bytes>>> {
    let body = skiff_json::json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": ready, "serviceProxyHealthy": true});
    Response::builder()
        .status(if ready > 0 { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
        .header("content-type", "application/json")
        .header("x-load-balancing-endpoint-weight", ready)
        .body(body.to_string().into())
}
