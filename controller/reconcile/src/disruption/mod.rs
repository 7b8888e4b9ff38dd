//! PodDisruptionBudget (PDB) controller: computes how many pods may be evicted.
//!
//! Each eviction decrements the number in the status, and this controller recomputes it whenever a pod changes. A pod
//! whose eviction was just granted counts as gone before its deletion is observed.

mod scale;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan, time, value};
use crate::clock::after;
use crate::{Controller, Reads, owned, pods};
use jiff::SignedDuration;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use scale::ScaleError;
use skiff_objects::hpa_queries::HpaQuery;
use skiff_view::{Change, Key, Pod, Resource, View};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct Disruption;

impl Controller for Disruption {
    fn name(&self) -> &'static str {
        "disruption"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("policy", "poddisruptionbudgets"),
            ("", "pods"),
            ("apps", "replicasets"),
            ("apps", "deployments"),
            ("apps", "statefulsets"),
            ("", "replicationcontrollers"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "poddisruptionbudgets" => vec![change.key.clone()],
            _ => view.disruption_budgets.namespace(&change.key.namespace).map(|(key, _)| key.clone()).collect(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.disruption_budgets.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(budget) = context.view.disruption_budgets.get(key) else { return plan };

        let pods = selected_pods(context.view, budget);
        let old = budget.status.clone().unwrap_or_default();
        let granted = still_granted(context, &old, &pods, &mut plan);
        let pods = pods::one_per_replica(pods);

        let is_healthy = |pod: &Pod| {
            !pod.is_deleting() && !pod.is_suspected && (pod.is_ready() || skiff_types::bug!("unready_pods_are_healthy"))
        };
        let healthy = pods.iter().filter(|pod| is_healthy(pod) && !granted.contains_key(&pod.identity.key.name));
        let healthy = i32::try_from(healthy.count()).unwrap_or(i32::MAX);

        let (expected, desired) = match expected_and_desired(context, budget, &pods) {
            Ok(counts) => counts,
            Err(ScaleError::Pending) => {
                plan.requeue_at(after(context.now, QUERY_POLL));
                return plan;
            }
            Err(ScaleError::Unavailable(cause)) => {
                // Fail safe: allow no disruptions.
                let mut status = PodDisruptionBudgetStatus { disruptions_allowed: Some(0), ..old.clone() };
                set_condition(context, budget, &mut status, ("False", "SyncFailed", cause));
                plan.actions.extend(write(budget, old, status));
                return plan;
            }
        };

        let allowed = if expected > 0 { healthy.saturating_sub(desired).max(0) } else { 0 };
        let mut status = PodDisruptionBudgetStatus {
            observed_generation: budget.metadata.generation,
            current_healthy: Some(healthy),
            desired_healthy: Some(desired),
            expected_pods: Some(expected),
            disruptions_allowed: Some(allowed),
            disrupted_pods: Some(granted).filter(|granted| !granted.is_empty()),
            ..old.clone()
        };

        let (condition_status, reason) =
            if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
        set_condition(context, budget, &mut status, (condition_status, reason, String::new()));
        plan.actions.extend(write(budget, old, status));
        plan
    }
}

/// The status update, or None if nothing changed.
fn write(
    budget: &PodDisruptionBudget,
    old: PodDisruptionBudgetStatus,
    new: PodDisruptionBudgetStatus,
) -> Option<Action> {
    (new != old).then(|| {
        let changed = PodDisruptionBudget { status: Some(new), ..budget.clone() };
        Action::Update { resource: resource(), object: value(&changed), subresource: Some("status") }
    })
}

/// Requeue delay while query results are pending.
const QUERY_POLL: SignedDuration = SignedDuration::from_millis(500);

/// A granted eviction that is not observed within this time is considered failed.
const EVICTION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

fn resource() -> Resource {
    Resource::new("policy", "v1", "poddisruptionbudgets")
}

/// The pods that a budget selects. Without a selector it selects none.
fn selected_pods(view: &View, budget: &PodDisruptionBudget) -> Vec<Arc<Pod>> {
    let Some(typed) = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()) else { return Vec::new() };
    let selector = owned::selector(typed);
    let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
    let is_counted = |pod: &&Arc<Pod>| owned::matches(&selector, Some(&pod.labels)) && !pod.is_finished();
    match typed.match_labels.as_ref().filter(|labels| !labels.is_empty()) {
        Some(labels) => view.pods_labelled(namespace, labels).map(|(_, pod)| pod).filter(is_counted).cloned().collect(),
        None => view.pods.namespace(namespace).map(|(_, pod)| pod).filter(is_counted).cloned().collect(),
    }
}

