//! The wait queue behind etcd's lock and election services: keys under a name, ordered by creation revision. The oldest
//! key holds the lock or leadership.
//!
//! Each key is attached to its owner's lease, so a dead owner leaves the queue. A waiter watches only the key before
//! its own. This is the protocol of etcd's clients, so locks taken through the service and by clients exclude each
//! other.

use crate::api::EtcdApi;
use crate::error;
use bytes::Bytes;
use skiff_store::*;
use tonic::Status;

/// TTL in seconds of a lock whose caller supplies no lease.
const DEFAULT_LEASE_S: i64 = 60;

/// An entry in a queue.
pub struct QueueEntry {
    pub key: Bytes,
    /// The revision that created the key.
    pub revision: Revision,
    pub lease: LeaseId,
}

pub fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

fn created_at(key: &Bytes, revision: Revision) -> Compare {
    let range = KeyRange::key(key.clone());
    Compare { range, op: CompareOp::Equal, target: CompareTarget::CreateRevision(revision) }
}

impl EtcdApi {
    /// Enqueues under a name, or finds this lease's existing entry. The value is written in both cases.
    pub(crate) async fn enqueue(&self, name: &[u8], lease: LeaseId, value: Bytes) -> Result<QueueEntry, Status> {
        if name.is_empty() {
            return Err(error::empty_key());
        }

        let lease = match lease {
            0 => self.store.grant_lease(0, DEFAULT_LEASE_S).await.map_err(error::status)?.id,
            lease => lease,
        };

        let key: Bytes = [&prefix(name)[..], format!("{lease:x}").as_bytes()].concat().into();
        let txn = Txn {
            compare: vec![created_at(&key, 0)],
            success: vec![Op::Put(Put { key: key.clone(), value: value.clone(), lease, ..Default::default() })],
            failure: vec![Op::get(key.clone())],
            fence: None,
        };
        let response = self.store.txn(txn).await.map_err(error::status)?;

        let revision = match response.responses.first() {
            Some(OpResponse::Range(range_response)) => match range_response.kvs.first() {
                Some(kv) => {
                    if kv.value != value {
                        self.proclaim_at(&key, kv.create_revision, value).await?;
                    }
                    kv.create_revision
                }
                None => response.revision,
            },
            _ => response.revision,
        };
        Ok(QueueEntry { key, revision, lease })
    }

    /// Waits until the entry is first. Fails if it is deleted meanwhile.
    pub(crate) async fn wait_until_first(&self, name: &[u8], entry: &QueueEntry) -> Result<(), Status> {
        loop {
            let predecessor_request = RangeRequest {
                range: KeyRange::prefix(prefix(name)),
                limit: 1,
                sort: SortTarget::CreateRevision,
                descending: true,
                bounds: Bounds { max_create: entry.revision - 1, ..Default::default() },
                ..Default::default()
            };
            let range_response = self.store.range(predecessor_request).await.map_err(error::status)?;
            let Some(predecessor) = range_response.kvs.first() else { break };
            self.wait_for_deletion(&predecessor.key, range_response.revision).await?;
        }

        let own_range = RangeRequest { range: KeyRange::key(entry.key.clone()), ..Default::default() };
        let own_entry = self.store.range(own_range).await.map_err(error::status)?;
        match own_entry.kvs.first() {
            Some(kv) if kv.create_revision == entry.revision => Ok(()),
            _ => Err(Status::failed_precondition("etcdserver: the lease expired while waiting in the queue")),
        }
    }

    async fn wait_for_deletion(&self, key: &Bytes, seen_at: Revision) -> Result<(), Status> {
        let request = WatchRequest { range: KeyRange::key(key.clone()), start_revision: seen_at + 1 };
        // A failed watch is not an error, because the caller reads the queue again.
        let Ok(mut watch) = self.store.watch(request).await else { return Ok(()) };
        loop {
            match watch.next().await {
                Ok(batch) if batch.events.iter().any(|event| event.kind == EventKind::Delete) => return Ok(()),
                Ok(_) => {}
                Err(WatchError::Stopped) => return Err(error::stopped()),
                Err(_) => return Ok(()),
            }
        }
    }

    /// Updates an entry's value. Returns false if the entry was deleted or recreated.
    pub(crate) async fn proclaim_at(&self, key: &Bytes, revision: Revision, value: Bytes) -> Result<bool, Status> {
        let range_response =
            self.store.range(RangeRequest { range: KeyRange::key(key.clone()), ..Default::default() }).await;
        let lease = range_response.map_err(error::status)?.kvs.first().map_or(0, |kv| kv.lease);
        let put = Put { key: key.clone(), value, lease, ..Default::default() };
        let txn = Txn { compare: vec![created_at(key, revision)], success: vec![Op::Put(put)], ..Default::default() };
        Ok(self.store.txn(txn).await.map_err(error::status)?.succeeded)
    }

    /// Deletes an entry unless it was recreated. Returns the resulting revision.
    pub(crate) async fn dequeue(&self, key: &Bytes, revision: Revision) -> Result<Revision, Status> {
        let txn = Txn {
            compare: vec![created_at(key, revision)],
            success: vec![Op::delete(key.clone())],
            ..Default::default()
        };
        Ok(self.store.txn(txn).await.map_err(error::status)?.revision)
    }

    /// The oldest entry under a name.
    pub(crate) async fn first(&self, name: &[u8]) -> Result<(Option<KeyValue>, Revision), Status> {
        let request = RangeRequest {
            range: KeyRange::prefix(prefix(name)),
            limit: 1,
            sort: SortTarget::CreateRevision,
            ..Default::default()
        };
        let range_response = self.store.range(request).await.map_err(error::status)?;
        Ok((range_response.kvs.first().cloned(), range_response.revision))
    }
}

/// Removes the entry if the caller is cancelled while waiting.
pub struct WaitGuard {
    api: EtcdApi,
    entry: Option<(Bytes, Revision)>,
}

impl WaitGuard {
    pub fn new(api: &EtcdApi, entry: &QueueEntry) -> Self {
        WaitGuard { api: api.clone(), entry: Some((entry.key.clone(), entry.revision)) }
    }

    /// Disarms the guard once the entry is first; the caller must remove it later.
    pub fn done(mut self) {
        self.entry = None;
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        if let (Some((key, revision)), Ok(runtime)) = (self.entry.take(), tokio::runtime::Handle::try_current()) {
            let api = self.api.clone();
            runtime.spawn(async move { api.dequeue(&key, revision).await });
        }
    }
}
