//! Chooses the connections that a full proxy closes.
//!
//! Closing an idle connection costs its client a handshake. Closing a slow one interrupts a transfer that the client
//! can repeat. A request that waits for its pod is never closed, because the pod may be applying it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Only this much data counts as progress, so that a trickle of bytes does not protect a connection.
pub const PROGRESS_BYTES: usize = 32 << 10;

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Use {
    /// Its handshake or the head of its first request is incomplete.
    Opening,
    /// The same for a later request, which may not have begun.
    BetweenRequests,
    /// An upload, a response or an upgraded connection is in progress.
    Transfers,
    /// A pod has a complete request and has not responded, or the connection is a TCP stream, which may be the same.
    AwaitsPod,
}

impl Use {
    pub fn is_idle(self) -> bool {
        matches!(self, Use::Opening | Use::BetweenRequests)
    }
}

/// An open connection. `S` identifies its site.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<S> {
    pub site: S,
    pub usage: Use,
    /// The time since its last progress.
    pub waited: Duration,
    /// The busy connections of its namespace and of its site.
    pub busy: (usize, usize),
}

/// How long a connection may go without progress before it can be closed.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    pub idle: Duration,
    pub slow: Duration,
}

impl Patience {
    /// How far a download of this age is behind the slowest rate that counts as progress. The kernel takes megabytes at
    /// once, so the time since the last write says little about a client that reads steadily.
    pub fn lag(self, age: Duration, delivered_bytes: u64) -> Duration {
        let steps = u32::try_from(delivered_bytes / PROGRESS_BYTES as u64).unwrap_or(u32::MAX);
        age.saturating_sub(self.slow.saturating_mul(steps))
    }
}

impl<S> Candidate<S> {
    fn is_idle(&self, patience: Patience) -> bool {
        self.usage.is_idle() && self.waited >= patience.idle
    }

    fn is_slow(&self, patience: Patience) -> bool {
        self.usage == Use::Transfers && self.waited >= patience.slow
    }
}

/// The indices of the connections that may make room for a new one, best first.
///
/// The sites divide half of the capacity evenly. Those with more give up their idle and then their slow connections,
/// before any other site gives up an idle one. Any pause between two requests counts for them, because clients that
/// poll would otherwise keep every connection.
pub fn for_connection<S: Ord>(open: &[Candidate<S>], capacity: usize, patience: Patience) -> Vec<usize> {
    let counts = count_by_site(open);
    let share = capacity / (2 * counts.len()).max(1);

    let rank = |candidate: &Candidate<S>| match counts[&candidate.site] > share {
        true if candidate.is_idle(patience) || candidate.usage == Use::BetweenRequests => Some(0),
        true if candidate.is_slow(patience) => Some(1),
        false if candidate.is_idle(patience) => Some(2),
        _ => None,
    };
    ordered(open, |candidate| Some((rank(candidate)?, Reverse(candidate.waited))))
}

/// The same for a request whose site has used up its quota. `busy` is that site's, as in [`Candidate`].
///
/// Only slow connections help. They come from the busiest namespace and site, and never from one that has fewer.
pub fn for_request<S>(open: &[Candidate<S>], busy: (usize, usize), patience: Patience) -> Vec<usize> {
    ordered(open, |candidate| {
        let is_eligible = candidate.is_slow(patience) && candidate.busy >= busy;
        is_eligible.then_some(Reverse((candidate.busy, candidate.waited)))
    })
}

/// The site that has the most of these connections, and their number.
pub fn largest_site<'c, S: Ord>(open: impl IntoIterator<Item = &'c Candidate<S>>) -> Option<(&'c S, usize)> {
    count_by_site(open).into_iter().max_by_key(|(_, count)| *count)
}

fn count_by_site<'c, S: Ord>(open: impl IntoIterator<Item = &'c Candidate<S>>) -> BTreeMap<&'c S, usize> {
    let mut counts = BTreeMap::new();
    for candidate in open {
        *counts.entry(&candidate.site).or_default() += 1;
    }
    counts
}

fn ordered<S, K: Ord>(open: &[Candidate<S>], key: impl Fn(&Candidate<S>) -> Option<K>) -> Vec<usize> {
    let mut keyed: Vec<_> = open.iter().zip(0..).filter_map(|(entry, index)| Some((key(entry)?, index))).collect();
    keyed.sort_unstable();
    keyed.into_iter().map(|(_, index)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Patience = Patience { idle: Duration::from_secs(1), slow: Duration::from_secs(5) };

    /// Each word has a namespace, a site, a use and the seconds without progress, such as `a1i9`.
    fn connections(text: &str) -> Vec<Candidate<&str>> {
        let words: Vec<_> = text.split(' ').collect();
        let busy =
            |prefix: &str| words.iter().filter(|word| word.starts_with(prefix) && !"ik".contains(&word[2..3])).count();

        let mut connections = Vec::new();
        for word in &words {
            let usage = match &word[2..3] {
                "i" => Use::Opening,
                "k" => Use::BetweenRequests,
                "t" => Use::Transfers,
                _ => Use::AwaitsPod,
            };
            let waited = Duration::from_secs(word[3..].parse().unwrap());
            connections.push(Candidate { site: &word[..2], usage, waited, busy: (busy(&word[..1]), busy(&word[..2])) });
        }
        connections
    }

    fn named(text: &str, indices: Vec<usize>) -> String {
        let words: Vec<_> = text.split(' ').collect();
        indices.into_iter().map(|index| words[index]).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_new_connection_replaces_idle_and_slow_ones_of_large_sites_first() {
        for (open, expected) in [
            ("a1i2 a1t60 a1i9 a1p99", "a1i9 a1i2 a1t60"),
            ("a1i0 a1t4 a1p99 a1p99", ""),
            ("a1k0 a1t6 a1k2 a1i0 b1k0", "a1k2 a1k0 a1t6"),
            // Of 8 connections, each of two sites is sure of 2.
            ("a1i1 a1t6 a1t7 a1p9 a1p9 a1p9 b1i19 b1t99", "a1i1 a1t7 a1t6 b1i19"),
            ("a1t6 a1t7 a1p9 a1p9 a1p9 b1i2 b1i3 b1t1", "b1i3 b1i2 a1t7 a1t6"),
        ] {
            let candidates = connections(open);
            assert_eq!(named(open, for_connection(&candidates, candidates.len(), PATIENCE)), expected, "{open}");
        }
    }

    #[test]
    fn a_download_lags_only_below_the_slowest_rate() {
        for (age, delivered_kib, lag) in [(60, 0, 60), (60, 128, 40), (60, 1200, 0), (3600, u64::MAX >> 10, 0)] {
            assert_eq!(PATIENCE.lag(Duration::from_secs(age), delivered_kib << 10).as_secs(), lag, "{delivered_kib}");
        }
    }

    #[test]
    fn a_request_replaces_only_slow_connections_of_sites_that_have_as_many() {
        for (open, expected) in [
            ("a1t6 a1t9 a1t4 a1p99 a1i99", "a1t9 a1t6"),
            ("a1p9 a1p9 a1p9 a2t99 b1t99", ""),
            ("a1t99 a2t6 a2t7 b1t99", "a2t7 a2t6 a1t99"),
            // Many small sites do not protect a tenant.
            ("a1t99 a1t98 b1t6 b2t7 b3t8", "b3t8 b2t7 b1t6 a1t99 a1t98"),
        ] {
            let candidates = connections(open);
            assert_eq!(named(open, for_request(&candidates, candidates[0].busy, PATIENCE)), expected, "{open}");
        }
    }
}
