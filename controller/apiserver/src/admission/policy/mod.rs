//! Admission policies: what users' expressions say of a write, and what they make of it.
//!
//! ```text
//!   policies, bindings in the store ─► Policies: read once, kept in memory       (kept.rs, on every server)
//!   a write ─► which of them are for it, with which parameters                    (cases.rs, params.rs)
//!           ─► in the version that each is for                                    (shown.rs)
//!           ─► changed by the mutating ones, judged by the validating ones        (here)
//!   a policy ─► what can be said of its expressions beforehand, in its status     (checked.rs, where the store is led)
//! ```
//!
//! What a policy says is decided in [`skiff_api::admission`].

mod asked;
mod cases;
mod checked;
mod kept;
mod params;
mod shown;

pub use asked::Roles;
pub use checked::keep;
pub use kept::Policies;

use super::Admission;
use crate::admission::AdmissionChain;
use cases::name_of;
use cases::{Case, Cases, Write};
use kept::Bound;
use serde_json::{Value, json};
use shown::Shown;
use skiff_api::admission::conditions::Sight;
use skiff_api::admission::mutating::Mutating;
use skiff_api::admission::validating::Validating;
use skiff_api::defaults;
use skiff_api::status::Status;

/// Under which key the audit hears of writes that a binding with `Audit` would have refused.
const VALIDATION_FAILURE: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Lets mutating policies change an object; true when one did. With `is_again`, those that want to see what others made of it since (`reinvocationPolicy: IfNeeded`).
pub async fn mutate(admission: &Admission<'_>, object: &mut Value, is_again: bool) -> Result<bool, Status> {
    let policies = admission.chain.policies.in_force(&admission.chain.context.store).await?;
    let is_due = |(policy, _): &Bound<Mutating>| !is_again || policy.is_reinvoked;
    if object.is_null() || !policies.mutating.iter().any(is_due) {
        return Ok(false);
    }
    let Some(write) = Write::of(admission, object).await? else { return Ok(false) };
    let Cases { all, refusals } = cases::find(admission.chain, &write, object, &policies.mutating, |p| &p.head).await?;
    let before = object.clone();
    let mut failures: Vec<String> = refusals.iter().map(|refusal| refusal.told("policy")).collect();
    // Who wants to be asked again is, when anybody changed something.
    let rounds = if is_again { [true].as_slice() } else { &[false, true] };
    for (round, is_again) in rounds.iter().enumerate() {
        if round > 0 && *object == before {
            break;
        }
        for case in all.iter().filter(|case| !is_again || case.policy.is_reinvoked) {
            if let Err(why) = change(admission.chain, &write, case, object).await
                && case.policy.head.fails
            {
                failures.push(case.refusal(why).told("policy"));
            }
        }
    }
    if let Some(first) = failures.first() {
        let mut status = admission.forbidden(&write.name, first);
        status.message = first.clone();
        status.reason = "Invalid".into();
        let causes = failures.iter().map(|failure| json!({"message": failure}));
        status.details.get_or_insert_default().causes.extend(causes);
        return Err(status);
    }
    Ok(*object != before)
}

/// Carries one policy out with each of its parameters, on the object in the form that the policy is for.
async fn change(
    chain: &AdmissionChain,
    write: &Write,
    case: &Case<'_, Mutating>,
    object: &mut Value,
) -> Result<(), String> {
    let mut shown = shown::between(chain, object, &write.kind, &case.shown).await?;
    let before = shown.clone();
    let complete = |changed: &mut Value| {
        skiff_api::size::check(changed, Some(&before)).map_err(|limit| limit.to_string())?;
        let mut problems = Vec::new();
        crate::decode::clean(changed, &case.shown, &mut problems)?;
        if let Some(first) = problems.first() {
            return Err(first.clone());
        }
        defaults::apply_defaults(&case.shown, changed);
        Ok(())
    };
    for param in &case.params {
        let request = write.request(&case.shown);
        let mut sight = Sight::of(&write.seen(&shown, &case.old, &request));
        case.policy.mutate(&mut sight, (param, &write.namespace), &case.shown, &mut shown, &complete)?;
    }
    // On the way there and back it may lose what the other version does not have.
    if shown != before {
        *object = shown::between(chain, &shown, &case.shown, &write.kind).await?;
    }
    Ok(())
}

/// Refuses what a validating policy says no to; warns where that is what its binding wants.
pub async fn validate(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    let policies = admission.chain.policies.in_force(&admission.chain.context.store).await?;
    if policies.validating.is_empty() {
        return Ok(());
    }
    let Some(write) = Write::of(admission, object).await? else { return Ok(()) };
    let Cases { all, refusals } =
        cases::find(admission.chain, &write, object, &policies.validating, |p| &p.head).await?;
    let words = "ValidatingAdmissionPolicy";
    let mut denied: Vec<(String, String)> =
        refusals.iter().map(|refusal| (refusal.told(words), "Invalid".into())).collect();
    let mut forms = Shown::new(admission.chain, object, &write.kind);
    for case in &all {
        match forms.form(&case.shown).await {
            Ok(object) => judge(admission, &write, case, &object, &mut denied),
            Err(why) if case.policy.head.fails => denied.push((case.refusal(why).told(words), "Invalid".into())),
            Err(_) => {}
        }
    }
    let Some((message, reason)) = denied.into_iter().next() else { return Ok(()) };
    let mut status = admission.forbidden(&write.name, &message);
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

/// Asks one policy about an object in its form, with each of its parameters, and does what its binding wants.
fn judge(
    admission: &mut Admission<'_>,
    write: &Write,
    case: &Case<'_, Validating>,
    object: &Value,
    denied: &mut Vec<(String, String)>,
) {
    let (policy, binding) = (&case.policy.head.name, &case.binding.name);
    let request = write.request(&case.shown);
    let mut sight = Sight::of(&write.seen(object, &case.old, &request));
    for param in &case.params {
        let judgement = case.policy.judge(&mut sight, param, &write.namespace);
        for failure in judgement.failures {
            for action in &case.binding.actions {
                match action.as_str() {
                    "Deny" => {
                        let told = case.refusal(failure.message.clone()).told("ValidatingAdmissionPolicy");
                        denied.push((told, failure.reason.clone()));
                    }
                    "Warn" => admission.call.warn(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {}",
                        failure.message
                    )),
                    // The log of this server is where those can look who have no audit.
                    _ => {
                        tracing::info!(
                            target: "skiff_audit", policy, binding, validation = failure.index, user = %admission.call.user.name,
                            resource = %admission.call.kind.qualified_resource(), namespace = %admission.call.namespace(), name = %write.name,
                            message = %failure.message, "a write failed a validation"
                        );
                        let told = json!([{
                            "message": failure.message, "policy": policy, "binding": binding, "expressionIndex": failure.index,
                            "validationActions": case.binding.actions,
                        }]);
                        admission.call.annotations.push((VALIDATION_FAILURE.into(), told.to_string()));
                    }
                }
            }
        }
        for error in judgement.errors {
            denied.push((case.refusal(error).told("ValidatingAdmissionPolicy"), "Invalid".into()));
        }
        for (key, value) in judgement.annotations {
            tracing::info!(
                target: "skiff_audit", policy, binding, user = %admission.call.user.name, name = %write.name,
                resource = %admission.call.kind.qualified_resource(), annotation = %format!("{policy}/{key}"), value, "a policy notes"
            );
            admission.call.annotations.push((format!("{policy}/{key}"), value));
        }
    }
}
