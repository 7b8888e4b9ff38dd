//! CSI volume expansion on the control plane (the external resizer). The driver enlarges the volume, and the PVC has a
//! pending condition until the node has resized the file system, if that is needed.

use crate::job::{Job, Request, Write, size};
use crate::parameters::secret_key;
use crate::world::{CsiState, Near, Volume};
use skiff_csi::convert::{RESIZE_PENDING, StringMap, size_bytes};
use skiff_csi::csi::{CapacityRange, ControllerExpandVolumeRequest};
use skiff_json::json;
use skiff_view::claims::{claim_of, storage};

pub fn job(world: &CsiState<'_>, volume: Volume<'_>) -> Option<Job> {
    let key = claim_of(volume.object)?;
    let claim = world.view.persistent_volume_claims.get(&key)?;
    let status = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"))?;
    let requested = storage(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref());
    let current = size_bytes(volume.driven.spec);
    let is_pending = status.conditions.iter().flatten().any(|one| one.type_ == RESIZE_PENDING);
    if requested <= storage(status.capacity.as_ref())
        || is_pending && requested <= current
        || !world.serves(volume.driver())
    {
        return None;
    }
    let is_bound_to_it = world.volume_of(&key)?.driven.name == volume.driven.name;
    let about = world.claim_identity(&key).filter(|about| is_bound_to_it && !about.deleting)?;
    let request = Request::Expand(ControllerExpandVolumeRequest {
        volume_id: volume.handle(),
        capacity_range: Some(CapacityRange { required_bytes: requested.max(current) }),
        secrets: StringMap::new(),
        volume_capability: Some(volume.driven.capability()),
    });
    let secret = secret_key(&volume.driven.source.controller_expand_secret_ref);
    let (claim, object) = (about.clone(), volume.identity.clone());
    let work = world.call(volume.driver(), Near::Volume(volume.object), secret, request).then(move |response| {
        let Ok(response) = response else { return Vec::new() };
        let capacity = json!({"storage": size(response.expanded.capacity_bytes)});
        let status = if response.expanded.node_expansion_required || is_pending {
            let message = "The volume was expanded; its file system will be resized on a node where a pod uses it.";
            json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"},
                "conditions": [{"type": RESIZE_PENDING, "status": "True", "message": message}]})
        } else {
            json!({"capacity": capacity})
        };
        vec![Write::Change(object, json!({"spec": {"capacity": capacity}})), Write::Status(claim, status)]
    });
    Some(work.about(about, "VolumeResizeFailed"))
}
