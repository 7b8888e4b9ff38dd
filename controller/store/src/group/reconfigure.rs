//! Leader side of membership changes, including automatic promotion of new members that have caught up.
//!
//! A multi-member change is one step of Raft's joint consensus, so the group never passes through a smaller
//! intermediate configuration.

use crate::command::CommandKind;
use crate::error::{Error, MemberCode};
use crate::group::membership::{MemberChange, POLL_INTERVAL, member_error};
use crate::raft::replica::{Input, conf_change, most_up_to_date};
use crate::serving::store::Store;
use crate::types::*;
use raft::eraftpb::ConfChangeType;
use skiff_daemon::tasks::{self, TaskResult};
use std::time::Duration;

/// A learner may be promoted once it lags by at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// Time limit for committing a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time within which a running member acknowledges an entry.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

fn member_not_found(id: MemberId) -> Error {
    member_error(id, MemberCode::NotFound, "there is no such member")
}

impl Store {
    pub(crate) async fn lead_change(&self, change: MemberChange) -> Result<(), Error> {
        if !self.leadership().borrow().is_leader() {
            return Err(Error::NotLeader);
        }

        match change {
            MemberChange::Add(member) => self.add_member(member).await,
            MemberChange::Remove(id) => self.remove(id).await,
            MemberChange::Promote(id) => self.promote(id).await,
            MemberChange::Voters(ids) => self.set_voters(ids).await,
            MemberChange::Update(member) => {
                let old = match self.record(member.id) {
                    Some(old) => old,
                    None if self.was_removed(member.id) => return Err(member_not_found(member.id)),
                    // The member may be in entries that this leader has not applied yet.
                    None => return Err(Error::NotLeader),
                };
                self.check_address(&member)?;

                let name = if member.name.is_empty() { old.name } else { member.name };
                let client_addr = if member.client_addr.is_empty() { old.client_addr } else { member.client_addr };
                let key_hash = if member.key_hash.is_empty() { old.key_hash } else { member.key_hash };
                let member = Member { name, client_addr, key_hash, learner: old.learner, ..member };

                if self.record(member.id).as_ref() == Some(&member) {
                    return Ok(());
                }
                self.submit(0, CommandKind::Member(member)).await.map(|_| ())
            }
        }
    }

    fn check_address(&self, member: &Member) -> Result<(), Error> {
        let machine = self.shared().read_machine();
        let is_taken = |other: &&Member| {
            other.id != member.id && other.peer_addr == member.peer_addr && !other.peer_addr.is_empty()
        };
        match machine.members.values().find(is_taken) {
            Some(other) => {
                let problem = format!("the address {} belongs to member {:x}", other.peer_addr, other.id);
                Err(member_error(member.id, MemberCode::AddressTaken, problem))
            }
            None => Ok(()),
        }
    }

    /// Adds a member as a learner; it becomes a voter once it has caught up. Idempotent, because an earlier attempt may
    /// have been interrupted.
    pub(crate) async fn add_member(&self, member: Member) -> Result<(), Error> {
        let is_taken = |other: &Member| other.id != member.id && other.name == member.name && !other.name.is_empty();
        if let Some(other) = self.members().into_iter().find(is_taken) {
            let problem = format!("the name {:?} belongs to member {:x}; choose another name", other.name, other.id);
            return Err(member_error(member.id, MemberCode::NameTaken, problem));
        }

        self.check_address(&member)?;
        let id = member.id;
        self.submit(0, CommandKind::Member(member)).await?;
        self.change(&[(id, ConfChangeType::AddLearnerNode)]).await
    }

    async fn remove(&self, id: MemberId) -> Result<(), Error> {
        let voters = {
            let machine = self.shared().read_machine();
            if !machine.members.contains_key(&id) {
                return Err(member_not_found(id));
            }
            machine.conf_state.voters.clone()
        };
        if voters == [id] {
            let problem = "it is the only voter: add another and wait until it has caught up, then remove this one";
            return Err(member_error(id, MemberCode::NotEnoughStarted, problem));
        }

        let remaining: Vec<_> = voters.iter().filter(|voter| **voter != id).copied().collect();
        if remaining.len() < voters.len() {
            self.check_majority(&remaining).await?;
        }

        if id == self.id() {
            // The next leader removes this member, because a removed leader could not confirm the change.
            self.transfer_to_best(&remaining).await?;
            return Err(Error::NotLeader);
        }

        self.change(&[(id, ConfChangeType::RemoveNode)]).await?;
        self.commit_noop().await;
        Ok(())
    }

