//! The agent's end of the fleet protocol: it dials, and what is lost is dialled again.
//!
//! The state stream is with one server at a time, the next one when that ends. Heartbeats go to every server on a connection of their own, and every
//! server may ask for streams. Reports are levels: the newest status of each pod is kept, and told again to a new server.

mod heartbeat;
mod outbox;

use super::enrol::{self, Enrolled, remember_servers};
use super::machine::{Condition, Machine};
use super::reached;
use super::removed::{Refusals, Removed, Step};
use super::tables::Tables;
use super::wire;
use anyhow::Context as _;
use outbox::Outbox;
use skiff_identity::{Own, Token, Trust};
use skiff_manager::supervise;
use skiff_pods::{Lease, Pressure, Report, is_needed};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::news::{Hearing, News};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

const RETRY: Duration = Duration::from_millis(100);
/// A renewal that failed is tried again after this; and it is looked at least so often whether one is due, whatever happens to the clock.
const RENEW_AGAIN: Duration = Duration::from_secs(1);
const RENEW_LOOK: Duration = Duration::from_secs(3600);
/// Where the control plane says another thing of this node than the node itself, it is told again, but not more often than this: a server that does not hear the node
/// would say its own again, and so on.
const CORRECT_EVERY: Duration = Duration::from_millis(500);
/// The node's own conditions are told anew this often.
const STATUS_EVERY: Duration = Duration::from_secs(60);
/// A stream on which nothing can be sent for this long is given up.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

struct Inner {
    dir: PathBuf,
    trust: Trust,
    own: Own,
    /// The hash of the authority that issues now; empty until a server has said it.
    issuer: watch::Sender<String>,
    /// Goes up when connections are to be made anew: what they were made with is of an authority that goes.
    redial: watch::Sender<u64>,
    servers: watch::Sender<Vec<String>>,
    machine: Machine,
    ready: AtomicBool,
    /// Said of the node with its status.
    condition: Mutex<Option<Condition>>,
    /// What its probes of other nodes found.
    reach: Mutex<Option<Condition>>,
    /// What the node is short of.
    pressure: Mutex<Pressure>,
    /// As `status.images` of the Node; None until they were looked at.
    images: Mutex<Option<serde_json::Value>>,
    /// By resource: how many devices plugins tell of, and how many of them are healthy.
    devices: Mutex<BTreeMap<String, [usize; 2]>>,
    goes_down: AtomicBool,
    corrections: Mutex<Corrections>,
    welcome: watch::Sender<Option<pb::Welcome>>,
    tables: watch::Sender<Arc<Tables>>,
    outbox: Mutex<Outbox>,
    wake: Notify,
    applied: AtomicU64,
    /// Held from making the node's status to queueing it: an older one must not come last.
    telling: Mutex<()>,
    beat_now: watch::Sender<u64>,
    /// What this node and its pods use: told with the next heartbeat.
    usage: watch::Sender<Option<pb::Usage>>,
    /// There are pods here that must never run twice.
    holds: AtomicBool,
    lease: watch::Sender<Lease>,
    /// A drill keeps this node from its servers until then.
    silent_until: Mutex<Option<Instant>>,
    tokens: Mutex<HashMap<u64, oneshot::Sender<Result<String, String>>>>,
    next_token: AtomicU64,
    calls: mpsc::Sender<(Channel, pb::Call)>,
    calls_out: Mutex<Option<mpsc::Receiver<(Channel, pb::Call)>>>,
    stopping: AtomicBool,
    /// Servers, one after the other, that knew less than this node does.
    behind: AtomicUsize,
    refusals: Mutex<Refusals>,
}

/// The link. Cheap to clone.
#[derive(Clone)]
pub struct Link {
    inner: Arc<Inner>,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|e| e.into_inner())
}

