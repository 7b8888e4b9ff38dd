//! etcd's Lease service: TTLs for keys.

use crate::api::EtcdApi;
use crate::error;
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_store::Error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// etcd's TTL bounds in seconds. A lease shorter than a leader election would expire during each one.
const TTL_MIN_S: i64 = 1;
const TTL_MAX_S: i64 = 9_000_000_000;

#[tonic::async_trait]
impl pb::lease_server::Lease for EtcdApi {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
        if ttl > TTL_MAX_S {
            return Err(error::ttl_too_large());
        }
        let lease = self.store.grant_lease(id, ttl.max(TTL_MIN_S)).await.map_err(error::status)?;
        let header = self.header();
        Ok(Response::new(pb::LeaseGrantResponse { header, id: lease.id, ttl: lease.ttl_s, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let response = self.store.revoke_lease(request.into_inner().id).await.map_err(error::status)?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: self.header_at(response.revision) }))
    }

    type LeaseKeepAliveStream = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let mut requests = request.into_inner();
        let (responses, stream) = mpsc::channel(16);
        let api = self.clone();

        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let id = request.id;
                let response = match api.store.keep_alive(id).await {
                    Ok(time) => Ok(time.granted_s),
                    // An expired lease is reported as TTL 0, not as an error.
                    Err(Error::LeaseNotFound(_)) => Ok(0),
                    Err(error) => Err(error::status(error)),
                };
                let has_failed = response.is_err();
                let response = response.map(|ttl| pb::LeaseKeepAliveResponse { header: api.header(), id, ttl });
                if responses.send(response).await.is_err() || has_failed {
                    return;
                }
            }
        });

        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let time = match self.store.time_to_live(id).await {
            Ok(time) => time,
            Err(Error::LeaseNotFound(_)) => {
                let header = self.header();
                return Ok(Response::new(pb::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() }));
            }
            Err(error) => return Err(error::status(error)),
        };

        let keys = if keys { self.store.lease_keys(id).await.map_err(error::status)? } else { Vec::new() };
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            header: self.header(),
            id,
            ttl: time.left_ms / 1000,
            granted_ttl: time.granted_s,
            keys,
        }))
    }

    async fn lease_leases(
        &self,
        _: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let leases = self.store.leases().await.map_err(error::status)?;
        let leases = leases.into_iter().map(|lease| pb::LeaseStatus { id: lease.id }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header: self.header(), leases }))
    }
}
