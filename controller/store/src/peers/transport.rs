//! Raft transport to other members: one task and one outgoing stream per peer.
//!
//! Queues are bounded and drop messages when full; Raft resends them, so a slow peer costs no memory. Snapshots use a
//! separate connection, are sent in chunks and resume after a failure (see `incoming`). Addresses come from the
//! replicated member list and may change at any time; the task then dials the new one.

use crate::command::member_to_pb;
use crate::error::MemberCode;
use crate::error::{Failure, REMOVED};
use crate::peers::addresses::ReportedAddresses;
use crate::raft::replica::{Input, is_snapshot};
use crate::raft::shared::{Outbox, Shared};
use crate::snapshots::file as snapshot;
use crate::snapshots::outgoing::read_chunk;
use crate::trust::tls::PeerTls;
use crate::types::*;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message as _;
use raft::eraftpb::Message;
use skiff_daemon::tasks::TaskResult;
use skiff_proto::store as pb;
use skiff_proto::store::peer_client::PeerClient;
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tonic::transport::{Channel, Endpoint};

const QUEUE_MAX: usize = 4096;
/// Maximum unacknowledged snapshot bytes in flight.
const WINDOW_BYTES: u64 = 2 << 20;
/// A transfer without progress for this long is aborted, and resumes later on another connection.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the first reply, during which the receiver verifies a partial snapshot left by a restart.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// A stream that lasted this long counts as having reached its peer.
const UP_MIN: Duration = Duration::from_secs(3);
/// gRPC's limit on one message; an entry is far smaller.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Batch size limit. Without it, the backlog of a lagging member would exceed gRPC's limit on every attempt.
const BATCH_BYTES: usize = 4 << 20;

/// Outgoing connections to the group's members. Cheap to clone.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

struct Inner {
    runtime: tokio::runtime::Handle,
    tls: Option<PeerTls>,
    shared: OnceLock<Weak<Shared>>,
    peers: Mutex<HashMap<MemberId, Peer>>,
    /// Addresses from the join response, used until the replicated list is available.
    seeds: Mutex<HashMap<MemberId, String>>,
    reported: Mutex<ReportedAddresses>,
    own_address: String,
}

#[derive(Clone)]
struct Peer {
    addr: String,
    queue: mpsc::Sender<Message>,
    channel: Channel,
}

/// A lazily connected channel to a peer, closed when keepalives fail.
pub fn channel(addr: &str, tls: Option<&PeerTls>) -> Result<Channel, tonic::transport::Error> {
    let endpoint = endpoint(addr)?.http2_keep_alive_interval(Duration::from_secs(2));
    Ok(connect(endpoint.keep_alive_timeout(Duration::from_secs(2)), addr, tls))
}

fn endpoint(addr: &str) -> Result<Endpoint, tonic::transport::Error> {
    // The connector decides whether to use TLS, so the scheme is irrelevant.
    Ok(Endpoint::from_shared(format!("http://{addr}"))?.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true))
}

/// A lazy channel that uses the certificate current at connection time.
fn connect(endpoint: Endpoint, addr: &str, tls: Option<&PeerTls>) -> Channel {
    let Some(tls) = tls.cloned() else { return endpoint.connect_lazy() };
    let addr = addr.to_owned();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
        let tls = tls.clone();
        let addr = addr.clone();
        async move { tls.dial(&addr).await.map(TokioIo::new) }
    }))
}

