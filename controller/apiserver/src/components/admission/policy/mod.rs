//! CEL admission policies: ValidatingAdmissionPolicy and MutatingAdmissionPolicy.
//!
//! ```text
//!   policies and bindings ─► compiled once, cached in memory     (policy_cache.rs)
//!   a write ─► matching policies and their parameters            (matching.rs, params.rs)
//!           ─► converted to each policy's version                (versioned.rs)
//!           ─► mutated, then validated                           (here)
//! ```
//!
//! Expressions are evaluated in [`skiff_api::admission`].

mod matching;
mod params;
mod versioned;

use super::Admission;
use super::policy_cache::BoundPolicy;
use crate::components::call::decode;
use matching::{PolicyMatch, PolicyMatches, PolicyRequest};
use skiff_api::admission::conditions::AdmissionScope;
use skiff_api::admission::mutating::MutatingPolicy;
use skiff_api::admission::validating::ValidatingPolicy;
use skiff_api::status::Status;
use skiff_api::{Kind, defaults};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::sync::Arc;
use versioned::VersionedObject;

/// The audit annotation key for validation failures under a binding with the `Audit` action.
const VALIDATION_FAILURE: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Applies mutating policies and returns whether the object changed. With `is_reinvocation`, only those with
/// `reinvocationPolicy: IfNeeded` run.
pub async fn mutate(admission: &mut Admission<'_>, object: &mut Value, is_reinvocation: bool) -> Result<bool, Status> {
    let policies = admission.chain.policies.active(&admission.chain.context.store).await?;
    let is_due = |(policy, _): &BoundPolicy<MutatingPolicy>| !is_reinvocation || policy.is_reinvoked;
    if object.is_null() || !policies.mutating.iter().any(is_due) {
        return Ok(false);
    }
    let Some(request) = PolicyRequest::of(admission, object).await? else { return Ok(false) };
    let before = request.subject.endpoint_form(object).into_owned();
    let PolicyMatches { matches, denials } =
        matching::find(&request, &before, &policies.mutating, |policy| &policy.head).await?;

    let mut current = before.clone();
    let mut failures: Vec<String> = denials.iter().map(|denial| denial.message("policy")).collect();
    // Reinvoke the policies that request it if the first round changed anything.
    let rounds = if is_reinvocation { [true].as_slice() } else { &[false, true] };
    for (round, is_reinvocation) in rounds.iter().enumerate() {
        if round > 0 && current == before {
            break;
        }
        for matched in matches.iter().filter(|matched| !is_reinvocation || matched.policy.is_reinvoked) {
            if let Err(reason) = apply_policy(&request, matched, &mut current).await
                && matched.policy.head.fails_closed
            {
                failures.push(matched.denial(reason).message("policy"));
            }
        }
    }
    if let Some(first) = failures.first() {
        let mut status = admission.forbidden(&request.subject.name, first);
        status.message = first.clone();
        status.reason = "Invalid".into();
        let causes = failures.iter().map(|failure| json!({"message": failure}));
        status.details.get_or_insert_default().causes.extend(causes);
        return Err(status);
    }

    let is_changed = current != before;
    if is_changed {
        request.subject.put_back(admission, object, current);
    }
    Ok(is_changed)
}

/// Applies one policy with each of its parameters, to the object in the version that the policy matches.
async fn apply_policy(
    write: &PolicyRequest<'_>,
    matched: &PolicyMatch<'_, MutatingPolicy>,
    object: &mut Value,
) -> Result<(), String> {
    let subject = &write.subject;
    let mut converted = versioned::convert_version(subject, object, &subject.kind, &matched.converted).await?;
    let before = converted.clone();

    // The options of a stream have no schema, so only a JSON patch can change them.
    let schema_kind = subject.schema_kind(&matched.converted);
    let kind = schema_kind.clone().unwrap_or_else(|| Arc::new(Kind::new("", "v1", meta::kind(object))));
    let normalize = |changed: &mut Value| {
        skiff_objects::size::check(changed, Some(&before)).map_err(|limit| limit.to_string())?;
        let Some(kind) = &schema_kind else { return Ok(()) };

        let mut problems = Vec::new();
        decode::clean(changed, kind, &Value::Null, &mut problems)?;
        if let Some(first) = problems.first() {
            return Err(first.clone());
        }
        defaults::apply_defaults(kind, changed);
        Ok(())
    };
    for param in &matched.params {
        let request = write.request(&matched.converted);
        let mut scope = AdmissionScope::of(&write.inputs(&converted, &matched.old, &request));
        matched.policy.mutate(&mut scope, (param, &write.namespace), &kind, &mut converted, &normalize)?;
    }
    // Skip the round trip if nothing changed, because conversion may be lossy.
    if converted != before {
        *object = versioned::convert_version(subject, &converted, &matched.converted, &subject.kind).await?;
    }
    Ok(())
}

