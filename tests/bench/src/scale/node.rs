//! A fake node: a real certificate and connection, a real session, heartbeats, and pods that are only said to run.
//!
//! Apart from that it differs from an agent in three things. Its session and its heartbeats share one connection, where an agent has one for each, and one for calls; it
//! pings every 15 s, where an agent does each second; and it gives up when its connection ends, since that would be a finding.

use super::pods::Pods;
use anyhow::Context as _;
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_client::grpc;
use skiff_identity::{Ca, Own, Pair, Subject, Trust};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::fleet::to_agent::Message as Down;
use skiff_proto::news::{Hearing, News};
use skiff_types::keys::NODE_KEY_HASH;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// As an agent does.
const STATUS_EVERY: Duration = Duration::from_secs(60);

/// What all fake nodes count together.
#[derive(Default)]
pub struct Counts {
    /// Nodes that were told everything once.
    pub settled: AtomicUsize,
    /// Pods that nodes have.
    pub pods: AtomicUsize,
    /// How often a pod was said not to be ready because its node's beats came late.
    pub spoken_for: AtomicUsize,
    /// How often a node was told of an EndpointSlice.
    pub slices: watch::Sender<usize>,
    /// Bytes of the objects that nodes were told.
    pub bytes: AtomicU64,
    /// Nodes whose connection has ended, or that were told what they could not read.
    pub lost: AtomicUsize,
}

/// What fake nodes have in common.
pub struct Common {
    pub server: String,
    pub beat: Duration,
    pub counts: Counts,
    /// Values of the probing label, as pods with it arrive.
    pub probes: mpsc::UnboundedSender<(String, Instant)>,
}

/// Who a fake node is.
pub struct Identity {
    pub name: String,
    number: u32,
    pair: Pair,
    key_hash: String,
}

impl Identity {
    pub fn new(number: u32, ca: &Ca) -> anyhow::Result<Identity> {
        let name = format!("n{number:05}");
        let (key, request) = skiff_identity::request(None)?;
        let certificate = ca.sign_request(&Subject::Node { name: name.clone() }, &request)?;
        let key_hash = skiff_identity::request_key_hash(&request)?;
        Ok(Identity { name, number, pair: Pair { certificate, key }, key_hash })
    }

    /// The Node object that stands for it before it speaks, as joining makes it.
    pub fn claim(&self) -> Value {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.name,
            "annotations": {NODE_KEY_HASH: self.key_hash}, "labels": {"kubernetes.io/hostname": self.name}}})
    }

    /// Its address in the world: of the range that is kept for benchmarks (RFC 2544).
    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(Ipv4Addr::new(198, 18, 0, 1)).wrapping_add(self.number))
    }

    /// Where it dials from. A server takes so many connections from one source.
    fn source(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 1, 0, 1)).wrapping_add(self.number))
    }

    fn status(&self) -> Value {
        let now = skiff_api::meta::format_time(Timestamp::now());
        let condition = |kind: &str, status: &str, reason: &str| {
            json!({"type": kind, "status": status, "reason": reason, "message": "a fake node",
                "lastHeartbeatTime": now, "lastTransitionTime": now})
        };
        let amounts = json!({"cpu": "32", "memory": "128Gi", "ephemeral-storage": "100Gi", "pods": "110"});
        json!({
            "capacity": amounts, "allocatable": amounts,
            "addresses": [{"type": "InternalIP", "address": self.address().to_string()}, {"type": "Hostname", "address": self.name}],
            "conditions": [
                condition("MemoryPressure", "False", "KubeletHasSufficientMemory"),
                condition("DiskPressure", "False", "KubeletHasNoDiskPressure"),
                condition("PIDPressure", "False", "KubeletHasSufficientPID"),
                condition("Ready", "True", "KubeletReady"),
            ],
        })
    }

    fn object(&self) -> Value {
        let labels =
            json!({"kubernetes.io/hostname": self.name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.name, "labels": labels}, "spec": {}, "status": self.status()})
    }
}

/// Lives until its connection ends, which counts as a loss. `door` is open to the next when this node has been told everything.
pub async fn live(identity: Identity, trust: Trust, common: Arc<Common>, door: OwnedSemaphorePermit) {
    if let Err(e) = run(&identity, &trust, &common, door).await {
        // The first says it for all.
        if common.counts.lost.fetch_add(1, Ordering::Relaxed) == 0 {
            tell!("    the fake node {} was lost: {e:#}", identity.name);
        }
    }
}

