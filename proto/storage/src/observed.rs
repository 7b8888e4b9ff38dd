//! What Ceph and the nodes report, and the capacity that follows from it.

use crate::replicated::{MONITOR_PORT, OSD_PORTS};
use crate::spec::{COPIES, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The prefix of the image of a deleted volume.
pub const DELETED: &str = "skiff-deleted-";
/// The prefix of an image in the trash. COMPAT(0.3): that release takes it for a user's volume, and keeps it.
pub const TRASH: &str = "skiff-trash-";
/// The prefix of the images and snapshots that a node uses for a backup or a clone.
pub const TEMPORARY: &str = "skiff-temporary-";

/// Ceph warns at 85 % of an OSD, stops rebuilding at 90 % and stops writes at 95 %.
const USABLE_PERCENT: u64 = 80;
/// An OSD's own database and log.
const OVERHEAD_BYTES: u64 = 512 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CephState {
    pub monitors: BTreeSet<String>,
    pub quorum: BTreeSet<String>,
    /// By UUID.
    pub osds: BTreeMap<String, OsdState>,
    /// Empty without the pool.
    pub groups: Vec<PlacementGroup>,
    /// The bytes that each image and its snapshots may come to use. `None` if the pool cannot be read.
    pub images: Option<BTreeMap<String, u64>>,
    /// The messages of Ceph's health checks, by their code.
    pub checks: BTreeMap<String, String>,
    /// The Ceph release that all OSDs run, if the cluster does not require it yet.
    pub new_release: Option<String>,
    /// Whether the monitors elect the first one in their map, even if another one does not reach it.
    pub elects_by_rank: bool,
    /// `None` from an agent that runs no manager.
    pub managers: Option<Managers>,
}

/// Each manager has the name of the monitor beside it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Managers {
    pub active: Option<String>,
    pub standbys: Vec<String>,
    /// The image of the client that observed this, if it has no manager.
    pub missing_from_image: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OsdState {
    pub id: i64,
    pub is_up: bool,
    /// Whether Ceph assigns data to it.
    pub has_weight: bool,
    pub used_bytes: u64,
    /// The reads since its start that its disk has failed, or whose checksum was wrong.
    pub read_errors: u64,
}

/// A share of the pool whose objects are on the same OSDs. The default is one that does not respond.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlacementGroup {
    pub name: String,
    pub is_active: bool,
    pub is_clean: bool,
    /// While its OSDs are peering, the epoch of the OSD map in which they began.
    pub peering_epoch: Option<u64>,
    /// Whether a copy is damaged.
    pub is_inconsistent: bool,
    pub repair: Repair,
    /// The running OSDs that should hold it.
    pub assigned: Vec<i64>,
    /// The running OSDs that hold all of it.
    pub complete: Vec<i64>,
    pub objects: u64,
    /// The copies of objects that remain to be made.
    pub pending: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Repair {
    #[default]
    Idle,
    /// A scrub or a repair is queued or running.
    Pending,
    Failed,
}

/// What the cluster would lose without a node.
#[derive(Debug, PartialEq)]
enum Loss {
    Copies,
    Quorum,
}

impl CephState {
    /// The number of copies of the least protected data.
    pub fn copies(&self) -> usize {
        self.groups.iter().map(|group| group.complete.len()).min().unwrap_or(0)
    }

    /// Like [`Self::copies`], without those that are damaged.
    pub fn good_copies(&self) -> usize {
        let is_counted = |group: &PlacementGroup| self.suspects(group).iter().any(|id| group.complete.contains(id));
        self.groups.iter().map(|group| group.complete.len() - usize::from(is_counted(group))).min().unwrap_or(0)
    }

    /// The OSDs that may hold a group's damaged copy: those with read errors, or else all of them.
    pub fn suspects(&self, group: &PlacementGroup) -> Vec<i64> {
        if !group.is_inconsistent {
            return Vec::new();
        }

        let has_errors = |id: &i64| self.osds.values().any(|osd| osd.id == *id && osd.read_errors > 0);
        let failing: Vec<_> = group.assigned.iter().copied().filter(has_errors).collect();
        if failing.is_empty() { group.assigned.clone() } else { failing }
    }

    /// Damage holds up maintenance only if a repair will follow. Otherwise it would block the update or the new disk
    /// that it needs.
    fn awaits_repair(&self, group: &PlacementGroup) -> bool {
        let has_manager = self.managers.as_ref().is_some_and(|managers| managers.active.is_some());
        group.is_inconsistent && group.repair != Repair::Failed && has_manager
    }

    pub fn is_active(&self) -> bool {
        !self.groups.is_empty() && self.groups.iter().all(|group| group.is_active)
    }

    /// Whether all data has all its copies, in their final places.
    pub fn is_clean(&self) -> bool {
        self.copies() >= COPIES && self.groups.iter().all(|group| group.is_clean && !self.awaits_repair(group))
    }

    /// Whether a monitor is in the quorum, or an OSD is up.
    pub fn is_up(&self, daemon: &str) -> bool {
        self.quorum.contains(daemon) || self.osds.get(daemon).is_some_and(|osd| osd.is_up)
    }

    pub fn reserved_bytes(&self) -> Option<u64> {
        self.images.as_ref().map(reserved_bytes)
    }

    /// The total size of volumes that fits. Ceph does not spread data evenly, so the fullest OSD counts.
    pub fn capacity_bytes(&self, spec: &Spec) -> u64 {
        let limits = spec.staying().filter_map(|osd| {
            let id = self.osds.get(&osd.daemon.id)?.id;
            let held = self.groups.iter().filter(|group| group.assigned.contains(&id)).count();
            (usable_bytes(osd.size_bytes) * self.groups.len() as u64).checked_div(held as u64)
        });
        limits.fold(even_capacity_bytes(spec), u64::min)
    }

    /// Why a node must stay online now, if it must.
    pub fn reason_to_stay(&self, spec: &Spec, node: &str) -> Option<String> {
        Some(match self.loss_without(spec, node)? {
            Loss::Copies => {
                format!("without node {node}, replicated volumes would have fewer than two copies and stop")
            }
            Loss::Quorum => format!("without node {node}, Ceph's monitors would have no quorum"),
        })
    }

    fn loss_without(&self, spec: &Spec, node: &str) -> Option<Loss> {
        if !spec.has_daemon_on(node) {
            return None;
        }

        let is_own = |id: &str| spec.daemons().any(|daemon| daemon.node == node && daemon.id == id);
        let own_osds: Vec<_> = self.osds.iter().filter(|(uuid, _)| is_own(uuid)).map(|(_, osd)| osd.id).collect();
        let elsewhere = |group: &PlacementGroup| {
            let others: Vec<_> = group.complete.iter().filter(|id| !own_osds.contains(id)).collect();
            let has_damage = self.awaits_repair(group) && self.suspects(group).iter().any(|id| others.contains(&id));
            others.len() - usize::from(has_damage)
        };
        if self.groups.iter().any(|group| elsewhere(group) < COPIES - 1) {
            return Some(Loss::Copies);
        }

        let other_monitors = self.quorum.iter().filter(|name| !is_own(name)).count();
        (other_monitors * 2 <= self.monitors.len()).then_some(Loss::Quorum)
    }
}

/// A backup's clone, and the snapshot of the same size below it, are short-lived and use the pool's headroom.
pub fn reserved_bytes(images: &BTreeMap<String, u64>) -> u64 {
    let temporary: u64 = images.iter().filter(|(name, _)| name.starts_with(TEMPORARY)).map(|(_, size)| size).sum();
    images.values().sum::<u64>().saturating_sub(2 * temporary)
}

fn usable_bytes(size_bytes: u64) -> u64 {
    (size_bytes / 100 * USABLE_PERCENT).saturating_sub(OVERHEAD_BYTES)
}

/// The capacity if data were spread ideally. A machine holds at most one copy, however large it is.
pub fn even_capacity_bytes(spec: &Spec) -> u64 {
    let mut sizes: Vec<_> = spec.staying().map(|osd| usable_bytes(osd.size_bytes)).collect();
    sizes.sort_by_key(|size| std::cmp::Reverse(*size));

    let without_largest = |count: usize| sizes.iter().skip(count).sum::<u64>() / (COPIES - count) as u64;
    (0..COPIES).map(without_largest).min().unwrap_or(0)
}

/// The response to a node's `POST /storage/sync`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeReport {
    /// The generation of the node's spec.
    pub generation: u64,
    pub address: Option<IpAddr>,
    /// The image with which each daemon was last started, by its ID.
    pub started: BTreeMap<String, String>,
    /// Whether the node has done all that its spec asks for.
    pub is_settled: bool,
    pub problem: Option<String>,
    /// Whether one of its volumes completes no I/O. `problem` names it.
    pub has_stalled_volumes: bool,
    /// The daemons to which it cannot open a new connection, including those that are down.
    pub unreachable: BTreeSet<Listener>,
    /// Whether its pod `ceph-client` has stopped responding.
    pub is_client_silent: bool,
}

