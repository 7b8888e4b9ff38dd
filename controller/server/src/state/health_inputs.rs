//! What the server's other tasks and its request handlers pass to the evaluation.

use skiff_health::disk::DiskHealth;
use skiff_health::observed::{FailedOrder, ServerHealth};
use skiff_health::probe::Records;
use skiff_health::process::BusyProcess;
use skiff_health::prospect::Prospects;
use skiff_health::received::Received;
use skiff_health_controller::probes::Plan;
use skiff_store::MemberId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// Requests share an evaluation that is this recent.
pub const PAUSE_MIN: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Inputs {
    pub own: Measurements,
    pub peers: watch::Sender<Peers>,
    pub probe_plan: watch::Sender<Arc<Plan>>,
    pub probes: watch::Sender<Arc<Records>>,
    pub prospects: watch::Sender<Arc<Prospects>>,
    pub credential_excesses: watch::Sender<Arc<[skiff_health_controller::observations::CredentialExcess]>>,
    /// Requests an evaluation before the next round.
    pub refresh: Notify,
    /// When the last evaluation began.
    pub evaluated: watch::Sender<Option<Instant>>,
}

#[derive(Default)]
pub struct Measurements {
    pub disk: watch::Sender<Option<DiskHealth>>,
    /// Set while this process is busy without work.
    pub busy: watch::Sender<Option<BusyProcess>>,
    /// Where this server differs from the cluster's settings.
    pub settings: watch::Sender<Vec<String>>,
    /// The images that this server could not fetch, each with the number of attempts in a row.
    pub missing_images: watch::Sender<BTreeMap<String, u32>>,
    /// Current only while this server leads.
    pub failed_orders: watch::Sender<Vec<FailedOrder>>,
}

pub type Peers = BTreeMap<MemberId, Peer>;

#[derive(Clone)]
pub enum Peer {
    Reports(Received<ServerHealth>),
    /// COMPAT(0.3): those servers respond without these measurements.
    Older,
    SilentSince(Instant),
}
