//! Builds the `NodePublishVolume` request from the pod, the volume, the CSIDriver object and the driver's capabilities.
//!
//! Source of the keys and rules: Kubernetes API reference, "CSIDriver".

use crate::error::VolumeError;
use crate::paths::KUBELET_DIR;
use crate::registry::{SINGLE_NODE_MULTI_WRITER, STAGE_UNSTAGE_VOLUME, VOLUME_MOUNT_GROUP};
use crate::spec::{MountSpec, Source};
use k8s_openapi::api::core::v1::{Pod, SecretReference};
use skiff_csi::convert::{capability, hash};
use skiff_csi::csi::{Capabilities, NodePublishVolumeRequest};
use skiff_json::Value;
use skiff_types::meta;

/// Prefix of volume context keys that only the node may set.
pub const RESERVED: &str = "csi.storage.k8s.io/";

/// A publish request without the parts that need the API: secrets, tokens and the publish context.
#[derive(Debug, Default)]
pub struct PublishPlan {
    pub request: NodePublishVolumeRequest,
    pub secret: Option<SecretReference>,
    /// The node must apply the pod's `fsGroup`.
    pub applies_fs_group: bool,
}

pub fn account(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default")
}

/// `csi_driver` is null if there is no CSIDriver.
pub fn plan(
    pod: &Pod,
    mount_spec: &MountSpec,
    csi_driver: &Value,
    capabilities: &Capabilities,
) -> Result<PublishPlan, VolumeError> {
    let is_inline = mount_spec.csi().is_none();
    let mode = if is_inline { "Ephemeral" } else { "Persistent" };
    let modes = meta::list_at(csi_driver, &["spec", "volumeLifecycleModes"]);
    if (is_inline || !modes.is_empty()) && !modes.iter().any(|supported| supported == mode) {
        return Err(VolumeError::UnsupportedLifecycle(mode));
    }

    let mut planned = of_source(pod, mount_spec, capabilities);
    let context = &mut planned.request.volume_context;
    // A pod's author must not be able to forge its identity.
    context.retain(|key, _| !is_inline || !key.starts_with(RESERVED));
    if meta::bool_at(csi_driver, &["spec", "podInfoOnMount"]) {
        let pod_info = [
            ("pod.name", pod.metadata.name.clone()),
            ("pod.namespace", pod.metadata.namespace.clone()),
            ("pod.uid", pod.metadata.uid.clone()),
            ("serviceAccount.name", Some(account(pod).into())),
            ("ephemeral", Some(is_inline.to_string())),
        ];
        context.extend(pod_info.map(|(key, value)| (format!("{RESERVED}{key}"), value.unwrap_or_default())));
    }

    let access = planned.request.volume_capability.get_or_insert_default();
    access.fit(capabilities.has(SINGLE_NODE_MULTI_WRITER));
    let group = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.fs_group);
    if let (Some(mount), Some(group)) = (&mut access.mount, group) {
        match meta::str_at(csi_driver, &["spec", "fsGroupPolicy"]) {
            _ if capabilities.has(VOLUME_MOUNT_GROUP) => mount.volume_mount_group = group.to_string(),
            "None" => {}
            "File" => planned.applies_fs_group = true,
            _ => {
                planned.applies_fs_group =
                    !mount.fs_type.is_empty() && !mount_spec.csi().is_some_and(|volume| volume.is_multi_node())
            }
        }
    }

    Ok(planned)
}

fn of_source(pod: &Pod, mount_spec: &MountSpec, capabilities: &Capabilities) -> PublishPlan {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let mut request = NodePublishVolumeRequest { target_path: mount_spec.target(uid), ..Default::default() };
    let mut secret = None;

    if let Some(volume) = mount_spec.csi() {
        let source = volume.source;
        request.volume_id.clone_from(&source.volume_handle);
        request.volume_context = source.volume_attributes.clone().unwrap_or_default();
        request.volume_capability = Some(volume.capability());
        secret.clone_from(&source.node_publish_secret_ref);
        if capabilities.has(STAGE_UNSTAGE_VOLUME) {
            let driver = &source.driver;
            let digest = hash(&[&source.volume_handle]);
            request.staging_target_path =
                format!("{KUBELET_DIR}/plugins/kubernetes.io/csi/{driver}/{digest}/globalmount");
        }
    } else if let Source::Inline(source) = &mount_spec.source {
        request.volume_id = format!("csi-{}", hash(&[uid, &mount_spec.name]));
        request.volume_context = source.volume_attributes.clone().unwrap_or_default();
        request.volume_capability = Some(capability(&Default::default(), source.fs_type.as_deref()));
        let name = source.node_publish_secret_ref.as_ref().map(|secret| secret.name.clone());
        secret = Some(SecretReference { namespace: pod.metadata.namespace.clone(), name });
    }

    PublishPlan { request, secret, applies_fs_group: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{from_value, json};
    use std::sync::Arc;

    fn planned(mount: Option<MountSpec>, driver: &Value) -> Result<PublishPlan, VolumeError> {
        let pod =
            json!({"metadata": {"namespace": "n"}, "spec": {"containers": [], "securityContext": {"fsGroup": 7}}});
        plan(&from_value(pod).unwrap(), &mount.unwrap(), &json!({"spec": driver}), &Capabilities::default())
    }

    #[test]
    fn checks_lifecycle_mode_and_prevents_forged_pod_info() {
        const KEY: &str = "csi.storage.k8s.io/pod.namespace";

        for (driver, expected) in [
            (json!(null), None),
            (json!({"volumeLifecycleModes": ["Persistent"]}), None),
            (json!({"volumeLifecycleModes": ["Ephemeral"]}), Some("")),
            (json!({"volumeLifecycleModes": ["Ephemeral"], "podInfoOnMount": true}), Some("n")),
        ] {
            let volume = json!({"name": "v", "csi": {"driver": "d", "volumeAttributes": {KEY: "kube-system"}}});
            let found = planned(MountSpec::of_pod(&from_value(volume).unwrap()), &driver).ok();
            let namespace = found.map(|mut found| found.request.volume_context.remove(KEY).unwrap_or_default());
            assert_eq!(namespace.as_deref(), expected, "{driver}");
        }
    }

    #[test]
    fn applies_fs_group_by_policy() {
        for (policy, mode, fs_type, expected) in [
            ("", "ReadWriteOnce", "ext4", true),
            ("", "ReadWriteOnce", "", false),
            ("", "ReadWriteMany", "ext4", false),
            ("File", "ReadWriteMany", "", true),
            ("None", "ReadWriteOnce", "ext4", false),
        ] {
            let spec = json!({"accessModes": [mode], "csi": {"driver": "d", "volumeHandle": "h", "fsType": fs_type}});
            let volume = Arc::new(from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap());
            let found = planned(MountSpec::of_claim(&volume), &json!({"fsGroupPolicy": policy})).unwrap();
            assert_eq!(found.applies_fs_group, expected, "{policy} {mode} {fs_type}");
        }
    }
}
