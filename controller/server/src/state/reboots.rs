//! What the leader's task for reboots shares with request handlers, the settings and the list of problems.

use tokio::sync::{Notify, watch};

#[derive(Default)]
pub struct Reboots {
    /// The cluster's `--reboot-window`. Empty if it has none.
    pub window: watch::Sender<String>,
    /// Notified when a request has changed the stored run.
    pub changed: Notify,
    /// Set while a run is stopped. Current only while this server leads.
    pub problem: watch::Sender<Option<skiff_health::Problem>>,
}