/// A client of a peer's service.
pub fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl Transport {
    pub fn new(tls: Option<PeerTls>, own_address: String, seeds: HashMap<MemberId, String>) -> Self {
        let inner = Inner {
            runtime: tokio::runtime::Handle::current(),
            tls,
            shared: OnceLock::new(),
            peers: Mutex::default(),
            seeds: Mutex::new(seeds),
            reported: Mutex::default(),
            own_address,
        };
        Transport { inner: Arc::new(inner) }
    }

    /// Ties the transport to its replica, once that exists.
    pub fn attach(&self, shared: &Arc<Shared>) {
        let _ = self.inner.shared.set(Arc::downgrade(shared));
    }

    fn shared(&self) -> Option<Arc<Shared>> {
        self.inner.shared.get().and_then(Weak::upgrade)
    }

    pub fn tls(&self) -> Option<&PeerTls> {
        self.inner.tls.as_ref()
    }

    /// The address that this member advertises.
    pub fn own_address(&self) -> &str {
        &self.inner.own_address
    }

    /// The address at which a member is dialled.
    pub fn address_of(&self, id: MemberId) -> Option<String> {
        let recorded = self.recorded_address(&*self.shared()?, id);
        self.inner.reported.lock().resolve(id, recorded)
    }

    /// Dials a member at the address that it has reported, until the member list has another one for it.
    pub fn learn_address(&self, id: MemberId, address: String) {
        let Some(shared) = self.shared() else { return };
        if self.address_of(id).as_ref() == Some(&address) {
            return;
        }

        tracing::info!("member {id:x} is now at {address}");
        let recorded = self.recorded_address(&shared, id);
        self.inner.reported.lock().insert(id, address, recorded);
    }

    fn recorded_address(&self, shared: &Shared, id: MemberId) -> Option<String> {
        let machine = shared.machine.read();
        match machine.members.get(&id) {
            Some(member) => Some(member.peer_addr.clone()),
            None => self.inner.seeds.lock().get(&id).cloned(),
        }
    }

    /// The channel to a member; None if its address is not known.
    pub fn channel_to(&self, id: MemberId) -> Option<Channel> {
        self.peer(id).map(|peer| peer.channel)
    }

    fn peer(&self, id: MemberId) -> Option<Peer> {
        let shared = self.shared()?;
        let addr = self.address_of(id)?;
        let mut peers = self.inner.peers.lock();
        if let Some(peer) = peers.get(&id).filter(|peer| peer.addr == addr) {
            return Some(peer.clone());
        }

        // Also called from the raft thread, which is outside the tokio runtime.
        let _guard = self.inner.runtime.enter();
        let channel = channel(&addr, self.inner.tls.as_ref())
            .inspect_err(|error| tracing::warn!("member {id:x} has an address that cannot be dialled, {addr}: {error}"))
            .ok()?;
        let (queue, messages) = mpsc::channel(QUEUE_MAX);
        self.inner.runtime.spawn(send_messages(
            id,
            addr.clone(),
            (shared.id, shared.cluster_id),
            channel.clone(),
            messages,
            Arc::downgrade(&shared),
        ));

        let peer = Peer { addr, queue, channel };
        peers.insert(id, peer.clone());
        Some(peer)
    }
}

impl Outbox for Transport {
    fn send(&self, message: Message) {
        let to = message.to;
        let Some(peer) = self.peer(to) else { return };

        if is_snapshot(&message) {
            let Some(shared) = self.shared() else { return };
            let _guard = self.inner.runtime.enter();
            // Uses a separate connection, so that heartbeats are not blocked, and no keepalive, which would time out on
            // a slow link.
            match endpoint(&peer.addr) {
                Ok(endpoint) => {
                    let channel = connect(endpoint, &peer.addr, self.inner.tls.as_ref());
                    drop(self.inner.runtime.spawn(send_snapshot(shared, channel, message)));
                }
                Err(_) => shared.input(Input::SnapshotSent(to, false)),
            }
            return;
        }

        if peer.queue.try_send(message).is_err()
            && let Some(shared) = self.shared()
        {
            shared.input(Input::Unreachable(to));
        }
    }
}

fn describe_status(status: &tonic::Status) -> String {
    skiff_daemon::errors::with_causes(status.message().to_owned(), status)
}

/// Takes one batch from the front of the queue, leaving the rest.
fn take_batch(mut queued: impl Iterator<Item = bytes::Bytes>) -> Vec<bytes::Bytes> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some(next) = queued.next()
    {
        bytes += next.len();
        batch.push(next);
    }
    batch
}

