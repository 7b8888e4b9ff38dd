//! The Ingress proxy server: binds the ports that have routes, accepts connections and drains them on shutdown. A port
//! in use is reported and retried.

use crate::backend::recheck;
use crate::listener::client_stream::ClientStream;
use crate::listener::connection::{ConnectionHandler, HANDSHAKE_TIMEOUT};
use crate::listener::flows::Flows;
use crate::listener::leaving::Departure;
use crate::listener::limiter::{Crowding, Place};
use crate::listener::limits::ClientLimits;
use crate::listener::proxy_protocol::{self, TrustedProxies};
use crate::listener::sockets::{Families, Sockets};
use crate::listener::udp::UdpPort;
use crate::request::forwarded;
use crate::request::headers::HeaderOptions;
use crate::request::proxy::Proxy;
use crate::routing::routes::ListenPort;
use crate::routing::site::Site;
use crate::routing::table::Table;
use crate::tls::accept;
use nix::sys::socket::{setsockopt, sockopt};
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_routing::{Report, Transport};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

/// Retry interval for a port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which idle backend connections are closed.
const POOL_PRUNE_INTERVAL: Duration = Duration::from_secs(30);

/// The node's Ingress ports. `None` disables one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub http: Option<u16>,
    pub https: Option<u16>,
}

/// The status of the node's listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListenerStatus {
    /// The bound Ingress ports.
    pub ports: Vec<u16>,
    /// Errors for Ingress ports that could not be bound.
    pub errors: Vec<String>,
    pub gateways: Report,
    pub gateway_errors: Vec<String>,
    /// Errors for published ports that should accept IPv6.
    pub relay_errors: Vec<String>,
}

/// The ingress proxy. It stops when dropped.
pub struct Server {
    _tasks: Tasks,
    listening: watch::Receiver<ListenerStatus>,
    proxy: Arc<Proxy>,
}

/// State shared by all ports.
struct Shared {
    proxy: Arc<Proxy>,
    flows: Flows,
    trusted_proxies: TrustedProxies,
    limits: ClientLimits,
    sockets: Sockets,
}

impl Server {
    /// Starts serving the latest routing table.
    pub fn start(
        ports: Ports,
        limits: ClientLimits,
        trusted_proxies: TrustedProxies,
        table: watch::Receiver<Arc<Table>>,
    ) -> Server {
        Server::start_on(Sockets::default(), ports, limits, trusted_proxies, HeaderOptions::default(), table)
    }

    /// As [`Server::start`], claiming and registering its sockets in `sockets`.
    pub fn start_on(
        sockets: Sockets,
        ports: Ports,
        limits: ClientLimits,
        trusted_proxies: TrustedProxies,
        headers: HeaderOptions,
        table: watch::Receiver<Arc<Table>>,
    ) -> Server {
        let flows = Flows::new(limits.flows);
        let proxy = Arc::new(Proxy::new(table, limits, headers, ports.https));
        let shared_state = Arc::new(Shared { proxy: proxy.clone(), flows, trusted_proxies, limits, sockets });
        let (status_tx, listening) = watch::channel(ListenerStatus::default());

        let tasks = Tasks::new(());
        tasks
            .with(shared_state)
            .spawn("ingress-listeners", move |shared| run_listeners(shared, ports, status_tx.clone()));
        tasks.with(proxy.clone()).spawn("ingress-pool", prune_pool);
        tasks.with(proxy.clone()).spawn("ingress-recheck", recheck_pods);
        Server { _tasks: tasks, listening, proxy }
    }

    /// Stops accepting and waits until every connection has closed. HTTP/1 connections close after their next response
    /// and HTTP/2 connections get GOAWAY. WebSockets and TCP streams run to their end, so the caller sets the deadline.
    pub async fn drain(&self) {
        self.proxy.draining.send_replace(true);
        self.proxy.draining.closed().await;
        self.proxy.limiter.wait_empty().await;
    }

