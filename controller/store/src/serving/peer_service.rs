//! The peer gRPC service: Raft messages, snapshots, forwarded commands, leases and membership requests from other
//! members.

use crate::command::{CommandKind, Proposal, member_to_pb};
use crate::error::REMOVED;
use crate::raft::replica::Input;
use crate::raft::shared::Shared;
use crate::serving::store::Store;
use crate::snapshots::incoming::{ReceiveError, SnapshotId, SnapshotOffer, TransferStart, check_part};
use crate::trust::keys::{KeyBindings, PeerKey};
use crate::types::{LeaseTime, MemberId};
use prost::Message as _;
use raft::eraftpb::Message;
use skiff_proto::store as pb;
use skiff_proto::store::peer_server::Peer;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// How often a streaming peer's membership is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Idle timeout of a snapshot transfer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Keepalive interval towards the sender while a large snapshot is verified.
const VERIFY_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Serves a store to its peers.
pub struct PeerService {
    store: Store,
}

impl PeerService {
    pub fn new(store: Store) -> Self {
        PeerService { store }
    }

    fn shared(&self) -> &Shared {
        self.store.shared()
    }

    /// Checks that a request authenticated by `key` may act as member `id`.
    fn check_acts_as(&self, key: Option<&PeerKey>, id: MemberId) -> Result<(), Status> {
        self.check(key, |keys, key| keys.authorize_as(key, id))
    }

    /// Checks that a request authenticated by `key` comes from a member.
    fn check_member(&self, key: Option<&PeerKey>) -> Result<(), Status> {
        self.check(key, |keys, key| keys.authorize_member(key))
    }

    /// Rejects a message for the member that had this address before. Raft does not check the recipient.
    fn check_recipient(&self, message: &Message) -> Result<(), Status> {
        if message.to == self.store.id() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!("this address now belongs to member {:x}", self.store.id())))
    }

    fn check(
        &self,
        key: Option<&PeerKey>,
        authorize: impl Fn(&KeyBindings<'_>, &str) -> Result<(), String>,
    ) -> Result<(), Status> {
        let Some(PeerKey(key)) = key else { return Ok(()) };
        let machine = self.shared().read_machine();
        let keys = KeyBindings { members: &machine.members, removed: &machine.removed_keys };
        authorize(&keys, key).map_err(Status::permission_denied)
    }
}

fn key_of<T>(request: &Request<T>) -> Option<PeerKey> {
    request.extensions().get::<PeerKey>().cloned()
}

fn decode(bytes: &[u8]) -> Result<Box<Message>, Status> {
    Message::decode(bytes)
        .map(Box::new)
        .map_err(|error| Status::invalid_argument(format!("not a Raft message: {error}")))
}

type ReplySender = mpsc::Sender<Result<pb::SnapshotAnswer, Status>>;

async fn reply(replies: &ReplySender, received_bytes: u64, is_done: bool) -> Result<(), Status> {
    match tokio::time::timeout(
        IDLE_TIMEOUT,
        replies.send(Ok(pb::SnapshotAnswer { have: received_bytes, done: is_done })),
    )
    .await
    {
        Ok(Ok(())) => Ok(()),
        _ => Err(Status::cancelled("the sender has disconnected")),
    }
}

async fn next_chunk(stream: &mut Streaming<pb::SnapshotChunk>) -> Result<pb::SnapshotChunk, Status> {
    let timed_out = |_| Status::deadline_exceeded(format!("no data received for {} s", IDLE_TIMEOUT.as_secs()));
    let chunk = tokio::time::timeout(IDLE_TIMEOUT, stream.message()).await.map_err(timed_out)??;
    chunk.ok_or_else(|| Status::aborted("the snapshot stream ended early"))
}

/// Runs disk work on a blocking thread, and maps its error to a status.
async fn run_blocking<T: Send + 'static>(
    shared: &Arc<Shared>,
    work: impl FnOnce(&Shared) -> Result<T, ReceiveError> + Send + 'static,
) -> Result<T, Status> {
    let shared = shared.clone();
    let result = tokio::task::spawn_blocking(move || work(&shared))
        .await
        .map_err(|error| Status::internal(error.to_string()))?;
    result.map_err(|error| match error {
        ReceiveError::Cluster | ReceiveError::Older => Status::failed_precondition(error.to_string()),
        ReceiveError::Superseded => Status::aborted(error.to_string()),
        ReceiveError::TooLarge { .. } | ReceiveError::Mismatch { .. } => Status::data_loss(error.to_string()),
        ReceiveError::Io(_) => Status::internal(error.to_string()),
    })
}

