//! Startup options of the node agent.

use super::settings;
use skiff_images::registries::PullArgs;
use skiff_ingress::Ports;
use skiff_pods::PressureConfig;
use std::path::PathBuf;

/// Agent startup options.
#[derive(Clone)]
pub struct Options {
    pub node: String,
    /// `host:port` of any server.
    pub server: String,
    pub token: Option<String>,
    pub data_dir: PathBuf,
    pub network: crate::flags::network_args::NetworkArgs,
    /// Labels `key=value` for the node.
    pub labels: Vec<(String, String)>,
    /// Taints `key[=value]:Effect` that the node gets when it joins.
    pub taints: Vec<String>,
    /// The cgroup name component. Two agents on one host need different values.
    pub cgroup: String,
    pub registries: PullArgs,
    /// Maximum number of processes and threads in a pod; 0 for no limit.
    pub pod_pids_limit: u64,
    /// Additional sysctls that pods may set: names, or prefixes followed by `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Ingress listener ports.
    pub ingress: Ports,
    /// Node-pressure thresholds and eviction settings.
    pub pressure: PressureConfig,
    pub settings: settings::NodeSettings,
}
