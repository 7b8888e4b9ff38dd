//! The actions of a plan, as calls of the API: each by the account that does such work, and for this term only.

use crate::events::record_once;
use crate::runner::Outcome;
use crate::term::Leading;
use base64::Engine as _;
use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_api::Kind;
use skiff_api::patch::merge_patch;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, PatchType, feed};
use skiff_daemon::supervise;
use skiff_reconcile::{Action, Context, Controller, EventNote, account};
use skiff_view::{Identity, Key, Resource};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Semaphore;

/// How much larger each batch of new pods is than the one before.
const GROWTH: usize = 8;

/// What a controller's writes share.
#[derive(Clone)]
pub(crate) struct Writing {
    pub leading: Arc<Leading>,
    pub controller: &'static dyn Controller,
    pub room: Arc<Semaphore>,
    /// How many plans were not carried out whole.
    refusals: Arc<AtomicUsize>,
}

impl Writing {
    pub fn new(controller: &'static dyn Controller, leading: Leading, writes_max: usize) -> Writing {
        Writing {
            leading: Arc::new(leading),
            controller,
            room: Arc::new(Semaphore::new(writes_max)),
            refusals: Arc::default(),
        }
    }
}

/// Carries out a key's plan: what concerns one object in its order, different objects together.
pub(crate) async fn carry_out<'a>(writing: &Writing, key: &Key, actions: &'a [Action]) -> Outcome {
    let (leading, name) = (&*writing.leading, writing.controller.name());
    let lines = skiff_reconcile::lines(actions);
    let (alike, others): (Vec<_>, Vec<_>) = lines.into_iter().partition(|line| makes_a_pod(line));
    let write = |line: Vec<&'a Action>| async move {
        // It is never closed.
        let _room = writing.room.acquire().await;
        // What a write holds is large, and thousands may wait.
        Box::pin(act_in_turn(leading, &line, name, key)).await
    };
    let mut alike: Vec<_> = alike.into_iter().map(write).collect();
    // The first decides for all: each time that one is refused, another is the first.
    let first = writing.refusals.load(Ordering::Relaxed).checked_rem(alike.len()).unwrap_or(0);
    alike.rotate_left(first);
    // What goes makes room for what comes.
    let (written, made) = tokio::join!(join_all(others.into_iter().map(write)), in_growing_batches(alike));
    let (mut revision, mut failure, mut refusal) = (0, None, None);
    for result in written.into_iter().chain(made) {
        match result {
            Ok(written) => revision = written.max(revision),
            Err((action, status)) => {
                let is_told = match action {
                    // Something is left where others keep it.
                    Action::Finalize { .. } => status.code == 503,
                    other => writing.controller.hears_of(other) && is_refusal(&status),
                };
                if is_told {
                    refusal.get_or_insert_with(|| status.message.clone());
                }
                failure = Some(status);
            }
        }
    }
    if let Some(status) = &failure {
        writing.refusals.fetch_add(1, Ordering::Relaxed);
        match status.reason.as_str() {
            // Its account's role does not cover what it does.
            "Forbidden" => tracing::warn!(controller = name, %key, "a write was refused: {}", status.message),
            _ => tracing::debug!(controller = name, %key, "a write failed, planning again: {}", status.message),
        }
        // Whoever was faster, and what may have been written though nobody said so, is to be seen first.
        revision = revision.max(leading.api.store().revision());
    }
    if let Some(why) = refusal {
        revision = revision.max(tell(writing, key, &why).await);
    }
    Outcome { revision, failed: failure.is_some() }
}

/// The pods of one plan are alike: where one is refused, so are the others.
fn makes_a_pod(line: &[&Action]) -> bool {
    matches!(line, [Action::Create { resource, .. }, ..] if resource.group.is_empty() && resource.plural == "pods")
}

/// Waits for one write, then for eight together, then for eight times as many each time. After one that failed no more begin: they are left to the next plan.
async fn in_growing_batches<T, E>(mut writes: Vec<impl Future<Output = Result<T, E>>>) -> Vec<Result<T, E>> {
    let (mut results, mut size) = (Vec::with_capacity(writes.len()), 1);
    while !writes.is_empty() && results.iter().all(Result::is_ok) {
        let rest = writes.split_off(size.min(writes.len()));
        results.extend(join_all(std::mem::replace(&mut writes, rest)).await);
        size = size.saturating_mul(GROWTH);
    }
    results
}

