//! What lies on a node's disk and is of no use to anybody: images that no pod needs, and logs of pods that are over.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use skiff_runtime::image::Digest;
use skiff_runtime::{ImageRecord, ImageStore};

use crate::context::PodsConfig;
use crate::desired::Desired;
use crate::spec::translate::{PodPaths, identity};
use crate::streams::visible::Directory;

/// How it went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// There is room enough now.
    Enough,
    /// Everything that could go is gone.
    NothingLeft,
    /// An image is being fetched, which may consist of what is here: nothing goes meanwhile.
    Busy,
}

/// Removes images until there is room, the one that was used longest ago first. Never one that a container has, or that a pod of this node names: that is looked
/// at again for each, for pods may come meanwhile.
pub fn remove_images(images: &ImageStore, level: &dyn Fn() -> Arc<Desired>, is_enough: &dyn Fn() -> bool) -> Outcome {
    // First what pulls have left that failed: it belongs to no image.
    if !is_enough()
        && let Err(error) = images.collect()
    {
        tracing::warn!("the disk is short, and what belongs to no image cannot be removed: {error}");
    }
    let mut tried = BTreeSet::new();
    loop {
        if is_enough() {
            return Outcome::Enough;
        }
        let next = unneeded(images, &level()).into_iter().find(|image| tried.insert(image.id.clone()));
        let Some(image) = next else { return Outcome::NothingLeft };
        let name = image.names.first().or(image.repo_digests.first()).cloned().unwrap_or_else(|| image.id.to_string());
        match images.discard(&image.id) {
            Ok(freed) if freed.busy => return Outcome::Busy,
            Ok(_) => tracing::info!(image = name, "the disk is short: an image that nobody uses was removed"),
            Err(error) => {
                tracing::warn!(image = name, "the disk is short, and an unused image cannot be removed: {error}")
            }
        }
    }
}

fn unneeded(images: &ImageStore, level: &Desired) -> Vec<ImageRecord> {
    // Before the level is whole, nobody knows what is needed.
    if !level.synced {
        return Vec::new();
    }
    let named: BTreeSet<String> = level.pods.values().flat_map(|pod| named_images(pod)).collect();
    let needed: BTreeSet<Digest> = named.iter().filter_map(|name| Some(images.resolve(name)?.id)).collect();
    images.unused().into_iter().filter(|image| !needed.contains(&image.id)).collect()
}

/// The images that a pod may still start containers of, or mount.
fn named_images(pod: &Pod) -> Vec<String> {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let Some(spec) = pod.spec.as_ref().filter(|_| !matches!(phase, Some("Succeeded" | "Failed"))) else {
        return Vec::new();
    };
    let lasting = spec.containers.iter().chain(spec.init_containers.iter().flatten()).map(|one| one.image.clone());
    let debugging = spec.ephemeral_containers.iter().flatten().map(|one| one.image.clone());
    let mounted = spec.volumes.iter().flatten().map(|volume| volume.image.as_ref()?.reference.clone());
    lasting.chain(debugging).chain(mounted).flatten().collect()
}

/// Removes the logs of pods that are over. They would go with the pod's object, which may stay for long.
pub fn remove_logs(config: &PodsConfig, directory: &Directory) {
    for (_, pod) in directory.all().into_iter().filter(|(_, pod)| pod.is_over && pod.is_torn_down) {
        let logs = PodPaths::new(&config.root_dir, &config.log_dir, &identity(&pod.object)).logs;
        if fs::remove_dir_all(&logs).is_ok() {
            tracing::info!(logs = %logs.display(), "the disk is short: the logs of a pod that is over were removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn what_a_pod_needs() {
        let check = |phase: &str, spec: Value, expect: &[&str]| {
            let pod = serde_json::from_value(json!({"spec": spec, "status": {"phase": phase}})).unwrap();
            assert_eq!(named_images(&pod), expect, "{phase} {spec}");
        };
        let one = |image: &str| json!([{"name": "c", "image": image}]);
        let every = json!({"containers": one("a"), "initContainers": one("b"), "ephemeralContainers": one("c"),
            "volumes": [{"name": "v", "image": {"reference": "d"}}, {"name": "w", "emptyDir": {}}]});
        check("Running", every.clone(), &["a", "b", "c", "d"]);
        check("Pending", every.clone(), &["a", "b", "c", "d"]);
        check("Succeeded", every.clone(), &[]);
        check("Failed", every, &[]);
    }
}
