//! In-memory cache of compiled admission policies and bindings, so that writes need no store reads for them.

use crate::components::call::Call;
use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::admission::mutating::MutatingPolicy;
use skiff_api::admission::policies::Binding;
use skiff_api::admission::validating::ValidatingPolicy;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

const GROUP: &str = "admissionregistration.k8s.io";

/// A policy with its bindings.
pub type BoundPolicy<P> = (Arc<P>, Vec<Arc<Binding>>);

/// A snapshot of the policies that have at least one binding.
#[derive(Default)]
pub struct ActivePolicies {
    pub validating: Vec<BoundPolicy<ValidatingPolicy>>,
    pub mutating: Vec<BoundPolicy<MutatingPolicy>>,
}

/// The policies of one kind and their bindings, by name.
struct Table<P> {
    policies: BTreeMap<String, Arc<P>>,
    bindings: BTreeMap<String, Arc<Binding>>,
}

impl<P> Default for Table<P> {
    fn default() -> Self {
        Table { policies: BTreeMap::new(), bindings: BTreeMap::new() }
    }
}

impl<P> Table<P> {
    fn active(&self) -> Vec<BoundPolicy<P>> {
        let bindings =
            |name: &str| self.bindings.values().filter(|binding| binding.policy == name).cloned().collect::<Vec<_>>();
        let bound_policies = self.policies.iter().map(|(name, policy)| (policy.clone(), bindings(name)));
        bound_policies.filter(|(_, bindings)| !bindings.is_empty()).collect()
    }

    fn bind(&mut self, name: &str, object: Option<&Value>) {
        match object {
            Some(object) => {
                self.bindings.insert(name.into(), Arc::new(Binding::read(object)));
            }
            None => {
                self.bindings.remove(name);
            }
        }
    }

    fn put(&mut self, name: &str, policy: Option<P>) {
        match policy {
            Some(policy) => {
                self.policies.insert(name.into(), Arc::new(policy));
            }
            None => {
                self.policies.remove(name);
            }
        }
    }
}

#[derive(Default)]
struct Tables {
    validating: Table<ValidatingPolicy>,
    mutating: Table<MutatingPolicy>,
    active: Arc<ActivePolicies>,
}

impl Index for Tables {
    fn apply(&mut self, key: &str, object: Option<&[u8]>) {
        let Some((resource, name)) = key.split_once('/') else { return };
        let object: Option<Value> = object.and_then(|bytes| skiff_json::from_slice(bytes).ok());
        let object = object.as_ref();

        match resource {
            "validatingadmissionpolicies" => self.validating.put(name, object.map(ValidatingPolicy::read)),
            "validatingadmissionpolicybindings" => self.validating.bind(name, object),
            "mutatingadmissionpolicies" => self.mutating.put(name, object.map(MutatingPolicy::read)),
            "mutatingadmissionpolicybindings" => self.mutating.bind(name, object),
            _ => return,
        }

        self.active =
            Arc::new(ActivePolicies { validating: self.validating.active(), mutating: self.mutating.active() });
    }
}

/// This server's policy cache. Clones share the same state.
#[derive(Clone, Default)]
pub struct Policies {
    tables: WatchCache<Tables>,
}

impl Policies {
    /// Watches the store until it stops.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        self.tables.follow(store, format!("{}{GROUP}/", keys::ROOT)).await
    }

    pub fn now(&self) -> Arc<ActivePolicies> {
        self.tables.with(|tables| tables.active.clone())
    }

    /// The active policies for a write. Waits for the initial sync after startup.
    pub async fn active(&self, store: &ObjectStore) -> Result<Arc<ActivePolicies>, Status> {
        let (cached, revision) = self.tables.with_revision(|tables, revision| (tables.active.clone(), revision));
        if revision > 0 {
            return Ok(cached);
        }
        self.tables.catch_up_local(store).await?;
        Ok(self.now())
    }

    /// Waits until the active policies differ from `before`.
    pub async fn changed(&self, before: &Arc<ActivePolicies>) {
        let mut revisions = self.tables.reached();
        while Arc::ptr_eq(before, &self.now()) && revisions.changed().await.is_ok() {}
    }

    /// After a write to a policy or binding, waits until this server enforces it.
    pub async fn wait_until_applied(&self, store: &ObjectStore, call: &Call) -> Result<(), Status> {
        let is_read = matches!(call.info.verb.as_str(), "get" | "list" | "watch");
        if call.kind.group != GROUP || is_read || call.dry_run() {
            return Ok(());
        }
        self.tables.catch_up(store).await
    }
}