/// Says at its owner why an object cannot be made. What fails of it is tried again with the next refusal.
async fn tell(writing: &Writing, key: &Key, why: &str) -> u64 {
    let (leading, name) = (&*writing.leading, writing.controller.name());
    let mut revision = 0;
    for action in refused(writing, key, why) {
        match act(leading, &action, name).await {
            Ok(written) => revision = written.max(revision),
            Err(status) => {
                tracing::debug!(controller = name, %key, "a refusal was not told: {}", status.message);
                break;
            }
        }
    }
    revision
}

/// What a controller says of a refusal.
fn refused(writing: &Writing, key: &Key, why: &str) -> Vec<Action> {
    let (leading, controller) = (&writing.leading, writing.controller);
    let liveness = leading.liveness.borrow().clone();
    let words = supervise::caught(controller.name(), key, || {
        let view = leading.view.read();
        let now = leading.api.outside().now();
        controller.refused(
            &Context {
                view: &view,
                now,
                settings: &leading.settings,
                liveness: &liveness,
                reached: &*leading.reached,
                usage: &leading.api.usage(),
            },
            key,
            why,
        )
    });
    words.unwrap_or_default()
}

/// Carries out the actions that concern one object, in their order. What comes after one that failed is left to the next plan.
///
/// # Errors
/// The action that failed, and why.
async fn act_in_turn<'a>(
    leading: &Leading,
    line: &[&'a Action],
    source: &'static str,
    key: &Key,
) -> Result<u64, (&'a Action, Status)> {
    let mut revision = 0;
    for &action in line {
        let result = supervise::caught_async(source, key, act(leading, action, source)).await;
        let result = result.unwrap_or_else(|panic| Err(Status::internal_error(panic.0)));
        revision = revision.max(result.map_err(|status| (action, status))?);
    }
    Ok(revision)
}

/// Whether the object is refused as it is: neither somebody was faster, nor is the server in trouble, nor does its namespace go away with it.
fn is_refusal(status: &Status) -> bool {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let ends = causes.into_iter().any(|cause| cause["reason"] == "NamespaceTerminating");
    // A webhook that is asked and gives no answer refuses as well.
    let is_unanswered = status.code == 500 && status.message.contains("failed calling webhook");
    is_unanswered || (400..500).contains(&status.code) && !matches!(status.code, 409 | 429) && !ends
}

fn kind(leading: &Leading, resource: &Resource) -> Result<Arc<Kind>, Status> {
    let kinds = leading.api.kinds().now();
    kinds
        .by_resource(&resource.group, &resource.version, &resource.plural)
        // The version by which it was told of may be served no longer.
        .or_else(|| kinds.stored(&resource.group, &resource.plural))
        .ok_or_else(|| Status::internal_error(format!("no kind {}", resource.plural)))
}

/// Carries out one action, and gives the revision in which it shows. What is done already counts as done; a conflict is a failure, because the plan
/// was made from an older state.
async fn act(leading: &Leading, action: &Action, source: &str) -> Result<u64, Status> {
    let client = &leading.client(account(source, action));
    let result = match action {
        Action::Create { resource, object, announce } => {
            create(leading, client, &*kind(leading, resource)?, object, announce.as_ref(), source).await
        }
        Action::Update { resource, object, subresource: None } => {
            client.update(&*kind(leading, resource)?, &namespace_of(object), object.clone()).await
        }
        Action::Update { resource, object, subresource: Some(sub) } => {
            client.update_below(&*kind(leading, resource)?, &namespace_of(object), sub, object.clone()).await
        }
        Action::Change { object, patch } => {
            let kind = kind(leading, &object.resource)?;
            client.update(&kind, &object.key.namespace, changed(leading, object, patch)?).await
        }
        Action::Conditions { object, conditions } => {
            let Identity { resource, key, .. } = &**object;
            let (kind, patch) = (kind(leading, resource)?, status_patch(object, conditions));
            client.patch(&kind, &key.namespace, &key.name, "status", PatchType::Strategic, &patch).await
        }
        Action::Sign { object, patch, account, account_uid } => {
            let signed = signed(leading, changed(leading, object, patch)?, account, account_uid);
            client.update(&*kind(leading, &object.resource)?, &object.key.namespace, signed).await
        }
        Action::Patch { resource, key, subresource, patch } => {
            let sub = subresource.unwrap_or_default();
            client.patch(&*kind(leading, resource)?, &key.namespace, &key.name, sub, PatchType::Merge, patch).await
        }
        Action::Delete { resource, key, uid, resource_version, propagation, grace_seconds } => {
            let options = DeleteOptions {
                grace_seconds: *grace_seconds,
                uid: Some(uid.clone()).filter(|u| !u.is_empty()),
                resource_version: resource_version.clone(),
                propagation: propagation.map(String::from),
                ..Default::default()
            };
            client.delete(&*kind(leading, resource)?, &key.namespace, &key.name, &options).await
        }
        Action::Finalize { object } => {
            // The view has what this cluster keeps; what others keep there they are asked for.
            client.delete_elsewhere(object["metadata"]["name"].as_str().unwrap_or_default()).await?;
            client.finalize_namespace(object.clone()).await
        }
        Action::Event(note) => {
            leading.events.record(client, note, source).await;
            // Nobody plans by events.
            return Ok(0);
        }
        Action::Standing(note) => {
            record_once(client, note, source).await;
            return Ok(client.revision());
        }
    };
    match result {
        // What a deletion answers with may be the object as it was.
        Ok(_) if matches!(action, Action::Delete { .. }) => Ok(client.revision()),
        Ok(answer) => Ok(revision_of(&answer).unwrap_or_else(|| client.revision())),
        Err(status) if is_done(action, &status) => Ok(client.revision()),
        Err(status) => Err(status),
    }
}

