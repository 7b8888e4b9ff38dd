//! Decides whether a webhook matches a request: by its rules, selectors and match conditions.

use super::super::subject::Subject;
use skiff_api::Kind;
use skiff_api::admission::conditions::{AdmissionInput, AdmissionScope, MatchOutcome};
use skiff_api::admission::matching::{is_everything, selects};
use skiff_api::admission::webhook::Webhook;
use skiff_api::status::Status;
use skiff_json::Value;
use std::sync::Arc;

/// The kind and version to send to the webhook, or `None` if it does not match. `object` is in the endpoint's
/// representation.
pub async fn matching_kind(
    subject: &Subject<'_>,
    webhook: &Webhook,
    object: &Value,
) -> Result<Option<Arc<Kind>>, Status> {
    let Some(kind) = webhook.covers(&subject.attributes(), &subject.kinds) else { return Ok(None) };

    let selector = &webhook.object_selector;
    let has_labels = |object: &Value| object.get("metadata").is_some() && selects(selector, object);
    if !is_everything(selector) && !has_labels(object) && !has_labels(&subject.old) {
        return Ok(None);
    }

    if !is_everything(&webhook.namespace_selector) && !subject.namespace.is_empty() {
        let namespace = subject.namespace_object(object).await?;
        let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", &subject.namespace))?;
        if !selects(&webhook.namespace_selector, namespace) {
            return Ok(None);
        }
    }

    Ok(conditions_hold(subject, webhook, &kind, object).await?.then_some(kind))
}

/// Whether the webhook's `matchConditions` hold. `failurePolicy` applies to evaluation errors.
async fn conditions_hold(
    subject: &Subject<'_>,
    webhook: &Webhook,
    kind: &Kind,
    object: &Value,
) -> Result<bool, Status> {
    if webhook.conditions.is_empty() {
        return Ok(true);
    }

    let object = subject.convert_to(kind, object).await?;
    let old = subject.convert_to(kind, &subject.old).await?;
    let request = subject.admission_request("", kind, &object, &old).request();
    let seen = AdmissionInput { object: &object, old: &old, request: &request, authorizer: &subject.authorizer };

    match webhook.conditions.evaluate(&mut AdmissionScope::of(&seen)) {
        MatchOutcome::Matches => Ok(true),
        MatchOutcome::NoMatch(_) => Ok(false),
        MatchOutcome::Error(_) if webhook.fails_open => Ok(false),
        MatchOutcome::Error(reason) => {
            Err(Status::forbidden(&subject.kind.group, &subject.kind.plural, &subject.name, &reason))
        }
    }
}
