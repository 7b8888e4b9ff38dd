//! Elections among replicas whose syncs take a given number of ticks. A tick stands for 25 ms.

use crate::command::{Command, CommandKind, Proposal};
use crate::raft::raftlog::RaftLog;
use crate::raft::replica::{Input, Replica, Timing};
use crate::sizes::Sizes;
use raft::eraftpb::{ConfState, HardState, SnapshotMetadata};
use std::sync::Arc;

struct Member {
    replica: Replica,
    sync_ticks: usize,
    /// The batch that is being synced, and the tick at which it is done.
    syncing: Option<(u64, usize)>,
    queued: Option<u64>,
}

struct Group {
    members: Vec<Member>,
    now: usize,
}

impl Group {
    /// One running member for each sync time. The remaining voters are down.
    fn new(voters: u64, sync_ticks: &[usize]) -> Group {
        let member = |(id, sync_ticks): (u64, &usize)| {
            let conf_state = Some(ConfState { voters: (1..=voters).collect(), ..Default::default() });
            let metadata = SnapshotMetadata { conf_state, index: 1, term: 1 };
            let log = RaftLog::new(metadata, HardState::default(), Vec::new());
            let timing = Timing { heartbeat_ticks: 4, election_ticks: 20 };
            let replica = Replica::new(id, log, timing, Sizes::default()).unwrap();
            Member { replica, sync_ticks: *sync_ticks, syncing: None, queued: None }
        };
        Group { members: (1..).zip(sync_ticks).map(member).collect(), now: 0 }
    }

    /// Advances by one tick, in which the leader proposes a command.
    fn tick(&mut self) {
        self.now += 1;
        for member in &mut self.members {
            let command = Command { origin: 1, sequence: self.now as u64, fence: 0, kind: CommandKind::Noop };
            member.replica.propose_one(Arc::new(Proposal::new(command)));
            member.replica.take(Input::Tick);
        }

        for _ in 0..8 {
            (0..self.members.len()).for_each(|at| self.flush(at));
        }
    }

    fn flush(&mut self, at: usize) {
        let member = &mut self.members[at];
        let output = member.replica.drain();
        member.queued = output.persist.map(|batch| batch.number).or(member.queued);
        if member.syncing.is_none() {
            member.syncing = member.queued.take().map(|batch| (batch, self.now + member.sync_ticks));
        }
        if let Some((batch, _)) = member.syncing.take_if(|(_, done)| *done <= self.now) {
            member.replica.take(Input::Persisted(batch));
        }

        for message in output.send {
            if let Some(receiver) = self.members.get_mut(message.to as usize - 1) {
                receiver.replica.take(Input::Message(Box::new(message)));
            }
        }
    }

    fn leader(&self) -> Option<usize> {
        self.members.iter().position(|member| member.replica.is_leader() && member.replica.committed() > 1)
    }

    fn run(&mut self, ticks: usize) -> Option<usize> {
        (0..ticks).for_each(|_| self.tick());
        self.leader()
    }
}

#[test]
fn a_bare_majority_elects_a_leader_and_keeps_it_under_writes() {
    let cases: [(u64, &[usize], usize); 8] = [
        (3, &[0, 0], 22),
        (3, &[12, 12], 80),
        (3, &[40, 40], 200),
        (3, &[0, 40], 400),
        (3, &[40, 0], 400),
        (3, &[80, 80], 400),
        (5, &[40, 40, 40], 200),
        (5, &[0, 0, 40], 800),
    ];
    for (voters, sync_ticks, within_ticks) in cases {
        let mut group = Group::new(voters, sync_ticks);
        let leader = group.run(within_ticks);
        assert!(leader.is_some(), "no leader with {sync_ticks:?}");

        for _ in 0..300 {
            assert_eq!(group.run(1), leader, "{sync_ticks:?}");
        }
    }
}

#[test]
fn heartbeat_responses_commit_nothing_that_is_not_on_a_majority_of_disks() {
    let mut group = Group::new(3, &[0, 0]);
    assert_eq!(group.run(30), Some(0));
    let committed = group.members[0].replica.committed();

    group.members[1].sync_ticks = 10_000;
    assert_eq!(group.run(150), Some(0));
    assert_eq!(group.members[0].replica.committed(), committed);
    assert_eq!(group.run(150), None, "a hung follower stops counting towards the quorum");
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced() {
    let mut group = Group::new(3, &[0, 0, 0]);
    assert_eq!(group.run(30), Some(0));

    group.members[0].sync_ticks = 10_000;
    assert!(matches!(group.run(260), Some(1 | 2)));
}
