//! The outcomes of the latest requests to one pod, which show whether it really serves.

use crate::request::upload::Progress;
use http::StatusCode;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// A pod is suspect once this many requests in a row have failed, and has recovered once as many have not.
const FAILURES_IN_A_ROW: u32 = 5;
/// The proxy's own request may use another page than visitors do, so it cannot outweigh errors that are this recent.
const RECENT: Duration = Duration::from_secs(10);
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
    has_served: AtomicBool,
    last_failure: Mutex<Option<Failure>>,
}

#[derive(Clone, Copy)]
struct Failure {
    at: Instant,
    /// The latest since the pod became suspect.
    recheck: Option<Recheck>,
}

/// The result of the proxy's own request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Recheck {
    Passed,
    Failed,
    /// The pod may not be requested, so only recent errors count.
    Off,
}

/// `status` is `None` if the pod did not respond. Any client can cause the statuses 501 and 505.
pub fn is_failure(status: Option<StatusCode>) -> bool {
    status.is_none_or(|code| code.is_server_error() && !matches!(code.as_u16(), 501 | 505))
}

fn fails_half(history: u16) -> bool {
    history.trailing_zeros() < FAILURES_IN_A_ROW && history.count_ones() >= u16::BITS / 2
}

fn is_suspect(history: u16) -> bool {
    history.trailing_ones() >= FAILURES_IN_A_ROW || fails_half(history)
}

/// A request to a pod. If it is dropped unfinished, its client has given up.
pub struct Attempt<'o> {
    outcomes: &'o Outcomes,
    /// `None` once it is finished.
    started: Option<Instant>,
    upload: Progress,
}

impl Outcomes {
    pub fn begin(&self) -> Attempt<'_> {
        Attempt { outcomes: self, started: Some(Instant::now()), upload: Progress::default() }
    }

    fn record(&self, has_failed: bool) {
        let before = self.history.load(Ordering::Relaxed);
        let after = before << 1 | u16::from(has_failed);

        // The threads share this word, and a healthy pod's requests do not write it.
        if after != before {
            self.history.store(after, Ordering::Relaxed);
        }
        if has_failed {
            let mut last = self.last_failure.lock();
            let recheck = last.and_then(|last| last.recheck).filter(|_| is_suspect(before));
            *last = Some(Failure { at: Instant::now(), recheck });
        } else if !self.has_served() {
            self.has_served.store(true, Ordering::Relaxed);
        }
    }

    /// Whether any request has succeeded.
    pub fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Relaxed)
    }

    pub fn is_suspect(&self) -> bool {
        is_suspect(self.history.load(Ordering::Relaxed))
    }

    pub fn record_recheck(&self, recheck: Recheck, now: Instant) {
        let mut last = self.last_failure.lock();
        let Some(failure) = last.as_mut() else { return };

        failure.recheck = Some(recheck);
        if recheck != Recheck::Failed && now.duration_since(failure.at) > RECENT {
            self.history.store(0, Ordering::Relaxed);
        }
    }

    pub fn failures(&self) -> Option<Failures> {
        let recheck = (*self.last_failure.lock())?.recheck;
        let history = self.history.load(Ordering::Relaxed);

        match (history.trailing_ones(), recheck) {
            (FAILURES_IN_A_ROW.., Some(Recheck::Failed | Recheck::Off)) => Some(Failures::All),
            _ => fails_half(history).then_some(Failures::Half),
        }
    }
}

impl Attempt<'_> {
    /// A pod cannot respond while it waits for the client's upload, so a missing response then does not count.
    pub fn with_upload(mut self, upload: Progress) -> Self {
        self.upload = upload;
        self
    }

    pub fn finish(mut self, status: Option<StatusCode>) {
        self.started = None;
        if status.is_some() || !self.is_client_at_fault() {
            self.outcomes.record(is_failure(status));
        }
    }

    fn is_client_at_fault(&self) -> bool {
        self.upload.awaits_client() || self.upload.fault().is_some()
    }

    /// The client's own request was at fault, or the pod is still starting.
    pub fn discard(mut self) {
        self.started = None;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.started.is_some_and(|started| started.elapsed() >= CLIENT_PATIENCE_MIN) && !self.is_client_at_fault() {
            self.outcomes.record(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_judged_by_its_latest_responses_and_only_a_success_clears_it() {
        use Recheck::{Failed, Off, Passed};

        // The visitors' statuses, with 0 for no response, and the proxy's own request some seconds later.
        for (statuses, recheck, seconds, expected) in [
            (vec![200, 500, 502, 0, 503, 504], Failed, 0, Some(Failures::All)),
            (vec![500; 5], Failed, 3600, Some(Failures::All)),
            (vec![500; 5], Passed, 0, None),
            (vec![500; 20], Passed, 0, Some(Failures::Half)),
            (vec![500; 20], Passed, 60, None),
            (vec![500; 5], Off, 0, Some(Failures::All)),
            (vec![500; 5], Off, 60, None),
            (vec![500, 500, 500, 500, 500, 200], Failed, 0, None),
            ([500, 200].repeat(8), Failed, 0, Some(Failures::Half)),
            ([[500; 5], [500; 5], [200; 5]].concat(), Failed, 0, None),
            ([404, 401, 501, 505, 429].repeat(4), Failed, 0, None),
        ] {
            let outcomes = Outcomes::default();
            for status in &statuses {
                outcomes.begin().finish(StatusCode::from_u16(*status).ok());
            }

            outcomes.record_recheck(recheck, Instant::now() + Duration::from_secs(seconds));
            assert_eq!(outcomes.failures(), expected, "{statuses:?} {recheck:?} {seconds}");
        }
    }
}
