//! The agent's client for the control plane's gRPC service (fleet), with automatic reconnection.
//!
//! The state stream uses one server at a time and fails over to the next. Heartbeats go to every server on separate
//! connections, and any server may request streams. Reports are level-triggered: the latest status of each pod is
//! stored and resent to a new server.

mod calls;
mod credentials;
mod failures;
pub mod faulty;
mod gateway;
mod halt;
mod heartbeat;
mod indirect_probe;
mod outage;
mod outbox;
mod quiet;
mod round_trip;
mod session;
mod split;
mod stale;
mod stall;
mod status;

use super::machine::{Machine, NodeState};
use super::tables::Tables;
use crate::membership::cluster_pin::ClusterPin;
use crate::membership::enrol::Enrolled;
use crate::membership::identity::Halt;
use crate::membership::removed::RejectionTracker;
use crate::network::policy_revision;
use gateway::Gateway;
use outage::Outage;
use outbox::Outbox;
use parking_lot::Mutex;
use skiff_client::grpc;
use skiff_daemon::tasks;
use skiff_identity::{ReloadableCert, Token, Trust};
use skiff_pods::{Lease, Report};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use status::StatusCorrections;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tonic::transport::Channel;

const RETRY: Duration = Duration::from_millis(100);

struct Inner {
    dir: PathBuf,
    trust: Trust,
    own: ReloadableCert,
    /// The hash of the current issuing CA; empty until a server reports it.
    issuer: watch::Sender<String>,
    /// Incremented to force reconnection, as when the connections' certificates are from a retiring CA.
    redial: watch::Sender<u64>,
    /// Set to end the session, and open the next one with this server.
    fresher_server: watch::Sender<String>,
    /// The addresses that the servers advertise.
    servers: watch::Sender<Vec<String>>,
    gateway: Arc<Gateway>,
    /// By server address.
    round_trips: round_trip::RoundTrips,
    /// The address of the last session that worked.
    current: Mutex<String>,
    /// The connections on which servers currently send calls, by address.
    connected: Mutex<BTreeMap<String, Channel>>,
    /// The address from which each server has received this node's heartbeats.
    sources: Mutex<BTreeMap<String, std::net::IpAddr>>,
    /// Marked when `connected` or the list of servers changes.
    connection_changes: watch::Sender<()>,
    machine: Machine,
    state: Mutex<NodeState>,
    corrections: Mutex<StatusCorrections>,
    welcome: watch::Sender<Option<pb::Welcome>>,
    tables: watch::Sender<Arc<Tables>>,
    outbox: Mutex<Outbox>,
    wake: Notify,
    halt: watch::Sender<Option<Halt>>,
    applied: AtomicU64,
    beat_now: watch::Sender<u64>,
    /// Resource usage to send with the next heartbeat.
    usage: watch::Sender<Option<pb::Usage>>,
    /// Measurements for the list of problems, as JSON, to send with the next heartbeat.
    health: watch::Sender<bytes::Bytes>,
    /// The Ingress response counts, which every heartbeat carries.
    responses: Mutex<Option<pb::Responses>>,
    lease: watch::Sender<Lease>,
    /// The ports at which this agent probes others.
    probe_ports: std::sync::OnceLock<Vec<u16>>,
    /// A drill disconnects this node from its servers until this time.
    silent_until: Mutex<Option<Instant>>,
    tokens: Mutex<HashMap<u64, oneshot::Sender<Result<String, String>>>>,
    next_token: AtomicU64,
    calls: mpsc::Sender<(Channel, pb::Call)>,
    calls_out: tokio::sync::Mutex<mpsc::Receiver<(Channel, pb::Call)>>,
    has_session: AtomicBool,
    stopping: AtomicBool,
    /// No heartbeats are sent while this is set.
    is_stalled: watch::Sender<bool>,
    outage: Mutex<Outage>,
    pin: Mutex<ClusterPin>,
    survey_now: Notify,
    rejections: Mutex<RejectionTracker>,
}

pub struct ConnectionAddresses {
    /// As the server advertises it.
    pub server: std::net::IpAddr,
    /// The address that was dialed instead.
    pub gateway: Option<std::net::IpAddr>,
    /// This node's, as the server sees it. COMPAT(0.3): those servers omit it.
    pub source: Option<std::net::IpAddr>,
}

/// The agent's connection to the servers. Cheap to clone.
#[derive(Clone)]
pub struct Link {
    inner: Arc<Inner>,
}

