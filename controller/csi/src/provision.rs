//! Dynamic provisioning of a CSI volume for a PVC: empty, cloned or restored from a snapshot.
//!
//! A finalizer holds the PVC from before the first call until the PV exists or the volume certainly does not. Deleting
//! the PVC during a slow call or a leader change therefore leaks no disk.

use crate::job::{Job, Request, Work, Write, add_finalizer, has_finalizer, remove_finalizer, size};
use crate::parameters::{Parameters, secret_annotations};
use crate::topology;
use crate::world::{CsiState, Near};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use skiff_csi::convert::{StringMap, capability, is_block, size_bytes};
use skiff_csi::csi::{self, CapacityRange, CreateVolumeRequest, Handle, VolumeContentSource};
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_view::claims::{class_of, selected_node, storage, volume_name};
use skiff_view::{Identity, Key};
use std::sync::Arc;

pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
pub const DELETION_SECRET: &str = "volume.kubernetes.io/provisioner-deletion-secret";
/// The finalizer that holds a PV until its data is deleted.
pub const PV_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
pub const SNAPSHOTS: &str = "snapshot.storage.k8s.io";
const PROVISIONING_FINALIZER: &str = "skiff.dev/provisioning";
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const SECRETS: [(&str, &str); 5] = [
    ("controller-publish", "controllerPublishSecretRef"),
    ("controller-expand", "controllerExpandSecretRef"),
    ("node-stage", "nodeStageSecretRef"),
    ("node-publish", "nodePublishSecretRef"),
    ("node-expand", "nodeExpandSecretRef"),
];

pub fn job(state: &CsiState<'_>, key: &Key, claim: &PersistentVolumeClaim) -> Option<Job> {
    let is_in_flight = is_provisioning(claim);
    let is_unbound = volume_name(claim).is_none();
    let identity = (is_unbound || is_in_flight).then(|| state.claim_identity(key))??;
    let driver = claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(PROVISIONER));
    let is_provisioned = state.volume(&format!("pvc-{}", identity.uid)).is_some();
    let needs_volume = is_unbound && !identity.deleting;

    let planned = driver
        .filter(|driver| !is_provisioned && state.serves(driver))
        .map(|driver| provision_work(state, identity, claim, driver));
    let work = match planned {
        Some(Ok(work)) if is_in_flight => work,
        Some(Ok(_)) if needs_volume => Work::Write(add_finalizer(identity, PROVISIONING_FINALIZER, json!({}))),
        Some(Err(error)) if needs_volume => Work::Stuck(error),
        _ if has_finalizer(identity, PROVISIONING_FINALIZER) && (is_provisioned || !needs_volume) => {
            Work::Write(remove_finalizer(identity, PROVISIONING_FINALIZER))
        }
        _ => return None,
    };
    Some(work.about(identity, "ProvisioningFailed"))
}

fn is_provisioning(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == PROVISIONING_FINALIZER)
}

/// Whether a driver may be copying from this PVC or snapshot.
pub fn is_source(state: &CsiState<'_>, kind: &str, key: &Key) -> bool {
    let claims =
        state.view.persistent_volume_claims.namespace(&key.namespace).filter(|(_, claim)| is_provisioning(claim));
    let mut sources = claims.filter_map(|(_, claim)| claim.spec.as_ref().map(data_source));
    sources.any(|source| source["kind"] == kind && source["name"] == key.name)
}

fn data_source(spec: &PersistentVolumeClaimSpec) -> Value {
    if spec.data_source_ref.is_some() { json!(spec.data_source_ref) } else { json!(spec.data_source) }
}

fn provision_work(
    state: &CsiState<'_>,
    identity: &Arc<Identity>,
    claim: &PersistentVolumeClaim,
    driver: &str,
) -> Result<Work, String> {
    let spec = claim.spec.clone().unwrap_or_default();
    let class_name = class_of(claim).unwrap_or_default();
    let class = state.view.storage_classes.get(&Key::new("", class_name)).filter(|class| class.provisioner == driver);
    let class = class.ok_or_else(|| format!("StorageClass {class_name:?} of driver {driver} not found"))?;
    if spec.selector.is_some() {
        return Err("dynamic provisioning does not support a selector; remove it from the claim".into());
    }

    let parameters = Parameters {
        all: class.parameters.clone().unwrap_or_default(),
        created: ("pv", format!("pvc-{}", identity.uid)),
        requester: ("pvc", Key::clone(&identity.key)),
        annotations: claim.metadata.annotations.clone().unwrap_or_default(),
    };

    let capability_for = |mode: &String| {
        let volume_mode = spec.volume_mode.clone();
        let mount_options = class.mount_options.clone();
        let access_modes = Some(vec![mode.clone()]);
        let volume_spec = PersistentVolumeSpec { access_modes, volume_mode, mount_options, ..Default::default() };
        capability(&volume_spec, parameters.reserved("fstype"))
    };
    let node = selected_node(claim);
    let required_bytes = storage(spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()));
    let request = CreateVolumeRequest {
        name: parameters.created.1.clone(),
        capacity_range: Some(CapacityRange { required_bytes }),
        volume_capabilities: spec.access_modes.iter().flatten().map(capability_for).collect(),
        parameters: parameters.of_driver(),
        secrets: StringMap::new(),
        volume_content_source: source(state, &identity.key.namespace, &spec, driver, required_bytes)?,
        accessibility_requirements: topology::required(state, class, node, &identity.uid)?,
    };

    let object = volume(identity, &spec, class, &parameters)?;
    let identity = identity.clone();
    let is_unwanted = identity.deleting || volume_name(claim).is_some();
    let locality = node.map_or(Near::Anywhere, Near::Node);
    let call = state.call(driver, locality, parameters.secret("provisioner")?, Request::Create(request));
    Ok(call.then(move |response| match response {
        Ok(response) => on_created(object, &response.volume, required_bytes),
        Err(failure) if failure.is_final && is_unwanted => vec![remove_finalizer(&identity, PROVISIONING_FINALIZER)],
        Err(_) => Vec::new(),
    }))
}

