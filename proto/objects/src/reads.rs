//! Lists the objects that a pod references in its namespace, such as Secrets, ConfigMaps and PVCs. This one list drives
//! node authorization, delivery to the node and pod resyncs.
//!
//! Source of the fields: Kubernetes documentation, "Using Node Authorization", and the Kubernetes API reference, "Pod".

use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeSet;

/// Resource and name.
pub type PodReferences = BTreeSet<(&'static str, String)>;

/// All objects that a pod references. Missing or malformed fields are ignored.
pub fn of_pod(pod: &Value) -> PodReferences {
    let mut references = PodReferences::new();
    let mut add = |resource: &'static str, parent: &Value, path: &[&str]| {
        let name = meta::str_at(parent, path);
        if !name.is_empty() {
            references.insert((resource, name.to_string()));
        }
    };

    add("serviceaccounts", pod, &["spec", "serviceAccountName"]);
    for secret in meta::list_at(pod, &["spec", "imagePullSecrets"]) {
        add("secrets", secret, &["name"]);
    }

    for volume in meta::list_at(pod, &["spec", "volumes"]) {
        add("configmaps", volume, &["configMap", "name"]);
        add("secrets", volume, &["secret", "secretName"]);
        add("persistentvolumeclaims", volume, &["persistentVolumeClaim", "claimName"]);
        for source in meta::list_at(volume, &["projected", "sources"]) {
            add("configmaps", source, &["configMap", "name"]);
            add("secrets", source, &["secret", "name"]);
        }
        if volume.get("ephemeral").is_some_and(Value::is_object) {
            let name = format!("{}-{}", meta::name(pod), meta::str_at(volume, &["name"]));
            add("persistentvolumeclaims", &Value::String(name), &[]);
        }

        for (driver, path) in [
            ("azureFile", ["secretName"].as_slice()),
            ("cephfs", &["secretRef", "name"]),
            ("cinder", &["secretRef", "name"]),
            ("flexVolume", &["secretRef", "name"]),
            ("rbd", &["secretRef", "name"]),
            ("scaleIO", &["secretRef", "name"]),
            ("iscsi", &["secretRef", "name"]),
            ("storageos", &["secretRef", "name"]),
            ("csi", &["nodePublishSecretRef", "name"]),
        ] {
            add("secrets", volume.get(driver).unwrap_or(&Value::Null), path);
        }
    }

    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in meta::list_at(pod, &["spec", list]) {
            for source in meta::list_at(container, &["envFrom"]) {
                add("configmaps", source, &["configMapRef", "name"]);
                add("secrets", source, &["secretRef", "name"]);
            }
            for env in meta::list_at(container, &["env"]) {
                add("configmaps", env, &["valueFrom", "configMapKeyRef", "name"]);
                add("secrets", env, &["valueFrom", "secretKeyRef", "name"]);
            }
        }
    }

    for claim in meta::list_at(pod, &["spec", "resourceClaims"]) {
        add("resourceclaims", claim, &["resourceClaimName"]);
    }
    for claim in meta::list_at(pod, &["status", "resourceClaimStatuses"]) {
        add("resourceclaims", claim, &["resourceClaimName"]);
    }
    references
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn each_field_that_names_an_object_counts() {
        let check = |pod: Value, expected: &[&str]| {
            let found: Vec<String> =
                of_pod(&pod).into_iter().map(|(resource, name)| format!("{resource}/{name}")).collect();
            assert_eq!(found, expected, "{pod}");
        };

        let spec = |spec: Value| json!({"metadata": {"name": "p"}, "spec": spec});
        let volume = |source: Value| {
            let mut volume = source;
            volume["name"] = "v".into();
            spec(json!({"volumes": [volume]}))
        };

        check(json!(null), &[]);
        check(
            spec(json!({"serviceAccountName": "a", "imagePullSecrets": [{"name": "s"}, {}]})),
            &["secrets/s", "serviceaccounts/a"],
        );
        check(volume(json!({"configMap": {"name": "c"}})), &["configmaps/c"]);
        check(volume(json!({"secret": {"secretName": "s"}})), &["secrets/s"]);
        check(volume(json!({"persistentVolumeClaim": {"claimName": "d"}})), &["persistentvolumeclaims/d"]);
        check(volume(json!({"ephemeral": {}})), &["persistentvolumeclaims/p-v"]);
        check(
            volume(json!({"projected": {"sources": [{"configMap": {"name": "c"}}, {"secret": {"name": "s"}}]}})),
            &["configmaps/c", "secrets/s"],
        );
        check(volume(json!({"csi": {"nodePublishSecretRef": {"name": "s"}}})), &["secrets/s"]);
        check(volume(json!({"configMap": 7, "secret": []})), &[]);

        for list in ["initContainers", "containers", "ephemeralContainers"] {
            let container = json!({"envFrom": [{"configMapRef": {"name": "c"}}, {"secretRef": {"name": "s"}}],
                "env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "d"}}}, {"name": "B", "valueFrom": {"secretKeyRef": {"name": "t"}}}, {"name": "C", "value": "x"}]});
            check(spec(json!({list: [container]})), &["configmaps/c", "configmaps/d", "secrets/s", "secrets/t"]);
        }

        check(spec(json!({"resourceClaims": [{"resourceClaimName": "r"}]})), &["resourceclaims/r"]);
        check(json!({"status": {"resourceClaimStatuses": [{"resourceClaimName": "r"}]}}), &["resourceclaims/r"]);
    }
}
