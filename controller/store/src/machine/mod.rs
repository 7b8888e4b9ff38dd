//! The replicated state machine: the key-value map, members, alarms and command deduplication.
//!
//! A command may reach the log twice, because its sender retries after a leader change. Each carries its origin (random
//! for each process start) and a sequence number. The machine records these, so a duplicate changes nothing.

pub mod hub;
pub mod lessor;

use crate::command::{COMMAND_FORMAT, Command, CommandKind, alarm_from_pb, alarm_to_pb, member_from_pb, member_to_pb};
use crate::error::{Error, MemberCode};
use crate::kv::Kv;
use crate::types::*;
use prost::Message as _;
use raft::eraftpb::ConfState;
use skiff_proto::store as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Sequences recorded above a session's floor: four times a sender's in-flight limit.
const SESSION_WINDOW: usize = 16384;
/// Maximum number of sessions; the least recently used is evicted.
const SESSIONS_MAX: usize = 64;

/// The applied commands of one origin.
#[derive(Default, Clone)]
struct Session {
    /// Every sequence up to here is settled.
    floor: u64,
    above: BTreeSet<u64>,
    last_index: u64,
}

impl Session {
    /// Records a sequence. Returns false for a duplicate.
    fn record(&mut self, sequence: u64) -> bool {
        if sequence <= self.floor {
            return false;
        }
        if sequence == self.floor + 1 && self.above.is_empty() {
            self.floor = sequence;
            return true;
        }

        if !self.above.insert(sequence) {
            return false;
        }

        while self.above.remove(&(self.floor + 1)) {
            self.floor += 1;
        }
        if self.above.len() > SESSION_WINDOW
            && let Some(lowest) = self.above.pop_first()
        {
            self.floor = lowest;
        }
        true
    }
}

/// The result of applying a command.
pub struct Outcome {
    pub origin: u64,
    pub sequence: u64,
    pub result: Result<TxnResponse, Error>,
    /// The events of the resulting revision, if it changed anything.
    pub events: Vec<Arc<Event>>,
    pub lease: Option<LeaseEvent>,
}

/// A lease change, for the lessor that tracks expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    Granted(Lease),
    Revoked(LeaseId),
}

/// The replicated state.
#[derive(Default)]
pub struct Machine {
    pub kv: Kv,
    pub members: BTreeMap<MemberId, Member>,
    pub alarms: BTreeSet<Alarm>,
    /// The key hashes of removed members (see `role`).
    pub removed_keys: Vec<String>,
    sessions: BTreeMap<u64, Session>,
    /// Index and term of the last applied entry.
    pub index: u64,
    pub term: Term,
    /// The membership as of `index`.
    pub conf_state: ConfState,
}

impl Machine {
    pub fn new() -> Self {
        Machine { kv: Kv::new(), ..Default::default() }
    }

    /// Applies one command of the entry at `index` and `term`. None if it was applied before.
    pub fn apply(&mut self, index: u64, term: Term, command: &Command) -> Option<Outcome> {
        let Command { origin, sequence, .. } = *command;
        if origin != 0 {
            let is_new = self.record(origin, sequence, index);
            if !is_new && !bug!("commands_applied_twice") {
                return None;
            }
        }

        let mut outcome = Outcome { origin, sequence, result: Err(Error::Stopped), events: Vec::new(), lease: None };
        outcome.result = if command.fence != 0 && command.fence != term && !bug!("fence_ignored") {
            Err(Error::Fenced { fence: command.fence, term })
        } else {
            self.execute(&command.kind, &mut outcome)
        };
        Some(outcome)
    }

