//! A node in the fencing simulation: an agent with the real lease logic, and per-pod shim processes that enforce their
//! deadlines independently of the agent.
//!
//! Here a pod stops only through lease expiry, which freezes it. It resumes when the node has a lease again and still
//! considers the pod its own.

use crate::rng::Rng;
use crate::timeline::{Clock, Stored};
use skiff_failover::fencing::LEASE_MS;
use skiff_pods::Lease;
use skiff_types::bug;

/// How long freezing may take, milliseconds.
const FREEZE_MS: u64 = 250;

pub struct Node {
    pub clock: Clock,
    /// The agent is stopped until then.
    pub paused_ms: u64,
    lease: Lease,
    /// The revision that it has fully applied.
    applied: usize,
    helpers: Vec<Helper>,
}

struct Helper {
    pod: usize,
    until_ms: u64,
}

impl Node {
    pub fn new(rng: &mut Rng) -> Node {
        Node { clock: Clock::new(rng), paused_ms: 0, lease: Lease::default(), applied: 0, helpers: Vec::new() }
    }

    pub fn on_lease_granted(&mut self, sent_ms: u64, revision: u64, true_ms: u64) {
        self.lease.renew(sent_ms + LEASE_MS, revision, self.clock.read(true_ms));
    }

    pub fn on_update(&mut self, revision: usize) {
        self.applied = self.applied.max(revision);
    }

    /// Restarts the agent, which rediscovers its pods.
    pub fn restart(&mut self) {
        self.lease = Lease::default();
    }

    /// Passes the lease to the helpers, which resumes a frozen pod unless it was moved, and starts the pod assigned to
    /// this node.
    pub fn act(&mut self, me: usize, history: &[Stored], true_ms: u64) {
        let now_ms = self.clock.read(true_ms);
        let until_ms = self.lease.until_ms;
        if !self.lease.is_valid(self.applied as u64, now_ms) {
            return;
        }

        let Stored { pod, node, .. } = history[self.applied];
        let is_wanted = |helper: &Helper| helper.pod == pod || bug!("moved_pod_resumes");
        for helper in self.helpers.iter_mut().filter(|helper| helper.until_ms > now_ms || is_wanted(helper)) {
            helper.until_ms = helper.until_ms.max(until_ms);
        }
        if node == me && !self.helpers.iter().any(|helper| helper.pod == pod) {
            self.helpers.push(Helper { pod, until_ms });
        }
    }

    /// The number of unfrozen pods on this node.
    pub fn running(&self, true_ms: u64) -> usize {
        self.helpers.iter().filter(|helper| helper.until_ms + FREEZE_MS > self.clock.read(true_ms)).count()
    }
}