fn namespace_of(object: &Value) -> String {
    object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned()
}

/// Makes an object, and tells that it is there.
async fn create(
    leading: &Leading,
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
        leading.events.record(client, &note, source).await;
    }
    Ok(created)
}

/// An object with some fields changed, whole as the store has it.
fn changed(leading: &Leading, object: &Identity, patch: &Value) -> Result<Value, Status> {
    let Identity { resource, key, resource_version, .. } = object;
    let version = resource_version.parse().unwrap_or_default();
    let json = feed::whole(leading.api.objects(), resource, key, version);
    let whole = json.and_then(|json| serde_json::from_slice::<Value>(&json).ok());
    let mut whole =
        whole.ok_or_else(|| Status::conflict(&resource.group, &resource.plural, &key.name, Status::MODIFIED))?;
    if let Some(meta) = whole.get_mut("metadata").and_then(Value::as_object_mut) {
        // A write without it leaves it as it is.
        meta.remove("managedFields");
    }
    merge_patch(&whole, patch)
}

/// A Secret with a token of an account in it.
fn signed(leading: &Leading, mut secret: Value, account: &str, account_uid: &str) -> Value {
    let token = leading.api.account_token(&secret, account, account_uid);
    secret["data"]["token"] = base64::engine::general_purpose::STANDARD.encode(token).into();
    secret
}

/// A strategic merge patch that puts conditions in the place of those of their types.
fn status_patch(object: &Identity, conditions: &[Value]) -> Value {
    let Identity { uid, resource_version, .. } = object;
    json!({"metadata": {"uid": uid, "resourceVersion": resource_version}, "status": {"conditions": conditions}})
}

/// Whether a failure says that somebody did it already.
fn is_done(action: &Action, failure: &Status) -> bool {
    match action {
        Action::Delete { .. } => failure.reason == "NotFound",
        Action::Create { .. } => failure.reason == "AlreadyExists",
        _ => false,
    }
}

/// The version of the object in an answer; None for what is no object.
fn revision_of(answer: &Value) -> Option<u64> {
    answer["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_more_begin_after_one_that_failed() {
        let begun = async |writes: usize, fails: usize| {
            let begun = &AtomicUsize::new(0);
            let write = |n| async move {
                begun.fetch_add(1, Ordering::Relaxed);
                if n == fails { Err(n) } else { Ok(n) }
            };
            let results = in_growing_batches((0..writes).map(write).collect()).await;
            assert_eq!(results.len(), begun.load(Ordering::Relaxed), "each that began has ended");
            results.len()
        };
        assert_eq!(begun(0, 0).await, 0);
        assert_eq!(begun(500, usize::MAX).await, 500);
        assert_eq!(begun(500, 0).await, 1, "a quota is full, or a webhook away: one request tells it");
        assert_eq!(begun(500, 5).await, 9);
        assert_eq!(begun(500, 9).await, 73);
    }
}
