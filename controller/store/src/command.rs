//! Raft log commands and their protobuf encoding.
//!
//! A command is encoded once, on the member that received the request, and those bytes go into every member's log. The
//! leader caches the decoded form of its proposals (see `replica`) to avoid decoding what it just encoded.

use crate::types::*;
use bytes::Bytes;
use prost::Message as _;
use skiff_proto::store as pb;

pub use skiff_proto::store::COMMAND_FORMAT;

/// One change of the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The proposer's id (random for each process start; 0 if it never retries), followed by its sequence number.
    pub origin: u64,
    pub sequence: u64,
    /// The term that leader-only work belongs to; 0 = any.
    pub fence: Term,
    pub kind: CommandKind,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommandKind {
    Txn(Txn),
    Compact(Revision),
    Member(Member),
    LeaseGrant(Lease),
    LeaseRevoke(LeaseId),
    Alarm {
        alarm: Alarm,
        raise: bool,
    },
    /// A no-op.
    Noop,
}

/// A command and its bytes.
#[derive(Debug)]
pub struct Proposal {
    pub command: Command,
    pub encoded: Bytes,
}

/// A command that this version cannot interpret. Guessing could make replicas diverge, so the replica stops.
#[derive(Debug, thiserror::Error)]
pub enum BadCommand {
    #[error("a command of format {0}; this version of Skiff knows formats up to {COMMAND_FORMAT}: upgrade this server")]
    UnknownFormat(u32),
    #[error("undecodable command: {0}")]
    Undecodable(#[from] prost::DecodeError),
}

impl Proposal {
    pub fn new(command: Command) -> Self {
        let encoded = to_pb(&command).encode_to_vec().into();
        Proposal { command, encoded }
    }

    /// From bytes that another member encoded.
    pub fn decode(encoded: Bytes) -> Result<Self, BadCommand> {
        let command = from_pb(pb::Command::decode(encoded.clone())?)?;
        Ok(Proposal { command, encoded })
    }
}

/// The commands of an entry, from its bytes.
pub fn decode_batch(data: Bytes) -> Result<Vec<Command>, BadCommand> {
    pb::Batch::decode(data)?.commands.into_iter().map(from_pb).collect()
}

/// Appends one encoded command to the bytes of a batch.
pub fn push_to_batch(batch: &mut Vec<u8>, encoded: &[u8]) {
    prost::encoding::encode_key(1, prost::encoding::WireType::LengthDelimited, batch);
    prost::encoding::encode_varint(encoded.len() as u64, batch);
    batch.extend_from_slice(encoded);
}

fn to_pb(command: &Command) -> pb::Command {
    use pb::command::Kind as P;
    let kind = match &command.kind {
        CommandKind::Txn(txn) => Some(P::Txn(txn_to_pb(txn))),
        CommandKind::Compact(revision) => Some(P::Compact(*revision)),
        CommandKind::Member(member) => Some(P::Member(member_to_pb(member))),
        CommandKind::LeaseGrant(lease) => Some(P::LeaseGrant(pb::LeaseGrant { id: lease.id, ttl_s: lease.ttl_s })),
        CommandKind::LeaseRevoke(id) => Some(P::LeaseRevoke(*id)),
        CommandKind::Alarm { alarm, raise } => Some(P::Alarm(alarm_to_pb(alarm, *raise))),
        CommandKind::Noop => None,
    };

    let Command { origin, sequence, fence, .. } = *command;
    pb::Command { format: COMMAND_FORMAT, origin, sequence, fence, kind }
}

fn from_pb(command: pb::Command) -> Result<Command, BadCommand> {
    use pb::command::Kind as P;
    if command.format > COMMAND_FORMAT {
        return Err(BadCommand::UnknownFormat(command.format));
    }

    let kind = match command.kind {
        Some(P::Txn(txn)) => CommandKind::Txn(txn_from_pb(txn)),
        Some(P::Compact(revision)) => CommandKind::Compact(revision),
        Some(P::Member(member)) => CommandKind::Member(member_from_pb(member)),
        Some(P::LeaseGrant(lease)) => CommandKind::LeaseGrant(Lease { id: lease.id, ttl_s: lease.ttl_s }),
        Some(P::LeaseRevoke(id)) => CommandKind::LeaseRevoke(id),
        Some(P::Alarm(alarm)) => CommandKind::Alarm { alarm: alarm_from_pb(&alarm), raise: alarm.raise },
        None => CommandKind::Noop,
    };

    Ok(Command { origin: command.origin, sequence: command.sequence, fence: command.fence, kind })
}

pub fn alarm_to_pb(alarm: &Alarm, should_raise: bool) -> pb::Alarm {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    };
    pb::Alarm { member: alarm.member, kind, raise: should_raise }
}

