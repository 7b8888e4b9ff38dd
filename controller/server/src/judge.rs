//! From heartbeats to who is live and who is lost, as one leader has it from the beginning of its term.

use jiff::Timestamp;
use skiff_api::bug;
use skiff_fleet::{Beats, Hearing};
use skiff_reconcile::{Liveness, NodeLiveness};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How often heartbeats are judged.
pub const JUDGE_EVERY: Duration = Duration::from_millis(100);

/// For how many periods a delay of this server excuses silence.
const DELAYS_KEPT: usize = 10;
/// A heartbeat waits for the processor several times between the socket and [`Beats`], where the judge waits once.
const DELAY_FACTOR: u32 = 3;

/// The failure detector. Call [`Judge::next`] every [`JUDGE_EVERY`].
pub struct Judge {
    last: Instant,
    /// How late the last calls were. A busy server reads its heartbeats late as well.
    delays: VecDeque<Duration>,
}

impl Judge {
    /// Silence counts from `now`: until then another leader may have heard the nodes, and given them leave.
    pub fn begin(beats: &Beats, now: Instant) -> Judge {
        if !bug!("new_leader_counts_old_silence") {
            beats.listen_anew(now);
        }
        Judge { last: now, delays: VecDeque::new() }
    }

    /// What is known of the `nodes` after `old`. Silence is measured by `now`; `at` is the same moment as the calendar has it.
    pub fn next<'a>(
        &mut self,
        beats: &Beats,
        nodes: impl Iterator<Item = &'a str>,
        old: &Liveness,
        (now, at): (Instant, Timestamp),
    ) -> Liveness {
        let period = now.duration_since(std::mem::replace(&mut self.last, now));
        // This process was stopped for a while: the silence it sees is its own.
        if period > JUDGE_EVERY * 5 {
            beats.listen_anew(now);
        }
        self.delays.push_front(period.saturating_sub(JUDGE_EVERY).min(JUDGE_EVERY * 5));
        self.delays.truncate(DELAYS_KEPT);
        // Heartbeats that arrived after this time may be unread. That excuses no node that is lost already.
        let read_until = now.checked_sub(self.delays.iter().sum::<Duration>() * DELAY_FACTOR).unwrap_or(now);
        let (lost, others): (Vec<_>, Vec<_>) = nodes.partition(|name| old.lost_since(name).is_some());
        let heard = beats.judge(lost.into_iter(), now).into_iter().chain(beats.judge(others.into_iter(), read_until));
        let state = |hearing| match hearing {
            Hearing::Live => NodeLiveness::Live,
            Hearing::Late => NodeLiveness::Late,
            Hearing::Lost => NodeLiveness::Lost { since: at, lapsed: false },
            Hearing::Lapsed => NodeLiveness::Lost { since: at, lapsed: true },
        };
        old.next(heard.map(|(name, hearing)| (name, state(hearing))), at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_silence_that_was_listened_to_counts() {
        // A node was last heard a minute before the term; it is judged at these milliseconds of the term.
        let check = |looks: Vec<u64>, expect: NodeLiveness| {
            let (beats, heard) = (Beats::new(Default::default()), Instant::now());
            beats.beat("n", 0, false, heard);
            let at = |ms| heard + Duration::from_millis(60_000 + ms);
            let mut judge = Judge::begin(&beats, at(0));
            let next = |old, ms: &u64| judge.next(&beats, ["n"].into_iter(), &old, (at(*ms), Timestamp::UNIX_EPOCH));
            assert_eq!(looks.iter().fold(Liveness::default(), next).0["n"], expect, "{:?}", looks.last());
        };
        let steadily = |until_ms| (0..=until_ms).step_by(100).collect();
        let lost = |lapsed| NodeLiveness::Lost { since: Timestamp::UNIX_EPOCH, lapsed };
        check(steadily(900), NodeLiveness::Live);
        check(steadily(5500), lost(false));
        check(steadily(5600), lost(true));
        check(vec![100, 9000], NodeLiveness::Live);
        // A busy server is 300 ms late each time. It finds the node lost later, but it does.
        let busily = |until_ms| (0..=until_ms).step_by(400).collect();
        check(busily(8000), NodeLiveness::Live);
        check(busily(12_000), lost(true));
    }
}