impl PeerService {
    async fn receive(
        &self,
        key: Option<&PeerKey>,
        mut stream: Streaming<pb::SnapshotChunk>,
        replies: &ReplySender,
    ) -> Result<(), Status> {
        let first_chunk = next_chunk(&mut stream).await?;
        let offer = first_chunk.offer.ok_or_else(|| Status::invalid_argument("a snapshot without an offer"))?;
        let offer = SnapshotOffer::from_pb(&offer)
            .map_err(|error| Status::invalid_argument(format!("not an offer of a snapshot: {error}")))?;

        self.check_acts_as(key, offer.message.from)?;
        self.check_recipient(&offer.message)?;
        receive(self.store.shared(), offer, stream, replies).await
    }
}

/// Checks that a member announces the key of its own certificate.
fn check_announced_key(key: Option<&PeerKey>, announced: &str) -> Result<(), Status> {
    match key {
        Some(PeerKey(presented)) if !announced.is_empty() && announced != presented => {
            Err(Status::permission_denied("the announced key differs from the key of the member's certificate"))
        }
        _ => Ok(()),
    }
}

/// Receives the missing part of an offered snapshot, and passes its message to Raft once it is complete.
async fn receive(
    shared: &Arc<Shared>,
    offer: SnapshotOffer,
    mut stream: Streaming<pb::SnapshotChunk>,
    replies: &ReplySender,
) -> Result<(), Status> {
    let identity = offer.identity;
    let message = Box::new(offer.message.clone());
    let begin = move |shared: &Shared| {
        let applied = shared.applied_index.load(Ordering::Acquire);
        shared.incoming.lock().begin(&*shared.disk, &offer, shared.cluster_id, applied)
    };

    if let TransferStart::Resume { ticket, have: received_bytes } = run_blocking(shared, begin).await? {
        let received = receive_chunks(shared, &mut stream, replies, &identity, (ticket, received_bytes)).await;
        shared.incoming.lock().leave(ticket);
        received?;
    }

    shared.input(Input::Message(message));
    reply(replies, identity.size, true).await
}