async fn run(identity: &Identity, trust: &Trust, common: &Common, door: OwnedSemaphorePermit) -> anyhow::Result<()> {
    let own = Own::new(identity.pair.clone())?;
    let tls = skiff_identity::client_with(trust, Some(&own))?;
    let channel = grpc::from_address(Some(identity.source()), &common.server, tls, grpc::PATIENT)?;
    let stance = skiff_identity::stance(&trust.pem(), &identity.pair.certificate);
    let applied = watch::Sender::new(0);
    tokio::select! {
        ended = session(identity, common, channel.clone(), &applied, door) => ended.context("its session"),
        ended = beat(common, channel, stance, applied.subscribe()) => ended.context("its heartbeats"),
    }
}

async fn session(
    identity: &Identity,
    common: &Common,
    channel: Channel,
    applied: &watch::Sender<u64>,
    door: OwnedSemaphorePermit,
) -> anyhow::Result<()> {
    let mut door = Some(door);
    let (send, outgoing) = mpsc::channel(64);
    let node_json = identity.object().to_string().into();
    let capabilities = skiff_proto::capabilities::of_agent();
    let register = pb::Register { node: identity.name.clone(), node_json, revision: 0, capabilities };
    send.send(pb::FromAgent { message: Some(Up::Register(register)) }).await?;
    let mut incoming = grpc::client(channel).session(ReceiverStream::new(outgoing)).await?.into_inner();
    let mut pods = Pods::default();
    let mut hearing = Hearing::default();
    let mut again = tokio::time::interval(STATUS_EVERY);
    again.reset();
    loop {
        let message = tokio::select! {
            message = incoming.message() => message?.context("the server ended it")?,
            _ = again.tick() => {
                let status = pb::NodeStatus { status_json: identity.status().to_string().into() };
                send.send(pb::FromAgent { message: Some(Up::NodeStatus(status)) }).await?;
                continue;
            }
        };
        match message.message {
            Some(Down::Welcome(welcome)) => pods = Pods::new(&welcome.pod_cidr),
            Some(Down::Objects(part)) => {
                let Some(news) = hearing.take(part)? else { continue };
                drop(door.take());
                for report in hear(&mut pods, &news, common)? {
                    send.send(pb::FromAgent { message: Some(report) }).await?;
                }
                applied.send_replace(news.revision);
            }
            _ => {}
        }
    }
}

/// Takes in what was told; gives what is to be reported.
fn hear(pods: &mut Pods, news: &News, common: &Common) -> anyhow::Result<Vec<Up>> {
    let (counts, at, now) = (&common.counts, Instant::now(), Timestamp::now());
    let mut reports = Vec::new();
    for object in &news.objects {
        counts.bytes.fetch_add(object.json.len() as u64, Ordering::Relaxed);
        if object.resource == "endpointslices" {
            counts.slices.send_modify(|count| *count += 1);
        }
        let outcome = pods.take(object, now).with_context(|| format!("reading the pod {}", object.name))?;
        if outcome.came {
            counts.pods.fetch_add(1, Ordering::Relaxed);
        }
        if outcome.went {
            counts.pods.fetch_sub(1, Ordering::Relaxed);
        }
        counts.spoken_for.fetch_add(outcome.spoken_for.into(), Ordering::Relaxed);
        if let Some(probe) = outcome.probe {
            let _ = common.probes.send((probe, at));
        }
        reports.extend(outcome.report);
    }
    if news.whole {
        counts.settled.fetch_add(1, Ordering::Relaxed);
    }
    Ok(reports)
}

async fn beat(
    common: &Common,
    channel: Channel,
    stance: String,
    mut applied: watch::Receiver<u64>,
) -> anyhow::Result<()> {
    let (send, beats) = mpsc::channel(4);
    let mut sequence = 0;
    let every_ms = AtomicU64::new(common.beat.as_millis() as u64);
    let pump = async {
        loop {
            sequence += 1;
            let applied_now = *applied.borrow_and_update();
            let beat = pb::Beat { sequence, applied: applied_now, stance: stance.clone(), ..Default::default() };
            if send.send(beat).await.is_err() {
                return;
            }
            tokio::select! {
                _ = applied.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(every_ms.load(Ordering::Relaxed))) => {}
            }
        }
    };
    let listen = async {
        let mut answers = grpc::client(channel).heartbeat(ReceiverStream::new(beats)).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            every_ms.store(answer.every_ms.into(), Ordering::Relaxed);
        }
        Ok::<_, tonic::Status>(())
    };
    tokio::select! {
        ended = listen => { ended?; }
        () = pump => {}
    }
    anyhow::bail!("the server ended them")
}
