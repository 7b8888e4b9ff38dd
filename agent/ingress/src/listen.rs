//! The ports on which a node serves: taken while there is something for them, given back when there is not. A port that somebody else has is said, and tried again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use skiff_routing::{Report, Transport};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connection::{HANDSHAKE_TIMEOUT, Reception};
use crate::flows::Flows;
use crate::gate::{Bounds, Gate, Guest};
use crate::mirror::Mirrors;
use crate::pool::Pool;
use crate::proxy::Proxy;
use crate::quota::Quota;
use crate::relayed::{self, Relays};
use crate::routes::Entry;
use crate::site::Site;
use crate::sockets::Sockets;
use crate::table::Table;
use crate::tls;
use crate::udp::UdpPort;

/// A port that somebody else has is tried again after this.
const TAKE_AGAIN: Duration = Duration::from_secs(5);
/// How often connections to pods are looked through for those that nobody uses.
const TIDY_EVERY: Duration = Duration::from_secs(30);

/// Where a node serves Ingresses; None: not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub http: Option<u16>,
    pub https: Option<u16>,
}

/// What became of the ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listening {
    /// Those of Ingresses.
    pub ports: Vec<u16>,
    /// Why the others are not served.
    pub refused: Vec<String>,
    pub gateways: Report,
    pub refused_to_gateways: Vec<String>,
}

/// Serves until it is dropped.
pub struct Server {
    _tasks: JoinSet<()>,
    listening: watch::Receiver<Listening>,
    proxy: Arc<Proxy>,
    gate: Gate,
}

/// What all ports share.
struct Ground {
    proxy: Arc<Proxy>,
    gate: Gate,
    flows: Flows,
    relays: Relays,
    bounds: Bounds,
    sockets: Sockets,
}

impl Server {
    /// Serves what the newest table says.
    pub fn start(ports: Ports, bounds: Bounds, relays: Relays, table: watch::Receiver<Arc<Table>>) -> Server {
        Server::start_on(Sockets::default(), ports, bounds, relays, table)
    }

    /// As [`Server::start`], claiming and registering its sockets in `sockets`.
    pub fn start_on(
        sockets: Sockets,
        ports: Ports,
        bounds: Bounds,
        relays: Relays,
        table: watch::Receiver<Arc<Table>>,
    ) -> Server {
        let (pool, https_port, draining) = (Pool::default(), ports.https, watch::Sender::new(false));
        let (mirrors, flows) = (Mirrors::default(), Flows::new(bounds.flows));
        let (quota, upgrade_idle_timeout) = (Quota::new(bounds.connections), bounds.upgrade_idle_timeout);
        let answered = Default::default();
        let proxy =
            Arc::new(Proxy { table, pool, mirrors, quota, upgrade_idle_timeout, https_port, answered, draining });
        let gate = Gate::new(&bounds);
        let ground = Arc::new(Ground { proxy: proxy.clone(), gate: gate.clone(), flows, relays, bounds, sockets });
        let (told, listening) = watch::channel(Listening::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(keep_ports(ground, ports, told));
        tasks.spawn(tidy(proxy.clone()));
        Server { _tasks: tasks, listening, proxy, gate }
    }

    /// Stops accepting and waits until every connection has closed. HTTP/1 connections close after their next response and HTTP/2 connections get GOAWAY.
    /// WebSockets and TCP streams run to their end, so the caller sets the deadline.
    pub async fn drain(&self) {
        self.proxy.draining.send_replace(true);
        self.proxy.draining.closed().await;
        self.gate.emptied().await;
    }

    /// What became of the ports, and what becomes of them.
    pub fn listening(&self) -> watch::Receiver<Listening> {
        self.listening.clone()
    }

    /// Answers so far, by the first digit of their status.
    pub fn answered(&self) -> [u64; 6] {
        std::array::from_fn(|class| self.proxy.answered[class].load(Ordering::Relaxed))
    }
}

async fn tidy(proxy: Arc<Proxy>) {
    let mut table = proxy.table.clone();
    loop {
        let now = table.borrow_and_update().clone();
        proxy.pool.tidy(now.endpoints(), now.certificates.trust.connectors());
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(TIDY_EVERY) => {}
        }
    }
}

/// By what was wanted: where it is (another one, if any port will do), and who takes clients in there.
type Open = BTreeMap<Entry, (u16, JoinSet<()>)>;

async fn keep_ports(ground: Arc<Ground>, ports: Ports, told: watch::Sender<Listening>) {
    let (mut table, mut draining) = (ground.proxy.table.clone(), ground.proxy.draining.subscribe());
    let own = [(ports.http, Transport::Plain), (ports.https, Transport::Tls)].into_iter();
    let own: Vec<_> =
        own.filter_map(|(port, transport)| Some(Entry { port: port?, transport, has_ingresses: true })).collect();
    let mut open = Open::new();
    while !*draining.borrow() {
        let newest = table.borrow_and_update().clone();
        let now = follow(&ground, &own, &newest, &mut open).await;
        let again = !now.refused.is_empty() || !now.refused_to_gateways.is_empty();
        told.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return },
            _ = draining.changed() => {}
            () = tokio::time::sleep(TAKE_AGAIN), if again => {}
        }
    }
    // UDP ports stop reading on their own, and relay outstanding responses first.
    open.retain(|entry, _| entry.transport == Transport::Datagram);
    for (_, task) in open.values_mut() {
        task.join_next().await;
    }
}

