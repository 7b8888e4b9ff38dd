//! A node's network state for one IP family: the pod IP pool, routes and nftables tables. A dual-stack node has two
//! independent stacks.

use crate::change::change;
use crate::config::{Config, HostPort, Overlay, PodNetworkOptions, Ranges, inner_address, tunnel_address};
use crate::ipam::AddressPool;
use crate::layout::{self, OWN_ADDRESSES, OWN_PODS, OWN_SOURCES, TABLE};
use crate::loopback;
use crate::observed::{Observed, Repairs};
use crate::pods::{self, PROTOCOL};
use crate::policies::PolicyEnforcer;
use crate::program::Program;
use crate::relay::Relay;
use crate::rules::ServiceState;
use crate::saved::{self, Copies};
use crate::stale_flows::StaleFlows;
use anyhow::Result;
use skiff_netlink::conntrack::{self, FlowFilter};
use skiff_netlink::nft::{Batch, Data, Family, Nft, Table};
use skiff_netlink::route::{Address, Route, Rt};
use skiff_netlink::socket::{self, Socket};
use skiff_netlink::{Cidr, octets};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The desired state from which the tables of both families are built.
#[derive(Debug, Default)]
pub struct DesiredNetwork {
    /// Keyed by pod UID.
    pub pods: BTreeMap<String, PodAttachment>,
    pub services: ServiceState,
}

#[derive(Debug)]
pub struct PodAttachment {
    pub ips: Vec<IpAddr>,
    /// `None` if a CNI plugin created the link.
    pub device: Option<u32>,
    /// The pod's rules are in force, so its source address is accepted and its route is installed.
    pub is_open: bool,
    pub host_ports: Vec<HostPort>,
    /// None until the pod is attached by this process, and once it is being detached.
    pub origin: Option<AttachArgs>,
}

/// The arguments with which a pod's veth pair was created, to create it again if it is deleted.
#[derive(Debug, Clone)]
pub struct AttachArgs {
    pub netns: PathBuf,
    /// The namespace's inode, checked because the path may contain a reused PID.
    pub inode: u64,
    pub options: PodNetworkOptions,
}

/// The addresses, routes and tables of one IP family.
#[derive(Debug)]
pub struct FamilyStack {
    pub ranges: Ranges,
    /// All pod CIDRs.
    cluster: Vec<Cidr>,
    plugins: bool,
    pub family: Family,
    pub pool: AddressPool,
    pub policies: PolicyEnforcer,
    /// The source address of the node's own traffic.
    node_ip: IpAddr,
    /// Set with WireGuard.
    tunnel_ip: Option<IpAddr>,
    /// The cluster DNS address, if it is in this family. It is served locally, without NAT.
    dns_ip: Option<IpAddr>,
    dataplane: Dataplane,
    /// The program in the kernel. `None` if unknown, because an earlier process wrote it or a change failed.
    programmed: Option<Program>,
    /// A snapshot of the table that an earlier process left, until this one replaces it.
    inherited: Option<Batch>,
    /// The pod addresses and host ports in the table `skiff-loopback`; None when that is not known.
    loopback_ports: Option<Vec<(IpAddr, HostPort)>>,
}

/// The dataplane that runs the program.
#[derive(Debug)]
enum Dataplane {
    Kernel { nft: Nft, conntrack: Socket, rt: Rt },
    Relay(Box<Relay>),
}

impl FamilyStack {
    /// Opens the stack in the calling thread's namespace, without changing any forwarding.
    pub fn open(ranges: Ranges, config: &Config) -> Result<FamilyStack> {
        let family = Family::of(ranges.pods.base());
        let node_ip = config.node_ips.iter().copied().find(|ip| family.has(*ip)).unwrap_or(inner_address(ranges.pods));
        let dns_ip = config.dns_ip.filter(|ip| family.has(*ip));
        let dataplane = match Nft::open_if_supported()? {
            Some(nft) => Dataplane::Kernel { nft, conntrack: Socket::netfilter()?, rt: Rt::open()? },
            None => Dataplane::Relay(Box::new(Relay::start(node_ip, dns_ip)?)),
        };

        Ok(FamilyStack {
            ranges,
            cluster: config.cluster(ranges),
            plugins: config.plugins,
            family,
            pool: AddressPool::new(ranges.pods),
            policies: PolicyEnforcer::open(family)?,
            node_ip,
            tunnel_ip: (config.overlay == Overlay::Wireguard).then(|| tunnel_address(ranges.pods)),
            dns_ip,
            dataplane,
            programmed: None,
            inherited: None,
            loopback_ports: None,
        })
    }

