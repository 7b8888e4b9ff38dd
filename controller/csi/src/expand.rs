//! CSI volume expansion on the control plane (the external resizer). The driver enlarges the volume, and the PVC has a
//! pending condition until the node has resized the file system, if that is needed.

use crate::job::{Job, Request, Work, Write, size};
use crate::parameters::secret_key;
use crate::world::{CsiState, Near, Volume};
use k8s_openapi::api::core::v1::PersistentVolumeClaimStatus;
use skiff_csi::convert::{RESIZE_PENDING, StringMap, size_bytes};
use skiff_csi::csi::{CapacityRange, ControllerExpandVolumeRequest};
use skiff_json::{Value, json};
use skiff_view::claims::{claim_of, storage};

const RESIZING: &str = "Resizing";
const RESIZE_ERROR: &str = "ControllerResizeError";
const FAILED: &str = "VolumeResizeFailed";

pub fn job(state: &CsiState<'_>, volume: Volume<'_>) -> Option<Job> {
    let key = claim_of(volume.object)?;
    let claim = state.view.persistent_volume_claims.get(&key)?;
    let status = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"))?;
    let requested = storage(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref());
    let current = size_bytes(volume.driven.spec);
    let is_pending = status.conditions.iter().flatten().any(|condition| condition.type_ == RESIZE_PENDING);
    let is_large_enough = requested <= storage(status.capacity.as_ref());
    let is_waiting_for_node = is_pending && requested <= current;
    if is_large_enough || is_waiting_for_node || !state.serves(volume.driver()) {
        return None;
    }

    let is_bound_to_volume = state.volume_of(&key)?.driven.name == volume.driven.name;
    let claim_identity =
        state.claim_identity(&key).filter(|claim_identity| is_bound_to_volume && !claim_identity.deleting)?;

    // Quota counts the allocated size, so it is recorded before the volume grows.
    let target = requested.max(current);
    if storage(status.allocated_resources.as_ref()) != target {
        let resizing_status = json!({
            "allocatedResources": {"storage": size(target)},
            "allocatedResourceStatuses": {"storage": "ControllerResizeInProgress"},
            "conditions": conditions(status, &[(RESIZING, "")]),
        });
        return Some(Work::Write(Write::Status(claim_identity.clone(), resizing_status)).about(claim_identity, FAILED));
    }

    let request = Request::Expand(ControllerExpandVolumeRequest {
        volume_id: volume.handle(),
        capacity_range: Some(CapacityRange { required_bytes: target }),
        secrets: StringMap::new(),
        volume_capability: Some(volume.driven.capability()),
    });
    let secret = secret_key(&volume.driven.source.controller_expand_secret_ref);
    let claim = claim_identity.clone();
    let object = volume.identity.clone();
    let status = status.clone();
    let work = state.call(volume.driver(), Near::Volume(volume.object), secret, request).then(move |response| {
        let response = match response {
            Ok(response) => response,
            Err(failure) => {
                let message = skiff_csi::calls::sanitize(&failure.message);
                let conditions = conditions(&status, &[(RESIZING, ""), (RESIZE_ERROR, &message)]);
                return vec![Write::Status(claim, json!({"conditions": conditions}))];
            }
        };

        let capacity = json!({"storage": size(response.expanded.capacity_bytes)});
        let status = if response.expanded.node_expansion_required || is_pending {
            let message = "The volume was expanded; its file system will be resized on a node where a pod uses it.";
            json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"},
                "conditions": conditions(&status, &[(RESIZE_PENDING, message)])})
        } else {
            json!({"capacity": capacity, "allocatedResourceStatuses": null, "conditions": conditions(&status, &[])})
        };
        vec![Write::Change(object, json!({"spec": {"capacity": capacity}})), Write::Status(claim, status)]
    });
    Some(work.about(claim_identity, FAILED))
}

/// The PVC's conditions, with those of the resizer replaced by these types and messages.
fn conditions(status: &PersistentVolumeClaimStatus, added: &[(&str, &str)]) -> Vec<Value> {
    let is_replaced =
        |kind: &str| [RESIZING, RESIZE_ERROR].contains(&kind) || added.iter().any(|(new, _)| *new == kind);
    let others = status.conditions.iter().flatten().filter(|condition| !is_replaced(&condition.type_));
    let added = added.iter().map(|(kind, message)| json!({"type": kind, "status": "True", "message": message}));
    others.map(|condition| json!(condition)).chain(added).collect()
}
