//! The outcomes of the latest requests to one pod, which show whether it really serves.

use http::StatusCode;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A pod serves nothing once this many requests in a row have failed, and has recovered once as many have not.
const FAILURES_IN_A_ROW: u32 = 5;
/// Without a further failure, the verdict expires after this time, because the traffic may have moved elsewhere.
const VERDICT_LIFETIME: Duration = Duration::from_secs(15);
/// A client that leaves sooner has not waited for the pod.
const CLIENT_PATIENCE_MIN: Duration = Duration::from_secs(1);

/// How many of a pod's latest requests have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failures {
    Half,
    All,
}

#[derive(Default)]
pub struct Outcomes {
    /// One bit for each request, the newest lowest; 1 is a failure. A lost update only delays the verdict.
    history: AtomicU16,
    last_failure: Mutex<Option<Instant>>,
}

/// A request to a pod. If it is dropped unfinished, its client has given up.
pub struct Attempt<'o> {
    outcomes: &'o Outcomes,
    /// `None` once it is finished.
    started: Option<Instant>,
}

impl Outcomes {
    pub fn begin(&self) -> Attempt<'_> {
        Attempt { outcomes: self, started: Some(Instant::now()) }
    }

    fn record(&self, has_failed: bool) {
        let before = self.history.load(Ordering::Relaxed);
        let after = before << 1 | u16::from(has_failed);

        // The threads share this word, and a healthy pod's requests do not write it.
        if after != before {
            self.history.store(after, Ordering::Relaxed);
        }
        if has_failed {
            *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
    }

    pub fn failures(&self, now: Instant) -> Option<Failures> {
        let last_failure = (*self.last_failure.lock().unwrap_or_else(PoisonError::into_inner))?;
        let history = self.history.load(Ordering::Relaxed);

        match history.trailing_ones() {
            _ if now.duration_since(last_failure) > VERDICT_LIFETIME => None,
            FAILURES_IN_A_ROW.. => Some(Failures::All),
            _ if history.trailing_zeros() >= FAILURES_IN_A_ROW => None,
            _ => (history.count_ones() >= u16::BITS / 2).then_some(Failures::Half),
        }
    }
}

impl Attempt<'_> {
    /// `status` is `None` if the pod did not respond. Any client can cause the statuses 501 and 505.
    pub fn finish(mut self, status: Option<StatusCode>) {
        self.started = None;
        self.outcomes.record(status.is_none_or(|code| code.is_server_error() && !matches!(code.as_u16(), 501 | 505)));
    }

    /// The client's own request was at fault.
    pub fn discard(mut self) {
        self.started = None;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.started.is_some_and(|started| started.elapsed() >= CLIENT_PATIENCE_MIN) {
            self.outcomes.record(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status 0 stands for no response.
    fn after(statuses: &[u16], wait: Duration) -> Option<Failures> {
        let outcomes = Outcomes::default();
        for status in statuses {
            outcomes.begin().finish(StatusCode::from_u16(*status).ok());
        }
        outcomes.failures(Instant::now() + wait)
    }

    #[test]
    fn a_pod_is_judged_by_its_latest_responses() {
        let now = Duration::ZERO;

        assert_eq!(after(&[200, 500, 502, 0, 503, 504], now), Some(Failures::All));
        assert_eq!(after(&[500; 5], 2 * VERDICT_LIFETIME), None);
        assert_eq!(after(&[500, 500, 500, 500, 500, 200], now), None);
        assert_eq!(after(&[500, 200].repeat(8), now), Some(Failures::Half));
        assert_eq!(after(&[[500; 5], [500; 5], [200; 5]].concat(), now), None);
        assert_eq!(after(&[404, 401, 501, 505, 429].repeat(4), now), None);
    }
}
