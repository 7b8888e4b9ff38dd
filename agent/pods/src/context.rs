//! Configuration, dependencies and state shared by all pods of a node.

use crate::build_caches::BuildCaches;
use crate::desired::DesiredState;
use crate::events::PodEvent;
use crate::events::{EventRecorder, Occurrence};
use crate::kept_logs::KeptLogs;
use crate::life::addresses::PodIps;
use crate::life::allocation::AllocationLedger;
use crate::life::exclusion::RunningPods;
use crate::life::fit::Occupancy;
use crate::life::lease::{Lease, LeaseHolder};
use crate::logging::{self, FailureLimiter};
use crate::pressure::conditions::PressureState;
use crate::pressure::config::PressureConfig;
use crate::pressure::shortage_log::ShortageLog;
use crate::report::Report;
use crate::spec::bounds::ContainerDefaults;
use crate::spec::ephemeral;
use crate::spec::fields::DownwardContext;
use crate::spec::resources::NodeCapacity;
use crate::spec::translate::identity;
use crate::storage::etc_files::ResolvConf;
use crate::traits::{ImageSource, NodeSource, PodIdentity, PodNetwork, RuntimeClasses, TokenSource};
use crate::volumes::VolumeRoots;
use crate::volumes::var_log::VarLog;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_runtime::Runtime;
use skiff_volumes::VolumeManager;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Paths and node settings for the pod manager.
#[derive(Debug, Clone)]
pub struct PodsConfig {
    /// One directory per pod, for its record, volumes and small files. Must persist across agent restarts.
    pub root_dir: PathBuf,
    /// One directory per persistent volume.
    pub volumes_dir: PathBuf,
    /// How long the data of a deleted or moved volume is kept.
    pub trash_retention: std::time::Duration,
    /// Directory of `Localhost` seccomp profiles.
    pub seccomp_dir: PathBuf,
    /// File that allocates ID ranges to pods with `hostUsers: false`, shared by all nodes on a machine.
    pub user_ranges: PathBuf,
    /// CDI spec directories. Later ones take precedence.
    pub cdi_dirs: Vec<PathBuf>,
    /// Container logs.
    pub log_dir: PathBuf,
    /// The directory in which log collectors find them.
    pub var_log: VarLog,
    /// The logs of earlier runs and deleted pods.
    pub kept_logs: KeptLogs,
    /// Whether volumes are also mounted in the kubelet directory, for backup tools.
    pub exposes_volumes: bool,
    /// The node's name.
    pub node_name: String,
    /// The node's addresses, primary first.
    pub host_ips: Vec<String>,
    /// Cluster DNS addresses. If empty, pods use the node's resolver.
    pub cluster_dns: Vec<String>,
    /// `cluster.local`.
    pub cluster_domain: String,
    /// The node's resource capacity.
    pub capacity: NodeCapacity,
    /// Maximum number of pods.
    pub max_pods: u32,
    /// Maximum processes and threads per pod; 0 for no limit.
    pub pod_pids_max: u64,
    /// Limits applied to every container.
    pub bounds: ContainerDefaults,
    /// Additional sysctls that pods may set: names, or prefixes followed by `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// The data directory of `skiff build`, whose cache is freed when the disk is full.
    pub build_dir: Option<PathBuf>,
    /// Node pressure and eviction settings.
    pub pressure: PressureConfig,
}

/// External dependencies of the pod manager.
#[derive(Clone)]
pub struct PodsDeps {
    /// The container runtime.
    pub runtime: Runtime,
    /// Resolves `runtimeClassName`.
    pub classes: Arc<dyn RuntimeClasses>,
    /// Labels and extended resources, for admission.
    pub node: Arc<dyn NodeSource>,
    /// Devices from device plugins.
    pub devices: skiff_devices::DeviceManager,
    /// ResourceClaims prepared by DRA drivers.
    pub claims: Arc<skiff_devices::ClaimManager>,
    /// Attaches pods to the network.
    pub network: Arc<dyn PodNetwork>,
    /// Mounts CSI and network volumes.
    pub mounts: Arc<VolumeManager>,
    /// Service account tokens.
    pub tokens: Arc<dyn TokenSource>,
    /// Pulls images.
    pub images: Arc<dyn ImageSource>,
    /// The fencing lease, required by pods that must never run twice.
    pub lease: watch::Receiver<Lease>,
}

/// State shared by all pod tasks.
pub struct Context {
    pub config: PodsConfig,
    pub deps: PodsDeps,
    /// The latest desired state.
    pub desired: watch::Receiver<Arc<DesiredState>>,
    /// Outgoing status updates and events.
    pub reports: mpsc::Sender<Report>,
    /// The node resources allocated to pods.
    pub ledger: watch::Sender<AllocationLedger>,
    /// The pods that count for admission.
    pub occupancy: Occupancy,
    /// The pods that hold their names and volumes.
    pub running: RunningPods,
    /// Current node pressure, and the pods selected for eviction.
    pub strain: watch::Sender<PressureState>,
    pub shortages: Arc<ShortageLog>,
    /// Recently reported events.
    pub events: Mutex<EventRecorder>,
    /// Recently logged failures.
    pub failures: Mutex<FailureLimiter>,
    /// Wakes the task that protects the images of kept layers.
    pub kept_layers_evicted: tokio::sync::Notify,
    /// The UIDs of the pods whose kept layers an eviction is about to delete. No successor may take those over.
    pub doomed_layers: Mutex<BTreeSet<String>>,
    pub build_caches: Arc<BuildCaches>,
}

