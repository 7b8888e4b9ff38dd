//! The configuration of a helper (the per-pod shim process), and the on-disk record by which a restarted agent finds
//! it.

use crate::cgroup::Cgroup;
use crate::spec::PodSpec;
use crate::sys;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The helper's process identity, written by the helper.
pub const RECORD_FILE: &str = "helper.json";

/// The mount point of a pod's `/dev/shm`, in the state directory. Each helper mounts its own there, in its namespace.
pub const SHM_DIR: &str = "shm";

/// The runtime's state directory, given a pod's.
pub fn state_dir(pod_dir: &Path) -> &Path {
    pod_dir.ancestors().nth(2).unwrap_or(pod_dir)
}

/// A helper's configuration file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelperConfig {
    pub spec: PodSpec,
    /// The pod's cgroup, with one child per container.
    pub cgroup: Cgroup,
    /// The cgroup of all helpers.
    pub helper_cgroup: Cgroup,
    /// COMPAT(0.1): false for helpers of format 1, which would ignore a container's custom seccomp profile.
    #[serde(default)]
    pub knows_profiles: bool,
    /// COMPAT(0.1): false for helpers of format 1, which would ignore a container's AppArmor profile and devices.
    #[serde(default)]
    pub knows_apparmor: bool,
    /// COMPAT(0.2): false for those helpers, which would ignore a container's hooks.
    #[serde(default)]
    pub knows_hooks: bool,
}

/// Identifies a helper process independently of its socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelperRecord {
    pub pid: i32,
    /// Clock ticks after boot.
    pub start_time: u64,
    pub boot_id: String,
}

impl HelperRecord {
    pub(super) fn of_self() -> HelperRecord {
        let pid = std::process::id() as i32;
        HelperRecord { pid, start_time: sys::start_time(pid).unwrap_or(0), boot_id: sys::boot_id() }
    }

    /// Whether the recorded process is still running.
    pub fn alive(&self) -> bool {
        self.boot_id == sys::boot_id() && sys::start_time(self.pid) == Some(self.start_time)
    }
}
