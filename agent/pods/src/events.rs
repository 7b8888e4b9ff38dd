//! Deduplicates and rate-limits pod events with [`skiff_objects::correlator`].

use crate::traits::PodIdentity;
use skiff_objects::correlator::{Correlator, EventKey};

/// An event about a pod, or about the node if `name` is empty. Reasons match the kubelet's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodEvent {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// `spec.containers{web}`, or empty for the pod itself.
    pub field_path: String,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// `Pulled`, `Started`, `Unhealthy`, ...
    pub reason: String,
    pub message: String,
    /// The series name, unique on this node. Repeated events reuse it.
    pub series: String,
    /// The number of occurrences, starting at 1.
    pub count: u32,
    /// The first occurrence, in milliseconds since the epoch.
    pub first_ms: u64,
    /// The last occurrence, in milliseconds since the epoch.
    pub last_ms: u64,
}

/// A single event, before correlation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Occurrence {
    /// The involved pod.
    pub pod: PodIdentity,
    /// `spec.containers{web}`, or empty.
    pub field_path: String,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// `Pulled`, ...
    pub reason: String,
    pub message: String,
}

/// Correlates recent events.
#[derive(Default)]
pub struct EventRecorder {
    correlator: Correlator,
}

impl EventRecorder {
    /// Returns the event to report, or `None` if the pod is rate-limited.
    pub fn record(&mut self, occurrence: Occurrence, now_ms: u64) -> Option<PodEvent> {
        let Occurrence { pod: PodIdentity { namespace, name, uid }, field_path, warning, reason, message } = occurrence;
        let key = EventKey {
            uid: uid.clone(),
            name: name.clone(),
            field_path: field_path.clone(),
            warning,
            reason: reason.clone(),
        };
        let correlated = self.correlator.take(key, message, now_ms)?;

        Some(PodEvent {
            namespace,
            name,
            uid,
            field_path,
            warning,
            reason,
            message: correlated.message,
            series: correlated.name,
            count: correlated.count,
            first_ms: correlated.first_ms,
            last_ms: now_ms,
        })
    }
}
