//! Node-side CSI volume expansion, with its result reported in the PVC status.

use crate::cluster::Cluster;
use crate::records::MountRecord;
use crate::registry::{DriverRegistry, EXPAND_VOLUME, SINGLE_NODE_MULTI_WRITER};
use skiff_csi::calls::call_driver;
use skiff_csi::convert::{CsiVolume, RESIZE_PENDING, size_bytes};
use skiff_csi::csi::{CapacityRange, NodeExpandVolumeRequest};
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_types::quantity::Quantity;

const FAILED: &str = "NodeResizeError";

/// Expands the volume if a resize is pending. Returns true when the PVC has its volume's size.
pub async fn reconcile(
    cluster: &dyn Cluster,
    registry: &DriverRegistry,
    record: &MountRecord,
    volume: CsiVolume<'_>,
) -> Result<bool, String> {
    let Some((namespace, name)) = &record.claim else { return Ok(true) };
    let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
    let claim = cluster.find(&path).await?;
    let has = Quantity::from_value(&claim["status"]["capacity"]["storage"]);
    if has.is_some_and(|has| has.value() >= size_bytes(volume.spec)) {
        return Ok(true);
    }
    if !meta::list_at(&claim, &["status", "conditions"]).iter().any(|one| one["type"] == RESIZE_PENDING) {
        return Ok(false);
    }
    let grown = expand(cluster, registry, record, volume).await;
    let patch = |claim: &Value| {
        let mut conditions = meta::list_at(claim, &["status", "conditions"]).to_vec();
        conditions.retain(|one| one["type"] != FAILED && (grown.is_err() || one["type"] != RESIZE_PENDING));
        let status = match &grown {
            Ok(()) => {
                json!({"conditions": conditions, "capacity": volume.spec.capacity, "allocatedResourceStatuses": null})
            }
            Err(why) => {
                conditions.push(json!({"type": FAILED, "status": "True", "message": why}));
                json!({"conditions": conditions})
            }
        };
        Some(json!({"status": status}))
    };
    cluster.change(&path, "/status", patch).await?;
    grown.map(|()| true)
}

async fn expand(
    cluster: &dyn Cluster,
    registry: &DriverRegistry,
    record: &MountRecord,
    volume: CsiVolume<'_>,
) -> Result<(), String> {
    let driver = registry.get(&record.driver).await?;
    if !driver.capabilities.has(EXPAND_VOLUME) {
        return Err(format!("the driver {} does not support node expansion", driver.name));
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
