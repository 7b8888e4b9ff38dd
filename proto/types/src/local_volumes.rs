//! Volumes that are directories of a node: by which names the class, the volumes that are made by it and the node that has their data know each other.
//!
//! A volume names its node and never a path: each node keeps the directories in a place of its own, and nothing that is written in the API leads out of it.

use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::{Value, json};

/// Who makes such volumes: the class's provisioner and the volumes' driver.
pub const DRIVER: &str = "local-path.skiff.dev";
/// The provisioner of classes whose volumes people make.
pub const BY_HAND: &str = "kubernetes.io/no-provisioner";
/// The class that every cluster begins with.
pub const CLASS: &str = "local-path";
/// Holds a volume until its node has removed the data.
pub const FINALIZER: &str = "skiff.dev/local-path";
/// Where a volume names its node.
const NODE: &str = "node";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The class as a new cluster gets it.
pub fn class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": CLASS, "annotations": {
            "storageclass.kubernetes.io/is-default-class": "true",
            "kubernetes.io/description": "Directories on the node where a claim's first pod runs. Their sizes are enforced where the node has project quotas. They do not move.",
        }},
        "provisioner": DRIVER, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
    })
}

/// The part of a volume's spec that says where it is. `hostname` is the node's label, which may differ from its name.
pub fn place(volume: &str, node: &str, hostname: &str) -> Value {
    let expression = json!({"key": HOSTNAME, "operator": "In", "values": [hostname]});
    json!({
        "csi": {"driver": DRIVER, "volumeHandle": volume, "volumeAttributes": {NODE: node}},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}},
    })
}

/// A node's name and the name of the directory there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local<'a> {
    pub node: &'a str,
    pub directory: &'a str,
}

impl<'a> Local<'a> {
    /// None for a volume of another sort, and for one that names no directory.
    pub fn of(volume: &'a PersistentVolume) -> Option<Local<'a>> {
        let source = volume.spec.as_ref()?.csi.as_ref().filter(|source| source.driver == DRIVER)?;
        let directory = source.volume_handle.as_str();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let is_name = !directory.is_empty() && !directory.starts_with('.') && directory.chars().all(is_plain);
        Some(Local { node: source.volume_attributes.as_ref()?.get(NODE)?, directory }).filter(|_| is_name)
    }
}

/// Whether a volume's data are to go now: it is being deleted, no claim has it, and its policy does not keep them.
pub fn is_to_go(volume: &PersistentVolume) -> bool {
    let is = |text: Option<&String>, wanted: &str| text.is_some_and(|text| text == wanted);
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_ref());
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_ref());
    volume.metadata.deletion_timestamp.is_some()
        && volume.metadata.finalizers.iter().flatten().any(|one| one == FINALIZER)
        && !is(phase, "Bound")
        && is(policy, "Delete")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_names_its_node_and_a_directory_and_no_path() {
        let check = |handle: &str, expect: Option<&str>| {
            let mut volume = json!({"metadata": {"name": "v"}, "spec": place(handle, "n1", "host")});
            let read: PersistentVolume = serde_json::from_value(volume.clone()).unwrap();
            assert_eq!(Local::of(&read).map(|local| local.directory), expect, "{handle}");
            volume["spec"]["csi"]["driver"] = "another".into();
            assert_eq!(Local::of(&serde_json::from_value(volume).unwrap()), None);
        };
        check("pvc-1", Some("pvc-1"));
        for outside in ["", ".", "..", ".hidden", "a/b", "/etc", "../pods", "a\0"] {
            check(outside, None);
        }
    }
}
