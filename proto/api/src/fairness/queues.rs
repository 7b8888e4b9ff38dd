//! Shuffle-sharded fair queues of one API Priority and Fairness priority level.
//!
//! Each flow uses a few of many queues, so a busy flow fills its own and rarely all of another flow's. Queues are
//! served by virtual time, which advances by execution time, so flows with many or slow requests wait behind light
//! ones.

use std::collections::VecDeque;
use std::time::Duration;

/// Initial estimate of a request's execution time, as upstream.
const ESTIMATED_DURATION: Duration = Duration::from_millis(3);

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[derive(Debug)]
pub(super) struct Queues<W> {
    queues: Vec<Queue<W>>,
    /// Virtual time in seat-microseconds: the start time of the last dispatched request.
    virtual_time: u64,
    waiting: usize,
}

#[derive(Debug)]
struct Queue<W> {
    requests: VecDeque<(u64, W)>,
    /// Virtual start time of the queue's next request.
    next_start: u64,
}

impl<W> Default for Queues<W> {
    fn default() -> Self {
        Queues { queues: Vec::new(), virtual_time: 0, waiting: 0 }
    }
}

/// Deterministically selects `hand_size` distinct queues out of `queues` for a flow. Source: "Shuffle Sharding" in
/// the Kubernetes APF documentation.
fn hand(flow: u64, queues: u32, hand_size: u32) -> Vec<usize> {
    let mut hash = flow;
    let mut selected: Vec<usize> = Vec::with_capacity(hand_size as usize);
    for remaining in (1..=u64::from(queues)).rev().take(hand_size as usize) {
        let mut index = (hash % remaining) as usize;
        hash /= remaining;
        // The index counts only queues that are not selected yet.
        let mut sorted = selected.clone();
        sorted.sort_unstable();
        for other in sorted {
            index += usize::from(other <= index);
        }
        selected.push(index);
    }
    selected
}

impl<W> Queues<W> {
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Adds a request to the shortest queue of its flow and returns the queue's index. Returns the waiter if that queue
    /// is full.
    pub fn push(
        &mut self,
        flow: u64,
        (queues, hand_size, length_max): (u32, u32, u32),
        id: u64,
        waiter: W,
    ) -> Result<usize, W> {
        let queue_count = queues as usize;
        if self.queues.len() < queue_count {
            self.queues.resize_with(queue_count, || Queue { requests: VecDeque::new(), next_start: 0 });
        }

        let shortest = hand(flow, queues, hand_size).into_iter().min_by_key(|index| self.queues[*index].requests.len());
        let Some(index) = shortest.filter(|index| self.queues[*index].requests.len() < length_max as usize) else {
            return Err(waiter);
        };

        let queue = &mut self.queues[index];
        if queue.requests.is_empty() {
            // An idle queue gains neither credit nor debt.
            queue.next_start = queue.next_start.max(self.virtual_time);
        }
        queue.requests.push_back((id, waiter));
        self.waiting += 1;
        Ok(index)
    }

    /// Removes the next request to dispatch and returns it with its queue's index.
    pub fn pop(&mut self) -> Option<(usize, W)> {
        let busy = self.queues.iter_mut().enumerate().filter(|(_, queue)| !queue.requests.is_empty());
        let (index, queue) = busy.min_by_key(|(index, queue)| (queue.next_start, *index))?;
        let (_, waiter) = queue.requests.pop_front()?;
        self.virtual_time = self.virtual_time.max(queue.next_start);
        queue.next_start = queue.next_start.saturating_add(micros(ESTIMATED_DURATION));
        self.waiting -= 1;
        Some((index, waiter))
    }

    /// Removes a cancelled request and returns whether it was still queued.
    pub fn remove(&mut self, index: usize, id: u64) -> bool {
        let Some(queue) = self.queues.get_mut(index) else { return false };
        let old_len = queue.requests.len();
        queue.requests.retain(|(other, _)| *other != id);
        let was_removed = queue.requests.len() < old_len;
        self.waiting -= usize::from(was_removed);
        was_removed
    }

    /// Replaces the estimate for a request with its actual execution time.
    pub fn charge(&mut self, index: usize, duration: Duration) {
        if let Some(queue) = self.queues.get_mut(index) {
            queue.next_start =
                queue.next_start.saturating_add(micros(duration)).saturating_sub(micros(ESTIMATED_DURATION));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn hands_have_distinct_queues_and_vary() {
        for (queues, size) in [(1, 1), (4, 4), (16, 4), (128, 6)] {
            let mut hands = BTreeSet::new();
            for flow in 0..2000u64 {
                let flow = flow.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let dealt = hand(flow, queues, size);
                assert_eq!(dealt, hand(flow, queues, size));
                let distinct: BTreeSet<usize> = dealt.iter().copied().collect();
                assert_eq!(distinct.len(), size as usize, "{dealt:?}");
                assert!(distinct.iter().all(|index| *index < queues as usize), "{dealt:?}");
                hands.insert(distinct);
            }
            assert!(queues < 128 || hands.len() > 1990, "{} hands", hands.len());
        }
    }

    #[test]
    fn queues_are_served_by_execution_time() {
        let mut queues: Queues<&str> = Queues::default();
        // One queue per flow: 0 and 1.
        let shape = (2, 1, 3);

        for (flow, waiter) in [(0, "a1"), (0, "a2"), (0, "a3"), (1, "b1"), (1, "b2")] {
            assert!(queues.push(flow, shape, 0, waiter).is_ok(), "{waiter}");
        }

        assert_eq!(queues.push(0, shape, 0, "a4"), Err("a4"), "the queue is full");
        assert_eq!(queues.pop(), Some((0, "a1")));

        queues.charge(0, Duration::from_secs(1));
        let rest: Vec<&str> = std::iter::from_fn(|| queues.pop().map(|(_, waiter)| waiter)).collect();
        assert_eq!(rest, ["b1", "b2", "a2", "a3"], "flow a was charged for its slow request");
        assert_eq!(queues.waiting(), 0);
    }

    #[test]
    fn cancelled_request_is_removed() {
        let mut queues: Queues<&str> = Queues::default();
        assert_eq!(queues.push(0, (1, 1, 2), 7, "a"), Ok(0));
        assert_eq!((queues.remove(0, 8), queues.remove(0, 7), queues.remove(0, 7)), (false, true, false));
        assert_eq!((queues.pop(), queues.waiting()), (None, 0));
    }
}
