//! Restores the node's network after other software has changed it: a firewall reload, a link flap, a restart of
//! systemd-networkd.
//!
//! One thread waits for netlink notifications. Links, addresses, routes, neighbours and sysctls are compared with the
//! desired state after each relevant notification and periodically. nftables tables are too large to compare, but the
//! kernel reports every change with its author, or an overrun. A table that another program has changed is replaced in
//! one transaction. Skiff's own changes cause no notification here, and a pass that finds no difference writes nothing,
//! so the loop cannot trigger itself.

use crate::config::Overlay;
use crate::network::{self, Inner, Network, if_alive};
use crate::observed::{Observed, Repairs, summary};
use crate::pods::{self, VethSpec};
use crate::saved::Copies;
use crate::stack::PodAttachment;
use crate::worker::{self, Rounds, Worker};
use crate::{encrypted, layout, loopback, members, policies, sysctl};
use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use skiff_netlink::monitor::{Changes, Monitor};
use skiff_netlink::netns;
use skiff_netlink::nft::Table;
use skiff_netlink::route::Neighbour;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Weak;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after a pass is a few times its duration, within these bounds. It batches bursts and limits the CPU share.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause after saving the tables is at least this many times the duration of reading them.
const SAVE_PAUSE_FACTOR: u32 = 100;
/// Beyond this many repairs in a minute, another program is undoing them, and logging stops for the rest of that
/// minute.
const LOGGED_PER_MINUTE: u32 = 30;

impl Network {
    /// Starts the repair loop, which runs until the network is dropped or torn down. Each repair is logged once and
    /// passed to `on_repair`.
    pub fn start_repairs(&self, on_repair: impl Fn(String) + Send + 'static) -> Result<Worker> {
        let monitor = self.inner.lock().monitor.take();
        let monitor = monitor.context("the repair loop is already running")?;
        self.spawn("net-repair", move |inner, rounds| run(&inner, monitor, rounds, &on_repair))
    }
}

fn run(inner: &Weak<Mutex<Inner>>, mut monitor: Monitor, rounds: &Rounds, on_repair: &dyn Fn(String)) -> Result<()> {
    let mut damaged = BTreeSet::new();
    let mut next_check = Instant::now();
    let mut next_save = Instant::now();
    let mut log = RepairLog { window_start: Instant::now(), count: 0 };
    loop {
        let changes = monitor.wait(next_check.saturating_duration_since(Instant::now()));
        let started_at = Instant::now();
        let pass = |inner: &mut Inner| {
            let mut repairs = Repairs::default();
            inner.repair_tables(&changes, &mut damaged, &mut repairs);
            let should_compare = started_at >= next_check || inner.is_affected_by(&changes);
            if should_compare && let Err(error) = inner.repair_routing(&mut repairs) {
                repairs.failed.push(format!("{error:#}"));
            }
            (repairs, should_compare)
        };
        let Some((repairs, has_compared)) = if_alive(inner, pass) else { return Ok(()) };

        if !repairs.failed.is_empty() {
            next_check = Instant::now() + RETRY_DELAY;
            worker::publish(rounds, Err(format!("cannot repair the node's network: {}", summary(&repairs.failed))));
        } else if has_compared {
            next_check = Instant::now() + CHECK_INTERVAL;
            worker::publish(rounds, Ok(()));
        }
        log.write(&repairs, on_repair);

        std::thread::sleep((4 * started_at.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX));
        if damaged.is_empty() && Instant::now() >= next_save {
            next_save = save(inner).unwrap_or(next_save);
        }
    }
}

/// Saves the tables if they have changed, and returns the earliest time for the next copy. The disk is written without
/// the lock.
fn save(inner: &Weak<Mutex<Inner>>) -> Option<Instant> {
    let started_at = Instant::now();
    let read = |inner: &mut Inner| {
        let is_unsaved = std::mem::take(&mut inner.is_unsaved);
        is_unsaved.then(|| {
            let mut copies = Copies::default();
            let dir = &inner.config.state_dir;
            inner.stacks.iter_mut().try_for_each(|stack| stack.copy(dir, &mut copies)).map(|()| copies)
        })
    };
    let copies = if_alive(inner, read)??;

    let next = started_at + (SAVE_PAUSE_FACTOR * started_at.elapsed()).max(CHECK_INTERVAL / 2);
    if let Err(error) = copies.and_then(Copies::write) {
        tracing::warn!("cannot save a copy of the nftables tables: {error:#}");
    }
    Some(next)
}

struct RepairLog {
    window_start: Instant,
    count: u32,
}

impl RepairLog {
    fn write(&mut self, repairs: &Repairs, on_repair: &dyn Fn(String)) {
        if repairs.restored.is_empty() {
            return;
        }

        if self.window_start.elapsed() > Duration::from_secs(60) {
            self.window_start = Instant::now();
            self.count = 0;
        }
        self.count += 1;

        let mut message = format!("repaired the node's network: restored {}", summary(&repairs.restored));
        if self.count == LOGGED_PER_MINUTE {
            message += "; another program keeps changing it, so further repairs in this minute are not logged";
        }
        if self.count <= LOGGED_PER_MINUTE {
            tracing::warn!("{message}");
            on_repair(message);
        }
    }
}

