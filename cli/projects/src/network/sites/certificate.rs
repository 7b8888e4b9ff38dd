//! Makes the servers repeat a failed ACME order, because the user may have fixed its cause since.
//!
//! The servers drop the backoff of a certificate that no Ingress requests. Their limit on a namespace's orders and the
//! CA's `Retry-After` still apply.

use crate::cluster::objects::Objects;
use skiff_compose::ACME_ANNOTATION;
use skiff_health::{Problem, Subject, SubjectKind};
use skiff_json::Value;
use skiff_operations::health::{self, Part};
use skiff_operations::polling::Poller;
use skiff_types::meta;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(15);

/// The only action for a certificate is the retry of a failed order.
pub fn is_failed_order(problem: &Problem) -> bool {
    problem.subject.kind == SubjectKind::Certificate && problem.action.is_some()
}

/// Withdraws the request of an Ingress until the failure is no longer listed, and then restores it.
pub async fn order_again(objects: &Objects, ingress: &Value, certificate: &Subject) -> anyhow::Result<()> {
    let mut withdrawn = ingress.clone();
    meta::remove_annotation(&mut withdrawn, ACME_ANNOTATION);
    objects.apply(&withdrawn, false).await?;

    let poller = Poller::new(INTERVAL, WITHDRAWAL_TIMEOUT);
    let is_failure = |problem: &Problem| problem.subject == *certificate && is_failed_order(problem);
    while !poller.has_expired() {
        let report = health::read(&objects.api, Part::Namespace(&objects.api.namespace)).await;
        if report.is_ok_and(|report| !report.problems.iter().any(is_failure)) {
            break;
        }
        poller.pause().await;
    }

    objects.apply(ingress, false).await?;
    Ok(())
}