impl Link {
    /// `token` is used to rejoin if the cluster does not recognize this node.
    pub fn new(
        dir: PathBuf,
        enrolled: Enrolled,
        machine: Machine,
        token: Option<Token>,
    ) -> Result<Link, skiff_identity::Error> {
        let (calls, calls_out) = mpsc::channel(64);
        let tables = Tables::with_min_revision(policy_revision::read(&dir));
        let pin = ClusterPin::load(&dir).inspect_err(|error| tracing::warn!("cannot read the cluster's ID: {error}"));

        let inner = Inner {
            dir,
            trust: Trust::new(&enrolled.ca)?,
            own: ReloadableCert::new(enrolled.own)?,
            issuer: watch::Sender::new(String::new()),
            redial: watch::Sender::new(0),
            fresher_server: watch::Sender::default(),
            servers: watch::Sender::new(enrolled.servers),
            gateway: Arc::new(Gateway::new(enrolled.given)),
            round_trips: round_trip::RoundTrips::default(),
            current: Mutex::default(),
            connected: Mutex::default(),
            sources: Mutex::default(),
            connection_changes: watch::Sender::default(),
            machine,
            state: Mutex::default(),
            corrections: Mutex::default(),
            welcome: watch::Sender::new(None),
            tables: watch::Sender::new(Arc::new(tables)),
            outbox: Mutex::default(),
            wake: Notify::new(),
            halt: watch::Sender::new(None),
            applied: AtomicU64::new(0),
            beat_now: watch::Sender::new(0),
            usage: watch::Sender::new(None),
            health: watch::Sender::default(),
            responses: Mutex::default(),
            lease: watch::Sender::new(Lease::default()),
            probe_ports: Default::default(),
            silent_until: Mutex::default(),
            tokens: Mutex::default(),
            next_token: AtomicU64::new(1),
            calls,
            calls_out: calls_out.into(),
            has_session: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            is_stalled: watch::Sender::new(false),
            outage: Mutex::default(),
            pin: Mutex::new(pin.unwrap_or_default()),
            survey_now: Notify::new(),
            rejections: Mutex::new(RejectionTracker::new(token)),
        };
        Ok(Link { inner: Arc::new(inner) })
    }

    /// Returns the cluster settings: the stored ones after a restart, or else those from the first server to respond.
    pub async fn welcome(&self, dir: &Path) -> anyhow::Result<pb::Welcome> {
        let path = dir.join("welcome.pb");

        // A power failure may have left the file empty.
        if let Ok(stored) = std::fs::read(&path)
            && let Ok(welcome) = <pb::Welcome as prost::Message>::decode(&stored[..])
            && !welcome.cluster_cidr.is_empty()
        {
            return Ok(welcome);
        }

        let mut response = self.inner.welcome.subscribe();
        let welcome = response.wait_for(Option::is_some).await?.clone().unwrap_or_default();
        self.save_welcome(&welcome)?;
        Ok(welcome)
    }

    /// Returns the pod CIDRs from the latest server if they differ from those in `welcome`.
    pub fn changed_ranges(&self, welcome: &pb::Welcome) -> Option<String> {
        self.inner
            .welcome
            .borrow()
            .as_ref()
            .map(|received| &received.cluster_cidr)
            .filter(|received| **received != welcome.cluster_cidr)
            .cloned()
    }

    /// Stores the settings that [`Link::welcome`] returns after a restart.
    pub fn save_welcome(&self, welcome: &pb::Welcome) -> std::io::Result<()> {
        let path = self.inner.dir.join("welcome.pb");
        skiff_runtime::private::write(&path, &prost::Message::encode_to_vec(welcome))?;
        std::fs::File::open(&path)?.sync_all()
    }

    /// Subscribes to the state received from the servers.
    pub fn tables(&self) -> watch::Receiver<Arc<Tables>> {
        self.inner.tables.subscribe()
    }

    /// Subscribes to the node's fencing lease, which at-most-once pods need to run.
    pub fn lease(&self) -> watch::Receiver<Lease> {
        self.inner.lease.subscribe()
    }

    /// Returns the agent's state directory.
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Reports immediately that the node's rules and DNS reflect everything up to `revision`.
    pub fn set_applied(&self, revision: u64) {
        if self.inner.applied.swap(revision, Ordering::AcqRel) != revision {
            self.inner.beat_now.send_modify(|generation| *generation += 1);
        }
    }