/// Keeps a stream of messages to one peer open until the transport forgets the peer.
async fn send_messages(
    to: MemberId,
    addr: String,
    (from, cluster_id): (MemberId, u64),
    channel: Channel,
    mut messages: mpsc::Receiver<Message>,
    shared: Weak<Shared>,
) {
    let mut retry = RETRY_MIN;
    let mut last_logged = None;
    while let Some(first) = messages.recv().await {
        let (stream, items) = mpsc::channel::<pb::RaftMessages>(16);
        let started = tokio::time::Instant::now();

        let call = async {
            let stream = tokio_stream::wrappers::ReceiverStream::new(items);
            client(channel.clone()).messages(stream).await
        };

        let mut next = Some(first);
        let pump = async {
            while let Some(message) = next {
                let waiting = std::iter::once(message).chain(std::iter::from_fn(|| messages.try_recv().ok())).take(256);
                let encoded = take_batch(waiting.map(|message| message.encode_to_vec().into()));
                let item = pb::RaftMessages { from, cluster_id, messages: encoded };
                if stream.send(item).await.is_err() {
                    return;
                }
                retry = RETRY_MIN;
                next = messages.recv().await;
            }
        };

        let failure = tokio::select! {
            failure = call => failure.err(),
            () = pump => None,
        };

        let Some(shared) = shared.upgrade() else { return };
        if failure
            .as_ref()
            .is_some_and(|status| status.code() == tonic::Code::PermissionDenied && status.message() == REMOVED)
        {
            return shared.fail(Failure::Removed { witness: format!("member {to:x} at {addr}") });
        }

        let failure = failure.map(|status| describe_status(&status));

        // A peer that is down is retried forever. Each error is logged once per outage.
        if started.elapsed() > UP_MIN {
            last_logged = None;
        }
        if let Some(problem) = failure.filter(|problem| last_logged.as_ref() != Some(problem)) {
            tracing::warn!("cannot send messages to member {to:x} at {addr}: {problem}");
            last_logged = Some(problem);
        }

        shared.input(Input::Unreachable(to));
        drop(shared);
        tokio::time::sleep(retry).await;
        retry = (retry * 2).min(RETRY_MAX);
        // Queued messages are stale; Raft resends what is still needed.
        while messages.try_recv().is_ok() {}
    }
}

/// Sends the missing part of a snapshot to a peer, and reports the result to Raft.
async fn send_snapshot(shared: Arc<Shared>, channel: Channel, message: Message) {
    let to = message.to;
    let index = message.get_snapshot().get_metadata().index;
    shared.sending.hold(index);
    let sent = send_missing_chunks(&shared, channel, message).await;

    let task_shared = shared.clone();
    let released = tokio::task::spawn_blocking(move || task_shared.sending.release(&*task_shared.disk, index)).await;
    if let Ok(Err(error)) = released {
        tracing::warn!("removing old snapshots of the store failed: {error}; will retry after the next snapshot");
    }

    let counter = if sent.is_ok() { &shared.counters.snapshots_sent } else { &shared.counters.snapshots_broken };
    counter.fetch_add(1, Ordering::Relaxed);
    if let Err(error) = &sent {
        tracing::info!(
            "sending the snapshot at index {index} to member {to:x} failed: {error}; the transfer will resume"
        );
    }
    shared.input(Input::SnapshotSent(to, sent.is_ok()));
}