impl Context {
    /// A snapshot of the latest desired state.
    pub fn now(&self) -> Arc<DesiredState> {
        self.desired.borrow().clone()
    }

    /// A pod's view of the fencing lease. The node requests renewals for as long as one exists.
    pub fn lease_holder(&self, pod: &Pod) -> LeaseHolder {
        LeaseHolder::new(self.deps.lease.clone(), self.desired.clone(), pod)
    }

    /// The volume locations of a pod. `pod_dir` is its directory for ephemeral volumes.
    pub fn places<'a>(&'a self, pod_dir: &'a Path, desired: &'a DesiredState) -> VolumeRoots<'a> {
        let kubelet = &self.deps.mounts.dir;
        VolumeRoots {
            own: pod_dir,
            kubelet,
            var_log: &self.config.var_log,
            persistent: &self.config.volumes_dir,
            node: &self.config.node_name,
            volumes: &desired.volumes,
        }
    }

    /// The addresses of a host-network pod.
    pub fn host_ips(&self) -> Option<PodIps> {
        let ips = PodIps(self.config.host_ips.iter().filter_map(|ip| ip.parse().ok()).collect());
        Some(ips).filter(|ips| !ips.0.is_empty())
    }

    /// The runtime values for a pod's downward API fields.
    pub fn situation(&self, pod_ip: Option<&PodIps>) -> DownwardContext {
        DownwardContext {
            node_name: self.config.node_name.clone(),
            host_ips: self.config.host_ips.clone(),
            pod_ips: pod_ip.map(PodIps::texts).unwrap_or_default(),
        }
    }

    /// The node's resolver.
    pub fn host_resolver(&self) -> ResolvConf {
        ResolvConf::of_host()
    }

    /// Logs and reports a pod event, or a container event if `container` is set. Call it in the pod's span.
    pub async fn event(&self, pod: &Pod, container: Option<&str>, warning: bool, reason: &str, message: String) {
        if warning {
            self.log_failure(pod, container, reason, &message);
        } else {
            tracing::debug!(container, reason, "{}", logging::one_line(&message));
        }
        self.report_event(pod, container, warning, reason, message).await;
    }

    /// Logs a pod's failure, at the debug level if it is a repetition. Call it in the pod's span.
    pub fn log_failure(&self, pod: &Pod, container: Option<&str>, reason: &str, message: &str) {
        let message = logging::one_line(message);
        let subject = format!("{}/{}/{reason}", identity(pod).uid, container.unwrap_or_default());
        let now = std::time::Instant::now();

        let is_new = self.failures.lock().admit(subject, &message, now);
        if is_new {
            tracing::info!(container, reason, "{message}");
        } else {
            tracing::debug!(container, reason, "{message}");
        }
    }

    /// Reports an event that the caller logs in another form. The field path is derived from the pod spec.
    pub async fn report_event(&self, pod: &Pod, container: Option<&str>, warning: bool, reason: &str, message: String) {
        let id = identity(pod);
        let is_init = |name: &str| {
            pod.spec
                .iter()
                .flat_map(|spec| spec.init_containers.iter().flatten())
                .any(|container| container.name == name)
        };
        let is_ephemeral = |name: &str| pod.spec.as_ref().is_some_and(|spec| ephemeral::find(spec, name).is_some());

        let field_path = container.map_or(String::new(), |name| {
            let list = match name {
                name if is_init(name) => "initContainers",
                name if is_ephemeral(name) => "ephemeralContainers",
                _ => "containers",
            };
            format!("spec.{list}{{{name}}}")
        });

        let occurrence = Occurrence { pod: id, field_path, warning, reason: reason.to_owned(), message };
        if let Some(event) = self.correlate(occurrence) {
            let _ = self.reports.send(Report::Event(event)).await;
        }
    }

    /// Reports an event about the node.
    pub async fn node_event(&self, warning: bool, reason: &str, message: String) {
        let name = self.config.node_name.clone();
        // As in the kubelet, Node events use the node name as the UID.
        let node = PodIdentity { namespace: String::new(), name: name.clone(), uid: name };
        let occurrence =
            Occurrence { pod: node, field_path: String::new(), warning, reason: reason.to_owned(), message };
        if let Some(event) = self.correlate(occurrence) {
            let _ = self.reports.send(Report::Event(PodEvent { name: String::new(), ..event })).await;
        }
    }

    fn correlate(&self, occurrence: Occurrence) -> Option<PodEvent> {
        self.events.lock().record(occurrence, now_ms())
    }
}

/// Milliseconds since the epoch.
pub fn now_ms() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_millis() as u64
}
