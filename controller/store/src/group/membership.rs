//! Raft membership change requests: any member accepts a change and forwards it to the leader (see `reconfigure`).
//! Members announce themselves at startup, and stop once removed.

use crate::command::{CommandKind, member_from_pb, member_to_pb};
use crate::error::Failure;
use crate::error::{Error, MemberCode};
use crate::peers::transport;
use crate::serving::store::{REQUEST_TIMEOUT, Store};
use crate::types::*;
use anyhow::Context as _;
use raft::eraftpb::ConfState;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_proto::store as pb;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A starting member that sees no leader for this long contacts its peers directly. Longer than an election takes.
const NO_LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A membership change requested by an operator.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberChange {
    /// The caller chooses its id. It gets its vote once it has caught up, unless it is a learner.
    Add(Member),
    Remove(MemberId),
    Promote(MemberId),
    /// Atomically sets the voters: listed learners are promoted, and unlisted voters are removed.
    Voters(Vec<MemberId>),
    /// Changes an existing member's name or addresses.
    Update(Member),
}

pub(crate) fn member_error(id: MemberId, code: MemberCode, problem: impl Into<String>) -> Error {
    Error::Member { id, code, problem: problem.into() }
}

impl Store {
    /// The members by current voting status: `learner` is also true for those that are still catching up.
    pub fn members(&self) -> Vec<Member> {
        let machine = self.shared().read_machine();
        let is_voter = |id| machine.conf_state.voters.contains(id) || machine.conf_state.voters_outgoing.contains(id);
        machine.members.values().map(|member| Member { learner: !is_voter(&member.id), ..member.clone() }).collect()
    }

    pub(crate) fn record(&self, id: MemberId) -> Option<Member> {
        self.shared().read_machine().members.get(&id).cloned()
    }

