//! A bounded log of changed nodes or topology domains, from which the scheduler's cached node rankings update
//! incrementally.

use std::collections::VecDeque;

/// A change on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A pod was added.
    Taken,
    /// A pod was removed or the node changed, so more pods may fit.
    Freed,
}

/// The most recent changes. Each reader tracks its own position.
#[derive(Debug)]
pub struct Changelog<T> {
    /// The position of the oldest retained entry.
    first: u64,
    entries: VecDeque<T>,
}

impl<T> Default for Changelog<T> {
    fn default() -> Self {
        Changelog { first: 0, entries: VecDeque::new() }
    }
}

impl<T: Copy> Changelog<T> {
    /// The position after the last change.
    pub fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Retains at most `limit` changes, because reading more would be slower than a full scan.
    pub fn push(&mut self, change: T, limit: usize) {
        self.entries.push_back(change);
        while self.entries.len() > limit {
            self.entries.pop_front();
            self.first += 1;
        }
    }

    /// Invalidates all readers' positions.
    pub fn push_everything(&mut self) {
        self.first = self.end() + 1;
        self.entries.clear();
    }

    /// The changes since a position, or None if some were dropped.
    pub fn since(&self, position: u64) -> Option<impl Iterator<Item = T>> {
        let skip = usize::try_from(position.checked_sub(self.first)?).ok()?;
        Some(self.entries.iter().skip(skip).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_resume_or_must_rescan() {
        let mut log = Changelog::default();
        let read = |log: &Changelog<i32>, from| log.since(from).map(Iterator::collect::<Vec<_>>);
        (0..4).for_each(|n| log.push(n, 3));

        assert_eq!(
            (log.end(), read(&log, 0), read(&log, 1), read(&log, 4)),
            (4, None, Some(vec![1, 2, 3]), Some(vec![]))
        );

        log.push_everything();
        assert_eq!((read(&log, 4), read(&log, log.end())), (None, Some(vec![])));
    }
}
