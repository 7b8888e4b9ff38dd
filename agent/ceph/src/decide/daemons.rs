//! Decides which spec a node takes, when it creates a daemon's data, and when it restarts a daemon.

use skiff_json::Value;
use skiff_storage::spec::{Membership, Monitor, Phase, Spec};

/// The annotation with the inputs from which a daemon's manifest was made.
pub const INPUTS: &str = "skiff.dev/inputs";

/// A spec from a server, compared with the node's own.
#[derive(Debug, PartialEq)]
pub enum Offer {
    Newer,
    Stale,
    /// It describes another Ceph cluster. Only a node without daemons may take it.
    Foreign,
}

pub fn compare(current: Option<&Spec>, offered: &Spec) -> Offer {
    match current {
        Some(current) if current.fsid != offered.fsid => Offer::Foreign,
        Some(current) if current.generation >= offered.generation => Offer::Stale,
        _ => Offer::Newer,
    }
}

#[derive(Debug, PartialEq)]
pub enum DaemonData {
    Present,
    Create,
    Lost,
}

/// Data that has existed is never created again, because its disk may only be unmounted.
pub fn daemon_data(is_prepared: bool, membership: Membership) -> DaemonData {
    match membership {
        _ if is_prepared => DaemonData::Present,
        Membership::Joining => DaemonData::Create,
        Membership::Member | Membership::Leaving => DaemonData::Lost,
    }
}

/// The members of a new monitor's first map. A monitor that is not in its map joins the others, and never forms a
/// quorum of its own.
pub fn first_map<'a>(monitors: &'a [Monitor], local_monitor: &Monitor) -> Vec<&'a Monitor> {
    monitors
        .iter()
        .filter(|other| if local_monitor.initial { other.initial } else { *other != local_monitor })
        .collect()
}

/// The manifest of a static pod that is on the node.
#[derive(Debug, Default)]
pub struct Installed {
    image: Option<String>,
    inputs: Option<String>,
}

#[derive(Debug, PartialEq)]
pub enum Rewrite {
    Unneeded,
    Now,
    /// A running daemon restarts only if the cluster can do without this node. Another machine may have failed while
    /// this one pulled the image.
    IfDispensable,
}

impl Installed {
    pub fn of(pod: &Value) -> Installed {
        Installed {
            image: pod["spec"]["containers"][0]["image"].as_str().map(String::from),
            inputs: pod["metadata"]["annotations"][INPUTS].as_str().map(String::from),
        }
    }

    /// Whether `image` must pass its check before it replaces this one. `checked` is the image that last passed.
    pub fn needs_check(&self, image: &str, spec: &Spec, checked: Option<&str>) -> bool {
        self.image.as_deref() != Some(image) && image == spec.image && checked != Some(image)
    }

    pub fn rewrite(&self, image: &str, inputs: &str, phase: Phase) -> Rewrite {
        if self.inputs.as_deref() == Some(inputs) {
            Rewrite::Unneeded
        } else if self.image.as_deref() != Some(image) && phase == Phase::Running {
            Rewrite::IfDispensable
        } else {
            Rewrite::Now
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_storage::spec::Daemon;

    fn installed(image: &str, inputs: &str) -> Installed {
        let pod = json!({"metadata": {"annotations": {INPUTS: inputs}}, "spec": {"containers": [{"image": image}]}});
        Installed::of(&pod)
    }

    #[test]
    fn generations_are_compared_only_within_one_cluster() {
        let spec = |fsid: &str, generation| Spec { fsid: fsid.into(), generation, ..Spec::default() };
        for (own, expected) in [
            (None, Offer::Newer),
            (Some(spec("a", 4)), Offer::Newer),
            (Some(spec("a", 5)), Offer::Stale),
            (Some(spec("a", 6)), Offer::Stale),
            (Some(spec("b", 4)), Offer::Foreign),
            (Some(spec("b", 6)), Offer::Foreign),
        ] {
            assert_eq!(compare(own.as_ref(), &spec("a", 5)), expected, "{own:?}");
        }
    }

    #[test]
    fn only_a_joining_daemon_gets_new_data() {
        for (is_prepared, membership, expected) in [
            (false, Membership::Joining, DaemonData::Create),
            (true, Membership::Joining, DaemonData::Present),
            (true, Membership::Member, DaemonData::Present),
            (false, Membership::Member, DaemonData::Lost),
            (false, Membership::Leaving, DaemonData::Lost),
        ] {
            assert_eq!(daemon_data(is_prepared, membership), expected, "{is_prepared}, {membership:?}");
        }
    }

    #[test]
    fn a_later_monitor_is_not_in_its_own_map() {
        let monitors = [("a", true), ("b", true), ("c", false), ("d", false)].map(|(id, initial)| Monitor {
            daemon: Daemon { id: id.into(), node: id.into(), image: String::new(), membership: Membership::Joining },
            address: [192, 0, 2, 1].into(),
            initial,
        });

        for (own, expected) in [(0, "ab"), (2, "abd")] {
            let members = first_map(&monitors, &monitors[own]);
            assert_eq!(members.iter().map(|monitor| monitor.daemon.id.as_str()).collect::<String>(), expected);
        }
    }

    #[test]
    fn a_new_image_is_checked_once() {
        let spec = Spec { image: "v3".into(), ..Spec::default() };
        for (running, wanted, checked, expected) in [
            ("v1", "v3", None, true),
            ("v1", "v3", Some("v2"), true),
            ("v1", "v3", Some("v3"), false),
            ("v3", "v3", None, false),
            ("v1", "v2", None, false),
        ] {
            let needs_check = installed(running, "").needs_check(wanted, &spec, checked);
            assert_eq!(needs_check, expected, "{running} to {wanted}, checked {checked:?}");
        }
    }

    #[test]
    fn only_an_update_of_a_running_cluster_waits_for_the_other_machines() {
        for (current, phase, expected) in [
            (installed("v2", "new"), Phase::Running, Rewrite::Unneeded),
            (installed("v2", "old"), Phase::Running, Rewrite::Now),
            (installed("v1", "old"), Phase::Starting, Rewrite::Now),
            (installed("v1", "old"), Phase::Running, Rewrite::IfDispensable),
            (Installed::default(), Phase::Running, Rewrite::IfDispensable),
        ] {
            assert_eq!(current.rewrite("v2", "new", phase), expected, "{current:?}, {phase:?}");
        }
    }
}
