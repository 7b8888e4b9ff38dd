//! Bounds and counts the requests that wait for a pod. Each namespace has its own share, so that one tenant's outage
//! leaves room for the others.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

const NAMESPACE_REQUESTS_MAX: usize = 2048;
const NAMESPACE_BYTES_MAX: usize = 64 << 20;
const NODE_BYTES_MAX: usize = 256 << 20;
/// The buffers and the task of a request, apart from its head and body.
const OVERHEAD_BYTES: usize = 16 << 10;

static HELD: AtomicU64 = AtomicU64::new(0);
static ENDED: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];
static REPEATED: AtomicU64 = AtomicU64::new(0);

/// How a request's wait has ended.
#[derive(Clone, Copy)]
pub enum HoldOutcome {
    Forwarded,
    /// No pod came in time, or none is expected any more.
    Expired,
    /// There was no room for it.
    Rejected,
    /// Its client has left, or its route's own timeout has passed.
    Abandoned,
}

#[derive(Default)]
pub struct Holds(Mutex<State>);

#[derive(Default)]
struct State {
    bytes: usize,
    by_namespace: HashMap<String, Usage>,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    requests: usize,
    bytes: usize,
}

/// The place of one request, which is released when this is dropped.
pub struct Hold<'h> {
    holds: &'h Holds,
    namespace: &'h str,
    bytes: usize,
    pub outcome: HoldOutcome,
}

impl Holds {
    /// `None` if the namespace or the node has no room for a request of this size.
    pub fn admit<'h>(&'h self, namespace: &'h str, request_bytes: usize) -> Option<Hold<'h>> {
        let bytes = request_bytes + OVERHEAD_BYTES;
        let mut state = self.0.lock();
        let used = state.by_namespace.get(namespace).copied().unwrap_or_default();
        if used.requests >= NAMESPACE_REQUESTS_MAX
            || used.bytes + bytes > NAMESPACE_BYTES_MAX
            || state.bytes + bytes > NODE_BYTES_MAX
        {
            ENDED[HoldOutcome::Rejected as usize].fetch_add(1, Ordering::Relaxed);
            return None;
        }

        state.bytes += bytes;
        state.by_namespace.insert(namespace.into(), Usage { requests: used.requests + 1, bytes: used.bytes + bytes });
        HELD.fetch_add(1, Ordering::Relaxed);
        Some(Hold { holds: self, namespace, bytes, outcome: HoldOutcome::Abandoned })
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut state = self.holds.0.lock();
        state.bytes -= self.bytes;
        match state.by_namespace.get_mut(self.namespace) {
            Some(used) if used.requests > 1 => {
                *used = Usage { requests: used.requests - 1, bytes: used.bytes - self.bytes };
            }
            _ => drop(state.by_namespace.remove(self.namespace)),
        }

        HELD.fetch_sub(1, Ordering::Relaxed);
        ENDED[self.outcome as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// Counts a request that is repeated because its pod's node is lost.
pub fn count_repeated() {
    REPEATED.fetch_add(1, Ordering::Relaxed);
}

/// The counts of this process, in Prometheus' text format.
pub fn hold_metrics() -> String {
    let [held, repeated] = [&HELD, &REPEATED].map(|count| count.load(Ordering::Relaxed));
    let [forwarded, expired, rejected, abandoned] = ENDED.each_ref().map(|count| count.load(Ordering::Relaxed));
    format!(
        "# HELP skiff_ingress_held_requests Requests that wait for a pod\n\
         # TYPE skiff_ingress_held_requests gauge\n\
         skiff_ingress_held_requests {held}\n\
         # HELP skiff_ingress_holds_total Requests that had to wait for a pod, by outcome\n\
         # TYPE skiff_ingress_holds_total counter\n\
         skiff_ingress_holds_total{{outcome=\"forwarded\"}} {forwarded}\n\
         skiff_ingress_holds_total{{outcome=\"expired\"}} {expired}\n\
         skiff_ingress_holds_total{{outcome=\"rejected\"}} {rejected}\n\
         skiff_ingress_holds_total{{outcome=\"abandoned\"}} {abandoned}\n\
         # HELP skiff_ingress_repeated_requests_total Requests that were repeated because their pod's node was lost\n\
         # TYPE skiff_ingress_repeated_requests_total counter\n\
         skiff_ingress_repeated_requests_total {repeated}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_and_memory_are_bounded_for_each_namespace_and_the_node() {
        let holds = Holds::default();
        let fill = |namespace, bytes| std::iter::from_fn(|| holds.admit(namespace, bytes)).collect::<Vec<_>>();
        let mib = (1 << 20) - OVERHEAD_BYTES;

        let held = [fill("a", 100), fill("b", mib), fill("c", mib), fill("d", mib), fill("e", mib), fill("f", mib)];
        assert_eq!(held.each_ref().map(Vec::len), [NAMESPACE_REQUESTS_MAX, 64, 64, 64, 31, 0]);

        drop(held);
        assert_eq!(fill("f", mib).len(), 64);
        assert!(holds.0.lock().by_namespace.is_empty());
    }
}