    async fn promote(&self, id: MemberId) -> Result<(), Error> {
        self.record(id).ok_or_else(|| member_not_found(id))?;
        if self.conf_reflects(id, ConfChangeType::AddNode) {
            return Err(member_error(id, MemberCode::NotLearner, "it is already a voter"));
        }
        self.check_caught_up(id).await?;
        self.change(&[(id, ConfChangeType::AddNode)]).await?;
        self.mark_promoted(id).await
    }

    async fn set_voters(&self, mut desired: Vec<MemberId>) -> Result<(), Error> {
        desired.sort_unstable();
        desired.dedup();

        let current = self.shared().read_machine().conf_state.voters.clone();
        for id in &desired {
            self.record(*id).ok_or_else(|| member_not_found(*id))?;
            if !current.contains(id) {
                self.check_caught_up(*id).await?;
            }
        }
        self.check_majority(&desired).await?;

        let staying: Vec<_> = current.iter().filter(|id| desired.contains(id)).copied().collect();
        if !desired.contains(&self.id()) && !staying.is_empty() {
            // The next leader applies the change, because a removed leader could not confirm it.
            self.transfer_to_best(&staying).await?;
            return Err(Error::NotLeader);
        }

        let deferred_removal = (!desired.contains(&self.id())).then(|| self.id());
        let added = desired.iter().filter(|id| !current.contains(id)).map(|id| (*id, ConfChangeType::AddNode));
        let removed = current.iter().filter(|id| !desired.contains(id) && Some(**id) != deferred_removal);
        let steps: Vec<_> = added.chain(removed.map(|id| (*id, ConfChangeType::RemoveNode))).collect();
        if !steps.is_empty() {
            self.change(&steps).await?;
            self.commit_noop().await;
        }

        for id in desired {
            self.mark_promoted(id).await?;
        }
        // The new members can vote now, so one of them can become leader and remove this one.
        if deferred_removal.is_some() { Err(Error::NotLeader) } else { Ok(()) }
    }

    /// Commits a no-op after the change, so that the remaining members have it on disk and never need the removed ones,
    /// even after a restart. The removal is committed even if this fails.
    async fn commit_noop(&self) {
        let _ = self.submit(0, CommandKind::Noop).await;
    }

    /// Clears the learner flag in the member's record.
    async fn mark_promoted(&self, id: MemberId) -> Result<(), Error> {
        match self.record(id).filter(|member| member.learner) {
            Some(member) => self.submit(0, CommandKind::Member(Member { learner: false, ..member })).await.map(|_| ()),
            None => Ok(()),
        }
    }

    async fn check_caught_up(&self, id: MemberId) -> Result<(), Error> {
        if !self.has_caught_up(id).await {
            return Err(member_error(
                id,
                MemberCode::NotInSync,
                "it has not caught up with the log yet; try again later",
            ));
        }

        Ok(())
    }

    async fn has_caught_up(&self, id: MemberId) -> bool {
        let progress = self.progress().await;
        let newest = progress.iter().map(|member| member.matched).max().unwrap_or(0);
        progress
            .iter()
            .any(|member| member.id == id && member.matched > 0 && member.matched + CAUGHT_UP_ENTRIES >= newest)
    }

