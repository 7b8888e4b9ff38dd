//! Node-side CSI volume expansion, with its result reported in the PVC status.

use crate::cluster::Cluster;
use crate::error::VolumeError;
use crate::records::MountRecord;
use crate::registry::{DriverRegistry, EXPAND_VOLUME, SINGLE_NODE_MULTI_WRITER};
use skiff_csi::calls::call_driver;
use skiff_csi::convert::{CsiVolume, RESIZE_PENDING, size_bytes};
use skiff_csi::csi::{CapacityRange, NodeExpandVolumeRequest};
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_types::quantity::Quantity;

const FAILED: &str = "NodeResizeError";
/// The conditions that a finished expansion removes, whichever resizer has set them.
const RESIZE_CONDITIONS: [&str; 4] = ["Resizing", "ControllerResizeError", RESIZE_PENDING, FAILED];

/// Expands the volume if a resize is pending. Returns true when the PVC has its volume's size.
pub async fn reconcile(
    cluster: &dyn Cluster,
    registry: &DriverRegistry,
    record: &MountRecord,
    volume: CsiVolume<'_>,
) -> Result<bool, VolumeError> {
    let Some((namespace, name)) = &record.claim else { return Ok(true) };
    let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
    let claim = cluster.find(&path).await?;
    let capacity = Quantity::from_value(&claim["status"]["capacity"]["storage"]);
    if capacity.is_some_and(|capacity| capacity.value() >= size_bytes(volume.spec)) {
        return Ok(true);
    }
    if !waits_for_node(&claim) {
        return Ok(false);
    }

    let expanded = expand(cluster, registry, record, volume).await;
    let capacity = json!(volume.spec.capacity);
    let outcome = expanded.as_ref().copied().map_err(ToString::to_string);
    cluster.change(&path, "/status", |claim| Some(json!({"status": status_after(claim, &capacity, &outcome)}))).await?;
    expanded.map(|()| true)
}

fn waits_for_node(claim: &Value) -> bool {
    let stage = meta::str_at(claim, &["status", "allocatedResourceStatuses", "storage"]);
    matches!(stage, "NodeResizePending" | "NodeResizeInProgress")
        || meta::list_at(claim, &["status", "conditions"]).iter().any(|condition| condition["type"] == RESIZE_PENDING)
}

/// The merge patch of a PVC's status after an attempt to expand it to `capacity`.
fn status_after(claim: &Value, capacity: &Value, expanded: &Result<(), String>) -> Value {
    let mut conditions = meta::list_at(claim, &["status", "conditions"]).to_vec();
    if let Err(reason) = expanded {
        conditions.retain(|condition| condition["type"] != FAILED);
        conditions.push(json!({"type": FAILED, "status": "True", "message": reason}));
        return json!({"conditions": conditions});
    }

    conditions.retain(|condition| !RESIZE_CONDITIONS.contains(&meta::str_at(condition, &["type"])));
    json!({"conditions": conditions, "capacity": capacity, "allocatedResourceStatuses": null})
}

async fn expand(
    cluster: &dyn Cluster,
    registry: &DriverRegistry,
    record: &MountRecord,
    volume: CsiVolume<'_>,
) -> Result<(), VolumeError> {
    let driver = registry.get(&record.driver).await?;
    if !driver.capabilities.has(EXPAND_VOLUME) {
        return Err(VolumeError::UnsupportedExpansion { driver: driver.name });
    }

    let mut capability = volume.capability();
    capability.fit(driver.capabilities.has(SINGLE_NODE_MULTI_WRITER));
    let request = NodeExpandVolumeRequest {
        volume_id: record.handle.clone(),
        volume_path: record.target.clone(),
        capacity_range: Some(CapacityRange { required_bytes: size_bytes(volume.spec) }),
        staging_target_path: record.staging.clone(),
        volume_capability: Some(capability),
        secrets: cluster.secrets(volume.source.node_expand_secret_ref.as_ref()).await?,
    };

    call_driver("NodeExpandVolume", driver.client().await?.node_expand_volume(request)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_success_removes_the_conditions_of_an_external_resizer() {
        let conditions = ["Resizing", RESIZE_PENDING, "ModifyingVolume"].map(|kind| json!({"type": kind}));
        let claim = json!({"status": {"conditions": conditions}});
        let capacity = json!({"storage": "2Gi"});

        let finished = status_after(&claim, &capacity, &Ok(()));
        assert_eq!(finished["conditions"], json!([{"type": "ModifyingVolume"}]));
        assert_eq!(finished["capacity"], capacity);

        let failed = status_after(&claim, &capacity, &Err("busy".into()));
        assert_eq!(failed["conditions"][3]["type"], FAILED);
        assert!(waits_for_node(&json!({"status": failed})));
    }
}
