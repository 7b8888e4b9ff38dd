//! Image locality scoring: among otherwise equal nodes, one that already has a pod's images starts it sooner.
//!
//! Source: Kubernetes documentation, "Scheduler Configuration", `ImageLocality`.

use k8s_openapi::api::core::v1::Node;
use skiff_view::PodSpec;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Smaller images pull too quickly to matter. This is kube-scheduler's threshold.
const LARGE_BYTES: i64 = 23 << 20;

/// Sorted hashes of image names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Images(Vec<u64>);

/// A 64-bit Bloom filter of a node's images. It can give false positives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sketch(u64);

fn bit(image: u64) -> u64 {
    1 << (image % 64)
}

/// Hashes a normalized name, so `nginx` equals `docker.io/library/nginx:latest`.
fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.trim_start_matches("docker.io/").trim_start_matches("library/").trim_end_matches(":latest").hash(&mut hasher);
    hasher.finish()
}

impl Images {
    fn from_names<'a>(names: impl Iterator<Item = &'a String>) -> Images {
        let mut hashes: Vec<u64> = names.filter(|name| !name.is_empty()).map(|name| hash(name)).collect();
        hashes.sort_unstable();
        hashes.dedup();
        Images(hashes)
    }

    pub fn of_pod(spec: &PodSpec) -> Images {
        Images::from_names(spec.containers.iter().chain(&spec.init_containers).map(|container| &container.image))
    }

    /// The large images in a node's `status.images`.
    pub fn of_node(node: &Node) -> Images {
        let images = node.status.iter().flat_map(|status| status.images.iter().flatten());
        let large = images.filter(|image| image.size_bytes >= Some(LARGE_BYTES));
        Images::from_names(large.flat_map(|image| image.names.iter().flatten()))
    }

    /// How many of these a node has.
    pub fn count_in(&self, on_node: &Images) -> u32 {
        self.0.iter().filter(|image| on_node.0.binary_search(image).is_ok()).count() as u32
    }

    pub fn sketch(&self) -> Sketch {
        Sketch(self.0.iter().fold(0, |bits, image| bits | bit(*image)))
    }

    /// An upper bound on how many of these a node has.
    pub fn max_count_in(&self, on_node: Sketch) -> u32 {
        if on_node.0 == 0 { 0 } else { self.0.iter().filter(|image| on_node.0 & bit(**image) != 0).count() as u32 }
    }
}
