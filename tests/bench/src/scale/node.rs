//! A fake node with a real certificate, connection, session and heartbeats, whose pods are only reported as running.
//!
//! It differs from an agent in three more respects. Session and heartbeats share one connection, where an agent uses
//! one each and a third for calls. It pings every 15 s instead of every second. It does not reconnect, because a lost
//! connection is a benchmark failure.

use super::pods::FakePods;
use anyhow::Context as _;
use jiff::Timestamp;
use skiff_client::grpc;
use skiff_failover::suspicion::SUSPECTED;
use skiff_identity::{Ca, CertPair, ReloadableCert, Subject, Trust};
use skiff_json::{Value, json};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::fleet::to_agent::Message as Down;
use skiff_proto::object_updates::{ObjectUpdate, Reassembler};
use skiff_types::keys::NODE_KEY_HASH;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// The same interval as an agent's.
const STATUS_EVERY: Duration = Duration::from_secs(300);

/// Counters shared by all fake nodes.
#[derive(Default)]
pub struct FakeNodeCounters {
    /// Nodes that have received the addresses of all others.
    pub meshed: AtomicUsize,
    /// Nodes that the server has taken for lost at some time.
    pub suspected: AtomicUsize,
    /// The longest time by which a node sent a heartbeat late, because this process was busy.
    pub beat_late_ms: AtomicU64,
    /// Pods currently on nodes.
    pub pods: AtomicUsize,
    /// How often a pod was marked not ready because its node's heartbeats were late.
    pub marked_lost: AtomicUsize,
    /// EndpointSlice updates received.
    pub slices: watch::Sender<usize>,
    /// Bytes of objects received.
    pub bytes: AtomicU64,
    /// Nodes that lost their connection or received undecodable data.
    pub lost: AtomicUsize,
}

/// State shared by all fake nodes.
pub struct FakeNodeContext {
    pub server: String,
    pub nodes: usize,
    pub beat: Duration,
    pub counts: FakeNodeCounters,
    /// Values of the probe label, with their arrival times.
    pub probes: mpsc::UnboundedSender<(String, Instant)>,
}

/// A fake node's name and credentials.
pub struct FakeNodeIdentity {
    pub name: String,
    number: u32,
    pair: CertPair,
    key_hash: String,
}

impl FakeNodeIdentity {
    pub fn new(number: u32, ca: &Ca) -> anyhow::Result<FakeNodeIdentity> {
        let name = format!("n{number:05}");
        let (key, request) = skiff_identity::request(None)?;
        let certificate = ca.sign_request(&Subject::Node { name: name.clone() }, &request)?;
        let key_hash = skiff_identity::request_key_hash(&request)?;
        Ok(FakeNodeIdentity { name, number, pair: CertPair { certificate, key }, key_hash })
    }