async fn receive_chunks(
    shared: &Arc<Shared>,
    stream: &mut Streaming<pb::SnapshotChunk>,
    replies: &ReplySender,
    identity: &SnapshotId,
    (ticket, mut received_bytes): (u64, u64),
) -> Result<(), Status> {
    reply(replies, received_bytes, false).await?;
    while received_bytes < identity.size {
        let data = next_chunk(stream).await?.data;
        shared.counters.snapshot_received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        received_bytes =
            run_blocking(shared, move |shared| shared.incoming.lock().take(&*shared.disk, ticket, &data)).await?;
        reply(replies, received_bytes, false).await?;
    }
    let identity = *identity;

    let mut finish = std::pin::pin!(run_blocking(shared, move |shared| {
        // Not under the lock: this may take seconds.
        let checked = check_part(&*shared.disk, &identity, shared.cluster_id);
        shared.incoming.lock().finish(&*shared.disk, ticket, checked)
    }));
    loop {
        match tokio::time::timeout(VERIFY_KEEPALIVE_INTERVAL, &mut finish).await {
            Ok(finished) => return finished,
            Err(_) => reply(replies, received_bytes, false).await?,
        }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn messages(&self, request: Request<Streaming<pb::RaftMessages>>) -> Result<Response<pb::Empty>, Status> {
        let key = key_of(&request);
        let mut stream = request.into_inner();
        let mut from = 0;
        let mut last_checked = None::<Instant>;

        loop {
            match stream.message().await {
                Ok(Some(item)) => {
                    if item.cluster_id != self.shared().cluster_id {
                        return Err(Status::failed_precondition("these messages belong to another cluster"));
                    }

                    if item.from != from
                        || last_checked.is_none_or(|checked_at| checked_at.elapsed() > RECHECK_INTERVAL)
                    {
                        last_checked = Some(Instant::now());
                        if self.store.was_removed(item.from) {
                            return Err(Status::permission_denied(REMOVED));
                        }
                        self.check_acts_as(key.as_ref(), item.from)?;
                        from = item.from;
                    }

                    for message in item.messages {
                        let message = decode(&message)?;
                        // Raft forwards some messages under their original sender's id. Those are dropped here, and the
                        // sender retries directly.
                        if key.is_none() || message.from == from {
                            self.check_recipient(&message)?;
                            self.shared().input(Input::Message(message));
                        }
                    }
                }
                Ok(None) => break,
                Err(_) => break,
            }
        }

        // A live peer never closes its stream, so if it was the leader, an election need not wait for the timeout.
        if from != 0 {
            self.store.peer_closed(from);
        }
        Ok(Response::new(pb::Empty {}))
    }

    type SnapshotStream = ReceiverStream<Result<pb::SnapshotAnswer, Status>>;

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let (replies, stream) = mpsc::channel(4);
        let key = key_of(&request);
        let service = PeerService::new(self.store.clone());
        tokio::spawn(async move {
            if let Err(status) = service.receive(key.as_ref(), request.into_inner(), &replies).await {
                let _ = tokio::time::timeout(IDLE_TIMEOUT, replies.send(Err(status))).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn forward(&self, request: Request<pb::Forwarded>) -> Result<Response<pb::ForwardAnswer>, Status> {
        let is_accepted = self.store.leadership().borrow().is_leader();
        let key = key_of(&request);

        if is_accepted {
            self.check_member(key.as_ref())?;
            let proposals: Result<Vec<_>, _> = request
                .into_inner()
                .commands
                .into_iter()
                .map(|command| Proposal::decode(command).map(Arc::new))
                .collect();
            let proposals = proposals.map_err(|error| Status::invalid_argument(error.to_string()))?;

            // A member may announce only its own name and addresses.
            for proposal in &proposals {
                if let CommandKind::Member(member) = &proposal.command.kind {
                    self.check_acts_as(key.as_ref(), member.id)?;
                    check_announced_key(key.as_ref(), &member.key_hash)?;
                }
            }

            self.shared().input(Input::Propose(proposals));
        }
        Ok(Response::new(pb::ForwardAnswer { accepted: is_accepted }))
    }

    async fn leases(&self, request: Request<pb::LeasesRequest>) -> Result<Response<pb::LeasesAnswer>, Status> {
        self.check_member(key_of(&request).as_ref())?;

        let request = request.into_inner();
        let reply = match self.store.lead_leases(&request.ids, request.renew).await {
            Ok(times) => {
                let not_found = LeaseTime { left_ms: -1, granted_s: 0 };
                let times = times.into_iter().map(|time| time.unwrap_or(not_found));
                let times =
                    times.map(|time| pb::LeaseTime { left_ms: time.left_ms, granted_s: time.granted_s }).collect();
                pb::LeasesAnswer { refused: false, times }
            }
            Err(_) => pb::LeasesAnswer { refused: true, times: Vec::new() },
        };

        Ok(Response::new(reply))
    }

    async fn change(&self, request: Request<pb::ChangeRequest>) -> Result<Response<pb::ChangeAnswer>, Status> {
        let key = key_of(&request);
        let request = request.into_inner();

        match &request.change {
            Some(pb::change_request::Change::Update(member)) => {
                let is_known = self.shared().read_machine().members.contains_key(&member.id);
                // A removed member must learn of its removal, whatever its key.
                if is_known {
                    self.check_acts_as(key.as_ref(), member.id)?;
                    check_announced_key(key.as_ref(), &member.key_hash)?;
                    if key.is_some()
                        && let Some(address) = self.store.runs_elsewhere(member.id, &member.peer_addr).await
                    {
                        return Err(Status::already_exists(format!("this member already runs at {address}")));
                    }
                }
            }
            _ => self.check_member(key.as_ref())?,
        }
        Ok(Response::new(self.store.handle_change(request).await))
    }

    async fn locate(&self, request: Request<pb::LocateRequest>) -> Result<Response<pb::LocateAnswer>, Status> {
        let key = key_of(&request).ok_or_else(|| Status::unimplemented("members are not bound to keys"))?;
        let request = request.into_inner();
        self.check_acts_as(Some(&key), request.id)?;
        if request.cluster_id != self.shared().cluster_id {
            return Err(Status::failed_precondition("this member belongs to another cluster"));
        }

        Ok(Response::new(self.store.handle_locate(request).await))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinAnswer>, Status> {
        let key = key_of(&request);
        let record = request.into_inner().member.ok_or_else(|| Status::invalid_argument("no member named"))?;

        let leadership = self.store.leadership().borrow().clone();
        if !leadership.is_leader() {
            let leader = self.store.members().into_iter().find(|member| Some(member.id) == leadership.leader);
            let leader = leader.ok_or_else(|| Status::unavailable("the store has no leader at the moment"))?;
            return Ok(Response::new(pb::JoinAnswer { leader_addr: leader.peer_addr, ..Default::default() }));
        }

        let mut member = crate::command::member_from_pb(record);
        // If its address was added before it started, it takes that member's id.
        let unstarted = self.store.unstarted_member(&member.peer_addr);
        let mut member_id = unstarted.as_ref().map_or(0, |member| member.id);
        if let Some(unstarted) = unstarted {
            member.id = unstarted.id;
            member.learner = unstarted.learner;
        }

        if let Some(PeerKey(hash)) = &key {
            if let Some(id) = self.store.interrupted_join(hash).await {
                member.id = id;
                member_id = id;
            }
            self.check_acts_as(key.as_ref(), member.id)?;
            member.key_hash = hash.clone();
            self.store.remove_abandoned(&member).await.map_err(|error| Status::unavailable(error.to_string()))?;
        }

        self.store.add_member(member).await.map_err(|error| match error {
            crate::error::Error::Member { .. } => Status::failed_precondition(error.to_string()),
            other => Status::unavailable(other.to_string()),
        })?;

        let members = self.store.members().iter().map(member_to_pb).collect();
        let cluster_id = self.shared().cluster_id;
        Ok(Response::new(pb::JoinAnswer { cluster_id, members, leader_addr: String::new(), member_id }))
    }
}
