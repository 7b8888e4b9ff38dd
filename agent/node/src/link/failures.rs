//! Decides when a broken heartbeat or call stream is a failure of its task.
//!
//! A server that is down breaks both streams of every node, and is reported once, as that server's fault. A stream
//! counts only if it keeps failing while the same server serves this node on another connection.

use skiff_daemon::tasks;

/// About three seconds of attempts, in which the other connection to a dead server breaks too.
const ATTEMPTS_TOLERATED: u32 = 30;

#[derive(Default)]
pub struct StreamFailures {
    is_logged: bool,
    while_server_up: u32,
}

impl StreamFailures {
    /// Records that the stream works.
    pub fn clear(&mut self) {
        *self = StreamFailures::default();
        tasks::report_success();
    }

    pub fn record(&mut self, error: &anyhow::Error, is_server_up: bool) {
        if !std::mem::replace(&mut self.is_logged, true) {
            tracing::debug!("the stream failed, reconnecting: {error:#}");
        }

        if self.count(is_server_up) {
            tasks::report_error(error);
        } else {
            tasks::report_success();
        }
    }

    /// Returns whether the task is failing.
    fn count(&mut self, is_server_up: bool) -> bool {
        self.while_server_up = if is_server_up { self.while_server_up.saturating_add(1) } else { 0 };
        self.while_server_up > ATTEMPTS_TOLERATED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_at_a_running_server_count() {
        let mut failures = StreamFailures::default();
        assert!((0..1000).all(|_| !failures.count(false)));
        assert!((0..ATTEMPTS_TOLERATED).all(|_| !failures.count(true)));
        assert!(failures.count(true));
        assert!(!failures.count(false));
    }
}
