//! In-memory cache of CRDs, which keeps this server's kind registry in sync.

use crate::storage::keys;
use crate::storage::kinds::Kinds;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::crd::definition::Definition;
use skiff_api::custom;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_store::{Compare, CompareOp, CompareTarget, KeyRange, Revision};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::watch;

const GROUP: &str = "apiextensions.k8s.io";
const RESOURCE: &str = "customresourcedefinitions";

/// CRDs by name, each with its kinds.
#[derive(Default)]
struct Table(BTreeMap<String, CrdEntry>);

#[derive(Clone)]
struct CrdEntry {
    /// Stored without its versions; `kinds` holds the required version data.
    definition: Arc<Definition>,
    kinds: Arc<[Arc<Kind>]>,
}

impl Index for Table {
    fn apply(&mut self, name: &str, object: Option<&[u8]>) {
        let parsed = object.map(Definition::read);
        match parsed {
            None => {
                self.0.remove(name);
            }
            Some(Ok(mut definition)) => {
                // Reuse the kinds if only the status changed, so that watches are not interrupted.
                let cached = self.0.get(name).filter(|cached| cached.definition.is_served_as(&definition));
                let kinds = match cached {
                    Some(cached) => cached.kinds.clone(),
                    None => custom::kinds(&definition).into_iter().map(Arc::new).collect(),
                };
                definition.spec.versions.clear();
                self.0.insert(name.to_string(), CrdEntry { definition: definition.into(), kinds });
            }
            Some(Err(error)) => {
                tracing::error!("failed to parse CRD {name}: {error}; keeping the previous version")
            }
        }
    }
}

/// The CRD cache. Clones share the same state.
#[derive(Clone)]
pub struct CrdCache {
    table: WatchCache<Table>,
    /// The registry has the kinds as of this revision.
    served: Arc<watch::Sender<Revision>>,
    /// Signals each change to a CRD.
    changed: Arc<watch::Sender<()>>,
}

impl Default for CrdCache {
    fn default() -> CrdCache {
        CrdCache { table: WatchCache::default(), served: Arc::new(watch::Sender::new(0)), changed: Arc::default() }
    }
}

impl CrdCache {
    pub fn is_synced(&self) -> bool {
        self.table.is_synced()
    }

    /// Watches the store until it stops, and updates the registry.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        let prefix = keys::prefix_of(GROUP, RESOURCE);
        let serving = self.clone().serve(store.kinds().clone());
        tokio::join!(self.table.follow(store, prefix), serving).0
    }

    async fn serve(self, kinds: Kinds) {
        let mut revisions = self.table.reached();
        let mut served: HashMap<String, CrdEntry> = HashMap::new();
        while revisions.changed().await.is_ok() {
            revisions.mark_unchanged();
            let (Differences { removed, added, has_changes }, revision) =
                self.table.with_revision(|table, revision| (Differences::between(&mut served, table), revision));
            if !removed.is_empty() || !added.is_empty() {
                kinds.change(|registry| registry.replaced(&removed, added));
            }
            self.served.send_replace(revision);
            if has_changes {
                self.changed.send_replace(());
            }
        }
    }

    /// Waits until all CRDs written earlier on any server are served.
    pub async fn reach(&self, store: &ObjectStore) -> Result<(), Status> {
        self.table.catch_up(store).await?;
        self.served().await
    }

    /// Waits until all CRDs known to this store member are served.
    pub async fn reach_local(&self, store: &ObjectStore) -> Result<(), Status> {
        self.table.catch_up_local(store).await?;
        self.served().await
    }

    async fn served(&self) -> Result<(), Status> {
        let target_revision = self.table.with_revision(|_, revision| revision);
        let served = self.served.subscribe().wait_for(|served| *served >= target_revision).await.map(drop);
        served.map_err(|_| Status::service_unavailable("this server is shutting down; try another one"))
    }

    /// Transaction conditions for creating a custom resource: its CRD exists and is unchanged since this server read
    /// it. Empty for built-in kinds.
    ///
    /// # Errors
    /// The CRD is terminating or gone.
    pub fn guards(&self, kind: &Kind) -> Result<Vec<Compare>, Status> {
        if kind.rules.stored_as().is_none() {
            return Ok(Vec::new());
        }

        let name = kind.qualified_resource();
        let lookup = |table: &Table, revision| {
            let definition = table.0.get(&name).map(|entry| entry.definition.clone());
            definition.map(|definition| (definition, revision))
        };
        let (definition, cached_revision) = self.table.with_revision(lookup).ok_or_else(Status::no_such_resource)?;
        if definition.is_being_deleted() {
            let mut status = Status::method_not_supported(&kind.group, &kind.plural, "create");
            status.message = "create not allowed while custom resource definition is terminating".into();
            return Err(status);
        }

        let key = keys::object_of(GROUP, RESOURCE, "", &name);
        let compare_revision = |op, revision| {
            let range = KeyRange::key(key.clone().into_bytes());
            Compare { range, op, target: CompareTarget::ModRevision(revision) }
        };
        Ok(vec![compare_revision(CompareOp::Greater, 0), compare_revision(CompareOp::Less, cached_revision + 1)])
    }

    /// Subscribes to CRD changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// All definitions, by name, without their versions.
    pub fn all(&self) -> Vec<Arc<Definition>> {
        self.table.with(|table| table.0.values().map(|entry| entry.definition.clone()).collect())
    }
}

/// The changes that bring the registry in line with the table.
#[derive(Default)]
struct Differences {
    removed: Vec<Arc<Kind>>,
    added: Vec<Arc<Kind>>,
    /// Whether any CRD changed, even if its kinds did not.
    has_changes: bool,
}

impl Differences {
    /// Computes the differences, and updates `served` to match the table.
    fn between(served: &mut HashMap<String, CrdEntry>, table: &Table) -> Differences {
        let mut differences = Differences::default();
        served.retain(|name, entry| {
            let still_exists = table.0.contains_key(name);
            if !still_exists {
                differences.removed.extend(entry.kinds.iter().cloned());
                differences.has_changes = true;
            }
            still_exists
        });

        for (name, entry) in &table.0 {
            let previous = served.get(name);
            if previous.is_some_and(|previous| Arc::ptr_eq(&previous.definition, &entry.definition)) {
                continue;
            }
            if previous.is_none_or(|previous| !Arc::ptr_eq(&previous.kinds, &entry.kinds)) {
                differences.removed.extend(previous.into_iter().flat_map(|previous| previous.kinds.iter().cloned()));
                differences.added.extend(entry.kinds.iter().cloned());
            }
            differences.has_changes = true;
            served.insert(name.clone(), entry.clone());
        }

        differences
    }
}
