//! Executes the actions that a controller planned as API calls, with its service account and only during the current
//! leader term.

use crate::events::record_once;
use crate::failures::{PANICKED, is_missing_permission, is_rejection, report_write};
use crate::rejections;
use crate::runner::Outcome;
use crate::term::LeaderContext;
use base64::Engine as _;
use futures_util::future::join_all;
use skiff_api::Kind;
use skiff_api::patch::merge_patch;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, PatchType, feed};
use skiff_daemon::supervise;
use skiff_json::{Value, json};
use skiff_reconcile::{Action, Context, Controller, EventNote, MANAGER, account};
use skiff_view::{Identity, Key, Resource};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Semaphore;

/// Growth factor of slow-start pod creation batches.
const BATCH_GROWTH_FACTOR: usize = 8;

/// State shared by a controller's writes.
#[derive(Clone)]
pub(crate) struct WriteContext {
    pub leading: Arc<LeaderContext>,
    pub controller: &'static dyn Controller,
    pub write_slots: Arc<Semaphore>,
    /// The number of plans that failed at least partly.
    failed_plans: Arc<AtomicUsize>,
}

impl WriteContext {
    pub fn new(controller: &'static dyn Controller, leader: LeaderContext, writes_max: usize) -> WriteContext {
        WriteContext {
            leading: Arc::new(leader),
            controller,
            write_slots: Arc::new(Semaphore::new(writes_max)),
            failed_plans: Arc::default(),
        }
    }
}

/// Executes a key's plan. Actions on one object run in order, and different objects run concurrently.
pub(crate) async fn execute_plan<'a>(context: &WriteContext, key: &Key, actions: &'a [Action]) -> Outcome {
    let leader = &*context.leading;
    let name = context.controller.name();
    let chains = skiff_reconcile::chains(actions);
    let (pod_creates, others): (Vec<_>, Vec<_>) = chains.into_iter().partition(|chain| creates_pod(chain));

    let write = |chain: Vec<&'a Action>| async move {
        // The semaphore is never closed.
        let _permit = context.write_slots.acquire().await;
        // Boxed, because the future is large and thousands may be waiting.
        Box::pin(execute_chain(leader, &chain, name, key)).await
    };

    let mut pod_creates: Vec<_> = pod_creates.into_iter().map(write).collect();
    // A failure of the first pod stops the rest, so start with another one after each failure.
    let first = context.failed_plans.load(Ordering::Relaxed).checked_rem(pod_creates.len()).unwrap_or(0);
    pod_creates.rotate_left(first);
    // Run deletions concurrently, because they free capacity for the new pods.
    let (written, created) = tokio::join!(join_all(others.into_iter().map(write)), slow_start(pod_creates));

    let mut revision = 0;
    let mut failure = None;
    let mut rejection = None;
    for result in written.into_iter().chain(created) {
        match result {
            Ok(written) => revision = written.max(revision),
            Err((action, status)) => {
                let is_reported = match action {
                    // Aggregated API servers still have objects in the namespace.
                    Action::Finalize { .. } => status.code == 503,
                    other => context.controller.reports_rejection(other) && is_rejection(&status),
                };
                if is_reported {
                    rejection.get_or_insert_with(|| status.message.clone());
                } else if is_rejection(&status) && status.code != 404 && !matches!(action, Action::Sign { .. }) {
                    // A rejection of `Sign` can quote the token.
                    tracing::info!(%key, "a write was rejected: {}", status.message);
                    let note = rejections::event(&leader.view.read(), action, &status);
                    if let Some(note) = note {
                        leader.events.record(&leader.client(MANAGER), &note, name).await;
                    }
                }
                if !is_reported || is_missing_permission(&status) {
                    report_write(key, Some(&status));
                }
                failure = Some(status);
            }
        }
    }

    if let Some(status) = &failure {
        context.failed_plans.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(code = status.code, reason = status.reason, "a write failed; planning again");
        // Wait for the view to show concurrent writes, and any write that succeeded despite an error.
        revision = revision.max(leader.api.store().revision());
    } else {
        report_write(key, None);
    }

    if let Some(message) = rejection {
        revision = revision.max(report_rejection(context, key, &message).await);
    }
    Outcome { revision, failed: failure.is_some() }
}

/// Whether the actions create a pod. A plan's pods are alike, so if one is rejected, all would be.
fn creates_pod(chain: &[&Action]) -> bool {
    matches!(chain, [Action::Create { resource, .. }, ..] if resource.group.is_empty() && resource.plural == "pods")
}

