//! Which volume is attached to which node. A VolumeAttachment is there from when a pod of the node has the volume until the node has let go of it, or is fenced.
//!
//! Attachments are made and deleted for all drivers; those that bring an attacher carry them out themselves.

use crate::job::{Job, Request, Work, Write, hold, is_held, release};
use crate::parameters::referred;
use crate::world::{Near, Volume, World};
use serde_json::json;
use skiff_api::{fencing, meta};
use skiff_csi::calls::short;
use skiff_csi::csi::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest};
use skiff_csi::terms::Texts;
use skiff_view::claims::claim_of;
use skiff_view::{Document, Identity, Key};
use std::collections::BTreeMap;
use std::sync::Arc;

const FAILED: &str = "FailedAttachVolume";
/// Kept with the attachment: the node may be gone when it is needed.
const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Holds an attachment, and its volume, until the driver has undone it.
pub fn finalizer(driver: &str) -> String {
    format!("external-attacher/{}", driver.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
}

pub fn volume_name(attachment: &Document) -> &str {
    meta::str_at(&attachment.json, &["spec", "source", "persistentVolumeName"])
}

/// One volume of a driver, whatever number of objects stand for it; by node.
#[derive(Default)]
struct Disk<'a> {
    /// With a pod that wants it.
    wanted: BTreeMap<&'a str, (Volume<'a>, &'a Arc<Identity>)>,
    attached: BTreeMap<&'a str, (Volume<'a>, &'a Document)>,
}

fn disks<'a>(world: &World<'a>) -> BTreeMap<String, Disk<'a>> {
    let mut disks = BTreeMap::<String, Disk<'a>>::new();
    for volume in world.volumes() {
        let object = world.view.csi_drivers.get(&Key::new("", volume.driver()));
        let is_attached = object.is_none_or(|object| object.json["spec"]["attachRequired"] != false);
        let is_its = |claim: &Key| world.volume_of(claim).is_some_and(|bound| bound.driven.name == volume.driven.name);
        let Some(claim) = claim_of(volume.object).filter(|claim| is_attached && is_its(claim)) else { continue };
        for (_, pod) in world.view.pods_with(&claim).filter(|(_, pod)| !pod.is_finished()) {
            let wish = pod.node.as_deref().map(|node| (node, (volume, &pod.identity)));
            disks.entry(volume.driven.unique_name()).or_default().wanted.extend(wish);
        }
    }
    for attachment in world.view.volume_attachments.values() {
        let Some(volume) = world.volume(volume_name(attachment)) else { continue };
        let node = meta::str_at(&attachment.json, &["spec", "nodeName"]);
        disks.entry(volume.driven.unique_name()).or_default().attached.insert(node, (volume, &**attachment));
    }
    disks
}

pub fn jobs(world: &World<'_>) -> Vec<Job> {
    let mut jobs = Vec::new();
    for Disk { wanted, attached } in disks(world).into_values() {
        let mut holder = attached.keys().next().copied();
        for (&node, &(volume, pod)) in wanted.iter().filter(|(node, _)| !attached.contains_key(*node)) {
            let (name, holder) = (volume.driven.name, *holder.get_or_insert(node));
            jobs.push(if holder == node || volume.driven.is_for_many() {
                let object = json!({
                    "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": volume.driven.attachment(node)},
                    "spec": {"attacher": volume.driver(), "nodeName": node, "source": {"persistentVolumeName": name}},
                });
                Work::Write(Write::Create(object)).about(volume.identity, FAILED)
            } else {
                let why = format!("Multi-Attach error for volume {name:?}: it is for one node, and {holder} still has it");
                Work::Stuck(why).about(pod, FAILED)
            });
        }
        for (node, (volume, attachment)) in attached {
            let about = &attachment.identity;
            jobs.extend(if wanted.contains_key(node) && !about.deleting {
                attach(world, volume, attachment, node).map(|work| work.about(about, FAILED))
            } else {
                detach(world, volume, attachment, node).map(|work| work.about(about, "FailedDetachVolume"))
            });
        }
    }
    jobs
}

