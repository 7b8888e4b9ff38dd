//! The rollout state of Deployments, StatefulSets and DaemonSets, in one form.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_reconcile::deploy::{cause, rollback};
use skiff_view::{Key, View};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

pub(crate) struct Rollout<'v> {
    pub kind: &'static str,
    pub metadata: &'v ObjectMeta,
    template: &'v PodTemplateSpec,
    pub replicas: u32,
    pub is_complete: bool,
    /// A change of the template replaces pods.
    pub is_rolling: bool,
}

impl<'v> Rollout<'v> {
    /// `None` if there is no such object, or its resource has no rollouts.
    pub fn find(view: &'v View, plural: &str, key: &Key) -> Option<Rollout<'v>> {
        match plural {
            "deployments" => deployment(view.deployments.get(key)?),
            "statefulsets" => stateful_set(view.stateful_sets.get(key)?),
            "daemonsets" => daemon_set(view.daemon_sets.get(key)?),
            _ => None,
        }
    }

    pub fn all(view: &'v View) -> impl Iterator<Item = Rollout<'v>> {
        (view.deployments.values().filter_map(|object| deployment(object)))
            .chain(view.stateful_sets.values().filter_map(|object| stateful_set(object)))
            .chain(view.daemon_sets.values().filter_map(|object| daemon_set(object)))
    }

    pub fn uid(&self) -> &'v str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    /// Why Skiff changed the template, if it did after the given generation.
    pub fn cause_since(&self, generation: i64) -> Option<String> {
        let annotation = cause::ANNOTATION.in_metadata(self.metadata)?;
        cause::between(annotation, generation, self.metadata.generation?).map(String::from)
    }

    pub fn template_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        skiff_json::to_vec(self.template).unwrap_or_default().hash(&mut hasher);
        hasher.finish()
    }
}

fn count(number: Option<i32>) -> u32 {
    number.and_then(|number| number.try_into().ok()).unwrap_or(0)
}

fn deployment(object: &Deployment) -> Option<Rollout<'_>> {
    let spec = object.spec.as_ref()?;
    let metadata = &object.metadata;
    let replicas = count(spec.replicas.or(Some(1)));

    let is_complete = object.status.as_ref().is_some_and(|status| {
        let counts = [status.replicas, status.updated_replicas, status.available_replicas];
        status.observed_generation >= metadata.generation && counts.map(count) == [replicas; 3]
    });

    Some(Rollout {
        kind: "Deployment",
        metadata,
        template: &spec.template,
        replicas,
        is_complete,
        is_rolling: replicas > 0,
    })
}

fn stateful_set(object: &StatefulSet) -> Option<Rollout<'_>> {
    let spec = object.spec.as_ref()?;
    let metadata = &object.metadata;

    let desired = count(spec.replicas.or(Some(1)));
    let strategy = spec.update_strategy.as_ref();
    let replicas =
        desired.saturating_sub(count(strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition)));

    let is_complete = object.status.as_ref().is_some_and(|status| {
        let is_updated = count(status.updated_replicas) >= replicas || rollback::is_reverted(metadata);
        status.observed_generation >= metadata.generation && is_updated && count(status.available_replicas) >= desired
    });
    let is_rolling = replicas > 0 && strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete");

    Some(Rollout { kind: "StatefulSet", metadata, template: &spec.template, replicas, is_complete, is_rolling })
}

fn daemon_set(object: &DaemonSet) -> Option<Rollout<'_>> {
    let spec = object.spec.as_ref()?;
    let metadata = &object.metadata;
    let replicas = count(object.status.as_ref().map(|status| status.desired_number_scheduled));
    let is_complete = object.status.as_ref().is_some_and(|status| {
        let is_updated = count(status.updated_number_scheduled) == replicas || rollback::is_reverted(metadata);
        status.observed_generation >= metadata.generation && is_updated && count(status.number_available) == replicas
    });
    let is_rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete");
    Some(Rollout { kind: "DaemonSet", metadata, template: &spec.template, replicas, is_complete, is_rolling })
}
