//! Options of a node that a kubelet has too: for the agent, and for a server's own node.

use skiff_pods::Bounds;
use skiff_types::quantity::Quantity;
use std::path::{Path, PathBuf};

#[derive(clap::Args, Clone, Debug, PartialEq)]
pub struct Settings {
    /// A directory of pods, one in each file, that this node runs by itself (static pods)
    #[arg(long, value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    /// Where device plugins register [default: /var/lib/kubelet/device-plugins; with a --data-dir of one's own, agent/kubelet/device-plugins in that]
    #[arg(long, value_name = "DIR")]
    device_plugin_dir: Option<PathBuf>,
    /// Where devices are described (Container Device Interface); of several, the last counts first
    #[arg(long, value_name = "DIR", default_values = ["/etc/cdi", "/var/run/cdi"])]
    pub cdi_spec_dir: Vec<PathBuf>,
    /// How many pods the scheduler sends here; 253 can have an address of their own
    #[arg(long, default_value_t = 110)]
    pub max_pods: u32,
    /// The size at which a container's log begins a new file
    #[arg(long, value_name = "AMOUNT", default_value = "10Mi", value_parser = size)]
    container_log_max_size: u64,
    /// How many files of a log are kept
    #[arg(long, value_name = "COUNT", default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..=1000))]
    container_log_max_files: u32,
    /// How far from its request of memory towards its limit a container comes before it is slowed down (memory.high), as 0.9 [default: never]
    #[arg(long, env = "SKIFF_MEMORY_THROTTLING_FACTOR", value_name = "SHARE", value_parser = share)]
    memory_throttling_factor: Option<f64>,
    /// Use the RuntimeDefault seccomp profile for containers that specify none [default: they are Unconfined]
    #[arg(long)]
    seccomp_default: bool,
}

fn size(text: &str) -> Result<u64, &'static str> {
    let bytes = Quantity::parse(text).ok().and_then(|amount| u64::try_from(amount.value()).ok());
    bytes.filter(|bytes| *bytes >= 64 << 10).ok_or("give an amount of at least 64Ki")
}

fn share(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|share| *share > 0.0 && *share <= 1.0).ok_or("give a number above 0, up to 1")
}

impl Settings {
    pub fn bounds(&self) -> Bounds {
        Bounds {
            log_bytes: self.container_log_max_size,
            log_files: self.container_log_max_files,
            memory_throttling: self.memory_throttling_factor,
            seccomp_default: self.seccomp_default,
        }
    }

    pub fn device_plugin_dir(&self, kubelet_dir: &Path) -> PathBuf {
        self.device_plugin_dir.clone().unwrap_or_else(|| kubelet_dir.join("device-plugins"))
    }
}
