//! One family of addresses on this node: which of them pods have, and its tables in the kernel. IPv4 and IPv6 never meet, so a node with both has two of these.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use skiff_netlink::conntrack::{self, Among};
use skiff_netlink::nft::{Batch, Data, Family, Nft, Table};
use skiff_netlink::route::{Address, Route, Rt};
use skiff_netlink::socket::Socket;
use skiff_netlink::{Cidr, octets};

use crate::change::change;
use crate::config::{Config, HostPort, Ranges, Wishes, inner_address};
use crate::layout::{self, OWN_ADDRESSES, OWN_PODS, OWN_SOURCES, TABLE};
use crate::lease::Pool;
use crate::loopback;
use crate::observed::{Observed, Repairs};
use crate::pods::{self, PROTOCOL};
use crate::policies::Enforced;
use crate::program::Program;
use crate::relay::Relay;
use crate::rules::ServiceState;
use crate::saved::{self, Copies};
use crate::stale_flows::StaleFlows;

/// What the tables are made from, whatever their family.
#[derive(Debug, Default)]
pub struct Wanted {
    /// By uid.
    pub pods: BTreeMap<String, Attached>,
    pub services: ServiceState,
}

#[derive(Debug)]
pub struct Attached {
    pub ips: Vec<IpAddr>,
    /// None where a plugin made the link.
    pub device: Option<u32>,
    /// Its rules are in force: what it sends is taken for its own, and what is for it is led there.
    pub is_open: bool,
    pub host_ports: Vec<HostPort>,
    /// None until the pod is attached by this process, and once it is being detached.
    pub origin: Option<Origin>,
}

/// The arguments with which a pod's veth pair was created, to create it again if it is deleted.
#[derive(Debug, Clone)]
pub struct Origin {
    pub netns: PathBuf,
    /// Of the namespace. The path may contain a process id that is reused.
    pub inode: u64,
    pub wishes: Wishes,
}

/// See the module.
#[derive(Debug)]
pub struct Stack {
    pub ranges: Ranges,
    /// All pods' ranges.
    cluster: Vec<Cidr>,
    plugins: bool,
    pub family: Family,
    pub pool: Pool,
    pub policies: Enforced,
    /// As whom the node itself comes.
    node_ip: IpAddr,
    /// Cluster DNS, where it is of this family: a server of this node answers there for local pods, without any translation.
    dns_ip: Option<IpAddr>,
    engine: Engine,
    /// What the kernel holds; none when that is not known: an earlier process wrote it, or a change failed.
    programmed: Option<Program>,
    /// A snapshot of the table that an earlier process left, until this one replaces it.
    inherited: Option<Batch>,
    /// The pod addresses and host ports in the table `skiff-loopback`; None when that is not known.
    loopback_ports: Option<Vec<(IpAddr, HostPort)>>,
}

/// Who carries out the program.
#[derive(Debug)]
enum Engine {
    Kernel { nft: Nft, conntrack: Socket, rt: Rt },
    Relay(Box<Relay>),
}

impl Stack {
    /// In the calling thread's namespace. No packet goes another way yet.
    pub fn open(ranges: Ranges, config: &Config) -> Result<Stack> {
        let family = Family::of(ranges.pods.base());
        let node_ip = config.node_ips.iter().copied().find(|ip| family.has(*ip)).unwrap_or(inner_address(ranges.pods));
        let dns_ip = config.dns_ip.filter(|ip| family.has(*ip));
        let engine = match Nft::open_if_there()? {
            Some(nft) => Engine::Kernel { nft, conntrack: Socket::netfilter()?, rt: Rt::open()? },
            None => Engine::Relay(Box::new(Relay::start(node_ip, dns_ip)?)),
        };
        Ok(Stack {
            ranges,
            cluster: config.cluster(ranges),
            plugins: config.plugins,
            family,
            pool: Pool::new(ranges.pods),
            policies: Enforced::open(family)?,
            node_ip,
            dns_ip,
            engine,
            programmed: None,
            inherited: None,
            loopback_ports: None,
        })
    }

    pub fn relays(&self) -> bool {
        matches!(self.engine, Engine::Relay(_))
    }