    /// Changes the membership through the leader. The change is visible on this member on return, unless it removes
    /// this member, which then receives no more entries.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + REQUEST_TIMEOUT;
        let mut leadership = self.leadership();
        loop {
            let current = leadership.borrow_and_update().clone();
            let result = match current.leader {
                None => Err(Error::NoLeader),
                Some(id) if id == self.id() => self.lead_change(change.clone()).await,
                Some(id) => self.forward_change(id, &change).await,
            };

            match result {
                Err(_) if self.is_own_removal(&change) && self.stopped_for_removal() => return Ok(()),
                Err(Error::NoLeader | Error::NotLeader) if tokio::time::Instant::now() < deadline => {
                    let _ = tokio::time::timeout(POLL_INTERVAL, leadership.changed()).await;
                }
                result => return result,
            }
        }
    }

    fn is_own_removal(&self, change: &MemberChange) -> bool {
        matches!(change, MemberChange::Remove(id) if *id == self.id())
    }

    fn stopped_for_removal(&self) -> bool {
        matches!(*self.failure().borrow(), Some(Failure::Removed { .. }))
    }

    async fn forward_change(&self, leader: MemberId, change: &MemberChange) -> Result<(), Error> {
        use pb::change_request::Change;
        let channel = self.transport().channel_to(leader).ok_or(Error::NoLeader)?;
        let is_own_removal = self.is_own_removal(change);

        let change = match change {
            MemberChange::Add(member) => Change::Add(member_to_pb(member)),
            MemberChange::Remove(id) => Change::Remove(*id),
            MemberChange::Promote(id) => Change::Promote(*id),
            MemberChange::Voters(ids) => Change::Voters(pb::Voters { ids: ids.clone() }),
            MemberChange::Update(member) => Change::Update(member_to_pb(member)),
        };

        let response = transport::client(channel).change(pb::ChangeRequest { change: Some(change) }).await;
        let response = response.map_err(|_| Error::NoLeader)?.into_inner();
        if response.refused {
            return Err(Error::NotLeader);
        }
        if !response.code.is_empty() {
            return Err(member_error(0, MemberCode::from_name(&response.code), response.problem));
        }

        if is_own_removal { Ok(()) } else { self.wait_index(response.index).await }
    }

    /// Handles a change forwarded by another member.
    pub(crate) async fn handle_change(&self, request: pb::ChangeRequest) -> pb::ChangeAnswer {
        use pb::change_request::Change;
        let change = match request.change {
            Some(Change::Add(member)) => MemberChange::Add(member_from_pb(member)),
            Some(Change::Remove(id)) => MemberChange::Remove(id),
            Some(Change::Promote(id)) => MemberChange::Promote(id),
            Some(Change::Voters(voters)) => MemberChange::Voters(voters.ids),
            Some(Change::Update(member)) => MemberChange::Update(member_from_pb(member)),
            None => return pb::ChangeAnswer::default(),
        };

        match self.lead_change(change).await {
            Ok(()) => pb::ChangeAnswer { index: self.status().applied_index, ..Default::default() },
            Err(Error::Member { code, problem, .. }) => {
                pb::ChangeAnswer { problem, code: code.as_str().to_owned(), ..Default::default() }
            }
            Err(_) => pb::ChangeAnswer { refused: true, ..Default::default() },
        }
    }

    /// The member that was added with this address and has not started yet. A server joining from that address becomes
    /// it.
    pub(crate) fn unstarted_member(&self, peer_addr: &str) -> Option<Member> {
        let machine = self.shared().read_machine();
        machine.members.values().find(|member| member.peer_addr == peer_addr && member.name.is_empty()).cloned()
    }

    /// Sends this member's current address directly to the known peers. The leader may still be dialling its old
    /// address, in which case this member never learns of a leader to announce itself to.
    async fn announce_to_peers(&self, own_record: &Member) {
        for other in self.members().into_iter().filter(|member| member.id != own_record.id) {
            let Some(channel) = self.transport().channel_to(other.id) else { continue };
            let change = Some(pb::change_request::Change::Update(member_to_pb(own_record)));
            let mut client = transport::client(channel);
            let result = tokio::time::timeout(CALL_TIMEOUT, client.change(pb::ChangeRequest { change })).await;

            // Only the leader accepts it.
            let Some(response) = result.ok().and_then(Result::ok).map(tonic::Response::into_inner) else { continue };
            if response.code == MemberCode::NotFound.as_str() {
                return self.shared().fail(Failure::Removed { witness: format!("member {:x}", other.id) });
            }
            if !response.refused {
                return;
            }
        }
    }

    /// Whether a member that still sends messages is known to be removed. Only a leader that has applied all committed
    /// entries can be sure.
    pub(crate) fn was_removed(&self, id: MemberId) -> bool {
        let shared = self.shared();
        let is_up_to_date = shared.has_lease() && shared.has_applied(shared.committed_index.load(Ordering::Acquire));
        let machine = shared.read_machine();
        is_up_to_date && !machine.members.contains_key(&id) && !in_conf_state(&machine.conf_state, id)
    }
}

/// Stops a member that finds its own removal in the log; it would otherwise wait for a leader forever.
pub async fn stop_when_removed(store: Store) -> TaskResult {
    let mut was_member = false;
    loop {
        next_round(POLL_INTERVAL).await;
        let is_member = {
            let machine = store.shared().read_machine();
            machine.members.contains_key(&store.id()) || in_conf_state(&machine.conf_state, store.id())
        };

        if was_member && !is_member {
            store.shared().fail(Failure::Removed { witness: "its own log".into() });
            return Ok(());
        }
        was_member = is_member;
    }
}

fn in_conf_state(conf: &ConfState, id: MemberId) -> bool {
    [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next].into_iter().any(|ids| ids.contains(&id))
}

