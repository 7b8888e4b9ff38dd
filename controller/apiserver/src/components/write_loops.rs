//! Detects a controller that fights another writer over an object, and slows it down.
//!
//! The rate of writes does not show a fight, because a rollout is as fast. Repetition does: if the same write changes
//! an object again and again, something undoes it in between. Only that write is delayed, so a new decision, such as a
//! failover, passes at once. Every leader-only [`Client`](crate::Client) goes through this.

use jiff::{SignedDuration, Timestamp};
use skiff_api::Kind;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// This many equal writes in a row are a loop.
const REPEATS_MAX: u32 = 10;
/// A streak ends if the next write comes this much later than it could have.
const GAP: SignedDuration = SignedDuration::from_secs(2);
/// The same in a loop, where a controller's own backoff adds to the pause.
const GAP_IN_LOOP: SignedDuration = SignedDuration::from_secs(60);
const PAUSE_SECONDS_MAX: i64 = 30;
/// Fields that differ between repetitions of one decision.
const VOLATILE: [&str; 8] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "resourceVersion",
    "generation",
    "managedFields",
    "lastTransitionTime",
    "lastUpdateTime",
    "lastProbeTime",
    "lastPhaseTransitionTime",
];

/// The hash of an object's address and of the subresource that is written.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Target {
    hash: u64,
    is_status: bool,
}

impl Target {
    pub fn new(kind: &Kind, namespace: &str, name: &str, subresource: &str) -> Target {
        let mut hasher = DefaultHasher::new();
        (&kind.group, &kind.plural, namespace, name, subresource).hash(&mut hasher);
        Target { hash: hasher.finish(), is_status: subresource == "status" }
    }
}

/// Whether equal writes are routine: replicas are alike, and a quota is reset after each short-lived object.
pub fn is_exempt(kind: &Kind, verb: &str) -> bool {
    kind.is("", "Pod") && verb == "create" || kind.is("", "ResourceQuota") || kind.is("", "Event")
}

/// A write that may proceed.
pub struct Attempt {
    target: Target,
    /// Most objects are written once, so the first write is not hashed.
    fingerprint: Option<u64>,
}

struct Streak {
    fingerprint: Option<u64>,
    /// The object's UID, unless the write creates it.
    uid: String,
    repeats: u32,
    written_at: Timestamp,
}

impl Streak {
    fn pause(&self) -> Option<SignedDuration> {
        let doublings = self.repeats.checked_sub(REPEATS_MAX)?;
        Some(SignedDuration::from_secs(2i64.saturating_pow(doublings).min(PAUSE_SECONDS_MAX)))
    }

    fn is_current(&self, now: Timestamp) -> bool {
        let life = self.pause().map_or(GAP, |pause| pause + GAP_IN_LOOP);
        (SignedDuration::ZERO..life).contains(&now.duration_since(self.written_at))
    }
}

/// The recent writes of a server's controllers.
#[derive(Default)]
pub struct WriteLoops {
    streaks: HashMap<Target, Streak>,
    pruned_at: Timestamp,
}

impl WriteLoops {
    /// Returns `None` if the write of `content`, an object or a patch, must wait.
    pub fn admit(&self, target: Target, content: &Value, now: Timestamp) -> Option<Attempt> {
        let Some(streak) = self.streaks.get(&target).filter(|streak| streak.is_current(now)) else {
            return Some(Attempt { target, fingerprint: None });
        };

        let fingerprint = Some(fingerprint(content, target.is_status));
        let is_paused = streak.pause().is_some_and(|pause| now.duration_since(streak.written_at) < pause);
        (!is_paused || fingerprint != streak.fingerprint).then_some(Attempt { target, fingerprint })
    }

    /// Records a write that changed its object. Returns true if the loop is to be reported: when it begins, and then
    /// about every ten minutes.
    pub fn record(&mut self, Attempt { target, fingerprint }: Attempt, uid: &str, now: Timestamp) -> bool {
        if now.duration_since(self.pruned_at).abs() > GAP {
            self.streaks.retain(|_, streak| streak.is_current(now));
            self.pruned_at = now;
        }

        let continues =
            |streak: &&Streak| fingerprint.is_some() && streak.fingerprint == fingerprint && streak.uid == uid;
        let repeats = self.streaks.get(&target).filter(continues).map_or(1, |streak| streak.repeats + 1);
        self.streaks.insert(target, Streak { fingerprint, uid: uid.into(), repeats, written_at: now });
        repeats % (2 * REPEATS_MAX) == REPEATS_MAX
    }