    /// Loads the tables that an earlier process saved in `dir`, if they are missing from the kernel. Call it before [`Stack::begin`].
    pub fn load(&mut self, dir: &Path) -> Result<()> {
        let Engine::Kernel { nft, .. } = &mut self.engine else { return Ok(()) };
        if !nft.has_table(self.family, TABLE)? {
            if let Err(error) = saved::restore(nft, dir, self.family) {
                tracing::warn!("rules are missing until a server is reached: {error:#}");
            }
            self.policies = Enforced::open(self.family)?;
        }
        Ok(())
    }

    /// Adds the tables to `copies`, once this process has programmed them.
    pub fn copy(&mut self, dir: &Path, copies: &mut Copies) -> Result<()> {
        match &mut self.engine {
            Engine::Kernel { nft, .. } if self.programmed.is_some() => copies.read(nft, dir, self.family),
            _ => Ok(()),
        }
    }

    /// Gives the node its own addresses and routes, and a table unless an earlier process left one.
    pub fn begin(&mut self, rt: &mut Rt, loopback: u32, uplink: u32, wanted: &Wanted) -> Result<()> {
        self.addresses(loopback).try_for_each(|address| rt.add_address(address))?;
        if self.plugins {
            rt.delete_route(&unreachable(self.ranges.pods))?;
        }
        self.routes(loopback, uplink).try_for_each(|route| rt.add_route(&route))?;
        let Engine::Kernel { nft, .. } = &mut self.engine else { return Ok(()) };
        self.inherited = nft.snapshot(&Table::new(self.family, TABLE))?;
        if self.inherited.is_none() {
            return self.rebuild(wanted);
        }
        // A saved table may lack the newest pods.
        self.admit_open_pods(wanted)
    }

    fn admit_open_pods(&mut self, wanted: &Wanted) -> Result<()> {
        let open = self.pods(wanted).filter(|(.., pod)| pod.is_open).flat_map(|(uid, ip, _)| keys(uid, ip));
        let mut batch = Batch::new(self.family, TABLE);
        open.for_each(|(set, key)| batch.add_elements(set, &[(key, Data::None)]));
        self.commit_or_rebuild("admit the running pods", batch, wanted)
    }

    /// The routes to this node's pod range and to the Service range.
    fn routes(&self, loopback: u32, uplink: u32) -> impl Iterator<Item = Route> {
        // Unassigned pod addresses are rejected at once rather than sent to the default gateway. That would hide the route to a plugin's bridge.
        let absent = (!self.plugins).then(|| unreachable(self.ranges.pods));
        // The node's own packets need a route before rules see them; none takes it. For IPv6, one to the loopback means "unreachable".
        let device = if self.family == Family::Ipv4 { loopback } else { uplink };
        let services = Route { source: Some(self.node_ip), ..Route::direct(self.ranges.services, device, PROTOCOL) };
        absent.into_iter().chain([if self.relays() { unreachable(self.ranges.services) } else { services }])
    }

    /// Restores the addresses and routes that [`Stack::begin`] added.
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
    pub fn restore(&mut self, wanted: &Wanted) -> Result<()> {
        if let (Some(snapshot), Engine::Kernel { nft, .. }) = (&self.inherited, &mut self.engine) {
            nft.commit("restore the nftables table skiff", snapshot.clone())?;
            return self.admit_open_pods(wanted);
        }
        self.rebuild(wanted)?;
        // Stale flows time out by themselves, so a failure here is no reason to rebuild again.
        let _ = (self.forget_flows(Among::Udp, None), self.forget_flows(Among::Unanswered, None));
        Ok(())
    }

    /// The same for the table of policies.
    pub fn restore_policies(&mut self, wanted: &Wanted) -> Result<()> {
        let pods = self.pods(wanted).filter(|(.., pod)| pod.device.is_some()).map(|(uid, ip, _)| (uid, ip));
        self.policies.restore(pods)
    }

    /// The same for the table `skiff-loopback`.
    pub fn restore_loopback(&mut self, wanted: &Wanted) -> Result<()> {
        self.loopback_ports = None;
        self.follow_loopback(wanted)
    }

