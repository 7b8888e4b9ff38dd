//! The gRPC service that agents dial.

use crate::beats::{Beats, INTERVAL};
use crate::calls::Calls;
use crate::node_api::NodeApiError;
use crate::session::{self, Sessions};
use crate::usage::Figures;
use crate::ways;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use skiff_proto::fleet as pb;
use skiff_proto::fleet::fleet_server::Fleet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Messages that may wait for a slow agent.
const QUEUE: usize = 64;
/// How often who pulls an image is told how far that has come.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// The node whose certificate a request came with; whoever terminates TLS puts it into the request's extensions.
#[derive(Clone, Debug)]
pub struct NodeName(pub String);

/// Marks a request whose certificate is an administrator's or a server's.
#[derive(Clone, Copy, Debug)]
pub struct Trusted;

/// Whether a node may go on with pods that must never run twice: the revision up to which it must know everything; None: not by this server's word.
pub type Leave = Arc<dyn Fn(String) -> BoxFuture<'static, Option<u64>> + Send + Sync>;

/// Serves agents.
#[derive(Clone)]
pub struct FleetService {
    pub sessions: Sessions,
    pub beats: Arc<Beats>,
    pub calls: Arc<Calls>,
    pub figures: Arc<Figures>,
    pub leave: Leave,
}

type Out<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn node_of<T>(request: &Request<T>) -> Result<String, Status> {
    let name = request.extensions().get::<NodeName>();
    name.map(|n| n.0.clone())
        .ok_or_else(|| Status::unauthenticated("this needs a node's certificate; join the cluster first"))
}

fn administrator<T>(request: &Request<T>) -> Result<(), Status> {
    let trusted = request.extensions().get::<Trusted>().is_some();
    trusted.then_some(()).ok_or_else(|| {
        Status::permission_denied(
            "only an administrator (a certificate of group system:masters) may change the cluster's images, servers and authority",
        )
    })
}

impl From<NodeApiError> for Status {
    fn from(error: NodeApiError) -> Status {
        match error {
            NodeApiError::Refused(why) => Status::failed_precondition(why),
            NodeApiError::Unavailable(why) => Status::unavailable(why),
        }
    }
}

#[tonic::async_trait]
impl Fleet for FleetService {
    type SessionStream = ReceiverStream<Result<pb::ToAgent, Status>>;
    type HeartbeatStream = Out<pb::BeatAnswer>;
    type CallsStream = ReceiverStream<Result<pb::Call, Status>>;
    type AttachStream = Out<pb::Frame>;
    type PullImageStream = ReceiverStream<Result<pb::PullProgress, Status>>;
    type ImageStream = Out<pb::ImageChunk>;

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinAnswer>, Status> {
        Ok(Response::new(self.sessions.api.join(request.into_inner()).await?))
    }

    async fn session(
        &self,
        request: Request<Streaming<pb::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let node = node_of(&request)?;
        let (send, receive) = mpsc::channel(QUEUE);
        let service = self.clone();
        let from_agent = request.into_inner();
        tokio::spawn(async move {
            if let Err(status) = session::run(service.sessions, node.clone(), from_agent, send.clone()).await {
                tracing::debug!(node, "session ended: {}", status.message());
                let _ = send.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receive)))
    }

