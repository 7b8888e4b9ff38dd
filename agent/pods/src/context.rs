//! What all pods of a node share.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::Pod;
use skiff_runtime::Runtime;
use skiff_volumes::Mounts;
use tokio::sync::{mpsc, watch};

use crate::desired::{Desired, PodEvent, Report};
use crate::events::{Events, Occurrence};
use crate::life::addresses::Addresses;
use crate::life::allocation::Ledger;
use crate::life::fit::Occupancy;
use crate::life::lease::{Keeper, Lease};
use crate::pressure::conditions::Strain;
use crate::pressure::config::PressureConfig;
use crate::spec::bounds::Bounds;
use crate::spec::ephemeral;
use crate::spec::fields::Situation;
use crate::spec::resources::NodeCapacity;
use crate::spec::translate::identity;
use crate::storage::files::Resolver;
use crate::storage::volumes::Places;
use crate::traits::{ImageSource, NodeSource, PodIdentity, PodNetwork, RuntimeClasses, TokenSource};

/// Where things are and what the node is.
#[derive(Debug, Clone)]
pub struct PodsConfig {
    /// Records, volumes and small files of pods, a directory each. Must outlive the agent.
    pub root_dir: PathBuf,
    /// Volumes that outlive their pods, a directory each.
    pub volumes_dir: PathBuf,
    /// Seccomp profiles that pods name as `Localhost`.
    pub seccomp_dir: PathBuf,
    /// The file by which pods with `hostUsers: false` get different ids: the same for all nodes of a machine.
    pub user_ranges: PathBuf,
    /// Where the specifications of CDI are; later ones count first.
    pub cdi_dirs: Vec<PathBuf>,
    /// Container logs.
    pub log_dir: PathBuf,
    /// The node's name.
    pub node_name: String,
    /// Its addresses, the first one preferred.
    pub host_ips: Vec<String>,
    /// Addresses of the cluster's DNS; empty leaves pods with the node's resolver.
    pub cluster_dns: Vec<String>,
    /// `cluster.local`.
    pub cluster_domain: String,
    /// What the node can give.
    pub capacity: NodeCapacity,
    /// Most pods that the node admits.
    pub max_pods: u32,
    /// Most processes and threads in a pod; 0 for no limit.
    pub pod_pids_max: u64,
    /// What every container is held to.
    pub bounds: Bounds,
    /// Sysctls beyond the safe ones that pods may set: names, or prefixes that end in `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// When the node is short of something, and what it does then.
    pub pressure: PressureConfig,
}

/// What the pods need from outside.
#[derive(Clone)]
pub struct PodsDeps {
    /// Containers.
    pub runtime: Runtime,
    /// What pods mean by their `runtimeClassName`.
    pub classes: Arc<dyn RuntimeClasses>,
    /// Labels and extended resources, for admission.
    pub node: Arc<dyn NodeSource>,
    /// What device plugins offer.
    pub devices: skiff_devices::Devices,
    /// What drivers have prepared for ResourceClaims.
    pub claims: Arc<skiff_devices::Claims>,
    /// Addresses.
    pub network: Arc<dyn PodNetwork>,
    /// Volumes of drivers and servers.
    pub mounts: Arc<Mounts>,
    /// Service account tokens.
    pub tokens: Arc<dyn TokenSource>,
    /// Images.
    pub images: Arc<dyn ImageSource>,
    /// Leave to run what must never run twice.
    pub lease: watch::Receiver<Lease>,
}

/// Shared by all tasks.
pub struct Context {
    /// Where and what.
    pub config: PodsConfig,
    /// From outside.
    pub deps: PodsDeps,
    /// The newest level.
    pub desired: watch::Receiver<Arc<Desired>>,
    /// News.
    pub reports: mpsc::Sender<Report>,
    /// What the pods have of the node.
    pub ledger: watch::Sender<Ledger>,
    /// The pods that count for admission.
    pub occupancy: Occupancy,
    /// What the node is short of, and who has to go for it.
    pub strain: watch::Sender<Strain>,
    /// What events were told lately.
    pub events: Mutex<Events>,
}

impl Context {
    /// The newest level, as it is now.
    pub fn now(&self) -> Arc<Desired> {
        self.desired.borrow().clone()
    }

    /// A pod's view of the fencing lease. The node requests renewals for as long as one exists.
    pub fn keeper(&self, pod: &Pod) -> Keeper {
        Keeper::new(self.deps.lease.clone(), self.desired.clone(), pod)
    }

    /// Where a pod's volumes are; `own`: its directory for those that end with it.
    pub fn places<'a>(&'a self, own: &'a Path, now: &'a Desired) -> Places<'a> {
        let kubelet = &self.deps.mounts.dir;
        Places { own, kubelet, kept: &self.config.volumes_dir, node: &self.config.node_name, volumes: &now.volumes }
    }

    /// The addresses of a pod in the node's network.
    pub fn host_ips(&self) -> Option<Addresses> {
        Some(Addresses(self.config.host_ips.iter().filter_map(|one| one.parse().ok()).collect()))
            .filter(|all| !all.0.is_empty())
    }

    /// What the node knows about a pod.
    pub fn situation(&self, pod_ip: Option<&Addresses>) -> Situation {
        Situation {
            node_name: self.config.node_name.clone(),
            host_ips: self.config.host_ips.clone(),
            pod_ips: pod_ip.map(Addresses::texts).unwrap_or_default(),
        }
    }

    /// The node's resolver.
    pub fn host_resolver(&self) -> Resolver {
        Resolver::of_host()
    }

    /// Tells an event. `container`: none for the pod itself; other lists than the main one are told by the pod's object.
    pub async fn event(&self, pod: &Pod, container: Option<&str>, warning: bool, reason: &str, message: String) {
        let id = identity(pod);
        let init = |name: &str| {
            pod.spec
                .iter()
                .flat_map(|spec| spec.init_containers.iter().flatten())
                .any(|container| container.name == name)
        };
        let ephemeral = |name: &str| pod.spec.as_ref().is_some_and(|spec| ephemeral::find(spec, name).is_some());
        let field_path = container.map_or(String::new(), |name| {
            let list = match name {
                name if init(name) => "initContainers",
                name if ephemeral(name) => "ephemeralContainers",
                _ => "containers",
            };
            format!("spec.{list}{{{name}}}")
        });
        let told = Occurrence { pod: id, field_path, warning, reason: reason.to_owned(), message };
        if let Some(event) = self.counted(told) {
            let _ = self.reports.send(Report::Event(event)).await;
        }
    }

    /// Tells an event about the node itself.
    pub async fn node_event(&self, warning: bool, reason: &str, message: String) {
        let name = self.config.node_name.clone();
        // In events a Node goes by its name for a UID, too, as the kubelet has it.
        let node = PodIdentity { namespace: String::new(), name: name.clone(), uid: name };
        let told = Occurrence { pod: node, field_path: String::new(), warning, reason: reason.to_owned(), message };
        if let Some(event) = self.counted(told) {
            let _ = self.reports.send(Report::Event(PodEvent { name: String::new(), ..event })).await;
        }
    }

    fn counted(&self, told: Occurrence) -> Option<PodEvent> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).take(told, now_ms())
    }
}

/// Milliseconds since the epoch.
pub fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as u64
}
