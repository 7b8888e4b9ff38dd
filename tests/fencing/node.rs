//! A node: an agent with the product's lease, and the helpers of its pods, which keep their time whatever becomes of the agent.
//!
//! A pod stops by its lease alone here, and is frozen then. It resumes when the node has a lease again and still takes the pod for its own.

use crate::rng::Rng;
use crate::timeline::{Clock, Stored};
use skiff_api::bug;
use skiff_api::fencing::LEASE_MS;
use skiff_pods::Lease;

/// How long freezing may take, milliseconds.
const FREEZE_MS: u64 = 250;

pub struct Node {
    pub clock: Clock,
    /// The agent is stopped until then.
    pub paused_ms: u64,
    lease: Lease,
    /// The revision up to which it knows everything.
    knows: usize,
    helpers: Vec<Helper>,
}

struct Helper {
    pod: usize,
    until_ms: u64,
}

impl Node {
    pub fn new(rng: &mut Rng) -> Node {
        Node { clock: Clock::new(rng), paused_ms: 0, lease: Lease::default(), knows: 0, helpers: Vec::new() }
    }

    pub fn answered(&mut self, sent_ms: u64, revision: u64, true_ms: u64) {
        self.lease.renew(sent_ms + LEASE_MS, revision, self.clock.shows(true_ms));
    }

    pub fn told(&mut self, revision: usize) {
        self.knows = self.knows.max(revision);
    }

    /// The agent begins anew, and finds its pods again.
    pub fn restart(&mut self) {
        self.lease = Lease::default();
    }

    /// Passes the lease on to the helpers, which resumes a frozen pod unless it was moved, and starts the pod that it takes for its own.
    pub fn act(&mut self, me: usize, history: &[Stored], true_ms: u64) {
        let (now_ms, until_ms) = (self.clock.shows(true_ms), self.lease.until_ms);
        if !self.lease.holds(self.knows as u64, now_ms) {
            return;
        }
        let Stored { pod, node, .. } = history[self.knows];
        let is_wanted = |helper: &Helper| helper.pod == pod || bug!("moved_pod_resumes");
        for helper in self.helpers.iter_mut().filter(|helper| helper.until_ms > now_ms || is_wanted(helper)) {
            helper.until_ms = helper.until_ms.max(until_ms);
        }
        if node == me && !self.helpers.iter().any(|helper| helper.pod == pod) {
            self.helpers.push(Helper { pod, until_ms });
        }
    }

    /// How many pods have a process here that is not frozen.
    pub fn running(&self, true_ms: u64) -> usize {
        self.helpers.iter().filter(|helper| helper.until_ms + FREEZE_MS > self.clock.shows(true_ms)).count()
    }
}
