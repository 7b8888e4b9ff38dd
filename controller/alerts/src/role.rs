//! Decides which server sends.
//!
//! The leader does, and records its term in the ledger. Without a quorum, or under a leader that sends none
//! (COMPAT(0.3)), the servers query each other and one stands in. Servers that cannot reach each other both send.

use skiff_routes::alerts::Claim;
use std::time::Duration;

/// The time for a stand-in to store what it has sent, before the leader decides again.
const QUORUM_SETTLED: Duration = Duration::from_secs(8);
/// Longer than the hold of an incident. If this server is only cut off, the leader has announced that by then.
const QUORUM_LOST: Duration = Duration::from_secs(28);
/// The time for a new leader to record its term.
const LEADER_SILENT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Sender,
    Standby,
    /// Sends if its [`Claim`] wins.
    Candidate,
}

/// Remembers since when the quorum has been as it is, and since when the leader has been silent.
#[derive(Default)]
pub struct RoleClock {
    has_quorum: bool,
    quorum_since: Option<Duration>,
    silent_since: Option<Duration>,
    is_quorum_settling: bool,
}

impl RoleClock {
    /// `now` is a monotonic time.
    pub fn role(&mut self, own_claim: &Claim, is_term_recorded: bool, now: Duration) -> Role {
        let mut lasted = now.saturating_sub(*self.quorum_since.get_or_insert(now));
        if own_claim.has_quorum != self.has_quorum {
            // No server stands in during a mere election.
            self.is_quorum_settling = own_claim.has_quorum && lasted >= QUORUM_LOST;
            self.has_quorum = own_claim.has_quorum;
            self.quorum_since = Some(now);
            lasted = Duration::ZERO;
        }

        let is_silent = own_claim.has_quorum && !is_term_recorded;
        self.silent_since = is_silent.then(|| self.silent_since.unwrap_or(now));
        let silence = now.saturating_sub(self.silent_since.unwrap_or(now));

        match (own_claim.has_quorum, own_claim.is_leader) {
            (false, _) if lasted >= QUORUM_LOST => Role::Candidate,
            (true, true) if !self.is_quorum_settling || lasted >= QUORUM_SETTLED => Role::Sender,
            (true, false) if silence >= LEADER_SILENT => Role::Candidate,
            _ => Role::Standby,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags are `q` for a quorum, `l` for the leader, `f` for failing and `x` for unable.
    fn claim(server: &str, flags: &str) -> Claim {
        Claim {
            server: server.into(),
            is_able: !flags.contains('x'),
            is_leader: flags.contains('l'),
            has_quorum: flags.contains('q'),
            is_failing: flags.contains('f'),
        }
    }

    #[test]
    fn one_of_the_servers_that_reach_each_other_stands_in() {
        let cases = [
            ("", claim("a", ""), false),
            ("", claim("c", ""), true),
            ("", claim("a", "f"), true),
            ("", claim("a", "x"), true),
            ("", claim("c", "q"), false),
            ("q", claim("a", ""), true),
            ("q", claim("a", "qf"), false),
            ("q", claim("c", "q"), true),
            ("q", claim("c", "ql"), false),
        ];
        for (flags, other, expected) in cases {
            assert_eq!(claim("b", flags).wins(std::slice::from_ref(&other)), expected, "{flags:?} against {other:?}");
        }
        assert!(claim("b", "").wins(&[]));
    }

    #[test]
    fn a_role_changes_only_after_its_reason_has_lasted() {
        let steps = [
            (0, "q", true, Role::Standby),
            (10, "", true, Role::Standby),
            (12, "ql", false, Role::Sender),
            (20, "", true, Role::Standby),
            (47, "", true, Role::Standby),
            (48, "", true, Role::Candidate),
            (60, "ql", false, Role::Standby),
            (68, "ql", false, Role::Sender),
            (70, "q", false, Role::Standby),
            (72, "q", true, Role::Standby),
            (100, "q", false, Role::Standby),
            (115, "q", false, Role::Candidate),
            (116, "q", true, Role::Standby),
        ];

        let mut clock = RoleClock::default();
        for (second, flags, is_term_recorded, expected) in steps {
            let role = clock.role(&claim("a", flags), is_term_recorded, Duration::from_secs(second));
            assert_eq!(role, expected, "at {second} s");
        }
    }
}
