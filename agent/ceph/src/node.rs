//! The state of replicated storage on a node, and the requests that servers make of it.

use crate::bridge::Bridge;
use crate::decide::attach::Fault;
use crate::decide::check::Repairs;
use crate::decide::daemons::{Offer, compare};
use crate::faults::FaultState;
use crate::host;
use crate::paths::{self, Paths};
use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use skiff_json::{Value, json};
use skiff_runtime::{boottime_ms, durable};
use skiff_storage::lease::{self, Observer};
use skiff_storage::observed::{CephState, NodeReport, Survey};
use skiff_storage::replicated::{MONITOR_PORT, OSD_PORTS};
use skiff_storage::request::SyncRequest;
use skiff_storage::spec::{Phase, Spec};
use skiff_volumes::KubeletDir;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, broadcast, watch};

/// A restarted daemon is reported after this time. Until then, Ceph may still list its predecessor as running.
const STARTED_FOR: Duration = Duration::from_secs(4);

pub struct NodeStorage {
    pub paths: Paths,
    /// Notified when a manifest in [`Paths::manifest_dirs`] has changed.
    pub manifests_changed: Notify,
    /// The UIDs of pods whose volume has stopped working, and why. A new sandbox attaches it again.
    pub broken_pods: broadcast::Sender<(String, Fault)>,
    pub(crate) node: String,
    pub(crate) address: IpAddr,
    pub(crate) kubelet: KubeletDir,
    pub(crate) bridge: Bridge,
    pub(crate) spec: watch::Sender<Option<Arc<Spec>>>,
    /// The spec that the daemons were last brought in line with, and whether that is complete.
    pub(crate) outcome: Mutex<Option<(Arc<Spec>, Outcome)>>,
    pub(crate) observed_nodes: Mutex<Vec<String>>,
    pub(crate) observer: Observer,
    pub(crate) faults: FaultState,
    /// By image.
    pub(crate) volume_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Held from a check of the pool's free space until that space is taken.
    pub(crate) reserving: tokio::sync::Mutex<()>,
    /// The temporary images and snapshots that are in use.
    pub(crate) temporary: Mutex<BTreeSet<String>>,
    pub(crate) has_garbage: Notify,
    pub(crate) has_trash: Notify,
    pub(crate) trash_retention: Duration,
    pub(crate) repairs: Mutex<Repairs>,
}

pub(crate) type Outcome = Result<bool, String>;

impl NodeStorage {
    pub fn open(
        agent_dir: &Path,
        node: &str,
        address: IpAddr,
        kubelet: KubeletDir,
        trash_retention: Duration,
    ) -> Result<Arc<NodeStorage>> {
        let paths = Paths::of(agent_dir)?;
        let spec = paths::read_json::<Spec>(&paths.spec()).unwrap_or_else(|error| {
            tracing::error!("replicated storage waits for its settings from a server: {error:#}");
            None
        });
        if paths.data.exists() {
            skiff_runtime::private::dir(&paths.run)?;
            skiff_runtime::private::dir(&paths.run.join("started"))?;
        }

        Ok(Arc::new(NodeStorage {
            bridge: Bridge::new(&paths),
            paths,
            manifests_changed: Notify::new(),
            broken_pods: broadcast::Sender::new(256),
            node: node.into(),
            address,
            kubelet,
            spec: watch::Sender::new(spec.map(Arc::new)),
            outcome: Mutex::default(),
            observed_nodes: Mutex::default(),
            observer: Observer::default(),
            faults: FaultState::default(),
            volume_locks: Mutex::default(),
            reserving: tokio::sync::Mutex::default(),
            temporary: Mutex::default(),
            has_garbage: Notify::new(),
            has_trash: Notify::new(),
            trash_retention,
            repairs: Mutex::default(),
        }))
    }

    pub(crate) fn spec(&self) -> Result<Arc<Spec>> {
        let spec = self.spec.borrow().clone().filter(|spec| spec.phase != Phase::Disabling);
        spec.context("replicated storage is not enabled on this node; see `skiff storage status`")
    }

    pub async fn wait_until_enabled(&self) -> Result<()> {
        let is_running = |spec: &Option<Arc<Spec>>| spec.as_ref().is_some_and(|spec| spec.phase == Phase::Running);
        self.spec.subscribe().wait_for(is_running).await?;
        Ok(())
    }

    pub(crate) fn machine_id(&self) -> Result<String> {
        durable::read(&self.paths.data.join("machine-id"))?.context("replicated storage is starting on this node")
    }

    /// The TCP ports that other nodes must reach.
    pub fn ports(&self) -> Vec<u16> {
        let has_daemons = self.spec().is_ok_and(|spec| spec.has_daemon_on(&self.node));
        OSD_PORTS.chain([MONITOR_PORT]).filter(|_| has_daemons).collect()
    }

