//! The attach/detach controller and external attacher. A VolumeAttachment exists from when a pod on a node needs the
//! volume until the node has released it or is fenced.
//!
//! Attachments are created and deleted for all drivers. Drivers that deploy their own attacher fulfill them.

use crate::job::{Job, Request, Work, Write, add_finalizer, has_finalizer, remove_finalizer};
use crate::parameters::secret_key;
use crate::world::{CsiState, Near, Volume};
use skiff_csi::calls::sanitize;
use skiff_csi::convert::StringMap;
use skiff_csi::csi::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest};
use skiff_failover::fencing;
use skiff_json::json;
use skiff_storage::replicated;
use skiff_types::meta;
use skiff_view::claims::{claim_of, is_held};
use skiff_view::{Document, Identity, Key};
use std::collections::BTreeMap;
use std::sync::Arc;

const FAILED: &str = "FailedAttachVolume";
/// Stored on the attachment, because the node may be gone at detach time.
const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The finalizer that holds an attachment and its volume until the driver has detached it.
pub fn finalizer(driver: &str) -> String {
    format!("external-attacher/{}", driver.replace(|character: char| !character.is_ascii_alphanumeric(), "-"))
}

pub fn volume_name(attachment: &Document) -> &str {
    meta::str_at(&attachment.json, &["spec", "source", "persistentVolumeName"])
}

/// The desired and actual attachments, by node, of one CSI volume, which several PVs may refer to.
#[derive(Default)]
struct Disk<'a> {
    /// Each with a pod that needs it.
    desired: BTreeMap<&'a str, (Volume<'a>, &'a Arc<Identity>)>,
    attached: BTreeMap<&'a str, (Volume<'a>, &'a Document)>,
}

fn disks<'a>(state: &CsiState<'a>) -> BTreeMap<String, Disk<'a>> {
    let mut disks = BTreeMap::<String, Disk<'a>>::new();
    // A move or a restore attaches the volume itself, so the pods that follow it need a later attachment.
    for volume in state.volumes().filter(|volume| !is_held(volume.object)) {
        let object = state.view.csi_drivers.get(&Key::new("", volume.driver()));
        let requires_attach = object.is_none_or(|object| object.json["spec"]["attachRequired"] != false);
        let is_bound_to_volume =
            |claim: &Key| state.volume_of(claim).is_some_and(|bound| bound.driven.name == volume.driven.name);
        let Some(claim) = claim_of(volume.object).filter(|claim| requires_attach && is_bound_to_volume(claim)) else {
            continue;
        };
        for (_, pod) in state.view.pods_with_claim(&claim).filter(|(_, pod)| !pod.is_finished()) {
            let desired = pod.node.as_deref().map(|node| (node, (volume, &pod.identity)));
            disks.entry(volume.driven.unique_name()).or_default().desired.extend(desired);
        }
    }

    for attachment in state.view.volume_attachments.values() {
        let Some(volume) = state.volume(volume_name(attachment)) else { continue };
        let node = meta::str_at(&attachment.json, &["spec", "nodeName"]);
        disks.entry(volume.driven.unique_name()).or_default().attached.insert(node, (volume, &**attachment));
    }

    disks
}

pub fn jobs(state: &CsiState<'_>) -> Vec<Job> {
    let mut jobs = Vec::new();
    for Disk { mut desired, attached } in disks(state).into_values() {
        // A pod that stays on a lost node does not keep a replicated volume from others: their attach fences it.
        if desired.keys().any(|node| !is_revoked(state, node)) {
            desired.retain(|node, (volume, _)| volume.driver() != replicated::DRIVER || !is_revoked(state, node));
        }

        let mut holder = attached.keys().next().copied();
        for (&node, &(volume, pod)) in desired.iter().filter(|(node, _)| !attached.contains_key(*node)) {
            let name = volume.driven.name;
            let holder = *holder.get_or_insert(node);
            // Its detach needs no call to the driver, so it is over in a moment.
            let is_released = !desired.contains_key(holder) && !may_use(state, holder, &volume.driven.unique_name());
            if is_released && volume.driver() == replicated::DRIVER {
                continue;
            }
            jobs.push(if holder == node || volume.driven.is_multi_node() {
                let object = json!({
                    "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": volume.driven.attachment(node)},
                    "spec": {"attacher": volume.driver(), "nodeName": node, "source": {"persistentVolumeName": name}},
                });
                Work::Write(Write::Create(object)).about(volume.identity, FAILED)
            } else {
                let message = format!("Multi-Attach error for volume {name:?}: it can only be attached to one node, and is still attached to {holder}");
                Work::Stuck(message).about(pod, FAILED)
            });
        }

        for (node, (volume, attachment)) in attached {
            let identity = &attachment.identity;
            jobs.extend(if desired.contains_key(node) && !identity.deleting {
                attach(state, volume, attachment, node).map(|work| work.about(identity, FAILED))
            } else {
                detach(state, volume, attachment, node).map(|work| work.about(identity, "FailedDetachVolume"))
            });
        }
    }
    jobs
}