impl Inner {
    /// Replaces the tables that another program changed. `damaged` carries those that could not be replaced over to the
    /// next pass.
    fn repair_tables(&mut self, changes: &Changes, damaged: &mut BTreeSet<Table>, repairs: &mut Repairs) {
        let guard = (self.config.overlay == Overlay::Wireguard).then_some(encrypted::GUARD_TABLE);
        let cause = match &changes.process {
            _ if changes.overrun => " (notifications were lost)".to_owned(),
            Some(process) => format!(" (changed by {})", process.escape_debug()),
            None => String::new(),
        };

        // The tables that drop packets come first.
        let is_open = changes.overrun || changes.tables.iter().any(|table| table.name == members::TABLE);
        if is_open && self.members.invalidate() {
            repairs.note(format!("nftables table {}{cause}", members::TABLE), self.sync_members());
        }

        for name in guard.into_iter().chain([policies::TABLE, layout::TABLE, loopback::TABLE]) {
            for stack in &mut self.stacks {
                let table = Table::new(stack.family, name);
                let was_damaged = damaged.remove(&table);
                if !(was_damaged || changes.overrun || changes.tables.contains(&table)) {
                    continue;
                }
                let outcome = match name {
                    layout::TABLE => stack.restore(&self.desired),
                    loopback::TABLE => stack.restore_loopback(&self.desired),
                    policies::TABLE => stack.restore_policies(&self.desired),
                    _ => encrypted::guard(&self.config),
                };
                damaged.extend(outcome.is_err().then(|| table.clone()));
                repairs.note(format!("nftables table {table}{cause}"), outcome);
            }
        }
    }

    fn is_affected_by(&self, changes: &Changes) -> bool {
        let mut devices = self.desired.pods.values().filter_map(|pod| pod.device).chain([self.routing.tunnel]);
        changes.links_or_routes || devices.any(|device| changes.neighbours.contains(&device))
    }

    /// Compares everything except nftables with the kernel.
    fn repair_routing(&mut self, repairs: &mut Repairs) -> Result<()> {
        let mut observed = Observed::read(&mut self.rt)?;
        let links: Vec<_> = observed.links.values().cloned().collect();
        for stack in &self.stacks {
            match sysctl::enable_forwarding(stack.family, &links) {
                Ok(changed) => repairs.restored.extend(changed),
                Err(error) => repairs.failed.push(error.to_string()),
            }
        }

        if !observed.is_up(self.loopback) {
            repairs.note("device lo".into(), self.rt.set_up(self.loopback));
        }

        // The node's address may have moved to another device. While it is on none, the last uplink is used.
        let detected = self.config.node_ips.iter().map(|ip| network::uplink(*ip, &observed.addresses, &links));
        let uplinks: Vec<_> =
            detected.zip(&self.uplinks).map(|(current, previous)| current.unwrap_or(*previous)).collect();
        let mut is_outdated = uplinks != self.uplinks;
        if is_outdated {
            let outcome = self.routing.set_uplinks(&mut self.rt, &self.config, &uplinks);
            self.uplinks = if outcome.is_ok() { uplinks } else { self.uplinks.clone() };
            repairs.note("routes on the changed uplink".into(), outcome);
        }

        is_outdated |= self.routing.repair_device(&mut self.rt, &self.config, &observed, repairs);
        if is_outdated {
            observed = Observed::read(&mut self.rt)?;
        }

        for stack in &self.stacks {
            stack.repair(
                &mut self.rt,
                (self.loopback, network::uplink_device(&self.uplinks, stack)),
                &observed,
                repairs,
            );
        }
        self.routing.repair_routes(&mut self.rt, &self.config, &observed, repairs);
        self.repair_pods(&observed, repairs);

        // Follows the uplinks, and repeats a write that has failed.
        self.sync_members()
    }

    fn repair_pods(&mut self, observed: &Observed, repairs: &mut Repairs) {
        let mtu = self.routing.pod_mtu(&self.config);
        for (uid, pod) in self.desired.pods.iter_mut().filter(|(_, pod)| pod.is_open) {
            let Some(mut device) = pod.device.filter(|device| !is_connected(observed, *device, pod)) else { continue };
            let subject = format!("link to pod {}", pod.ips[0]);
            if !observed.links.contains_key(&device) {
                // An exited pod has no namespace.
                let Some(origin) = &pod.origin else { continue };
                let is_same = |file: &std::fs::File| file.metadata().is_ok_and(|file| file.ino() == origin.inode);
                let Some(pod_namespace) = netns::open(&origin.netns).ok().filter(is_same) else { continue };
                let spec = VethSpec {
                    uid,
                    node: &self.namespace,
                    pod: &pod_namespace,
                    ips: &pod.ips,
                    mtu,
                    options: &origin.options,
                };
                match pods::connect(&mut self.rt, &spec) {
                    Ok(index) => device = *pod.device.insert(index),
                    Err(error) => {
                        repairs.note(subject, Err(error));
                        continue;
                    }
                }
            }

            let outcome = (self.rt.set_mac(device, pods::NODE_MAC))
                .and_then(|()| pods::bring_up(&mut self.rt, device, &pod.ips))
                .and_then(|()| pod.ips.iter().try_for_each(|ip| pods::open(&mut self.rt, device, *ip)));
            if !outcome.as_ref().is_err_and(skiff_netlink::Error::is_not_found) {
                repairs.note(subject, outcome);
            }
        }
    }
}

/// Whether the node's end of a pod's veth pair is as it was configured.
fn is_connected(observed: &Observed, device: u32, pod: &PodAttachment) -> bool {
    let mac = pods::mac(&pod.ips);
    let is_routed = |ip: &std::net::IpAddr| {
        observed.has_route(&pods::pod_route(device, *ip))
            && observed.neighbours.contains(&Neighbour { device, ip: *ip, mac })
    };
    observed.links.get(&device).is_some_and(|link| link.up && link.mac == Some(pods::NODE_MAC))
        && pod.ips.iter().all(is_routed)
}