    /// Closes HTTP connections to a local address between their requests, until the result is dropped.
    pub fn close_connections_to(&self, address: IpAddr) -> Departure {
        self.proxy.leaving.begin(address)
    }

    /// Watches the listener status.
    pub fn listening(&self) -> watch::Receiver<ListenerStatus> {
        self.listening.clone()
    }

    /// The pods whose latest HTTP requests have failed.
    pub fn failing_backends(&self) -> Vec<(std::net::SocketAddr, crate::Failures)> {
        self.proxy.pool.failing()
    }

    /// Empty unless the proxy has recently been at its limit of connections.
    pub fn crowding(&self) -> Vec<Crowding> {
        self.proxy.limiter.crowding()
    }

    /// Response counts, indexed by the first digit of the status code.
    pub fn response_counts(&self) -> [u64; 6] {
        std::array::from_fn(|class| self.proxy.response_counts[class].load(Ordering::Relaxed))
    }
}

async fn recheck_pods(proxy: Arc<Proxy>) -> TaskResult {
    recheck::run(&proxy.pool, &proxy.table).await
}

async fn prune_pool(proxy: Arc<Proxy>) -> TaskResult {
    let mut table = proxy.table.clone();
    loop {
        let current_table = table.borrow_and_update().clone();
        proxy.pool.prune(current_table.endpoints(), current_table.certificates.trust.connectors());
        proxy.matcher.prune();
        proxy.limiter.prune();
        proxy.states.prune(current_table.routes.annotated().map(|(rule, _)| rule.action.source.as_str()));
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return Ok(()) },
            () = tokio::time::sleep(POOL_PRUNE_INTERVAL) => {}
        }
    }
}

type OpenPorts = BTreeMap<ListenPort, OpenPort>;

#[derive(Clone, Copy, PartialEq)]
enum PortUser {
    Ingresses,
    Gateways,
    DedicatedGateways,
    Relay,
}

impl PortUser {
    fn families(self) -> Families {
        if self == PortUser::Relay { Families::OnlyIpv6 } else { Families::Both }
    }
}

struct OpenPort {
    /// Differs from the requested port if that is 0.
    bound: u16,
    families: Families,
    task: Tasks,
    /// For UDP: closes when the last response has been relayed.
    drained: Option<oneshot::Receiver<()>>,
}

async fn run_listeners(
    shared_state: Arc<Shared>,
    ports: Ports,
    status_tx: watch::Sender<ListenerStatus>,
) -> TaskResult {
    let mut table = shared_state.proxy.table.clone();
    let mut draining = shared_state.proxy.draining.subscribe();
    let default_ports = [(ports.http, Transport::Plain), (ports.https, Transport::Tls)].into_iter();
    let default_ports: Vec<_> = default_ports
        .filter_map(|(port, transport)| Some(ListenPort { port: port?, transport, has_ingresses: true }))
        .collect();

    let mut open_ports = OpenPorts::new();
    while !*draining.borrow() {
        let current_table = table.borrow_and_update().clone();
        let status = reconcile_ports(&shared_state, &default_ports, &current_table, &mut open_ports).await;
        let should_retry =
            [&status.errors, &status.gateway_errors, &status.relay_errors].iter().any(|all| !all.is_empty());
        status_tx.send_if_modified(|published| {
            let is_changed = *published != status;
            *published = status.clone();
            is_changed
        });

        tokio::select! {
            changed = table.changed() => if changed.is_err() { return Ok(()) },
            _ = draining.changed() => {}
            () = tokio::time::sleep(BIND_RETRY_INTERVAL), if should_retry => {}
        }
    }

    // UDP ports stop reading on their own, and relay outstanding responses first.
    open_ports.retain(|entry, _| entry.transport == Transport::Datagram);
    for drained in open_ports.values_mut().filter_map(|port| port.drained.take()) {
        drained.await.unwrap_or_default();
    }
    Ok(())
}

