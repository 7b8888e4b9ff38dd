//! Creates the built-in FlowSchemas and PriorityLevelConfigurations, and maintains each FlowSchema's `Dangling`
//! condition.

use crate::client::Client;
use crate::components::fairness::Fairness;
use crate::context::tasks::report_round;
use crate::storage::encode::Stored;
use crate::storage::keys;
use skiff_api::fairness::{self, GROUP};
use skiff_api::kinds;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use skiff_types::meta;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Resync interval.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Retry interval after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

fn kind(resource: &str) -> Result<Arc<Kind>, Status> {
    kinds::by_resource(GROUP, "v1", resource).ok_or_else(Status::no_such_resource)
}

/// Creates the default objects, and updates those that have the auto-update annotation. Users remove the annotation to
/// customize a suggested object.
pub async fn ensure(client: &Client) -> Result<(), Status> {
    let client = client.with_manager("api-priority-and-fairness-config-producer-v1");
    for (resource, objects) in
        [("prioritylevelconfigurations", fairness::levels()), ("flowschemas", fairness::schemas())]
    {
        let kind = kind(resource)?;
        for object in objects {
            ensure_one(&client, &kind, object).await?;
        }
    }
    Ok(())
}

async fn ensure_one(client: &Client, kind: &Kind, object: Value) -> Result<(), Status> {
    let Some(mut existing) = client.find(kind, "", meta::name(&object)).await? else {
        return match client.create(kind, "", object).await {
            Err(status) if status.reason == "AlreadyExists" => Ok(()),
            result => result.map(drop),
        };
    };

    let is_auto_updated = meta::annotation(&existing, fairness::AUTO_UPDATE) == Some("true");
    if !is_auto_updated || fairness::is_mandatory(meta::name(&object)) || existing["spec"] == object["spec"] {
        return Ok(());
    }

    existing["spec"] = object["spec"].clone();
    match client.update(kind, "", existing).await {
        Err(status) if status.reason == "Conflict" => Ok(()),
        result => result.map(drop),
    }
}

/// Reconciles the mandatory objects and the conditions while this server is the leader.
pub async fn run(client: Client, fairness: Fairness) -> TaskResult {
    let state = client.state.clone();
    let mut leadership = state.store.store().leadership();
    let mut changes = fairness.changes();

    loop {
        let leader_state = leadership.borrow_and_update().clone();
        changes.mark_unchanged();
        let is_ready = state.ready.load(Ordering::Acquire);
        let succeeded = if is_ready && leader_state.is_leader() {
            report_round("reconciling flow control objects", reconcile_once(&client.fenced(leader_state.term)).await)
                .is_some()
        } else {
            is_ready
        };

        tokio::select! {
            changed = leadership.changed() => changed?,
            Ok(()) = changes.changed(), if is_ready => {}
            () = tokio::time::sleep(if succeeded { RESYNC_INTERVAL } else { RETRY_INTERVAL }) => {}
        }
    }
}

async fn reconcile_once(client: &Client) -> Result<(), Status> {
    let state = &client.state;
    let list = async |resource: &str| -> Result<Vec<Value>, Status> {
        let response = state.scan(&keys::prefix_of(GROUP, resource)).await?;
        Ok(response.kvs.iter().map(|kv| Stored::of(kv).decode()).collect())
    };
    let levels = list("prioritylevelconfigurations").await?;
    let schemas = list("flowschemas").await?;

    let exists = |objects: &[Value], name: &str| objects.iter().any(|object| meta::name(object) == name);
    for (resource, existing, objects) in
        [("prioritylevelconfigurations", &levels, fairness::levels()), ("flowschemas", &schemas, fairness::schemas())]
    {
        for object in objects.into_iter().filter(|object| fairness::is_mandatory(meta::name(object))) {
            if !exists(existing, meta::name(&object)) {
                ensure_one(client, &*kind(resource)?, object).await?;
            }
        }
    }

    let client = client.with_manager("api-priority-and-fairness-config-consumer-v1");
    for mut schema in schemas {
        let level = meta::str_at(&schema, &["spec", "priorityLevelConfiguration", "name"]);
        let Some(conditions) = fairness::dangling_conditions(&schema, exists(&levels, level), client.outside().now())
        else {
            continue;
        };
        schema["status"]["conditions"] = Value::Array(conditions);
        match client.update_status(&*kind("flowschemas")?, "", schema).await {
            // It was deleted or changed, which triggers another pass.
            Err(status) if !matches!(status.code(), 404 | 409) => return Err(status),
            _ => {}
        }
    }
    Ok(())
}
