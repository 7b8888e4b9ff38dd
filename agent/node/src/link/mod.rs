//! The agent's client for the control plane's gRPC service (fleet), with automatic reconnection.
//!
//! The state stream uses one server at a time and fails over to the next. Heartbeats go to every server on separate
//! connections, and any server may request streams. Reports are level-triggered: the latest status of each pod is
//! stored and resent to a new server.

mod credentials;
mod failures;
mod gateway;
mod halt;
mod heartbeat;
mod indirect_probe;
mod outage;
mod outbox;
mod quiet;
mod round_trip;
mod split;
mod stale;
mod status;

use super::machine::{Machine, NodeState};
use super::tables::Tables;
use crate::membership::cluster_pin::ClusterPin;
use crate::membership::enrol::{Enrolled, remember_servers};
use crate::membership::identity::Halt;
use crate::membership::removed::{NodeRemoved, RejectionTracker};
use crate::network::policy_revision;
use anyhow::Context as _;
use failures::StreamFailures;
use gateway::Gateway;
use outage::Outage;
use outbox::Outbox;
use parking_lot::Mutex;
use skiff_client::cluster_id::ServerCluster;
use skiff_client::grpc;
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_identity::{ReloadableCert, Token, Trust};
use skiff_pods::{Lease, Report};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::object_updates::{ObjectUpdate, Reassembler};
use status::{StatusCorrections, is_status_stale};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

const RETRY: Duration = Duration::from_millis(100);
/// Interval at which the node's conditions are resent, as by the kubelet. Each time is a write to every server's disk.
const STATUS_EVERY: Duration = Duration::from_secs(300);
/// Interval at which the causes of a lasting outage are updated.
const OUTAGE_REPORT_EVERY: Duration = Duration::from_secs(60);
/// A stream that is blocked for this long is abandoned.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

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
    outage: Mutex<Outage>,
    pin: Mutex<ClusterPin>,
    survey_now: Notify,
    rejections: Mutex<RejectionTracker>,
}

/// Marks the error of a server whose state is older than this node's.
#[derive(Debug)]
struct ServerBehind;

impl std::fmt::Display for ServerBehind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server has an older state than this node")
    }
}

pub struct ConnectionAddresses {
    /// As the server advertises it.
    pub server: std::net::IpAddr,
    /// The address that was dialed instead.
    pub gateway: Option<std::net::IpAddr>,
    /// This node's, as the server sees it. An older server does not say.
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
        if let Ok(stored) = std::fs::read(&path)
            && let Ok(welcome) = <pb::Welcome as prost::Message>::decode(&stored[..])
// A power failure may have left the file empty.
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

    fn observed_channel(&self, addr: &str, observer: Weak<round_trip::ObservedSocket>) -> anyhow::Result<Channel> {
        anyhow::ensure!(!self.is_in_drill(), "this node is disconnected by a drill");
        let Inner { trust, own, gateway, servers, .. } = &*self.inner;
        let behind_gateway = gateway.target(addr, &servers.borrow());
        let keepalive = grpc::FAST_KEEPALIVE + self.inner.round_trips.allowance(addr) / 2;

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
        let (response, token) = oneshot::channel();
        self.inner.tokens.lock().insert(id, response);

        self.enqueue(Up::Token(request));
        let result = tokio::time::timeout(Duration::from_secs(10), token).await;
        self.inner.tokens.lock().remove(&id);

        match result {
            Ok(Ok(result)) => result,
            _ => Err("no server issued a token within 10 s".into()),
        }
    }