    pub fn uses_relay(&self) -> bool {
        matches!(self.dataplane, Dataplane::Relay(_))
    }

    /// Loads the tables that an earlier process saved in `dir`, if they are missing from the kernel. Call it before
    /// [`FamilyStack::setup`].
    pub fn load(&mut self, dir: &Path) -> Result<()> {
        let Dataplane::Kernel { nft, .. } = &mut self.dataplane else { return Ok(()) };
        if !nft.has_table(self.family, TABLE)? {
            if let Err(error) = saved::restore(nft, dir, self.family) {
                tracing::warn!("rules are missing until a server is reached: {error:#}");
            }
            self.policies = PolicyEnforcer::open(self.family)?;
        }
        Ok(())
    }

    /// Adds the tables to `copies`, once this process has programmed them.
    pub fn copy(&mut self, dir: &Path, copies: &mut Copies) -> Result<()> {
        match &mut self.dataplane {
            Dataplane::Kernel { nft, .. } if self.programmed.is_some() => copies.read(nft, dir, self.family),
            _ => Ok(()),
        }
    }

    /// Adds the node's addresses and routes, and creates the table unless an earlier process left one.
    pub fn setup(&mut self, rt: &mut Rt, loopback: u32, uplink: u32, desired: &DesiredNetwork) -> Result<()> {
        self.addresses(loopback).try_for_each(|address| rt.add_address(address))?;
        if self.plugins {
            rt.delete_route(&unreachable(self.ranges.pods))?;
        }
        self.routes(loopback, uplink).try_for_each(|route| rt.add_route(&route))?;

        let Dataplane::Kernel { nft, .. } = &mut self.dataplane else { return Ok(()) };
        self.inherited = nft.snapshot(&Table::new(self.family, TABLE))?;
        if self.inherited.is_none() {
            return self.rebuild(desired);
        }
        // A saved table may lack the newest pods.
        self.admit_open_pods(desired)
    }

    /// Adds the running pods to an inherited table.
    fn admit_open_pods(&mut self, desired: &DesiredNetwork) -> Result<()> {
        let elements = self.pods(desired).filter(|(.., pod)| pod.is_open).flat_map(|(uid, ip, _)| keys(uid, ip));
        let mut batch = Batch::new(self.family, TABLE);
        for (set, key) in elements {
            batch.add_elements(set, &[(key, Data::None)]);
        }

        let Dataplane::Kernel { nft, .. } = &mut self.dataplane else { return Ok(()) };
        match nft.commit("admit the running pods", batch) {
            Ok(()) => Ok(()),
            // COMPAT(0.1): format 1's table lacks a set, and admits its pods without it. A rebuilt table would have
            // no Services until a server responds.
            Err(error) if error.is_not_found() && nft.has_table(self.family, TABLE)? => {
                tracing::debug!("keeping the nftables table of an earlier version: {error}");
                Ok(())
            }
            Err(error) => self.rebuild_after(&error, desired),
        }
    }

    /// The routes to this node's pod range and to the Service range.
    fn routes(&self, loopback: u32, uplink: u32) -> impl Iterator<Item = Route> {
        // Unassigned pod addresses are rejected at once rather than sent to the default gateway. That would hide the
        // route to a plugin's bridge.
        let unassigned = (!self.plugins).then(|| unreachable(self.ranges.pods));
        // Locally generated packets need a route before NAT sees them, although none follows it. For IPv6, a route to
        // the loopback means unreachable.
        let device = if self.family == Family::Ipv4 { loopback } else { uplink };
        let services = Route { source: Some(self.node_ip), ..Route::direct(self.ranges.services, device, PROTOCOL) };
        unassigned.into_iter().chain([if self.uses_relay() { unreachable(self.ranges.services) } else { services }])
    }

    /// Restores the addresses and routes that [`FamilyStack::setup`] added.
    pub fn repair(&self, rt: &mut Rt, (loopback, uplink): (u32, u32), observed: &Observed, repairs: &mut Repairs) {
        for address in self.addresses(loopback).filter(|address| !observed.has_address(address.index, address.ip)) {
            repairs.note(format!("address {}", address.ip), rt.add_address(address));
        }
        for route in self.routes(loopback, uplink).filter(|route| !observed.has_route(route)) {
            if route.device.is_none_or(|device| observed.is_up(device)) {
                repairs.note(format!("route to {}", route.to), rt.add_route(&route));
            }
        }
    }