fn is_revoked(state: &CsiState<'_>, node: &str) -> bool {
    state.view.nodes.get(&Key::new("", node)).is_some_and(|node| fencing::is_lease_revoked(node))
}

fn attach(state: &CsiState<'_>, volume: Volume<'_>, attachment: &Document, node: &str) -> Option<Work> {
    let driver = volume.driver();
    let source = volume.driven.source;
    if meta::bool_at(&attachment.json, &["status", "attached"]) || !state.serves(driver) {
        return None;
    }

    let identity = attachment.identity.clone();
    let finalizer = finalizer(driver);
    if !has_finalizer(volume.identity, &finalizer) && !volume.identity.deleting {
        return Some(Work::Write(add_finalizer(volume.identity, &finalizer, json!({}))));
    }
    if !has_finalizer(&identity, &finalizer) {
        return Some(match state.entry(node, driver) {
            Some(entry) => Work::Write(add_finalizer(&identity, &finalizer, json!({NODE_ID: entry["nodeID"]}))),
            None => Work::Stuck(format!("the driver {driver} is not registered on node {node}")),
        });
    }

    let Some(node_id) = node_id(attachment) else { return Some(missing_node_id()) };
    let request = Request::Attach(ControllerPublishVolumeRequest {
        volume_id: volume.handle(),
        node_id,
        volume_capability: Some(volume.driven.capability()),
        readonly: source.read_only == Some(true),
        secrets: StringMap::new(),
        volume_context: source.volume_attributes.clone().unwrap_or_default(),
    });

    let call =
        state.call(driver, Near::Volume(volume.object), secret_key(&source.controller_publish_secret_ref), request);
    Some(call.then(|response| {
        let status = match response {
            Ok(response) => {
                json!({"attached": true, "attachmentMetadata": response.publish_context, "attachError": null})
            }
            Err(failure) => json!({"attachError": {"message": sanitize(&failure.message)}}),
        };
        vec![Write::Status(identity, status)]
    }))
}

/// Usage is checked both before and after deleting the attachment, because the node may start using the volume in
/// between.
fn detach(state: &CsiState<'_>, volume: Volume<'_>, attachment: &Document, node: &str) -> Option<Work> {
    let driver = volume.driver();
    let identity = attachment.identity.clone();
    if may_use(state, node, &volume.driven.unique_name()) {
        return None;
    }
    if !identity.deleting {
        return Some(Work::Write(Write::Delete(identity)));
    }

    let finalizer = Some(finalizer(driver)).filter(|name| has_finalizer(&identity, name) && state.serves(driver))?;
    let Some(node_id) = node_id(attachment) else { return Some(missing_node_id()) };
    let request = ControllerUnpublishVolumeRequest { volume_id: volume.handle(), node_id, secrets: StringMap::new() };
    let secret = secret_key(&volume.driven.source.controller_publish_secret_ref);
    Some(state.call(driver, Near::Volume(volume.object), secret, Request::Detach(request)).then(move |response| {
        match response {
            Ok(_) => vec![remove_finalizer(&identity, &finalizer)],
            Err(failure) => {
                vec![Write::Status(identity, json!({"detachError": {"message": sanitize(&failure.message)}}))]
            }
        }
    }))
}

/// An empty node ID would mean all nodes to a driver.
fn node_id(attachment: &Document) -> Option<String> {
    meta::annotation(&attachment.json, NODE_ID).filter(|id| !id.is_empty()).map(String::from)
}

fn missing_node_id() -> Work {
    Work::Stuck(format!("the annotation {NODE_ID} is missing; restore it with the nodeID from the node's CSINode"))
}

/// Whether a node may still be using a volume that none of its pods needs. Pods only leave a lost node when fenced or
/// force-deleted.
fn may_use(state: &CsiState<'_>, name: &str, volume: &String) -> bool {
    let Some(node) = state.view.nodes.get(&Key::new("", name)) else { return false };
    let supports_fencing =
        [fencing::LEASES, fencing::FENCES].iter().any(|name| fencing::annotation(node, name).is_some());
    let is_fenced = supports_fencing && fencing::is_lease_withheld(node) && state.liveness.has_lapsed(name);
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let in_use = node.status.as_ref().and_then(|status| status.volumes_in_use.as_ref());
    in_use.is_some_and(|volumes| volumes.contains(volume))
        && !is_fenced
        && !taints.any(|taint| taint.key == OUT_OF_SERVICE)
}
