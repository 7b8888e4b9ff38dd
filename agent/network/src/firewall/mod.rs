//! Lets cluster traffic through a default-deny host firewall: Docker's, ufw's, firewalld's or a custom one.
//!
//! A packet must pass every base chain, so an accept in Skiff's own table overrides no drop elsewhere. The work is
//! split in two:
//!
//! - `marks`: a separate table sets one bit of the packet mark on cluster traffic. Only this table depends on ranges,
//!   nodes and ports.
//! - One constant rule in each default-deny input and forward chain accepts that bit. It comes after the
//!   administrator's rules and before the default verdict (`placement`). `nftables` adds it over netlink, which covers
//!   iptables-nft, and `legacy` with `iptables-legacy`.
//!
//! If firewalld locks its table, trusted sources are added through its client instead (`firewalld`).
//!
//! `denials` applies the firewall's explicit denials to published ports.

mod denials;
mod firewalld;
mod legacy;
mod marks;
mod nftables;
mod placement;
mod tool;

pub use denials::{Admission, Bypass, Effects, Restrictions};

use crate::config::{Overlay, Protocol};
use crate::network::{Inner, Network, if_alive};
use crate::observed::{Repairs, summary};
use crate::worker::{self, Worker};
use crate::{encrypted, peers};
use anyhow::Result;
use denials::Scope;
use marks::{Contents, PodTraffic, Traffic};
use skiff_netlink::Cidr;
use skiff_netlink::monitor::Monitor;
use skiff_netlink::nft::Nft;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

const NODE_TABLE: &str = "skiff-firewall";
const SERVER_TABLE: &str = "skiff-firewall-server";
/// The member list and iptables-legacy send no notifications and are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);
/// Batches the many transactions of a firewall that is starting.
const DEBOUNCE: Duration = Duration::from_millis(100);

impl Network {
    /// Allows pod traffic, and traffic from other nodes and `servers` to the overlay, the API and the node's
    /// `tcp_ports` (0 for none), if `may_accept`. In any case, it applies the firewall's denials to published ports,
    /// and passes what else the firewall does to `on_effects`.
    pub fn start_firewall(
        &self,
        may_accept: bool,
        tcp_ports: impl Fn() -> Vec<u16> + Send + 'static,
        servers: impl Fn() -> Vec<SocketAddr> + Send + 'static,
        on_effects: impl Fn(Effects) + Send + 'static,
    ) -> Result<Worker> {
        self.spawn("net-firewall", move |inner, rounds| {
            let report = |round| worker::publish(rounds, round);
            run(NODE_TABLE, report, &on_effects, || {
                let (scope, is_partial) = if_alive(&inner, |inner| (Some(scope(inner)), inner.awaits_services()))?;
                if !may_accept {
                    return Some(Desired { traffic: Traffic::default(), scope, is_partial });
                }

                let (config, peers, is_spread, has_wireguard) = if_alive(&inner, |inner| {
                    (
                        inner.config.clone(),
                        inner.routing.peers.clone(),
                        inner.routing.is_spread,
                        inner.routing.encrypted.is_some(),
                    )
                })?;
                let servers = servers();
                let nodes = peers.as_deref().unwrap_or_default().iter().flat_map(|peer| peer.node_ips.iter().copied());
                let local_servers = servers.iter().filter(|server| config.node_ips.contains(&server.ip()));
                let tcp = local_servers.map(SocketAddr::port).chain(tcp_ports().into_iter().filter(|port| *port != 0));
                let vxlan = matches!(config.overlay, Overlay::Auto | Overlay::Vxlan).then_some(peers::UDP_PORT);
                let udp = vxlan.into_iter().chain(has_wireguard.then_some(encrypted::UDP_PORT));

                let pods = |ranges: &crate::Ranges| PodTraffic {
                    own: ranges.pods,
                    cluster: config.cluster(*ranges),
                    by_device: !config.plugins,
                };
                let traffic = Traffic {
                    pods: config.ranges.iter().map(pods).collect(),
                    members: nodes.chain(servers.iter().map(SocketAddr::ip)).filter(|ip| !ip.is_loopback()).collect(),
                    ports: tcp.map(|port| (Protocol::Tcp, port)).chain(udp.map(|port| (Protocol::Udp, port))).collect(),
                    crosses_nat: is_spread,
                    is_temporary: false,
                };
                Some(Desired { traffic, scope, is_partial })
            })
        })
    }
}

