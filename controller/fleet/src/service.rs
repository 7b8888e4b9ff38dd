//! Implementation of the gRPC service that node agents connect to (fleet).

use crate::calls::Calls;
use crate::heartbeats::{Heartbeats, INTERVAL};
use crate::node_api::NodeApiError;
use crate::peers;
use crate::session::{self, Sessions};
use crate::traffic::{Cursor, Traffic};
use crate::usage::UsageReports;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use jiff::Timestamp;
use skiff_proto::fleet as pb;
use skiff_proto::fleet::fleet_server::Fleet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Messages buffered for a slow agent.
const BUFFERED_MESSAGES: usize = 64;
/// Interval of image pull progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The node named in a request's client certificate. The TLS layer adds it to the request's extensions.
#[derive(Clone, Debug)]
pub struct NodeName(pub String);

/// Marks a request whose certificate is an administrator's or a server's.
#[derive(Clone, Copy, Debug)]
pub struct Trusted;

/// Renews a node's fencing lease. Returns the revision that the node must apply first, or `None` if this server grants
/// no lease.
pub type RenewLease = Arc<dyn Fn(String) -> BoxFuture<'static, Option<u64>> + Send + Sync>;

/// Serves agents.
#[derive(Clone)]
pub struct FleetService {
    pub sessions: Sessions,
    pub beats: Arc<Heartbeats>,
    pub calls: Arc<Calls>,
    pub usage_reports: Arc<UsageReports>,
    pub traffic: Arc<Traffic>,
    pub renew_lease: RenewLease,
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn node_of<T>(request: &Request<T>) -> Result<String, Status> {
    let name = request.extensions().get::<NodeName>();
    name.map(|name| name.0.clone())
        .ok_or_else(|| Status::unauthenticated("a node certificate is required; join the cluster first"))
}

fn require_admin<T>(request: &Request<T>) -> Result<(), Status> {
    let is_trusted = request.extensions().get::<Trusted>().is_some();
    is_trusted.then_some(()).ok_or_else(|| {
        Status::permission_denied(
            "only an administrator (a certificate in group system:masters) may change the cluster's images, servers and CA",
        )
    })
}

impl From<NodeApiError> for Status {
    fn from(error: NodeApiError) -> Status {
        match error {
            NodeApiError::Rejected(reason) => Status::failed_precondition(reason),
            NodeApiError::Unavailable(reason) => Status::unavailable(reason),
            NodeApiError::Duplicate(reason) => Status::already_exists(reason),
        }
    }
}

#[tonic::async_trait]
impl Fleet for FleetService {
    type SessionStream = ReceiverStream<Result<pb::ToAgent, Status>>;
    type HeartbeatStream = ResponseStream<pb::BeatAnswer>;
    type CallsStream = ReceiverStream<Result<pb::Call, Status>>;
    type AttachStream = ResponseStream<pb::Frame>;
    type PullImageStream = ReceiverStream<Result<pb::PullProgress, Status>>;
    type ImageStream = ResponseStream<pb::ImageChunk>;

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinAnswer>, Status> {
        Ok(Response::new(self.sessions.api.join(request.into_inner()).await?))
    }

