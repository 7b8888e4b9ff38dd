//! etcd's v3election service: leader election among clients.

use crate::api::EtcdApi;
use crate::queue::{WaitGuard, prefix};
use crate::{convert, error};
use skiff_proto::etcd::v3electionpb as pb;
use skiff_store::{KeyRange, KeyValue, WatchRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

fn missing_leader() -> Status {
    Status::invalid_argument("etcdserver: the request must name the leader's key")
}

fn not_leader() -> Status {
    Status::failed_precondition("election: not leader")
}

impl EtcdApi {
    fn leader_response(&self, kv: &KeyValue) -> pb::LeaderResponse {
        pb::LeaderResponse { header: self.header(), kv: Some(convert::pair(kv)) }
    }

    /// Streams the current leader whenever it or its proclaimed value changes.
    async fn observe_leaders(&self, name: &[u8], responses: &mpsc::Sender<Result<pb::LeaderResponse, Status>>) {
        let mut last_sent: Option<KeyValue> = None;
        loop {
            let (first, revision) = match self.first(name).await {
                Ok(oldest) => oldest,
                Err(error) => return drop(responses.send(Err(error)).await),
            };
            if let Some(kv) = first.filter(|kv| last_sent.as_ref() != Some(kv)) {
                if responses.send(Ok(self.leader_response(&kv))).await.is_err() {
                    return;
                }
                last_sent = Some(kv);
            }

            let request = WatchRequest { range: KeyRange::prefix(prefix(name)), start_revision: revision + 1 };
            let Ok(mut watch) = self.store.watch(request).await else {
                return drop(responses.send(Err(error::stopped())).await);
            };
            loop {
                tokio::select! {
                    () = responses.closed() => return,
                    batch = watch.next() => match batch {
                        Ok(batch) if batch.events.is_empty() => {}
                        _ => break,
                    }
                }
            }
        }
    }
}

#[tonic::async_trait]
impl pb::election_server::Election for EtcdApi {
    async fn campaign(&self, request: Request<pb::CampaignRequest>) -> Result<Response<pb::CampaignResponse>, Status> {
        let pb::CampaignRequest { name, lease, value } = request.into_inner();
        let entry = self.enqueue(&name, lease, value).await?;
        let wait_guard = WaitGuard::new(self, &entry);
        self.wait_until_first(&name, &entry).await?;
        wait_guard.done();
        let leader = pb::LeaderKey { name, key: entry.key, rev: entry.revision as i64, lease: entry.lease };
        Ok(Response::new(pb::CampaignResponse { header: self.header(), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<pb::ProclaimRequest>) -> Result<Response<pb::ProclaimResponse>, Status> {
        let pb::ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(missing_leader)?;
        if !self.proclaim_at(&leader.key, leader.rev.max(0) as u64, value).await? {
            return Err(not_leader());
        }

        Ok(Response::new(pb::ProclaimResponse { header: self.header() }))
    }

    async fn leader(&self, request: Request<pb::LeaderRequest>) -> Result<Response<pb::LeaderResponse>, Status> {
        let (first, _) = self.first(&request.into_inner().name).await?;
        let first = first.ok_or_else(|| Status::not_found("election: no leader"))?;
        Ok(Response::new(self.leader_response(&first)))
    }

    type ObserveStream = ReceiverStream<Result<pb::LeaderResponse, Status>>;

    async fn observe(&self, request: Request<pb::LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let (responses, stream) = mpsc::channel(16);
        let api = self.clone();
        let name = request.into_inner().name;
        tokio::spawn(async move { api.observe_leaders(&name, &responses).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn resign(&self, request: Request<pb::ResignRequest>) -> Result<Response<pb::ResignResponse>, Status> {
        let leader = request.into_inner().leader.ok_or_else(missing_leader)?;
        let revision = self.dequeue(&leader.key, leader.rev.max(0) as u64).await?;
        Ok(Response::new(pb::ResignResponse { header: self.header_at(revision) }))
    }
}
