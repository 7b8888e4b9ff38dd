//! Mutating webhooks: one after another, each on what the ones before it made of the object.

use super::super::{Admission, Operation};
use super::ask::{Step, ask};
use super::subject::Subject;
use crate::{decode, metadata};
use serde_json::{Value, json};
use skiff_api::admission::review;
use skiff_api::admission::webhook::{Rounds, Webhook};
use skiff_api::status::Status;
use skiff_api::{Kind, defaults, patch, size};
use std::borrow::Cow;
use std::sync::Arc;

/// Asks those that are due in this round. `object` is null for a deletion.
pub async fn mutate(admission: &mut Admission<'_>, object: &mut Value, rounds: &mut Rounds) -> Result<(), Status> {
    let webhooks = admission.chain.webhooks.mutating(&admission.chain.context.store).await?;
    if webhooks.is_empty() {
        return Ok(());
    }
    let Some(subject) = Subject::of(admission, object)? else { return Ok(()) };
    let mut current = subject.form(object);
    let mut is_changed = false;
    for (index, webhook) in webhooks.iter().enumerate() {
        if !rounds.is_due(webhook) {
            continue;
        }
        let Some(kind) = subject.concerns(webhook, &current).await? else { continue };
        let place = format!("round_{}_index_{index}", rounds.number());
        let shown = subject.shown(&kind, &current).await?;
        let called = ask(&subject, webhook, &kind, &shown, Step::Admit).await;
        let patch = called.settle(admission, webhook, &place).map(|answer| answer.and_then(|answer| answer.patch));
        let changed = match &patch {
            Ok(Some(patch)) => patched(&subject, webhook, &kind, &shown, patch),
            Ok(None) => Ok(None),
            Err(refusal) => Err(refusal.clone()),
        };
        let call = &mut *admission.call;
        let patch = patch.ok().flatten().filter(|_| changed.is_ok() && call.noted.wants_objects());
        call.annotations.extend(told(webhook, &place, matches!(changed, Ok(Some(_))), patch.as_deref()));
        let changed = changed?;
        rounds.called(webhook, changed.is_some());
        if let Some(changed) = changed {
            // Back into the version in which the client speaks.
            current = Cow::Owned(subject.shown(&subject.kind, &changed).await?);
            is_changed = true;
        }
    }
    if is_changed {
        let changed = current.into_owned();
        subject.put_back(object, changed);
        if let (Some(old), Operation::Update) = (admission.old, admission.operation) {
            metadata::keep_system_fields(object, old);
        }
        metadata::dedupe_owners(admission.call, object);
    }
    Ok(())
}

/// What the audit is told of a webhook that was asked: whether it changed the object, and by which patch.
fn told(webhook: &Webhook, place: &str, is_mutated: bool, patch: Option<&[u8]>) -> Vec<(String, String)> {
    let Webhook { configuration, name, .. } = webhook;
    let told = json!({"configuration": configuration, "webhook": name, "mutated": is_mutated});
    let mut all = vec![(format!("mutation.webhook.admission.k8s.io/{place}"), told.to_string())];
    let patch = patch.and_then(|patch| serde_json::from_slice::<Value>(patch).ok());
    if let Some(patch) = patch.filter(|patch| *patch != json!([])) {
        let told = json!({"configuration": configuration, "webhook": name, "patch": patch, "patchType": "JSONPatch"});
        all.push((format!("patch.webhook.admission.k8s.io/{place}"), told.to_string()));
    }
    all
}

/// What a patch makes of an object, read as if it had been sent so; None where it changes nothing.
fn patched(
    subject: &Subject<'_>,
    webhook: &Webhook,
    kind: &Arc<Kind>,
    shown: &Value,
    patch: &[u8],
) -> Result<Option<Value>, Status> {
    if serde_json::from_slice::<Value>(patch).is_ok_and(|patch| patch == json!([])) {
        return Ok(None);
    }
    if shown.is_null() {
        return Err(review::nothing_to_change(&webhook.name));
    }
    let patched = patch::json_patch_told(shown, patch).map_err(|status| Status::internal_error(status.message))?;
    let mut changed = patched.map_err(Status::internal_error)?;
    let refuse =
        |why: String| Status::internal_error(format!("the patch of admission webhook {:?}: {why}", webhook.name));
    if !changed.is_object() {
        return Err(refuse("it leaves no object".into()));
    }
    size::check(&changed, Some(shown)).map_err(|limit| refuse(limit.to_string()))?;
    if let Some(kind) = subject.read_as(kind) {
        // What the kind does not have is dropped without a word, as from any older client.
        decode::clean(&mut changed, &kind, &mut Vec::new()).map_err(refuse)?;
        defaults::apply_defaults(&kind, &mut changed);
    }
    Ok((changed != *shown).then_some(changed))
}
