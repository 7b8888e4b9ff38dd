//! Changes a bound volume between the classes `local-path` and `replicated`.
//!
//! One write gives the PersistentVolume its new source and class. The volume controller then changes the class of the
//! PVC, which is otherwise immutable.

use crate::{local_volumes, replicated};
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};
use skiff_json::{Value, json};
use skiff_objects::state_annotations::FORMER_CLAIM_CLASS;
use skiff_types::meta;

/// The annotation with the class that a PersistentVolume had before.
pub const FORMER_CLASS: &str = "skiff.dev/former-class";
/// The PVC condition whose reason is the class that the PVC may change to. Tenants cannot write a status.
pub const CHANGING: &str = "ClassChanging";
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const CSI_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
const ATTACHER_FINALIZER_PREFIX: &str = "external-attacher/";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    LocalPath,
    Replicated,
}

impl Class {
    pub fn name(self) -> &'static str {
        match self {
            Class::LocalPath => local_volumes::CLASS,
            Class::Replicated => replicated::CLASS,
        }
    }

    pub fn driver(self) -> &'static str {
        match self {
            Class::LocalPath => local_volumes::DRIVER,
            Class::Replicated => replicated::DRIVER,
        }
    }

    /// The finalizer that holds a PersistentVolume until its data is deleted.
    pub fn finalizer(self) -> &'static str {
        match self {
            Class::LocalPath => local_volumes::FINALIZER,
            Class::Replicated => CSI_FINALIZER,
        }
    }

    /// Adds this class to the merge patch that gives a volume its new source.
    pub fn add_to_patch(self, patch: &mut Value, volume: &PersistentVolume) {
        let mut finalizers: Vec<_> = volume.metadata.finalizers.iter().flatten().map(String::as_str).collect();
        finalizers.retain(|name| {
            ![local_volumes::FINALIZER, CSI_FINALIZER].contains(name) && !name.starts_with(ATTACHER_FINALIZER_PREFIX)
        });
        finalizers.push(self.finalizer());

        let former = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
        patch["metadata"]["finalizers"] = json!(finalizers);
        patch["metadata"]["annotations"][PROVISIONED_BY] = json!(self.driver());
        patch["metadata"]["annotations"][FORMER_CLASS] = json!(former.unwrap_or_default());
        patch["spec"]["storageClassName"] = json!(self.name());
        if self == Class::LocalPath {
            patch["spec"]["csi"]["fsType"] = Value::Null;
        }
    }
}

/// The location part of a replicated volume's spec. As a merge patch, it removes that of a `local-path` volume.
pub fn image_spec(image: &str) -> Value {
    let csi = json!({"driver": replicated::DRIVER, "volumeHandle": image, "fsType": "ext4", "volumeAttributes": null});
    json!({"csi": csi, "nodeAffinity": null})
}

/// Whether the status of a PVC permits the class that an update gives it.
pub fn is_permitted(new: &Value, old: &Value) -> bool {
    let class = meta::str_at(new, &["spec", "storageClassName"]);
    let mut conditions = meta::list_at(old, &["status", "conditions"]).iter();
    conditions.any(|condition| condition["type"] == CHANGING && condition["reason"] == class)
}

/// Keeps the class of a PVC when a manifest from before its move is applied again.
pub fn ignore_former_class(new: &mut Value, old: &Value) {
    let is_former = FORMER_CLAIM_CLASS.get(old).is_some_and(|former| new["spec"]["storageClassName"] == former);
    if is_former && !is_permitted(new, old) {
        new["spec"]["storageClassName"] = old["spec"]["storageClassName"].clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_status_of_a_claim_permits_another_class() {
        for (case, requested, condition, expected) in [
            ("the original manifest", "local-path", None, ("replicated", false)),
            ("a move back", "local-path", Some("local-path"), ("local-path", true)),
            ("another class", "fast", None, ("fast", false)),
            ("another class during a move", "fast", Some("local-path"), ("fast", false)),
        ] {
            let conditions = Vec::from_iter(condition.map(|class| json!({"type": CHANGING, "reason": class})));
            let old = json!({
                "metadata": {"annotations": {(FORMER_CLAIM_CLASS.legacy_key): "local-path"}},
                "spec": {"storageClassName": "replicated"},
                "status": {"conditions": conditions},
            });
            let mut new = json!({"spec": {"storageClassName": requested}});

            ignore_former_class(&mut new, &old);
            assert_eq!(
                (meta::str_at(&new, &["spec", "storageClassName"]), is_permitted(&new, &old)),
                expected,
                "{case}"
            );
        }
    }
}