impl Link {
    /// `token`: with which this node joins again if the cluster does not know it.
    pub fn start(
        dir: PathBuf,
        enrolled: Enrolled,
        machine: Machine,
        token: Option<Token>,
    ) -> Result<Link, skiff_identity::Error> {
        let (calls, calls_out) = mpsc::channel(64);
        let tables = Tables::to_follow(reached::read(&dir));
        let inner = Inner {
            dir,
            trust: Trust::new(&enrolled.ca)?,
            own: Own::new(enrolled.own)?,
            issuer: watch::Sender::new(String::new()),
            redial: watch::Sender::new(0),
            servers: watch::Sender::new(enrolled.servers),
            machine,
            ready: AtomicBool::new(false),
            condition: Mutex::default(),
            reach: Mutex::default(),
            pressure: Mutex::default(),
            images: Mutex::default(),
            devices: Mutex::default(),
            goes_down: AtomicBool::new(false),
            corrections: Mutex::default(),
            welcome: watch::Sender::new(None),
            tables: watch::Sender::new(Arc::new(tables)),
            outbox: Mutex::default(),
            wake: Notify::new(),
            applied: AtomicU64::new(0),
            telling: Mutex::default(),
            beat_now: watch::Sender::new(0),
            usage: watch::Sender::new(None),
            holds: AtomicBool::new(false),
            lease: watch::Sender::new(Lease::default()),
            silent_until: Mutex::default(),
            tokens: Mutex::default(),
            next_token: AtomicU64::new(1),
            calls,
            calls_out: Mutex::new(Some(calls_out)),
            stopping: AtomicBool::new(false),
            behind: AtomicUsize::new(0),
            refusals: Mutex::new(Refusals::new(token)),
        };
        let link = Link { inner: Arc::new(inner) };
        let (session, servers) = (link.clone(), link.clone());
        tokio::spawn(supervise::forever("session", move || session.clone().hold_session()));
        tokio::spawn(supervise::forever("servers", move || servers.clone().hold_every_server()));
        let renewing = link.clone();
        tokio::spawn(supervise::forever("certificate", move || renewing.clone().renew()));
        Ok(link)
    }

    /// What the cluster is like: from the first server that answers, or, after a restart, from what was kept.
    pub async fn welcome(&self, dir: &Path) -> anyhow::Result<pb::Welcome> {
        let path = dir.join("welcome.pb");
        if let Ok(kept) = std::fs::read(&path)
            && let Ok(welcome) = <pb::Welcome as prost::Message>::decode(&kept[..])
// A power cut may have left it empty.
&& !welcome.cluster_cidr.is_empty()
        {
            return Ok(welcome);
        }
        let mut answer = self.inner.welcome.subscribe();
        let welcome = answer.wait_for(Option::is_some).await?.clone().unwrap_or_default();
        self.keep_welcome(&welcome)?;
        Ok(welcome)
    }

    /// The ranges of pods as the last server has told them, where `welcome` has others.
    pub fn other_ranges(&self, welcome: &pb::Welcome) -> Option<String> {
        self.inner
            .welcome
            .borrow()
            .as_ref()
            .map(|told| &told.cluster_cidr)
            .filter(|told| **told != welcome.cluster_cidr)
            .cloned()
    }

    /// What [`Link::welcome`] gives after a restart.
    pub fn keep_welcome(&self, welcome: &pb::Welcome) -> std::io::Result<()> {
        let path = self.inner.dir.join("welcome.pb");
        skiff_runtime::private::write(&path, &prost::Message::encode_to_vec(welcome))?;
        std::fs::File::open(&path)?.sync_all()
    }

    /// What the servers told.
    pub fn tables(&self) -> watch::Receiver<Arc<Tables>> {
        self.inner.tables.subscribe()
    }

    /// The node's leave to run what must never run twice.
    pub fn lease(&self) -> watch::Receiver<Lease> {
        self.inner.lease.subscribe()
    }

    /// Where the agent keeps what is its own.
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// The node is wired up.
    pub fn ready(&self) {
        self.inner.ready.store(!self.inner.goes_down.load(Ordering::Acquire), Ordering::Release);
        self.tell_node_status();
    }

