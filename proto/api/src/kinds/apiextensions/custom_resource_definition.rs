//! The CustomResourceDefinition API kind: defines a custom kind. It is removed only after all its custom resources are
//! deleted.
//!
//! [`crate::custom`] builds the served kinds. Source: Kubernetes API reference, "CustomResourceDefinition".

use crate::crd::definition::CLEANUP_FINALIZER;
use crate::crd::definition::CONDITION_TERMINATING;
use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("apiextensions.k8s.io", "v1", "CustomResourceDefinition", CustomResourceDefinition)
        .cluster()
        .short("crd,crds")
        .categories("api-extensions")
        .status()
}

struct CustomResourceDefinition;

impl Rules for CustomResourceDefinition {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| {
            with(spec, "names", |names| {
                let kind = defaults::text(names, "kind").to_string();
                if !kind.is_empty() {
                    or(names, "singular", kind.to_lowercase());
                    or(names, "listKind", format!("{kind}List"));
                }
            });
            or(spec, "conversion", json!({"strategy": "None"}));
            with(spec, "conversion", |conversion| {
                with(conversion, "webhook", |webhook| {
                    with(webhook, "clientConfig", |config| with(config, "service", |service| or(service, "port", 443)));
                });
            });
        });
    }

    fn prepare_create(&self, object: &mut Value) {
        let stored: Vec<&str> = storage_version(object).into_iter().collect();
        let status = json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": stored});
        strategy::set_or_remove(object, "status", Some(status));
    }

    /// Objects may exist in any version that was ever the storage version.
    fn prepare_update(&self, new: &mut Value, _old: &Value) {
        if let Some(version) = storage_version(new).map(String::from) {
            strategy::add_to_list(new, &["status", "storedVersions"], &version);
        }
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn ratcheted(&self) -> Option<&'static str> {
        Some("spec")
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate_new(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::crd::name(errors, object);
        validate::crd::spec(errors, object);
        validate::crd::rules(errors, object, None);
        validate::crd::stored_versions(errors, object);
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::crd::spec(errors, object);
        validate::crd::stored_versions(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::crd::change(errors, new, old);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::crd::rules(errors, new, Some(old));
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::crd::accepted_names(errors, new);
    }

    fn deletion(&self) -> Deletion {
        Deletion::AfterContents
    }

    fn mark_terminating(&self, object: &mut Value, now: Timestamp) {
        strategy::add_to_list(object, &["metadata", "finalizers"], CLEANUP_FINALIZER);

        let condition = json!({
            "type": CONDITION_TERMINATING,
            "status": "True",
            "lastTransitionTime": meta::format_time(now),
            "reason": "InstanceDeletionPending",
            "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
        });

        let mut conditions = meta::list_at(object, &["status", "conditions"]).to_vec();
        conditions.retain(|condition| meta::str_at(condition, &["type"]) != CONDITION_TERMINATING);
        conditions.push(condition);
        strategy::set_member(object, "status", "conditions", Some(conditions.into()));
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}

/// The version in which objects are stored.
fn storage_version(object: &Value) -> Option<&str> {
    let versions = meta::list_at(object, &["spec", "versions"]);
    versions.iter().find(|version| meta::bool_at(version, &["storage"])).map(|version| meta::str_at(version, &["name"]))
}