async fn send_missing_chunks(shared: &Arc<Shared>, channel: Channel, message: Message) -> Result<(), String> {
    let sender = shared.clone();
    let offer = blocking(move || sender.sending.offer(&*sender.disk, message, sender.cluster_id)).await?;
    let index = offer.identity.index;
    let size = offer.identity.size;

    // Buffers only one chunk, so that data a slow link cannot take yet stays on disk.
    let (chunks, stream) = mpsc::channel(1);
    let first = pb::SnapshotChunk { offer: Some(offer.to_pb()), data: bytes::Bytes::new() };
    chunks.try_send(first).map_err(|error| error.to_string())?;
    let mut client = client(channel);
    let call = client.snapshot(tokio_stream::wrappers::ReceiverStream::new(stream));
    let mut replies =
        with_timeout(FIRST_REPLY_TIMEOUT, call).await?.map_err(|status| describe_status(&status))?.into_inner();
    let mut reply = next_reply(&mut replies, FIRST_REPLY_TIMEOUT).await?;

    let mut sent = reply.have;
    shared.counters.snapshot_resumed_bytes.fetch_add(sent, Ordering::Relaxed);
    let disk = shared.disk.clone();
    let from = sent;
    let mut file = blocking(move || disk.open_read_at(&snapshot::file_name(index), from)).await?;

    while !reply.done {
        if sent < size && sent < reply.have + WINDOW_BYTES {
            let chunk_bytes = shared.sizes.snapshot_chunk_bytes;
            let (returned_file, data) =
                blocking(move || read_chunk(&mut *file, chunk_bytes).map(|data| (file, data))).await?;
            file = returned_file;
            let count = data.len() as u64;
            if count == 0 {
                return Err(format!("its file ends at byte {sent} of {size}"));
            }

            let chunk = pb::SnapshotChunk { offer: None, data: data.into() };
            if with_timeout(PROGRESS_TIMEOUT, chunks.send(chunk)).await?.is_ok() {
                sent += count;
                shared.counters.snapshot_sent_bytes.fetch_add(count, Ordering::Relaxed);
                continue;
            }
        }
        reply = next_reply(&mut replies, PROGRESS_TIMEOUT).await?;
    }
    Ok(())
}

async fn next_reply(
    replies: &mut tonic::Streaming<pb::SnapshotAnswer>,
    timeout: Duration,
) -> Result<pb::SnapshotAnswer, String> {
    let reply = with_timeout(timeout, replies.message()).await?.map_err(|status| describe_status(&status))?;
    reply.ok_or_else(|| "the receiver closed the stream without a reply".to_owned())
}

