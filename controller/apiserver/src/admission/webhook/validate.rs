//! Validating webhooks: all at once, on what will be written. The refusal that is told is that of the first in their order.

use super::super::Admission;
use super::ask::{Step, ask};
use super::subject::Subject;
use futures_util::future::join_all;
use serde_json::Value;
use skiff_api::status::Status;

/// Asks all that the write is for. `object` is null for a deletion.
pub async fn validate(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    let webhooks = admission.chain.webhooks.validating(&admission.chain.context.store).await?;
    if webhooks.is_empty() {
        return Ok(());
    }
    let Some(subject) = Subject::of(admission, object)? else { return Ok(()) };
    let object = subject.form(object);
    let mut concerned = Vec::new();
    for webhook in webhooks.iter() {
        if let Some(kind) = subject.concerns(webhook, &object).await? {
            concerned.push((webhook, kind));
        }
    }
    let calls = concerned.iter().map(|(webhook, kind)| async {
        let shown = subject.shown(kind, &object).await?;
        Ok::<_, Status>(ask(&subject, webhook, kind, &shown, Step::Validate).await)
    });
    let mut outcome = Ok(());
    for (index, (called, (webhook, _))) in join_all(calls).await.into_iter().zip(&concerned).enumerate() {
        let settled = called.and_then(|called| called.settle(admission, webhook, &format!("round_0_index_{index}")));
        outcome = outcome.and(settled.map(drop));
    }
    outcome
}