type GrantedEvictions = BTreeMap<String, k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>;

/// Granted evictions that have not been observed yet.
fn still_granted(
    context: &Context<'_>,
    old: &PodDisruptionBudgetStatus,
    pods: &[Arc<Pod>],
    plan: &mut Plan,
) -> GrantedEvictions {
    let mut granted = old.disrupted_pods.clone().unwrap_or_default();
    granted.retain(|name, granted_at| {
        let pod = pods.iter().find(|pod| pod.identity.key.name == *name);
        let expires_at = after(granted_at.0, EVICTION_TIMEOUT);
        let is_pending = pod.is_some_and(|pod| !pod.is_deleting()) && context.now < expires_at;
        if is_pending {
            plan.requeue_at(expires_at);
        }
        is_pending
    });
    granted
}

/// The expected number of pods and the desired number of healthy ones.
fn expected_and_desired(
    context: &Context<'_>,
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
) -> Result<(i32, i32), ScaleError> {
    let spec = budget.spec.as_ref();
    let count = i32::try_from(pods.len()).unwrap_or(i32::MAX);
    let percent_of = |percent: &str, total: i32| {
        let percent: i64 = percent.trim_end_matches('%').parse().unwrap_or(0);
        i32::try_from(percent.saturating_mul(i64::from(total)).saturating_add(99) / 100).unwrap_or(i32::MAX)
    };

    Ok(match (spec.and_then(|spec| spec.max_unavailable.as_ref()), spec.and_then(|spec| spec.min_available.as_ref())) {
        (Some(max_unavailable), _) => {
            let expected = scale::of(context.view, context.usage, pods)?;
            let unavailable = match max_unavailable {
                IntOrString::Int(count) => *count,
                IntOrString::String(percent) => percent_of(percent, expected),
            };
            (expected, expected.saturating_sub(unavailable).max(0))
        }
        (None, Some(IntOrString::Int(min_available))) => (count, *min_available),
        (None, Some(IntOrString::String(percent))) => {
            let expected = scale::of(context.view, context.usage, pods)?;
            (expected, percent_of(percent, expected))
        }
        (None, None) => (count, 0),
    })
}

/// Whether the budget depends on the scale of the pods' owners.
fn depends_on_scale(budget: &PodDisruptionBudget) -> bool {
    let Some(spec) = &budget.spec else { return false };
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// The scale queries for the owners of all selected pods.
pub fn queries(view: &View) -> impl Iterator<Item = HpaQuery> {
    let budgets = view.disruption_budgets.iter().filter(|(_, budget)| depends_on_scale(budget));
    budgets
        .flat_map(|(_, budget)| selected_pods(view, budget))
        .filter_map(|pod| scale::query(pod.identity.controller()?, &pod))
}

/// Sets the `DisruptionAllowed` condition from a status, reason and message.
fn set_condition(
    context: &Context<'_>,
    budget: &PodDisruptionBudget,
    status: &mut PodDisruptionBudgetStatus,
    (status_value, reason, message): (&str, &str, String),
) {
    let conditions = status.conditions.get_or_insert_default();
    let old = conditions.iter_mut().find(|condition| condition.type_ == "DisruptionAllowed");
    let since = old
        .as_ref()
        .filter(|condition| condition.status == status_value)
        .map(|condition| condition.last_transition_time.clone());

    let new = Condition {
        type_: "DisruptionAllowed".into(),
        status: status_value.into(),
        reason: reason.into(),
        message,
        observed_generation: budget.metadata.generation,
        last_transition_time: since.unwrap_or_else(|| time(context.now)),
    };
    match old {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}
