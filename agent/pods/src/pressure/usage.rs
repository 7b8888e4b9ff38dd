//! What the pods of a node have of a resource. For a disk that means to walk through their files, so it is asked only when somebody has to go.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;
use serde_json::json;
use skiff_api::admission::limits::pod_total;
use skiff_runtime::Pod as RuntimePod;
use skiff_types::quantity::Quantity;

use crate::context::PodsConfig;
use crate::objects::Key;
use crate::pressure::ranking::{Candidate, ContainerUsage};
use crate::pressure::signals::Resource;
use crate::spec::critical::is_critical;
use crate::spec::resources::overhead;
use crate::spec::translate::{PodPaths, identity};
use crate::storage::disk_usage::DiskUsage;
use crate::storage::local_storage::Usage;
use crate::streams::visible::{Directory, VisiblePod};

/// Every pod that may be evicted: it runs, and nobody has ended it yet.
pub fn candidates(config: &PodsConfig, directory: &Directory, resource: Resource) -> Vec<Candidate> {
    let pods = directory.all().into_iter().filter(|(_, pod)| !pod.is_over && !is_critical(&pod.object));
    pods.filter_map(|(key, pod)| {
        let made = pod.made.as_ref()?;
        let paths = PodPaths::new(&config.root_dir, &config.log_dir, &identity(&pod.object));
        Some(candidate(key, &pod, made, &paths, resource))
    })
    .collect()
}

fn candidate(key: Key, pod: &VisiblePod, made: &RuntimePod, paths: &PodPaths, resource: Resource) -> Candidate {
    let (used, containers) = used(pod, made, paths, resource);
    let spec = pod.object.spec.clone().unwrap_or_default();
    let requested = pod_total(&json!(*pod.object), "requests").get(resource.name()).map_or(0, Quantity::value);
    let requested = requested.saturating_add(overhead(&pod.object, resource.name()));
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten()).filter_map(|container| {
        let (name, used) = (container.name.clone(), *containers.get(&container.name)?);
        Some(ContainerUsage { name, used, requested: request(container, resource) })
    });
    Candidate {
        key,
        uid: pod.uid.clone(),
        priority: spec.priority.unwrap_or(0),
        used,
        requested: u64::try_from(requested).unwrap_or(0),
        containers: containers.collect(),
    }
}

/// By the pod as a whole, and by its containers where they are told apart.
fn used(pod: &VisiblePod, made: &RuntimePod, paths: &PodPaths, resource: Resource) -> (u64, BTreeMap<String, u64>) {
    let of_disk = |part: fn(DiskUsage) -> u64| {
        let spec = pod.object.spec.as_ref();
        let volumes =
            spec.into_iter().flat_map(|spec| spec.volumes.iter().flatten()).map(|volume| volume.name.as_str());
        let usage = Usage::measure(volumes, made, paths);
        (part(usage.total()), usage.containers.into_iter().map(|(name, usage)| (name, part(usage))).collect())
    };
    match resource {
        Resource::Memory => {
            let running = pod.containers.iter().filter_map(|(name, container)| {
                Some((name.clone(), made.container_stats(container.running.as_ref()?).working_set_bytes))
            });
            (made.stats().working_set_bytes, running.collect())
        }
        Resource::Storage => of_disk(|usage| usage.bytes),
        Resource::Inodes => (of_disk(|usage| usage.inodes).0, BTreeMap::new()),
        Resource::Pids => (made.stats().pids, BTreeMap::new()),
    }
}

fn request(container: &Container, resource: Resource) -> Quantity {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let request = requests.and_then(|requests| Quantity::parse(&requests.get(resource.name())?.0).ok());
    request.unwrap_or(Quantity::ZERO)
}
