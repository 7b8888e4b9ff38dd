//! Garbage collection of unused images and of the logs of terminated pods.

use crate::context::PodsConfig;
use crate::desired::DesiredState;
use crate::logging;
use crate::pressure::config::PressureConfig;
use crate::pressure::signals::{Signal, SignalReadings};
use crate::spec::translate::{PodPaths, identity};
use crate::storage::local_storage::ETC_FILES;
use crate::streams::directory::PodDirectory;
use k8s_openapi::api::core::v1::Pod;
use skiff_runtime::image::Digest;
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

/// The result of image garbage collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcOutcome {
    /// Enough space is free.
    Enough,
    /// No removable image remains.
    NothingLeft,
    /// A pull in progress may share local layers, so nothing can be removed yet.
    Busy,
}

/// Removes images, least recently used first, until enough space is free. Images that a container uses or a local pod
/// references are skipped, which is rechecked before each removal.
pub fn remove_images(
    images: &ImageStore,
    desired: &dyn Fn() -> Arc<DesiredState>,
    is_enough: &dyn Fn() -> bool,
) -> GcOutcome {
    // First remove the remains of failed pulls.
    if !is_enough() {
        match images.collect() {
            Ok(freed) if freed.images > 0 => {
                tracing::info!(images = freed.images, "low disk space: removed images that have no name")
            }
            Ok(_) => {}
            Err(error) => tracing::warn!("low disk space: failed to remove unreferenced image data: {error}"),
        }
    }

    let mut tried = BTreeSet::new();
    loop {
        if is_enough() {
            return GcOutcome::Enough;
        }

        let next = unneeded_images(images, &desired()).into_iter().find(|image| !tried.contains(&image.id));
        let Some(image) = next else { return GcOutcome::NothingLeft };
        tried.insert(image.id.clone());

        let name = image.names.first().or(image.repo_digests.first()).cloned().unwrap_or_else(|| image.id.to_string());
        match images.discard(&image.id) {
            Ok(freed) if freed.busy => return GcOutcome::Busy,
            Ok(_) => tracing::info!(image = name, "low disk space: removed an unused image"),
            Err(error) => {
                tracing::warn!(image = name, "low disk space: failed to remove an unused image: {error}")
            }
        }
    }
}

fn unneeded_images(images: &ImageStore, desired: &DesiredState) -> Vec<ImageRecord> {
    // The needed images are unknown until the desired state is synced.
    if !desired.synced {
        return Vec::new();
    }
    let needed = needed(images, desired);
    images.unused().into_iter().filter(|image| !needed.contains(&image.id)).collect()
}

/// The IDs of the images that the node's pods name.
pub fn needed(images: &ImageStore, desired: &DesiredState) -> BTreeSet<Digest> {
    let names: BTreeSet<String> = desired.pods.values().flat_map(|pod| named_images(pod)).collect();
    names.iter().filter_map(|name| Some(images.resolve(name)?.id)).collect()
}

/// The images that a pod may still run or mount.
fn named_images(pod: &Pod) -> Vec<String> {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let Some(spec) = pod.spec.as_ref().filter(|_| !matches!(phase, Some("Succeeded" | "Failed"))) else {
        return Vec::new();
    };
    let container_images =
        spec.containers.iter().chain(spec.init_containers.iter().flatten()).map(|container| container.image.clone());
    let ephemeral_images = spec.ephemeral_containers.iter().flatten().map(|container| container.image.clone());
    let volume_images = spec.volumes.iter().flatten().map(|volume| volume.image.as_ref()?.reference.clone());
    container_images.chain(ephemeral_images).chain(volume_images).flatten().collect()
}

/// Whether the file system of the data directory has crossed a hard or a soft threshold.
pub fn lacks_node_disk(config: &PressureConfig, observed: &SignalReadings) -> bool {
    let lists = [&config.eviction_hard, &config.eviction_soft.thresholds];
    lists.into_iter().flat_map(|list| list.shortages(observed)).any(|shortage| match shortage.signal {
        Signal::ImageFs | Signal::ImageFsInodes => !observed.has_separate_image_fs,
        signal => signal.resource().is_disk(),
    })
}

/// Removes the logs of terminated pods and the files that they could write, which otherwise remain until the pod
/// object is deleted.
pub fn remove_logs(config: &PodsConfig, directory: &PodDirectory) {
    for (_, pod) in directory.all().into_iter().filter(|(_, pod)| pod.is_terminating && pod.is_torn_down) {
        let PodPaths { dir, logs } = PodPaths::new(&config.root_dir, &config.log_dir, &identity(&pod.object));
        if let Err(error) = remove_writable_files(&dir) {
            tracing::warn!(pod = %logging::name(&pod.object), "low disk space: cannot remove its files: {error}");
        }
        if fs::exists(&logs).unwrap_or(false)
            && config.var_log.remove(&logs, |dir| skiff_tree::remove_dir_all(dir)).is_ok()
        {
            tracing::info!(pod = %logging::name(&pod.object), "low disk space: removed the logs of a terminated pod");
        }
    }
}

/// The pod's status has its termination messages already.
fn remove_writable_files(dir: &Path) -> io::Result<()> {
    let files = ETC_FILES.map(|name| fs::remove_file(dir.join(name)));
    let results = files.into_iter().chain([skiff_tree::remove_dir_all(dir.join("messages"))]);
    results.filter_map(Result::err).find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn a_terminated_pod_keeps_only_its_record() {
        let dir = skiff_test_support::temp_dir("gc");
        fs::create_dir(dir.path().join("messages")).unwrap();
        ["messages/c-0", "hosts", "resolv.conf", "record"]
            .iter()
            .for_each(|name| fs::write(dir.path().join(name), "x").unwrap());

        remove_writable_files(dir.path()).unwrap();
        let remaining: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(remaining, ["record"]);
    }

    #[test]
    fn lists_images_that_a_pod_needs() {
        let check = |phase: &str, spec: Value, expected: &[&str]| {
            let pod = skiff_json::from_value(json!({"spec": spec, "status": {"phase": phase}})).unwrap();
            assert_eq!(named_images(&pod), expected, "{phase} {spec}");
        };

        let containers = |image: &str| json!([{"name": "c", "image": image}]);
        let spec = json!({"containers": containers("a"), "initContainers": containers("b"), "ephemeralContainers": containers("c"),
            "volumes": [{"name": "v", "image": {"reference": "d"}}, {"name": "w", "emptyDir": {}}]});
        check("Running", spec.clone(), &["a", "b", "c", "d"]);
        check("Pending", spec.clone(), &["a", "b", "c", "d"]);
        check("Succeeded", spec.clone(), &[]);
        check("Failed", spec, &[]);
    }
}
