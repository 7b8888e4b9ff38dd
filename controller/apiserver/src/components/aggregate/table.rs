//! In-memory cache of APIServices.

use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::aggregation::{self, ApiService};
use skiff_api::status::Status;
use skiff_daemon::metrics::{family, labels};
use skiff_daemon::recorded::Counter;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

static OUTAGES: Counter = Counter::new("aggregator_unavailable_apiservice_total", "Outages of an APIService");

/// Whether an extension server is meant to serve the group.
fn is_delegated(service: &ApiService) -> bool {
    service.backend.is_some() && service.group != aggregation::REGISTRATION_GROUP
}

#[derive(Default)]
struct Table {
    by_name: BTreeMap<String, Arc<ApiService>>,
    /// The APIServices of extension servers. Every request scans this short list.
    aggregated: Vec<Arc<ApiService>>,
}

impl Index for Table {
    fn apply(&mut self, name: &str, object: Option<&[u8]>) {
        let was_available = self.by_name.get(name).is_some_and(|service| service.is_available);
        match object.map(skiff_json::from_slice::<Value>) {
            None => {
                self.by_name.remove(name);
            }
            Some(Ok(object)) => {
                self.by_name.insert(name.to_owned(), Arc::new(ApiService::read(&object)));
            }
            Some(Err(error)) => {
                return tracing::error!("failed to parse APIService {name}: {error}; keeping the previous version");
            }
        }

        match self.by_name.get(name).filter(|service| is_delegated(service)) {
            Some(service) => OUTAGES.add(&[("name", name)], u64::from(was_available && !service.is_available)),
            None => OUTAGES.forget("name", name),
        }

        // The built-in resource metrics stand in while metrics-server is unavailable.
        let is_aggregated = |service: &&Arc<ApiService>| {
            is_delegated(service) && (service.is_available || service.name != "v1beta1.metrics.k8s.io")
        };
        self.aggregated = self.by_name.values().filter(is_aggregated).cloned().collect();
    }
}

/// The APIService cache. Clones share the same state.
#[derive(Clone, Default)]
pub struct ApiServices {
    table: WatchCache<Table>,
    /// Signals each change to an APIService.
    changed: Arc<watch::Sender<()>>,
}

impl ApiServices {
    /// Watches the store until it stops.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        let prefix = keys::prefix_of("apiregistration.k8s.io", "apiservices");
        tokio::join!(self.table.clone().follow(store, prefix), self.notify_changes()).0
    }

    async fn notify_changes(&self) {
        let mut revisions = self.table.reached();
        let mut previous = BTreeMap::new();
        while revisions.changed().await.is_ok() {
            let is_same = self.table.with(|table| {
                let is_unchanged = table.by_name == previous;
                if !is_unchanged {
                    previous.clone_from(&table.by_name);
                }
                is_unchanged
            });
            if !is_same {
                self.changed.send_replace(());
            }
        }
    }

    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Waits until the cache reflects all earlier writes on any server.
    pub async fn reach(&self, store: &ObjectStore) -> Result<(), Status> {
        self.table.catch_up(store).await
    }

    /// Waits until the cache has caught up with this store member.
    pub async fn reach_local(&self, store: &ObjectStore) -> Result<(), Status> {
        self.table.catch_up_local(store).await
    }

    pub fn all(&self) -> Vec<Arc<ApiService>> {
        self.table.with(|table| table.by_name.values().cloned().collect())
    }

    /// The APIServices that name an extension server, including one for which this server stands in.
    pub fn delegated(&self) -> Vec<Arc<ApiService>> {
        self.table.with(|table| table.by_name.values().filter(|service| is_delegated(service)).cloned().collect())
    }

    pub fn metrics(&self) -> String {
        let series = self
            .delegated()
            .into_iter()
            .map(|service| (labels(&[("name", &service.name)]), f64::from(!service.is_available)));
        family("aggregator_unavailable_apiservice", "1 if an APIService is unavailable", series) + &OUTAGES.render()
    }

    /// The APIServices whose requests go to extension servers.
    pub fn aggregated(&self) -> Vec<Arc<ApiService>> {
        self.table.with(|table| table.aggregated.clone())
    }

    /// The APIService of a group version, if an extension server serves it.
    pub fn backend_for(&self, group: &str, version: &str) -> Option<Arc<ApiService>> {
        let is_match = |service: &&Arc<ApiService>| service.group == group && service.version == version;
        self.table.with(|table| table.aggregated.iter().find(is_match).cloned())
    }

    /// The same lookup for a discovery or OpenAPI path.
    pub fn backend_for_path(&self, path: &str) -> Option<Arc<ApiService>> {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        match parts[..] {
            ["api", version] | ["openapi", "v3", "api", version] => self.backend_for("", version),
            ["apis", group, version] | ["openapi", "v3", "apis", group, version] => self.backend_for(group, version),
            _ => None,
        }
    }
}
