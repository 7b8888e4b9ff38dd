//! Writes type checking results to the status of each ValidatingAdmissionPolicy. Runs on the leader.
//!
//! This corresponds to upstream's `validatingadmissionpolicy-status-controller`. Policies are enforced regardless of
//! their status.

use crate::client::{Client, Select};
use crate::components::admission::policy_cache::Policies;
use crate::context::tasks::report_round;
use skiff_api::admission::typing;
use skiff_api::kinds;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use skiff_types::meta;
use std::sync::Arc;
use std::time::Duration;

/// Retry delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Updates the status of each policy whose observed generation is outdated.
pub async fn reconcile_status(client: Client, policies: Policies) -> TaskResult {
    let Some(kind) = kinds::by_resource("admissionregistration.k8s.io", "v1", "validatingadmissionpolicies") else {
        anyhow::bail!("ValidatingAdmissionPolicies are not served");
    };
    let mut leadership = client.state.store.store().leadership();
    loop {
        let is_leader = leadership.borrow_and_update().is_leader();
        let snapshot = policies.now();
        let is_done =
            !is_leader || report_round("type-checking policies", reconcile_once(&client, &kind).await).is_some();
        tokio::select! {
            changed = leadership.changed() => changed?,
            () = policies.changed(&snapshot) => {}
            () = tokio::time::sleep(RETRY_DELAY), if !is_done => {}
        }
    }
}

async fn reconcile_once(client: &Client, kind: &Arc<Kind>) -> Result<(), Status> {
    for mut policy in client.list(kind, &Select::all()).await?.items {
        let observed = meta::i64_at(&policy, &["status", "observedGeneration"]);
        if observed == Some(meta::generation(&policy)) {
            continue;
        }

        let warnings = typing::warnings(&policy, &client.state.kinds());
        let mut status = skiff_json::json!({"observedGeneration": meta::generation(&policy), "typeChecking": {}});
        if !warnings.is_empty() {
            status["typeChecking"]["expressionWarnings"] = Value::Array(warnings);
        }
        policy["status"] = status;

        match client.update_status(kind, "", policy).await {
            // The policy was deleted or changed, which triggers another pass.
            Err(status) if !matches!(status.code(), 404 | 409) => return Err(status),
            _ => {}
        }
    }
    Ok(())
}
