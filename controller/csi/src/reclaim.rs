//! Reclaims a CSI volume. Its data is deleted once its PVC is gone, the policy is Delete, it is detached and no copy is
//! in progress.

use crate::attach;
use crate::job::{Job, Request, Work, Write, has_finalizer, remove_finalizer};
use crate::parameters::secret_from_annotations;
use crate::provision::{DELETION_SECRET, PROVISIONED_BY, PV_FINALIZER, is_source};
use crate::world::{CsiState, Near, Volume};
use skiff_csi::csi::DeleteVolumeRequest;
use skiff_json::json;
use skiff_storage::volume_moves::MovedVolume;
use skiff_view::claims::claim_of;

pub fn job(state: &CsiState<'_>, volume: Volume<'_>) -> Option<Job> {
    let identity = volume.identity.clone();
    let phase = volume.object.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_released = matches!(phase, Some("Released" | "Failed"));
    // The phase lags the spec, and the volume may have just been rebound to another PVC.
    let claim_uid =
        volume.driven.spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_deref()).filter(|uid| !uid.is_empty());
    let is_reclaimable = claim_uid.map_or(identity.deleting, |uid| is_released && state.view.identity(uid).is_none());
    if !is_reclaimable || !state.serves(volume.driver()) || is_needed(state, volume) {
        return None;
    }

    let annotations = volume.object.metadata.annotations.clone().unwrap_or_default();
    let should_delete_data = claim_uid.is_some()
        && volume.driven.spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
        && annotations.get(PROVISIONED_BY).is_some_and(|provisioner| provisioner == volume.driver());
    let attacher_finalizer = attach::finalizer(volume.driver());

    let work = if has_finalizer(&identity, &attacher_finalizer) {
        Work::Write(remove_finalizer(&identity, &attacher_finalizer))
    } else if should_delete_data && (!identity.deleting || has_finalizer(&identity, PV_FINALIZER)) {
        // The trash of replicated storage lists a volume under its claim. CSI has no other field for that.
        let described = MovedVolume::of_replicated(volume.object);
        let secrets =
            described.iter().map(|described| (volume.driver().into(), json!(described).to_string())).collect();
        let request = Request::Delete(DeleteVolumeRequest { volume_id: volume.handle(), secrets });
        let call = state.call(
            volume.driver(),
            Near::Volume(volume.object),
            secret_from_annotations(DELETION_SECRET, &annotations),
            request,
        );
        call.then(|response| {
            if response.is_ok() {
                vec![remove_finalizer(&identity, PV_FINALIZER), Write::Delete(identity)]
            } else {
                vec![]
            }
        })
    } else if identity.deleting && has_finalizer(&identity, PV_FINALIZER) {
        Work::Write(remove_finalizer(&identity, PV_FINALIZER))
    } else {
        return None;
    };
    Some(work.about(volume.identity, "VolumeFailedDelete"))
}

fn is_needed(state: &CsiState<'_>, volume: Volume<'_>) -> bool {
    let mut unready =
        state.view.snapshot_contents.values().filter(|content| content.json["status"]["readyToUse"] != true);
    state.view.volume_attachments.values().any(|attachment| attach::volume_name(attachment) == volume.driven.name)
        || unready.any(|content| content.json["spec"]["source"]["volumeHandle"] == volume.handle())
        || claim_of(volume.object).is_some_and(|claim| is_source(state, "PersistentVolumeClaim", &claim))
}
