//! One member's Raft state machine without I/O: inputs go in, and what must be written, sent and applied comes out.
//!
//! I/O and clocks are in the surrounding threads (see `driver`) or a simulator. [`Output`] encodes Raft's safety rule:
//! `send` may go out immediately, and messages that depend on a batch are withheld until it is on disk.

use crate::command::{self, Command, Proposal};
use crate::raft::election_pace::ElectionPace;
use crate::raft::election_timeout;
use crate::raft::raftlog::RaftLog;
use crate::sizes::Sizes;
use crate::types::{MemberId, Term};
use prost::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot,
    SnapshotMetadata,
};
use raft::{RawNode, Ready, SnapshotStatus, StateRole};
use raft_proto::ConfChangeI as _;
use std::collections::VecDeque;
use std::sync::Arc;

/// Size limit of the commands batched into one entry; a larger command gets a separate entry.
const ENTRY_BYTES: usize = 512 << 10;
/// A disk that completes no write for this long (5 s at 25 ms per tick) hangs, and is not merely slow.
const DISK_HUNG_TICKS: usize = 200;

/// Raft timing in ticks. One tick is the driver's period.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    pub heartbeat_ticks: usize,
    /// Minimum election timeout; the maximum is twice this.
    pub election_ticks: usize,
}

/// An input to a replica.
pub enum Input {
    Tick,
    /// From another member.
    Message(Box<Message>),
    /// Commands to append; rejected (see [`Output::rejected`]) unless this is the leader.
    Propose(Vec<Arc<Proposal>>),
    /// A membership change; ignored unless this is the leader. The result comes back in [`Committed::conf_state`].
    Change(ConfChangeV2),
    /// Requests an index that covers every write acknowledged so far. It is returned in [`Output::reads`] under the
    /// same number.
    ReadIndex(u64),
    /// The batch of this number, and all before it, are on disk.
    Persisted(u64),
    /// The machine has applied everything up to this index.
    Applied(u64),
    Unreachable(MemberId),
    /// This member closed its connection; if it was the leader, it is probably dead.
    Closed(MemberId),
    SnapshotSent(MemberId, bool),
    /// A snapshot of the machine is on disk here.
    SnapshotTaken(SnapshotMetadata),
    /// For the driver: start a new log segment, take a snapshot, and remove all segments that it covers.
    ReplaceFiles,
    /// Start an election now.
    Campaign,
    TransferTo(MemberId),
}

/// A batch that must be on disk before it is acknowledged.
#[derive(Default)]
pub struct Persist {
    pub number: u64,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// An already received snapshot from the leader, which replaces the log and the state machine.
    pub snapshot: Option<Snapshot>,
}

/// A committed entry.
pub struct Committed {
    pub index: u64,
    pub term: Term,
    pub commands: Commands,
    /// Size of the entry's data.
    pub bytes: usize,
    /// For a membership change: the membership from here on.
    pub conf_state: Option<ConfState>,
}

/// The commands of an entry.
pub enum Commands {
    /// Proposed by this member in this term, so already decoded.
    Own(Vec<Arc<Proposal>>),
    Decoded(Vec<Command>),
}

impl Commands {
    pub fn iter(&self) -> impl Iterator<Item = &Command> {
        let (proposals, decoded) = match self {
            Commands::Own(proposals) => (&proposals[..], &[][..]),
            Commands::Decoded(decoded) => (&[][..], &decoded[..]),
        };
        proposals.iter().map(|proposal| &proposal.command).chain(decoded)
    }
}

/// A member's replication progress, as seen by the leader.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    pub id: MemberId,
    /// The highest entry that it has.
    pub matched: u64,
    /// Whether it votes (in the incoming configuration, during joint consensus).
    pub votes: bool,
}

/// The matching member with the longest log, which can become leader soonest.
pub fn most_up_to_date(group: &[Progress], is_eligible: impl Fn(&Progress) -> bool) -> Option<MemberId> {
    group.iter().filter(|member| is_eligible(member)).max_by_key(|member| member.matched).map(|member| member.id)
}

