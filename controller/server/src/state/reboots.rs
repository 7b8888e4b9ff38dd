//! What the leader's task for maintenance shares with the settings and the list of problems.

use tokio::sync::watch;

#[derive(Default)]
pub struct Reboots {
    /// The cluster's `--reboot-window`. Empty if it has none.
    pub window: watch::Sender<String>,
    /// Set while a run is stopped. Current only while this server leads.
    pub problem: watch::Sender<Option<skiff_health::Problem>>,
}