    /// Rejects a voter set unless a majority of it responds, since otherwise nothing could be committed afterwards, not
    /// even a rollback. A member responds if it acknowledges a new no-op entry.
    async fn check_majority(&self, voters: &[MemberId]) -> Result<(), Error> {
        self.submit(0, CommandKind::Noop).await?;
        let newest = self.progress().await.iter().map(|member| member.matched).max().unwrap_or(0);
        let deadline = tokio::time::Instant::now() + ACK_TIMEOUT;

        loop {
            let progress = self.progress().await;
            let has_acknowledged =
                |id: &&MemberId| progress.iter().any(|member| member.id == **id && member.matched >= newest);
            let count = voters.iter().filter(has_acknowledged).count();
            if count >= skiff_base::quorum::majority(voters.len()) {
                return Ok(());
            }
            if tokio::time::Instant::now() > deadline {
                let problem = format!(
                    "only {count} of the {} resulting voters respond, which is no majority: start the others first",
                    voters.len()
                );
                return Err(member_error(0, MemberCode::NotEnoughStarted, problem));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Transfers leadership to the most up-to-date of these members.
    async fn transfer_to_best(&self, candidates: &[MemberId]) -> Result<(), Error> {
        let progress = self.progress().await;
        match most_up_to_date(&progress, |member| candidates.contains(&member.id)) {
            Some(transferee) => self.move_leader(transferee).await,
            None => Err(Error::NotLeader),
        }
    }

    /// Transfers leadership to the most up-to-date other voter. Must be called on the leader.
    pub async fn give_up_leadership(&self) -> Result<(), Error> {
        let progress = self.progress().await;
        let others = progress.iter().filter(|member| member.votes && member.id != self.id());
        self.transfer_to_best(&others.map(|member| member.id).collect::<Vec<_>>()).await
    }

    /// Transfers leadership to another voter. Must be called on the leader.
    pub async fn move_leader(&self, to: MemberId) -> Result<(), Error> {
        if !self.leadership().borrow().is_leader() {
            return Err(Error::NotLeader);
        }
        if !self.conf_reflects(to, ConfChangeType::AddNode) {
            return Err(member_error(to, MemberCode::BadTransferee, "it is not a voting member"));
        }
        if to == self.id() {
            return Ok(());
        }

        self.shared().input(Input::TransferTo(to));
        let mut leadership = self.leadership();
        let transferred = leadership.wait_for(|state| state.leader.is_some_and(|id| id != self.id()));
        match tokio::time::timeout(Duration::from_secs(3), transferred).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(member_error(to, MemberCode::Undecided, "it did not take over within 3 s")),
        }
    }

    /// Proposes a change until the configuration reflects it, retrying while another change is in progress.
    async fn change(&self, steps: &[(MemberId, ConfChangeType)]) -> Result<(), Error> {
        let mut applied = self.shared().applied.subscribe();
        let deadline = tokio::time::Instant::now() + CHANGE_TIMEOUT;

        while tokio::time::Instant::now() < deadline {
            self.shared().input(Input::Change(conf_change(steps)));
            let reflected = applied.wait_for(|_| steps.iter().all(|(id, change)| self.conf_reflects(*id, *change)));
            if tokio::time::timeout(POLL_INTERVAL, reflected).await.is_ok() {
                return Ok(());
            }
            if !self.leadership().borrow().is_leader() {
                return Err(Error::NoLeader);
            }
        }

        let id = steps.first().map_or(0, |(id, _)| *id);
        let problem = format!("the membership change was not committed within {} s", CHANGE_TIMEOUT.as_secs());
        Err(member_error(id, MemberCode::Undecided, problem))
    }

    /// Whether the configuration reflects the change and has left joint consensus.
    fn conf_reflects(&self, id: MemberId, change: ConfChangeType) -> bool {
        let machine = self.shared().read_machine();
        let conf = &machine.conf_state;
        let is_voter = conf.voters.contains(&id);
        let is_learner = conf.learners.contains(&id);
        let matches_change = match change {
            ConfChangeType::AddNode => is_voter,
            ConfChangeType::AddLearnerNode => is_voter || is_learner,
            ConfChangeType::RemoveNode => !is_voter && !is_learner,
        };
        matches_change && conf.voters_outgoing.is_empty()
    }
}

/// Promotes members that have caught up. Runs on every member, but acts only on the leader.
pub async fn auto_promote(store: Store) -> TaskResult {
    let mut leadership = store.leadership();
    loop {
        leadership.wait_for(Leadership::is_leader).await?;
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;

        let candidates: Vec<_> = {
            let machine = store.shared().read_machine();
            let learners = machine.conf_state.learners.iter();
            learners.filter(|id| machine.members.get(id).is_some_and(|member| !member.learner)).copied().collect()
        };

        let mut steps = Vec::new();
        for id in candidates {
            if store.has_caught_up(id).await {
                steps.push((id, ConfChangeType::AddNode));
            }
        }

        if !steps.is_empty()
            && let Err(error) = store.change(&steps).await
        {
            tasks::report_item_error(&format_args!("promoting a learner: {error}"));
        }
    }
}
