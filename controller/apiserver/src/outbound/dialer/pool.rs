//! Pool of idle webhook connections, which avoids a TLS handshake per call.

use super::trust;
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use rustls::ClientConfig;
use skiff_api::webhook::WebhookEndpoint;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Idle connections are closed after this time, as in upstream's client.
const IDLE_MAX: Duration = Duration::from_secs(90);
/// Maximum idle connections per endpoint.
const IDLE_PER_SERVER_MAX: usize = 32;

pub type Sender = SendRequest<Full<Bytes>>;

/// One server's connection pool. Clones share the same state.
#[derive(Clone, Default)]
pub struct ConnectionPool(Arc<Mutex<PoolState>>);

#[derive(Default)]
struct PoolState {
    servers: HashMap<WebhookEndpoint, EndpointPool>,
    /// Whether the task that closes idle connections is running.
    is_sweeping: bool,
}

/// The TLS configuration and idle connections of one endpoint.
struct EndpointPool {
    tls: Arc<ClientConfig>,
    idle: Vec<(Sender, Instant)>,
    last_used: Instant,
}

impl ConnectionPool {
    fn with<T>(&self, action: impl FnOnce(&mut PoolState) -> T) -> T {
        action(&mut self.0.lock())
    }

    /// The TLS configuration for an endpoint.
    ///
    /// # Errors
    /// Its CA bundle is invalid.
    pub fn tls(&self, endpoint: &WebhookEndpoint) -> Result<Arc<ClientConfig>, String> {
        let (tls, should_start_sweeper) = self.with(|state| {
            let tls = match state.servers.entry(endpoint.clone()) {
                Entry::Occupied(mut pooled) => {
                    pooled.get_mut().last_used = Instant::now();
                    pooled.get().tls.clone()
                }
                Entry::Vacant(vacant) => {
                    let tls = Arc::new(trust::client(&endpoint.ca_bundle, &endpoint.credentials)?);
                    vacant.insert(EndpointPool { tls: tls.clone(), idle: Vec::new(), last_used: Instant::now() });
                    tls
                }
            };
            let should_start_sweeper = !state.is_sweeping;
            state.is_sweeping = true;
            Ok::<_, String>((tls, should_start_sweeper))
        })?;

        if should_start_sweeper {
            tokio::spawn(self.clone().sweep());
        }
        Ok(tls)
    }

    /// Takes an idle connection, which the peer may have closed in the meantime.
    pub fn take(&self, endpoint: &WebhookEndpoint) -> Option<Sender> {
        self.with(|state| {
            let pooled = state.servers.get_mut(endpoint)?;
            pooled.last_used = Instant::now();
            Some(pooled.idle.pop()?.0)
        })
    }

    /// Returns a connection to the pool after its response was fully read.
    pub fn put(&self, endpoint: &WebhookEndpoint, sender: Sender) {
        self.with(|state| {
            if let Some(pooled) =
                state.servers.get_mut(endpoint).filter(|pooled| pooled.idle.len() < IDLE_PER_SERVER_MAX)
            {
                pooled.idle.push((sender, Instant::now()));
            }
        });
    }

    /// Closes expired connections until the pool is empty.
    async fn sweep(self) {
        loop {
            tokio::time::sleep(IDLE_MAX / 3).await;
            let is_done = self.with(|state| {
                state.servers.retain(|_, pooled| {
                    pooled.idle.retain(|(sender, idle_since)| !sender.is_closed() && idle_since.elapsed() < IDLE_MAX);
                    pooled.last_used.elapsed() < IDLE_MAX
                });
                state.is_sweeping = !state.servers.is_empty();
                !state.is_sweeping
            });
            if is_done {
                return;
            }
        }
    }
}
