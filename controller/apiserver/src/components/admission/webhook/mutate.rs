//! Mutating admission webhooks, called in sequence, each on the previous one's result.

use super::super::Admission;
use super::super::subject::Subject;
use super::invoke::{Phase, invoke};
use super::matching::matching_kind;
use crate::components::call::decode;
use skiff_api::admission::review;
use skiff_api::admission::webhook::{Reinvocation, Webhook};
use skiff_api::status::Status;
use skiff_api::{Kind, defaults, patch};
use skiff_json::{Value, json};
use skiff_objects::size;
use std::borrow::Cow;
use std::sync::Arc;

/// Calls the webhooks that are due in this round. `object` is null for a deletion.
pub async fn mutate(
    admission: &mut Admission<'_>,
    object: &mut Value,
    rounds: &mut Reinvocation,
) -> Result<(), Status> {
    let webhooks = admission.chain.webhooks.mutating(&admission.chain.context.store).await?;
    if webhooks.is_empty() {
        return Ok(());
    }

    let Some(subject) = Subject::of(admission, object)? else { return Ok(()) };
    let mut current = subject.endpoint_form(object);
    let mut is_changed = false;
    for (index, webhook) in webhooks.iter().enumerate() {
        if !rounds.is_due(webhook) {
            continue;
        }
        let Some(kind) = matching_kind(&subject, webhook, &current).await? else { continue };

        let call_id = format!("round_{}_index_{index}", rounds.number());
        let versioned = subject.convert_to(&kind, &current).await?;
        let invocation = invoke(&subject, webhook, &kind, &versioned, Phase::Admit).await;
        let patch = invocation
            .into_result(admission, webhook, &call_id)
            .map(|response| response.and_then(|response| response.patch));
        let changed = match &patch {
            Ok(Some(patch)) => apply_patch(&subject, webhook, &kind, &versioned, patch),
            Ok(None) => Ok(None),
            Err(denial) => Err(denial.clone()),
        };

        let call = &mut *admission.call;
        let patch = patch.ok().flatten().filter(|_| changed.is_ok() && call.audit_body.wants_objects());
        call.annotations.extend(audit_annotations(webhook, &call_id, matches!(changed, Ok(Some(_))), patch.as_deref()));

        let changed = changed?;
        rounds.called(webhook, changed.is_some());
        if let Some(changed) = changed {
            // Convert back to the request's version.
            current = Cow::Owned(subject.convert_to(&subject.kind, &changed).await?);
            is_changed = true;
        }
    }

    if is_changed {
        let changed = current.into_owned();
        subject.put_back(admission, object, changed);
    }
    Ok(())
}

/// The audit annotations for one webhook call: whether it mutated the object, and its patch.
fn audit_annotations(
    webhook: &Webhook,
    call_id: &str,
    is_mutated: bool,
    patch: Option<&[u8]>,
) -> Vec<(String, String)> {
    let Webhook { configuration, name, .. } = webhook;
    let annotation = json!({"configuration": configuration, "webhook": name, "mutated": is_mutated});
    let mut annotations = vec![(format!("mutation.webhook.admission.k8s.io/{call_id}"), annotation.to_string())];
    let patch = patch.and_then(|patch| skiff_json::from_slice::<Value>(patch).ok());
    if let Some(patch) = patch.filter(|patch| *patch != json!([])) {
        let annotation =
            json!({"configuration": configuration, "webhook": name, "patch": patch, "patchType": "JSONPatch"});
        annotations.push((format!("patch.webhook.admission.k8s.io/{call_id}"), annotation.to_string()));
    }
    annotations
}

/// Applies a patch, then prunes and defaults the result like a request body. Returns `None` if nothing changed.
fn apply_patch(
    subject: &Subject<'_>,
    webhook: &Webhook,
    kind: &Arc<Kind>,
    versioned: &Value,
    patch: &[u8],
) -> Result<Option<Value>, Status> {
    if skiff_json::from_slice::<Value>(patch).is_ok_and(|patch| patch == json!([])) {
        return Ok(None);
    }
    if versioned.is_null() {
        return Err(review::unexpected_patch(&webhook.name));
    }

    let patched =
        patch::json_patch_detailed(versioned, patch).map_err(|status| Status::internal_error(status.message))?;
    let mut changed = patched.map_err(Status::internal_error)?;
    let to_error = |reason: String| {
        Status::internal_error(format!("invalid patch from admission webhook {:?}: {reason}", webhook.name))
    };
    if !changed.is_object() {
        return Err(to_error("the result is not an object".into()));
    }
    size::check(&changed, Some(versioned)).map_err(|limit| to_error(limit.to_string()))?;

    if let Some(kind) = subject.schema_kind(kind) {
        // Unknown fields are dropped silently, as for an older client.
        decode::clean(&mut changed, &kind, &Value::Null, &mut Vec::new()).map_err(to_error)?;
        defaults::apply_defaults(&kind, &mut changed);
    }
    Ok((changed != *versioned).then_some(changed))
}
