//! Deduplicates and rate-limits pod events with [`skiff_api::correlator`].

use crate::desired::PodEvent;
use crate::traits::PodIdentity;
use skiff_api::correlator::{Correlator, EventKey};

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
    correlated: Correlator,
}

impl EventRecorder {
    /// Returns the event to report, or `None` if the pod is rate-limited.
    pub fn record(&mut self, happened: Occurrence, now_ms: u64) -> Option<PodEvent> {
        let Occurrence { pod: PodIdentity { namespace, name, uid }, field_path, warning, reason, message } = happened;
        let key = EventKey {
            uid: uid.clone(),
            name: name.clone(),
            field_path: field_path.clone(),
            warning,
            reason: reason.clone(),
        };
        let correlated = self.correlated.take(key, message, now_ms)?;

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
