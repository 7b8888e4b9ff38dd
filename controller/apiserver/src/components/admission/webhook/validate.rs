//! Validating admission webhooks, called in parallel on the final object. If several reject it, the first in
//! configuration order is reported.

use super::super::Admission;
use super::super::subject::Subject;
use super::invoke::{Phase, invoke};
use super::matching::matching_kind;
use futures_util::future::join_all;
use skiff_api::status::Status;
use skiff_json::Value;

/// Calls all matching webhooks. `object` is null for a deletion.
pub async fn validate(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    let webhooks = admission.chain.webhooks.validating(&admission.chain.context.store).await?;
    if webhooks.is_empty() {
        return Ok(());
    }

    let Some(subject) = Subject::of(admission, object)? else { return Ok(()) };
    let object = subject.endpoint_form(object);
    let mut matching = Vec::new();
    for webhook in webhooks.iter() {
        if let Some(kind) = matching_kind(&subject, webhook, &object).await? {
            matching.push((webhook, kind));
        }
    }

    let calls = matching.iter().map(|(webhook, kind)| async {
        let versioned = subject.convert_to(kind, &object).await?;
        Ok::<_, Status>(invoke(&subject, webhook, kind, &versioned, Phase::Validate).await)
    });

    let mut outcome = Ok(());
    for (index, (invocation, (webhook, _))) in join_all(calls).await.into_iter().zip(&matching).enumerate() {
        let result = invocation
            .and_then(|invocation| invocation.into_result(admission, webhook, &format!("round_0_index_{index}")));
        outcome = outcome.and(result.map(drop));
    }
    outcome
}