/// Opens and closes ports as a table wants them; `own` are those for Ingresses.
async fn follow(ground: &Arc<Ground>, own: &[Entry], table: &Table, open: &mut Open) -> Listening {
    let mut now = Listening::default();
    let of_ingresses = if table.routes.has_ingresses() { own } else { &[] };
    let mut of_gateways = Vec::new();
    for (port, transport) in table.routes.ports() {
        match own.iter().find(|entry| entry.transport.socket(entry.port) == transport.socket(port)) {
            Some(entry) if entry.transport != transport => {
                now.refused_to_gateways.push(format!("port {port} is kept for Ingresses, with another protocol"));
            }
            shared => of_gateways.push(Entry { port, transport, has_ingresses: shared.is_some() }),
        }
    }
    let gone: Vec<_> =
        open.extract_if(.., |entry, _| !of_ingresses.contains(entry) && !of_gateways.contains(entry)).collect();
    for (_, (_, mut task)) in gone {
        // It may be wanted at once, for another protocol.
        task.shutdown().await;
    }
    let wanted = of_ingresses.iter().map(|entry| (*entry, false)).chain(of_gateways.iter().map(|entry| (*entry, true)));
    for (entry, is_of_gateway) in wanted.collect::<Vec<_>>() {
        match have_open(ground, entry, open).await {
            Ok(at) if is_of_gateway => now.gateways.ports.push(entry.transport.socket(at)),
            Ok(at) => now.ports.push(at),
            Err(error) => {
                let refused = if is_of_gateway { &mut now.refused_to_gateways } else { &mut now.refused };
                refused.push(format!("port {} cannot be taken: {error}", entry.transport.socket(entry.port)));
            }
        }
    }
    let secrets = table.routes.listeners().flat_map(Site::all_secrets);
    let unusable: BTreeSet<_> = secrets.filter(|secret| table.certificates.refused.contains_key(*secret)).collect();
    now.gateways.unusable = unusable.into_iter().cloned().collect();
    now
}

async fn have_open(ground: &Arc<Ground>, entry: Entry, open: &mut Open) -> io::Result<u16> {
    if let Some((at, _)) = open.get(&entry) {
        return Ok(*at);
    }
    let mut task = JoinSet::new();
    if entry.transport == Transport::Datagram {
        let ((port, at), ground) = (UdpPort::take(&ground.sockets, entry.port)?, ground.clone());
        let draining = ground.proxy.draining.subscribe();
        task.spawn(async move { ground.flows.serve(port, entry, ground.proxy.table.clone(), draining).await });
        open.insert(entry, (at, task));
        return Ok(at);
    }
    let (listener, registration) = ground.sockets.listen(entry.port)?;
    let (at, proxy) = (listener.local_addr()?.port(), ground.proxy.clone());
    // Connections inherit these: the kernel ends one whose client has vanished, or takes nothing of what waits for it.
    let Bounds { head_timeout, stall_timeout, .. } = ground.bounds;
    setsockopt(&listener, sockopt::KeepAlive, &true)?;
    setsockopt(&listener, sockopt::TcpKeepIdle, &60)?;
    setsockopt(&listener, sockopt::TcpKeepInterval, &15)?;
    setsockopt(&listener, sockopt::TcpUserTimeout, &(stall_timeout.as_millis() as u32))?;
    let tls = tls::Configs::new(proxy.table.clone(), entry).map_err(io::Error::other)?;
    let accepting = take_in(ground.clone(), listener, Arc::new(Reception { proxy, entry, tls, head_timeout }));
    task.spawn(async move {
        let _registration = registration;
        accepting.await;
    });
    open.insert(entry, (at, task));
    Ok(at)
}

async fn take_in(ground: Arc<Ground>, listener: TcpListener, reception: Arc<Reception>) {
    let port = reception.entry.port;
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // Not before: ports to which nobody comes would hold places.
                let Some(room) = ground.gate.room().await else { return };
                let (ground, reception, from) = (ground.clone(), reception.clone(), from.ip().to_canonical());
                tokio::spawn(async move {
                    if let Err(error) = admit(&ground, &reception, (stream, room), from).await {
                        tracing::debug!(%from, port, %error, "a client's connection ended badly");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, port, "accepting a client from outside failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn admit(
    ground: &Ground,
    reception: &Reception,
    (mut stream, room): (TcpStream, OwnedSemaphorePermit),
    mut client: IpAddr,
) -> io::Result<()> {
    // Each client behind a load balancer has a share of its own.
    if (ground.relays)(client) {
        let named = timeout(HANDSHAKE_TIMEOUT, relayed::client(&mut stream, client)).await?;
        client = named.ok_or_else(|| io::Error::other("it does not begin with the PROXY protocol"))?;
    }
    let place = ground.gate.enter(room, client).ok_or_else(|| io::Error::other("it has too many connections"))?;
    reception.converse(Guest::new(stream, place), client).await
}
