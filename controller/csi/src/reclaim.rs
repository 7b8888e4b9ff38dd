//! The end of a driver's volume: its data go when its claim is gone, its policy says so, no node has it and nothing is being copied from it.

use crate::attach;
use crate::job::{Job, Request, Work, Write, is_held, release};
use crate::parameters::noted;
use crate::provision::{DELETION_SECRET, HAS_DATA, PROVISIONED_BY, is_source};
use crate::world::{Near, Volume, World};
use skiff_csi::csi::DeleteVolumeRequest;
use skiff_view::claims::claim_of;

pub fn job(world: &World<'_>, volume: Volume<'_>) -> Option<Job> {
    let about = volume.identity.clone();
    let phase = volume.object.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_released = matches!(phase, Some("Released" | "Failed"));
    // The phase follows the spec by a moment: somebody may just have given the volume to another claim.
    let owner =
        volume.driven.spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_deref()).filter(|uid| !uid.is_empty());
    let is_over = owner.map_or(about.deleting, |uid| is_released && world.view.identity(uid).is_none());
    if !is_over || !world.serves(volume.driver()) || is_needed(world, volume) {
        return None;
    }
    let annotations = volume.object.metadata.annotations.clone().unwrap_or_default();
    let data_go = owner.is_some()
        && volume.driven.spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
        && annotations.get(PROVISIONED_BY).is_some_and(|by| by == volume.driver());
    let attacher = attach::finalizer(volume.driver());
    let work = if is_held(&about, &attacher) {
        Work::Write(release(&about, &attacher))
    } else if data_go && (!about.deleting || is_held(&about, HAS_DATA)) {
        let request = Request::Delete(DeleteVolumeRequest { volume_id: volume.handle(), ..Default::default() });
        let call =
            world.call(volume.driver(), Near::Volume(volume.object), noted(DELETION_SECRET, &annotations), request);
        call.then(|answer| if answer.is_ok() { vec![release(&about, HAS_DATA), Write::Delete(about)] } else { vec![] })
    } else if about.deleting && is_held(&about, HAS_DATA) {
        Work::Write(release(&about, HAS_DATA))
    } else {
        return None;
    };
    Some(work.about(volume.identity, "VolumeFailedDelete"))
}

fn is_needed(world: &World<'_>, volume: Volume<'_>) -> bool {
    let mut unready = world.view.snapshot_contents.values().filter(|one| one.json["status"]["readyToUse"] != true);
    world.view.volume_attachments.values().any(|one| attach::volume_name(one) == volume.driven.name)
        || unready.any(|one| one.json["spec"]["source"]["volumeHandle"] == volume.handle())
        || claim_of(volume.object).is_some_and(|claim| is_source(world, "PersistentVolumeClaim", &claim))
}
