//! Detects two machines that use one node's key, as after cloning a disk or a VM.
//!
//! An instance is a boot ID and an address. The Node's status names the instance that holds it, so all servers agree.
//! Another instance is the same machine after a reboot or a move if the holder is silent, and a duplicate if the
//! holder's heartbeats continue.

use parking_lot::{Mutex, MutexGuard};
use skiff_json::Value;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A holder that is silent for this long is gone. It is twice the longest heartbeat interval.
const SILENCE: Duration = Duration::from_secs(2);
/// A heartbeat that arrives this long after a claim was not already in flight.
const OVERLAP: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Bounds on the memory that one node can use.
const INSTANCES_MAX: usize = 64;
const INSTANCE_BYTES_MAX: usize = 128;

/// One boot of a machine at one address.
#[derive(PartialEq)]
pub struct Instance {
    boot_id: String,
    pub address: String,
}

impl Instance {
    /// Reads it from a Node's status.
    pub fn of(status: &Value) -> Option<Instance> {
        let boot_id = status["nodeInfo"]["bootID"].as_str()?.to_owned();
        let address = status["addresses"][0]["address"].as_str()?.to_owned();
        Some(Instance { boot_id, address })
    }
}

/// The time of each instance's last heartbeat, by node.
type LastBeats = HashMap<String, HashMap<String, Instant>>;

pub struct NodeInstances {
    started: Instant,
    beats: Mutex<LastBeats>,
}

impl NodeInstances {
    pub fn new(started: Instant) -> NodeInstances {
        NodeInstances { started, beats: Mutex::default() }
    }

    fn beats(&self) -> MutexGuard<'_, LastBeats> {
        self.beats.lock()
    }

    pub fn record(&self, node: &str, instance: &str, now: Instant) {
        if instance.is_empty() || instance.len() > INSTANCE_BYTES_MAX {
            return;
        }

        let mut beats = self.beats();
        if let Some(last) = beats.get_mut(node).and_then(|instances| instances.get_mut(instance)) {
            *last = now;
            return;
        }

        let instances = beats.entry(node.to_owned()).or_default();
        instances.retain(|_, last| now.duration_since(*last) < SILENCE);
        if instances.len() < INSTANCES_MAX {
            instances.insert(instance.to_owned(), now);
        }
    }

    /// Waits until it is known whether `holder` still runs beside `claimant`.
    pub async fn is_running(&self, node: &str, holder: &Instance, claimant: &Instance) -> bool {
        let claimed_at = Instant::now();
        let key = format!("{}/{}", holder.boot_id, holder.address);
        // The holder may not have reconnected to a server that has just started. A plain reboot does not wait for that.
        let assumed = (holder.address != claimant.address).then_some(self.started);

        loop {
            let last_beat = self.beats().get(node).and_then(|instances| instances.get(&key).copied());
            if let Some(is_running) = evaluate(last_beat.or(assumed), claimed_at, Instant::now()) {
                return is_running;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns whether the holder runs, or `None` if it is too early to know.
fn evaluate(last_beat: Option<Instant>, claimed_at: Instant, now: Instant) -> Option<bool> {
    match last_beat {
        Some(last) if last >= claimed_at + OVERLAP => Some(true),
        Some(last) if now < last + SILENCE => None,
        _ => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_continuing_heartbeats_prove_a_duplicate() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (last_beat_ms, now_ms, expect) in [
            (None, 5000, Some(false)),
            (Some(1000), 5000, Some(false)),
            (Some(4900), 5000, None),
            (Some(5100), 6500, None),
            (Some(5100), 7100, Some(false)),
            (Some(6000), 6000, Some(true)),
        ] {
            assert_eq!(evaluate(last_beat_ms.map(at), at(5000), at(now_ms)), expect, "{last_beat_ms:?} at {now_ms}");
        }
    }
}