    /// Follows the spec, which is `None` without replicated storage.
    pub fn watch_spec(&self) -> watch::Receiver<Option<Arc<Spec>>> {
        self.spec.subscribe()
    }

    /// Takes the spec unless it is older than the node's own, and reports.
    pub fn sync(&self, SyncRequest { spec, nodes, addresses }: SyncRequest) -> Result<NodeReport> {
        let is_foreign = compare(self.spec.borrow().as_deref(), &spec) == Offer::Foreign;
        ensure!(
            !is_foreign || !self.paths.has_daemons(),
            "it has the data of another Ceph cluster in {}; move that directory away and restart its agent",
            self.paths.data.display()
        );

        *self.observed_nodes.lock() = nodes;
        *self.faults.addresses.lock() = addresses;
        self.spec.send_if_modified(|current| {
            let is_newer = is_foreign || compare(current.as_deref(), &spec) == Offer::Newer;
            if is_newer {
                *current = Some(Arc::new(spec));
            }
            is_newer
        });
        self.report()
    }

    fn report(&self) -> Result<NodeReport> {
        let spec = self.spec.borrow().clone().context("the node has no spec")?;
        let (applied, outcome) = self.outcome.lock().clone().unwrap_or((spec.clone(), Ok(false)));

        let mut started = BTreeMap::new();
        for daemon in spec.daemons().filter(|daemon| daemon.node == self.node) {
            let image = self.paths.started(&daemon.id, STARTED_FOR)?;
            started.extend(image.map(|image| (daemon.id.clone(), image)));
        }

        let stall = self.faults.stall.lock().clone();
        let unreachable = self.faults.unreachable.lock().clone();
        Ok(NodeReport {
            has_stalled_volumes: stall.is_some(),
            unreachable,
            is_client_silent: self.faults.is_bridge_silent.load(Ordering::Relaxed),
            generation: spec.generation,
            address: Some(self.address),
            started,
            is_settled: applied == spec && outcome == Ok(true),
            problem: outcome
                .err()
                .into_iter()
                .chain(stall)
                .chain(self.faults.osd_damage.lock().clone())
                .chain(self.volume_problems())
                .reduce(|all, next| all + ". Also, " + &next),
        })
    }

    /// Checks whether the node could hold a copy, on `disk` or in a file.
    pub async fn survey(&self, disk: Option<&str>, spare_bytes: u64) -> Result<Survey> {
        let has_daemons = self.paths.has_daemons();
        let mut problems = Vec::from_iter(host::check_port(self.address).err().filter(|_| !has_daemons));

        let mut disk_bytes = None;
        if let Some(disk) = disk {
            match host::check_disk(disk).await {
                Ok(bytes) => disk_bytes = Some(bytes),
                Err(error) => problems.push(error),
            }
        }

        Ok(Survey {
            address: self.address,
            available_memory_bytes: host::available_memory_bytes()?,
            spare_bytes,
            disk_bytes,
            problems: problems.iter().map(|error| format!("{error:#}")).collect(),
            spec: self.spec().ok().filter(|_| has_daemons).map(|spec| Spec::clone(&spec)),
        })
    }

    pub async fn observe(&self) -> Result<CephState> {
        self.without_trash(self.bridge.observe().await?).await
    }

    /// Runs monitor commands in order.
    pub async fn command(&self, commands: Vec<Value>) -> Result<()> {
        for command in commands {
            self.bridge.call::<Value>("connection.command", json!([command])).await?;
        }
        Ok(())
    }

    /// Marks an OSD down unless it responds to this node. Returns whether it was marked.
    pub async fn mark_down_if_silent(&self, uuid: &str) -> Result<bool> {
        self.bridge.call("pool.mark_down_if_silent", json!([uuid])).await
    }

    /// Marks another machine's OSD down, and keeps it from booting. Fails if a further one is down.
    pub async fn take_out(&self, uuid: &str) -> Result<()> {
        self.bridge.call("exclusion.take_out", json!([uuid])).await
    }

    /// See [`lease::withdraw`].
    pub async fn withdraw(&self, node: &str) -> Result<()> {
        lease::withdraw(&self.bridge, node).await
    }

    /// See [`Observer::revoke`].
    pub async fn revoke(&self, node: &str) -> Result<bool> {
        self.observer.revoke(&self.bridge, node, boottime_ms).await
    }
}

/// Why this machine must stay online now, if it must. It asks Ceph, so it needs neither a server nor the agent.
pub async fn reason_to_stay(paths: &Paths) -> Result<Option<String>> {
    let bridge = Bridge::new(paths);
    let Some(spec) = paths::read_json::<Spec>(&paths.spec())? else { return Ok(None) };
    let Some(local_daemon) = spec.daemons().find(|daemon| paths.daemon(&daemon.id).exists()) else { return Ok(None) };

    Ok(bridge.observe().await?.reason_to_stay(&spec, &local_daemon.node))
}
