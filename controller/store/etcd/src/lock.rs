//! etcd's v3lock service: named distributed mutexes.

use crate::api::EtcdApi;
use crate::error;
use crate::queue::WaitGuard;
use skiff_proto::etcd::v3lockpb as pb;
use skiff_store::{Op, Txn};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::lock_server::Lock for EtcdApi {
    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        let pb::LockRequest { name, lease } = request.into_inner();
        let entry = self.enqueue(&name, lease, Default::default()).await?;
        let wait_guard = WaitGuard::new(self, &entry);
        self.wait_until_first(&name, &entry).await?;
        wait_guard.done();
        Ok(Response::new(pb::LockResponse { header: self.header(), key: entry.key }))
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
        let key = request.into_inner().key;
        if key.is_empty() {
            return Err(error::empty_key());
        }
        let response = self.store.txn(Txn::of(Op::delete(key))).await.map_err(error::status)?;
        Ok(Response::new(pb::UnlockResponse { header: self.header_at(response.revision) }))
    }
}
