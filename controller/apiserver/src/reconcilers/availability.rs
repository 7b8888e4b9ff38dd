//! Availability probes for the servers behind APIServices. Each has its own task, so an unresponsive server does not
//! delay the others.

use crate::client::Client;
use crate::components::aggregate::backend;
use crate::storage::keys;
use crate::storage::read::Consistency;
use futures_util::future::select_ok;
use skiff_api::aggregation::{self, ApiService, Availability};
use skiff_api::kinds;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_store::Term;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// Probe interval for an available server.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Initial probe interval for an unavailable server. It doubles on each failure.
pub const BACKOFF_MIN: Duration = Duration::from_millis(500);
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Parallel retries before a group is marked unavailable. Each goes to a random pod, and only some pods may be
/// unhealthy.
const PARALLEL_RETRIES: usize = 4;

pub fn kind() -> Result<Arc<Kind>, Status> {
    let kind = kinds::by_resource(aggregation::REGISTRATION_GROUP, "v1", "apiservices");
    kind.ok_or_else(|| Status::internal_error("the APIService kind is not registered"))
}

struct Prober {
    term: Term,
    service: Arc<ApiService>,
    _task: AbortOnDropHandle<()>,
}

/// The probe tasks, by APIService name.
#[derive(Default)]
pub struct Probers(BTreeMap<String, Prober>);

impl Probers {
    /// Runs probes for exactly these APIServices. `client` is fenced to `term`.
    pub fn monitor(&mut self, client: &Client, term: Term, services: Vec<Arc<ApiService>>) {
        self.0.retain(|_, prober| prober.term == term && services.contains(&prober.service));
        for service in services {
            self.0.entry(service.name.clone()).or_insert_with(|| {
                let task = tokio::spawn(monitor(client.clone(), service.clone()));
                Prober { term, service, _task: AbortOnDropHandle::new(task) }
            });
        }
    }
}

async fn monitor(client: Client, service: Arc<ApiService>) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let is_available = update_availability(&client, &service).await.unwrap_or_else(|status| {
            // A write conflict or lost leadership; the next probe retries.
            tracing::debug!(%status, service = service.name, "failed to update the APIService condition");
            false
        });
        tokio::time::sleep(if is_available { PROBE_INTERVAL } else { backoff }).await;
        backoff = if is_available { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
    }
}

/// Probes the server, updates the Available condition if it changed, and returns whether the server is available.
async fn update_availability(client: &Client, service: &ApiService) -> Result<bool, Status> {
    let verdict = probe(client, service).await?;
    let kind = kind()?;
    if let Some(mut object) = client.find(&kind, "", &service.name).await?
        && let Some(status) = aggregation::updated_status(&object, &verdict, client.outside().now())
    {
        object["status"] = status;
        client.update_status(&kind, "", object).await?;
    }
    Ok(verdict.is_available)
}

async fn probe(client: &Client, service: &ApiService) -> Result<Availability, Status> {
    let state = &client.state;
    let Some(service_ref) = &service.backend else { return Ok(aggregation::local()) };

    let key = keys::object_of("", "services", &service_ref.namespace, &service_ref.name);
    let backing_service = state.read_key(&key, Consistency::Local).await?.map(|service| service.decode());
    let slices = state.dialer.slices(&service_ref.namespace, &service_ref.name).await?;
    if let Some(unavailable) = aggregation::check_endpoints(service_ref, backing_service.as_ref(), &slices) {
        return Ok(unavailable);
    }

    let path = service.path();
    let attempt = || backend::get(&state.aggregator, service, &path, "application/json");
    if attempt().await.is_ok() {
        return Ok(Availability::passed());
    }

    let retries = (0..PARALLEL_RETRIES).map(|_| Box::pin(attempt()));
    Ok(select_ok(retries).await.map_or_else(Availability::discovery_failed, |_| Availability::passed()))
}
