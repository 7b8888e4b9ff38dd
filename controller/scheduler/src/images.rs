//! The images that a node has and that a pod needs: of nodes that are equal otherwise, one that need not fetch them starts the pod sooner.
//!
//! Source: Kubernetes documentation, "Scheduler Configuration", `ImageLocality`.

use k8s_openapi::api::core::v1::Node;
use skiff_view::PodSpec;
use std::hash::{DefaultHasher, Hash, Hasher};

/// A smaller image is fetched too quickly to matter, as kube-scheduler has it.
const LARGE_BYTES: i64 = 23 << 20;

/// Hashes of their names, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Images(Vec<u64>);

/// A node's images in a few bytes: it lacks those whose bit is not set, and perhaps others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sketch(u64);

fn bit(image: u64) -> u64 {
    1 << (image % 64)
}

/// The same for `nginx` and `docker.io/library/nginx:latest`.
fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.trim_start_matches("docker.io/").trim_start_matches("library/").trim_end_matches(":latest").hash(&mut hasher);
    hasher.finish()
}

impl Images {
    fn named<'a>(names: impl Iterator<Item = &'a String>) -> Images {
        let mut all: Vec<u64> = names.filter(|name| !name.is_empty()).map(|name| hash(name)).collect();
        all.sort_unstable();
        all.dedup();
        Images(all)
    }

    pub fn of_pod(spec: &PodSpec) -> Images {
        Images::named(spec.containers.iter().chain(&spec.init_containers).map(|container| &container.image))
    }

    /// The large ones of its `status.images`.
    pub fn of_node(node: &Node) -> Images {
        let all = node.status.iter().flat_map(|status| status.images.iter().flatten());
        let large = all.filter(|image| image.size_bytes >= Some(LARGE_BYTES));
        Images::named(large.flat_map(|image| image.names.iter().flatten()))
    }

    /// How many of these a node has.
    pub fn among(&self, there: &Images) -> u32 {
        self.0.iter().filter(|image| there.0.binary_search(image).is_ok()).count() as u32
    }

    pub fn sketch(&self) -> Sketch {
        Sketch(self.0.iter().fold(0, |bits, image| bits | bit(*image)))
    }

    /// How many of these a node has at most.
    pub fn perhaps_among(&self, there: Sketch) -> u32 {
        if there.0 == 0 { 0 } else { self.0.iter().filter(|image| there.0 & bit(**image) != 0).count() as u32 }
    }
}
