//! StatefulSets: pods with a name, a number and claims of their own, made and replaced in order. A pod is never made before its predecessor under the same
//! name is gone, so no two of one name ever run.
//!
//! Source of the rules: Kubernetes documentation, "StatefulSets". Two things go further. An outdated pod that has never been ready, or not for a
//! minute, is replaced, so a broken rollout ends when its template is fixed. And a pod that has never been ready does not hold up a scale-down.

mod absence;
mod claims;
mod members;
mod pod;
mod roll;
mod status;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::owned::{self, matches};
use crate::parent::Parent;
use crate::revisions::Revisions;
use crate::{Controller, Reads, refusal};
use k8s_openapi::api::apps::v1::StatefulSet;
use members::{Crew, REVISION, STATEFUL, ordinal};
use skiff_view::{Change, Key, Pod, View};
use std::collections::BTreeSet;

pub(crate) struct StatefulSets;

/// On a revision, its hash.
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
            // A pod waits until a claim of its name that was being deleted is gone.
            "persistentvolumeclaims" if change.gone => {
                let has_claims =
                    |set: &StatefulSet| set.spec.as_ref().is_some_and(|s| s.volume_claim_templates.is_some());
                sets().filter(|(_, set)| has_claims(set)).map(|(key, _)| key.clone()).collect()
            }
            "persistentvolumeclaims" => Vec::new(),
            _ => STATEFUL.concerned(view, change, |labels| {
                let fits = |set: &StatefulSet| {
                    set.spec.as_ref().is_some_and(|s| matches(&owned::selector(&s.selector), Some(labels)))
                        && ordinal(set.metadata.name.as_deref().unwrap_or_default(), &change.key.name).is_some()
                };
                sets().filter(|(_, set)| fits(set)).map(|(key, _)| key.clone()).collect()
            }),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.stateful_sets.iter().map(|(k, _)| k.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = c.view.stateful_sets.get(key) else { return plan };
        let Some(spec) = &set.spec else { return plan };
        let parent = Parent { workload: &STATEFUL, meta: &set.metadata };
        let selector = owned::selector(&spec.selector);
        let is_ours = |pod: &Pod| {
            matches(&selector, Some(&pod.labels)) && ordinal(parent.name(), &pod.identity.key.name).is_some()
        };
        let pods = parent.claim(c.view, is_ours, &mut plan);
        let mut revisions = Revisions::read(c.view, parent, &selector, &mut plan);
        let crew = if parent.is_deleting() {
            None
        } else {
            let updated = revisions.wanted(c.view, &spec.template, HASH, &mut plan);
            let shown = set.status.as_ref().and_then(|status| status.current_revision.as_deref());
            let current = shown.and_then(|name| revisions.named(name)).unwrap_or(&updated).clone();
            Some(Crew::new(parent, set, spec, &pods, current, updated))
        };
        let Some(crew) = crew else { return plan };
        crew.step(c, &mut plan);
        status::status(c, &crew, &pods, &mut plan);
        let mut in_use: BTreeSet<_> =
            pods.iter().filter_map(|pod| pod.labels.get(REVISION)).map(String::as_str).collect();
        in_use.extend([&*crew.current.name, &*crew.updated.name]);
        revisions.forget(c.view, &in_use, spec.revision_history_limit, &mut plan);
        plan
    }

    fn refused(&self, c: &Context<'_>, key: &Key, why: &str) -> Vec<Action> {
        let Some(set) = c.view.stateful_sets.get(key) else { return Vec::new() };
        refusal::tell(Parent { workload: &STATEFUL, meta: &set.metadata }, &**set, c.now, why)
    }
}