    /// Notifies the servers that the heartbeats are about to stop deliberately.
    pub async fn announce_stop(&self) {
        self.inner.stopping.store(true, Ordering::Release);
        self.inner.beat_now.send_modify(|generation| *generation += 1);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    /// Returns the node's trusted CAs and its certificate.
    pub fn identity(&self) -> (&Trust, &ReloadableCert) {
        (&self.inner.trust, &self.inner.own)
    }

    /// The addresses that the servers advertise.
    pub fn advertised(&self) -> Vec<String> {
        self.inner.servers.borrow().clone()
    }

    /// The advertised addresses, then that of `--server`.
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses = self.advertised();
        let configured = &self.inner.gateway.address;
        if !addresses.contains(configured) {
            addresses.push(configured.clone());
        }
        addresses
    }

    /// The addresses to try for a request, the one most likely to work first.
    pub fn servers(&self) -> Vec<String> {
        let mut addresses = self.addresses();
        let current = self.inner.current.lock();
        addresses.sort_by_key(|address| *address != *current);
        addresses
    }

    /// Simulates a partition from all servers for a duration. Pods keep running.
    pub fn disconnect_for(&self, duration: Duration) {
        tracing::warn!("drill: disconnecting this node from the servers for {:.1} s", duration.as_secs_f64());
        *self.inner.silent_until.lock() = Some(Instant::now() + duration);
        self.inner.redial.send_modify(|generation| *generation += 1);
    }

    /// Whether a drill is running. The agent then responds to no probe either, so that the node is suspected.
    pub fn is_in_drill(&self) -> bool {
        self.inner.silent_until.lock().is_some_and(|until| Instant::now() < until)
    }

    pub fn channel(&self, addr: &str) -> anyhow::Result<Channel> {
        self.observed_channel(addr, Weak::new())
    }

    /// For a stream that must survive a pause of either machine or the network. It is slow to notice a lost server.
    pub fn patient_channel(&self, addr: &str) -> anyhow::Result<Channel> {
        self.channel_with(addr, grpc::SLOW_KEEPALIVE, Weak::new())
    }

    fn observed_channel(&self, addr: &str, observer: Weak<round_trip::ObservedSocket>) -> anyhow::Result<Channel> {
        let keepalive = grpc::FAST_KEEPALIVE + self.inner.round_trips.allowance(addr) / 2;
        self.channel_with(addr, keepalive, observer)
    }

    fn channel_with(
        &self,
        addr: &str,
        keepalive: Duration,
        observer: Weak<round_trip::ObservedSocket>,
    ) -> anyhow::Result<Channel> {
        anyhow::ensure!(!self.is_in_drill(), "this node is disconnected by a drill");
        let Inner { trust, own, gateway, servers, .. } = &*self.inner;
        let behind_gateway = gateway.target(addr, &servers.borrow());

        let link = self.clone();
        let addr = addr.to_owned();
        let dial = move |tls| link.clone().dial(addr.clone(), behind_gateway, observer.clone(), tls);
        Ok(grpc::with_dialer(skiff_identity::client_with(trust, Some(own))?, keepalive, dial))
    }

    /// Connects to a server. With `behind_gateway`, that address is also searched through the gateway.
    async fn dial(
        self,
        addr: String,
        behind_gateway: Option<std::net::SocketAddr>,
        observer: Weak<round_trip::ObservedSocket>,
        tls: Arc<rustls::ClientConfig>,
    ) -> std::io::Result<grpc::TlsStream> {
        let stream = match behind_gateway {
            Some(server) => self.inner.gateway.dial(server, tls).await?,
            None => grpc::dial(None, &addr, tls).await?,
        };

        self.inner.round_trips.record(addr, &stream, &observer)?;
        Ok(stream)
    }

    /// Whether this node is connected to more than half of the servers.
    pub fn reaches_majority(&self) -> bool {
        let servers = self.advertised().len();
        2 * self.inner.connected.lock().len() > servers
    }

    /// The advertised servers that this node is not connected to.
    pub fn missing_servers(&self) -> Vec<std::net::SocketAddr> {
        let advertised = self.advertised();
        let connected = self.inner.connected.lock();
        advertised.iter().filter(|server| !connected.contains_key(*server)).flat_map(|server| server.parse()).collect()
    }

    /// The addresses of the connection to each server.
    pub fn connection_addresses(&self) -> Vec<ConnectionAddresses> {
        let servers: Vec<_> = self.inner.connected.lock().keys().cloned().collect();
        let describe = |addr: &String| {
            let server: std::net::SocketAddr = addr.parse().ok()?;
            let source = self.inner.sources.lock().get(addr).copied();
            Some(ConnectionAddresses { server: server.ip(), gateway: self.inner.gateway.used_for(server), source })
        };
        servers.iter().filter_map(describe).collect()
    }

    /// Changes when this node gains or loses a server.
    pub fn connection_changes(&self) -> watch::Receiver<()> {
        self.inner.connection_changes.subscribe()
    }

