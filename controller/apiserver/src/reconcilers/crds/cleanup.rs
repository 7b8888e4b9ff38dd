//! The CRD finalizer: deletes all custom resources of a deleted CRD, then removes its finalizer.
//!
//! Admission is skipped, as upstream, because an operator's webhooks are often already gone. Each CRD has its own task,
//! so a large or blocked one does not delay the others.

use super::{BACKOFF_MAX, BACKOFF_MIN};
use crate::client::Client;
use crate::components::call::Body;
use crate::components::call::delete_options::DeleteOptions;
use crate::components::custom::CrdCache;
use crate::handlers::dispatch::{self, RequestParts};
use crate::handlers::verbs::delete::{DeleteAdmission, delete_one};
use crate::protocol::http::request::{Query, RequestInfo};
use crate::storage::errors::store_status;
use crate::storage::keys;
use crate::storage::peek::peek_text;
use skiff_api::crd::definition::CLEANUP_FINALIZER;
use skiff_api::crd::definition::Definition;
use skiff_api::custom;
use skiff_api::status::Status;
use skiff_api::{Kind, kinds};
use skiff_json::Value;
use skiff_store::{Compare, KeyValue, Op, Term, Txn};
use skiff_types::meta;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// Once the backoff reaches this value, the reason for the delay is written to the CRD's status.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// The task that finalizes one CRD.
struct FinalizerTask {
    term: Term,
    task: AbortOnDropHandle<()>,
}

/// The finalizer tasks by CRD UID, because the name may be reused.
#[derive(Default)]
pub struct CrdFinalizers(HashMap<String, FinalizerTask>);

impl CrdFinalizers {
    /// Starts a task for each deleted CRD, and stops tasks that are obsolete. `client` is fenced to `term`.
    pub fn sync(&mut self, client: &Client, term: Term, definitions: &CrdCache, all_definitions: &[Arc<Definition>]) {
        let has_cleanup_finalizer = |definition: &&Arc<Definition>| {
            definition.metadata.finalizers.iter().any(|finalizer| finalizer == CLEANUP_FINALIZER)
        };
        let deleted: HashMap<&str, &Arc<Definition>> = all_definitions
            .iter()
            .filter(|definition| definition.is_being_deleted())
            .filter(has_cleanup_finalizer)
            .map(|definition| (definition.metadata.uid.as_str(), definition))
            .collect();

        let should_keep = |uid: &str, running: &FinalizerTask| {
            running.term == term && !running.task.is_finished() && deleted.contains_key(uid)
        };
        self.0.retain(|uid, running| should_keep(uid, running));

        for (uid, definition) in deleted {
            self.0.entry(uid.to_owned()).or_insert_with(|| {
                let task = tokio::spawn(finalize(client.clone(), definitions.clone(), definition.clone()));
                FinalizerTask { term, task: AbortOnDropHandle::new(task) }
            });
        }
    }
}

/// Retries until the finalizer is removed.
async fn finalize(client: Client, definitions: CrdCache, definition: Arc<Definition>) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let outcome = async {
            // Wait for the registry first. A kind that is not served yet would be mistaken for one with no served
            // version, and its objects removed directly.
            definitions.reach_local(&client.state.store).await?;
            match delete_objects(&client, &definition).await? {
                0 => remove_finalizer(&client, &definition).await.map(|()| 0),
                remaining => Ok(remaining),
            }
        };

        let (reason, message) = match outcome.await {
            Ok(0) => return,
            Ok(remaining) => {
                let message = format!("some objects of this kind remain: {remaining} wait for their finalizers");
                ("InstanceDeletionCheck", message)
            }
            Err(status) => ("InstanceDeletionFailed", format!("deleting the objects of this kind: {}", status.message)),
        };
        if backoff >= REPORT_AFTER
            && let Err(status) = report_status(&client, &definition, reason, message).await
        {
            tracing::debug!(name = %definition.metadata.name, %status, "failed to update the CRD's Terminating condition");
        }

        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Deletes the remaining objects. Returns how many are still held by finalizers.
async fn delete_objects(client: &Client, definition: &Definition) -> Result<usize, Status> {
    let group = &definition.spec.group;
    let plural = &definition.status.accepted_names.plural;
    // Objects stored under a built-in resource name never belong to a CRD.
    if plural.is_empty() || kinds::stored(group, plural).is_some() {
        return Ok(0);
    }

    let state = &client.state;
    let prefix = keys::prefix_of(group, plural);
    let objects = state.scan(&prefix).await?;
    match state.kinds().stored(group, plural) {
        Some(kind) => {
            for kv in &objects.kvs {
                let Some((namespace, name)) = keys::split(&prefix, &kv.key) else { continue };
                match delete(client, &kind, namespace, name, peek_text(&kv.value, &["metadata", "uid"])).await {
                    Err(status) if status.code() != 404 => return Err(status),
                    _ => {}
                }
            }
        }
        // With no served version, clients can neither access the objects nor remove their finalizers.
        None => {
            for batch in objects.kvs.chunks(100) {
                remove(client, batch).await?;
            }
        }
    }

    Ok(state.scan(&prefix).await?.kvs.len())
}

/// Deletes objects directly from the store, provided that none changed since it was read.
async fn remove(client: &Client, objects: &[KeyValue]) -> Result<(), Status> {
    let compare = objects.iter().map(|kv| Compare::mod_revision(kv.key.clone(), kv.mod_revision)).collect();
    let success = objects.iter().map(|kv| Op::delete(kv.key.clone())).collect();
    let txn = Txn { compare, success, fence: client.fence(), ..Txn::default() };
    client.state.store.txn(txn).await.map(drop).map_err(store_status)
}

