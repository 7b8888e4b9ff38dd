//! StatefulSet controller: pods with stable names, ordinals and PVCs, created and replaced in order. A pod is created
//! only after its predecessor with the same name is gone, so two never run at once.
//!
//! Source of the rules: Kubernetes documentation, "StatefulSets". There are two extensions. An outdated pod that has
//! never been ready, or has been unready for a minute, is replaced, so fixing the template ends a broken rollout. A pod
//! that has never been ready does not block a scale-down.

mod availability;
mod claims;
mod members;
mod pod;
mod rolling;
mod status;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::owned::{self, matches};
use crate::parent::Parent;
use crate::revisions::Revisions;
use crate::{Controller, Reads, replacement, replica_failure};
use k8s_openapi::api::apps::v1::StatefulSet;
use members::{REVISION, STATEFUL, StatefulSetState, ordinal};
use skiff_view::{Change, Key, Pod, View};
use std::collections::BTreeSet;

pub(crate) struct StatefulSets;

/// The label with a revision's hash.
const HASH: &str = "controller.kubernetes.io/hash";

impl Controller for StatefulSets {
    fn name(&self) -> &'static str {
        "statefulset"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("apps", "statefulsets"),
            ("apps", "controllerrevisions"),
            ("", "pods"),
            ("", "persistentvolumeclaims"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let sets = || view.stateful_sets.namespace(&change.key.namespace);
        match change.resource.plural.as_str() {
            "statefulsets" => vec![change.key.clone()],
            // A pod may be waiting for its terminating PVC to be deleted.
            "persistentvolumeclaims" if change.gone => {
                let has_claims =
                    |set: &StatefulSet| set.spec.as_ref().is_some_and(|spec| spec.volume_claim_templates.is_some());
                sets().filter(|(_, set)| has_claims(set)).map(|(key, _)| key.clone()).collect()
            }
            "persistentvolumeclaims" => Vec::new(),
            _ => STATEFUL.affected_keys(view, change, |labels| {
                let selects_pod = |set: &StatefulSet| {
                    set.spec.as_ref().is_some_and(|spec| matches(&owned::selector(&spec.selector), Some(labels)))
                        && ordinal(set.metadata.name.as_deref().unwrap_or_default(), &change.key.name).is_some()
                };
                sets().filter(|(_, set)| selects_pod(set)).map(|(key, _)| key.clone()).collect()
            }),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.stateful_sets.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = context.view.stateful_sets.get(key) else { return plan };
        let Some(spec) = &set.spec else { return plan };
        let parent = Parent { workload: &STATEFUL, meta: &set.metadata };
        let selector = owned::selector(&spec.selector);
        let is_ours = |pod: &Pod| {
            matches(&selector, Some(&pod.labels)) && ordinal(parent.name(), &pod.identity.key.name).is_some()
        };

        let pods = parent.claim(context.view, is_ours, &mut plan);
        let mut revisions = Revisions::read(context.view, parent, &selector, &mut plan);
        if parent.is_deleting() {
            return plan;
        }

        let updated = revisions.ensure_current(context.view, &spec.template, HASH, &mut plan);
        let current_name = set.status.as_ref().and_then(|status| status.current_revision.as_deref());
        let current = current_name.and_then(|name| revisions.named(name)).unwrap_or(&updated).clone();
        let (updated, rollback) = revisions.after_rollback(updated);
        let state = StatefulSetState::new(parent, set, spec, &pods, current, updated);

        state.step(context, &mut plan);
        replacement::replace_moved(context, parent, &mut plan);
        status::status(context, &state, &pods, rollback.as_ref(), &mut plan);

        let mut in_use: BTreeSet<_> =
            pods.iter().filter_map(|pod| pod.labels.get(REVISION)).map(String::as_str).collect();
        in_use.extend([&*state.current.name, &*state.updated.name]);
        in_use.extend(rollback.as_ref().map(|rollback| &*rollback.failed));
        revisions.prune(context.view, &in_use, spec.revision_history_limit, &mut plan);
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Create { .. })
    }

    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(set) = context.view.stateful_sets.get(key) else { return Vec::new() };
        replica_failure::report(Parent { workload: &STATEFUL, meta: &set.metadata }, &**set, context.now, cause)
    }
}
