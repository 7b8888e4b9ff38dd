//! Persistent record of which device plugin devices are assigned to which containers. Containers that run concurrently
//! never share a device, regardless of plugin preferences.

use crate::pb::Allocation;
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// Identifies a container across restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceOwner {
    /// Its pod's UID.
    pub pod: String,
    pub container: String,
    /// An init container exits before the next container starts, which reuses its devices. The scheduler counts them
    /// once.
    pub is_init: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeviceAssignment {
    pub holder: DeviceOwner,
    pub resource: String,
    pub ids: Vec<String>,
    pub allocation: Allocation,
    /// The plugin requires `PreStartContainer` before every start.
    pub pre_start: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    boot_id: String,
    /// Every resource ever advertised on this node. A container that requests one waits for its plugin.
    pub resources: BTreeSet<String>,
    pub holdings: Vec<DeviceAssignment>,
}

/// The devices available to a container.
pub struct Candidates {
    /// Devices that the pod already has. They are chosen first.
    pub inherited: Vec<String>,
    pub free: Vec<String>,
}

impl Ledger {
    /// Loads the saved ledger. A reboot clears all assignments, because device files may have changed.
    pub fn load(file: &Path, boot_id: String) -> Ledger {
        let saved = std::fs::read(file).ok().and_then(|json| skiff_json::from_slice(&json).ok());
        let saved: Ledger = saved.unwrap_or_default();
        if saved.boot_id == boot_id { saved } else { Ledger { boot_id, holdings: Vec::new(), ..saved } }
    }

    pub fn save(&self, file: &Path) -> io::Result<()> {
        // If a power failure lost a resource name, containers that request it would start without devices.
        AtomicFile::new(file, Durability::Durable).write(&skiff_json::to_vec(self)?)
    }

    pub fn candidates(&self, pod: &str, resource: &str, healthy: &BTreeSet<String>) -> Candidates {
        let mut in_use = BTreeSet::new();
        let mut reusable = BTreeSet::new();
        for assignment in self.holdings.iter().filter(|assignment| assignment.resource == resource) {
            let set =
                if assignment.holder.pod == pod && assignment.holder.is_init { &mut reusable } else { &mut in_use };
            set.extend(&assignment.ids);
        }

        let (inherited, free) =
            healthy.iter().filter(|id| !in_use.contains(id)).cloned().partition(|id| reusable.contains(id));
        Candidates { inherited, free }
    }
}

impl Candidates {
    /// Picks up to `count` devices, honouring the plugin's preferences among the free ones.
    pub fn choose(self, count: usize, preferred: &BTreeSet<String>) -> Vec<String> {
        let (preferred_ids, other_ids): (Vec<_>, Vec<_>) = self.free.into_iter().partition(|id| preferred.contains(id));
        self.inherited.into_iter().chain(preferred_ids).chain(other_ids).take(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_inherited_then_preferred_then_free_devices() {
        let ids = |letters: &str| letters.chars().map(String::from).collect::<BTreeSet<_>>();
        let check = |held: &[(&str, bool, &str)], preferred: &str, expected: &str| {
            let holding = |&(pod, is_init, letters): &(&str, bool, &str)| DeviceAssignment {
                holder: DeviceOwner { pod: pod.into(), container: String::new(), is_init },
                resource: "r".into(),
                ids: ids(letters).into_iter().collect(),
                allocation: Allocation::default(),
                pre_start: false,
            };
            let ledger = Ledger { holdings: held.iter().map(holding).collect(), ..Ledger::default() };

            assert_eq!(ledger.candidates("own", "r", &ids("abcd")).choose(2, &ids(preferred)).concat(), expected);
        };

        check(&[], "", "ab");
        check(&[], "dx", "da");
        check(&[("other", false, "a"), ("other", true, "b")], "ab", "cd");
        check(&[("own", true, "d")], "bc", "db");
        check(&[("own", true, "cd"), ("own", false, "c")], "", "da");
        check(&[("other", false, "abc")], "", "d");
    }
}