/// Deletes the object with this UID, but not a newer one of the same name.
async fn delete(client: &Client, kind: &Kind, namespace: &str, name: &str, uid: Option<String>) -> Result<(), Status> {
    let info = RequestInfo {
        verb: "delete".into(),
        is_resource: true,
        group: kind.group.clone(),
        version: kind.version.clone(),
        namespace: namespace.into(),
        resource: kind.plural.clone(),
        name: name.into(),
        ..Default::default()
    };
    let user = client.user().clone();
    let fence = client.fence();
    let parts = RequestParts { user, info, query: Query::default(), body: Body::Empty, agent: String::new(), fence };
    let mut call = dispatch::call(client.state.kinds(), parts)?;

    let options = DeleteOptions { uid, ..Default::default() };
    delete_one(&client.state, &mut call, name, &options, DeleteAdmission::Skip).await.map(drop)
}

/// Reads the current CRD. Returns `None` if it was deleted or replaced.
async fn find(client: &Client, definition: &Definition) -> Result<Option<Value>, Status> {
    let kind = super::kind()?;
    let current = client.find(&kind, "", &definition.metadata.name).await?;
    Ok(current.filter(|object| meta::uid(object) == definition.metadata.uid))
}

/// Removes the cleanup finalizer.
async fn remove_finalizer(client: &Client, definition: &Definition) -> Result<(), Status> {
    let kind = super::kind()?;
    let Some(mut object) = find(client, definition).await? else { return Ok(()) };
    let remaining: Vec<String> = meta::finalizers(&object)
        .into_iter()
        .filter(|finalizer| *finalizer != CLEANUP_FINALIZER)
        .map(String::from)
        .collect();
    meta::set(&mut object, "finalizers", remaining);
    client.update(&kind, "", object).await.map(drop)
}

/// Writes the reason for the delay to the CRD's status.
async fn report_status(client: &Client, definition: &Definition, reason: &str, message: String) -> Result<(), Status> {
    let kind = super::kind()?;
    let Some(mut object) = find(client, definition).await? else { return Ok(()) };
    let Some(status) = custom::terminating_status(&object, reason, message, client.outside().now()) else {
        return Ok(());
    };
    object["status"] = status;
    client.update_status(&kind, "", object).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::auth::user::UserInfo;
    use crate::config::Config;
    use crate::config::jwt::TokenSigner;
    use crate::protocol::node::NoNodes;
    use crate::server::ApiServer;
    use skiff_json::json;

    async fn client() -> Client {
        let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
        config.controllers = false;
        let store = skiff_store::Store::in_memory().await;
        let server = ApiServer::new(config, store, Arc::new(NoNodes)).expect("a server");
        server.ready().await;
        server.client(UserInfo::apiserver())
    }

    fn boats() -> Value {
        let names = json!({"plural": "boats", "kind": "Boat"});
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
        json!({"metadata": {"name": "boats.sea.io", "finalizers": [CLEANUP_FINALIZER]}, "status": {"acceptedNames": names},
            "spec": {"group": "sea.io", "scope": "Namespaced", "names": names, "versions": [version]}})
    }

    fn read(definition: &Value) -> Definition {
        Definition::read(definition.to_string().as_bytes()).expect("a definition")
    }

    /// A stalled former leader resumes with a stale list, and must not delete current objects.
    #[tokio::test]
    async fn former_leader_deletes_nothing() {
        let client = client().await;
        let prefix = keys::prefix_of("sea.io", "boats");
        let term = client.state.store.store().leadership().borrow().term;

        for is_served in [false, true] {
            if is_served {
                client.state.store.kinds().change(|registry| registry.with(Kind::new("sea.io", "v1", "Boat")));
            }
            let boat = Op::put(format!("{prefix}default/brig"), r#"{"metadata":{"name":"brig","uid":"1"}}"#);
            client.state.store.txn(Txn::of(boat)).await.expect("an object");
            let result = delete_objects(&client.fenced(term + 1), &read(&boats())).await;

            assert!(result.is_err_and(|status| status.message.contains("another leader")), "served: {is_served}");
            assert_eq!(client.state.scan(&prefix).await.expect("a list").kvs.len(), 1, "served: {is_served}");

            if let Some(kind) = client.state.kinds().stored("sea.io", "boats") {
                let result = delete(&client, &kind, "default", "brig", Some("2".into())).await;
                assert_eq!(result.map_err(|status| status.code()), Err(409), "a different object with the same name");
            }

            assert_eq!(delete_objects(&client.fenced(term), &read(&boats())).await.ok(), Some(0));
        }
    }

    #[tokio::test]
    async fn finalizer_removal_checks_uid() {
        let client = client().await;
        let kind = super::super::kind().expect("a kind");
        let created = client.create(&kind, "", boats()).await.expect("a definition");

        // Its status keeps changing until it is served.
        let mut kinds = client.state.store.kinds().subscribe();
        kinds.wait_for(|registry| registry.by_resource("sea.io", "v1", "boats").is_some()).await.expect("a registry");
        let mut earlier = created.clone();
        meta::set(&mut earlier, "uid", "an earlier one");

        for (definition, remaining) in [(earlier, 1), (created, 0)] {
            remove_finalizer(&client, &read(&definition)).await.expect("the removal succeeds");
            let current = client.get(&kind, "", "boats.sea.io").await.expect("the definition");
            assert_eq!(meta::finalizers(&current).len(), remaining);
        }
    }
}
