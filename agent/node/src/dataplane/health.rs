//! Tells load balancers outside whether this node has pods of a Service whose traffic stays on the node that it comes to (`healthCheckNodePort`).
//! Source: Kubernetes documentation, "Virtual IPs and Service Proxies".

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_ingress::Sockets;
use skiff_pods::Key;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

/// Anybody may ask: so many at a time at one port, each for so long.
const ASKERS_MAX: usize = 64;
pub const ASKED_WITHIN: Duration = Duration::from_secs(2);
const TAKE_AGAIN: Duration = Duration::from_secs(2);

/// By Service: its port, and how many ready endpoints are here.
pub type Wanted = BTreeMap<Key, (u16, usize)>;

/// The ports that are open; they close with this.
pub struct Checks {
    sockets: Sockets,
    open: BTreeMap<(Key, u16), Check>,
}

struct Check {
    ready: watch::Sender<usize>,
    _serving: AbortOnDropHandle<()>,
}

impl Checks {
    pub fn new(sockets: Sockets) -> Checks {
        Checks { sockets, open: BTreeMap::new() }
    }

    pub fn follow(&mut self, wanted: &Wanted) {
        self.open.retain(|(service, port), _| wanted.get(service).is_some_and(|(wanted, _)| wanted == port));
        for (service, &(port, count)) in wanted {
            let open = || {
                let (ready, counts) = watch::channel(count);
                let serving = tokio::spawn(keep(self.sockets.clone(), service.clone(), port, counts));
                Check { ready, _serving: AbortOnDropHandle::new(serving) }
            };
            self.open.entry((service.clone(), port)).or_insert_with(open).ready.send_replace(count);
        }
    }
}

async fn keep(sockets: Sockets, service: Key, port: u16, ready: watch::Receiver<usize>) {
    let mut logged = None;
    while let Err(error) = serve(&sockets, &service, port, &ready).await {
        if logged.replace(error.kind()) != Some(error.kind()) {
            let (namespace, name) = &service;
            tracing::warn!(
                "cannot serve health checks of Service {namespace}/{name} on port {port}, retrying: {error}"
            );
        }
        tokio::time::sleep(TAKE_AGAIN).await;
    }
}

async fn serve(sockets: &Sockets, service: &Key, port: u16, ready: &watch::Receiver<usize>) -> std::io::Result<()> {
    let ((listener, _registration), slots) = (sockets.listen(port)?, Arc::new(Semaphore::new(ASKERS_MAX)));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let stream = TokioIo::new(listener.accept().await?.0);
        let (service, ready) = (service.clone(), *ready.borrow());
        let answers = service_fn(move |_| std::future::ready(answer(&service, ready)));
        let connection = hyper::server::conn::http1::Builder::new().keep_alive(false).serve_connection(stream, answers);
        // Detached, so that closing the port drops no request in flight.
        tokio::spawn(async move { drop((tokio::time::timeout(ASKED_WITHIN, connection).await, slot)) });
    }
    Ok(())
}

fn answer((namespace, name): &Key, ready: usize) -> http::Result<Response<Full<Bytes>>> {
    let body = serde_json::json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": ready, "serviceProxyHealthy": true});
    Response::builder()
        .status(if ready > 0 { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
        .header("content-type", "application/json")
        .header("x-load-balancing-endpoint-weight", ready)
        .body(body.to_string().into())
}
