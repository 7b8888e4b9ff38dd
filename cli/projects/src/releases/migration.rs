//! COMPAT(0.3): gives a project that those versions deployed what they did not record: a release, and images' digests.

use super::snapshot;
use super::summary::summarize;
use crate::images::catalog::cluster_images;
use skiff_compose::Record;
use skiff_compose::pins::{DIGEST, add_digests, without_digest};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_deploy::cluster::object::Object as _;
use skiff_deploy::cluster::objects::Objects;
use skiff_deploy::cluster::workload::Workload;
use skiff_deploy::releases::summary::{Image, content_hash};
use skiff_deploy::releases::{Cause, History, Outcome, Release};
use skiff_json::Value;
use skiff_types::meta;

/// The running state and its objects, if no release records it.
pub(super) async fn unrecorded(
    history: &History,
    objects: &Objects,
    live: &[Value],
) -> anyhow::Result<Option<(Release, Vec<Value>)>> {
    let is_recorded = |workload: &Value| {
        let mut services = history.0.iter().filter_map(|release| release.services.get(workload.service()));
        services.any(|recorded| recorded.settings == content_hash(workload))
    };
    if live.iter().filter(|object| object.is_workload() && !object.is_one_off()).all(is_recorded) {
        return Ok(None);
    }

    let (pods, stored) = tokio::join!(objects.pods(), cluster_images(objects));
    let pods = pods?;
    let mut content = snapshot::collect(&[], live, &[]);
    for workload in &mut content {
        let Some(unpinned) = Workload::read(workload) else { continue };
        add_digests(workload, |container, name| {
            let id = Image::of(unpinned.pod_annotation(IMAGE_IDS), container, name).id;
            let in_cluster = stored.get(name).filter(|image| Some(&image.digest) == id.as_ref());
            let running = snapshot::running_digest(&unpinned, container, name, &pods);
            running.or_else(|| in_cluster.map(|image| image.manifest.clone()))
        });
    }

    let release = history.next(summarize(&content), Cause::default(), meta::format_time(jiff::Timestamp::now()));
    Ok(release.map(|release| (Release { outcome: Outcome::Applied, ..release }, content)))
}

/// Gives the images in the record the digests with which they run.
pub fn add_missing_digests(history: &History, record: &mut Record) {
    let services = history.current().into_iter().flat_map(|release| release.services.values());
    for image in services.flat_map(|service| service.images.values()) {
        if let Some((_, digest)) = image.reference.split_once('@')
            && let Some(recorded) = record.images.get_mut(without_digest(&image.reference))
            && recorded.get(DIGEST).is_none()
            && recorded["Id"].as_str() == image.id.as_deref()
        {
            recorded[DIGEST] = digest.into();
        }
    }
}
