//! Whether a pod accepts connections, as this node sees it. The servers learn of a lost node later, and they may be
//! wrong about it.

use parking_lot::Mutex;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::Instant;

/// How long the servers may need to suspect a silent node, including an election if it was their leader.
pub const SILENCE_REPORTED_WITHIN: Duration = Duration::from_secs(10);
/// How long a running node may need to report that a pod has stopped.
pub const EXIT_REPORTED_WITHIN: Duration = Duration::from_secs(1);
/// Requests share the result of a probe for this long.
const PROBE_LIFETIME: Duration = Duration::from_millis(500);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Reachability {
    /// The first of the connection failures in a row, and the kind of the latest.
    failing: Mutex<Option<(Instant, ErrorKind)>>,
    tried_at: Mutex<Option<Instant>>,
    accepted_at: Mutex<Option<Instant>>,
    recovered_at: Mutex<Option<Instant>>,
    probed: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Reachability {
    /// Records an attempt to connect.
    pub fn record(&self, failure: Option<ErrorKind>, now: Instant) {
        let mut failing = self.failing.lock();
        if failure.is_none() {
            *self.accepted_at.lock() = Some(now);
            if failing.is_some() {
                *self.recovered_at.lock() = Some(now);
            }
        }
        *failing = failure.map(|kind| (failing.map_or(now, |(since, _)| since), kind));
    }

    /// For a pod that accepts no connections: the time by which the servers should have reacted. It is counted for the
    /// pod and not for each request, so that a lasting fault delays only the first requests.
    pub fn news_due(&self) -> Option<Instant> {
        let (since, kind) = (*self.failing.lock())?;
        Some(since + if is_silence(kind) { SILENCE_REPORTED_WITHIN } else { EXIT_REPORTED_WITHIN })
    }

    /// Whether the pod has refused the latest connection, and accepted none since this time.
    pub fn only_refuses_since(&self, since: Instant) -> bool {
        let refuses = self.failing.lock().is_some_and(|(_, kind)| kind == ErrorKind::ConnectionRefused);
        refuses && self.accepted_at.lock().is_none_or(|accepted_at| accepted_at < since)
    }

    /// Whether a held request may try a pod that refuses connections. They take turns, since each attempt costs the
    /// CPU time that the pod needs to start.
    pub fn take_attempt(&self, now: Instant) -> bool {
        let mut tried_at = self.tried_at.lock();
        let is_due = tried_at.is_none_or(|at| now.duration_since(at) >= ATTEMPT_INTERVAL);
        if is_due {
            *tried_at = Some(now);
        }
        is_due
    }

    /// When the pod last accepted a connection after a failure.
    pub fn recovered_at(&self) -> Option<Instant> {
        *self.recovered_at.lock()
    }

    /// Whether the pod has neither accepted nor refused the latest connection.
    pub fn is_silent(&self) -> bool {
        self.failing.lock().is_some_and(|(_, kind)| is_silence(kind))
    }

    /// Returns a recent result, or else that of `probe`. One probe runs at a time.
    pub async fn check(&self, probe: impl Future<Output = bool>) -> bool {
        let mut probed = self.probed.lock().await;
        if let Some((_, is_reachable)) = probed.filter(|(at, _)| at.elapsed() < PROBE_LIFETIME) {
            return is_reachable;
        }

        let is_reachable = probe.await;
        *probed = Some((Instant::now(), is_reachable));
        is_reachable
    }
}

fn is_silence(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};

    #[test]
    fn news_is_due_some_time_after_the_first_failure_in_a_row() {
        // One attempt each second.
        for (attempts, due_second) in [
            (vec![None], None),
            (vec![Some(TimedOut)], Some(10)),
            (vec![Some(TimedOut), Some(HostUnreachable), Some(TimedOut)], Some(10)),
            (vec![Some(ConnectionRefused), Some(ConnectionRefused)], Some(1)),
            (vec![Some(TimedOut), None], None),
            (vec![Some(TimedOut), None, Some(TimedOut)], Some(12)),
        ] {
            let start = Instant::now();
            let at = |second| start + Duration::from_secs(second);
            let reachability = Reachability::default();
            for (second, failure) in (0..).zip(&attempts) {
                reachability.record(*failure, at(second));
            }

            assert_eq!(reachability.news_due(), due_second.map(at), "{attempts:?}");
        }
    }
}