/// Times out one step. There is no overall timeout, so a slow link may take any time while it makes progress.
async fn with_timeout<T>(timeout: Duration, work: impl Future<Output = T>) -> Result<T, String> {
    tokio::time::timeout(timeout, work).await.map_err(|_| format!("no progress for {} s", timeout.as_secs()))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// How long an attempt waits before the same command is sent again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum concurrent batches forwarded to the leader.
const FORWARDS_MAX: usize = 4;

/// Delivers this process's pending commands to the leader, and resends them when the leader changes.
pub async fn deliver_proposals(
    shared: Arc<Shared>,
    transport: Transport,
    mut stopped: watch::Receiver<bool>,
) -> TaskResult {
    let in_flight = Arc::new(Semaphore::new(FORWARDS_MAX));
    let mut leadership = shared.leadership.subscribe();
    let mut last_leadership = None;
    let mut check_at = tokio::time::Instant::now();

    loop {
        tokio::select! {
            _ = stopped.wait_for(|is_stopped| *is_stopped) => {
                shared.pending.lock().fail_all(&crate::error::Error::Stopped);
                return Ok(());
            }
            _ = leadership.changed() => {}
            () = shared.pending_changed.notified() => {}
            () = tokio::time::sleep_until(check_at) => {
                check_at = skiff_daemon::polling::round_after(tokio::time::Instant::now(), TIMEOUT_CHECK_INTERVAL);
                let mut pending = shared.pending.lock();
                if !pending.is_empty() {
                    pending.check_timeouts(shared.clock.now_ms(), ATTEMPT_TIMEOUT.as_millis() as u64);
                }
            }
        }

        let current = leadership.borrow_and_update().clone();
        if last_leadership != Some((current.term, current.leader)) {
            last_leadership = Some((current.term, current.leader));
            shared.pending.lock().send_all_again();
        }

        let Some(leader) = current.leader else { continue };
        if !shared.pending.lock().has_unsent() {
            continue;
        }
        let proposals = shared.pending.lock().take_unsent(current.term, shared.clock.now_ms());
        if current.is_leader() {
            shared.input(Input::Propose(proposals));
            continue;
        }

        let permit = in_flight.clone().acquire_owned().await?;
        let shared = shared.clone();
        let channel = transport.channel_to(leader);
        tokio::spawn(async move {
            if !forward(channel, &proposals).await {
                // Rejected, or the outcome is unknown. There may be a new leader shortly.
                tokio::time::sleep(RETRY_MIN).await;
                let mut pending = shared.pending.lock();
                for proposal in &proposals {
                    pending.send_again(proposal.command.sequence);
                }
                drop(pending);
                shared.pending_changed.notify_one();
            }
            drop(permit);
        });
    }
}

/// Forwards commands to the leader and returns whether it accepted them. Their outcomes arrive through the log.
async fn forward(channel: Option<Channel>, proposals: &[Arc<crate::command::Proposal>]) -> bool {
    let Some(channel) = channel else { return false };
    let mut client = client(channel);
    let mut remaining = proposals;
    while !remaining.is_empty() {
        let commands = take_batch(remaining.iter().map(|proposal| proposal.encoded.clone()));
        remaining = &remaining[commands.len()..];

        let call = client.forward(pb::Forwarded { commands });
        let result = tokio::time::timeout(ATTEMPT_TIMEOUT, call).await;
        let is_accepted = matches!(result, Ok(Ok(reply)) if reply.get_ref().accepted);
        if !is_accepted {
            return false;
        }
    }
    true
}

/// Joins a running group, following redirects to the leader. Returns the cluster id, the members and the member id to
/// use, which differs from the requested one if the address was already added.
pub async fn join(
    seeds: &[String],
    tls: Option<&PeerTls>,
    member: &Member,
) -> Result<(u64, Vec<Member>, MemberId), crate::error::Error> {
    let mut problem = String::from("no address to join was given");
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    let mut addrs: Vec<String> = seeds.to_vec();

    while tokio::time::Instant::now() < deadline {
        for addr in addrs.clone() {
            let channel = match channel(&addr, tls) {
                Ok(channel) => channel,
                Err(status) => {
                    problem = format!("{addr}: {status}");
                    continue;
                }
            };

            let request = pb::JoinRequest { member: Some(member_to_pb(member)) };
            match client(channel).join(request).await.map(tonic::Response::into_inner) {
                Ok(reply) if reply.leader_addr.is_empty() => {
                    let members = reply.members.into_iter().map(crate::command::member_from_pb).collect();
                    let id = if reply.member_id == 0 { member.id } else { reply.member_id };
                    return Ok((reply.cluster_id, members, id));
                }
                Ok(reply) => {
                    problem = format!("{addr} redirects to the leader at {}", reply.leader_addr);
                    addrs = vec![reply.leader_addr];
                    addrs.extend(seeds.iter().cloned());
                    break;
                }
                Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                    let problem = status.message().to_owned();
                    return Err(crate::error::Error::Member { id: member.id, code: MemberCode::NameTaken, problem });
                }
                Err(status) => {
                    problem = format!("{addr}: {}", describe_status(&status));
                    // In TLS 1.3 a rejected client often sees only a closed connection.
                    if std::error::Error::source(&status).is_some() && !is_connection_refused(&status) {
                        problem.push_str(" (do both sides use TLS for peers, with certificates from the same CA?)");
                    }
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let problem = format!("could not join the store: {problem}");
    Err(crate::error::Error::Member { id: member.id, code: MemberCode::Undecided, problem })
}

fn is_connection_refused(status: &tonic::Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    let mut io_errors = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    io_errors.any(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_backlog_below_grpc_limit() {
        for (count, bytes, expected) in [(256, 100, 256), (256, 1 << 20, 4), (2, 10 << 20, 1)] {
            let mut waiting = std::iter::repeat_n(bytes::Bytes::from(vec![0; bytes]), count);
            assert_eq!(
                (take_batch(&mut waiting).len(), waiting.len()),
                (expected, count - expected),
                "{count} of {bytes} bytes"
            );
        }
    }
}
