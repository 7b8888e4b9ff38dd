//! A pod helper's configuration, and the record by which a restarted agent finds the helper.

use crate::cgroup::Cgroup;
use crate::spec::PodSpec;
use crate::sys;
use serde::{Deserialize, Serialize};

/// The helper's identity, written by itself.
pub const RECORD_FILE: &str = "helper.json";

/// The pod's `/dev/shm`, mounted in the helper's namespace only.
pub const SHM_DIR: &str = "shm";

/// What a helper is told on disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelperConfig {
    pub spec: PodSpec,
    /// The pod's group: parent of one a container.
    pub cgroup: Cgroup,
    /// Where helpers live.
    pub helper_cgroup: Cgroup,
    /// False for a helper of an earlier version, which would pass over a container's own seccomp profile.
    #[serde(default)]
    pub knows_profiles: bool,
    /// The same of its AppArmor profile, and of its devices.
    #[serde(default)]
    pub knows_apparmor: bool,
}

/// What identifies a helper, beyond its socket.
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

    /// The process is still that one.
    pub fn alive(&self) -> bool {
        self.boot_id == sys::boot_id() && sys::start_time(self.pid) == Some(self.start_time)
    }
}
