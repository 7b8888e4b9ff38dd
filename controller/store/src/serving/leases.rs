//! The store's lease API: grant, revoke, keep-alive and TTL queries.

use crate::command::CommandKind;
use crate::error::Error;
use crate::peers::transport;
use crate::raft::shared::Shared;
use crate::serving::store::{REQUEST_TIMEOUT, Store};
use crate::types::*;
use bytes::Bytes;
use rand::RngExt as _;
use skiff_proto::store as pb;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Store {
    /// Grants a lease of `ttl_s` seconds. An id of 0 lets the store choose one.
    pub async fn grant_lease(&self, id: LeaseId, ttl_s: i64) -> Result<Lease, Error> {
        loop {
            let lease_id = if id != 0 { id } else { rand::rng().random_range(1..LeaseId::MAX) };
            let lease = Lease { id: lease_id, ttl_s };
            match self.submit(0, CommandKind::LeaseGrant(lease)).await {
                Err(Error::LeaseExists(_)) if id == 0 => {}
                result => return result.map(|_| lease),
            }
        }
    }

    /// Revokes a lease and deletes its keys at one revision.
    pub async fn revoke_lease(&self, id: LeaseId) -> Result<TxnResponse, Error> {
        self.submit(0, CommandKind::LeaseRevoke(id)).await
    }

    /// All active leases.
    pub async fn leases(&self) -> Result<Vec<Lease>, Error> {
        self.linearizable(|machine| machine.kv.leases().collect()).await
    }

    /// The keys attached to a lease.
    pub async fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Error> {
        self.linearizable(|machine| machine.kv.lease_keys(id)).await
    }

    /// Renews a lease to its full TTL.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<LeaseTime, Error> {
        self.lease_times(id, true).await
    }

    /// The remaining TTL of a lease.
    pub async fn time_to_live(&self, id: LeaseId) -> Result<LeaseTime, Error> {
        self.lease_times(id, false).await
    }

    /// Queries or renews a lease on the leader, which tracks expiry.
    async fn lease_times(&self, id: LeaseId, should_renew: bool) -> Result<LeaseTime, Error> {
        let deadline = tokio::time::Instant::now() + REQUEST_TIMEOUT;
        let mut leadership = self.leadership();
        loop {
            let current = leadership.borrow_and_update().clone();
            let response = match current.leader {
                None => Err(Error::NoLeader),
                Some(leader) if leader == self.id() => self.lead_leases(&[id], should_renew).await,
                Some(leader) => self.forward_leases(leader, id, should_renew).await,
            };

            match response {
                Err(Error::NoLeader | Error::NotLeader) if tokio::time::Instant::now() < deadline => {
                    let _ = tokio::time::timeout(RETRY_DELAY, leadership.changed()).await;
                }
                response => return response?.first().copied().flatten().ok_or(Error::LeaseNotFound(id)),
            }
        }
    }

    async fn forward_leases(
        &self,
        leader: MemberId,
        id: LeaseId,
        should_renew: bool,
    ) -> Result<Vec<Option<LeaseTime>>, Error> {
        let channel = self.transport().channel_to(leader).ok_or(Error::NoLeader)?;
        let response =
            transport::client(channel).leases(pb::LeasesRequest { ids: vec![id], renew: should_renew }).await;
        let response = response.map_err(|_| Error::NoLeader)?.into_inner();
        if response.refused {
            return Err(Error::NotLeader);
        }

        let time = |time: pb::LeaseTime| {
            (time.left_ms >= 0).then_some(LeaseTime { left_ms: time.left_ms, granted_s: time.granted_s })
        };
        Ok(response.times.into_iter().map(time).collect())
    }

    /// The leader's side. It confirms its leadership before responding, because a new leader restarts every TTL when it
    /// takes over, and could expire the lease earlier than the caller expects.
    pub(crate) async fn lead_leases(
        &self,
        ids: &[LeaseId],
        should_renew: bool,
    ) -> Result<Vec<Option<LeaseTime>>, Error> {
        let shared = self.shared();
        let term = self.term();
        let times = shared.lease_times(term, ids, should_renew).ok_or(Error::NotLeader)?;
        self.barrier().await?;
        if shared.tracks_leases_in(term) { Ok(times) } else { Err(Error::NotLeader) }
    }
}

impl Shared {
    /// Remaining TTLs, after renewing if requested; `None` if this member does not track leases for that term.
    pub fn lease_times(&self, term: Term, ids: &[LeaseId], should_renew: bool) -> Option<Vec<Option<LeaseTime>>> {
        let mut lessor = self.lessor.lock();
        if lessor.term() != Some(term) {
            return None;
        }
        let now = self.clock.now_ms();
        Some(
            ids.iter()
                .map(|id| if should_renew { lessor.renew(*id, now) } else { lessor.time_to_live(*id, now) })
                .collect(),
        )
    }

    /// Whether this member leads and tracks leases in that term.
    pub fn tracks_leases_in(&self, term: Term) -> bool {
        self.lessor.lock().term() == Some(term) && self.leadership.borrow().is_leader()
    }
}
