//! What waits in one level. The requests of a flow are dealt over a few of many queues, so that a busy flow fills its own and hardly ever all of another's. Queues
//! take turns by virtual time: each is as far as its requests took, so who asks for much, or for what takes long, is behind who asks for little.

use std::collections::VecDeque;
use std::time::Duration;

/// What a request is taken to cost before it is known, as upstream guesses.
const GUESS: Duration = Duration::from_millis(3);

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[derive(Debug)]
pub(super) struct Queues<W> {
    queues: Vec<Queue<W>>,
    /// The virtual time, in microseconds of seats: where the last that began stood.
    now: u64,
    waiting: usize,
}

#[derive(Debug)]
struct Queue<W> {
    requests: VecDeque<(u64, W)>,
    /// The virtual time at which its next request begins.
    next: u64,
}

impl<W> Default for Queues<W> {
    fn default() -> Self {
        Queues { queues: Vec::new(), now: 0, waiting: 0 }
    }
}

/// The queues of a flow: `hand` different ones of `queues`, always the same for the same `flow`. Source: "Shuffle Sharding", in the documentation named above.
fn hand(flow: u64, queues: u32, hand: u32) -> Vec<usize> {
    let mut rest = flow;
    let mut dealt: Vec<usize> = Vec::with_capacity(hand as usize);
    for left in (1..=u64::from(queues)).rev().take(hand as usize) {
        let mut card = (rest % left) as usize;
        rest /= left;
        // The card counts among those that are still in the deck.
        let mut taken = dealt.clone();
        taken.sort_unstable();
        taken.into_iter().for_each(|other| card += usize::from(other <= card));
        dealt.push(card);
    }
    dealt
}

impl<W> Queues<W> {
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Puts a request into the shortest queue of its flow, and says into which; gives it back where that is full.
    pub fn push(
        &mut self,
        flow: u64,
        (queues, dealt, length_max): (u32, u32, u32),
        id: u64,
        who: W,
    ) -> Result<usize, W> {
        let wanted = queues as usize;
        if self.queues.len() < wanted {
            self.queues.resize_with(wanted, || Queue { requests: VecDeque::new(), next: 0 });
        }
        let shortest = hand(flow, queues, dealt).into_iter().min_by_key(|at| self.queues[*at].requests.len());
        let Some(at) = shortest.filter(|at| self.queues[*at].requests.len() < length_max as usize) else {
            return Err(who);
        };
        let queue = &mut self.queues[at];
        if queue.requests.is_empty() {
            // Who was away has saved nothing, and is not made to pay for it.
            queue.next = queue.next.max(self.now);
        }
        queue.requests.push_back((id, who));
        self.waiting += 1;
        Ok(at)
    }

    /// Takes out the request whose turn it is, and says from which queue.
    pub fn pop(&mut self) -> Option<(usize, W)> {
        let busy = self.queues.iter_mut().enumerate().filter(|(_, queue)| !queue.requests.is_empty());
        let (at, queue) = busy.min_by_key(|(at, queue)| (queue.next, *at))?;
        let (_, who) = queue.requests.pop_front()?;
        self.now = self.now.max(queue.next);
        queue.next = queue.next.saturating_add(micros(GUESS));
        self.waiting -= 1;
        Some((at, who))
    }

    /// Takes out a request that waits no longer; whether it was still there.
    pub fn remove(&mut self, at: usize, id: u64) -> bool {
        let Some(queue) = self.queues.get_mut(at) else { return false };
        let before = queue.requests.len();
        queue.requests.retain(|(other, _)| *other != id);
        let is_gone = queue.requests.len() < before;
        self.waiting -= usize::from(is_gone);
        is_gone
    }

    /// Has a queue pay for a request what it took, in the place of what was guessed.
    pub fn charge(&mut self, at: usize, took: Duration) {
        if let Some(queue) = self.queues.get_mut(at) {
            queue.next = queue.next.saturating_add(micros(took)).saturating_sub(micros(GUESS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_hand_has_different_queues_and_hands_differ() {
        for (queues, size) in [(1, 1), (4, 4), (16, 4), (128, 6)] {
            let mut hands = BTreeSet::new();
            for flow in 0..2000u64 {
                let flow = flow.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let dealt = hand(flow, queues, size);
                assert_eq!(dealt, hand(flow, queues, size));
                let different: BTreeSet<usize> = dealt.iter().copied().collect();
                assert_eq!(different.len(), size as usize, "{dealt:?}");
                assert!(different.iter().all(|at| *at < queues as usize), "{dealt:?}");
                hands.insert(different);
            }
            assert!(queues < 128 || hands.len() > 1990, "{} hands", hands.len());
        }
    }

    #[test]
    fn queues_take_turns_by_what_their_requests_took() {
        let mut queues: Queues<&str> = Queues::default();
        // One queue a flow: 0 and 1.
        let shape = (2, 1, 3);
        for (flow, who) in [(0, "a1"), (0, "a2"), (0, "a3"), (1, "b1"), (1, "b2")] {
            assert!(queues.push(flow, shape, 0, who).is_ok(), "{who}");
        }
        assert_eq!(queues.push(0, shape, 0, "a4"), Err("a4"), "it is full");
        assert_eq!(queues.pop(), Some((0, "a1")));
        queues.charge(0, Duration::from_secs(1));
        let rest: Vec<&str> = std::iter::from_fn(|| queues.pop().map(|(_, who)| who)).collect();
        assert_eq!(rest, ["b1", "b2", "a2", "a3"], "a's request took long");
        assert_eq!(queues.waiting(), 0);
    }

    #[test]
    fn who_gives_up_leaves_no_trace() {
        let mut queues: Queues<&str> = Queues::default();
        assert_eq!(queues.push(0, (1, 1, 2), 7, "a"), Ok(0));
        assert_eq!((queues.remove(0, 8), queues.remove(0, 7), queues.remove(0, 7)), (false, true, false));
        assert_eq!((queues.pop(), queues.waiting()), (None, 0));
    }
}
