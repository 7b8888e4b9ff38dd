//! The agent's end of the fleet protocol: it dials, and what is lost is dialled again.
//!
//! The state stream is with one server at a time, the next one when that ends. Heartbeats go to every server on a connection of their own, and every
//! server may ask for streams. Reports are levels: the newest status of each pod is kept, and told again to a new server.

mod credentials;
mod gateway;
mod heartbeat;
mod outage;
mod outbox;
mod status;

use super::enrol::{Enrolled, remember_servers};
use super::machine::{Machine, State};
use super::reached;
use super::removed::{Refusals, Removed};
use super::tables::Tables;
use anyhow::Context as _;
use gateway::Gateway;
use outage::Outage;
use outbox::Outbox;
use skiff_client::grpc;
use skiff_daemon::supervise;
use skiff_identity::{Own, Token, Trust};
use skiff_pods::{Lease, Report};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::news::{Hearing, News};
use status::{Corrections, is_mistaken};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

const RETRY: Duration = Duration::from_millis(100);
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
    /// As the servers advertise them.
    servers: watch::Sender<Vec<String>>,
    gateway: Arc<Gateway>,
    /// The address of the last session that worked.
    current: Mutex<String>,
    machine: Machine,
    state: Mutex<State>,
    corrections: Mutex<Corrections>,
    welcome: watch::Sender<Option<pb::Welcome>>,
    tables: watch::Sender<Arc<Tables>>,
    outbox: Mutex<Outbox>,
    wake: Notify,
    applied: AtomicU64,
    beat_now: watch::Sender<u64>,
    /// What this node and its pods use: told with the next heartbeat.
    usage: watch::Sender<Option<pb::Usage>>,
    lease: watch::Sender<Lease>,
    /// A drill keeps this node from its servers until then.
    silent_until: Mutex<Option<Instant>>,
    tokens: Mutex<HashMap<u64, oneshot::Sender<Result<String, String>>>>,
    next_token: AtomicU64,
    calls: mpsc::Sender<(Channel, pb::Call)>,
    calls_out: Mutex<Option<mpsc::Receiver<(Channel, pb::Call)>>>,
    stopping: AtomicBool,
    outage: Mutex<Outage>,
    refusals: Mutex<Refusals>,
}

/// Marks the error of a server whose state is older than this node's.
#[derive(Debug)]
struct Behind;

