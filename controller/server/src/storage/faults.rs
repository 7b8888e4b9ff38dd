//! The leader's watch over the storage machines: collects their measurements, and carries out the decisions of
//! `skiff_storage_controller::faults`.

use super::enforcement::{keep_clients_away, keep_osd_down};
use super::{exclusions, machines, stored};
use crate::ServerState;
use crate::state::Leader;
use crate::state::features::ReplicatedStorage;
use crate::volumes::node::OlderRelease;
use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use jiff::Timestamp;
use skiff_apiserver::{Client, UserInfo};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_routes::agent::storage::MEASURE;
use skiff_storage::exclusion::Exclusion;
use skiff_storage::measured::{MeasureRequest, TIMEOUT_MS};
use skiff_storage::spec::{COPIES, Membership, Phase, Spec};
use skiff_storage_controller::faults::{ClockOffset, Decision, Detector, Machine, Report, Round};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_secs(2);
/// The interval while a fault is suspected.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// If the write of an exclusion takes longer, the next leader has to find the fault again.
const REPLICATION_TIME: Duration = Duration::from_millis(300);
const CALL_TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS + 700);

pub async fn run(leader: Leader<ReplicatedStorage>) -> TaskResult {
    leader.leading.wait_for_view().await?;
    let client = leader.leading.api.client(UserInfo::apiserver()).with_manager("skiff-server");
    let client = client.fenced(leader.leading.term);
    let excluded = watch::Sender::new(exclusions::current(&leader.leading.view.read()));
    let avoided = watch::Sender::new(excluded.borrow().as_ref().map(|excluded| excluded.node.clone()));
    let mut watcher = Watcher {
        leader: &leader,
        client: client.clone(),
        excluded: &excluded,
        avoided: &avoided,
        detector: Detector::default(),
        began: Instant::now(),
        spec: None,
        addresses: BTreeMap::new(),
    };

    let rounds = async {
        // The previous leader may have stepped down before it could.
        let inherited = excluded.borrow().clone();
        if let Some(exclusion) = inherited {
            exclusions::announce(&leader, &client, &Decision::Exclude(exclusion), None).await;
        }

        loop {
            let started = Instant::now();
            sleep_until(started + tasks::report(watcher.round().await).unwrap_or(INTERVAL)).await;
        }
    };
    tokio::select! {
        ended = rounds => ended,
        ended = keep_osd_down(&leader.server, excluded.subscribe()) => ended,
        ended = keep_clients_away(&leader.server, &client, avoided.subscribe()) => ended,
    }
}

struct Watcher<'l> {
    leader: &'l Leader<ReplicatedStorage>,
    client: Client,
    excluded: &'l watch::Sender<Option<Exclusion>>,
    /// The node whose monitor no client may use.
    avoided: &'l watch::Sender<Option<String>>,
    detector: Detector,
    began: Instant,
    /// With its resourceVersion.
    spec: Option<(Spec, String)>,
    /// The last known address of each machine, for the probes of one that has stopped reporting.
    addresses: BTreeMap<String, IpAddr>,
}