    /// Replaces the table `skiff`, which another program has changed.
    pub fn restore(&mut self, desired: &DesiredNetwork) -> Result<()> {
        if let (Some(snapshot), Dataplane::Kernel { nft, .. }) = (&self.inherited, &mut self.dataplane) {
            nft.commit("restore the nftables table skiff", snapshot.clone())?;
            return self.admit_open_pods(desired);
        }

        self.rebuild(desired)?;
        // Stale flows time out by themselves, so a failure here is no reason to rebuild again.
        let _ = self.delete_stale_flows(FlowFilter::Udp, None);
        let _ = self.delete_stale_flows(FlowFilter::Unreplied, None);
        Ok(())
    }

    /// Replaces the policy table.
    pub fn restore_policies(&mut self, desired: &DesiredNetwork) -> Result<()> {
        let pods = self.pods(desired).filter(|(.., pod)| pod.device.is_some()).map(|(uid, ip, _)| (uid, ip));
        self.policies.restore(pods)
    }

    /// Replaces the table `skiff-loopback`.
    pub fn restore_loopback(&mut self, desired: &DesiredNetwork) -> Result<()> {
        self.loopback_ports = None;
        self.write_loopback(desired)
    }

    /// Serves the host ports whose address is on the loopback. The relay has a listener for each instead.
    pub fn sync_loopback(&mut self, desired: &DesiredNetwork) -> Result<()> {
        // The table of an earlier process also has the ports of Services.
        if let (Some(_), Dataplane::Kernel { nft, .. }) = (&self.inherited, &mut self.dataplane)
            && nft.has_table(self.family, loopback::TABLE)?
        {
            return Ok(());
        }
        self.write_loopback(desired)
    }

    fn write_loopback(&mut self, desired: &DesiredNetwork) -> Result<()> {
        let family = self.family;
        let host_ports =
            self.pods(desired).flat_map(|(_, ip, pod)| pod.host_ports.iter().map(move |port| (ip, port.clone())));
        let mut ports: Vec<_> =
            host_ports.filter(|(_, port)| port.host_ip.is_some_and(|ip| ip.is_loopback() && family.has(ip))).collect();
        ports.extend(desired.services.loopback_ports(family));

        if let Dataplane::Kernel { nft, .. } = &mut self.dataplane
            && self.loopback_ports.as_ref() != Some(&ports)
        {
            loopback::write(nft, inner_address(self.ranges.pods), &ports)?;
            self.loopback_ports = Some(ports);
        }

        Ok(())
    }

    /// Adds the address at which peers probe this node's WireGuard tunnels.
    pub fn add_tunnel_address(&mut self, rt: &mut Rt, loopback: u32) -> Result<()> {
        self.tunnel_ip = Some(tunnel_address(self.ranges.pods));
        Ok(self.addresses(loopback).try_for_each(|address| rt.add_address(address))?)
    }

    /// Deletes the flows that reach other nodes' pods from outside the pod ranges, as on a direct route. WireGuard
    /// would drop their packets silently. This way they are masqueraded, and the pod resets the connection.
    pub fn delete_direct_flows(&mut self) -> Result<()> {
        let Dataplane::Kernel { conntrack, .. } = &mut self.dataplane else { return Ok(()) };
        let is_pod = |ip| self.cluster.iter().any(|range| range.contains(ip));
        let is_direct = |conntrack::Flow { reply, .. }: &conntrack::Flow| {
            is_pod(reply.source) && !self.ranges.pods.contains(reply.source) && !is_pod(reply.destination)
        };

        let flows = conntrack::find(conntrack, self.family, FlowFilter::All, is_direct)?;
        Ok(conntrack::delete(conntrack, self.family, &flows)?)
    }

    /// Whether this process has programmed the table.
    pub fn is_programmed(&self) -> bool {
        self.programmed.is_some()
    }

    /// Whether the table is that of an earlier process, whose Services this one does not know yet.
    pub fn is_inherited(&self) -> bool {
        self.inherited.is_some()
    }