    fn execute(&mut self, kind: &CommandKind, outcome: &mut Outcome) -> Result<TxnResponse, Error> {
        match kind {
            CommandKind::Txn(txn) => {
                if self.is_full() && txn.may_put() {
                    return Err(Error::NoSpace);
                }
                let (response, events) = self.kv.txn(txn)?;
                outcome.events = events;
                return Ok(response);
            }
            CommandKind::Compact(revision) => self.kv.compact(*revision)?,
            // A stale announcement, by the member or on its behalf, must not undo its removal.
            CommandKind::Member(member) if self.removed_keys.contains(&member.key_hash) => {
                let problem = "its key belongs to a member that was removed from the group".to_owned();
                return Err(Error::Member { id: member.id, code: MemberCode::NotFound, problem });
            }
            CommandKind::Member(member) => {
                self.members.insert(member.id, member.clone());
            }
            CommandKind::LeaseGrant(_) if self.is_full() => return Err(Error::NoSpace),
            CommandKind::LeaseGrant(lease) => {
                self.kv.grant(*lease)?;
                outcome.lease = Some(LeaseEvent::Granted(*lease));
            }
            CommandKind::LeaseRevoke(id) => {
                outcome.events = self.kv.revoke(*id)?;
                outcome.lease = Some(LeaseEvent::Revoked(*id));
            }
            CommandKind::Alarm { alarm, raise: true } => {
                self.alarms.insert(*alarm);
            }
            CommandKind::Alarm { alarm, raise: false } => {
                self.alarms.remove(alarm);
            }
            CommandKind::Noop => {}
        }
        Ok(TxnResponse { revision: self.kv.revision(), succeeded: true, responses: Vec::new() })
    }