/// Slow start: runs one write, then batches that grow eightfold. After a failure, the rest is left to the next plan.
async fn slow_start<T, E>(mut writes: Vec<impl Future<Output = Result<T, E>>>) -> Vec<Result<T, E>> {
    let mut results = Vec::with_capacity(writes.len());
    let mut batch_size = 1;
    while !writes.is_empty() && results.iter().all(Result::is_ok) {
        let rest = writes.split_off(batch_size.min(writes.len()));
        let batch = std::mem::replace(&mut writes, rest);
        results.extend(join_all(batch).await);
        batch_size = batch_size.saturating_mul(BATCH_GROWTH_FACTOR);
    }
    results
}

/// Reports on the owner why an object cannot be created. If that fails, it is retried with the next rejection.
async fn report_rejection(context: &WriteContext, key: &Key, message: &str) -> u64 {
    let leader = &*context.leading;
    let name = context.controller.name();

    let mut revision = 0;
    for action in rejection_actions(context, key, message) {
        match execute_action(leader, &action, name).await {
            Ok(written_revision) => revision = written_revision.max(revision),
            Err(status) => {
                tracing::debug!(controller = name, %key, "failed to report a rejected write: {}", status.message);
                break;
            }
        }
    }

    revision
}

/// The controller's actions for reporting a rejection.
fn rejection_actions(context: &WriteContext, key: &Key, message: &str) -> Vec<Action> {
    let leader = &context.leading;
    let controller = context.controller;
    let liveness = leader.liveness.borrow().clone();

    let actions = supervise::catch_panic(controller.name(), key, || {
        let view = leader.view.read();
        let now = leader.api.outside().now();
        controller.on_rejected(
            &Context {
                view: &view,
                now,
                settings: &leader.settings,
                liveness: &liveness,
                reached: &*leader.reached,
                usage: &leader.api.usage(),
            },
            key,
            message,
        )
    });

    actions.unwrap_or_default()
}

/// Executes the actions on one object in order. After a failure, the rest is left to the next plan.
///
/// # Errors
/// The action that failed, and why.
async fn execute_chain<'a>(
    leader: &LeaderContext,
    chain: &[&'a Action],
    source: &'static str,
    key: &Key,
) -> Result<u64, (&'a Action, Status)> {
    let mut revision = 0;
    for &action in chain {
        let result = supervise::catch_panic_async(source, key, execute_action(leader, action, source)).await;
        let result = result.unwrap_or_else(|panic| Err(Status::failure(500, PANICKED, panic.0)));
        revision = revision.max(result.map_err(|status| (action, status))?);
    }
    Ok(revision)
}

fn kind(leader: &LeaderContext, resource: &Resource) -> Result<Arc<Kind>, Status> {
    let kinds = leader.api.kinds().now();
    kinds
        .by_resource(&resource.group, &resource.version, &resource.plural)
        // The version in the view may no longer be served.
        .or_else(|| kinds.stored(&resource.group, &resource.plural))
        .ok_or_else(|| Status::internal_error(format!("no kind {}", resource.plural)))
}

/// Executes one action, and returns the revision that reflects it. An action that is already done succeeds. A conflict
/// fails, because the plan was based on stale state.
async fn execute_action(leader: &LeaderContext, action: &Action, source: &str) -> Result<u64, Status> {
    let client = &leader.client(account(source, action));
    let result = match action {
        Action::Create { resource, object, announce } => {
            create(leader, client, &*kind(leader, resource)?, object, announce.as_ref(), source).await
        }
        Action::Update { resource, object, subresource: None } => {
            client.update(&*kind(leader, resource)?, &namespace_of(object), object.clone()).await
        }
        Action::Update { resource, object, subresource: Some(subresource_name) } => {
            client
                .update_subresource(&*kind(leader, resource)?, &namespace_of(object), subresource_name, object.clone())
                .await
        }
        Action::Change { object, patch } => {
            let kind = kind(leader, &object.resource)?;
            client.update(&kind, &object.key.namespace, patched_object(leader, object, patch)?).await
        }
        Action::Conditions { object, conditions } => {
            let Identity { resource, key, .. } = &**object;
            let kind = kind(leader, resource)?;
            let patch = status_patch(object, conditions);
            client.patch(&kind, &key.namespace, &key.name, "status", PatchType::Strategic, &patch).await
        }
        Action::Sign { object, patch, account, account_uid } => {
            let signed = sign_token(leader, patched_object(leader, object, patch)?, account, account_uid);
            client.update(&*kind(leader, &object.resource)?, &object.key.namespace, signed).await
        }
        Action::Patch { resource, key, subresource, patch } => {
            let subresource_name = subresource.unwrap_or_default();
            client
                .patch(&*kind(leader, resource)?, &key.namespace, &key.name, subresource_name, PatchType::Merge, patch)
                .await
        }
        Action::Delete { resource, key, uid, resource_version, propagation, grace_seconds } => {
            let options = DeleteOptions {
                grace_seconds: *grace_seconds,
                uid: Some(uid.clone()).filter(|uid| !uid.is_empty()),
                resource_version: resource_version.clone(),
                propagation: propagation.map(String::from),
                ..Default::default()
            };
            client.delete(&*kind(leader, resource)?, &key.namespace, &key.name, &options).await
        }
        Action::Finalize { object } => {
            // The view only covers local objects, so delete those of aggregated API servers too.
            client.delete_aggregated(object["metadata"]["name"].as_str().unwrap_or_default()).await?;
            client.finalize_namespace(object.clone()).await
        }
        Action::Event(note) => {
            leader.events.record(client, note, source).await;
            // No controller depends on events.
            return Ok(0);
        }
        Action::UniqueEvent(note) => {
            record_once(client, note, source).await;
            return Ok(client.revision());
        }
    };

    match result {
        // A delete may return the object's previous version.
        Ok(_) if matches!(action, Action::Delete { .. }) => Ok(client.revision()),
        Ok(response) => Ok(revision_of(&response).unwrap_or_else(|| client.revision())),
        Err(status) if is_done(action, &status) => Ok(client.revision()),
        Err(status) => Err(status),
    }
}