pub fn alarm_from_pb(alarm: &pb::Alarm) -> Alarm {
    let kind = if alarm.kind == 2 { AlarmKind::Corrupt } else { AlarmKind::NoSpace };
    Alarm { member: alarm.member, kind }
}

fn range_to_pb(range: &KeyRange) -> Option<pb::KeyRange> {
    Some(pb::KeyRange { start: range.start.clone(), end: range.end.clone() })
}

fn range_from_pb(range: Option<pb::KeyRange>) -> KeyRange {
    range.map_or_else(KeyRange::default, |range| KeyRange { start: range.start, end: range.end })
}

/// Encodes a transaction for the log. The fence is stored in the enclosing command.
fn txn_to_pb(txn: &Txn) -> pb::Txn {
    let ops = |ops: &[Op]| ops.iter().map(op_to_pb).collect();
    pb::Txn {
        compare: txn.compare.iter().map(compare_to_pb).collect(),
        success: ops(&txn.success),
        failure: ops(&txn.failure),
    }
}

fn txn_from_pb(txn: pb::Txn) -> Txn {
    let ops = |ops: Vec<pb::Op>| ops.into_iter().filter_map(op_from_pb).collect();
    Txn {
        compare: txn.compare.into_iter().filter_map(compare_from_pb).collect(),
        success: ops(txn.success),
        failure: ops(txn.failure),
        fence: None,
    }
}

fn compare_to_pb(compare: &Compare) -> pb::Compare {
    use pb::compare::Target;
    pb::Compare {
        range: range_to_pb(&compare.range),
        op: compare.op as u32,
        target: Some(match &compare.target {
            CompareTarget::Version(value) => Target::Version(*value),
            CompareTarget::CreateRevision(value) => Target::CreateRevision(*value),
            CompareTarget::ModRevision(value) => Target::ModRevision(*value),
            CompareTarget::Value(value) => Target::Value(value.clone()),
            CompareTarget::Lease(value) => Target::Lease(*value),
        }),
    }
}

fn compare_from_pb(compare: pb::Compare) -> Option<Compare> {
    use pb::compare::Target;
    Some(Compare {
        range: range_from_pb(compare.range),
        op: match compare.op {
            0 => CompareOp::Equal,
            1 => CompareOp::NotEqual,
            2 => CompareOp::Greater,
            _ => CompareOp::Less,
        },
        target: match compare.target? {
            Target::Version(value) => CompareTarget::Version(value),
            Target::CreateRevision(value) => CompareTarget::CreateRevision(value),
            Target::ModRevision(value) => CompareTarget::ModRevision(value),
            Target::Value(value) => CompareTarget::Value(value),
            Target::Lease(value) => CompareTarget::Lease(value),
        },
    })
}

fn op_to_pb(op: &Op) -> pb::Op {
    use pb::op::Op as P;
    pb::Op {
        op: Some(match op {
            Op::Put(put) => P::Put(pb::Put {
                key: put.key.clone(),
                value: put.value.clone(),
                lease: put.lease,
                prev_kv: put.prev_kv,
                ignore_value: put.ignore_value,
                ignore_lease: put.ignore_lease,
            }),
            Op::Delete(delete) => P::Delete(pb::Delete { range: range_to_pb(&delete.range), prev_kv: delete.prev_kv }),
            Op::Range(request) => P::Range(pb::Range {
                range: range_to_pb(&request.range),
                limit: request.limit as u64,
                keys_only: request.keys_only,
                count_only: request.count_only,
                revision: request.revision,
                sort_target: request.sort as u32,
                descending: request.descending,
                min_mod_revision: request.bounds.min_mod,
                max_mod_revision: request.bounds.max_mod,
                min_create_revision: request.bounds.min_create,
                max_create_revision: request.bounds.max_create,
            }),
            Op::Txn(txn) => P::Txn(txn_to_pb(txn)),
        }),
    }
}