/// The basis on which this member may serve linearizable reads locally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAuthority {
    None,
    /// It is the only voter and has applied all entries from earlier terms.
    Sole,
    /// It leads in this term, and gets a read lease from each heartbeat round that a majority acknowledges.
    Quorum(Term),
}

/// The output of one round of inputs.
#[derive(Default)]
pub struct Output {
    pub send: Vec<Message>,
    pub persist: Option<Persist>,
    pub committed: Vec<Committed>,
    /// (number of the request, index to wait for).
    pub reads: Vec<(u64, u64)>,
    /// Commands that were not put in the log because this is not the leader.
    pub rejected: Vec<Arc<Proposal>>,
    /// The leader or the term changed: (term, leader or 0, whether this member leads).
    pub leadership: Option<(Term, MemberId, bool)>,
    /// Another member needs a snapshot newer than the one on disk.
    pub snapshot_wanted: bool,
    /// An entry that cannot be decoded: the replica must stop.
    pub broken: Option<String>,
}

/// The state of one member.
pub struct Replica {
    node: RawNode<RaftLog>,
    /// Messages withheld until a batch is on disk.
    withheld: VecDeque<(u64, Vec<Message>)>,
    rejected: Vec<Arc<Proposal>>,
    queued: Vec<Arc<Proposal>>,
    /// This member's uncommitted proposals: (index, term, commands).
    proposed: VecDeque<(u64, Term, Vec<Arc<Proposal>>)>,
    /// Remaining ticks in which this member grants no vote, because before its restart it may have granted a leader's
    /// read lease.
    no_vote_ticks: usize,
    /// The term in which a leadership transfer started; no read lease is valid in it afterwards.
    transfer_term: Term,
    persisted_next: u64,
    /// The newest term and vote, and the batch that persists them.
    term_and_vote: (Term, MemberId),
    term_and_vote_batch: u64,
    last_leadership: (Term, MemberId, bool),
    /// The election timeout that was last set, in ticks.
    election_timeout_ticks: usize,
    pace: ElectionPace,
    /// Ticks for which a write has been in progress.
    disk_busy_ticks: usize,
    sizes: Sizes,
    #[cfg(simulation)]
    timeouts: crate::sim_control::SeededTimeouts,
}