fn scope(Inner { config, routing, desired, .. }: &Inner) -> Scope {
    let pods: Vec<_> = config.ranges.iter().flat_map(|ranges| config.cluster(*ranges)).collect();
    let host_ports = desired.pods.values().flat_map(|pod| &pod.host_ports);
    let host_ports = host_ports.filter(|port| !port.host_ip.is_some_and(|ip| ip.is_loopback()));

    Scope {
        insiders: [pods.clone(), routing.peer_addresses()].concat(),
        pods,
        published: host_ports
            .map(|port| (port.protocol, port.host_port))
            .chain(desired.services.published_ports())
            .collect(),
        node_ports: desired.services.node_ports_beside(&config.node_ips),
        has_plugins: config.plugins,
    }
}

#[derive(PartialEq)]
struct Desired {
    traffic: Traffic,
    /// Only a node has published ports.
    scope: Option<Scope>,
    /// A restarted agent does not know the other nodes and the published ports yet.
    is_partial: bool,
}

/// Opens a server's TCP `ports` to the addresses that `members` returns, until it returns `None`. A server cannot rely
/// on its agent, which may be absent or not yet joined.
pub fn start_for_server(
    ports: [u16; 2],
    members: impl Fn() -> Option<BTreeSet<IpAddr>> + Send + 'static,
) -> Result<()> {
    let ports = BTreeSet::from(ports.map(|port| (Protocol::Tcp, port)));
    let traffic = move || Some(Traffic { members: members()?, ports: ports.clone(), ..Traffic::default() });
    std::thread::Builder::new().name("net-firewall".into()).spawn(move || run_logged(SERVER_TABLE, traffic))?;
    Ok(())
}

/// Allows a local cluster's traffic while this process runs. Its nodes are in `subnet`, behind a veth device with the
/// prefix `sk`.
pub fn start_for_uplink(instance: &str, subnet: Cidr) -> Result<()> {
    let pods = vec![PodTraffic { own: subnet, cluster: vec![subnet], by_device: true }];
    let table = format!("{NODE_TABLE}-up-{instance}");
    let traffic = Traffic { pods, is_temporary: true, ..Traffic::default() };
    std::thread::Builder::new()
        .name("net-firewall".into())
        .spawn(move || run_logged(&table, || Some(traffic.clone())))?;
    Ok(())
}

/// Removes a server's marking table from the calling thread's namespace.
pub fn withdraw_for_server() -> Result<()> {
    let Some(mut nft) = Nft::open_if_supported()? else { return Ok(()) };
    marks::remove(&mut nft, SERVER_TABLE)
}

/// Removes all that nodes and servers added to the host's firewall. The accept rules stay while a local cluster runs.
pub(crate) fn remove() -> Result<()> {
    let Some(mut nft) = Nft::open_if_supported()? else { return Ok(()) };
    [NODE_TABLE, SERVER_TABLE].into_iter().try_for_each(|table| marks::remove(&mut nft, table))?;
    if !nft.filter_chains()?.iter().any(|chain| chain.table.name.starts_with(NODE_TABLE)) {
        nftables::remove(&mut nft)?;
        legacy::remove()?;
    }
    firewalld::remove_recorded()
}

/// Like [`run`], for a thread that no task follows.
fn run_logged(table: &str, desired_traffic: impl Fn() -> Option<Traffic>) {
    let mut last_result = Ok(());
    let report = |result: Result<(), String>| {
        if let Err(error) = &result
            && result != last_result
        {
            tracing::warn!("{error}");
        }
        last_result = result;
    };

    let desired = || Some(Desired { traffic: desired_traffic()?, scope: None, is_partial: false });
    if let Err(error) = run(table, report, &drop, desired) {
        tracing::warn!("{error:#}");
    }
}