fn namespace_of(object: &Value) -> String {
    object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned()
}

/// Creates an object, and records an event for it.
async fn create(
    leader: &LeaderContext,
    client: &Client,
    kind: &Kind,
    object: &Value,
    announce: Option<&EventNote>,
    source: &str,
) -> Result<Value, Status> {
    let created = client.create(kind, &namespace_of(object), object.clone()).await?;
    if let Some(note) = announce {
        let name = created["metadata"]["name"].as_str().unwrap_or_default();
        let note = EventNote { message: note.message.replacen('*', name, 1), ..note.clone() };
        leader.events.record(client, &note, source).await;
    }
    Ok(created)
}

/// The stored object with a merge patch applied.
fn patched_object(leader: &LeaderContext, object: &Identity, patch: &Value) -> Result<Value, Status> {
    let Identity { resource, key, resource_version, .. } = object;
    let version = resource_version.parse().unwrap_or_default();
    let json = feed::full_object(leader.api.objects(), resource, key, version);
    let stored = json.and_then(|json| skiff_objects::size::parse_stored(&json).ok());
    let mut stored =
        stored.ok_or_else(|| Status::conflict(&resource.group, &resource.plural, &key.name, Status::MODIFIED))?;

    if let Some(meta) = stored.get_mut("metadata").and_then(Value::as_object_mut) {
        // An update without managedFields leaves them unchanged.
        meta.remove("managedFields");
    }

    merge_patch(&stored, patch)
}

/// Adds a service account token to a Secret.
fn sign_token(leader: &LeaderContext, mut secret: Value, account: &str, account_uid: &str) -> Value {
    let token = leader.api.account_token(&secret, account, account_uid);
    secret["data"]["token"] = base64::engine::general_purpose::STANDARD.encode(token).into();
    secret
}

/// A strategic merge patch that replaces the conditions of these types.
fn status_patch(object: &Identity, conditions: &[Value]) -> Value {
    let Identity { uid, resource_version, .. } = object;
    json!({"metadata": {"uid": uid, "resourceVersion": resource_version}, "status": {"conditions": conditions}})
}

/// Whether an error means that the action was already done.
fn is_done(action: &Action, failure: &Status) -> bool {
    match action {
        Action::Delete { .. } => failure.reason == "NotFound",
        Action::Create { .. } => failure.reason == "AlreadyExists",
        _ => false,
    }
}

/// The resourceVersion in a response, if it is an object.
fn revision_of(response: &Value) -> Option<u64> {
    response["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_start_stops_after_failure() {
        let started = async |writes: usize, failing_index: usize| {
            let started = &AtomicUsize::new(0);
            let write = |n| async move {
                started.fetch_add(1, Ordering::Relaxed);
                if n == failing_index { Err(n) } else { Ok(n) }
            };

            let results = slow_start((0..writes).map(write).collect()).await;
            assert_eq!(results.len(), started.load(Ordering::Relaxed), "every started action has finished");
            results.len()
        };

        assert_eq!(started(0, 0).await, 0);
        assert_eq!(started(500, usize::MAX).await, 500);
        assert_eq!(
            started(500, 0).await,
            1,
            "one request is enough to detect an exhausted quota or unavailable webhook"
        );
        assert_eq!(started(500, 5).await, 9);
        assert_eq!(started(500, 9).await, 73);
    }
}
