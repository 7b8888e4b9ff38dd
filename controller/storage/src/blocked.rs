//! Finds the daemons that run, but accept no new connection from some nodes.

use crate::world::World;
use skiff_storage::observed::{CephState, Listener, Role};
use skiff_storage::spec::Daemon;
use skiff_types::replicated::{MONITOR_PORT, OSD_PORTS};
use std::fmt;

pub(crate) struct Path<'w> {
    from: Vec<&'w str>,
    to: Listener,
}

impl Path<'_> {
    pub fn problem(&self) -> String {
        format!("{self}; check the firewalls, the routes and the MTU between them")
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.from.len() == 1 { "node" } else { "nodes" };
        let ports = match self.to.role {
            Role::Monitor => format!("port {MONITOR_PORT}"),
            Role::Osd => format!("ports {} to {}", OSD_PORTS.start(), OSD_PORTS.end()),
        };
        write!(f, "{noun} {} cannot connect to {ports} of {}", self.from.join(", "), self.to.node)
    }
}

/// A machine that is down, silent, starting or taken out has a problem of its own, so its paths are left out.
pub(crate) fn paths<'w>(world: &'w World, ceph: &CephState) -> Vec<Path<'w>> {
    let is_excluded = |node: &str| world.excluded.as_ref().is_some_and(|excluded| excluded.node == node);
    let is_serving =
        |daemon: &Daemon| ceph.is_up(&daemon.id) && world.started_image(daemon).is_some() && !is_excluded(&daemon.node);

    let monitors = world.spec.monitors.iter().map(|monitor| (&monitor.daemon, Role::Monitor));
    let osds = world.spec.staying().map(|osd| (&osd.daemon, Role::Osd));
    let mut paths = Vec::new();

    for (daemon, role) in monitors.chain(osds).filter(|(daemon, _)| is_serving(daemon)) {
        let to = Listener { node: daemon.node.clone(), role };
        let fails = |node: &str| world.report(node).is_some_and(|report| report.unreachable.contains(&to));
        let nodes = world.nodes.keys().map(String::as_str);
        let from: Vec<_> = nodes.filter(|node| fails(node) && !is_excluded(node)).collect();

        if !from.is_empty() {
            paths.push(Path { from, to });
        }
    }
    paths
}
