//! Startup options of the node agent.

use super::settings;
use skiff_client::registries::PullArgs;
use skiff_ingress::Ports;
use skiff_pods::PressureConfig;
use std::path::PathBuf;

/// How an agent is started.
#[derive(Clone)]
pub struct Options {
    pub node: String,
    /// `host:port` of any server.
    pub server: String,
    pub token: Option<String>,
    pub data_dir: PathBuf,
    pub network: crate::network_args::NetworkArgs,
    /// Labels `key=value` for the node.
    pub labels: Vec<(String, String)>,
    /// Part of the names of control groups: two agents on one machine need two.
    pub cgroup: String,
    pub registries: PullArgs,
    /// Most processes and threads in a pod; 0 for no limit.
    pub pod_pids_limit: u64,
    /// Sysctls beyond the safe ones that pods may set: names, or prefixes that end in `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Where Ingresses are served.
    pub ingress: Ports,
    /// When the node is short of something, and what it does then.
    pub pressure: PressureConfig,
    pub settings: settings::Settings,
}
