//! Services on a kernel without nftables: the agent listens at their addresses and carries the bytes itself, by the same [`Program`].
//!
//! Cluster addresses are held by a namespace of their own, wired like a pod's: on the node, whatever listens at all addresses would take their ports.
//! It ends with the agent.

mod carry;
mod doors;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use anyhow::{Context, Result};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt};
use skiff_netlink::route::{Address, End, Mac, Route, Rt};
use skiff_netlink::{Cidr, netns};
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::config::Protocol;
use crate::pods::{self, NODE_MAC, PROTOCOL};
use crate::program::{ChainId, Program};
use carry::Keeper;
use doors::{Door, Doors};

/// What an operator must know of such a node.
pub const WARNING: &str = "this kernel has no nftables, so the agent relays Services itself: their connections end with it and come from the node's address, \
    pods are not masqueraded or held to their own addresses, and those that a NetworkPolicy isolates get no network; load the module nf_tables and restart the agent";
const FLOWS_MAX: usize = 4096;
const MAC: Mac = [0x0e, 0x5c, 0x1f, 0xf0, 0x00, 0x02];
const MTU: u32 = 1500;

/// See the module; for one family of addresses.
#[derive(Debug)]
pub struct Relay {
    node_ip: IpAddr,
    dns_ip: Option<IpAddr>,
    node: Side,
    own: Side,
    held: BTreeSet<IpAddr>,
    doors: watch::Sender<Doors>,
    /// None: it could not be opened, which was said.
    open: BTreeMap<Door, Option<JoinHandle<()>>>,
    room: Arc<Semaphore>,
    /// Its thread is in the node's namespace, and keeps the traffic away from the agent's other work. None only when it is dropped.
    runtime: Option<Runtime>,
}

/// A namespace, and its end of the wire.
#[derive(Debug)]
struct Side {
    namespace: File,
    rt: Rt,
    device: u32,
}

impl Side {
    fn up(namespace: File, name: &str) -> Result<Side> {
        let mut rt = netns::inside_file(&namespace, Rt::open)??;
        let device = rt.link(name)?.context("the relay's wire vanished")?.index;
        rt.set_up(device)?;
        Ok(Side { namespace, rt, device })
    }
}

impl Relay {
    /// For the calling thread's namespace. `dns_ip` is left to the node.
    pub fn start(node_ip: IpAddr, dns_ip: Option<IpAddr>) -> Result<Relay> {
        let name = if node_ip.is_ipv4() { "skiff-relay4" } else { "skiff-relay6" };
        let (namespace, mut rt) = (netns::create()?, Rt::open()?);
        // The kernel takes an earlier agent's apart in its own time.
        rt.link(name)?.map_or(Ok(()), |old| rt.delete_link(old.index))?;
        let far = End { name, mac: Some(MAC), namespace: Some(namespace.as_fd()) };
        rt.add_veth(End { name, mac: Some(NODE_MAC), namespace: None }, far, MTU, "")?;
        let (node, mut own) = (Side::up(netns::current()?, name)?, Side::up(namespace, name)?);
        // A device that loses its last address loses its routes.
        own.rt.add_address(Address::host(own.device, IpAddr::from([169, 254, 1, 2]), libc::RT_SCOPE_LINK))?;
        pods::lead_to_node(&mut own.rt, own.device, node_ip)?;
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()?;
        let (held, doors, open) = Default::default();
        Ok(Relay {
            node_ip,
            dns_ip,
            node,
            own,
            held,
            doors,
            open,
            room: Arc::new(Semaphore::new(FLOWS_MAX)),
            runtime: Some(runtime),
        })
    }

    /// New connections go by this program from now on. It waits for doors to close, so it is not for async code.
    pub fn follow(&mut self, program: &Program) -> Result<()> {
        self.hold(program.cluster_ips().filter(|ip| Some(*ip) != self.dns_ip).collect())?;
        self.doors.send_replace(Doors::of(program.clone(), self.node_ip, self.dns_ip));
        let (doors, runtime) = (self.doors.borrow(), self.runtime.as_ref().context("the relay has ended")?);
        for task in self.open.extract_if(.., |door, _| !doors.chains.contains_key(door)).filter_map(|(_, task)| task) {
            task.abort();
            let _ = runtime.block_on(task);
        }
        let _inside = runtime.enter();
        for (door, chain) in &doors.chains {
            let known = self.open.get(door);
            if known.is_none_or(Option::is_none) {
                let task = self.keep(*door, chain);
                if let (Err(error), None) = (&task, known) {
                    tracing::warn!("{chain} is not reached at {}: {error:#}", door.at);
                }
                self.open.insert(*door, task.ok());
            }
        }
        Ok(())
    }

    /// Leads these addresses to the relay, and no others.
    fn hold(&mut self, ips: BTreeSet<IpAddr>) -> Result<()> {
        let (node, own) = (&mut self.node, &mut self.own);
        for &ip in ips.symmetric_difference(&self.held) {
            let address = Address::host(own.device, ip, libc::RT_SCOPE_UNIVERSE);
            let route = Route { source: Some(self.node_ip), ..Route::direct(Cidr::host(ip), node.device, PROTOCOL) };
            if ips.contains(&ip) {
                own.rt.add_address(address)?;
                node.rt.add_neighbour(node.device, ip, MAC)?;
                node.rt.add_route(&route)?;
            } else {
                node.rt.delete_route(&route)?;
                node.rt.delete_neighbour(node.device, ip)?;
                own.rt.delete_address(address)?;
            }
        }
        self.held = ips;
        Ok(())
    }

    fn keep(&self, door: Door, chain: &ChainId) -> Result<JoinHandle<()>> {
        let side = if matches!(chain, ChainId::Inside(_)) { &self.own } else { &self.node };
        let bound = |kind| anyhow::Ok(netns::inside_file(&side.namespace, || bind(door, kind))??);
        let keeper = Keeper {
            door,
            doors: self.doors.subscribe(),
            room: [Arc::new(Semaphore::new(FLOWS_MAX / 4)), self.room.clone()],
        };
        Ok(match door.protocol {
            Protocol::Tcp => tokio::spawn(keeper.tcp(TcpListener::from_std(bound(SockType::Stream)?.into())?)),
            Protocol::Udp => tokio::spawn(keeper.udp(UdpSocket::from_std(bound(SockType::Datagram)?.into())?)),
            Protocol::Sctp => anyhow::bail!("SCTP needs nftables"),
        })
    }

    /// Closes all doors, and takes the wire away.
    pub fn end(&mut self) -> Result<()> {
        self.follow(&Program::default())?;
        Ok(self.node.rt.delete_link(self.node.device)?)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

fn bind(door: Door, kind: SockType) -> io::Result<OwnedFd> {
    let family = if door.at.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    // The node has a load balancer's address only while it answers for it.
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    setsockopt(&socket, sockopt::ReuseAddr, &(kind == SockType::Stream))?;
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(door.at))?;
    if kind == SockType::Stream {
        socket::listen(&socket, Backlog::MAXCONN)?;
    }
    Ok(socket)
}