fn attach(world: &World<'_>, volume: Volume<'_>, attachment: &Document, node: &str) -> Option<Work> {
    let (driver, source) = (volume.driver(), volume.driven.source);
    if meta::bool_at(&attachment.json, &["status", "attached"]) || !world.serves(driver) {
        return None;
    }
    let (about, finalizer) = (attachment.identity.clone(), finalizer(driver));
    if !is_held(volume.identity, &finalizer) && !volume.identity.deleting {
        return Some(Work::Write(hold(volume.identity, &finalizer, json!({}))));
    }
    if !is_held(&about, &finalizer) {
        return Some(match world.entry(node, driver) {
            Some(entry) => Work::Write(hold(&about, &finalizer, json!({NODE_ID: entry["nodeID"]}))),
            None => Work::Stuck(format!("the driver {driver} is not registered on node {node}")),
        });
    }
    let Some(node_id) = node_id(attachment) else { return Some(lacks_id()) };
    let request = Request::Attach(ControllerPublishVolumeRequest {
        volume_id: volume.handle(),
        node_id,
        volume_capability: Some(volume.driven.capability()),
        readonly: source.read_only == Some(true),
        secrets: Texts::new(),
        volume_context: source.volume_attributes.clone().unwrap_or_default(),
    });
    let call =
        world.call(driver, Near::Volume(volume.object), referred(&source.controller_publish_secret_ref), request);
    Some(call.then(|answer| {
        let status = match answer {
            Ok(answer) => json!({"attached": true, "attachmentMetadata": answer.publish_context, "attachError": null}),
            Err(failure) => json!({"attachError": {"message": short(&failure.message)}}),
        };
        vec![Write::Status(about, status)]
    }))
}

/// The node is asked about before the deletion and after it: it may have begun to use the volume in between.
fn detach(world: &World<'_>, volume: Volume<'_>, attachment: &Document, node: &str) -> Option<Work> {
    let (driver, about) = (volume.driver(), attachment.identity.clone());
    if may_use(world, node, &volume.driven.unique_name()) {
        return None;
    }
    if !about.deleting {
        return Some(Work::Write(Write::Delete(about)));
    }
    let finalizer = Some(finalizer(driver)).filter(|one| is_held(&about, one) && world.serves(driver))?;
    let Some(node_id) = node_id(attachment) else { return Some(lacks_id()) };
    let request = ControllerUnpublishVolumeRequest { volume_id: volume.handle(), node_id, secrets: Texts::new() };
    let secret = referred(&volume.driven.source.controller_publish_secret_ref);
    Some(world.call(driver, Near::Volume(volume.object), secret, Request::Detach(request)).then(move |answer| {
        match answer {
            Ok(_) => vec![release(&about, &finalizer)],
            Err(failure) => vec![Write::Status(about, json!({"detachError": {"message": short(&failure.message)}}))],
        }
    }))
}

/// To a driver, an empty one means all nodes.
fn node_id(attachment: &Document) -> Option<String> {
    meta::annotation(&attachment.json, NODE_ID).filter(|id| !id.is_empty()).map(String::from)
}

fn lacks_id() -> Work {
    Work::Stuck(format!("the annotation {NODE_ID} is gone; put it back, with the nodeID of the node's CSINode"))
}

/// Whether a node may still use a volume that no pod of it wants. Pods leave a lost node only when they were fenced or deleted by force.
fn may_use(world: &World<'_>, name: &str, volume: &String) -> bool {
    let Some(node) = world.view.nodes.get(&Key::new("", name)) else { return false };
    let fences = [fencing::LEASES, fencing::FENCES].iter().any(|name| fencing::annotation(node, name).is_some());
    let is_fenced = fences && fencing::is_marked(node) && world.liveness.has_lapsed(name);
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let in_use = node.status.as_ref().and_then(|status| status.volumes_in_use.as_ref());
    in_use.is_some_and(|all| all.contains(volume)) && !is_fenced && !taints.any(|taint| taint.key == OUT_OF_SERVICE)
}