/// The PersistentVolume, without the fields that come from the driver's response.
fn volume(
    claim: &Identity,
    spec: &PersistentVolumeClaimSpec,
    class: &StorageClass,
    parameters: &Parameters,
) -> Result<Value, String> {
    let mut annotations = secret_annotations(DELETION_SECRET, parameters.secret("provisioner")?.as_ref());
    annotations.insert(PROVISIONED_BY.into(), class.provisioner.clone());
    let mut source = json!({"driver": class.provisioner, "fsType": parameters.reserved("fstype")});
    for (purpose, field) in SECRETS {
        if let Some(key) = parameters.secret(purpose)? {
            source[field] = json!({"namespace": key.namespace, "name": key.name});
        }
    }

    Ok(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": parameters.created.1, "annotations": annotations, "finalizers": [PV_FINALIZER]},
        "spec": {
            "csi": source, "accessModes": spec.access_modes, "volumeMode": spec.volume_mode, "mountOptions": class.mount_options,
            "storageClassName": class.metadata.name, "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": claim.key.namespace, "name": claim.key.name, "uid": claim.uid},
        },
    }))
}

fn on_created(mut object: Value, volume: &csi::Volume, required_bytes: i64) -> Vec<Write> {
    object["spec"]["capacity"] = json!({"storage": size(volume.capacity_bytes.max(required_bytes))});
    object["spec"]["nodeAffinity"] = topology::affinity(&volume.accessible_topology);
    object["spec"]["csi"]["volumeHandle"] = json!(volume.volume_id);
    object["spec"]["csi"]["volumeAttributes"] = json!(volume.volume_context);
    let message = format!("Successfully provisioned volume {}", meta::name(&object));
    vec![Write::Create(object), Write::Event("ProvisioningSucceeded", message)]
}

/// The data source of a new volume.
struct DataSource<'a> {
    source: VolumeContentSource,
    driver: &'a str,
    size_bytes: i64,
    /// `None` if the mode is unknown or may change.
    is_block: Option<bool>,
}

fn source(
    state: &CsiState<'_>,
    namespace: &str,
    spec: &PersistentVolumeClaimSpec,
    driver: &str,
    required_bytes: i64,
) -> Result<Option<VolumeContentSource>, String> {
    let reference = data_source(spec);
    let kind = meta::str_at(&reference, &["kind"]);
    let key = Key::new(namespace, meta::str_at(&reference, &["name"]));
    if !["", namespace].contains(&meta::str_at(&reference, &["namespace"])) {
        return Err("a dataSource must be in the claim's own namespace".into());
    }

    let original = match (meta::str_at(&reference, &["apiGroup"]), kind) {
        (_, "") => return Ok(None),
        ("", "PersistentVolumeClaim") => state.volume_of(&key).map(|volume| DataSource {
            source: VolumeContentSource { snapshot: None, volume: Some(Handle { id: volume.handle() }) },
            driver: volume.driver(),
            size_bytes: size_bytes(volume.driven.spec),
            is_block: Some(is_block(volume.driven.spec)),
        }),
        (SNAPSHOTS, "VolumeSnapshot") => snapshot(state, &key),
        _ => {
            return Err(format!(
                "CSI drivers cannot copy a {kind}; the claim is waiting for a volume populator of that kind"
            ));
        }
    };

    let problem = match original {
        None => "is missing, not ready, or not a CSI volume".into(),
        Some(original) if original.driver != driver => format!("belongs to another driver, {}", original.driver),
        Some(original) if original.size_bytes > required_bytes => {
            format!("has size {}; request at least that", size(original.size_bytes))
        }
        // Otherwise the kernel would parse user-written block data as a file system.
        Some(original) if original.is_block == Some(spec.volume_mode.as_deref() != Some("Block")) => {
            "has another volumeMode".into()
        }
        Some(original) => return Ok(Some(original.source)),
    };
    Err(format!("its dataSource, the {kind} {key}, {problem}"))
}

/// The content must reference the snapshot too, because any user can create a snapshot that names another's content.
fn snapshot<'a>(state: &CsiState<'a>, key: &Key) -> Option<DataSource<'a>> {
    let snapshot = &state.view.snapshots.get(key)?.json;
    let name = meta::str_at(snapshot, &["status", "boundVolumeSnapshotContentName"]);
    let content = &state.view.snapshot_contents.get(&Key::new("", name))?.json;

    let is_bound_to_snapshot = content["spec"]["volumeSnapshotRef"]["uid"] == meta::uid(snapshot);
    let id = content["status"]["snapshotHandle"].as_str()?.to_owned();
    let allows_mode_change =
        meta::annotation(content, "snapshot.storage.kubernetes.io/allow-volume-mode-change") == Some("true");

    let is_ready = content["status"]["readyToUse"] == true;
    (is_bound_to_snapshot && is_ready && !meta::is_being_deleted(content)).then(|| DataSource {
        source: VolumeContentSource { snapshot: Some(Handle { id }), volume: None },
        driver: meta::str_at(content, &["spec", "driver"]),
        size_bytes: content["status"]["restoreSize"].as_i64().unwrap_or(0),
        is_block: content["spec"]["sourceVolumeMode"]
            .as_str()
            .filter(|_| !allows_mode_change)
            .map(|mode| mode == "Block"),
    })
}