/// Announces this member's name and addresses if they changed with this start. With a bound key, always announces its
/// key hash, and repeats that (see [`reannounce_key`]) because older members may have dropped it.
pub async fn announce(store: Store, mut own_record: Member, is_bound: bool) -> TaskResult {
    let mut leadership = store.leadership();
    loop {
        let has_leader = leadership.wait_for(|leadership| leadership.leader.is_some());
        if tokio::time::timeout(NO_LEADER_TIMEOUT, has_leader).await.is_err() {
            store.announce_to_peers(&own_record).await;
            continue;
        }

        let trigger = AnnounceTrigger::current(&store);
        if let Some(stored) = store.record(own_record.id) {
            own_record.learner = stored.learner;
            if !is_bound {
                own_record.key_hash = stored.key_hash.clone();
            }
            if (stored == own_record && !is_bound) || submit_record(&store, own_record.clone()).await {
                if is_bound {
                    reannounce_key(store, own_record, trigger).await?;
                }
                return Ok(());
            }
        }
        next_round(POLL_INTERVAL).await;
    }
}

/// The state whose change triggers a new key announcement: the term and the known keys.
#[derive(PartialEq)]
struct AnnounceTrigger {
    term: Term,
    keys: BTreeMap<MemberId, String>,
}

impl AnnounceTrigger {
    fn current(store: &Store) -> AnnounceTrigger {
        let machine = store.shared().read_machine();
        let keys = machine.members.values().map(|member| (member.id, member.key_hash.clone())).collect();
        AnnounceTrigger { term: store.term(), keys }
    }
}

/// Announces this member's key whenever the [`AnnounceTrigger`] changes, until the member stops. Its own record is not
/// enough: a member that ran an old version (COMPAT(0.1)) during the last announcement has dropped the key, from its
/// snapshots too. Once upgraded, that member announces its own key, which triggers the others. Announcing a known key
/// changes nothing, so the exchange terminates.
async fn reannounce_key(store: Store, own_record: Member, mut last: AnnounceTrigger) -> TaskResult {
    loop {
        next_round(POLL_INTERVAL).await;
        let current = AnnounceTrigger::current(&store);
        if current == last {
            continue;
        }

        // Takes the other fields from the current record, since an operator may have changed them.
        let Some(stored) = store.record(own_record.id) else { continue };
        if submit_record(&store, Member { key_hash: own_record.key_hash.clone(), ..stored }).await {
            last = current;
        }
    }
}

/// Returns whether the record was committed.
async fn submit_record(store: &Store, member: Member) -> bool {
    let submitted = store.submit(0, CommandKind::Member(member)).await;
    tasks::report(submitted.context("announcing this member's address and key")).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn wait_for_member(store: &Store, predicate: impl Fn(&Member) -> bool) {
        let until = async {
            while !store.record(store.id()).is_some_and(|record| predicate(&record)) {
                tokio::time::sleep(POLL_INTERVAL / 10).await;
            }
        };
        skiff_test_support::soon(until).await;
    }

    /// The member that was upgraded last has dropped earlier announcements, and then announces its own key.
    #[tokio::test(flavor = "multi_thread")]
    async fn reannounces_key_after_it_was_dropped() {
        let store = Store::in_memory().await;
        let member = Member { key_hash: "mine".into(), ..store.record(store.id()).unwrap() };
        tokio::spawn(announce(store.clone(), member.clone(), true));
        wait_for_member(&store, |record| record.key_hash == "mine").await;

        // Not empty as at first, because two changes between polls would go unnoticed.
        let dropped = Member { key_hash: "dropped".into(), client_addr: "changed since".into(), ..member };
        store.submit(0, CommandKind::Member(dropped)).await.unwrap();
        wait_for_member(&store, |record| record.key_hash == "mine" && record.client_addr == "changed since").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stops_announcing_key_when_nothing_changes() {
        let store = Store::in_memory().await;
        let member = Member { key_hash: "mine".into(), ..store.record(store.id()).unwrap() };
        tokio::spawn(announce(store.clone(), member, true));
        wait_for_member(&store, |record| record.key_hash == "mine").await;
        let first = store.status().applied_index;

        let is_quiet = async || {
            let before = store.status().applied_index;
            tokio::time::sleep(POLL_INTERVAL * 4).await;
            Ok(store.status().applied_index == before)
        };
        skiff_test_support::until("the announcements to stop", is_quiet).await.unwrap();

        // Its own announcement triggers one more, and the first may not have been counted yet.
        assert!(store.status().applied_index <= first + 2);
    }
}
