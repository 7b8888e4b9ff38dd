//! Identifies mirror pods, and maps between their UIDs and those of their static pods. A mirror pod has a separate API
//! UID and carries the node-local UID in an annotation.

use k8s_openapi::api::core::v1::Pod;
use sha2::{Digest as _, Sha256};
use skiff_pods::DesiredState;

pub const MIRROR: &str = "kubernetes.io/config.mirror";

fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}

/// Derives a static pod's UID. The first half hashes the name, so a forged annotation cannot impersonate another pod.
pub fn static_uid(namespace: &str, name: &str, content: &str) -> String {
    hash(&format!("{namespace}/{name}")) + &hash(content)
}

/// The annotation alone is not enough, because it may have been copied into a template.
pub fn is_mirror(pod: &Pod) -> bool {
    pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Node")
        && pod.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(MIRROR))
}

/// Returns the node-local UID of an API pod. Only a mirror pod has another than its own.
pub fn local_uid(pod: &Pod) -> &str {
    let meta = &pod.metadata;
    let annotated_uid = || {
        let uid = meta.annotations.as_ref()?.get(MIRROR)?;
        uid.starts_with(&hash(&format!("{}/{}", meta.namespace.as_ref()?, meta.name.as_ref()?))).then_some(uid)
    };
    annotated_uid().filter(|_| is_mirror(pod)).or(meta.uid.as_ref()).map_or("", String::as_str)
}

/// Maps a node-local UID to the API UID, using the desired state.
pub fn api_uid(desired: &DesiredState, namespace: &str, name: &str, uid: &str) -> Option<String> {
    desired.pods.get(&(namespace.into(), name.into())).filter(|pod| local_uid(pod) == uid)?.metadata.uid.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_annotation_must_match_pod_name() {
        let check = |named: &str, owner: &str, expected: &str| {
            let owners = skiff_json::json!([{"apiVersion": "v1", "kind": owner, "name": "n", "uid": "n"}]);
            let meta = skiff_json::json!({
                "namespace": "d", "name": "a", "uid": "own", "annotations": {MIRROR: named}, "ownerReferences": owners
            });
            assert_eq!(local_uid(&Pod { metadata: skiff_json::from_value(meta).unwrap(), ..Pod::default() }), expected);
        };

        check(&static_uid("d", "a", ""), "Node", &static_uid("d", "a", ""));
        check(&static_uid("d", "a", ""), "ReplicaSet", "own");
        check(&static_uid("d", "b", ""), "Node", "own");
        check("a-victims-uid", "Node", "own");
    }
}
