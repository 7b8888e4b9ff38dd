//! Raft election timeout, staggered per member.
//!
//! Raft randomizes it between the minimum and twice that to avoid split votes, so a frozen leader is replaced late.
//! Staggering by member id is faster and splits fewer votes. A slot is longer than an election takes; if the first
//! candidate cannot win, the next one campaigns.

use crate::types::MemberId;

/// Ticks per slot. At 25 ms per tick, members campaign 25 to 75 ms apart.
const SLOT_TICKS: usize = 2;

/// The timeout in ticks, below Raft's limit of twice `shortest`. `jitter` separates members that compute the same slot.
pub fn ticks(shortest: usize, id: MemberId, leader: MemberId, voters: &[MemberId], jitter: usize) -> usize {
    let slot = voters.iter().filter(|voter| **voter != leader && **voter < id).count();
    (shortest + slot * SLOT_TICKS + jitter % SLOT_TICKS).min(2 * shortest - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staggers_timeouts_by_member_id() {
        let check = |id, leader, jitter, expected| {
            assert_eq!(ticks(20, id, leader, &[3, 5, 9], jitter), expected, "{id} {leader}")
        };

        check(3, 5, 0, 20);
        check(9, 5, 0, 22);
        check(9, 5, 1, 23);
        check(9, 0, 7, 25);
        check(4, 3, 0, 20);

        let many: Vec<_> = (1..40).collect();
        assert_eq!(ticks(20, 40, 1, &many, 0), 39);
    }
}