/// A daemon of Ceph, as the target of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listener {
    pub node: String,
    pub role: Role,
}

impl std::fmt::Display for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.role {
            Role::Monitor => write!(f, "port {MONITOR_PORT} of {}", self.node),
            Role::Osd => write!(f, "ports {} to {} of {}", OSD_PORTS.start(), OSD_PORTS.end(), self.node),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    Monitor,
    Osd,
}

/// The response to a node's `POST /storage/survey`, whose body is a disk's path or null.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Survey {
    pub address: IpAddr,
    pub available_memory_bytes: u64,
    /// The space in the data directory that can be taken without causing disk pressure.
    pub spare_bytes: u64,
    pub disk_bytes: Option<u64>,
    pub problems: Vec<String>,
    /// The spec under which the node holds data.
    pub spec: Option<Spec>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Daemon, Membership, Monitor, Osd};

    /// The nodes `0`, `1` and so on, each with an OSD that has about this many usable GiB. Three have a monitor.
    fn spec_of(usable_gib: &[u64]) -> Spec {
        let mut spec = Spec::default();
        for (node, gib) in usable_gib.iter().enumerate() {
            let daemon = |role: &str| Daemon {
                id: format!("{role}{node}"),
                node: node.to_string(),
                image: String::new(),
                membership: Membership::Member,
            };
            let size_bytes = ((gib << 30) + OVERHEAD_BYTES).div_ceil(USABLE_PERCENT) * 100;

            spec.osds.push(Osd { daemon: daemon("osd"), disk: None, size_bytes });
            if node < COPIES {
                spec.monitors.push(Monitor { daemon: daemon("mon"), address: [192, 0, 2, 1].into(), initial: true });
            }
        }
        spec
    }

    /// Each word of `groups` has the OSDs that hold a placement group, and `quorum` has the monitors that are up.
    fn ceph(groups: &str, quorum: &str) -> CephState {
        let monitors = |digits: &str| digits.chars().map(|digit| format!("mon{digit}")).collect();
        let group = |digits: &str| {
            let osds: Vec<_> = digits.bytes().map(|digit| i64::from(digit - b'0')).collect();
            PlacementGroup { assigned: osds.clone(), complete: osds, ..PlacementGroup::default() }
        };

        CephState {
            monitors: monitors("012"),
            quorum: monitors(quorum),
            osds: (0..4).map(|id| (format!("osd{id}"), OsdState { id, ..OsdState::default() })).collect(),
            groups: groups.split_whitespace().map(group).collect(),
            ..CephState::default()
        }
    }

    #[test]
    fn a_node_stays_if_volumes_would_stop_without_it() {
        for (groups, quorum, node, expected) in [
            ("012 123", "012", "0", None),
            ("01 123", "012", "0", Some(Loss::Copies)),
            ("01 123", "012", "3", None),
            ("012 123", "01", "0", Some(Loss::Quorum)),
            ("012 123", "01", "2", None),
            ("0", "0", "a node without daemons", None),
        ] {
            let loss = ceph(groups, quorum).loss_without(&spec_of(&[1, 1, 1, 1]), node);
            assert_eq!(loss, expected, "node {node} with the groups {groups} and the quorum {quorum}");
        }
    }

    #[test]
    fn capacity_is_limited_by_the_fullest_machine() {
        for (usable_gib, groups, expected_gib) in [
            (vec![30, 30], "", 0),
            (vec![30, 30, 30], "012", 30),
            (vec![900, 60, 30], "", 30),
            (vec![30, 30, 30, 30], "012 013 023 123", 40),
            (vec![30, 30, 30, 30], "012 013 023 012", 30),
        ] {
            let capacity_bytes = ceph(groups, "").capacity_bytes(&spec_of(&usable_gib));
            assert_eq!(capacity_bytes >> 30, expected_gib, "{usable_gib:?} with the groups {groups}");
        }
    }

    #[test]
    fn a_backup_reserves_no_space() {
        let volume = |bytes| ("pvc".to_owned(), bytes);
        for (images, expected) in [
            (None, None),
            (Some(vec![volume(10), (format!("{DELETED}1"), 5)]), Some(15)),
            (Some(vec![volume(20), (format!("{TEMPORARY}1"), 10)]), Some(10)),
            (Some(vec![(format!("{TEMPORARY}1"), 10)]), Some(0)),
        ] {
            let state = CephState { images: images.map(BTreeMap::from_iter), ..CephState::default() };
            assert_eq!(state.reserved_bytes(), expected, "{:?}", state.images);
        }
    }
}
