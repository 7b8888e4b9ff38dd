//! Kubelet-equivalent node flags, shared by `skiff agent` and a server's embedded agent.

use skiff_pods::{ContainerDefaults, KeptLogs};
use skiff_types::duration::parse_or_seconds as duration;
use skiff_types::quantity::Quantity;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(clap::Args, Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// Directory of static pod manifests, one pod per file
    #[arg(long, value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    /// Directory in which device plugins register [default: /var/lib/kubelet/device-plugins, or
    /// agent/kubelet/device-plugins under a custom --data-dir]
    #[arg(long, value_name = "DIR")]
    device_plugin_dir: Option<PathBuf>,
    /// Directory of Container Device Interface (CDI) specs; if repeated, the last takes precedence
    #[arg(long, value_name = "DIR", default_values = ["/etc/cdi", "/var/run/cdi"])]
    pub cdi_spec_dir: Vec<PathBuf>,
    /// Port of the kubelet API, which monitoring systems scrape; 0 disables it
    #[arg(long, value_name = "PORT", default_value_t = 10250)]
    pub kubelet_port: u16,
    /// Port of kube-proxy's /healthz and /livez, which external load balancers check; 0 disables it
    #[arg(long, value_name = "PORT", default_value_t = 10256)]
    pub proxy_health_port: u16,
    /// Maximum number of pods on this node; at most 253 can have a pod IP
    #[arg(long, default_value_t = 110)]
    pub max_pods: u32,
    /// Size at which a container log file is rotated
    #[arg(long, value_name = "AMOUNT", default_value = "10Mi", value_parser = size)]
    container_log_max_size: u64,
    /// Maximum number of log files per container
    #[arg(long, value_name = "COUNT", default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..=1000))]
    container_log_max_files: u32,
    /// How long this node keeps the logs of deleted pods and earlier runs; 0 keeps none
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration)]
    kept_log_retention: Duration,
    /// Maximum total size of those logs
    #[arg(long, value_name = "AMOUNT", default_value = "512Mi", value_parser = size)]
    kept_log_max_size: u64,
    /// Fraction of the range from memory request to limit at which a container is throttled (memory.high), e.g. 0.9
    /// [default: no throttling]
    #[arg(long, env = "SKIFF_MEMORY_THROTTLING_FACTOR", value_name = "SHARE", value_parser = share)]
    memory_throttling_factor: Option<f64>,
    /// Use the RuntimeDefault seccomp profile for containers that specify none [default: Unconfined]
    #[arg(long)]
    seccomp_default: bool,
    /// How long this node keeps the data of a deleted or moved volume, if it has the space
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
    pub volume_trash_retention: Duration,
}

fn size(text: &str) -> Result<u64, &'static str> {
    let bytes = Quantity::parse(text).ok().and_then(|amount| u64::try_from(amount.value()).ok());
    bytes.filter(|bytes| *bytes >= 64 << 10).ok_or("expected a quantity of at least 64Ki")
}

fn share(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|share| *share > 0.0 && *share <= 1.0).ok_or("expected a number above 0 and at most 1")
}

impl NodeSettings {
    pub fn container_defaults(&self) -> ContainerDefaults {
        ContainerDefaults {
            log_bytes: self.container_log_max_size,
            log_files: self.container_log_max_files,
            memory_throttling: self.memory_throttling_factor,
            seccomp_default: self.seccomp_default,
        }
    }

    pub fn kept_logs(&self, dir: PathBuf) -> KeptLogs {
        KeptLogs::new(dir, self.kept_log_retention, self.kept_log_max_size)
    }

    pub fn device_plugin_dir(&self, kubelet_dir: &Path) -> PathBuf {
        self.device_plugin_dir.clone().unwrap_or_else(|| kubelet_dir.join("device-plugins"))
    }
}