/// Opens and closes ports to match the table. `default_ports` lists the Ingress ports.
async fn reconcile_ports(
    shared_state: &Arc<Shared>,
    default_ports: &[ListenPort],
    table: &Table,
    open_ports: &mut OpenPorts,
) -> ListenerStatus {
    let mut status = ListenerStatus::default();
    let ingress_ports = if table.routes.has_ingresses() { default_ports } else { &[] };
    let mut gateway_ports = Vec::new();
    for (port, transport) in table.routes.ports() {
        match default_ports.iter().find(|entry| entry.transport.socket(entry.port) == transport.socket(port)) {
            Some(entry) if entry.transport != transport => {
                status.gateway_errors.push(format!("port {port} is reserved for Ingresses with a different protocol"));
            }
            ingress_port => gateway_ports.push(ListenPort { port, transport, has_ingresses: ingress_port.is_some() }),
        }
    }

    // One socket serves a port on all addresses.
    let dedicated = table.routes.dedicated_ports().into_iter().map(|socket| {
        let shared =
            default_ports.iter().chain(&gateway_ports).find(|entry| entry.transport.socket(entry.port) == socket);
        let transport = if socket.is_udp { Transport::Datagram } else { Transport::Opaque };
        shared.copied().unwrap_or(ListenPort { port: socket.port, transport, has_ingresses: false })
    });
    let mut desired: Vec<_> = ingress_ports.iter().map(|entry| (*entry, PortUser::Ingresses)).collect();
    desired.extend(gateway_ports.iter().map(|entry| (*entry, PortUser::Gateways)));
    desired.extend(dedicated.map(|entry| (entry, PortUser::DedicatedGateways)));

    for socket in table.routes.relayed_ports() {
        let transport = if socket.is_udp { Transport::Datagram } else { Transport::Opaque };
        if ingress_ports.iter().all(|entry| entry.transport.socket(entry.port) != *socket) {
            desired.push((ListenPort { port: socket.port, transport, has_ingresses: false }, PortUser::Relay));
        }
    }

    let is_obsolete = |open: &ListenPort, port: &mut OpenPort| {
        desired.iter().all(|(entry, user)| entry != open || user.families() != port.families)
    };
    let obsolete: Vec<_> = open_ports.extract_if(.., is_obsolete).collect();
    for (_, port) in obsolete {
        // Wait for the close, because the port may be rebound immediately for another protocol.
        port.task.shutdown().await;
    }

    for (entry, user) in desired {
        match (ensure_open(shared_state, entry, user.families(), open_ports).await, user) {
            (Ok(_), PortUser::Relay) => {}
            (Err(error), PortUser::Relay) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {}
            (Err(error), PortUser::Relay) => {
                status
                    .relay_errors
                    .push(format!("port {} accepts no IPv6: {error}", entry.transport.socket(entry.port)));
            }
            (Ok(bound), PortUser::Ingresses) => status.ports.push(bound),
            (Ok(bound), PortUser::Gateways) => status.gateways.ports.push(entry.transport.socket(bound)),
            (Ok(bound), PortUser::DedicatedGateways) => {
                status.gateways.dedicated_ports.push(entry.transport.socket(bound))
            }
            (Err(error), _) => {
                let errors = if user == PortUser::Ingresses { &mut status.errors } else { &mut status.gateway_errors };
                errors.push(format!("port {} cannot be bound: {error}", entry.transport.socket(entry.port)));
            }
        }
    }

    let secrets = table.routes.listeners().flat_map(Site::all_secrets);
    let unusable: BTreeSet<_> = secrets.filter(|secret| table.certificates.invalid.contains_key(*secret)).collect();
    // Those of Gateways come first, because the report is cut short and their status depends on it.
    let others = table.certificates.broken.iter().filter(|secret| !unusable.contains(secret));
    status.gateways.unusable = unusable.iter().copied().chain(others).cloned().collect();
    status.gateways.passwords = table.unusable_passwords();
    status
}