impl std::fmt::Display for Behind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server has an older state than this node")
    }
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
            gateway: Arc::new(Gateway::new(enrolled.given)),
            current: Mutex::default(),
            machine,
            state: Mutex::default(),
            corrections: Mutex::default(),
            welcome: watch::Sender::new(None),
            tables: watch::Sender::new(Arc::new(tables)),
            outbox: Mutex::default(),
            wake: Notify::new(),
            applied: AtomicU64::new(0),
            beat_now: watch::Sender::new(0),
            usage: watch::Sender::new(None),
            lease: watch::Sender::new(Lease::default()),
            silent_until: Mutex::default(),
            tokens: Mutex::default(),
            next_token: AtomicU64::new(1),
            calls,
            calls_out: Mutex::new(Some(calls_out)),
            stopping: AtomicBool::new(false),
            outage: Mutex::default(),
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

    /// The addresses that the servers advertise.
    pub fn advertised(&self) -> Vec<String> {
        self.inner.servers.borrow().clone()
    }

    /// The advertised addresses, then that of `--server`.
    pub fn addresses(&self) -> Vec<String> {
        let (mut all, given) = (self.advertised(), &self.inner.gateway.address);
        all.extend((!all.contains(given)).then(|| given.clone()));
        all
    }

    /// The addresses to try for a request, the one most likely to work first.
    pub fn servers(&self) -> Vec<String> {
        let (mut all, current) = (self.addresses(), lock(&self.inner.current));
        all.sort_by_key(|address| *address != *current);
        all
    }

    /// No server hears of this node for so long, as if its link were cut. Its pods go on.
    pub fn fall_silent(&self, how_long: Duration) {
        tracing::warn!("a drill: this node is silent for {:.1} s", how_long.as_secs_f64());
        *lock(&self.inner.silent_until) = Some(Instant::now() + how_long);
        self.inner.redial.send_modify(|n| *n += 1);
    }

    pub fn channel(&self, addr: &str) -> anyhow::Result<Channel> {
        let silent = lock(&self.inner.silent_until).is_some_and(|until| Instant::now() < until);
        anyhow::ensure!(!silent, "a drill keeps this node silent");
        let Inner { trust, own, gateway, servers, .. } = &*self.inner;
        let Some(server) = gateway.target(addr, &servers.borrow()) else {
            return grpc::trusting(addr, trust, Some(own));
        };
        let gateway = gateway.clone();
        Ok(grpc::dialled_by(skiff_identity::client_with(trust, Some(own))?, grpc::WATCHFUL, move |tls| {
            let gateway = gateway.clone();
            async move { gateway.dial(server, tls).await }
        }))
    }

    /// The calls that servers make, with the connection that the answer belongs on. To be taken once.
    pub fn take_calls(&self) -> Option<mpsc::Receiver<(Channel, pb::Call)>> {
        lock(&self.inner.calls_out).take()
    }

    fn tell(&self, message: Up) {
        lock(&self.inner.outbox).add_news(message);
        self.inner.wake.notify_one();
    }

    /// Tells an event about the node.
    pub fn warn(&self, reason: &str, message: String) {
        let (uid, reason) = (self.inner.machine.name().into(), reason.into());
        self.tell(Up::Event(pb::Event { uid, r#type: "Warning".into(), reason, message, ..Default::default() }));
    }

    /// Takes a report of the pods.
    pub fn report(&self, report: Report) {
        match report {
            Report::Pressure(pressure) => self.change_state(|state| state.pressure = pressure),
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
            let servers = self.addresses();
            let addr = &servers[turn % servers.len()];
            let mut stays = false;
            match self.session(addr).await {
                Ok(()) => tracing::debug!(addr, "the session ended"),
                Err(e) if e.is::<Removed>() => self.was_refused(addr, &e).await,
                Err(e) => stays = self.note_failure(addr, &e),
            }
            turn += usize::from(!stays);
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns whether to try the same server again.
    fn note_failure(&self, addr: &str, error: &anyhow::Error) -> bool {
        tracing::debug!(addr, "no session: {error:#}");
        let (all, mut outage) = (self.addresses(), lock(&self.inner.outage));
        if let Some(causes) = outage.fail(addr, error.root_cause().to_string(), &all) {
            tracing::warn!("no server is reachable ({causes}); pods, Services, DNS and Ingress keep their last state");
        }
        error.is::<Behind>() && outage.note_behind(&all)
    }

    fn note_connected(&self, addr: &str) {
        *lock(&self.inner.current) = addr.to_owned();
        if lock(&self.inner.outage).end() {
            tracing::info!("connected to the server at {addr} again");
        }
    }

    async fn session(&self, addr: &str) -> anyhow::Result<()> {
        let inner = &self.inner;
        let mut redial = inner.redial.subscribe();
        let (send, outgoing) = mpsc::channel(64);
        let object = inner.machine.object(&lock(&inner.state));
        let node = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let is_restored = lock(&inner.outage).is_restored(&self.addresses());
        let revision = if is_restored { 0 } else { inner.tables.borrow().desired.revision };
        let capabilities = skiff_proto::capabilities::of_agent();
        let register = pb::Register { node, node_json: object.to_string().into(), revision, capabilities };
        send.send(pb::FromAgent { message: Some(Up::Register(register)) }).await?;
        let mut client = grpc::client(self.channel(addr)?);
        let ended = |status: &tonic::Status| match status.code() {
            tonic::Code::Unauthenticated => Removed(status.message().to_owned()).into(),
            tonic::Code::OutOfRange => grpc::explain(addr, status).context(Behind),
            _ => grpc::explain(addr, status),
        };
        let answer = client.session(ReceiverStream::new(outgoing)).await.map_err(|s| ended(&s))?;
        let mut incoming = answer.into_inner();
        lock(&inner.outbox).begin_anew();
        inner.wake.notify_one();
        let tell = self.clone().tell_all(send);
        let hear = async {
            let (mut hearing, mut is_first) = (Hearing::default(), true);
            loop {
                match incoming.message().await {
                    Ok(Some(message)) => {
                        if std::mem::take(&mut is_first) {
                            self.note_connected(addr);
                        }
                        self.hear(&mut hearing, message).context("reading what the server tells")?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(ended(&status)),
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

    fn hear_news(&self, news: &News) {
        let mut tables = Tables::clone(&self.inner.tables.borrow());
        tables.apply(&news.objects, news.revision, news.whole);
        lock(&self.inner.outbox).heard(&tables.desired, &news.objects);
        let ready = lock(&self.inner.state).is_ready();
        let is_mistaken = is_mistaken(&tables, self.inner.machine.name(), ready, &news.objects);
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
                    self.tell_status(&lock(&self.inner.state));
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
                && let Ok(calls) = grpc::client(channel.clone()).calls(pb::Hello::default()).await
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
