//! User-space Service proxy for kernels without nftables. The agent listens on Service addresses and relays traffic
//! according to the same [`Program`].
//!
//! Cluster IPs are assigned in a separate namespace, connected like a pod, so that wildcard listeners on the node
//! cannot take their ports. The namespace is destroyed when the agent exits.

mod forwarder;
mod frontends;

use crate::config::Protocol;
use crate::pods::{self, NODE_MAC, PROTOCOL};
use crate::program::{ChainId, Program};
use anyhow::{Context, Result};
use forwarder::Forwarder;
use frontends::{Frontend, Frontends};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt};
use skiff_daemon::limiter::Limiter;
use skiff_netlink::route::{Address, Mac, Route, Rt, VethEnd};
use skiff_netlink::{Cidr, netns};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The operator warning for such a node.
pub const WARNING: &str = "this kernel has no nftables, so the agent relays Services itself: connections use the node's address and close when the agent stops, pods get no masquerading or source address checks, and pods that a NetworkPolicy isolates get no network; load the module nf_tables and restart the agent";
const FLOWS_MAX: usize = 4096;
const MAC: Mac = [0x0e, 0x5c, 0x1f, 0xf0, 0x00, 0x02];
const MTU: u32 = 1500;

/// The Service relay for one IP family.
#[derive(Debug)]
pub struct Relay {
    node_ip: IpAddr,
    dns_ip: Option<IpAddr>,
    node: Side,
    relay_side: Side,
    assigned: BTreeSet<IpAddr>,
    frontends: watch::Sender<Frontends>,
    /// `None` if binding failed, which has been logged.
    listeners: BTreeMap<Frontend, Option<JoinHandle<()>>>,
    flow_permits: Limiter,
    /// Runs in the node's namespace and isolates relay traffic from the agent's other work. `None` only during drop.
    runtime: Option<Runtime>,
}

/// A network namespace and its side of the veth pair.
#[derive(Debug)]
struct Side {
    namespace: File,
    rt: Rt,
    device: u32,
}

impl Side {
    fn up(namespace: File, name: &str) -> Result<Side> {
        let mut rt = netns::inside_file(&namespace, Rt::open)??;
        let device = rt.link(name)?.context("the relay's veth device disappeared")?.index;
        rt.set_up(device)?;
        Ok(Side { namespace, rt, device })
    }
}

impl Relay {
    /// Starts a relay for the calling thread's namespace. `dns_ip` is not relayed.
    pub fn start(node_ip: IpAddr, dns_ip: Option<IpAddr>) -> Result<Relay> {
        let name = if node_ip.is_ipv4() { "skiff-relay4" } else { "skiff-relay6" };
        let namespace = netns::create()?;
        let mut rt = Rt::open()?;
        // The kernel destroys an earlier agent's namespace asynchronously.
        rt.link(name)?.map_or(Ok(()), |old| rt.delete_link(old.index))?;
        let relay_end = VethEnd { name, mac: Some(MAC), namespace: Some(namespace.as_fd()) };
        rt.add_veth(VethEnd { name, mac: Some(NODE_MAC), namespace: None }, relay_end, MTU, "")?;

        let node = Side::up(netns::current()?, name)?;
        let mut side = Side::up(namespace, name)?;
        // A device that loses its last address loses its routes.
        side.rt.add_address(Address::host(side.device, IpAddr::from([169, 254, 1, 2]), libc::RT_SCOPE_LINK))?;
        pods::add_default_route(&mut side.rt, side.device, node_ip)?;
        rt.wait_for_carrier(name)?;

        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()?;

        Ok(Relay {
            node_ip,
            dns_ip,
            node,
            relay_side: side,
            assigned: BTreeSet::new(),
            frontends: watch::Sender::default(),
            listeners: BTreeMap::new(),
            flow_permits: Limiter::new("relayed flows", FLOWS_MAX, FLOWS_MAX / 4),
            runtime: Some(runtime),
        })
    }