    /// Builds the initial Node object, as a join would create it.
    pub fn claim(&self) -> Value {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.name,
            "annotations": {NODE_KEY_HASH: self.key_hash}, "labels": {"kubernetes.io/hostname": self.name}}})
    }

    /// Returns the node IP, from the benchmarking range (RFC 2544).
    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(Ipv4Addr::new(198, 18, 0, 1)).wrapping_add(self.number))
    }

    /// Returns a distinct source address, because a server limits connections per source.
    fn source(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 1, 0, 1)).wrapping_add(self.number))
    }

    fn status(&self) -> Value {
        let now = skiff_types::meta::format_time(Timestamp::now());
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

/// Runs a fake node until its connection closes, which counts as a loss. `permit` is released after the first snapshot.
pub async fn run_fake_node(
    identity: FakeNodeIdentity,
    trust: Trust,
    context: Arc<FakeNodeContext>,
    permit: OwnedSemaphorePermit,
) {
    if let Err(error) = run(&identity, &trust, &context, permit).await {
        // Print only the first loss.
        if context.counts.lost.fetch_add(1, Ordering::Relaxed) == 0 {
            outln!("    the fake node {} was lost: {error:#}", identity.name);
        }
    }
}

async fn run(
    identity: &FakeNodeIdentity,
    trust: &Trust,
    context: &FakeNodeContext,
    permit: OwnedSemaphorePermit,
) -> anyhow::Result<()> {
    let cert = ReloadableCert::new(identity.pair.clone())?;
    let tls = skiff_identity::client_with(trust, Some(&cert))?;
    let channel = grpc::from_address(Some(identity.source()), &context.server, tls, grpc::SLOW_KEEPALIVE)?;

    let fingerprint = skiff_identity::trust_fingerprint(&trust.pem(), &identity.pair.certificate);
    let applied = watch::Sender::new(0);
    tokio::select! {
        result = session(identity, context, channel.clone(), &applied, permit) => result.context("its session"),
        result = beat(context, channel, fingerprint, applied.subscribe()) => result.context("its heartbeats"),
    }
}

async fn session(
    identity: &FakeNodeIdentity,
    context: &FakeNodeContext,
    channel: Channel,
    applied: &watch::Sender<u64>,
    permit: OwnedSemaphorePermit,
) -> anyhow::Result<()> {
    let mut permit = Some(permit);
    let (sender, outgoing) = mpsc::channel(64);
    let node_json = identity.object().to_string().into();
    let capabilities = skiff_proto::capabilities::of_agent();
    let register = pb::Register { node: identity.name.clone(), node_json, revision: 0, capabilities };
    sender.send(pb::FromAgent { message: Some(Up::Register(register)) }).await?;
    let mut incoming = grpc::client(channel).session(ReceiverStream::new(outgoing)).await?.into_inner();

    let mut pods = FakePods::default();
    let mut known = KnownNodes::new(context.nodes);
    let mut decoder = Reassembler::default();
    let mut status_timer = tokio::time::interval(STATUS_EVERY);
    status_timer.reset();

    loop {
        let message = tokio::select! {
            message = incoming.message() => message?.context("the server closed the session")?,
            _ = status_timer.tick() => {
                let status = pb::NodeStatus { status_json: identity.status().to_string().into() };
                sender.send(pb::FromAgent { message: Some(Up::NodeStatus(status)) }).await?;
                continue;
            }
        };

        match message.message {
            Some(Down::Welcome(welcome)) => pods = FakePods::new(&welcome.pod_cidr),
            Some(Down::Objects(part)) => {
                let Some(update) = decoder.push(part)? else { continue };
                drop(permit.take());

                for node in update.objects.iter().filter(|object| object.resource == "nodes") {
                    known.record(node, identity, &context.counts)?;
                }
                for report in apply_update(&mut pods, &update, context)? {
                    sender.send(pb::FromAgent { message: Some(report) }).await?;
                }
                applied.send_replace(update.revision);
            }
            _ => {}
        }
    }
}

/// The Nodes that one fake node has received.
struct KnownNodes {
    /// By the node's number.
    received: Vec<bool>,
    missing: usize,
    was_suspected: bool,
}

impl KnownNodes {
    fn new(nodes: usize) -> KnownNodes {
        KnownNodes { received: vec![false; nodes], missing: nodes, was_suspected: false }
    }

    fn record(
        &mut self,
        node: &pb::Object,
        identity: &FakeNodeIdentity,
        counts: &FakeNodeCounters,
    ) -> anyhow::Result<()> {
        let number: usize = node.name.trim_start_matches('n').parse()?;
        let received = self.received.get_mut(number).context("the server sent an unknown node")?;
        if !std::mem::replace(received, true) {
            self.missing -= 1;
            if self.missing == 0 {
                counts.meshed.fetch_add(1, Ordering::Relaxed);
            }
        }

        // The condition stays, as False, after the node has returned.
        if number == identity.number as usize && !self.was_suspected && str::from_utf8(&node.json)?.contains(SUSPECTED)
        {
            self.was_suspected = true;
            counts.suspected.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Applies an update and returns the reports to send.
fn apply_update(pods: &mut FakePods, update: &ObjectUpdate, context: &FakeNodeContext) -> anyhow::Result<Vec<Up>> {
    let counts = &context.counts;
    let received_at = Instant::now();
    let now = Timestamp::now();
    let mut reports = Vec::new();

    counts.bytes.fetch_add(update.objects.iter().map(|object| object.json.len() as u64).sum(), Ordering::Relaxed);
    for object in &update.objects {
        if object.resource == "endpointslices" {
            counts.slices.send_modify(|count| *count += 1);
        }

        let outcome = pods.apply(object, now).with_context(|| format!("reading the pod {}", object.name))?;
        if outcome.added {
            counts.pods.fetch_add(1, Ordering::Relaxed);
        }
        if outcome.removed {
            counts.pods.fetch_sub(1, Ordering::Relaxed);
        }
        if outcome.marked_lost {
            counts.marked_lost.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(probe) = outcome.probe {
            let _ = context.probes.send((probe, received_at));
        }
        reports.extend(outcome.report);
    }

    Ok(reports)
}

async fn beat(
    context: &FakeNodeContext,
    channel: Channel,
    stance: String,
    mut applied: watch::Receiver<u64>,
) -> anyhow::Result<()> {
    let (sender, beats) = mpsc::channel(4);
    let mut sequence = 0;
    let every_ms = AtomicU64::new(context.beat.as_millis() as u64);

    let send_beats = async {
        loop {
            sequence += 1;
            let applied_now = *applied.borrow_and_update();
            let beat = pb::Beat { sequence, applied: applied_now, stance: stance.clone(), ..Default::default() };
            if sender.send(beat).await.is_err() {
                return;
            }

            let due = Instant::now() + Duration::from_millis(every_ms.load(Ordering::Relaxed));
            tokio::select! {
                _ = applied.changed() => {}
                () = tokio::time::sleep_until(due.into()) => {}
            }
            context.counts.beat_late_ms.fetch_max(due.elapsed().as_millis() as u64, Ordering::Relaxed);
        }
    };

    let read_responses = async {
        let mut responses = grpc::client(channel).heartbeat(ReceiverStream::new(beats)).await?.into_inner();
        while let Some(response) = responses.message().await? {
            every_ms.store(response.every_ms.into(), Ordering::Relaxed);
        }
        Ok::<_, tonic::Status>(())
    };

    tokio::select! {
        result = read_responses => { result?; }
        () = send_beats => {}
    }
    anyhow::bail!("the server closed the heartbeat stream")
}
