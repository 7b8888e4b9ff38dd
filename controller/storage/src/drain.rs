//! Decides which storage machine may go offline for maintenance. `skiff drain` and the Eviction API both follow this.

use crate::blocked::Path;
use skiff_storage::observed::CephState;
use skiff_storage::spec::Spec;
use std::collections::BTreeSet;
use std::fmt;

/// The input of the decision. Except in `blocked`, all nodes in it are storage machines.
#[derive(Clone, Debug)]
pub struct Maintenance {
    pub spec: Spec,
    pub ceph: Result<CephState, String>,
    pub cordoned: BTreeSet<String>,
    /// Those that are shutting down or did not respond. Ceph takes seconds to notice that.
    pub unready: BTreeSet<String>,
    pub blocked: Vec<Path>,
    /// The last result of [`Maintenance::turn`].
    pub last_turn: Option<String>,
}

/// Why a machine must stay online.
#[derive(Clone, Debug, PartialEq)]
pub enum Objection {
    Unobserved(String),
    /// Ceph's reason.
    Needed(String),
    Blocked(Path),
    OtherUnready(String),
    OtherDrained(String),
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Objection::Unobserved(error) => write!(f, "the state of replicated storage is unknown: {error}"),
            Objection::Needed(reason) => write!(f, "{reason}; wait until `skiff storage status` is healthy"),
            Objection::Blocked(path) => write!(f, "volumes may stop without it, because {}", path.problem()),
            Objection::OtherUnready(other) => write!(
                f,
                "node {other} also holds a copy of the replicated volumes, and is not ready; see `skiff get nodes`"
            ),
            Objection::OtherDrained(other) => write!(
                f,
                "node {other} also holds a copy of the replicated volumes, and is drained; run `kubectl uncordon {other}` first"
            ),
        }
    }
}

impl Maintenance {
    /// The one cordoned machine that may be drained. It keeps its turn until it is uncordoned, because it may be
    /// switched off at any time after its drain.
    pub fn turn(&self) -> Option<&String> {
        let kept = self.last_turn.as_ref().filter(|node| self.cordoned.contains(*node));
        kept.or_else(|| self.cordoned.iter().find(|node| self.need_for(node).is_none()))
    }

    pub fn objection(&self, node: &str) -> Option<Objection> {
        let other = self.turn().filter(|other| *other != node && self.is_online(node));
        self.need_for(node).or_else(|| other.cloned().map(Objection::OtherDrained))
    }

    fn need_for(&self, node: &str) -> Option<Objection> {
        let ceph = match &self.ceph {
            Ok(ceph) => ceph,
            Err(error) => return Some(Objection::Unobserved(error.clone())),
        };
        if let Some(reason) = ceph.reason_to_stay(&self.spec, node) {
            return Some(Objection::Needed(reason));
        }
        if let Some(path) = self.blocked.iter().find(|path| path.is_needed_without(node) && self.is_online(node)) {
            return Some(Objection::Blocked(path.clone()));
        }

        let other = self.unready.iter().find(|other| *other != node && self.is_online(other));
        other.cloned().map(Objection::OtherUnready)
    }

    /// Whether Ceph counts on one of its daemons.
    fn is_online(&self, node: &str) -> bool {
        let mut daemons = self.spec.daemons().filter(|daemon| daemon.node == node);
        daemons.any(|daemon| self.ceph.as_ref().is_ok_and(|ceph| ceph.is_up(&daemon.id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_storage::observed::{Listener, Role};

    /// The machines are `0`, `1` and `2`, and each argument lists some by their digits.
    fn maintenance(up: &str, complete: &str, cordoned: &str, unready: &str, last_turn: &str) -> Maintenance {
        let names = |digits: &str| -> BTreeSet<String> { digits.chars().map(String::from).collect() };
        let daemon =
            |id: String, node: u32| json!({"id": id, "node": node.to_string(), "image": "", "membership": "Member"});

        let mut spec = Spec::default();
        let mut ceph = CephState::default();
        for node in 0..3 {
            let is_up = up.contains(&node.to_string());
            let monitor =
                json!({"daemon": daemon(format!("mon{node}"), node), "address": "192.0.2.1", "initial": true});
            let osd = json!({"daemon": daemon(format!("osd{node}"), node), "disk": null, "sizeBytes": 0});

            spec.monitors.push(skiff_json::from_value(monitor).unwrap());
            spec.osds.push(skiff_json::from_value(osd).unwrap());
            ceph.monitors.insert(format!("mon{node}"));
            ceph.quorum.extend(is_up.then(|| format!("mon{node}")));
            ceph.osds.insert(format!("osd{node}"), skiff_json::from_value(json!({"id": node, "isUp": is_up})).unwrap());
        }

        let complete: Vec<_> = complete.chars().filter_map(|digit| digit.to_digit(10)).collect();
        ceph.groups.push(skiff_json::from_value(json!({"complete": complete})).unwrap());
        Maintenance {
            spec,
            ceph: Ok(ceph),
            cordoned: names(cordoned),
            unready: names(unready),
            blocked: Vec::new(),
            last_turn: names(last_turn).pop_first(),
        }
    }

    fn may_go(maintenance: &Maintenance) -> String {
        ["0", "1", "2"].into_iter().filter(|node| maintenance.objection(node).is_none()).collect()
    }

    #[test]
    fn one_machine_at_a_time_may_go_offline() {
        for (up, complete, cordoned, unready, last_turn, expected, why) in [
            ("012", "012", "", "", "", "012", "all is well"),
            ("012", "012", "1", "", "", "1", "one is cordoned"),
            ("012", "012", "12", "", "", "1", "two drains start at once"),
            ("012", "012", "12", "", "2", "2", "the first drain keeps its turn"),
            ("012", "012", "1", "", "2", "1", "an uncordon passes the turn on"),
            ("01", "01", "", "2", "", "2", "one is down"),
            ("01", "01", "12", "2", "1", "2", "another one has failed after a drain"),
            ("012", "012", "0", "2", "", "2", "Ceph has not noticed a loss yet"),
            ("012", "01", "0", "", "2", "2", "one is catching up"),
        ] {
            assert_eq!(may_go(&maintenance(up, complete, cordoned, unready, last_turn)), expected, "{why}");
        }
    }

    #[test]
    fn a_machine_may_go_only_if_no_blocked_path_remains() {
        for (up, from, targets, expected) in
            [("012", "1", "0", "01"), ("012", "12", "0", "0"), ("012", "9", "01", ""), ("01", "9", "0", "2")]
        {
            let path = |target: char| Path {
                from: from.chars().map(String::from).collect(),
                to: Listener { node: target.into(), role: Role::Monitor },
            };
            let blocked = targets.chars().map(path).collect();

            let maintenance = Maintenance { blocked, ..maintenance(up, up, "", "", "") };
            assert_eq!(may_go(&maintenance), expected, "from {from} to {targets}");
        }
    }

    #[test]
    fn no_machine_may_go_and_the_turn_stays_while_ceph_is_silent() {
        let silent = Maintenance { ceph: Err("timeout".into()), ..maintenance("012", "012", "12", "", "2") };

        assert_eq!(may_go(&silent), "");
        assert_eq!(silent.turn().map(String::as_str), Some("2"));
    }
}
