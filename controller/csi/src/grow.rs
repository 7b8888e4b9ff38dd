//! A claim that asks for more than it has: the driver makes the volume larger, and where a node has its part to do, the claim says so until that is done.

use crate::job::{Job, Request, Write, size};
use crate::parameters::referred;
use crate::world::{Near, Volume, World};
use serde_json::json;
use skiff_csi::csi::{CapacityRange, ControllerExpandVolumeRequest};
use skiff_csi::terms::{RESIZE_PENDING, Texts, size_bytes};
use skiff_view::claims::{claim_of, storage};

pub fn job(world: &World<'_>, volume: Volume<'_>) -> Option<Job> {
    let key = claim_of(volume.object)?;
    let claim = world.view.persistent_volume_claims.get(&key)?;
    let status = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"))?;
    let asks = storage(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref());
    let has = size_bytes(volume.driven.spec);
    let is_pending = status.conditions.iter().flatten().any(|one| one.type_ == RESIZE_PENDING);
    if asks <= storage(status.capacity.as_ref()) || is_pending && asks <= has || !world.serves(volume.driver()) {
        return None;
    }
    let is_its = world.volume_of(&key)?.driven.name == volume.driven.name;
    let about = world.claim_identity(&key).filter(|about| is_its && !about.deleting)?;
    let request = Request::Expand(ControllerExpandVolumeRequest {
        volume_id: volume.handle(),
        capacity_range: Some(CapacityRange { required_bytes: asks.max(has) }),
        secrets: Texts::new(),
        volume_capability: Some(volume.driven.capability()),
    });
    let secret = referred(&volume.driven.source.controller_expand_secret_ref);
    let (claim, object) = (about.clone(), volume.identity.clone());
    let work = world.call(volume.driver(), Near::Volume(volume.object), secret, request).then(move |answer| {
        let Ok(answer) = answer else { return Vec::new() };
        let capacity = json!({"storage": size(answer.grown.capacity_bytes)});
        let status = if answer.grown.node_expansion_required || is_pending {
            let message = "The volume is larger; what is on it follows on a node where a pod has it.";
            json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"},
                "conditions": [{"type": RESIZE_PENDING, "status": "True", "message": message}]})
        } else {
            json!({"capacity": capacity})
        };
        vec![Write::Change(object, json!({"spec": {"capacity": capacity}})), Write::Status(claim, status)]
    });
    Some(work.about(about, "VolumeResizeFailed"))
}