    /// Creating an object again is no repetition after a controller has deleted it.
    pub fn forget(&mut self, target: Target) {
        self.streaks.remove(&target);
    }

    pub fn metrics(&self, now: Timestamp) -> String {
        let loops = self.streaks.values().filter(|streak| streak.pause().is_some() && streak.is_current(now));
        let help = "Objects on which another writer keeps undoing a controller's write.";
        skiff_daemon::metrics::single("skiff_controller_write_loops", help, loops.count() as f64)
    }
}

/// Hashes the part of `content` that the write can change.
fn fingerprint(content: &Value, is_status: bool) -> u64 {
    let mut hasher = DefaultHasher::new();
    meta::uid(content).hash(&mut hasher);

    match content.as_object() {
        Some(parts) => {
            let written = parts.iter().filter(|(name, _)| (*name == "status") == is_status);
            for (_, part) in written {
                hash_stable_fields(part, &mut hasher);
            }
        }
        None => content.hash(&mut hasher),
    }

    hasher.finish()
}

fn hash_stable_fields(value: &Value, hasher: &mut DefaultHasher) {
    match value {
        Value::Object(members) => {
            for (name, member) in members.iter().filter(|(name, _)| !VOLATILE.contains(&name.as_str())) {
                name.hash(hasher);
                hash_stable_fields(member, hasher);
            }
        }
        Value::Array(items) => {
            for item in items {
                hash_stable_fields(item, hasher);
            }
        }
        scalar => scalar.hash(hasher),
    }
}

/// The warning event about an object in a loop. `user` is the controller's.
pub fn event(kind: &Kind, object: &Value, user: &str, now: Timestamp) -> Value {
    let controller = user.rsplit(':').next().unwrap_or(user);
    let advice = match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Service") => "If that is another load balancer, start the servers with --disable load-balancer",
        ("networking.k8s.io", "Ingress") => {
            "If that is another ingress controller, give the Ingress its class, or start the servers with --disable ingress"
        }
        _ => "Find it with `kubectl get --watch -o yaml --show-managed-fields`, and stop it from changing this object",
    };
    let message =
        format!("Skiff's {controller} is backing off, because another writer keeps undoing its change. {advice}");

    let name = meta::name(object);
    let namespace = meta::namespace(object);
    let time = meta::format_time(now);
    json!({
        "metadata": {"name": format!("{name}.{:x}", now.as_nanosecond()), "namespace": if kind.namespaced { namespace } else { "default" }},
        "involvedObject": {"apiVersion": kind.api_version(), "kind": kind.kind, "namespace": namespace, "name": name, "uid": meta::uid(object)},
        "type": "Warning", "reason": "WriteLoop", "message": message, "source": {"component": controller},
        "firstTimestamp": time, "lastTimestamp": time, "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries 6,000 writes of a status, and returns how many passed and how many were reported.
    fn run(interval_ms: i64, phase: impl Fn(i64) -> i64) -> (usize, usize) {
        let mut loops = WriteLoops::default();
        let target = Target { hash: 1, is_status: true };
        let write = |step: i64| {
            let now = Timestamp::from_millisecond(step * interval_ms).unwrap();
            let content = json!({"spec": step, "status": {"phase": phase(step), "lastTransitionTime": step}});
            let attempt = loops.admit(target, &content, now)?;
            Some(loops.record(attempt, "uid", now))
        };

        let reports: Vec<bool> = (0..6000).filter_map(write).collect();
        (reports.len(), reports.iter().filter(|is_reported| **is_reported).count())
    }

    #[test]
    fn only_a_quickly_repeated_write_is_delayed() {
        assert_eq!(run(10, |_| 0), (16, 1), "a fight of one minute");
        assert_eq!(run(10, |step| (step - 3999).max(0)), (2016, 1), "new decisions during a pause");
        assert_eq!(run(1, |step| step), (6000, 0), "a rollout");
        assert_eq!(run(1, |step| step % 2), (6000, 0), "a flapping pod");
        assert_eq!(run(3000, |_| 0), (6000, 0), "an occasional repair");
        assert_eq!(run(-10, |_| 0), (6000, 0), "a clock that is set back");
    }
}
