//! Finds the daemons that run, but accept no new connection from some nodes.

use crate::world::World;
use skiff_storage::observed::{Listener, Role};
use skiff_storage::spec::Daemon;
use std::fmt;

/// A daemon, and the nodes that cannot connect to it.
#[derive(Clone, Debug, PartialEq)]
pub struct Path {
    pub(crate) from: Vec<String>,
    pub(crate) to: Listener,
}

impl Path {
    /// Whether the remaining nodes still need this path when `node` is off.
    pub(crate) fn is_needed_without(&self, node: &str) -> bool {
        self.to.node != node && self.from.iter().any(|from| from != node)
    }

    pub(crate) fn problem(&self) -> String {
        format!("{self}; check the firewalls, the routes and the MTU between them")
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.from.len() == 1 { "node" } else { "nodes" };
        write!(f, "{noun} {} cannot connect to {}", self.from.join(", "), self.to)
    }
}

/// A machine that is down, silent, starting or taken out has a problem of its own, so its paths are left out.
pub fn paths(world: &World) -> Vec<Path> {
    let Ok(ceph) = &world.ceph else { return Vec::new() };
    let is_excluded = |node: &str| world.excluded.as_ref().is_some_and(|excluded| excluded.node == node);
    let is_serving =
        |daemon: &Daemon| ceph.is_up(&daemon.id) && world.started_image(daemon).is_some() && !is_excluded(&daemon.node);

    let monitors = world.spec.monitors.iter().map(|monitor| (&monitor.daemon, Role::Monitor));
    let osds = world.spec.staying().map(|osd| (&osd.daemon, Role::Osd));
    let mut paths = Vec::new();

    for (daemon, role) in monitors.chain(osds).filter(|(daemon, _)| is_serving(daemon)) {
        let to = Listener { node: daemon.node.clone(), role };
        let fails = |node: &str| world.report(node).is_some_and(|report| report.unreachable.contains(&to));
        let from: Vec<_> = world.nodes.keys().filter(|node| fails(node) && !is_excluded(node)).cloned().collect();

        if !from.is_empty() {
            paths.push(Path { from, to });
        }
    }
    paths
}