fn run(
    table: &str,
    mut report: impl FnMut(Result<(), String>),
    on_effects: &dyn Fn(Effects),
    desired: impl Fn() -> Option<Desired>,
) -> Result<()> {
    let (nft, mut monitor) = match Nft::open_if_supported().and_then(|nft| Ok((nft, Monitor::nftables()?))) {
        Ok((Some(nft), monitor)) => (nft, monitor),
        // Without nftables nothing can be marked, and a server without root cannot change the firewall.
        Ok((None, _)) => return Ok(()),
        Err(error) if error.errno() == libc::EPERM => return Ok(()),
        Err(error) => anyhow::bail!("cannot watch the host's firewall: {error}"),
    };

    let mut firewall =
        Firewall { table, nft, on_effects, marked: None, is_inherited: true, trusted: Default::default() };
    let mut next_reconcile = Instant::now();
    let mut backoff = POLL_INTERVAL;
    let mut last_inputs = None;
    loop {
        let changes = monitor.wait(POLL_INTERVAL.min(next_reconcile.saturating_duration_since(Instant::now())));
        let Some(desired) = desired() else { return Ok(()) };
        let started_at = Instant::now();

        let is_damaged = changes.overrun || changes.tables.iter().any(|changed| changed.name == table);
        if is_damaged {
            firewall.marked = None;
            firewall.is_inherited = false;
        }
        if changes.overrun || changes.restructured.iter().any(firewalld::is_firewalld_table) {
            firewall.trusted.invalidate();
        }

        // A denial may depend on the elements of a set.
        let changed_tables = if desired.scope.is_some() { &changes.tables } else { &changes.restructured };
        let inputs = (desired, legacy::fingerprints());
        let has_changed = is_damaged || !changed_tables.is_empty() || last_inputs.as_ref() != Some(&inputs);
        if has_changed || Instant::now() >= next_reconcile {
            let repairs = firewall.reconcile(&inputs.0);
            report(match summary(&repairs.failed).as_str() {
                "" => Ok(()),
                failure => Err(format!(
                    "the host's firewall may drop cluster traffic or leave ports open, because Skiff cannot update {failure}"
                )),
            });

            backoff = if repairs.failed.is_empty() { POLL_INTERVAL } else { RECONCILE_INTERVAL.min(2 * backoff) };
            // A change is checked again soon: the agent and the server of one machine may both have made it.
            let is_settled = repairs.restored.is_empty() && repairs.failed.is_empty();
            next_reconcile = Instant::now() + if is_settled { RECONCILE_INTERVAL } else { backoff };
            last_inputs = Some(inputs);
        }

        if changes.overrun || !changes.tables.is_empty() || has_changed {
            std::thread::sleep(DEBOUNCE.max(2 * started_at.elapsed()));
        }
    }
}

struct Firewall<'a> {
    table: &'a str,
    nft: Nft,
    /// The content of the marking table, if it is known.
    marked: Option<Contents>,
    /// No table of an earlier process has been replaced or damaged.
    is_inherited: bool,
    on_effects: &'a dyn Fn(Effects),
    trusted: firewalld::TrustedZone,
}

impl Firewall<'_> {
    fn reconcile(&mut self, desired: &Desired) -> Repairs {
        let mut repairs = Repairs::default();
        if let Err(error) = self.apply(desired, &mut repairs) {
            repairs.failed.push(error.to_string());
        }
        if !repairs.restored.is_empty() {
            tracing::info!("allowed cluster traffic in the host's firewall: {}", summary(&repairs.restored));
        }

        repairs
    }

    fn apply(&mut self, Desired { traffic, scope, is_partial }: &Desired, repairs: &mut Repairs) -> Result<()> {
        let mut detected = nftables::DetectedFirewalls::default();
        for hook in traffic.hooks() {
            nftables::reconcile(&mut self.nft, hook, &traffic.families(), &mut detected, repairs)?;
            for family in traffic.families().into_iter().filter(|family| legacy::is_loaded(*family)) {
                detected.needs_marks = true;
                legacy::reconcile(family, hook, repairs);
            }
        }

        // A host without a firewall pays nothing per packet.
        let mut marked = Contents::default();
        if detected.needs_marks {
            marked.traffic = traffic.clone();
        }

        if let Some(scope) = scope {
            let chains = denials::read(&mut self.nft, scope, repairs)?;
            let may_accept = !traffic.pods.is_empty();
            if may_accept {
                denials::exempt(&mut self.nft, &chains, scope, repairs)?;
            }
            marked.denials = denials::enforcement(&chains, scope, may_accept);
            (self.on_effects)(Effects::of(chains, denials::read_prerouting(&mut self.nft), scope));
        }

        // A table from partial knowledge would shut out the other nodes, and open the ports that the host denies.
        self.is_inherited = self.is_inherited && *is_partial && marks::exists(&mut self.nft, self.table)?;
        if self.is_inherited {
            return Ok(());
        }

        if self.marked.as_ref() != Some(&marked) {
            marks::write(&mut self.nft, self.table, &marked)?;
            self.marked = Some(marked);
        }

        if detected.is_firewalld_locked {
            self.trusted.reconcile(traffic.sources(), !traffic.is_temporary, repairs);
        }
        Ok(())
    }
}
