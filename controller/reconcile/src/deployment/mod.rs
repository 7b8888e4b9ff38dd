//! Deployments: one ReplicaSet for each template that was ever asked for, and pods moved from the old ones to the newest.
//!
//! The rules (revisions, annotations, how far each step may go, the words of conditions) are those of Kubernetes' deployment controller, which
//! `kubectl rollout` reads.

mod conditions;
mod family;
mod rolling;
mod sets;
#[cfg(test)]
mod tests;

use crate::action::{Context, Plan};
use crate::owned::{self, Claim, claim, matches, owner_reference};
use crate::{Controller, Reads};
pub use family::{DESIRED, MAX, REVISION, resource};
pub(crate) use family::{Family, event, replicas};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
pub(crate) use sets::scale_to;
use skiff_view::{Change, Key, View};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct Deployments;

impl Controller for Deployments {
    fn name(&self) -> &'static str {
        "deployment"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("apps", "deployments"), ("apps", "replicasets"), ("", "pods")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let namespace = &change.key.namespace;
        match (change.resource.group.as_str(), change.resource.plural.as_str()) {
            ("apps", "deployments") => vec![change.key.clone()],
            ("apps", "replicasets") => {
                let owners = [&change.before, &change.after].into_iter().flatten().flat_map(|i| i.owners.iter());
                let mut keys: Vec<_> =
                    owners.filter(|o| o.kind == "Deployment").map(|o| Key::new(namespace, &o.name)).collect();
                if keys.is_empty() {
                    keys.extend(view.deployments.namespace(namespace).map(|(k, _)| k.clone()));
                }
                keys
            }
            // Recreate waits for the old pods to be gone altogether.
            ("", "pods") if change.gone => {
                let recreate = |d: &Deployment| {
                    d.spec.as_ref().and_then(|s| s.strategy.as_ref()).and_then(|s| s.type_.as_deref())
                        == Some("Recreate")
                };
                view.deployments.namespace(namespace).filter(|(_, d)| recreate(d)).map(|(k, _)| k.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.deployments.iter().map(|(k, _)| k.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(deployment) = c.view.deployments.get(key) else { return plan };
        let Some(spec) = &deployment.spec else { return plan };
        let mut family = gather(c.view, deployment, spec, &mut plan);
        if deployment.metadata.deletion_timestamp.is_none() {
            if spec.paused == Some(true) || sets::is_scaling(&family) {
                sets::revise(&mut family, false, &mut plan);
                rolling::scale(&mut family, &mut plan);
            } else if family.is_recreate() {
                recreate(c, &mut family, &mut plan);
            } else {
                sets::revise(&mut family, true, &mut plan);
                rolling::step(&mut family, &mut plan);
            }
            sets::clean_up(&family, &mut plan);
        }
        conditions::status(c, &family, &mut plan);
        plan
    }
}

fn gather<'a>(view: &View, deployment: &'a Deployment, spec: &'a DeploymentSpec, plan: &mut Plan) -> Family<'a> {
    let meta = &deployment.metadata;
    let (uid, selector) = (meta.uid.as_deref().unwrap_or_default(), owned::selector(&spec.selector));
    let (mut sets, mut taken) = (Vec::new(), BTreeSet::new());
    for (_, set) in view.replica_sets.namespace(meta.namespace.as_deref().unwrap_or_default()) {
        let (set, identity) = (&set.whole, &set.whole.identity);
        let fits = matches(&selector, Some(&set.labels));
        match claim(uid, meta.deletion_timestamp.is_some(), identity, fits) {
            Claim::Ours => sets.push(Arc::new(set.read())),
            Claim::Adopt => {
                let owner = owner_reference("apps/v1", "Deployment", meta);
                plan.push(owned::adopt(identity, &owner));
                sets.push(Arc::new(set.read()));
            }
            Claim::Release => plan.push(owned::release(identity, uid)),
            Claim::NotOurs => drop(taken.insert(identity.key.name.clone())),
        }
    }
    sets.sort_by_key(|s| (s.metadata.creation_timestamp.as_ref().map(|t| t.0), s.metadata.name.clone()));
    // Of several that fit (two controllers once disagreed), the oldest: deterministic, and the one with pods.
    let new = sets.iter().find(|s| sets::same_template(spec, s)).cloned();
    let old = sets.into_iter().filter(|s| new.as_ref().is_none_or(|n| n.metadata.uid != s.metadata.uid)).collect();
    Family { deployment, spec, new, old, taken, shown: None }
}

/// Recreate: all old pods go first, to the last, then the new ones come.
fn recreate(c: &Context<'_>, family: &mut Family<'_>, plan: &mut Plan) {
    sets::revise(family, false, plan);
    let mut scaled = false;
    for set in family.old.clone() {
        if replicas(&set) > 0 {
            scale_to(family, &set, 0, plan);
            scaled = true;
        }
    }
    let old_pods = family.old.iter().filter_map(|s| s.metadata.uid.as_deref()).flat_map(|uid| c.view.dependents(uid));
    let running = old_pods.filter_map(|i| c.view.pods.get(&i.key)).any(|p| !p.is_finished());
    if scaled || running && !skiff_api::bug!("recreate_does_not_wait") {
        return;
    }
    sets::revise(family, true, plan);
    if let Some(new) = family.new.clone()
        && replicas(&new) != family.wanted()
    {
        scale_to(family, &new, family.wanted(), plan);
    }
}
