//! A node has lost the leader, which keeps trying to move its pod through two storage machines. The node's path to Ceph
//! is first healthy, then faulty, then cut. Each clock has its own origin and rate.

use super::Outcome;
use super::ceph::Ceph;
use skiff_failover::fencing::{LAPSED_MS, LEASE_MS};
use skiff_storage::lease::{self, Observer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const RUNS_TWICE: &str = "the pod's lease outlasts its move";
const STOPPED: &str = "the pod was frozen or moved although Ceph confirmed it";
const STUCK: &str = "the pod of a lost node does not move";

const NODE: &str = "n";
const HEALTHY_MS: u64 = 9000;
const CUT_MS: u64 = 40_000;
const END_MS: u64 = 80_000;

#[derive(Clone, Copy)]
struct Clock {
    start: Instant,
    origin_ms: u64,
    /// Per thousand of true time.
    rate: u64,
}

impl Clock {
    fn true_ms(self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    fn read(self) -> u64 {
        self.origin_ms + self.true_ms() * self.rate / 1000
    }

    fn to_true_ms(self, reading_ms: u64) -> u64 {
        (reading_ms - self.origin_ms) * 1000 / self.rate
    }
}

pub async fn run(ceph: Arc<Ceph>) -> Outcome {
    let clock = || Clock { start: Instant::now(), origin_ms: ceph.below(1 << 30), rate: 990 + ceph.below(21) };
    let faults = async {
        sleep(Duration::from_millis(HEALTHY_MS)).await;
        ceph.set_fault_percent(10);
        sleep(Duration::from_millis(CUT_MS - HEALTHY_MS)).await;
        ceph.set_fault_percent(0);
    };

    let (pod, first, second, ()) =
        tokio::join!(node(&ceph, clock()), revoke(&ceph, clock()), revoke(&ceph, clock()), faults);
    let (deadline_ms, was_frozen_early) = pod;
    match first.into_iter().chain(second).min() {
        None => Err(STUCK),
        Some(moved_ms) if moved_ms < deadline_ms => Err(RUNS_TWICE),
        Some(moved_ms) if moved_ms < HEALTHY_MS || was_frozen_early => Err(STOPPED),
        Some(_) => Ok(1),
    }
}

/// Returns the pod's last deadline, and whether its lease expired while Ceph was healthy.
async fn node(ceph: &Ceph, clock: Clock) -> (u64, bool) {
    let mut deadline_ms = LEASE_MS;
    let mut was_frozen_early = false;

    while clock.true_ms() < CUT_MS {
        sleep(Duration::from_millis(500)).await;
        was_frozen_early |= (deadline_ms..HEALTHY_MS).contains(&clock.true_ms());

        if let Ok(Some(renewed_ms)) = lease::renew(ceph, NODE, 0, || clock.read()).await {
            deadline_ms = deadline_ms.max(clock.to_true_ms(renewed_ms));
        }
    }
    (deadline_ms, was_frozen_early)
}

/// Returns when the pod may move.
async fn revoke(ceph: &Ceph, clock: Clock) -> Option<u64> {
    let observer = Observer::default();
    observer.observe(ceph, NODE, || clock.read()).await.ok()?;
    sleep(Duration::from_millis(LAPSED_MS)).await;

    while clock.true_ms() < END_MS {
        if observer.revoke(ceph, NODE, || clock.read()).await.unwrap_or(false) {
            return Some(clock.true_ms());
        }
        // As for a faulty machine. The call may fail like any other.
        if ceph.is_faulty() {
            lease::withdraw(ceph, NODE).await.ok();
        }
        sleep(Duration::from_millis(ceph.below(1000))).await;
    }
    None
}
