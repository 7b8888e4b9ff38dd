//! Store errors for requests, membership changes and watches.

use crate::types::{LeaseId, MemberId, Revision, Term};

/// A failed request. Only with [`Error::Unknown`] may it still have been applied.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("revision {requested} has been compacted; the oldest readable revision is {oldest}")]
    Compacted { requested: Revision, oldest: Revision },
    #[error("revision {requested} is in the future; the store is at {current}")]
    Future { requested: Revision, current: Revision },
    #[error("the request is fenced to term {fence}, but the store is in term {term}: another leader took over")]
    Fenced { fence: Term, term: Term },
    #[error("the store has no leader (quorum lost or an election is running); try again")]
    NoLeader,
    #[error("the request was sent, but its outcome is unknown: {0}")]
    Unknown(String),
    #[error("key not found: {0}")]
    KeyNotFound(String),
    #[error("a transaction may change a key only once: {0}")]
    DuplicateKey(String),
    #[error("the request of {size} bytes is over the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    #[error("the store is out of space: only deletes and compaction are accepted")]
    NoSpace,
    #[error("lease {0:x} not found")]
    LeaseNotFound(LeaseId),
    #[error("lease {0:x} already exists")]
    LeaseExists(LeaseId),
    #[error("member {id:x}: {problem}")]
    Member { id: MemberId, code: MemberCode, problem: String },
    #[error("this member is not the leader")]
    NotLeader,
    #[error("the store is shutting down")]
    Stopped,
    #[error("this replica has stopped: {0}")]
    Failed(String),
}

/// The reason a membership change failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberCode {
    NotFound,
    AddressTaken,
    NameTaken,
    BadAddress,
    NotLearner,
    NotInSync,
    /// The group would lose its quorum of running members.
    NotEnoughStarted,
    BadTransferee,
    /// The change was not committed in time.
    Undecided,
}

impl MemberCode {
    const ALL: [(MemberCode, &str); 9] = [
        (MemberCode::NotFound, "not-found"),
        (MemberCode::AddressTaken, "address-taken"),
        (MemberCode::NameTaken, "name-taken"),
        (MemberCode::BadAddress, "bad-address"),
        (MemberCode::NotLearner, "not-learner"),
        (MemberCode::NotInSync, "not-in-sync"),
        (MemberCode::NotEnoughStarted, "not-enough-started"),
        (MemberCode::BadTransferee, "bad-transferee"),
        (MemberCode::Undecided, "undecided"),
    ];

    /// The code's name in the peer protocol.
    pub(crate) fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(code, _)| *code == self).map_or("undecided", |(_, name)| name)
    }

    pub(crate) fn from_name(name: &str) -> Self {
        Self::ALL.iter().find(|(_, candidate)| *candidate == name).map_or(MemberCode::Undecided, |(code, _)| *code)
    }
}

/// Why a watch ended.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WatchError {
    #[error("revision {requested} has been compacted; the oldest readable revision is {oldest}")]
    Compacted { requested: Revision, oldest: Revision },
    #[error("the watcher fell behind and its queue is full; start again after revision {delivered}")]
    Lagged { delivered: Revision },
    #[error("the store stopped")]
    Stopped,
}

/// A certificate whose key belongs to no current member.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnknownKey(pub(crate) String);

/// Why a member's replica has stopped for good.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    #[error(
        "{REMOVED}, according to {witness}. To add it again, set its store aside (on a server: `skiff start-empty \
         server`) and start it with --join"
    )]
    Removed { witness: String },
    /// A copy of the member's data directory runs on another machine.
    #[error("this member already runs at {address}")]
    Duplicate { address: String },
    /// The disk has failed, or an invariant is broken.
    #[error("{0}")]
    Broken(String),
}

/// The gRPC message that tells a member of its removal. It is part of the peer protocol, and must not change.
pub(crate) const REMOVED: &str = "this member was removed from the store's group";
