//! Keeps the previous version of a Compose service with `order: start-first` until the new one has lasted a while.
//!
//! Servers such as gunicorn listen before they load the application, so a broken version looks ready for a moment.

use crate::action::Context;
use crate::clock::{after, is_from_future};
use crate::{pods, serving};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_compose_proto::annotations::SERVICE_LABEL;
use skiff_view::{Key, Pod};

const PROBATION: SignedDuration = SignedDuration::from_secs(5);

/// The time until which a pod without a probe gets traffic, but does not count as available.
pub(super) fn end(context: &Context<'_>, set: &ReplicaSet, pod: &Pod) -> Option<Timestamp> {
    let view = context.view;
    let since = serves_since(pod).filter(|since| !is_from_future(*since, context.now))?;
    let end = Some(after(since, PROBATION)).filter(|end| *end > context.now)?;

    let owner = set.metadata.owner_references.iter().flatten().find(|owner| owner.kind == "Deployment")?;
    let deployment = view.deployments.get(&Key::new(&pod.identity.key.namespace, &owner.name))?;
    let rolling = deployment.spec.as_ref()?.strategy.as_ref()?.rolling_update.as_ref()?;
    if !pod.labels.contains_key(SERVICE_LABEL) || rolling.max_unavailable != Some(IntOrString::Int(0)) {
        return None;
    }

    let other_sets = view.dependents(&owner.uid).filter(|other| Some(&other.key.name) != set.metadata.name.as_ref());
    let mut other_pods = other_sets.flat_map(|other| view.pods_of(&other.uid));
    other_pods.any(|(_, other)| serves_since(other) <= Some(since) && serving::serves(view, other)).then_some(end)
}

fn serves_since(pod: &Pod) -> Option<Timestamp> {
    Some(pod.listening_since?.max(pods::ready_since(pod)?))
}