fn op_from_pb(op: pb::Op) -> Option<Op> {
    use pb::op::Op as P;
    Some(match op.op? {
        P::Put(put) => Op::Put(Put {
            key: put.key,
            value: put.value,
            lease: put.lease,
            prev_kv: put.prev_kv,
            ignore_value: put.ignore_value,
            ignore_lease: put.ignore_lease,
        }),
        P::Delete(delete) => Op::Delete(Delete { range: range_from_pb(delete.range), prev_kv: delete.prev_kv }),
        P::Range(request) => Op::Range(RangeRequest {
            range: range_from_pb(request.range),
            limit: request.limit as usize,
            keys_only: request.keys_only,
            count_only: request.count_only,
            revision: request.revision,
            serializable: false,
            sort: match request.sort_target {
                0 => SortTarget::Key,
                1 => SortTarget::Version,
                2 => SortTarget::CreateRevision,
                3 => SortTarget::ModRevision,
                _ => SortTarget::Value,
            },
            descending: request.descending,
            bounds: Bounds {
                min_mod: request.min_mod_revision,
                max_mod: request.max_mod_revision,
                min_create: request.min_create_revision,
                max_create: request.max_create_revision,
            },
        }),
        P::Txn(txn) => Op::Txn(Box::new(txn_from_pb(txn))),
    })
}

pub fn member_to_pb(member: &Member) -> pb::MemberRecord {
    pb::MemberRecord {
        id: member.id,
        name: member.name.clone(),
        peer_addr: member.peer_addr.clone(),
        client_addr: member.client_addr.clone(),
        learner: member.learner,
        key_hash: member.key_hash.clone(),
    }
}

pub fn member_from_pb(record: pb::MemberRecord) -> Member {
    Member {
        id: record.id,
        name: record.name,
        peer_addr: record.peer_addr,
        client_addr: record.client_addr,
        learner: record.learner,
        key_hash: record.key_hash,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(kind: CommandKind) {
        let command = Command { origin: 7, sequence: 8, fence: 9, kind };
        let proposal = Proposal::new(command.clone());
        assert_eq!(Proposal::decode(proposal.encoded.clone()).unwrap().command, command);

        let mut batch = Vec::new();
        push_to_batch(&mut batch, &proposal.encoded);
        push_to_batch(&mut batch, &proposal.encoded);
        assert_eq!(decode_batch(batch.into()).unwrap(), [command.clone(), command]);
    }

    #[test]
    fn commands_survive_the_log() {
        let bounds = Bounds { min_mod: 1, max_mod: 2, min_create: 3, max_create: 4 };
        let range = RangeRequest {
            range: KeyRange::prefix("r"),
            limit: 3,
            revision: 9,
            keys_only: true,
            sort: SortTarget::Value,
            descending: true,
            bounds,
            ..Default::default()
        };

        check(CommandKind::Txn(Txn {
            compare: vec![
                Compare::mod_revision("a", 7),
                Compare {
                    range: KeyRange::prefix("b/"),
                    op: CompareOp::Greater,
                    target: CompareTarget::Value("x".into()),
                },
            ],
            success: vec![
                Op::put("a", "1"),
                Op::Txn(Box::new(Txn { success: vec![Op::Range(range)], ..Default::default() })),
            ],
            failure: vec![Op::delete("c")],
            fence: None,
        }));
        check(CommandKind::Compact(5));
        check(CommandKind::LeaseGrant(Lease { id: 3, ttl_s: 60 }));
        check(CommandKind::LeaseRevoke(3));
        check(CommandKind::Alarm { alarm: Alarm { member: 4, kind: AlarmKind::Corrupt }, raise: true });
        check(CommandKind::Noop);
    }

    #[test]
    fn rejects_newer_format() {
        let newer = pb::Command { format: COMMAND_FORMAT + 1, ..Default::default() }.encode_to_vec();
        assert!(matches!(Proposal::decode(newer.into()), Err(BadCommand::UnknownFormat(_))));
    }
}