    /// A channel for a short request: an open connection if there is one, which saves a TLS handshake.
    pub fn shared_channel(&self, addr: &str) -> anyhow::Result<Channel> {
        let open = self.inner.connected.lock().get(addr).cloned();
        open.map_or_else(|| self.channel(addr), Ok)
    }

    /// Locks the receiver of server calls, each with the channel for its response.
    pub async fn calls(&self) -> tokio::sync::MutexGuard<'_, mpsc::Receiver<(Channel, pb::Call)>> {
        self.inner.calls_out.lock().await
    }

    /// Whether a server is sending this node its state.
    pub fn has_session(&self) -> bool {
        self.inner.has_session.load(Ordering::Relaxed)
    }

    /// Like [`tasks::report`], for work that needs a server. An outage fails only the task `session`.
    pub fn report_round<T, E: std::fmt::Display>(&self, result: Result<T, E>) -> Option<T> {
        match result {
            Err(error) if !self.has_session() => {
                tracing::debug!("waiting for a server: {error:#}");
                tasks::report_success();
                None
            }
            result => tasks::report(result),
        }
    }

    fn enqueue(&self, message: Up) {
        self.inner.outbox.lock().push(message);
        self.inner.wake.notify_one();
    }

    /// Emits a warning event for the node.
    pub fn warn(&self, reason: &str, message: String) {
        let uid = self.inner.machine.name().into();
        let reason = reason.into();
        self.enqueue(Up::Event(pb::Event { uid, r#type: "Warning".into(), reason, message, ..Default::default() }));
    }

    /// Queues a report from the pod manager.
    pub fn report(&self, report: Report) {
        match report {
            Report::Pressure(pressure) => self.change_state(|state| state.pressure = pressure),
            Report::PodStatus { namespace, name, uid, status } => {
                let status_json = skiff_json::to_vec(&*status).unwrap_or_default().into();
                self.inner.outbox.lock().set_status(pb::PodStatus { namespace, name, uid, status_json });
            }
            Report::PodGone { namespace, name, uid } => {
                self.inner.outbox.lock().pod_is_gone(pb::PodGone { namespace, name, uid });
            }
            Report::VolumeGone { name, uid } => {
                self.inner.outbox.lock().volume_is_gone(pb::VolumeGone { name, uid });
            }
            Report::Event(event) => self.enqueue(Up::Event(pb::Event {
                namespace: event.namespace,
                pod: event.name,
                uid: event.uid,
                r#type: if event.warning { "Warning" } else { "Normal" }.into(),
                reason: event.reason,
                message: event.message,
                field_path: event.field_path,
                name: event.series,
                count: event.count,
                first_unix_ms: i64::try_from(event.first_ms).unwrap_or(i64::MAX),
                last_unix_ms: i64::try_from(event.last_ms).unwrap_or(i64::MAX),
            })),
        }
        self.inner.wake.notify_one();
    }

    /// Requests a service account token for a pod over the current session.
    pub async fn token(&self, mut request: pb::TokenRequest) -> Result<String, String> {
        let id = self.inner.next_token.fetch_add(1, Ordering::Relaxed);
        request.id = id;

        let exchange = async {
            loop {
                let (response, token) = oneshot::channel();
                self.inner.tokens.lock().insert(id, response);
                self.enqueue(Up::Token(request.clone()));

                // The end of a session drops the sender, and the next server gets the request.
                if let Ok(result) = token.await {
                    return result;
                }
            }
        };
        let result = tokio::time::timeout(Duration::from_secs(10), exchange).await;
        self.inner.tokens.lock().remove(&id);

        result.unwrap_or_else(|_| Err("no server issued a token within 10 s".into()))
    }

    /// Sends resource usage to every server.
    pub fn report_usage(&self, mut usage: pb::Usage) {
        let tables = self.inner.tables.borrow().clone();
        for pod in &mut usage.pods {
            if let Some(uid) = crate::pods::mirror::api_uid(&tables.desired, &pod.namespace, &pod.name, &pod.uid) {
                pod.uid = uid;
            }
        }
        self.inner.usage.send_replace(Some(usage));
    }

    /// Sends the node's measurements to every server.
    pub fn report_health(&self, json: Vec<u8>) {
        self.inner.health.send_replace(json.into());
    }

    /// Sets the Ingress response counts for the next heartbeats, and returns whether there were new responses.
    pub fn report_responses(&self, responses: pb::Responses) -> bool {
        self.inner.responses.lock().replace(responses).is_some_and(|previous| previous.total != responses.total)
    }
}