    /// Whether only deletes, reads and compaction are accepted.
    pub fn is_full(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace)
    }

    fn record(&mut self, origin: u64, sequence: u64, index: u64) -> bool {
        let session = self.sessions.entry(origin).or_default();
        session.last_index = index;
        let is_new = session.record(sequence);

        if self.sessions.len() > SESSIONS_MAX {
            let least_recent = self.sessions.iter().min_by_key(|(origin, session)| (session.last_index, **origin));
            if let Some((&idle_origin, _)) = least_recent {
                self.sessions.remove(&idle_origin);
            }
        }
        is_new
    }

    /// Everything but the pairs, as a snapshot's header.
    pub fn header(&self, cluster_id: u64) -> pb::SnapshotHeader {
        pb::SnapshotHeader {
            format: COMMAND_FORMAT,
            cluster_id,
            index: self.index,
            term: self.term,
            conf_state: self.conf_state.encode_to_vec().into(),
            revision: self.kv.revision(),
            compacted: self.kv.compacted(),
            members: self.members.values().map(member_to_pb).collect(),
            sessions: self
                .sessions
                .iter()
                .map(|(origin, session)| pb::Session {
                    origin: *origin,
                    floor: session.floor,
                    above: session.above.iter().copied().collect(),
                    last_index: session.last_index,
                })
                .collect(),
            leases: self.kv.leases().map(|lease| pb::LeaseGrant { id: lease.id, ttl_s: lease.ttl_s }).collect(),
            alarms: self.alarms.iter().map(|alarm| alarm_to_pb(alarm, true)).collect(),
            removed_keys: self.removed_keys.clone(),
        }
    }

    /// The machine that a snapshot's header and pairs describe.
    pub fn restore(header: pb::SnapshotHeader, pairs: Vec<KeyValue>) -> Self {
        let stored = if bug!("snapshot_without_sessions") { Vec::new() } else { header.sessions };
        let sessions = stored.into_iter().map(|record| {
            let session = Session {
                floor: record.floor,
                above: record.above.into_iter().collect(),
                last_index: record.last_index,
            };
            (record.origin, session)
        });
        let leases = header.leases.into_iter().map(|lease| Lease { id: lease.id, ttl_s: lease.ttl_s });

        Machine {
            kv: Kv::restore(
                header.revision - bug!("snapshot_restores_wrong_revision") as u64,
                header.compacted,
                leases,
                pairs.into_iter(),
            ),
            members: header.members.into_iter().map(|member| (member.id, member_from_pb(member))).collect(),
            alarms: header.alarms.iter().map(alarm_from_pb).collect(),
            removed_keys: header.removed_keys,
            sessions: sessions.collect(),
            index: header.index,
            term: header.term,
            conf_state: ConfState::decode(&header.conf_state[..]).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(sequence: u64, fence: Term) -> Command {
        Command { origin: 9, sequence, fence, kind: CommandKind::Txn(Txn::of(Op::put("k", sequence.to_string()))) }
    }

    #[test]
    fn duplicate_command_is_applied_once() {
        let mut machine = Machine::new();
        assert!(machine.apply(1, 1, &put(1, 0)).is_some());
        assert!(machine.apply(2, 1, &put(3, 0)).is_some());
        assert!(machine.apply(3, 1, &put(1, 0)).is_none());
        assert!(machine.apply(4, 1, &put(3, 0)).is_none());
        assert!(machine.apply(5, 1, &put(2, 0)).is_some());
        assert!(machine.apply(5, 1, &put(4, 0)).is_some());
        assert!(machine.apply(6, 1, &put(4, 0)).is_none());
        assert_eq!(machine.kv.revision(), 5);
    }

    #[test]
    fn rejects_command_fenced_to_older_term() {
        let mut machine = Machine::new();
        let outcome = machine.apply(1, 5, &put(1, 4)).unwrap();
        assert!(matches!(outcome.result, Err(Error::Fenced { fence: 4, term: 5 })));
        assert!(machine.apply(2, 5, &put(2, 5)).unwrap().result.is_ok());
    }

    #[test]
    fn removed_member_cannot_rejoin_with_its_key() {
        let mut machine = Machine::new();
        let mut sequence = 0;
        let mut announce = |machine: &mut Machine, id, key: &str| {
            sequence += 1;
            let kind = CommandKind::Member(Member { id, key_hash: key.into(), ..Default::default() });
            machine.apply(sequence, 1, &Command { origin: 1, sequence, fence: 0, kind }).unwrap().result
        };

        announce(&mut machine, 1, "a").unwrap();
        machine.removed_keys.push("gone".into());
        let mut machine = Machine::restore(machine.header(5), Vec::new());

        assert_eq!((machine.members[&1].key_hash.as_str(), &machine.removed_keys[..]), ("a", &["gone".to_owned()][..]));
        assert!(matches!(
            announce(&mut machine, 2, "gone"),
            Err(Error::Member { id: 2, code: MemberCode::NotFound, .. })
        ));
        assert!(!machine.members.contains_key(&2));

        announce(&mut machine, 2, "other").unwrap();

        // Without key-based identity, no member is excluded.
        announce(&mut machine, 3, "").unwrap();
    }

    #[test]
    fn a_full_store_takes_deletes_and_compaction_only() {
        let mut machine = Machine::new();
        let mut sequence = 0;
        let mut run = |machine: &mut Machine, kind: CommandKind| {
            sequence += 1;
            machine.apply(sequence, 1, &Command { origin: 1, sequence, fence: 0, kind }).unwrap().result
        };

        let alarm = Alarm { member: 1, kind: AlarmKind::NoSpace };
        run(&mut machine, CommandKind::Txn(Txn::of(Op::put("a", "1")))).unwrap();
        run(&mut machine, CommandKind::Alarm { alarm, raise: true }).unwrap();

        assert!(matches!(run(&mut machine, CommandKind::Txn(Txn::of(Op::put("b", "1")))), Err(Error::NoSpace)));
        assert!(matches!(run(&mut machine, CommandKind::LeaseGrant(Lease { id: 1, ttl_s: 9 })), Err(Error::NoSpace)));
        run(&mut machine, CommandKind::Txn(Txn::of(Op::delete("a")))).unwrap();
        let revision = machine.kv.revision();
        run(&mut machine, CommandKind::Compact(revision)).unwrap();
        let mut machine = Machine::restore(machine.header(5), Vec::new());

        assert!(machine.is_full(), "a snapshot carries the alarm");
        run(&mut machine, CommandKind::Alarm { alarm, raise: false }).unwrap();
        run(&mut machine, CommandKind::Txn(Txn::of(Op::put("b", "1")))).unwrap();
    }
}
