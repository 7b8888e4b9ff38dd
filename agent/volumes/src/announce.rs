//! Publishes a node's CSI state: its CSINode, topology labels and volumes in use.

use crate::cluster::{Cluster, STORAGE};
use crate::error::{ApiFailure, VolumeError};
use crate::records::MountRecords;
use skiff_csi::csi::NodeGetInfoResponse;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeSet;

fn path(cluster: &dyn Cluster) -> String {
    format!("{STORAGE}/csinodes/{}", cluster.node())
}

/// Adds a driver to the node's CSINode.
pub async fn driver(cluster: &dyn Cluster, name: &str, info: &NodeGetInfoResponse) -> Result<(), VolumeError> {
    let segments = info.accessible_topology.clone().unwrap_or_default().segments;
    let node = cluster.find(&cluster.node_path()).await?;
    for (key, value) in &segments {
        if let Some(label) = meta::label(&node, key).filter(|label| label != value) {
            return Err(VolumeError::TopologyConflict {
                key: key.clone(),
                reported: value.clone(),
                label: label.into(),
            });
        }
    }

    let needs_labels = |node: &Value| segments.keys().any(|key| meta::label(node, key).is_none());
    let labels = |node: &Value| needs_labels(node).then(|| json!({"metadata": {"labels": segments}}));
    cluster.change(&cluster.node_path(), "", labels).await?;

    let mut entry = json!({"name": name, "nodeID": info.node_id, "topologyKeys": segments.keys().collect::<Vec<_>>()});
    if info.max_volumes_per_node > 0 {
        entry["allocatable"] = json!({"count": info.max_volumes_per_node.min(i32::MAX.into())});
    }

    let csi_node = cluster.find(&path(cluster)).await?;
    if meta::list_at(&csi_node, &["spec", "drivers"]).contains(&entry) {
        return Ok(());
    }
    if csi_node.is_null() {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": cluster.node(), "uid": meta::uid(&node)});
        let object =
            json!({"metadata": {"name": cluster.node(), "ownerReferences": [owner]}, "spec": {"drivers": [entry]}});
        cluster.post(&format!("{STORAGE}/csinodes"), object).await?;
        return Ok(());
    }

    // Entries are immutable, so remove and re-add it.
    retain_drivers(cluster, |other| other != name).await?;
    let add = |object: &Value| {
        let drivers = [meta::list_at(object, &["spec", "drivers"]), std::slice::from_ref(&entry)].concat();
        Some(json!({"spec": {"drivers": drivers}}))
    };
    Ok(cluster.change(&path(cluster), "", add).await?)
}

/// Removes the drivers for which `should_keep` is false.
pub async fn retain_drivers(cluster: &dyn Cluster, should_keep: impl Fn(&str) -> bool) -> Result<(), ApiFailure> {
    let patch = |object: &Value| {
        let drivers = meta::list_at(object, &["spec", "drivers"]);
        let remaining: Vec<_> = drivers.iter().filter(|driver| should_keep(meta::str_at(driver, &["name"]))).collect();
        (remaining.len() < drivers.len()).then(|| json!({"spec": {"drivers": remaining}}))
    };
    cluster.change(&path(cluster), "", patch).await
}

/// Deletes the ResourceSlices of all other drivers. A driver that returns publishes its own again.
pub async fn retain_slices(cluster: &dyn Cluster, drivers: &[String]) -> Result<(), ApiFailure> {
    let exclusions: String = drivers.iter().map(|name| format!(",spec.driver!%3D{name}")).collect();
    let path =
        format!("/apis/resource.k8s.io/v1/resourceslices?fieldSelector=spec.nodeName%3D{}{exclusions}", cluster.node());
    cluster.delete(&path).await
}

/// Reports every attached volume with a record as in use.
pub async fn in_use(cluster: &dyn Cluster, records: &MountRecords) -> Result<(), ApiFailure> {
    let patch = |node: &Value| {
        let names: BTreeSet<_> =
            records.find(|_| true).into_iter().filter_map(|record| Some(record.attachment?.1)).collect();
        let reported = meta::list_at(node, &["status", "volumesInUse"]).iter().filter_map(Value::as_str);
        reported.ne(names.iter().map(String::as_str)).then(|| json!({"status": {"volumesInUse": names}}))
    };
    cluster.change(&cluster.node_path(), "/status", patch).await
}
