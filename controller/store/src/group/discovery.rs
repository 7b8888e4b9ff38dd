//! Finds members whose addresses have changed, without a quorum.
//!
//! Addresses are replicated through the log, which cannot advance once a majority has moved. Members that miss each
//! other therefore exchange addresses directly, and one working address in either direction is enough. An address is
//! used only after the member has reported it under its own key, and only if that member no longer runs at its old one.

use crate::error::Failure;
use crate::peers::transport;
use crate::serving::store::Store;
use crate::types::MemberId;
use skiff_daemon::tasks::TaskResult;
use skiff_proto::store as pb;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The leader looks for a member that has been silent for this long.
const SILENCE: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);
/// Includes the probe that the other member may send first.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl Store {
    /// Returns the address of the other machine, if this member stopped because it also runs there.
    pub fn duplicate_address(&self) -> Option<String> {
        match self.failure().borrow().as_ref()? {
            Failure::Duplicate { address } => Some(address.clone()),
            _ => None,
        }
    }

    /// Returns the known address of a member that claims another one, if it still runs there.
    pub(crate) async fn runs_elsewhere(&self, id: MemberId, claimed: &str) -> Option<String> {
        let known = self.transport().address_of(id).filter(|known| known != claimed)?;
        let response = self.locate(&known, "", PROBE_TIMEOUT).await?;
        // One process may be reachable at both addresses.
        (response.id == id && response.peer_addr != claimed).then_some(known)
    }

    /// Handles the request of an authenticated member.
    pub(crate) async fn handle_locate(&self, request: pb::LocateRequest) -> pb::LocateAnswer {
        let mut duplicate_addr = String::new();
        if !request.peer_addr.is_empty() && request.id != self.id() {
            match self.runs_elsewhere(request.id, &request.peer_addr).await {
                Some(address) => duplicate_addr = address,
                None => self.transport().learn_address(request.id, request.peer_addr),
            }
        }

        let known_addrs = self.members().iter().filter_map(|member| self.transport().address_of(member.id)).collect();
        pb::LocateAnswer {
            id: self.id(),
            peer_addr: self.transport().own_address().into(),
            known_addrs,
            duplicate_addr,
        }
    }

    async fn locate(&self, address: &str, own_address: &str, timeout: Duration) -> Option<pb::LocateAnswer> {
        let request = pb::LocateRequest { cluster_id: self.cluster_id(), id: self.id(), peer_addr: own_address.into() };
        let call = async {
            let mut client = transport::client(transport::channel(address, self.transport().tls())?);
            anyhow::Ok(tokio::time::timeout(timeout, client.locate(request)).await??.into_inner())
        };
        call.await.inspect_err(|error| tracing::debug!(address, "no member responds: {error:#}")).ok()
    }

    /// Exchanges addresses with the member at `address`. Returns the addresses that it knows.
    async fn exchange_addresses(self, address: String) -> Vec<String> {
        let Some(response) = self.locate(&address, self.transport().own_address(), REPORT_TIMEOUT).await else {
            return Vec::new();
        };

        if !response.duplicate_addr.is_empty() {
            self.shared().fail(Failure::Duplicate { address: response.duplicate_addr });
        } else if self.has_moved(response.id, &response.peer_addr).await {
            self.transport().learn_address(response.id, response.peer_addr);
        }
        response.known_addrs
    }

    /// Verifies the address in a response, which unlike a request does not show the sender's key.
    async fn has_moved(&self, id: MemberId, address: &str) -> bool {
        if id == self.id() || self.transport().address_of(id).as_deref() == Some(address) {
            return false;
        }

        let Some((member, tls)) = self.record(id).zip(self.transport().tls()) else { return false };
        tls.key_at(address).await == Some(member.key_hash) && self.runs_elsewhere(id, address).await.is_none()
    }

    /// Returns where to look for the members that this one misses. A follower relies on its leader.
    ///
    /// `seen` collects every address that a member has had, because DHCP may have given it to another member.
    fn search_addresses(&self, contact_host: Option<&str>, seen: &mut BTreeSet<String>) -> BTreeSet<String> {
        let members = self.members();
        for member in &members {
            let port = member.peer_addr.rsplit(':').next().unwrap_or_default();
            seen.extend(contact_host.map(|host| format!("{host}:{port}")));
            seen.extend(self.transport().address_of(member.id));
            seen.insert(member.peer_addr.clone());
        }

        let leadership = self.leadership().borrow().clone();
        let is_missed = |id: &MemberId| {
            leadership.leader.is_none() || leadership.is_leader() && !self.is_recently_active(*id, SILENCE)
        };
        let others = members.iter().map(|member| member.id).filter(|id| *id != self.id());
        let (missed, present): (Vec<_>, Vec<_>) = others.partition(is_missed);
        if missed.is_empty() {
            return BTreeSet::new();
        }

        let taken: BTreeSet<_> = present.into_iter().filter_map(|id| self.transport().address_of(id)).collect();
        seen.difference(&taken).cloned().collect()
    }
}

/// Looks for missing members until the store stops.
pub async fn run(store: Store, contact_host: Option<String>) -> TaskResult {
    let mut seen = BTreeSet::new();
    let mut referrals = Vec::new();
    while store.failure().borrow().is_none() {
        let mut addresses = store.search_addresses(contact_host.as_deref(), &mut seen);
        if store.leadership().borrow().leader.is_none() {
            addresses.extend(referrals);
        }
        addresses.remove(store.transport().own_address());

        let exchanges: JoinSet<_> =
            addresses.into_iter().map(|address| store.clone().exchange_addresses(address)).collect();
        let (known, ()) = tokio::join!(exchanges.join_all(), skiff_daemon::polling::next_round(ROUND_INTERVAL));
        referrals = known.concat();
    }
    Ok(())
}