impl Replica {
    pub fn new(id: MemberId, log: RaftLog, timing: Timing, sizes: Sizes) -> Result<Self, raft::Error> {
        let config = raft::Config {
            id,
            election_tick: timing.election_ticks,
            heartbeat_tick: timing.heartbeat_ticks,
            applied: log.snapshot_index(),
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            check_quorum: true,
            read_only_option: if bug!("read_index_without_quorum") {
                raft::ReadOnlyOption::LeaseBased
            } else {
                raft::ReadOnlyOption::Safe
            },
            pre_vote: true,
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 8 << 20,
            ..Default::default()
        };

        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let has_run_before = log.has_run_before();
        let term_and_vote = log.term_and_vote();
        let mut node = RawNode::new(&config, log, &logger)?;
        // Raft's own batching is disabled: it adds entries to an empty message regardless of that message's log
        // position, so the follower acknowledges entries it never got (raft 0.7.0, `is_continuous_ents`).
        node.set_batch_append(bug!("append_batched_by_raft"));

        let mut replica = Replica {
            node,
            withheld: VecDeque::new(),
            rejected: Vec::new(),
            queued: Vec::new(),
            proposed: VecDeque::new(),
            no_vote_ticks: if has_run_before && !bug!("restart_forgets_promise") { timing.election_ticks } else { 0 },
            transfer_term: 0,
            persisted_next: 0,
            term_and_vote,
            term_and_vote_batch: 0,
            last_leadership: (0, 0, false),
            election_timeout_ticks: 0,
            pace: ElectionPace::default(),
            disk_busy_ticks: 0,
            sizes,
            #[cfg(simulation)]
            timeouts: crate::sim_control::SeededTimeouts::of(id),
        };

        // A sole voter need not wait for an election timeout.
        if replica.is_alone() {
            let _ = replica.node.campaign();
        }
        replica.set_election_timeout();
        Ok(replica)
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this member is the only voter, in both configurations during joint consensus.
    pub fn is_alone(&self) -> bool {
        let conf = self.node.raft.prs().conf().to_conf_state();
        let other_half = &conf.voters_outgoing;
        conf.voters == [self.node.raft.id] && (other_half.is_empty() || bug!("alone_in_one_half"))
    }

    /// The commit index known to this member.
    pub fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// The basis for this member's local reads.
    pub fn authority(&self) -> ReadAuthority {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader
            || !raft.commit_to_current_term()
            || (raft.term == self.transfer_term && !bug!("lease_read_after_transfer"))
        {
            return ReadAuthority::None;
        }

        // A learner that is about to vote does not count yet.
        if raft.prs().iter().len() == 1 || self.is_alone() {
            ReadAuthority::Sole
        } else {
            ReadAuthority::Quorum(raft.term)
        }
    }

    fn voters(&self) -> Vec<MemberId> {
        self.node.raft.prs().conf().to_conf_state().voters
    }

    /// Each member as the leader sees it.
    pub fn progress(&self) -> Vec<Progress> {
        let voters = self.voters();
        let to_progress = |id: &MemberId, matched| Progress { id: *id, matched, votes: voters.contains(id) };
        self.node.raft.prs().iter().map(|(id, progress)| to_progress(id, progress.matched)).collect()
    }

    /// The in-memory Raft log (see [`RaftLog::terms`]).
    #[cfg(simulation)]
    pub fn log(&self) -> &RaftLog {
        self.node.store()
    }

    /// Index before which the disk log may be dropped.
    pub fn base_index(&self) -> u64 {
        self.node.store().base_index()
    }

    /// As [`Input::Propose`] of one command.
    pub fn propose_one(&mut self, proposal: Arc<Proposal>) {
        self.queued.push(proposal);
    }

    /// Handles one input. Call [`Replica::drain`] after a batch of them.
    pub fn take(&mut self, input: Input) {
        self.handle_input(input);
        self.set_election_timeout();

        if self.node.raft.leader_id != raft::INVALID_ID {
            self.pace = ElectionPace::default();
        } else if self.node.raft.state == StateRole::Candidate {
            self.pace.campaign(self.node.raft.term);
        }
    }

    /// Whether the last term and vote that were handed to the disk are on it.
    fn is_vote_durable(&self) -> bool {
        self.term_and_vote_batch < self.persisted_next.max(1)
    }

    /// Whether an election is waiting for disks. Starting or supporting another one would discard its progress.
    fn is_election_in_flight(&self) -> bool {
        let raft = &self.node.raft;
        let awaits_votes = raft.state == StateRole::Candidate && self.pace.awaits_votes();
        raft.leader_id == raft::INVALID_ID && (!self.is_vote_durable() || awaits_votes)
    }

    /// Whether this member leads a group of one, and none of its timers is running.
    pub fn leads_without_peers(&self) -> bool {
        self.is_leader()
            && self.node.raft.prs().iter().len() == 1
            && self.no_vote_ticks == 0
            && self.withheld.is_empty()
    }

    fn tick(&mut self) {
        self.no_vote_ticks = self.no_vote_ticks.saturating_sub(1);
        #[cfg(simulation)]
        self.timeouts.tick();

        self.pace.tick(self.is_vote_durable());
        if !self.is_election_in_flight() {
            self.node.tick();
        }

        if !self.withheld.is_empty() {
            self.disk_busy_ticks += 1;
            if self.is_leader() && self.disk_busy_ticks.is_multiple_of(DISK_HUNG_TICKS) {
                self.transfer_to_working_disk();
            }
        }
    }

    /// A leader whose disk hangs still replicates, but applies nothing, so its leader-only tasks stand still.
    fn transfer_to_working_disk(&mut self) {
        let persisted = self.node.raft.raft_log.persisted;
        if let Some(id) = most_up_to_date(&self.progress(), |member| member.votes && member.matched > persisted) {
            self.node.transfer_leader(id);
            self.record_transfer();
        }
    }

    /// Replaces Raft's random election timeout with this member's staggered one.
    fn set_election_timeout(&mut self) {
        #[cfg(simulation)]
        if crate::sim_control::is_running() {
            return self.timeouts.draw(&mut self.node.raft);
        }
        if self.node.raft.randomized_election_timeout() != self.election_timeout_ticks {
            let voters = self.voters();
            let raft = &mut self.node.raft;
            let jitter = rand::random_range(0..usize::MAX);
            self.election_timeout_ticks =
                election_timeout::ticks(raft.election_timeout(), raft.id, raft.leader_id, &voters, jitter);
            raft.set_randomized_election_timeout(self.election_timeout_ticks);
        }
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Tick => self.tick(),
            Input::Message(message) => self.message(*message),
            Input::Propose(commands) => self.queued.extend(commands),
            Input::Change(change) => {
                let _ = self.node.propose_conf_change(Vec::new(), change);
            }
            Input::ReadIndex(number) => self.node.read_index(number.to_be_bytes().to_vec()),
            Input::Persisted(number) => {
                self.disk_busy_ticks = 0;
                self.node.on_persist_ready(number);
                self.persisted_next = self.persisted_next.max(number + 1);
            }
            // A notification may be stale: a sole member applies newer entries inline while it is queued.
            Input::Applied(index) if index <= self.node.raft.raft_log.applied => {}
            Input::Applied(index) => {
                self.node.advance_apply_to(index);
                let has_peers = self.node.raft.prs().iter().len() > 1;
                let retained_bytes = if has_peers { self.sizes.log_bytes } else { self.sizes.log_bytes_alone };
                self.node.mut_store().trim(index, retained_bytes);
            }
            Input::Unreachable(id) => self.node.report_unreachable(id),
            Input::Closed(id) => {
                // Pre-votes are rejected while a leader is believed alive, and the closed connection shows that it is
                // not.
                if self.node.raft.leader_id == id && !self.is_leader() {
                    self.node.raft.leader_id = raft::INVALID_ID;
                }
            }
            Input::SnapshotSent(id, has_succeeded) => {
                let status = if has_succeeded { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.node.report_snapshot(id, status);
            }
            Input::SnapshotTaken(metadata) => {
                let keep_from = metadata.index.saturating_sub(self.sizes.catch_up_entries);
                self.node.mut_store().snapshot_taken(metadata, keep_from);
            }
            Input::ReplaceFiles => {}
            // A non-voter cannot win, but Raft would treat a new member's empty configuration as a majority.
            Input::Campaign if !self.node.raft.promotable() && !bug!("everybody_stands_for_election") => {}
            Input::Campaign if self.is_election_in_flight() => {}
            Input::Campaign => {
                let _ = self.node.campaign();
            }
            Input::TransferTo(id) => {
                self.node.transfer_leader(id);
                self.record_transfer();
            }
        }
    }

    fn message(&mut self, mut message: Message) {
        use MessageType::{MsgRequestPreVote, MsgRequestVote};
        if self.no_vote_ticks > 0 && matches!(message.get_msg_type(), MsgRequestVote | MsgRequestPreVote) {
            return;
        }

        match message.get_msg_type() {
            MsgRequestPreVote if self.is_election_in_flight() => return,
            MessageType::MsgRequestVoteResponse => self.pace.record_response(message.term),
            _ => {}
        }
        if bug!("follower_commits_what_it_has") && message.get_msg_type() == MessageType::MsgAppend {
            message.commit = message.index + message.entries.len() as u64;
        }

        // An error here means a message that does not concern this member (a stale term, an unknown sender).
        let _ = self.node.step(message);
        // A former leader may forward a transfer request to this member.
        if !bug!("lease_read_after_passed_on_transfer") {
            self.record_transfer();
        }
    }

    /// A transferee campaigns regardless of the leases granted to this leader, so no read lease is valid for the rest
    /// of this term.
    fn record_transfer(&mut self) {
        if self.node.raft.lead_transferee.is_some() {
            self.transfer_term = self.node.raft.term;
        }
    }

    /// Puts the queued commands in the log, as few entries as their size allows.
    fn propose_queued(&mut self) {
        if self.queued.is_empty() {
            return;
        }
        let commands = std::mem::take(&mut self.queued);
        if !self.is_leader() {
            self.rejected.extend(commands);
            return;
        }

        let mut entry = Vec::new();
        let mut bytes = 0;
        for command in commands {
            let size = command.encoded.len() + 6;
            if bytes > 0 && bytes + size > ENTRY_BYTES {
                self.propose(std::mem::take(&mut entry), bytes);
                bytes = 0;
            }
            bytes += size;
            entry.push(command);
        }

        self.propose(entry, bytes);
    }

    fn propose(&mut self, commands: Vec<Arc<Proposal>>, bytes: usize) {
        let mut data = Vec::with_capacity(bytes);
        for proposal in &commands {
            command::push_to_batch(&mut data, &proposal.encoded);
        }
        if self.node.propose(Vec::new(), data).is_err() {
            self.rejected.extend(commands);
            return;
        }

        let index = self.node.raft.raft_log.last_index();
        let term = self.node.raft.term;
        self.proposed.push_back((index, term, commands));
    }

    /// The commands of an entry that this member proposed itself.
    fn take_proposed(&mut self, entry: &Entry) -> Option<Vec<Arc<Proposal>>> {
        while let Some((index, term, commands)) = self.proposed.pop_front() {
            if (index, term) == (entry.index, entry.term)
                || (index == entry.index && bug!("own_proposal_of_another_term"))
            {
                return Some(commands);
            }
            // A deposed leader's entries may have been replaced. Later proposals stay queued.
            if index > entry.index {
                self.proposed.push_front((index, term, commands));
                return None;
            }
        }
        None
    }

    /// Returns the output of the inputs since the last call. Repeat until it is empty.
    pub fn drain(&mut self) -> Output {
        self.propose_queued();
        self.set_election_timeout();

        let mut output = Output { rejected: std::mem::take(&mut self.rejected), ..Default::default() };
        while self.withheld.front().is_some_and(|(number, _)| *number < self.persisted_next) {
            if let Some((_, messages)) = self.withheld.pop_front() {
                output.send.extend(messages);
            }
        }

        if self.node.has_ready() {
            self.ready(&mut output);
        }

        output.snapshot_wanted = self.node.store().take_snapshot_wanted();
        let leadership = (self.node.raft.term, self.node.raft.leader_id, self.is_leader());
        if leadership != self.last_leadership {
            self.last_leadership = leadership;
            output.leadership = Some(leadership);
        }
        output
    }

    /// Whether [`Replica::drain`] has more output.
    pub fn has_output(&self) -> bool {
        self.node.has_ready() || self.withheld.front().is_some_and(|(number, _)| *number < self.persisted_next)
    }

    fn ready(&mut self, output: &mut Output) {
        let mut ready = self.node.ready();
        let number = ready.number();

        if let Some(hard_state) = ready.hs()
            && (hard_state.term, hard_state.vote) != self.term_and_vote
        {
            self.term_and_vote = (hard_state.term, hard_state.vote);
            self.term_and_vote_batch = number;
        }

        let mut send_now = ready.take_messages();
        output.reads.extend(ready.take_read_states().into_iter().filter_map(|state| {
            let number = state.request_ctx[..].try_into().ok()?;
            Some((u64::from_be_bytes(number), state.index))
        }));

        let committed = ready.take_committed_entries();
        let has_membership_change = committed.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let persist = self.stage_for_disk(&mut ready, has_membership_change);

        let mut send_after_write = ready.take_persisted_messages();
        if !self.is_vote_durable() && !bug!("speaks_before_its_term_is_written") {
            // A sole voter becomes leader immediately. Unless its term is on disk first, it could lead in the same term
            // after a restart, with different entries.
            send_now.append(&mut send_after_write);
            send_after_write = std::mem::take(&mut send_now);
        } else if self.disk_busy_ticks < DISK_HUNG_TICKS {
            send_now.extend(send_after_write.extract_if(.., |message| !depends_on_log(message)));
        }
        output.send.append(&mut send_now);

        let is_commit_only = persist.entries.is_empty() && persist.snapshot.is_none() && !ready.must_sync();
        let nothing_to_write = is_commit_only && !has_membership_change;
        self.node.advance_append_async(ready);
        if let Some(snapshot) = &persist.snapshot {
            self.skip_to(snapshot);
        }

        if nothing_to_write && self.withheld.is_empty() && number == self.persisted_next.max(1) {
            // At most the commit index changed, which need not be on disk before messages are sent.
            self.node.on_persist_ready(number);
            self.persisted_next = number + 1;
            output.send.extend(send_after_write);
        } else {
            self.withheld.push_back((number, send_after_write));
            output.persist = Some(persist);
        }

        for entry in committed {
            match self.commit(entry) {
                Ok(committed) => output.committed.push(committed),
                Err(problem) => output.broken = Some(problem),
            }
        }
    }

    /// Adds what Raft wants persisted to the in-memory log, and returns it as a batch.
    fn stage_for_disk(&mut self, ready: &mut Ready, has_membership_change: bool) -> Persist {
        let mut persist = Persist { number: ready.number(), ..Default::default() };
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            self.node.mut_store().install(snapshot.get_metadata().clone());
            persist.snapshot = Some(snapshot);
        }

        persist.entries = ready.take_entries();
        self.node.mut_store().append(&persist.entries);

        if let Some(hard_state) = ready.hs() {
            self.node.mut_store().set_hard_state(hard_state.clone());
            persist.hard_state = Some(hard_state.clone());
        }

        if has_membership_change && !bug!("restart_forgets_agreed_changes") {
            // A restarted member uses the configuration that it knows to be committed. If one of two members was
            // removed, the other must not wait for its vote.
            persist.hard_state = Some(self.node.raft.hard_state());
        }
        persist
    }