    /// Applies a program to new connections. Blocks until removed listeners close, so do not call it from async code.
    pub fn apply(&mut self, program: &Program) -> Result<()> {
        self.assign_ips(program.cluster_ips().filter(|ip| Some(*ip) != self.dns_ip).collect())?;
        self.frontends.send_replace(Frontends::of(program.clone(), self.node_ip, self.dns_ip));

        let frontends = self.frontends.borrow();
        let runtime = self.runtime.as_ref().context("the relay has stopped")?;
        let removed = self.listeners.extract_if(.., |frontend, _| !frontends.chains.contains_key(frontend));
        for task in removed.filter_map(|(_, task)| task) {
            task.abort();
            let _ = runtime.block_on(task);
        }

        let _runtime_guard = runtime.enter();
        for (frontend, chain) in &frontends.chains {
            let existing = self.listeners.get(frontend);
            if existing.is_none_or(Option::is_none) {
                let task = self.spawn_listener(*frontend, chain);
                if let (Err(error), None) = (&task, existing) {
                    tracing::warn!("cannot serve {chain} at {}: {error:#}", frontend.address);
                }
                self.listeners.insert(*frontend, task.ok());
            }
        }
        Ok(())
    }

    /// Routes exactly these addresses to the relay.
    fn assign_ips(&mut self, ips: BTreeSet<IpAddr>) -> Result<()> {
        let node = &mut self.node;
        let side = &mut self.relay_side;
        for &ip in ips.symmetric_difference(&self.assigned) {
            let address = Address::host(side.device, ip, libc::RT_SCOPE_UNIVERSE);
            let route = Route { source: Some(self.node_ip), ..Route::direct(Cidr::host(ip), node.device, PROTOCOL) };
            if ips.contains(&ip) {
                side.rt.add_address(address)?;
                node.rt.add_neighbour(node.device, ip, MAC)?;
                node.rt.add_route(&route)?;
            } else {
                node.rt.delete_route(&route)?;
                node.rt.delete_neighbour(node.device, ip)?;
                side.rt.delete_address(address)?;
            }
        }

        self.assigned = ips;
        Ok(())
    }

    fn spawn_listener(&self, frontend: Frontend, chain: &ChainId) -> Result<JoinHandle<()>> {
        let side = if matches!(chain, ChainId::ClusterIp(_)) { &self.relay_side } else { &self.node };
        let bind_socket = |kind| anyhow::Ok(netns::inside_file(&side.namespace, || bind(frontend, kind))??);

        let forwarder = Forwarder {
            frontend,
            frontends: self.frontends.subscribe(),
            limits: [
                Limiter::new("relayed flows of a Service", FLOWS_MAX / 4, FLOWS_MAX / 8),
                self.flow_permits.clone(),
            ],
        };

        Ok(match frontend.protocol {
            Protocol::Tcp => tokio::spawn(forwarder.tcp(TcpListener::from_std(bind_socket(SockType::Stream)?.into())?)),
            Protocol::Udp => tokio::spawn(forwarder.udp(UdpSocket::from_std(bind_socket(SockType::Datagram)?.into())?)),
            Protocol::Sctp => anyhow::bail!("SCTP needs nftables"),
        })
    }

    /// Closes all listeners and deletes the veth pair.
    pub fn teardown(&mut self) -> Result<()> {
        self.apply(&Program::default())?;
        Ok(self.node.rt.delete_link(self.node.device)?)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn bind(frontend: Frontend, kind: SockType) -> io::Result<OwnedFd> {
    let family = if frontend.address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    // A load balancer address is assigned to the node only while the node announces it.
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    setsockopt(&socket, sockopt::ReuseAddr, &(kind == SockType::Stream))?;
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(frontend.address))?;
    if kind == SockType::Stream {
        socket::listen(&socket, Backlog::MAXCONN)?;
    }
    Ok(socket)
}