    /// Updates the pod CIDRs. The next [`FamilyStack::reprogram`] rebuilds the table.
    pub fn set_ranges(&mut self, config: &Config) {
        self.cluster = config.cluster(self.ranges);
        self.programmed = None;
    }

    /// Removes the addresses and tables.
    pub fn teardown(&mut self, rt: &mut Rt, loopback: u32) -> Result<()> {
        self.addresses(loopback).try_for_each(|address| rt.delete_address(address))?;
        self.programmed = None;
        self.pool = AddressPool::new(self.ranges.pods);
        match &mut self.dataplane {
            Dataplane::Kernel { nft, .. } => nft.drop_table(self.family, TABLE)?,
            Dataplane::Relay(relay) => relay.teardown()?,
        }
        self.restore_loopback(&DesiredNetwork::default())?;
        self.policies.drop_table()
    }

    /// Host scope prevents their use as source addresses, except for one that is the node's only address.
    fn addresses(&self, loopback: u32) -> impl Iterator<Item = Address> {
        let scope = |ip| if ip == self.node_ip { libc::RT_SCOPE_UNIVERSE } else { libc::RT_SCOPE_HOST };
        self.dns_ip
            .into_iter()
            .chain([inner_address(self.ranges.pods)])
            .chain(self.tunnel_ip)
            .map(move |ip| Address::host(loopback, ip, scope(ip)))
    }

