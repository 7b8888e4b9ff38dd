//! The definitions of the store, and their kinds in the registry of this server.

use crate::kinds::Kinds;
use crate::storage::follow::{Followed, Index};
use crate::storage::keys;
use crate::storage::objects::Objects;
use skiff_api::custom::{self, Definition};
use skiff_api::kinds::Kind;
use skiff_api::status::Status;
use skiff_store::{Compare, CompareOp, CompareTarget, KeyRange, Revision};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::watch;

const GROUP: &str = "apiextensions.k8s.io";
const RESOURCE: &str = "customresourcedefinitions";

/// Definitions by name, each with the kinds that it stands for.
#[derive(Default)]
struct Table(BTreeMap<String, Defined>);

#[derive(Clone)]
struct Defined {
    /// Without its versions: the kinds have what is needed of them.
    definition: Arc<Definition>,
    kinds: Arc<[Arc<Kind>]>,
}

impl Index for Table {
    fn take(&mut self, name: &str, object: Option<&[u8]>) {
        let read = object.map(Definition::read);
        match read {
            None => drop(self.0.remove(name)),
            Some(Ok(mut definition)) => {
                // Its status may say something else now: who follows its objects need not hear of that.
                let known = self.0.get(name).filter(|known| known.definition.is_served_as(&definition));
                let kinds = match known {
                    Some(known) => known.kinds.clone(),
                    None => custom::kinds(&definition).into_iter().map(Arc::new).collect(),
                };
                definition.spec.versions.clear();
                self.0.insert(name.to_string(), Defined { definition: definition.into(), kinds });
            }
            Some(Err(error)) => {
                tracing::error!("reading the custom resource definition {name}: {error}; it stays as it was")
            }
        }
    }
}

/// What users defined; clones are the same one.
#[derive(Clone)]
pub struct Definitions {
    table: Followed<Table>,
    /// The registry has the kinds as of this revision.
    served: Arc<watch::Sender<Revision>>,
    /// Changes with every definition.
    news: Arc<watch::Sender<()>>,
}

impl Default for Definitions {
    fn default() -> Definitions {
        Definitions { table: Followed::default(), served: Arc::new(watch::Sender::new(0)), news: Arc::default() }
    }
}

impl Definitions {
    pub fn is_synced(&self) -> bool {
        self.table.is_synced()
    }

    /// Follows the store until it stops, and keeps the registry in step.
    pub async fn follow(self, store: Objects) {
        let prefix = keys::prefix_of(GROUP, RESOURCE);
        let serving = self.clone().serve(store.kinds().clone());
        tokio::join!(self.table.follow(store, prefix), serving);
    }

    async fn serve(self, kinds: Kinds) {
        let mut reached = self.table.reached();
        let mut served: HashMap<String, Defined> = HashMap::new();
        while reached.changed().await.is_ok() {
            reached.mark_unchanged();
            let (Differences { gone, come, is_news }, revision) =
                self.table.with_revision(|table, revision| (Differences::between(&mut served, table), revision));
            if !gone.is_empty() || !come.is_empty() {
                kinds.change(|all| all.exchanged(&gone, come));
            }
            self.served.send_replace(revision);
            if is_news {
                self.news.send_replace(());
            }
        }
    }

    /// Returns once every kind is served that was defined before the call, on whichever server.
    pub async fn reach(&self, store: &Objects) -> Result<(), Status> {
        self.table.reach(store).await?;
        self.served().await
    }

    /// Returns once every kind is served that this member of the store knows of.
    pub async fn reach_local(&self, store: &Objects) -> Result<(), Status> {
        self.table.reach_local(store).await?;
        self.served().await
    }

    async fn served(&self) -> Result<(), Status> {
        let wanted = self.table.with_revision(|_, revision| revision);
        let served = self.served.subscribe().wait_for(|served| *served >= wanted).await.map(drop);
        served.map_err(|_| Status::service_unavailable("this server ends; try another one"))
    }

    /// What must be so when a new object of a kind is written: its definition is there, and as this server knows it. Nothing for kinds that nobody defined.
    ///
    /// # Errors
    /// The definition is being deleted, and its objects with it; or it is gone.
    pub fn guards(&self, kind: &Kind) -> Result<Vec<Compare>, Status> {
        if kind.rules.stored_as().is_none() {
            return Ok(Vec::new());
        }
        let name = kind.qualified_resource();
        let known = |table: &Table, revision| {
            let definition = table.0.get(&name).map(|defined| defined.definition.clone());
            definition.map(|definition| (definition, revision))
        };
        let (definition, known_at) = self.table.with_revision(known).ok_or_else(Status::no_such_resource)?;
        if definition.is_being_deleted() {
            let mut status = Status::method_not_supported(&kind.group, &kind.plural, "create");
            status.message = "create not allowed while custom resource definition is terminating".into();
            return Err(status);
        }
        let key = keys::object_of(GROUP, RESOURCE, "", &name);
        let changed = |op, revision| {
            let range = KeyRange::key(key.clone().into_bytes());
            Compare { range, op, target: CompareTarget::ModRevision(revision) }
        };
        Ok(vec![changed(CompareOp::Greater, 0), changed(CompareOp::Less, known_at + 1)])
    }

    /// Changes with every definition.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// All definitions, by name, without their versions.
    pub fn all(&self) -> Vec<Arc<Definition>> {
        self.table.with(|table| table.0.values().map(|defined| defined.definition.clone()).collect())
    }
}

/// What must change so that the registry has what the table has.
#[derive(Default)]
struct Differences {
    gone: Vec<Arc<Kind>>,
    come: Vec<Arc<Kind>>,
    /// Some definition is another, though its kinds may be the same.
    is_news: bool,
}

impl Differences {
    /// Compares, and notes what the table has as `served`.
    fn between(served: &mut HashMap<String, Defined>, table: &Table) -> Differences {
        let mut found = Differences::default();
        served.retain(|name, defined| {
            let stays = table.0.contains_key(name);
            if !stays {
                found.gone.extend(defined.kinds.iter().cloned());
                found.is_news = true;
            }
            stays
        });
        for (name, defined) in &table.0 {
            let before = served.get(name);
            if before.is_some_and(|before| Arc::ptr_eq(&before.definition, &defined.definition)) {
                continue;
            }
            if before.is_none_or(|before| !Arc::ptr_eq(&before.kinds, &defined.kinds)) {
                found.gone.extend(before.into_iter().flat_map(|before| before.kinds.iter().cloned()));
                found.come.extend(defined.kinds.iter().cloned());
            }
            found.is_news = true;
            served.insert(name.clone(), defined.clone());
        }
        found
    }
}
