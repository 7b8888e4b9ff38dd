//! The cached pod spec: the template fields that the control plane reads. Pods of one template share one copy.

use crate::devices::DeviceClaim;
use crate::metadata::Labels;
use k8s_openapi::api::core::v1::{
    Affinity, ContainerPort, PersistentVolumeClaimTemplate, PodSchedulingGate, ResourceRequirements, Toleration,
    TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

/// The spec fields that scheduling, eviction, quotas and endpoints read. It serializes as in the API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_deadline_seconds: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Box<Affinity>>,
    pub containers: Vec<Container>,
    /// Whether it uses the node's network namespace and address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub init_containers: Vec<Container>,
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub node_selector: Labels,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub overhead: BTreeMap<String, Quantity>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preemption_policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduler_name: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scheduling_gates: Vec<PodSchedulingGate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subdomain: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    #[serde(skip_serializing)]
    pub restart_policy: Option<String>,
    #[serde(skip_serializing)]
    pub termination_grace_period_seconds: Option<i64>,
    /// Per-pod fields, which are moved out before the rest is interned.
    #[serde(skip_serializing)]
    pub(crate) node_name: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) hostname: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) volumes: Vec<Volume>,
    #[serde(skip_serializing)]
    pub(crate) resource_claims: Vec<DeviceClaim>,
}

impl PodSpec {
    /// The ports of the containers that keep running, which include sidecars.
    pub fn ports(&self) -> impl Iterator<Item = &ContainerPort> {
        let sidecars = self.init_containers.iter().filter(|init| init.restart_policy.as_deref() == Some("Always"));
        self.containers.iter().chain(sidecars).flat_map(|container| &container.ports)
    }

    /// The number of the first port with each name and protocol.
    pub fn named_ports(&self) -> BTreeMap<(&str, &str), i32> {
        let mut numbers = BTreeMap::new();
        for port in self.ports() {
            if let Some(name) = port.name.as_deref() {
                numbers.entry((name, port.protocol.as_deref().unwrap_or("TCP"))).or_insert(port.container_port);
            }
        }
        numbers
    }

    /// Moves out the mounts of all containers. Their names differ between the pods of one template.
    pub(crate) fn take_mounts(&mut self) -> Vec<Mount> {
        let containers = self.containers.iter_mut().chain(&mut self.init_containers);
        containers.flat_map(|container| std::mem::take(&mut container.volume_mounts)).collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Mount {
    name: String,
    read_only: bool,
}

pub(crate) fn writes_host_path(mounts: &[Mount], volumes: &[Volume]) -> bool {
    let on_host: BTreeSet<_> =
        volumes.iter().filter(|volume| volume.host_path.is_some()).map(|volume| &volume.name).collect();
    mounts.iter().any(|mount| !mount.read_only && on_host.contains(&mount.name))
}

/// The fields of a volume that show where its data is.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Volume {
    name: String,
    persistent_volume_claim: Option<Claim>,
    ephemeral: Option<Ephemeral>,
    host_path: Option<serde::de::IgnoredAny>,
    pub empty_dir: Option<serde::de::IgnoredAny>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Ephemeral {
    volume_claim_template: PersistentVolumeClaimTemplate,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Claim {
    claim_name: String,
}

impl Volume {
    /// The name and template of its ephemeral PVC, if it has one.
    pub fn template(&self, pod: &str) -> Option<(Box<str>, PersistentVolumeClaimTemplate)> {
        let template = self.ephemeral.as_ref()?.volume_claim_template.clone();
        Some((format!("{pod}-{}", self.name).into(), template))
    }

    /// The name of its PVC, in a pod with this name.
    pub fn claim(self, pod: &str) -> Option<Box<str>> {
        let ephemeral_claim = self.ephemeral.map(|_| format!("{pod}-{}", self.name));
        self.persistent_volume_claim.map(|claim| claim.claim_name).or(ephemeral_claim).map(String::into_boxed_str)
    }
}

/// A container, or an init container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Container {
    #[serde(skip_serializing)]
    pub image: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<ContainerPort>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_policy: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) volume_mounts: Vec<Mount>,
}

// It contains no floats, so equality is reflexive.
impl Eq for PodSpec {}

/// Hashes the fields that usually differ between specs.
impl Hash for PodSpec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.node_selector, self.priority, &self.scheduler_name, &self.subdomain).hash(state);
        for container in self.containers.iter().chain(&self.init_containers) {
            container.image.hash(state);
            for port in &container.ports {
                (&port.name, port.container_port, port.host_port).hash(state);
            }
            let resources = container
                .resources
                .iter()
                .flat_map(|resources| [&resources.requests, &resources.limits])
                .flatten()
                .flatten();
            for (name, amount) in resources {
                (name, &amount.0).hash(state);
            }
        }
        for toleration in &self.tolerations {
            (&toleration.key, &toleration.effect, toleration.toleration_seconds).hash(state);
        }
    }
}