    /// The pods with an address in this family, as UID, address and state.
    fn pods<'w>(
        &self,
        desired: &'w DesiredNetwork,
    ) -> impl Iterator<Item = (&'w str, IpAddr, &'w PodAttachment)> + use<'w> {
        let family = self.family;
        desired
            .pods
            .iter()
            .filter_map(move |(uid, pod)| Some((uid.as_str(), *pod.ips.iter().find(|ip| family.has(**ip))?, pod)))
    }

    pub fn enforce_policies(&mut self, desired: &DesiredNetwork) -> Result<()> {
        let pods = self.pods(desired).filter(|(.., pod)| pod.device.is_some()).map(|(uid, ip, _)| (uid, ip));
        self.policies.apply(pods)
    }

    /// Adds a pod's addresses to the anti-spoofing sets, or removes them if the pod is not in `desired`.
    pub fn sync_pod(&mut self, uid: &str, ips: &[IpAddr], desired: &DesiredNetwork) -> Result<()> {
        let mut batch = Batch::new(self.family, TABLE);
        for (set, key) in ips.iter().filter(|ip| self.family.has(**ip)).flat_map(|ip| keys(uid, *ip)) {
            // Add before deleting, because deleting a missing element fails.
            batch.add_elements(set, &[(key.clone(), Data::None)]);
            if !desired.pods.contains_key(uid) {
                batch.delete_elements(set, &[key]);
            }
        }
        self.commit_or_rebuild("add or remove a pod", batch, desired)
    }

    /// Applies the desired program, rebuilding if the kernel state is unknown. Returns true if endpoints may have been
    /// removed.
    pub fn reprogram(&mut self, desired: &DesiredNetwork) -> Result<bool> {
        let previous = self.programmed.clone().filter(|_| !self.uses_relay());
        let (has_changed_udp, has_lost_endpoints) = match &previous {
            None => self.rebuild(desired).map(|()| (true, true))?,
            Some(current) => {
                let next = self.program(current, desired);
                let mut batch = Batch::new(self.family, TABLE);
                change(&mut batch, current, &next);
                self.commit_or_rebuild("change the service rules", batch, desired)?;
                let changes = current.changes(&next);
                self.programmed = Some(next);
                changes
            }
        };

        if has_changed_udp {
            self.delete_stale_flows(FlowFilter::Udp, previous.as_ref())?;
        }
        Ok(has_lost_endpoints)
    }

    /// Deletes unreplied conntrack entries for removed endpoints. They would otherwise last two minutes and misroute
    /// new connections from the same port.
    pub fn delete_unreplied_flows(&mut self) -> Result<()> {
        self.delete_stale_flows(FlowFilter::Unreplied, None)
    }

    pub fn has_unreplied_flows(&mut self) -> Result<bool> {
        Ok(!self.stale_flows(FlowFilter::Unreplied, None)?.is_empty())
    }

    fn delete_stale_flows(&mut self, filter: FlowFilter, previous: Option<&Program>) -> Result<()> {
        let stale = self.stale_flows(filter, previous)?;
        let Dataplane::Kernel { conntrack, .. } = &mut self.dataplane else { return Ok(()) };
        Ok(conntrack::delete(conntrack, self.family, &stale)?)
    }

    fn stale_flows(&mut self, filter: FlowFilter, previous: Option<&Program>) -> Result<Vec<conntrack::Flow>> {
        let (Some(program), Dataplane::Kernel { conntrack, rt, .. }) = (&self.programmed, &mut self.dataplane) else {
            return Ok(Vec::new());
        };
        let local = rt.addresses()?.iter().map(|address| address.ip).collect();
        // The portmap plugin translates into the pod ranges too.
        let pods = if self.plugins { &[] } else { &self.cluster[..] };
        let stale = StaleFlows { program, previous, local, pods, services: self.ranges.services, dns_ip: self.dns_ip };
        Ok(conntrack::find(conntrack, self.family, filter, |flow| stale.contains(flow))?)
    }

    /// The next program, derived from the current one.
    fn program(&self, current: &Program, desired: &DesiredNetwork) -> Program {
        let hosts = self.pods(desired).map(|(_, ip, pod)| (ip, pod.host_ports.as_slice()));
        let mut next = current.next(&desired.services, hosts, &self.cluster);

        // The relay cannot listen on all ports.
        if !self.uses_relay() {
            next.translate(self.pods(desired).map(|(uid, ip, _)| (uid, ip)), self.family);
        }
        next
    }

    /// Commits an incremental change. A rejection means that another program changed the table, so it is rebuilt.
    fn commit_or_rebuild(&mut self, operation: &str, batch: Batch, desired: &DesiredNetwork) -> Result<()> {
        if let Dataplane::Kernel { nft, .. } = &mut self.dataplane
            && let Err(error) = nft.commit(operation, batch)
        {
            self.rebuild_after(&error, desired)?;
        }
        Ok(())
    }

    fn rebuild_after(&mut self, error: &socket::Error, desired: &DesiredNetwork) -> Result<()> {
        tracing::warn!("rebuilding the nftables table {TABLE} after a rejected change: {error}");
        self.rebuild(desired)
    }

    /// Replaces the table in one transaction, so that no packet sees an empty one.
    fn rebuild(&mut self, desired: &DesiredNetwork) -> Result<()> {
        self.programmed = None;
        let program = self.program(&Program::default(), desired);
        let pod_elements = self.pods(desired).filter(|(.., pod)| pod.is_open).flat_map(|(uid, ip, _)| keys(uid, ip));
        let elements = pod_elements.chain(self.dns_ip.map(|ip| (OWN_ADDRESSES, octets(ip))));

        match &mut self.dataplane {
            Dataplane::Relay(relay) => relay.apply(&program)?,
            Dataplane::Kernel { nft, .. } => {
                let mut batch = Batch::new(self.family, TABLE);
                batch.add_table();
                batch.delete_table();
                layout::base(&mut batch, &self.ranges, &self.cluster, self.node_ip);
                // A CNI plugin may assign addresses in the range to workloads that Skiff does not know.
                if !self.plugins {
                    layout::reset_deleted_pods(&mut batch, self.ranges.pods);
                }
                for (set, key) in elements {
                    batch.add_elements(set, &[(key, Data::None)]);
                }
                change(&mut batch, &Program::default(), &program);

                let table = Table::new(self.family, TABLE);
                let mut affinity_batch = Batch::new(self.family, TABLE);
                for set in program.affinity_sets.keys() {
                    // The old table may lack the set.
                    let _ = nft.copy_elements(&table, set, &mut affinity_batch);
                }

                nft.commit("create the nftables table skiff", batch)?;
                if let Err(error) = nft.commit("restore session affinity", affinity_batch) {
                    tracing::warn!("session affinity may be lost: {error}");
                }
            }
        }

        self.programmed = Some(program);
        self.inherited = None;
        Ok(())
    }
}

fn unreachable(range: Cidr) -> Route {
    Route { device: None, kind: libc::RTN_UNREACHABLE, ..Route::direct(range, 0, PROTOCOL) }
}

/// The set elements for a pod.
fn keys(uid: &str, ip: IpAddr) -> [(&'static str, Vec<u8>); 2] {
    [(OWN_PODS, octets(ip).repeat(2)), (OWN_SOURCES, pods::source_key(uid, ip))]
}
