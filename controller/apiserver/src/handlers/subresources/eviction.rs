//! The `eviction` subresource: deletes a pod if its PodDisruptionBudget allows it.

use super::{eviction_guard, eviction_move};
use crate::components::admission::{self, Admission, Operation};
use crate::components::call::decode;
use crate::components::call::delete_options::DeleteOptions;
use crate::components::call::options;
use crate::components::call::{Body, Call};
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::commit::{Committed, Write, commit};
use crate::handlers::verbs::delete::{DeleteAdmission, delete_one};
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Consistency;
use jiff::Timestamp;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_objects::selector::LabelSelector;
use skiff_types::meta;

const ATTEMPTS_MAX: usize = 8;

pub async fn handle(state: &State, call: &mut Call) -> Result<Reply, Status> {
    options::check(call, "CreateOptions")?;
    let is_remote = matches!(call.body, Body::Raw { .. });
    let eviction_kind = call.endpoint_kind()?;
    let mut eviction = decode::object_of(call, &eviction_kind)?;
    let name = call.info.name.clone();
    if meta::name(&eviction) != name {
        return Err(Status::bad_request("the Eviction's metadata.name must be the pod's name from the request path"));
    }
    Admission { chain: &state.admission, call, operation: Operation::Create, old: None }.review(&mut eviction).await?;

    let body = eviction.get("deleteOptions").cloned().unwrap_or_else(|| json!({}));
    let unsafe_option = "ignoreStoreReadErrorWithClusterBreakingPotential";
    if meta::bool_at(&body, &[unsafe_option]) {
        let error =
            FieldError::invalid(format!("deleteOptions.{unsafe_option}"), true, "does not apply to an eviction");
        return Err(Status::invalid("policy", "Eviction", &name, &[error]));
    }
    let body_dry_run = meta::list_at(&body, &["dryRun"]);
    let differs_from_query =
        !body_dry_run.is_empty() && !call.query.all("dryRun").eq(body_dry_run.iter().filter_map(Value::as_str));
    if call.dry_run() && differs_from_query {
        return Err(Status::generic("the query and deleteOptions have different dryRun values; set only one of them"));
    }
    let delete_options = DeleteOptions::of_body(call, &body)?;

    let pod = state.must_read(&call.kind, call.namespace(), &name, Consistency::Linearizable).await?.decode();
    admission::node::eviction(&call.user, &pod)?;
    eviction_guard::check(state, call, &pod, delete_options.dry_run).await?;

    let phase = meta::str_at(&pod, &["status", "phase"]);
    let is_terminal = matches!(phase, "Succeeded" | "Failed") || meta::is_being_deleted(&pod);
    let is_pending = phase == "Pending";
    if !is_terminal && !is_pending {
        if !delete_options.dry_run && meets_preconditions(&body, &pod) && eviction_move::applies(state, &pod).await? {
            // A pod whose budget allows no disruption does not move either.
            check_budgets(state, call, &pod, true).await?;
            eviction_move::hold(state, call, is_remote).await?;
        }
        check_budgets(state, call, &pod, delete_options.dry_run).await?;
    }

    if !delete_options.dry_run {
        mark_disrupted(state, call, &name).await?;
    }
    // Policies and webhooks already reviewed this request as an Eviction.
    delete_one(state, call, &name, &delete_options, DeleteAdmission::RulesOnly).await?;
    Ok(Reply::success(Status::success(201)))
}

/// A request for another pod of this name must not move this one. One for a single version could never be repeated.
fn meets_preconditions(delete_options: &Value, pod: &Value) -> bool {
    let preconditions = &delete_options["preconditions"];
    preconditions["resourceVersion"].is_null() && preconditions["uid"].as_str().is_none_or(|uid| uid == meta::uid(pod))
}

/// Takes one allowed disruption from the PodDisruptionBudget that selects the pod.
async fn check_budgets(state: &State, call: &Call, pod: &Value, dry_run: bool) -> Result<(), Status> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(StoredBudget { key, revision, budget }) = budget_of(state, call, pod).await? else { return Ok(()) };
        let Some(updated_budget) = grant(&budget, pod, state.now())? else { return Ok(()) };
        if dry_run {
            return Ok(());
        }
        let value = Some(Stored::encode(&updated_budget, "PodDisruptionBudget", "policy/v1"));
        let write = Write { key, expected: revision, value, fence: call.fence, ..Default::default() };
        if let Committed::Done(_) = commit(state, write).await? {
            return Ok(());
        }
    }
    Err(Status::too_many_requests("the disruption budget is being modified concurrently: try again", 1))
}

struct StoredBudget {
    key: String,
    revision: u64,
    budget: Value,
}

