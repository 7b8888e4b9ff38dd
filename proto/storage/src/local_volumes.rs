//! Well-known names and checks for `local-path` PersistentVolumes, shared by the provisioner and nodes.
//!
//! A volume specifies its node but never a path. Each node chooses the base directory, and no API value can escape it.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use skiff_json::{Value, json};

/// The name of both the provisioner and the volume driver.
pub const DRIVER: &str = "local-path.skiff.dev";
/// The provisioner of classes with statically created volumes.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The StorageClass of a new cluster.
pub const CLASS: &str = "local-path";
/// Blocks a volume's deletion until its node has removed the data.
pub const FINALIZER: &str = "skiff.dev/local-path";
/// Annotates a volume on which a pod has run. No node creates its directory again.
pub const USED: &str = "skiff.dev/volume-used";
/// The volume attribute that holds the node name.
const NODE: &str = "node";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The initial StorageClass object.
pub fn class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": CLASS, "annotations": {
            "storageclass.kubernetes.io/is-default-class": "true",
            "kubernetes.io/description": "Directories on the node where a claim's first pod runs. Their sizes are enforced where the node has project quotas. `skiff volume move` moves them.",
        }},
        "provisioner": DRIVER, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
    })
}

/// The location part of a volume's spec. `hostname` is the node's label, which may differ from its name.
pub fn location_spec(volume: &str, node: &str, hostname: &str) -> Value {
    let expression = json!({"key": HOSTNAME, "operator": "In", "values": [hostname]});
    json!({
        "csi": {"driver": DRIVER, "volumeHandle": volume, "volumeAttributes": {NODE: node}},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}},
    })
}

/// The node and directory name of a `local-path` volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalVolume<'a> {
    pub node: &'a str,
    pub directory: &'a str,
}

impl<'a> LocalVolume<'a> {
    /// `None` for other volumes, and for an invalid directory name.
    pub fn of(volume: &'a PersistentVolume) -> Option<LocalVolume<'a>> {
        let source = volume.spec.as_ref()?.csi.as_ref().filter(|source| source.driver == DRIVER)?;
        let directory = source.volume_handle.as_str();
        let node = source.volume_attributes.as_ref()?.get(NODE)?;
        is_directory_name(directory).then_some(LocalVolume { node, directory })
    }
}

/// Whether a name stays within a node's volume directory, and is none of the hidden ones there.
pub fn is_directory_name(name: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || matches!(character, '-' | '_' | '.');
    !name.is_empty() && !name.starts_with('.') && name.chars().all(is_plain)
}

/// The label by which volumes select a node.
pub fn hostname_of(node: &Node) -> Option<&str> {
    node.metadata.labels.as_ref()?.get(HOSTNAME).map(String::as_str)
}

/// Whether a volume has the annotation [`USED`].
pub fn was_used(volume: &PersistentVolume) -> bool {
    volume.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(USED))
}

/// Whether a volume's data must be removed now: it is being deleted, is unbound and has the `Delete` policy.
pub fn should_reclaim(volume: &PersistentVolume) -> bool {
    let equals = |text: Option<&String>, expected: &str| text.is_some_and(|text| text == expected);
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_ref());
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_ref());
    volume.metadata.deletion_timestamp.is_some()
        && volume.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
        && !equals(phase, "Bound")
        && equals(policy, "Delete")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_handle_cannot_be_a_path() {
        let check = |handle: &str, expected: Option<&str>| {
            let mut volume = json!({"metadata": {"name": "v"}, "spec": location_spec(handle, "n1", "host")});
            let read: PersistentVolume = skiff_json::from_value(volume.clone()).unwrap();
            assert_eq!(LocalVolume::of(&read).map(|local| local.directory), expected, "{handle}");
            volume["spec"]["csi"]["driver"] = "another".into();
            assert_eq!(LocalVolume::of(&skiff_json::from_value(volume).unwrap()), None);
        };

        check("pvc-1", Some("pvc-1"));
        for outside in ["", ".", "..", ".hidden", "a/b", "/etc", "../pods", "a\0"] {
            check(outside, None);
        }
    }
}