/// Runs validating policies, and denies, warns or audits according to each binding.
pub async fn validate(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    let policies = admission.chain.policies.active(&admission.chain.context.store).await?;
    if policies.validating.is_empty() {
        return Ok(());
    }

    let Some(request) = PolicyRequest::of(admission, object).await? else { return Ok(()) };
    let object = request.subject.endpoint_form(object);
    let PolicyMatches { matches, denials } =
        matching::find(&request, &object, &policies.validating, |policy| &policy.head).await?;

    let policy_kind = "ValidatingAdmissionPolicy";
    let mut denied: Vec<(String, String)> =
        denials.iter().map(|denial| (denial.message(policy_kind), "Invalid".into())).collect();
    let mut versions = VersionedObject::new(&request.subject, &object);
    for matched in &matches {
        match versions.in_version(&matched.converted).await {
            Ok(object) => evaluate(admission, &request, matched, &object, &mut denied),
            Err(error) if matched.policy.head.fails_closed => {
                denied.push((matched.denial(error).message(policy_kind), "Invalid".into()))
            }
            Err(_) => {}
        }
    }

    let Some((message, reason)) = denied.into_iter().next() else { return Ok(()) };
    let mut status = admission.forbidden(&request.subject.name, &message);
    status.code = match reason.as_str() {
        "Forbidden" => 403,
        "Unauthorized" => 401,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    status.reason = reason;
    status.details.get_or_insert_default().causes.push(json!({"message": message}));
    Err(status)
}

/// Evaluates one policy with each of its parameters, and applies its binding's actions.
fn evaluate(
    admission: &mut Admission<'_>,
    write: &PolicyRequest<'_>,
    matched: &PolicyMatch<'_, ValidatingPolicy>,
    object: &Value,
    denied: &mut Vec<(String, String)>,
) {
    let policy = &matched.policy.head.name;
    let binding = &matched.binding.name;
    let request = write.request(&matched.converted);
    let mut scope = AdmissionScope::of(&write.inputs(object, &matched.old, &request));

    for param in &matched.params {
        let result = matched.policy.evaluate(&mut scope, param, &write.namespace);
        for failure in result.failures {
            for action in &matched.binding.actions {
                match action.as_str() {
                    "Deny" => {
                        let details = matched.denial(failure.message.clone()).message("ValidatingAdmissionPolicy");
                        denied.push((details, failure.reason.clone()));
                    }
                    "Warn" => admission.call.warn(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {}",
                        failure.message
                    )),
                    // Also log it, for clusters without an audit log.
                    _ => {
                        tracing::info!(
                            target: "skiff_audit", policy, binding, validation = failure.index, user = %admission.call.user.name,
                            resource = %admission.call.kind.qualified_resource(), namespace = %admission.call.namespace(), name = %write.subject.name,
                            message = %failure.message, "admission policy validation failed"
                        );
                        let details = json!([{
                            "message": failure.message, "policy": policy, "binding": binding, "expressionIndex": failure.index,
                            "validationActions": matched.binding.actions,
                        }]);
                        admission.call.annotations.push((VALIDATION_FAILURE.into(), details.to_string()));
                    }
                }
            }
        }

        for error in result.errors {
            denied.push((matched.denial(error).message("ValidatingAdmissionPolicy"), "Invalid".into()));
        }
        for (key, value) in result.annotations {
            tracing::info!(
                target: "skiff_audit", policy, binding, user = %admission.call.user.name, name = %write.subject.name,
                resource = %admission.call.kind.qualified_resource(), annotation = %format!("{policy}/{key}"), value, "admission policy audit annotation"
            );
            admission.call.annotations.push((format!("{policy}/{key}"), value));
        }
    }
}