/// The one PodDisruptionBudget that selects the pod.
async fn budget_of(state: &State, call: &Call, pod: &Value) -> Result<Option<StoredBudget>, Status> {
    let prefix = format!("{}{}/", keys::prefix_of("policy", "poddisruptionbudgets"), call.namespace());

    let mut matching = None;
    for kv in state.scan(&prefix).await?.kvs {
        let budget: Value = skiff_json::from_slice(&kv.value).unwrap_or_default();
        let Some(selector) = meta::at(&budget, &["spec", "selector"]).filter(|selector| !selector.is_null()) else {
            continue;
        };
        let selector = LabelSelector::from_json(selector).map_err(|error| Status::bad_request(error.to_string()))?;
        if !selector.matches(meta::labels(pod)) {
            continue;
        }
        if matching.is_some() {
            return Err(Status::internal_error(
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ));
        }
        let key = String::from_utf8_lossy(&kv.key).into_owned();
        matching = Some(StoredBudget { key, revision: kv.mod_revision, budget });
    }

    Ok(matching)
}

/// The PodDisruptionBudget after this eviction; None if the eviction does not count against it.
fn grant(budget: &Value, pod: &Value, now: Timestamp) -> Result<Option<Value>, Status> {
    let status_count = |key: &str| meta::i64_at(budget, &["status", key]).unwrap_or(0);
    let healthy = status_count("currentHealthy");
    let desired = status_count("desiredHealthy");
    let name = meta::name(budget);
    let reject = |message: String| {
        let text = "Cannot evict pod as it would violate the pod's disruption budget.";
        let mut status = Status::too_many_requests(text, 0);
        if let Some(details) = &mut status.details {
            details.causes.push(json!({"reason": "DisruptionBudget", "message": message}));
        }
        status
    };

    let is_ready = eviction_move::is_serving(pod);
    // An unready pod can be evicted if enough others are healthy, or always, depending on the budget's policy.
    let allows_unhealthy = meta::str_at(budget, &["spec", "unhealthyPodEvictionPolicy"]) == "AlwaysAllow";
    let has_enough_healthy = healthy >= desired && desired > 0;
    if !is_ready && (allows_unhealthy || has_enough_healthy) {
        return Ok(None);
    }

    if status_count("observedGeneration") < meta::generation(budget) {
        return Err(reject(format!("The disruption budget {name} is still being processed by the server.")));
    }
    if status_count("disruptionsAllowed") <= 0 {
        let message = format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently");
        return Err(reject(message));
    }

    let mut updated_budget = budget.clone();
    updated_budget["status"]["disruptionsAllowed"] =
        json!(status_count("disruptionsAllowed") - i64::from(!skiff_types::bug!("evictions_are_free")));
    updated_budget["status"]["disruptedPods"][meta::name(pod)] = json!(meta::format_time(now));
    Ok(Some(updated_budget))
}

/// Sets the pod's `DisruptionTarget` condition.
async fn mark_disrupted(state: &State, call: &Call, name: &str) -> Result<(), Status> {
    const REASON: &str = "DisruptionTarget";
    for _ in 0..ATTEMPTS_MAX {
        let current = state.must_read(&call.kind, call.namespace(), name, Consistency::Linearizable).await?;
        let mut pod = current.decode();
        let mut conditions = meta::list_at(&pod, &["status", "conditions"]).to_vec();
        if conditions.iter().any(|condition| condition["type"] == REASON && condition["status"] == "True") {
            return Ok(());
        }

        conditions.retain(|condition| condition["type"] != REASON);
        conditions.push(json!({
            "type": REASON, "status": "True", "lastProbeTime": null,
            "lastTransitionTime": meta::format_time(state.now()),
            "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
        }));
        pod["status"]["conditions"] = Value::Array(conditions);

        let write = Write {
            key: keys::object(&call.kind, call.namespace(), name),
            expected: current.revision,
            value: Some(Stored::encode(&pod, "Pod", "v1")),
            fence: call.fence,
            ..Default::default()
        };
        if let Committed::Done(_) = commit(state, write).await? {
            return Ok(());
        }
    }
    Err(Status::conflict("", "pods", name, Status::MODIFIED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eviction_takes_from_the_budget() {
        let budget = |allowed: i64| {
            json!({"metadata": {"name": "b", "generation": 1}, "spec": {}, "status": {"observedGeneration": 1,
                "disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 1}})
        };

        let pod = |ready: &str| json!({"metadata": {"name": "p"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let granted = grant(&budget(1), &pod("True"), Timestamp::UNIX_EPOCH).unwrap().unwrap();
        assert_eq!(granted["status"]["disruptionsAllowed"], 0);
        assert_eq!(granted["status"]["disruptedPods"]["p"], "1970-01-01T00:00:00Z");
        assert_eq!(grant(&budget(0), &pod("True"), Timestamp::UNIX_EPOCH).unwrap_err().code(), 429);
        assert_eq!(
            grant(&budget(0), &pod("False"), Timestamp::UNIX_EPOCH).unwrap(),
            None,
            "an unready pod serves no traffic"
        );
    }
}