    async fn session(
        &self,
        request: Request<Streaming<pb::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let node = node_of(&request)?;
        let (sender, receiver) = mpsc::channel(BUFFERED_MESSAGES);
        let service = self.clone();
        let from_agent = request.into_inner();

        tokio::spawn(async move {
            if let Err(status) =
                session::run(service.sessions, &service.beats, node.clone(), from_agent, sender.clone()).await
            {
                tracing::debug!(node, "session ended: {}", status.message());
                let _ = sender.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn heartbeat(
        &self,
        request: Request<Streaming<pb::Beat>>,
    ) -> Result<Response<Self::HeartbeatStream>, Status> {
        let node = node_of(&request)?;
        let heartbeats = self.beats.clone();
        let usage_reports = self.usage_reports.clone();
        let mut stream = request.into_inner();
        let traffic = self.traffic.clone();
        let mut cursor = Cursor::default();
        let (sender, receiver) = mpsc::channel(4);
        let api = self.sessions.api.clone();
        let published = self.sessions.fleet_publisher.revision();

        // Renewals run in a separate task, so that they never delay heartbeats.
        let (renewal_requests, requested) = watch::channel(0);
        let renewal_task = renew(self.clone(), node.clone(), requested, sender.clone());

        tokio::spawn(async move {
            let mut renewal_task = Some(renewal_task);
            let mut interval = INTERVAL;
            let mut is_prober = false;
            let mut lag = Lag::default();
            while let Ok(Some(beat)) = stream.message().await {
                heartbeats.record(&node, beat.applied, beat.shutting_down, Instant::now());
                if beat.can_probe && !is_prober {
                    is_prober = true;
                    heartbeats.probes.add_prober(&node, &sender);
                }
                for target in &beat.reached {
                    heartbeats.probes.record(target, Instant::now());
                }
                heartbeats.set_trust_state(&node, beat.stance);
                heartbeats.set_needs_lease(&node, beat.holds);
                heartbeats.set_round_trip(&node, Duration::from_millis(beat.round_trip_ms.into()));
                api.record_instance(&node, &beat.instance);

                if let Some(usage) = beat.usage {
                    usage_reports.record(&node, usage, Timestamp::now());
                }
                if !beat.health_json.is_empty() {
                    heartbeats.health.record(&node, &beat.health_json);
                }
                if let Some(responses) = beat.responses {
                    traffic.record(&mut cursor, responses, Timestamp::now().as_millisecond());
                }

                if beat.holds {
                    if let Some(renewal_task) = renewal_task.take() {
                        tokio::spawn(renewal_task);
                    }
                    renewal_requests.send_replace(beat.sequence);
                }

                let revision = *published.borrow();
                if lag.is_due(beat.applied, revision) {
                    // A slow reader gets the next report.
                    drop(sender.try_send(Ok(heartbeat_response(&heartbeats, 0, revision))));
                }

                let current_interval = heartbeats.interval();
                // A slow reader gets the new interval later, and never delays heartbeats.
                if current_interval != interval && sender.try_send(Ok(heartbeat_response(&heartbeats, 0, 0))).is_ok() {
                    interval = current_interval;
                }
                if sender.is_closed() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn witnesses(&self, request: Request<pb::NodeNames>) -> Result<Response<pb::NodeNames>, Status> {
        node_of(&request)?;
        let mut requested = request.into_inner();
        let view = self.sessions.view.read();
        requested.names.truncate(skiff_types::keys::PEER_SAMPLE);
        requested
            .names
            .retain(|name| view.nodes.get(&skiff_view::Key::new("", name)).is_some_and(|node| peers::is_witness(node)));
        Ok(Response::new(requested))
    }

    async fn calls(&self, request: Request<pb::Hello>) -> Result<Response<Self::CallsStream>, Status> {
        let node = node_of(&request)?;
        Ok(Response::new(ReceiverStream::new(self.calls.listen(&node))))
    }

    async fn attach(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Self::AttachStream>, Status> {
        let node = node_of(&request)?;
        let mut stream = request.into_inner();
        let first_frame = stream
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("the stream closed before its first frame"))?;

        let (outgoing, incoming) = self
            .calls
            .opened(&node, &first_frame.id)
            .ok_or_else(|| Status::not_found("no pending call with this ID"))?;

        tokio::spawn(async move {
            if !first_frame.data.is_empty() && incoming.send(first_frame).await.is_err() {
                return;
            }
            // Also stop when the caller is gone and the agent is idle. Dropping the stream notifies the agent.
            let caller = incoming.clone();
            let copy = async {
                while let Ok(Some(frame)) = stream.message().await {
                    if incoming.send(frame).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! { () = copy => {}, () = caller.closed() => {} }
        });

        let responses = ReceiverStream::new(outgoing).map(Ok);
        Ok(Response::new(Box::pin(responses)))
    }

    async fn image(&self, request: Request<pb::ImageRequest>) -> Result<Response<Self::ImageStream>, Status> {
        if request.extensions().get::<Trusted>().is_none() {
            node_of(&request)?;
        }
        let chunks = self.sessions.api.image(request.into_inner()).await?;
        let responses = ReceiverStream::new(chunks).map(Ok);
        Ok(Response::new(Box::pin(responses)))
    }

    async fn put_image(&self, request: Request<Streaming<pb::ImageChunk>>) -> Result<Response<pb::ImageList>, Status> {
        require_admin(&request)?;
        let mut stream = request.into_inner();
        let (sender, receiver) = mpsc::channel(8);
        let import = self.sessions.api.put_image(receiver);

        let read = async move {
            while let Some(chunk) = stream.message().await? {
                if sender.send(chunk).await.is_err() {
                    break;
                }
            }
            Ok::<_, Status>(())
        };

        let (read, images) = futures_util::future::join(read, import).await;
        read?;
        Ok(Response::new(pb::ImageList { images: images? }))
    }

    async fn images(&self, request: Request<pb::ImageRequest>) -> Result<Response<pb::ImageList>, Status> {
        if request.extensions().get::<Trusted>().is_none() {
            node_of(&request)?;
        }
        let images = self.sessions.api.images(request.into_inner()).await?;
        Ok(Response::new(pb::ImageList { images }))
    }

    async fn pull_image(&self, request: Request<pb::PullRequest>) -> Result<Response<Self::PullImageStream>, Status> {
        require_admin(&request)?;
        let (progress_sender, progress) = watch::channel(pb::PullProgress::default());
        let (sender, receiver) = mpsc::channel(1);
        let mut pull = self.sessions.api.pull_image(request.into_inner(), progress_sender);

        tokio::spawn(async move {
            let pulled = loop {
                tokio::select! {
                    pulled = &mut pull => break pulled,
                    () = sender.closed() => return,
                    // A slow reader misses some updates and does not block the pull.
                    () = tokio::time::sleep(PROGRESS_INTERVAL) => drop(sender.try_send(Ok(progress.borrow().clone()))),
                }
            };
            let final_progress =
                pulled.map(|image| pb::PullProgress { image: Some(image), ..progress.borrow().clone() });
            let _ = sender.send(final_progress.map_err(Status::from)).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn remove_image(&self, request: Request<pb::ImageRequest>) -> Result<Response<pb::ImageRecord>, Status> {
        require_admin(&request)?;
        Ok(Response::new(self.sessions.api.remove_image(request.into_inner().reference).await?))
    }

    async fn members(&self, request: Request<pb::MembersRequest>) -> Result<Response<pb::MemberList>, Status> {
        require_admin(&request)?;
        Ok(Response::new(self.sessions.api.members().await?))
    }

    async fn member_progress(&self, request: Request<pb::MembersRequest>) -> Result<Response<pb::Progress>, Status> {
        require_admin(&request)?;
        Ok(Response::new(self.sessions.api.progress()))
    }

    async fn member_health(&self, request: Request<pb::MembersRequest>) -> Result<Response<pb::Health>, Status> {
        require_admin(&request)?;
        let json =
            skiff_json::to_vec(&self.sessions.api.health()).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(pb::Health { json: json.into() }))
    }

    async fn rotate_authority(&self, request: Request<pb::RotationStep>) -> Result<Response<pb::Rotation>, Status> {
        require_admin(&request)?;
        Ok(Response::new(self.sessions.api.rotate_authority(request.into_inner().step).await?))
    }

    async fn remove_member(&self, request: Request<pb::MemberName>) -> Result<Response<pb::MemberList>, Status> {
        require_admin(&request)?;
        Ok(Response::new(self.sessions.api.remove_member(request.into_inner().name).await?))
    }
}

/// Counts the heartbeats in which a node has stayed behind this server. Its own server may have stopped applying.
#[derive(Default)]
struct Lag {
    applied: u64,
    beats: u32,
}

impl Lag {
    const REPORT_EVERY_BEATS: u32 = 5;

    /// Whether to report this server's revision to the node.
    fn is_due(&mut self, applied: u64, revision: u64) -> bool {
        let is_behind = std::mem::replace(&mut self.applied, applied) == applied && applied < revision;
        self.beats = if is_behind { self.beats % Lag::REPORT_EVERY_BEATS + 1 } else { 0 };
        self.beats == Lag::REPORT_EVERY_BEATS
    }
}

fn heartbeat_response(heartbeats: &Heartbeats, renewed: u64, revision: u64) -> pb::BeatAnswer {
    let every_ms = u32::try_from(heartbeats.interval().as_millis()).unwrap_or(u32::MAX);
    pb::BeatAnswer { every_ms, renewed, revision, ..Default::default() }
}

/// Responds to heartbeats that request a lease renewal. If several are pending, only the latest is handled.
async fn renew(
    service: FleetService,
    node: String,
    mut requested: watch::Receiver<u64>,
    sender: mpsc::Sender<Result<pb::BeatAnswer, Status>>,
) {
    while requested.changed().await.is_ok() {
        let sequence = *requested.borrow_and_update();
        if let Some(revision) = (service.renew_lease)(node.clone()).await
            && sender.send(Ok(heartbeat_response(&service.beats, sequence, revision))).await.is_err()
        {
            return;
        }
    }
}
