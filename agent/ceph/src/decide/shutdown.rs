//! Decides when a machine that shuts down may stop its Ceph daemons.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A notice that is not renewed for this long is void: its machine is off, which Ceph has noticed by then.
const NOTICE_SECONDS: u64 = 20;
/// The signals of a UPS reach the machines within this time of each other.
const STRAGGLER_WAIT: Duration = Duration::from_secs(20);

/// The nodes that are shutting down, by name.
pub type Notices = BTreeMap<String, Notice>;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Notice {
    /// Its pods still use replicated volumes.
    pub is_busy: bool,
    /// Unix time. A wrong clock makes others ignore the notice, as if its machine were not shutting down.
    pub written_seconds: u64,
}

impl Notice {
    pub fn is_valid(&self, now_seconds: u64) -> bool {
        self.written_seconds.abs_diff(now_seconds) < NOTICE_SECONDS
    }
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Stop,
    /// Pods on a node that is shutting down use volumes.
    Wait,
    /// Volumes would stop with this machine, and their nodes may be about to shut down too.
    WaitIfAttached,
}

/// `others` are the valid notices of other nodes. `is_needed` means that volumes may stop without this machine.
pub fn verdict(others: &Notices, is_needed: bool, elapsed: Duration) -> Verdict {
    if others.values().any(|notice| notice.is_busy) {
        Verdict::Wait
    } else if is_needed && elapsed < STRAGGLER_WAIT {
        Verdict::WaitIfAttached
    } else {
        Verdict::Stop
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ceph_outlasts_the_databases_of_machines_that_shut_down() {
        for (busy, is_needed, seconds, expected, why) in [
            (vec![], false, 0, Verdict::Stop, "a single reboot"),
            (vec![false], false, 0, Verdict::Stop, "an idle node without a copy shuts down too"),
            (vec![false, true], false, 0, Verdict::Wait, "a database is stopping"),
            (vec![true], true, 600, Verdict::Wait, "a slow database is stopping"),
            (vec![false], true, 19, Verdict::WaitIfAttached, "the second machine to leave"),
            (vec![false], true, 20, Verdict::Stop, "the database's node is not shutting down"),
        ] {
            let notice = |(node, is_busy): (usize, bool)| (node.to_string(), Notice { is_busy, written_seconds: 0 });
            let others = busy.into_iter().enumerate().map(notice).collect();
            assert_eq!(verdict(&others, is_needed, Duration::from_secs(seconds)), expected, "{why}");
        }
    }

    #[test]
    fn an_old_notice_or_one_from_the_future_is_void() {
        let notice = Notice { is_busy: true, written_seconds: 100 };
        for (now_seconds, expected) in [(100, true), (119, true), (120, false), (90, true), (0, false)] {
            assert_eq!(notice.is_valid(now_seconds), expected, "at {now_seconds}");
        }
    }
}
