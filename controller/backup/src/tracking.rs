//! Decides which paths of nodes the cluster remembers as holding data.
//!
//! A Compose project's folder outlives its pods, as a volume does, so it stays in backups after `stop` and `down`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_compose_proto::folders::{Folder, State};
use std::collections::BTreeSet;

/// Why the path of a pod without a Compose service is in no backup.
const HOST_PATH: &str = "it is a hostPath outside Compose; use a local-path volume";
const UNCONFIRMED: &str = "its node has not confirmed it; start the node, or run `skiff upgrade`";

/// The stored record of a folder. Only servers write it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Tracked {
    pub folder: Folder,
    /// A namespace that is created again inherits nothing.
    pub namespace_uid: String,
    /// The Compose services that have mounted it. Empty for another `hostPath`.
    pub services: BTreeSet<String>,
    pub since: Timestamp,
    /// Its pods specify that it needs no backup.
    pub is_excluded: bool,
    /// Why no backup can have it.
    pub unsupported: Option<String>,
}

impl Tracked {
    /// Whether its node has reported that it exists.
    pub fn is_confirmed(&self) -> bool {
        self.unsupported.as_deref() != Some(UNCONFIRMED)
    }
}

/// What is known about a folder now.
#[derive(Clone, Debug, Default)]
pub struct Sighting {
    /// The record that its present pods would give it.
    pub in_pods: Option<Tracked>,
    /// `None` if its node did not respond.
    pub state: Option<State>,
    /// One of its services exists and has no running pod.
    pub is_stopped: bool,
    pub is_node_deleted: bool,
    /// A workload still names it. Known only if its Node is deleted.
    pub is_named: bool,
}

/// Returns a folder's next record, or `None` to forget it.
pub fn track(stored: Option<&Tracked>, sighting: Sighting) -> Option<Tracked> {
    let is_wanted = sighting.in_pods.is_some() || sighting.is_stopped || sighting.is_named;
    let mut next = match (stored, sighting.in_pods) {
        (None, seen) => seen?,
        (Some(stored), None) => Some(stored.clone()).filter(|stored| !stored.services.is_empty())?,
        (Some(stored), Some(seen)) => {
            Tracked { services: &stored.services | &seen.services, is_excluded: seen.is_excluded, ..stored.clone() }
        }
    };
    if next.services.is_empty() {
        return Some(Tracked { unsupported: Some(HOST_PATH.into()), ..next });
    }

    match sighting.state {
        Some(State::Present(real_path)) => {
            next.folder.real_path = real_path;
            next.unsupported = None;
        }
        Some(State::Unsupported(reason)) => next.unsupported = Some(reason),
        Some(State::NoData) => return None,
        Some(State::Deleted) if !is_wanted => return None,
        None if stored.is_none() => next.unsupported = Some(UNCONFIRMED.into()),
        Some(_) if stored.is_none_or(|stored| !stored.is_confirmed()) => return None,
        _ if sighting.is_node_deleted && !is_wanted => return None,
        _ => {}
    }
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_remembered_from_its_first_pod_until_its_deletion() {
        let record = Tracked { services: ["db".into()].into(), ..Tracked::default() };
        let present = || Some(State::Present("/data".into()));

        for (case, is_stored, situation, state, is_tracked) in [
            ("a pod has started", false, "pod", present(), true),
            ("its node has not confirmed it", false, "pod", None, true),
            ("the pod waits", false, "pod", Some(State::Unknown), false),
            ("a socket", false, "pod", Some(State::NoData), false),
            ("no pod ever had it", false, "stopped", present(), false),
            ("after down", true, "", present(), true),
            ("deleted after down", true, "", Some(State::Deleted), false),
            ("unmounted while stopped", true, "stopped", Some(State::Deleted), true),
            ("its machine is replaced", true, "", Some(State::Unknown), true),
            ("its node is down", true, "", None, true),
            ("its Node is deleted", true, "stopped deleted", None, true),
            ("its Node is deleted, and a workload names it", true, "named deleted", None, true),
            ("its Node and its project are gone", true, "deleted", None, false),
        ] {
            let sighting = Sighting {
                in_pods: situation.contains("pod").then(|| record.clone()),
                state,
                is_stopped: situation.contains("stopped"),
                is_node_deleted: situation.contains("deleted"),
                is_named: situation.contains("named"),
            };
            assert_eq!(track(is_stored.then_some(&record), sighting).is_some(), is_tracked, "{case}");
        }
    }

    #[test]
    fn another_host_path_is_reported_while_it_has_a_pod() {
        let tracked = track(None, Sighting { in_pods: Some(Tracked::default()), ..Sighting::default() }).unwrap();

        assert_eq!(tracked.unsupported.as_deref(), Some(HOST_PATH));
        assert_eq!(track(Some(&tracked), Sighting::default()), None);
    }
}