    /// Serves the host ports whose address is on the loopback. The relay has a listener for each instead.
    pub fn follow_loopback(&mut self, wanted: &Wanted) -> Result<()> {
        let family = self.family;
        let all = self.pods(wanted).flat_map(|(_, ip, pod)| pod.host_ports.iter().map(move |port| (ip, port.clone())));
        let ports: Vec<_> =
            all.filter(|(_, port)| port.host_ip.is_some_and(|ip| ip.is_loopback() && family.has(ip))).collect();
        if let Engine::Kernel { nft, .. } = &mut self.engine
            && self.loopback_ports.as_ref() != Some(&ports)
        {
            loopback::write(nft, inner_address(self.ranges.pods), &ports)?;
            self.loopback_ports = Some(ports);
        }
        Ok(())
    }

    /// Whether the table is what this process made of it.
    pub fn is_programmed(&self) -> bool {
        self.programmed.is_some()
    }

    /// The next [`Stack::reprogram`] makes the table anew, for the ranges that pods have now.
    pub fn follow_ranges(&mut self, config: &Config) {
        (self.cluster, self.programmed) = (config.cluster(self.ranges), None);
    }

    /// Takes addresses and tables away.
    pub fn end(&mut self, rt: &mut Rt, loopback: u32) -> Result<()> {
        self.addresses(loopback).try_for_each(|address| rt.delete_address(address))?;
        (self.programmed, self.pool) = (None, Pool::new(self.ranges.pods));
        match &mut self.engine {
            Engine::Kernel { nft, .. } => nft.drop_table(self.family, TABLE)?,
            Engine::Relay(relay) => relay.end()?,
        }
        self.restore_loopback(&Wanted::default())?;
        self.policies.drop_table()
    }

    /// Their scope is the host, so that they are not chosen as sources; but for the one that is all that the node has.
    fn addresses(&self, loopback: u32) -> impl Iterator<Item = Address> {
        let scope = |ip| if ip == self.node_ip { libc::RT_SCOPE_UNIVERSE } else { libc::RT_SCOPE_HOST };
        self.dns_ip
            .into_iter()
            .chain([inner_address(self.ranges.pods)])
            .map(move |ip| Address::host(loopback, ip, scope(ip)))
    }

