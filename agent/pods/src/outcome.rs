//! Why a pod has terminated for good.

use serde::{Deserialize, Serialize};

/// The outcome of a terminal pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodOutcome {
    /// `Failed` rather than `Succeeded`.
    pub failed: bool,
    /// `DeadlineExceeded`, or empty.
    pub reason: String,
    /// May be empty.
    pub message: String,
}