    /// Marks a snapshot's entries as applied for Raft, which inspects unapplied entries when it campaigns, and these
    /// are gone. Responses still wait for the disk, and the state machine installs the snapshot before later entries.
    fn skip_to(&mut self, snapshot: &Snapshot) {
        if !bug!("snapshot_not_applied_for_raft") {
            let index = snapshot.get_metadata().index;
            self.node.raft.on_persist_snap(index);
            self.node.advance_apply_to(index);
        }
    }

    fn commit(&mut self, entry: Entry) -> Result<Committed, String> {
        let proposed = self.take_proposed(&entry);
        let undecodable =
            |error: prost::DecodeError| format!("entry {} of the log cannot be decoded: {error}", entry.index);
        let mut committed = Committed {
            index: entry.index,
            term: entry.term,
            commands: Commands::Decoded(Vec::new()),
            bytes: entry.data.len(),
            conf_state: None,
        };

        #[cfg_attr(not(simulation), allow(unused_mut, reason = "planted bugs change it"))]
        let mut change = match entry.get_entry_type() {
            EntryType::EntryNormal => {
                committed.commands = match proposed {
                    Some(proposals) => Commands::Own(proposals),
                    None => Commands::Decoded(
                        command::decode_batch(entry.data.clone())
                            .map_err(|error| format!("entry {} of the log is invalid: {error}", entry.index))?,
                    ),
                };
                return Ok(committed);
            }
            EntryType::EntryConfChange => ConfChange::decode(entry.data.clone()).map_err(undecodable)?.into_v2(),
            EntryType::EntryConfChangeV2 => ConfChangeV2::decode(entry.data.clone()).map_err(undecodable)?,
        };

        if bug!("membership_not_applied_by_followers") && !self.is_leader() {
            committed.conf_state = Some(self.node.raft.prs().conf().to_conf_state());
            return Ok(committed);
        }
        if bug!("many_changes_without_a_joint_step") && change.changes.len() > 1 {
            for step in change.changes.drain(1..) {
                let _ = self.node.apply_conf_change(&conf_change(&[(step.node_id, step.get_change_type())]));
            }
        }

        // An invalid change leaves the configuration unchanged, on every member alike.
        committed.conf_state =
            Some(self.node.apply_conf_change(&change).unwrap_or_else(|_| self.node.raft.prs().conf().to_conf_state()));

        // A leader may find its own removal in earlier leaders' entries. Raft cannot count votes for a leader that is
        // not a member.
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() && !bug!("removed_leader_goes_on") {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        Ok(committed)
    }
}

/// Builds an atomic membership change. For several steps Raft uses joint consensus, which needs majorities of both the
/// old and new voters, and the leader leaves it automatically (Raft dissertation, section 4.3).
pub fn conf_change(steps: &[(MemberId, ConfChangeType)]) -> ConfChangeV2 {
    let changes = steps.iter().map(|(id, change)| raft_proto::new_conf_change_single(*id, *change));
    ConfChangeV2 { changes: changes.collect(), ..Default::default() }
}

/// Whether a message must wait for the entries that are being written. The others promise nothing about the log, and
/// behind a slow sync they would cost the leader its quorum and its read lease.
fn depends_on_log(message: &Message) -> bool {
    use MessageType::{MsgHeartbeatResponse, MsgReadIndex, MsgRequestPreVote, MsgRequestPreVoteResponse};
    !matches!(
        message.get_msg_type(),
        MsgHeartbeatResponse | MsgReadIndex | MsgRequestPreVote | MsgRequestPreVoteResponse
    )
}

/// Whether a message is a snapshot, which is sent on a separate stream.
pub fn is_snapshot(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgSnapshot
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_stale_applied_index() {
        let conf_state = Some(ConfState { voters: vec![1], ..Default::default() });
        let metadata = SnapshotMetadata { conf_state, index: 1, term: 1 };
        let log = RaftLog::new(metadata, HardState::default(), Vec::new());
        let mut replica =
            Replica::new(1, log, Timing { heartbeat_ticks: 4, election_ticks: 20 }, Sizes::default()).unwrap();
        let mut applied = 0;

        while replica.has_output() {
            let output = replica.drain();
            if let Some(persist) = output.persist {
                replica.take(Input::Persisted(persist.number));
            }
            if let Some(last) = output.committed.last() {
                applied = last.index;
                replica.take(Input::Applied(applied));
            }
        }

        assert!(replica.is_leader() && applied > 1);
        replica.take(Input::Applied(applied - 1));
        assert_eq!(replica.node.raft.raft_log.applied, applied);
    }

    /// Performs all writes, messages and applies immediately. `written` receives each replica's last hard state.
    fn settle(replicas: &mut [Replica], written: &mut [HardState]) {
        while replicas.iter().any(Replica::has_output) {
            for position in 0..replicas.len() {
                let output = replicas[position].drain();
                if let Some(persist) = output.persist {
                    written[position] = persist.hard_state.unwrap_or(written[position].clone());
                    replicas[position].take(Input::Persisted(persist.number));
                }
                if let Some(last) = output.committed.last() {
                    replicas[position].take(Input::Applied(last.index));
                }
                for message in output.send {
                    replicas[message.to as usize - 1].take(Input::Message(Box::new(message)));
                }
            }
        }
    }

    #[test]
    fn persists_commit_index_of_membership_change() {
        let replica = |id| {
            let conf_state = Some(ConfState { voters: vec![1, 2], ..Default::default() });
            let metadata = SnapshotMetadata { conf_state, index: 1, term: 1 };
            let log = RaftLog::new(metadata, HardState::default(), Vec::new());
            Replica::new(id, log, Timing { heartbeat_ticks: 4, election_ticks: 20 }, Sizes::default()).unwrap()
        };

        let mut replicas = [replica(1), replica(2)];
        let mut written = [HardState::default(), HardState::default()];
        replicas[0].take(Input::Campaign);
        settle(&mut replicas, &mut written);

        assert!(replicas[0].is_leader());
        replicas[0].take(Input::Change(conf_change(&[(2, ConfChangeType::RemoveNode)])));
        settle(&mut replicas, &mut written);
        assert!(replicas[0].is_alone());
        assert_eq!(written[0].commit, replicas[0].committed());
    }
}