impl Watcher<'_> {
    /// Returns the time between its start and that of the next.
    async fn round(&mut self) -> Result<Duration> {
        let spec = self.running_spec().await?;
        let Some(round) = self.measure(spec.as_ref()).await else {
            self.avoid(self.excluded.borrow().as_ref().map(|excluded| excluded.node.as_str()));
            return Ok(INTERVAL);
        };

        let decision = self.detector.next(&round);
        let next = match &decision {
            Some(Decision::Exclude(exclusion)) => Some(exclusion.clone()),
            Some(Decision::Readmit(_)) => None,
            None => round.excluded.clone(),
        };

        let faulty = next.as_ref().map(|excluded| excluded.node.as_str());
        self.avoid(faulty.or_else(|| self.detector.silent_monitor(&round)));

        let Some(decision) = decision else {
            if spec.is_some() {
                self.store().await?;
            }
            let is_suspecting = next.is_none() && self.detector.wants_probes(round.now_ms);
            return Ok(if is_suspecting { PROBE_INTERVAL } else { INTERVAL });
        };

        self.excluded.send_replace(next);
        let (stored, ()) = tokio::join!(self.store(), self.step_down_if_excluded());
        exclusions::announce(self.leader, &self.client, &decision, round.excluded.as_ref()).await;
        stored.map(|()| Duration::ZERO)
    }

    fn avoid(&self, node: Option<&str>) {
        let is_changed = self.avoided.borrow().as_deref() != node;
        if is_changed {
            self.avoided.send_replace(node.map(str::to_owned));
        }
    }

    async fn store(&self) -> Result<()> {
        let excluded = self.excluded.borrow().clone();
        exclusions::store(&self.client, &self.leader.leading.view.read(), excluded.as_ref()).await
    }

    /// A leader with a hung disk replicates the exclusion, but cannot apply it, and so could move no pod.
    async fn step_down_if_excluded(&self) {
        let server = &self.leader.server;
        let is_own = self.excluded.borrow().as_ref().is_some_and(|excluded| excluded.node == server.options.name);
        if !is_own {
            return;
        }

        tokio::time::sleep(REPLICATION_TIME).await;
        if let Err(error) = server.store.give_up_leadership().await {
            tracing::info!("this server keeps leading, although its machine is faulty: {error}");
        }
    }

    async fn running_spec(&mut self) -> Result<Option<Spec>> {
        let version = stored::version(&self.leader.leading.view.read());
        if version.as_ref() != self.spec.as_ref().map(|(_, version)| version) {
            self.spec = stored::load(&self.client).await?;
        }
        Ok(self.spec.as_ref().map(|(spec, _)| spec.clone()).filter(|spec| spec.phase == Phase::Running))
    }

    /// `None` if a machine runs a release that could not return from an exclusion.
    async fn measure(&mut self, spec: Option<&Spec>) -> Option<Round> {
        let server = &self.leader.server;
        let excluded = self.excluded.borrow().clone();
        let was_probed = self.detector.wants_probes(self.now_ms());
        let mut machines = spec.map(|spec| members(server, spec)).unwrap_or_default();
        for monitor in spec.iter().flat_map(|spec| &spec.monitors) {
            self.addresses.entry(monitor.daemon.node.clone()).or_insert(monitor.address);
        }

        let calls = machines.iter().map(|machine| {
            let peers = machines.iter().filter(|peer| was_probed && peer.node != machine.node);
            let request = MeasureRequest {
                excluded: excluded.as_ref().filter(|excluded| excluded.osd == machine.osd).map(|own| own.scope),
                probe: was_probed,
                peers: peers.filter_map(|peer| Some((peer.node.clone(), *self.addresses.get(&peer.node)?))).collect(),
            };
            call(server, &machine.node, request)
        });
        let reports = join_all(calls).await;

        for (machine, report) in machines.iter_mut().zip(reports) {
            match report {
                Ok(report) => {
                    self.addresses.extend(report.measurement.address.map(|address| (machine.node.clone(), address)));
                    machine.report = Some(report);
                }
                Err(error) if error.is::<OlderRelease>() => return None,
                Err(error) => tracing::debug!(node = machine.node, "a storage machine does not report: {error:#}"),
            }
        }

        let has_all_copies = server.storage.borrow().as_ref().is_some_and(|status| status.copies >= COPIES);
        let round = Round { now_ms: self.now_ms(), was_probed, has_all_copies, machines, excluded };
        if was_probed {
            tracing::debug!(?round, "probed the storage machines");
        }
        Some(round)
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }
}

/// The machines that hold a copy and keep it.
fn members(server: &ServerState, spec: &Spec) -> Vec<Machine> {
    let view = server.view.read();
    let members = spec.osds.iter().map(|osd| &osd.daemon).filter(|osd| osd.membership == Membership::Member);

    let machines = members.map(|osd| Machine {
        node: osd.node.clone(),
        osd: osd.id.clone(),
        has_monitor: spec.monitors.iter().any(|monitor| monitor.daemon.node == osd.node),
        pods: view.pods_on(&osd.node).filter(|(_, pod)| !pod.is_finished() && view.uses_replicated(pod)).count(),
        report: None,
    });
    machines.collect()
}

async fn call(server: &ServerState, node: &str, request: MeasureRequest) -> Result<Report> {
    let sent_ms = Timestamp::now().as_millisecond();
    let response = timeout(CALL_TIMEOUT, machines::call(server, node, &MEASURE, &request)).await;
    let measurement = response.context("it did not respond in time")??;

    let clock = ClockOffset::of(&measurement, sent_ms, Timestamp::now().as_millisecond());
    Ok(Report { measurement, clock })
}