    /// The pods that have an address of this family: uid, that address, and the rest.
    fn pods<'w>(&self, wanted: &'w Wanted) -> impl Iterator<Item = (&'w str, IpAddr, &'w Attached)> + use<'w> {
        let family = self.family;
        wanted
            .pods
            .iter()
            .filter_map(move |(uid, pod)| Some((uid.as_str(), *pod.ips.iter().find(|ip| family.has(**ip))?, pod)))
    }

    pub fn enforce_policies(&mut self, wanted: &Wanted) -> Result<()> {
        let pods = self.pods(wanted).filter(|(.., pod)| pod.device.is_some()).map(|(uid, ip, _)| (uid, ip));
        self.policies.reach(pods)
    }

    /// From now on what a pod sends by these addresses is taken for its own; or no more, where `wanted` has no such pod.
    pub fn follow_pod(&mut self, uid: &str, ips: &[IpAddr], wanted: &Wanted) -> Result<()> {
        let mut batch = Batch::new(self.family, TABLE);
        for (set, key) in ips.iter().filter(|ip| self.family.has(**ip)).flat_map(|ip| keys(uid, *ip)) {
            // Added also before it is deleted, because deleting what is not there fails.
            batch.add_elements(set, &[(key.clone(), Data::None)]);
            if !wanted.pods.contains_key(uid) {
                batch.delete_elements(set, &[key]);
            }
        }
        self.commit_or_rebuild("admit or forget a pod", batch, wanted)
    }

    /// From what the kernel holds to what it should; all anew when that is not known. True when endpoints went away, or may have.
    pub fn reprogram(&mut self, wanted: &Wanted) -> Result<bool> {
        let previous = self.programmed.clone().filter(|_| !self.relays());
        let (has_changed_udp, has_lost_endpoints) = match &previous {
            None => self.rebuild(wanted).map(|()| (true, true))?,
            Some(now) => {
                let next = self.program(now, wanted);
                let mut batch = Batch::new(self.family, TABLE);
                change(&mut batch, now, &next);
                self.commit_or_rebuild("change the service rules", batch, wanted)?;
                now.changes(self.programmed.insert(next))
            }
        };
        if has_changed_udp {
            self.forget_flows(Among::Udp, previous.as_ref())?;
        }
        Ok(has_lost_endpoints)
    }

    /// Forgets connections that were begun towards an endpoint which is none any more, and that nobody answered. The kernel would keep them for two
    /// minutes, and send there whatever connection uses the same port again.
    pub fn forget_unanswered(&mut self) -> Result<()> {
        self.forget_flows(Among::Unanswered, None)
    }

    pub fn has_unanswered(&mut self) -> Result<bool> {
        Ok(!self.stale_flows(Among::Unanswered, None)?.is_empty())
    }

    fn forget_flows(&mut self, among: Among, previous: Option<&Program>) -> Result<()> {
        let stale = self.stale_flows(among, previous)?;
        let Engine::Kernel { conntrack, .. } = &mut self.engine else { return Ok(()) };
        Ok(conntrack::delete(conntrack, self.family, &stale)?)
    }

    fn stale_flows(&mut self, among: Among, previous: Option<&Program>) -> Result<Vec<conntrack::Flow>> {
        let (Some(program), Engine::Kernel { conntrack, rt, .. }) = (&self.programmed, &mut self.engine) else {
            return Ok(Vec::new());
        };
        let local = rt.addresses()?.iter().map(|address| address.ip).collect();
        // The portmap plugin translates into the pod ranges too.
        let pods = if self.plugins { &[] } else { &self.cluster[..] };
        let stale = StaleFlows { program, previous, local, pods, services: self.ranges.services, dns_ip: self.dns_ip };
        Ok(conntrack::find(conntrack, self.family, among, |flow| stale.contains(flow))?)
    }

    /// What the table should hold, as it follows on what it holds.
    fn program(&self, now: &Program, wanted: &Wanted) -> Program {
        let hosts = self.pods(wanted).map(|(_, ip, pod)| (ip, pod.host_ports.as_slice()));
        now.next(&wanted.services, hosts, &self.cluster)
    }

    /// Commits a small change; when the kernel refuses, somebody else changed the table, and it is made again as a whole.
    fn commit_or_rebuild(&mut self, what: &str, batch: Batch, wanted: &Wanted) -> Result<()> {
        if let Engine::Kernel { nft, .. } = &mut self.engine
            && let Err(error) = nft.commit(what, batch)
        {
            tracing::warn!("rebuilding the nftables table {TABLE} after a rejected change: {error}");
            self.rebuild(wanted)?;
        }
        Ok(())
    }

    /// Replaces the whole table in one transaction: no packet meets an empty one.
    fn rebuild(&mut self, wanted: &Wanted) -> Result<()> {
        self.programmed = None;
        let program = self.program(&Program::default(), wanted);
        let open = self.pods(wanted).filter(|(.., pod)| pod.is_open).flat_map(|(uid, ip, _)| keys(uid, ip));
        let own = open.chain(self.dns_ip.map(|ip| (OWN_ADDRESSES, octets(ip))));
        match &mut self.engine {
            Engine::Relay(relay) => relay.follow(&program)?,
            Engine::Kernel { nft, .. } => {
                let mut batch = Batch::new(self.family, TABLE);
                batch.add_table();
                batch.delete_table();
                layout::base(&mut batch, &self.ranges, &self.cluster, self.node_ip);
                // A plugin may give addresses of the range to more than our pods.
                if !self.plugins {
                    layout::departed(&mut batch, self.ranges.pods);
                }
                own.for_each(|(set, key)| batch.add_elements(set, &[(key, Data::None)]));
                change(&mut batch, &Program::default(), &program);
                let (table, mut clients) = (Table::new(self.family, TABLE), Batch::new(self.family, TABLE));
                for set in program.memories.keys() {
                    // The old table may lack the set.
                    let _ = nft.copy_elements(&table, set, &mut clients);
                }
                nft.commit("make the nftables table skiff", batch)?;
                if let Err(error) = nft.commit("restore session affinity", clients) {
                    tracing::warn!("clients may change their endpoints: {error}");
                }
            }
        }
        (self.programmed, self.inherited) = (Some(program), None);
        Ok(())
    }
}

fn unreachable(to: Cidr) -> Route {
    Route { device: None, kind: libc::RTN_UNREACHABLE, ..Route::direct(to, 0, PROTOCOL) }
}

/// The sets that know a pod, and by which key.
fn keys(uid: &str, ip: IpAddr) -> [(&'static str, Vec<u8>); 2] {
    [(OWN_PODS, octets(ip).repeat(2)), (OWN_SOURCES, pods::source_key(uid, ip))]
}
