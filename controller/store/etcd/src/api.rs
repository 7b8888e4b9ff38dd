//! State shared by all etcd services: the store, the limits and response headers.

use skiff_proto::etcd::etcdserverpb::ResponseHeader;
use skiff_store::{Revision, Store};
use std::time::Duration;

/// Limits that an operator may set.
#[derive(Clone, Copy, Debug)]
pub struct EtcdSettings {
    /// Maximum request size in bytes; etcd's default is 1.5 MiB.
    pub request_bytes_max: usize,
    /// Maximum operations per transaction branch, and comparisons; etcd's default is 128.
    pub txn_ops_max: usize,
    /// Interval of watch progress notifications.
    pub progress_every: Duration,
}

impl Default for EtcdSettings {
    fn default() -> Self {
        EtcdSettings { request_bytes_max: 3 << 19, txn_ops_max: 128, progress_every: Duration::from_secs(600) }
    }
}

/// Implements all etcd services. Cheap to clone.
#[derive(Clone)]
pub struct EtcdApi {
    pub(crate) store: Store,
    pub(crate) settings: EtcdSettings,
    cluster_id: u64,
    member_id: u64,
}

impl EtcdApi {
    pub fn new(store: Store, settings: EtcdSettings) -> Self {
        let cluster_id = store.cluster_id();
        let member_id = store.id();
        EtcdApi { store, settings, cluster_id, member_id }
    }

    /// Builds a response header for a revision.
    pub(crate) fn header_at(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: revision as i64,
            raft_term: self.store.term(),
        })
    }

    /// Builds a response header for the current revision.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        self.header_at(self.store.revision())
    }
}