    /// The node's rules and names reflect everything up to `revision`; the servers hear it at once.
    pub fn set_applied(&self, revision: u64) {
        if self.inner.applied.swap(revision, Ordering::AcqRel) != revision {
            self.inner.beat_now.send_modify(|n| *n += 1);
        }
    }

    /// Says that the silence which follows is on purpose.
    pub async fn goodbye(&self) {
        self.inner.stopping.store(true, Ordering::Release);
        self.inner.beat_now.send_modify(|n| *n += 1);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    /// Whom this node trusts, and what it shows.
    pub fn identity(&self) -> (&Trust, &Own) {
        (&self.inner.trust, &self.inner.own)
    }

    /// Addresses of all servers.
    pub fn servers(&self) -> Vec<String> {
        self.inner.servers.borrow().clone()
    }

    /// No server hears of this node for so long, as if its link were cut. Its pods go on.
    pub fn fall_silent(&self, how_long: Duration) {
        tracing::warn!("a drill: this node is silent for {how_long:?}");
        *lock(&self.inner.silent_until) = Some(Instant::now() + how_long);
        self.inner.redial.send_modify(|n| *n += 1);
    }

    pub fn channel(&self, addr: &str) -> anyhow::Result<Channel> {
        let silent = lock(&self.inner.silent_until).is_some_and(|until| Instant::now() < until);
        anyhow::ensure!(!silent, "a drill keeps this node silent");
        wire::trusting(addr, &self.inner.trust, Some(&self.inner.own))
    }

    /// The calls that servers make, with the connection that the answer belongs on. To be taken once.
    pub fn take_calls(&self) -> Option<mpsc::Receiver<(Channel, pb::Call)>> {
        lock(&self.inner.calls_out).take()
    }

    fn tell(&self, message: Up) {
        lock(&self.inner.outbox).add_news(message);
        self.inner.wake.notify_one();
    }

    /// What is said of the node beside the conditions that every node has; None takes it back.
    pub fn set_condition(&self, condition: Option<Condition>) {
        let before = std::mem::replace(&mut *lock(&self.inner.condition), condition.clone());
        if before != condition {
            self.tell_node_status();
        }
    }

    /// Says what the probes of other nodes found.
    pub fn set_reach(&self, condition: Condition) {
        *lock(&self.inner.reach) = Some(condition);
        self.tell_node_status();
    }

    fn conditions(&self) -> Vec<Condition> {
        [&self.inner.condition, &self.inner.reach].into_iter().filter_map(|one| lock(one).clone()).collect()
    }

    /// Tells an event about the node.
    pub fn warn(&self, reason: &str, message: String) {
        let (uid, reason) = (self.inner.machine.name().into(), reason.into());
        self.tell(Up::Event(pb::Event { uid, r#type: "Warning".into(), reason, message, ..Default::default() }));
    }

    /// Says which images the node has, if that is news.
    pub fn has_images(&self, images: serde_json::Value) {
        let before = lock(&self.inner.images).replace(images.clone());
        if before != Some(images) {
            self.tell_node_status();
        }
    }

    /// Says which devices the node has, if that is news.
    pub fn has_devices(&self, devices: BTreeMap<String, [usize; 2]>) {
        let before = std::mem::replace(&mut *lock(&self.inner.devices), devices.clone());
        if before != devices {
            self.tell_node_status();
        }
    }

    /// The node is not ready any more, because its machine goes down.
    pub fn goes_down(&self) {
        self.inner.goes_down.store(true, Ordering::Release);
        self.inner.ready.store(false, Ordering::Release);
        self.tell_node_status();
    }

    /// Adds what has become known since the machine was looked at.
    fn complete(&self, status: &mut serde_json::Value) {
        for (resource, [all, healthy]) in lock(&self.inner.devices).iter() {
            status["capacity"][resource] = all.to_string().into();
            status["allocatable"][resource] = healthy.to_string().into();
        }
        let ready = status["conditions"].as_array_mut().into_iter().flatten().find(|one| one["type"] == "Ready");
        if let Some(ready) = ready.filter(|_| self.inner.goes_down.load(Ordering::Acquire)) {
            ready["message"] = "node is shutting down".into();
        }
        if let Some(images) = lock(&self.inner.images).clone() {
            status["images"] = images;
        }
    }

    fn tell_node_status(&self) {
        let _one = lock(&self.inner.telling);
        let ready = self.inner.ready.load(Ordering::Acquire);
        let (pressure, more) = (*lock(&self.inner.pressure), self.conditions());
        let mut status = self.inner.machine.status(ready, pressure, &more);
        self.complete(&mut status);
        self.tell(Up::NodeStatus(pb::NodeStatus { status_json: status.to_string().into() }));
    }

    /// Takes a report of the pods.
    pub fn report(&self, report: Report) {
        match report {
            Report::Pressure(pressure) => {
                *lock(&self.inner.pressure) = pressure;
                self.tell_node_status();
            }
            Report::PodStatus { namespace, name, uid, status } => {
                let status_json = serde_json::to_vec(&*status).unwrap_or_default().into();
                lock(&self.inner.outbox).set_status(pb::PodStatus { namespace, name, uid, status_json });
            }
            Report::PodGone { namespace, name, uid } => {
                lock(&self.inner.outbox).pod_is_gone(pb::PodGone { namespace, name, uid });
            }
            Report::VolumeGone { name, uid } => {
                lock(&self.inner.outbox).volume_is_gone(pb::VolumeGone { name, uid });
            }
            Report::Event(e) => self.tell(Up::Event(pb::Event {
                namespace: e.namespace,
                pod: e.name,
                uid: e.uid,
                r#type: if e.warning { "Warning" } else { "Normal" }.into(),
                reason: e.reason,
                message: e.message,
                field_path: e.field_path,
                name: e.series,
                count: e.count,
                first_unix_ms: i64::try_from(e.first_ms).unwrap_or(i64::MAX),
                last_unix_ms: i64::try_from(e.last_ms).unwrap_or(i64::MAX),
            })),
        }
        self.inner.wake.notify_one();
    }

    /// A token for a pod, from whichever server the session is with.
    pub async fn token(&self, mut request: pb::TokenRequest) -> Result<String, String> {
        let id = self.inner.next_token.fetch_add(1, Ordering::Relaxed);
        request.id = id;
        let (answer, token) = oneshot::channel();
        lock(&self.inner.tokens).insert(id, answer);
        self.tell(Up::Token(request));
        let result = tokio::time::timeout(Duration::from_secs(10), token).await;
        lock(&self.inner.tokens).remove(&id);
        match result {
            Ok(Ok(result)) => result,
            _ => Err("no server gave a token within 10 s".into()),
        }
    }

    /// One session after the other, with the next server each time.
    async fn hold_session(self) {
        let mut turn = 0;
        loop {
            let servers = self.servers();
            let addr = servers[turn % servers.len()].clone();
            turn += 1;
            match self.session(&addr).await {
                Ok(()) => tracing::debug!(addr, "the session ended"),
                Err(e) => {
                    tracing::debug!(addr, "no session: {e:#}");
                    if e.downcast_ref::<Removed>().is_some() {
                        self.was_refused(&addr, &e).await;
                    }
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Whether this node's certificate is of another authority than the one that issues now.
    fn is_of_another_authority(&self) -> bool {
        let wanted = self.inner.issuer.borrow();
        !wanted.is_empty() && skiff_identity::issuer_hash(&self.inner.own.pair().certificate).as_ref() != Some(&*wanted)
    }

    /// Has this node's certificate made anew at half of its life, and when another authority issues, by whichever server answers. One that has ended already does not
    /// matter: the key counts.
    async fn renew(self) {
        let mut issuer = self.inner.issuer.subscribe();
        loop {
            let another = self.is_of_another_authority();
            let due_in = if another { RENEW_AGAIN } else { self.inner.own.pair().renewal_in() };
            tokio::select! {
                () = tokio::time::sleep(due_in.clamp(RENEW_AGAIN, RENEW_LOOK)) => {}
                _ = issuer.changed() => {}
            }
            let another = self.is_of_another_authority();
            if !another && !self.inner.own.pair().renewal_due() {
                continue;
            }
            for addr in self.servers() {
                let (dir, node) = (&self.inner.dir, self.inner.machine.name());
                let renewed = enrol::renew(dir, node, &addr, &self.inner.trust).await;
                match renewed.and_then(|pair| Ok(self.inner.own.replace(pair)?)) {
                    Ok(()) => {
                        tracing::info!("this node's certificate was renewed");
                        if another {
                            self.inner.redial.send_modify(|n| *n += 1);
                        }
                        break;
                    }
                    Err(e) => tracing::warn!("this node's certificate could not be renewed, trying again: {e:#}"),
                }
            }
        }
    }

    /// A server does not know this node.
    async fn was_refused(&self, addr: &str, why: &anyhow::Error) {
        let step = lock(&self.inner.refusals).refused(Instant::now());
        match step {
            Step::Nothing => {}
            Step::Tell => tracing::error!("{why:#}"),
            Step::Join(token) => {
                match enrol::join_again(&self.inner.dir, self.inner.machine.name(), addr, &token).await {
                    Ok(()) => {
                        tracing::info!("this node was removed from the cluster, and has joined again with its token")
                    }
                    Err(e) => tracing::error!("{why:#}; joining again with the token: {e:#}"),
                }
            }
        }
    }

    async fn session(&self, addr: &str) -> anyhow::Result<()> {
        let inner = &self.inner;
        let mut redial = inner.redial.subscribe();
        let (send, outgoing) = mpsc::channel(64);
        let (pressure, more) = (*lock(&inner.pressure), self.conditions());
        let mut object = inner.machine.object(inner.ready.load(Ordering::Acquire), pressure, &more);
        self.complete(&mut object["status"]);
        let node = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let all_behind = inner.behind.load(Ordering::Relaxed) >= 2 * self.servers().len();
        let revision = if all_behind { 0 } else { inner.tables.borrow().desired.revision };
        let register = pb::Register { node, node_json: object.to_string().into(), revision };
        send.send(pb::FromAgent { message: Some(Up::Register(register)) }).await?;
        let mut client = wire::client(self.channel(addr)?);
        let ended = |status: &tonic::Status| match status.code() {
            tonic::Code::Unauthenticated => Removed(status.message().to_owned()).into(),
            _ => wire::explain(addr, status),
        };
        let answer = client.session(ReceiverStream::new(outgoing)).await.map_err(|s| ended(&s))?;
        let mut incoming = answer.into_inner();
        lock(&inner.outbox).begin_anew();
        inner.wake.notify_one();
        let tell = self.clone().tell_all(send);
        let hear = async {
            let mut hearing = Hearing::default();
            loop {
                match incoming.message().await {
                    Ok(Some(message)) => {
                        inner.behind.store(0, Ordering::Relaxed);
                        self.hear(&mut hearing, message).context("reading what the server tells")?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => {
                        if status.code() == tonic::Code::OutOfRange {
                            inner.behind.fetch_add(1, Ordering::Relaxed);
                        }
                        return Err(ended(&status));
                    }
                }
            }
        };
        tokio::select! {
            result = hear => result,
            result = tell => result,
            _ = redial.changed() => Ok(()),
        }
    }

    fn hear(&self, hearing: &mut Hearing, message: pb::ToAgent) -> Result<(), prost::DecodeError> {
        use pb::to_agent::Message;
        match message.message {
            Some(Message::Welcome(welcome)) => {
                if !welcome.servers.is_empty() && *self.inner.servers.borrow() != welcome.servers {
                    if let Err(e) = remember_servers(&self.inner.dir, &welcome.servers) {
                        tracing::warn!("the servers' addresses could not be kept: {e:#}");
                    }
                    self.inner.servers.send_replace(welcome.servers.clone());
                }
                self.hear_authority(&welcome);
                lock(&self.inner.refusals).taken_in();
                self.inner.welcome.send_replace(Some(welcome));
            }
            Some(Message::Objects(part)) => hearing.take(part)?.into_iter().for_each(|news| self.hear_news(&news)),
            Some(Message::Token(answer)) => {
                if let Some(waiter) = lock(&self.inner.tokens).remove(&answer.id) {
                    let result = if answer.error.is_empty() { Ok(answer.token) } else { Err(answer.error) };
                    let _ = waiter.send(result);
                }
            }
            None => {}
        }
        Ok(())
    }

    /// Every server hears it.
    pub fn tell_usage(&self, mut usage: pb::Usage) {
        let tables = self.inner.tables.borrow().clone();
        for pod in &mut usage.pods {
            if let Some(uid) = super::mirror::uid_there(&tables.desired, &pod.namespace, &pod.name, &pod.uid) {
                pod.uid = uid;
            }
        }
        self.inner.usage.send_replace(Some(usage));
    }

    /// Whom this node is to trust, and who issues.
    fn hear_authority(&self, welcome: &pb::Welcome) {
        let inner = &self.inner;
        if !welcome.ca.is_empty() && welcome.ca != inner.trust.pem() {
            match enrol::trust(&inner.dir, &inner.trust, &welcome.ca) {
                Ok(()) => tracing::info!(
                    "the cluster's authority is being exchanged: this node trusts what the servers trust"
                ),
                Err(e) => tracing::error!("this node cannot take up whom the servers trust: {e:#}"),
            }
        }
        inner.issuer.send_if_modified(|issuer| {
            let changed = *issuer != welcome.issuer;
            issuer.clone_from(&welcome.issuer);
            changed
        });
    }

    fn hear_news(&self, news: &News) {
        let mut tables = Tables::clone(&self.inner.tables.borrow());
        tables.apply(&news.objects, news.revision, news.whole);
        lock(&self.inner.outbox).heard(&tables.desired, &news.objects);
        let ready = self.inner.ready.load(Ordering::Acquire);
        let is_mistaken = is_mistaken(&tables, self.inner.machine.name(), ready, &news.objects);
        let holds = tables.desired.pods.values().any(|pod| is_needed(pod, &tables.desired));
        if self.inner.holds.swap(holds, Ordering::AcqRel) != holds {
            self.inner.beat_now.send_modify(|n| *n += 1);
        }
        self.inner.tables.send_replace(Arc::new(tables));
        if is_mistaken || lock(&self.inner.outbox).is_spoken_for() {
            lock(&self.inner.corrections).ask(Instant::now());
        }
        self.inner.wake.notify_one();
    }

    /// Tells a server everything that is to be told, as long as the session lasts.
    async fn tell_all(self, send: mpsc::Sender<pb::FromAgent>) -> anyhow::Result<()> {
        loop {
            let messages = lock(&self.inner.outbox).take();
            for message in messages {
                let message = pb::FromAgent { message: Some(message) };
                tokio::time::timeout(SEND_TIMEOUT, send.send(message)).await??;
            }
            let correct_at = lock(&self.inner.corrections).next;
            let wait = correct_at.map_or(STATUS_EVERY, |at| at.saturating_duration_since(Instant::now()));
            tokio::select! {
                () = self.inner.wake.notified() => {}
                () = tokio::time::sleep(wait) => {
                    lock(&self.inner.corrections).made(Instant::now());
                    lock(&self.inner.outbox).speak_again();
                    self.tell_node_status();
                }
            }
        }
    }

    /// A task for every server: heartbeats, and calls.
    async fn hold_every_server(self) {
        let mut servers = self.inner.servers.subscribe();
        let mut held: BTreeMap<String, tokio::task::JoinSet<()>> = BTreeMap::new();
        loop {
            let now = servers.borrow_and_update().clone();
            held.retain(|addr, _| now.contains(addr));
            for addr in now {
                held.entry(addr.clone()).or_insert_with(|| {
                    let mut tasks = tokio::task::JoinSet::new();
                    let (beats, calls, to) = (self.clone(), self.clone(), addr.clone());
                    tasks.spawn(supervise::forever("heartbeat", move || beats.clone().beat(to.clone())));
                    tasks.spawn(supervise::forever("calls", move || calls.clone().listen_for_calls(addr.clone())));
                    tasks
                });
            }
            if servers.changed().await.is_err() {
                return;
            }
        }
    }

    async fn listen_for_calls(self, addr: String) {
        let mut redial = self.inner.redial.subscribe();
        loop {
            redial.borrow_and_update();
            if let Ok(channel) = self.channel(&addr)
                && let Ok(calls) = wire::client(channel.clone()).calls(pb::Hello::default()).await
            {
                let mut calls = calls.into_inner();
                // What was opened on the connection stays open when it is made anew.
                while let Ok(Some(call)) =
                    tokio::select! { call = calls.message() => call, _ = redial.changed() => Ok(None) }
                {
                    if self.inner.calls.send((channel.clone(), call)).await.is_err() {
                        return;
                    }
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// When this node tells again what it has told already.
#[derive(Default)]
struct Corrections {
    last: Option<Instant>,
    next: Option<Instant>,
}

impl Corrections {
    /// Something is to be said again: at once, or a while after the last time.
    fn ask(&mut self, now: Instant) {
        self.next.get_or_insert(self.last.map_or(now, |last| now.max(last + CORRECT_EVERY)));
    }

    fn made(&mut self, now: Instant) {
        *self = Corrections { last: Some(now), next: None };
    }
}

/// Whether the news say of this node another thing than it says itself, which then says it again: the control plane spoke for it while it was silent, or an older
/// word of its own, on its way through a server that was slow, came after a newer one.
fn is_mistaken(tables: &Tables, own: &str, ready: bool, news: &[pb::Object]) -> bool {
    let is_news = news.iter().any(|object| object.resource == "nodes" && object.name == own);
    let node = tables.nodes.get(&(String::new(), own.to_owned())).filter(|_| is_news);
    let conditions = node.and_then(|node| node.status.as_ref()?.conditions.as_ref()).into_iter().flatten();
    let is = if ready { "True" } else { "False" };
    conditions.into_iter().any(|condition| condition.type_ == "Ready" && condition.status != is)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn nothing_is_said_again_and_again() {
        let (mut corrections, begun) = (Corrections::default(), Instant::now());
        let at = |ms: u64| begun + Duration::from_millis(ms);
        corrections.ask(at(0));
        assert_eq!(corrections.next, Some(at(0)), "the first at once");
        corrections.made(at(5));
        assert_eq!(corrections.next, None);
        corrections.ask(at(10));
        corrections.ask(at(400));
        assert_eq!(corrections.next, Some(at(505)));
        corrections.made(at(505));
        corrections.ask(at(9000));
        assert_eq!(corrections.next, Some(at(9000)));
    }

    #[test]
    fn a_node_speaks_again_where_another_thing_is_said_of_it() {
        let check = |ready: bool, told: &str, name: &str, expect: bool| {
            let node =
                json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": told}]}});
            let news = [pb::Object {
                resource: "nodes".into(),
                name: name.into(),
                json: node.to_string().into(),
                ..Default::default()
            }];
            let mut tables = Tables::default();
            tables.apply(&news, 1, true);
            assert_eq!(is_mistaken(&tables, "n", ready, &news), expect, "{ready} and {told} of {name}");
            assert!(!is_mistaken(&tables, "n", ready, &[]), "no news");
        };
        check(true, "True", "n", false);
        check(true, "Unknown", "n", true);
        check(true, "False", "n", true);
        check(false, "False", "n", false);
        check(false, "True", "n", true);
        check(true, "False", "other", false);
    }
}