    async fn heartbeat(
        &self,
        request: Request<Streaming<pb::Beat>>,
    ) -> Result<Response<Self::HeartbeatStream>, Status> {
        let node = node_of(&request)?;
        let (beats, figures, mut stream) = (self.beats.clone(), self.figures.clone(), request.into_inner());
        let (send, receive) = mpsc::channel(1);
        // Beats are taken in whatever a renewal waits for.
        let (asks, asked) = watch::channel(0);
        let renewing = renew(self.clone(), node.clone(), asked, send.clone());
        tokio::spawn(async move {
            let mut renewing = Some(renewing);
            let mut every = INTERVAL;
            while let Ok(Some(beat)) = stream.message().await {
                beats.beat(&node, beat.applied, beat.shutting_down, Instant::now());
                beats.stands(&node, beat.stance);
                if let Some(usage) = beat.usage {
                    figures.tell(&node, usage, Timestamp::now());
                }
                if beat.holds {
                    renewing.take().map(tokio::spawn);
                    asks.send_replace(beat.sequence);
                }
                let wanted = beats.interval();
                // A slow reader hears it later, and never holds up beats.
                if wanted != every && send.try_send(Ok(answer(&beats, 0, 0))).is_ok() {
                    every = wanted;
                }
                if send.is_closed() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receive))))
    }

    async fn witnesses(&self, request: Request<pb::NodeNames>) -> Result<Response<pb::NodeNames>, Status> {
        node_of(&request)?;
        let (mut asked, view) = (request.into_inner(), self.sessions.view.read());
        asked.names.truncate(skiff_types::keys::PEER_SAMPLE);
        asked
            .names
            .retain(|name| view.nodes.get(&skiff_view::Key::new("", name)).is_some_and(|node| ways::is_witness(node)));
        Ok(Response::new(asked))
    }

    async fn calls(&self, request: Request<pb::Hello>) -> Result<Response<Self::CallsStream>, Status> {
        let node = node_of(&request)?;
        Ok(Response::new(ReceiverStream::new(self.calls.listen(&node))))
    }

    async fn attach(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Self::AttachStream>, Status> {
        let node = node_of(&request)?;
        let mut stream = request.into_inner();
        let first = stream.message().await?.ok_or_else(|| Status::invalid_argument("an empty stream"))?;
        let (mut outgoing, incoming) =
            self.calls.opened(&node, &first.id).ok_or_else(|| Status::not_found("nobody waits for this call"))?;
        tokio::spawn(async move {
            if !first.data.is_empty() && incoming.send(first).await.is_err() {
                return;
            }
            // Also when the agent says nothing: what is dropped here is what tells it.
            let gone = incoming.clone();
            let copy = async {
                while let Ok(Some(frame)) = stream.message().await {
                    if incoming.send(frame).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! { () = copy => {}, () = gone.closed() => {} }
        });
        let out = async_stream(move |cx| outgoing.poll_recv(cx).map(|frame| frame.map(Ok)));
        Ok(Response::new(Box::pin(out)))
    }

    async fn image(&self, request: Request<pb::ImageRequest>) -> Result<Response<Self::ImageStream>, Status> {
        if request.extensions().get::<Trusted>().is_none() {
            node_of(&request)?;
        }
        let mut chunks = self.sessions.api.image(request.into_inner()).await?;
        let out = async_stream(move |cx| chunks.poll_recv(cx).map(|chunk| chunk.map(Ok)));
        Ok(Response::new(Box::pin(out)))
    }

    async fn put_image(&self, request: Request<Streaming<pb::ImageChunk>>) -> Result<Response<pb::ImageList>, Status> {
        administrator(&request)?;
        let mut stream = request.into_inner();
        let (send, receive) = mpsc::channel(8);
        let work = self.sessions.api.put_image(receive);
        let read = async move {
            while let Some(chunk) = stream.message().await? {
                if send.send(chunk).await.is_err() {
                    break;
                }
            }
            Ok::<_, Status>(())
        };
        let (read, images) = futures_util::future::join(read, work).await;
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
        administrator(&request)?;
        let ((tell, progress), (send, receive)) = (watch::channel(pb::PullProgress::default()), mpsc::channel(1));
        let mut pull = self.sessions.api.pull_image(request.into_inner(), tell);
        tokio::spawn(async move {
            let pulled = loop {
                tokio::select! {
                    pulled = &mut pull => break pulled,
                    () = send.closed() => return,
                    // Who does not read misses some, and holds nothing up.
                    () = tokio::time::sleep(PROGRESS_EVERY) => drop(send.try_send(Ok(progress.borrow().clone()))),
                }
            };
            let last = pulled.map(|image| pb::PullProgress { image: Some(image), ..progress.borrow().clone() });
            let _ = send.send(last.map_err(Status::from)).await;
        });
        Ok(Response::new(ReceiverStream::new(receive)))
    }

    async fn remove_image(&self, request: Request<pb::ImageRequest>) -> Result<Response<pb::ImageRecord>, Status> {
        administrator(&request)?;
        Ok(Response::new(self.sessions.api.remove_image(request.into_inner().reference).await?))
    }

    async fn members(&self, request: Request<pb::MembersRequest>) -> Result<Response<pb::MemberList>, Status> {
        administrator(&request)?;
        Ok(Response::new(self.sessions.api.members().await?))
    }

    async fn rotate_authority(&self, request: Request<pb::RotationStep>) -> Result<Response<pb::Rotation>, Status> {
        administrator(&request)?;
        Ok(Response::new(self.sessions.api.rotate_authority(request.into_inner().step).await?))
    }

    async fn remove_member(&self, request: Request<pb::MemberName>) -> Result<Response<pb::MemberList>, Status> {
        administrator(&request)?;
        Ok(Response::new(self.sessions.api.remove_member(request.into_inner().name).await?))
    }
}

fn answer(beats: &Beats, renewed: u64, revision: u64) -> pb::BeatAnswer {
    let every_ms = u32::try_from(beats.interval().as_millis()).unwrap_or(u32::MAX);
    pb::BeatAnswer { every_ms, renewed, revision }
}

/// Answers the beats that ask for leave, the newest when several came.
async fn renew(
    service: FleetService,
    node: String,
    mut asked: watch::Receiver<u64>,
    send: mpsc::Sender<Result<pb::BeatAnswer, Status>>,
) {
    while asked.changed().await.is_ok() {
        let sequence = *asked.borrow_and_update();
        if let Some(revision) = (service.leave)(node.clone()).await
            && send.send(Ok(answer(&service.beats, sequence, revision))).await.is_err()
        {
            return;
        }
    }
}

/// A stream from a poll function.
fn async_stream<T>(
    poll: impl FnMut(&mut std::task::Context<'_>) -> std::task::Poll<Option<T>> + Send,
) -> impl Stream<Item = T> + Send {
    futures_util::stream::poll_fn(poll)
}
