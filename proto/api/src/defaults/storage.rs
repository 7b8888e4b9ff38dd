//! Defaults for volumes, PVCs and storage classes.

use super::{or, with};
use skiff_json::{Map, Value};

/// Defaults of volume sources that pods and persistent volumes share.
pub(crate) fn volume_source(volume: &mut Map) {
    with(volume, "hostPath", |path| or(path, "type", ""));
    with(volume, "iscsi", |iscsi| or(iscsi, "iscsiInterface", "default"));
    with(volume, "rbd", |rbd| {
        or(rbd, "pool", "rbd");
        or(rbd, "user", "admin");
        or(rbd, "keyring", "/etc/ceph/keyring");
    });
    with(volume, "azureDisk", |disk| {
        or(disk, "cachingMode", "ReadWrite");
        or(disk, "fsType", "ext4");
        or(disk, "readOnly", false);
        or(disk, "kind", "Shared");
    });
    with(volume, "scaleIO", |io| {
        or(io, "storageMode", "ThinProvisioned");
        or(io, "fsType", "xfs");
    });
}

/// A PVC, standalone or in a StatefulSet.
pub(crate) fn claim(map: &mut Map) {
    with(map, "spec", claim_spec);
    with(map, "status", |status| or(status, "phase", "Pending"));
}

pub(crate) fn claim_spec(spec: &mut Map) {
    or(spec, "volumeMode", "Filesystem");
}

/// Mirrors a PVC's `dataSource` and `dataSourceRef` if only one is set.
pub(crate) fn pair_data_sources(claim: &mut Value) {
    let Some(spec) = claim.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if !spec.contains_key("dataSourceRef")
        && let Some(source) = spec.get("dataSource").cloned()
    {
        spec.insert("dataSourceRef".into(), source);
    } else if !spec.contains_key("dataSource")
        && let Some(source_ref) = spec.get("dataSourceRef").cloned()
        && source_ref.get("namespace").is_none()
    {
        spec.insert("dataSource".into(), source_ref);
    }
}

/// Removes a `dataSource` that is neither a PVC nor a snapshot. Per the API reference, such a value is ignored unless
/// `dataSourceRef` is set.
pub(crate) fn drop_unknown_data_source(claim: &mut Value) {
    let Some(spec) = claim.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let source = ["apiGroup", "kind"]
        .map(|key| spec.get("dataSource").map_or("", |source| skiff_types::meta::str_at(source, &[key])));
    let is_known = matches!(source, ["", "PersistentVolumeClaim"] | ["snapshot.storage.k8s.io", "VolumeSnapshot"]);
    if !is_known && !spec.contains_key("dataSourceRef") {
        spec.shift_remove("dataSource");
    }
}
