//! A mirror pod shows a static pod in the API. It has a UID of its own there, and names the one by which the node knows the pod.

use k8s_openapi::api::core::v1::Pod;
use sha2::{Digest as _, Sha256};
use skiff_pods::Desired;

pub const MIRROR: &str = "kubernetes.io/config.mirror";

fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}

/// Its first half follows from the name: anybody can write the annotation, and must not speak for another pod by it.
pub fn static_uid(namespace: &str, name: &str, content: &str) -> String {
    hash(&format!("{namespace}/{name}")) + &hash(content)
}

/// The annotation alone makes none: it may have been copied into a template.
pub fn is_mirror(pod: &Pod) -> bool {
    pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Node")
        && pod.metadata.annotations.as_ref().is_some_and(|notes| notes.contains_key(MIRROR))
}

/// The UID by which this node knows what a pod of the API stands for.
pub fn uid_here(pod: &Pod) -> &str {
    let meta = &pod.metadata;
    let named = || {
        let uid = meta.annotations.as_ref()?.get(MIRROR)?;
        uid.starts_with(&hash(&format!("{}/{}", meta.namespace.as_ref()?, meta.name.as_ref()?))).then_some(uid)
    };
    named().or(meta.uid.as_ref()).map_or("", String::as_str)
}

/// The other way round, by what the servers have told.
pub fn uid_there(told: &Desired, namespace: &str, name: &str, uid: &str) -> Option<String> {
    told.pods.get(&(namespace.into(), name.into())).filter(|pod| uid_here(pod) == uid)?.metadata.uid.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_speaks_for_its_namesake_only() {
        let check = |named: &str, expect: &str| {
            let meta = serde_json::json!({"namespace": "d", "name": "a", "uid": "own", "annotations": {MIRROR: named}});
            assert_eq!(uid_here(&Pod { metadata: serde_json::from_value(meta).unwrap(), ..Pod::default() }), expect);
        };
        check(&static_uid("d", "a", ""), &static_uid("d", "a", ""));
        check(&static_uid("d", "b", ""), "own");
        check("a-victims-uid", "own");
    }
}
