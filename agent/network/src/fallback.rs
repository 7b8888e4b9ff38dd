//! Switches pod traffic to another node from direct routing to VXLAN when the network drops packets with pod IPs, as
//! clouds with source checks do.
//!
//! Both nodes must switch without coordinating, and a booting peer looks the same as one behind such a network. A node
//! whose direct route fails therefore first tunnels only the address of the peer's VXLAN device, which responds once
//! the peer has done the same. Pod traffic moves only after that. The same probes detect a tunnel that stops working.

use crate::config::inner_address;
use crate::network::{Inner, Network, if_alive};
use crate::peers::PeerPath;
use crate::probe::{self, PathProbe};
use crate::routing::Detour;
use crate::worker::{self, Worker};
use anyhow::Result;
use parking_lot::Mutex;
use skiff_netlink::Cidr;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Weak;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_secs(1);
/// Interval between checks of a working path.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 16;

/// The address that is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The peer's address in its pod range, by the route that pod traffic takes.
    Pods,
    /// The peer's node address.
    Machine,
    /// The address of its VXLAN device.
    Tunnel,
}

/// The next state of a path, and whether it carries pod traffic.
fn decide(current: Option<Detour>, mut responds: impl FnMut(Target) -> bool) -> (Option<Detour>, bool) {
    let working_detour = current.filter(|detour| *detour == Detour::Tunnelled);
    if responds(Target::Pods) {
        return (working_detour, true);
    }

    let is_testing = current == Some(Detour::Testing);
    if !responds(if is_testing { Target::Tunnel } else { Target::Machine }) {
        return (current, false);
    }

    // An outage may have ended between the two probes.
    match responds(Target::Pods) {
        true => (working_detour, true),
        false if is_testing => (Some(Detour::Tunnelled), true),
        false => (Some(Detour::Testing), false),
    }
}

impl Network {
    /// Starts checking the direct routes of `--overlay auto`, until the network is dropped or torn down.
    pub fn start_fallback(&self) -> Result<Worker> {
        self.spawn("net-fallback", |inner, rounds| {
            let mut due = BTreeMap::new();
            while let Some(result) = round(&inner, &mut due) {
                worker::publish(rounds, result);
                std::thread::sleep(TICK);
            }
            Ok(())
        })
    }
}

/// Checks the paths that are longest overdue. None when the network is gone.
fn round(inner: &Weak<Mutex<Inner>>, next_checks: &mut BTreeMap<Cidr, Instant>) -> Option<Result<(), String>> {
    let mut paths = if_alive(inner, |inner| {
        let probes = inner.routing.probes(&inner.config, |_| true).into_iter();
        let probes = probes.map(|path_probe| (inner.routing.detours.get(&path_probe.to).copied(), path_probe));
        probes
            .filter(|(detour, path_probe)| detour.is_some() || matches!(path_probe.path, Some(PeerPath::Direct { .. })))
            .collect::<Vec<_>>()
    })?;

    let now = Instant::now();
    *next_checks = paths
        .iter()
        .map(|(_, path_probe)| (path_probe.to, next_checks.get(&path_probe.to).copied().unwrap_or(now)))
        .collect();
    paths.retain(|(_, path_probe)| next_checks[&path_probe.to] <= now);
    paths.sort_by_key(|(_, path_probe)| next_checks[&path_probe.to]);
    paths.truncate(CONCURRENCY);

    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let check =
            |(detour, path_probe): &(Option<Detour>, PathProbe)| decide(*detour, |target| responds(path_probe, target));
        let threads: Vec<_> = paths.iter().map(|path| scope.spawn(move || check(path))).collect();
        threads.into_iter().map(|thread| thread.join().ok()).collect()
    });

    let mut result = Ok(());
    for ((before, path_probe), outcome) in paths.iter().zip(outcomes) {
        let Some((after, is_working)) = outcome else { continue };
        next_checks.insert(path_probe.to, Instant::now() + if is_working { RECHECK_INTERVAL } else { TICK });
        if after != *before {
            result = result.and(if_alive(inner, |inner| switch(inner, path_probe, *before, after))?);
        }
    }
    Some(result)
}

fn responds(path_probe: &PathProbe, target: Target) -> bool {
    let unspecified = |ip: IpAddr| Cidr::around(ip, 0).base();
    match target {
        Target::Pods => probe::responds(inner_address(path_probe.from), inner_address(path_probe.to)),
        Target::Machine => {
            path_probe.path.is_some_and(|path| probe::responds(unspecified(path.node_ip()), path.node_ip()))
        }
        Target::Tunnel => probe::responds(path_probe.from.base(), path_probe.to.base()),
    }
}

fn switch(
    inner: &mut Inner,
    PathProbe { node, to, .. }: &PathProbe,
    before: Option<Detour>,
    after: Option<Detour>,
) -> Result<(), String> {
    inner.routing.detours.remove(to);
    inner.routing.detours.extend(after.map(|detour| (*to, detour)));

    match inner.routing.refresh(&mut inner.rt, &inner.config) {
        Err(error) => return Err(format!("cannot change the route to node {node} ({to}): {error:#}")),
        Ok(()) if after == Some(Detour::Tunnelled) => {
            tracing::info!("using VXLAN to node {node} ({to}): the network drops packets with pod addresses");
        }
        Ok(()) if before == Some(Detour::Tunnelled) => {
            tracing::info!("VXLAN to node {node} ({to}) stopped responding: trying the direct route again");
        }
        Ok(()) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use Detour::{Testing, Tunnelled};
    use Target::{Machine, Pods, Tunnel};

    #[test]
    fn pod_traffic_moves_only_to_a_tunnel_that_responds() {
        let next = |now, responding: &[Target]| decide(now, |target| responding.contains(&target)).0;
        assert_eq!(next(None, &[Pods, Machine]), None);
        assert_eq!(next(None, &[]), None, "the peer is down");
        assert_eq!(next(None, &[Machine]), Some(Testing));
        assert_eq!(next(Some(Testing), &[Machine]), Some(Testing), "the peer is booting, or cannot fall back");
        assert_eq!(next(Some(Testing), &[Machine, Tunnel]), Some(Tunnelled));
        assert_eq!(next(Some(Testing), &[Pods, Machine, Tunnel]), None);
        assert_eq!(next(Some(Tunnelled), &[Pods, Machine]), Some(Tunnelled));
        assert_eq!(next(Some(Tunnelled), &[]), Some(Tunnelled));
        assert_eq!(next(Some(Tunnelled), &[Machine]), Some(Testing));
    }

    #[test]
    fn an_outage_that_ends_between_two_probes_changes_nothing() {
        for now in [None, Some(Tunnelled)] {
            let mut responses = [false, true, true].into_iter();
            assert_eq!(decide(now, |_| responses.next().unwrap()), (now, true));
        }
    }
}