    /// Runs sessions in a loop, rotating through the servers.
    pub async fn session_loop(self) -> TaskResult {
        let mut server_index = 0;
        let mut reported_at = Instant::now();

        loop {
            let servers = self.addresses();
            let addr = &servers[server_index % servers.len()];
            let mut should_retry_server = false;
            let mut fresher = self.inner.fresher_server.subscribe();
            let result = tokio::select! {
                result = self.session(addr) => result,
                changed = fresher.changed() => changed.map(|()| fresher.mark_changed()).map_err(Into::into),
            };
            self.inner.has_session.store(false, Ordering::Relaxed);

            match result {
                Ok(()) => tracing::debug!(addr, "session closed"),
                Err(error) if error.is::<NodeRemoved>() => self.handle_rejection(addr, &error).await,
                Err(error) => should_retry_server = self.note_failure(addr, &error, &mut reported_at),
            }

            // Servers may have joined during the session, and the next index could then be the same, dead server.
            server_index = self.addresses().iter().position(|server| server == addr).unwrap_or(server_index);
            server_index += usize::from(!should_retry_server);
            if fresher.has_changed()? {
                let position = self.addresses().iter().position(|server| *server == *fresher.borrow());
                server_index = position.unwrap_or(server_index);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns whether to try the same server again.
    fn note_failure(&self, addr: &str, error: &anyhow::Error, reported_at: &mut Instant) -> bool {
        tracing::debug!(addr, "session failed: {error:#}");
        let addresses = self.addresses();
        let mut outage = self.inner.outage.lock();

        let new_outage = outage.fail(addr, error.root_cause().to_string(), &addresses);
        let ongoing_outage = || outage.describe(&addresses).filter(|_| reported_at.elapsed() > OUTAGE_REPORT_EVERY);
        if let Some(causes) = new_outage.or_else(ongoing_outage) {
            let message =
                format!("no server is reachable ({causes}); pods, Services, DNS and Ingress keep their last state");
            tasks::report_error(&message);
            *reported_at = Instant::now();
        }

        error.is::<ServerBehind>() && outage.note_behind(&addresses)
    }

    fn note_connected(&self, addr: &str) {
        *self.inner.current.lock() = addr.to_owned();
        self.inner.has_session.store(true, Ordering::Relaxed);
        tracing::debug!(addr, "session opened");
        tasks::report_success();

        if self.inner.outage.lock().end() {
            tracing::info!("connected to the server at {addr} again");
        }
    }

    async fn session(&self, addr: &str) -> anyhow::Result<()> {
        let inner = &self.inner;
        let mut redial = inner.redial.subscribe();
        let (sender, outgoing) = mpsc::channel(64);

        let object = inner.machine.object(&inner.state.lock());
        let node = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let is_restored = inner.outage.lock().is_restored(&self.addresses());
        let revision = if is_restored { 0 } else { inner.tables.borrow().desired.revision };
        let capabilities = skiff_proto::capabilities::of_agent();
        let register = pb::Register { node, node_json: object.to_string().into(), revision, capabilities };
        sender.send(pb::FromAgent { message: Some(Up::Register(register)) }).await?;

        let mut client = grpc::client(self.channel(addr)?);
        let to_error = |status: &tonic::Status| match status.code() {
            tonic::Code::Unauthenticated => NodeRemoved(status.message().to_owned()).into(),
            tonic::Code::AlreadyExists => self.halt_as_duplicate(status),
            tonic::Code::OutOfRange => grpc::status_to_error(addr, status).context(ServerBehind),
            _ => grpc::status_to_error(addr, status),
        };
        let response = client.session(self.pinned(ReceiverStream::new(outgoing))).await;
        let response =
            response.inspect_err(|status| self.note_cluster_of(status)).map_err(|status| to_error(&status))?;
        let cluster = ServerCluster::of(response.metadata());
        let mut incoming = response.into_inner();

        inner.outbox.lock().start_session();
        inner.wake.notify_one();
        let send_messages = self.clone().send_loop(sender);

        let receive_messages = async {
            let mut decoder = Reassembler::default();
            let mut is_first = true;
            loop {
                match incoming.message().await {
                    Ok(Some(message)) => {
                        if is_first {
                            is_first = false;
                            self.pin_first_cluster(&cluster);
                            self.note_connected(addr);
                        }
                        self.handle_message(&mut decoder, message).context("decoding a server message")?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(to_error(&status)),
                }
            }
        };

        tokio::select! {
            result = receive_messages => result,
            result = send_messages => result,
            _ = redial.changed() => Ok(()),
        }
    }

    fn handle_message(&self, decoder: &mut Reassembler, message: pb::ToAgent) -> Result<(), prost::DecodeError> {
        use pb::to_agent::Message;
        match message.message {
            Some(Message::Welcome(welcome)) => {
                if !welcome.servers.is_empty() && *self.inner.servers.borrow() != welcome.servers {
                    if let Err(error) = remember_servers(&self.inner.dir, &welcome.servers) {
                        tracing::warn!("could not store the server addresses: {error:#}");
                    }
                    self.inner.servers.send_replace(welcome.servers.clone());
                }

                self.update_trust(&welcome);
                self.check_pod_range(&welcome);
                self.inner.rejections.lock().accepted();
                self.inner.welcome.send_replace(Some(welcome));
            }
            Some(Message::Objects(_)) if self.is_halted() => {}
            Some(Message::Objects(part)) => {
                if let Some(update) = decoder.push(part)? {
                    self.apply_update(&update);
                }
            }
            Some(Message::Token(response)) => {
                if let Some(waiter) = self.inner.tokens.lock().remove(&response.id) {
                    let result = if response.error.is_empty() { Ok(response.token) } else { Err(response.error) };
                    let _ = waiter.send(result);
                }
            }
            None => {}
        }
        Ok(())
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

    fn apply_update(&self, update: &ObjectUpdate) {
        let mut tables = Tables::clone(&self.inner.tables.borrow());
        tables.apply(&update.objects, update.revision, update.complete);
        self.inner.outbox.lock().observe(&tables.desired, &update.objects);
        let is_ready = self.inner.state.lock().is_ready();
        let needs_correction = is_status_stale(&tables, self.inner.machine.name(), is_ready, &update.objects);
        self.inner.tables.send_replace(Arc::new(tables));
        if needs_correction || self.inner.outbox.lock().has_overwritten() {
            self.inner.corrections.lock().schedule(Instant::now());
        }
        self.inner.wake.notify_one();
    }

    /// Sends queued messages for the duration of the session.
    async fn send_loop(self, sender: mpsc::Sender<pb::FromAgent>) -> anyhow::Result<()> {
        let mut resend_at = Instant::now() + STATUS_EVERY;
        loop {
            let messages = self.inner.outbox.lock().take();
            for message in messages {
                let message = pb::FromAgent { message: Some(message) };
                tokio::time::timeout(SEND_TIMEOUT, sender.send(message)).await??;
            }

            let correct_at = self.inner.corrections.lock().next;
            tokio::select! {
                () = self.inner.wake.notified() => {}
                () = tokio::time::sleep_until(correct_at.unwrap_or(resend_at).into()) => {
                    resend_at = Instant::now() + STATUS_EVERY;
                    self.inner.corrections.lock().mark_sent(Instant::now());
                    self.inner.outbox.lock().resend_overwritten();
                    self.send_status(&self.inner.state.lock());
                }
            }
        }
    }

    /// Maintains a heartbeat task and a call listener for every server.
    pub async fn connect_to_all_servers(self) -> TaskResult {
        let mut servers = self.inner.servers.subscribe();
        let mut server_tasks: BTreeMap<String, Tasks<(Link, String)>> = BTreeMap::new();
        loop {
            let advertised = servers.borrow_and_update().clone();
            server_tasks.retain(|addr, _| advertised.contains(addr));
            self.inner.connected.lock().retain(|addr, _| advertised.contains(addr));
            self.inner.connection_changes.send_replace(());
            for addr in advertised {
                server_tasks.entry(addr.clone()).or_insert_with(|| {
                    let tasks = Tasks::new((self.clone(), addr.clone())).about(addr);
                    tasks.spawn("heartbeat", |(link, addr)| link.beat(addr));
                    tasks.spawn("calls", |(link, addr)| link.listen_for_calls(addr));
                    tasks
                });
            }
            servers.changed().await?;
        }
    }

    async fn listen_for_calls(self, addr: String) -> TaskResult {
        let mut failures = StreamFailures::default();
        loop {
            self.wait_while_foreign(&addr).await;
            let result = self.receive_calls(&addr, &mut failures).await;
            if self.inner.connected.lock().remove(&addr).is_some() {
                self.inner.connection_changes.send_replace(());
            }

            if let Err(error) = result {
                let is_server_up = self.has_session() && *self.inner.current.lock() == addr;
                failures.record(&error, is_server_up);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn receive_calls(&self, addr: &str, failures: &mut StreamFailures) -> anyhow::Result<()> {
        let mut redial = self.inner.redial.subscribe();
        let mut servers = self.inner.servers.subscribe();
        let is_only_server = servers.borrow().len() == 1;
        let channel = if is_only_server { self.quiet_channel(addr, Weak::new()) } else { self.channel(addr) }?;
        let mut calls = grpc::client(channel.clone()).calls(self.pinned(pb::Hello::default())).await?.into_inner();
        self.inner.connected.lock().insert(addr.to_owned(), channel.clone());
        self.inner.connection_changes.send_replace(());
        failures.clear();

        loop {
            let call = tokio::select! {
                call = calls.message() => call?,
                // Streams on the old connection stay open after a reconnect.
                _ = redial.changed() => None,
                _ = servers.wait_for(|servers| servers.len() > 1), if is_only_server => None,
            };
            let Some(call) = call else { return Ok(()) };
            self.inner.calls.send((channel.clone(), call)).await?;
        }
    }
}
