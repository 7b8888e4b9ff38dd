//! The outcomes of the latest requests to one pod, which show whether it really serves.

use http::StatusCode;
use parking_lot::Mutex;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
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
    has_served: AtomicBool,
    last_failure: Mutex<Option<Failure>>,
}

#[derive(Clone, Copy)]
struct Failure {
    at: Instant,
    /// The hash of the path, while all failures in a row are error responses for one path other than `/`.
    only_path: Option<u64>,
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

    fn record(&self, has_failed: bool, path: Option<&str>) {
        let before = self.history.load(Ordering::Relaxed);
        let after = before << 1 | u16::from(has_failed);

        // The threads share this word, and a healthy pod's requests do not write it.
        if after != before {
            self.history.store(after, Ordering::Relaxed);
        }
        if has_failed {
            let mut last = self.last_failure.lock();
            let path =
                path.filter(|path| *path != "/").map(|path| BuildHasherDefault::<DefaultHasher>::new().hash_one(path));
            let is_same = before & 1 == 0 || last.is_some_and(|last| last.only_path == path);
            *last = Some(Failure { at: Instant::now(), only_path: path.filter(|_| is_same) });
        } else if !self.has_served() {
            self.has_served.store(true, Ordering::Relaxed);
        }
    }

    /// Whether any request has succeeded.
    pub fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Relaxed)
    }

    pub fn failures(&self, now: Instant) -> Option<Failures> {
        let last_failure = (*self.last_failure.lock())?;
        let history = self.history.load(Ordering::Relaxed);

        match history.trailing_ones() {
            _ if now.duration_since(last_failure.at) > VERDICT_LIFETIME => None,
            // One broken page does not show that the others are.
            FAILURES_IN_A_ROW.. if last_failure.only_path.is_none() => Some(Failures::All),
            _ if history.trailing_zeros() >= FAILURES_IN_A_ROW => None,
            _ => (history.count_ones() >= u16::BITS / 2).then_some(Failures::Half),
        }
    }
}

impl Attempt<'_> {
    /// `status` is `None` if the pod did not respond. Any client can cause the statuses 501 and 505.
    pub fn finish(mut self, status: Option<StatusCode>, path: &str) {
        self.started = None;
        let has_failed = status.is_none_or(|code| code.is_server_error() && !matches!(code.as_u16(), 501 | 505));
        self.outcomes.record(has_failed, status.map(|_| path));
    }

    /// The client's own request was at fault, or the pod is still starting.
    pub fn discard(mut self) {
        self.started = None;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.started.is_some_and(|started| started.elapsed() >= CLIENT_PATIENCE_MIN) {
            self.outcomes.record(true, None);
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
            outcomes.begin().finish(StatusCode::from_u16(*status).ok(), "/");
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

    #[test]
    fn one_broken_page_is_no_outage() {
        let after = |paths: &[&str]| {
            let outcomes = Outcomes::default();
            paths.iter().for_each(|path| outcomes.begin().finish(Some(StatusCode::INTERNAL_SERVER_ERROR), path));
            outcomes.failures(Instant::now())
        };

        assert_eq!(after(&["/bug"; 5]), None);
        assert_eq!(after(&["/bug"; 20]), Some(Failures::Half));
        assert_eq!(after(&["/a", "/b", "/b", "/b", "/b"]), Some(Failures::All));
    }
}