async fn ensure_open(
    shared_state: &Arc<Shared>,
    entry: ListenPort,
    families: Families,
    open_ports: &mut OpenPorts,
) -> io::Result<u16> {
    if let Some(port) = open_ports.get(&entry) {
        return Ok(port.bound);
    }

    let task = Tasks::new(()).about(entry.transport.socket(entry.port).to_string());
    if entry.transport == Transport::Datagram {
        let (port, bound_port) = UdpPort::open(&shared_state.sockets, families, entry.port)?;
        let shared_state = shared_state.clone();
        let draining = shared_state.proxy.draining.subscribe();
        let (serving, drained) = oneshot::channel();
        task.spawn_once("ingress-port", async move {
            shared_state.flows.serve(port, entry, shared_state.proxy.table.clone(), draining).await;
            drop(serving);
            Ok(())
        });
        open_ports.insert(entry, OpenPort { bound: bound_port, families, task, drained: Some(drained) });
        return Ok(bound_port);
    }

    let (listener, registration) = shared_state.sockets.listen_for(families, entry.port)?;
    let bound_port = listener.local_addr()?.port();
    let proxy = shared_state.proxy.clone();

    // Accepted connections inherit these options, so the kernel closes dead or stalled ones.
    let ClientLimits { head_timeout, stall_timeout, .. } = shared_state.limits;
    setsockopt(&listener, sockopt::KeepAlive, &true)?;
    setsockopt(&listener, sockopt::TcpKeepIdle, &60)?;
    setsockopt(&listener, sockopt::TcpKeepInterval, &15)?;
    setsockopt(&listener, sockopt::TcpUserTimeout, &(stall_timeout.as_millis() as u32))?;
    let tls = accept::ServerConfigs::new(proxy.table.clone(), entry).map_err(io::Error::other)?;

    let handler = Arc::new(ConnectionHandler { proxy, entry, tls, head_timeout });
    let listener = Arc::new(listener);
    task.with(shared_state.clone()).spawn("ingress-port", move |shared| {
        // The socket stays registered for as long as the task exists.
        let _registration = &registration;
        accept_loop(shared, listener.clone(), handler.clone())
    });
    open_ports.insert(entry, OpenPort { bound: bound_port, families, task, drained: None });
    Ok(bound_port)
}

async fn accept_loop(
    shared_state: Arc<Shared>,
    listener: Arc<TcpListener>,
    handler: Arc<ConnectionHandler>,
) -> TaskResult {
    let port = handler.entry.port;
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // Acquired after `accept`, so that idle listeners hold no slots.
                let Some(place) = shared_state.proxy.limiter.acquire().await else { return Ok(()) };
                let activity = place.activity.clone();
                let shared = shared_state.clone();
                let handler = handler.clone();
                let from = from.ip().to_canonical();
                let stream = stream.into_std();
                let task = shared_state.proxy.workers.spawn(async move {
                    if let Err(error) = admit(&shared, &handler, (stream, place), from).await {
                        tracing::debug!(%from, port, %error, "client connection failed");
                    }
                });
                activity.set_first_task(task);
            }
            Err(error) => {
                tasks::report_item_error(&format!("accepting a client connection: {error}"));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn admit(
    shared_state: &Shared,
    handler: &ConnectionHandler,
    (stream, mut place): (io::Result<std::net::TcpStream>, Place),
    mut client: IpAddr,
) -> io::Result<()> {
    // Registers the socket with this thread's runtime.
    let mut stream = TcpStream::from_std(stream?)?;
    // Limits apply to the real client behind a load balancer.
    if (shared_state.trusted_proxies)(client) {
        let reported_client =
            Box::pin(timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read_client_address(&mut stream, client))).await?;
        client = reported_client.ok_or_else(|| io::Error::other("missing PROXY protocol header"))?;
    }

    // A proxy in front carries the connections of many clients.
    if !forwarded::is_trusted(&shared_state.proxy.headers.forwarded_from, client) {
        let slot = shared_state.proxy.limiter.admit_source(client);
        place.source_slot = Some(slot.ok_or_else(|| io::Error::other("too many connections from this client"))?);
    }

    let serving = Box::pin(handler.open(ClientStream::new(stream, place), client)).await?;
    serving.await
}
