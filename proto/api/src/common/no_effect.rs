//! Warnings for fields that are accepted for Kubernetes compatibility but not yet implemented.
//!
//! Each kind reports its own ([`crate::registry::Rules::no_effect_warnings`]), and a warning is removed when its
//! feature is implemented. Every warning starts with [`PREFIX`], so that tools can distinguish it from upstream's.

use skiff_json::Value;
use skiff_types::meta;

/// The prefix of these warnings.
pub const PREFIX: &str = "skiff: ";

/// Pod volume types that nodes do not mount.
const VOLUMES: &[(&str, &str)] =
    &[("iscsi", "this volume type is supported only through a CSI driver, so the pod will not start")];

/// Adds `text` for writes to the main resource only.
pub(crate) fn on_main_resource(warnings: &mut Vec<String>, subresource: &str, text: &str) {
    if subresource.is_empty() {
        warnings.push(text.into());
    }
}

/// Adds warnings for the pod spec at `path`.
pub(crate) fn pod(warnings: &mut Vec<String>, spec: Option<&Value>, path: &str) {
    let Some(spec) = spec else { return };
    let is_set = |value: &Value, key: &str| value.get(key).is_some_and(|value| !value.is_null());
    for (i, volume) in meta::list_at(spec, &["volumes"]).iter().enumerate() {
        let unmounted = VOLUMES.iter().filter(|(source, _)| is_set(volume, source));
        warnings.extend(unmounted.map(|(source, text)| format!("{path}.volumes[{i}].{source}: {text}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use skiff_json::json;

    #[test]
    fn warns_about_unimplemented_fields() {
        let check = |group: &str, plural: &str, subresource: &str, object: Value, expected: &[&str]| {
            let kind =
                kinds::builtin().served().iter().find(|k| k.group == group && k.plural == plural).cloned().unwrap();
            let found = crate::warnings::no_effect_warnings(&kind, subresource, &object);
            assert!(found.iter().all(|text| text.starts_with(PREFIX)));
            assert_eq!(found.len(), expected.len(), "{plural}: {found:?}");
            assert!(found.iter().zip(expected).all(|(text, part)| text.contains(part)), "{plural}: {found:?}");
        };

        check("networking.k8s.io", "ingresses", "", json!({}), &[]);
        check("networking.k8s.io", "networkpolicies", "", json!({}), &[]);
        check("", "services", "", json!({"spec": {"type": "ClusterIP"}}), &[]);
        check("", "services", "", json!({"spec": {"type": "LoadBalancer"}}), &[]);
        check("", "persistentvolumes", "", json!({"spec": {"csi": {"driver": "d"}}}), &[]);
        check("", "persistentvolumes", "", json!({"spec": {"iscsi": {}}}), &["cannot mount"]);
        check("storage.k8s.io", "storageclasses", "", json!({"provisioner": "d"}), &[]);
        check(
            "resource.k8s.io",
            "deviceclasses",
            "",
            json!({"spec": {"extendedResourceName": "a/b"}}),
            &["only be requested through ResourceClaims"],
        );
        check("", "configmaps", "", json!({}), &[]);
        check("", "pods", "", json!({"spec": {"containers": [{"name": "c"}], "volumes": [{"emptyDir": {}}]}}), &[]);
        check("", "pods", "resize", json!({}), &[]);
        check("", "pods", "ephemeralcontainers", json!({}), &[]);

        let spec = json!({
            "volumes": [{"emptyDir": {"sizeLimit": "1Gi"}}, {"image": {}}, {"persistentVolumeClaim": {"claimName": "c"}}, {"iscsi": {}}],
            "containers": [{"resources": {"limits": {"ephemeral-storage": "1Gi"}}}], "resourceClaims": [{"name": "r"}],
        });
        let expected = ["volumes[3].iscsi"];

        check("", "pods", "", json!({"spec": spec}), &expected);
        check("apps", "deployments", "", json!({"spec": {"template": {"spec": spec}}}), &expected);
    }
}
