//! Measures per-pod resource usage for eviction. Disk usage requires a file walk, so it is measured only when a pod
//! must be evicted.

use crate::context::PodsConfig;
use crate::objects::Key;
use crate::pressure::ranking::{Candidate, ContainerUsage};
use crate::pressure::signals::Resource;
use crate::spec::critical::is_critical;
use crate::spec::resources::{has_claim, overhead};
use crate::spec::translate::{PodPaths, identity};
use crate::storage::disk_usage::{DiskUsage, deleted_but_open};
use crate::storage::local_storage::StorageUsage;
use crate::streams::directory::{PodDirectory, PodSnapshot};
use k8s_openapi::api::core::v1::Container;
use skiff_json::json;
use skiff_objects::pod_resources::pod_total;
use skiff_runtime::Pod as RuntimePod;
use skiff_types::quantity::Quantity;
use std::collections::BTreeMap;

/// All evictable pods: running and not critical. A terminating pod counts only for a disk, because its files
/// stay for a grace period of any length.
pub fn candidates(config: &PodsConfig, directory: &PodDirectory, resource: Resource) -> Vec<Candidate> {
    let is_evictable = |pod: &PodSnapshot| (resource.is_disk() || !pod.is_terminating) && !is_critical(&pod.object);
    let pods = directory.all().into_iter().filter(|(_, pod)| is_evictable(pod));
    pods.filter_map(|(key, pod)| {
        let sandbox = pod.sandbox.as_ref()?;
        let paths = PodPaths::new(&config.root_dir, &config.log_dir, &identity(&pod.object));
        Some(candidate(key, &pod, sandbox, &paths, resource))
    })
    .collect()
}

fn candidate(key: Key, pod: &PodSnapshot, sandbox: &RuntimePod, paths: &PodPaths, resource: Resource) -> Candidate {
    let (used, containers) = measure_usage(pod, sandbox, paths, resource);
    let spec = pod.object.spec.clone().unwrap_or_default();
    let requested = pod_total(&json!(*pod.object), "requests").get(resource.name()).map_or(0, Quantity::value);
    let requested = requested.saturating_add(overhead(&pod.object, resource.name()));

    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten()).filter_map(|container| {
        let name = container.name.clone();
        let used = *containers.get(&container.name)?;
        Some(ContainerUsage { name, used, requested: request(container, resource) })
    });

    Candidate {
        key,
        uid: pod.uid.clone(),
        priority: spec.priority.unwrap_or(0),
        used,
        grown: 0,
        has_data: has_claim(&pod.object),
        requested: u64::try_from(requested).unwrap_or(0),
        containers: containers.collect(),
        kept_layers: Vec::new(),
    }
}

/// The pod's total usage, and per-container usage where available.
fn measure_usage(
    pod: &PodSnapshot,
    sandbox: &RuntimePod,
    paths: &PodPaths,
    resource: Resource,
) -> (u64, BTreeMap<String, u64>) {
    let disk_usage = |metric: fn(DiskUsage) -> u64| {
        let spec = pod.object.spec.as_ref();
        let volumes =
            spec.into_iter().flat_map(|spec| spec.volumes.iter().flatten()).map(|volume| volume.name.as_str());
        let usage = StorageUsage::measure(volumes, sandbox, paths);
        let deleted = deleted_but_open(&sandbox.cgroup().pids(), &paths.dir);
        (
            metric(usage.total()) + metric(deleted),
            usage.containers.into_iter().map(|(name, usage)| (name, metric(usage))).collect(),
        )
    };

    match resource {
        Resource::Memory => {
            let running = pod.containers.iter().filter_map(|(name, container)| {
                Some((name.clone(), sandbox.container_cgroup(container.running.as_ref()?).held_memory().bytes()))
            });
            (sandbox.cgroup().held_memory().bytes(), running.collect())
        }
        Resource::Storage => disk_usage(|usage| usage.bytes),
        Resource::Inodes => (disk_usage(|usage| usage.inodes).0, BTreeMap::new()),
        Resource::Pids => (sandbox.stats().pids, BTreeMap::new()),
    }
}

fn request(container: &Container, resource: Resource) -> Quantity {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let request = requests.and_then(|requests| Quantity::parse(&requests.get(resource.name())?.0).ok());
    request.unwrap_or(Quantity::ZERO)
}
