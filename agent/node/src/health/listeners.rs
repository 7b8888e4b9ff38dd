//! Measures on which ports pods listen. It finds the Ready pods that do not listen on a port to which a site sends
//! their traffic, and [reports](super::port_reports) the ports of pods without a probe for their status.
//!
//! It lists the pod's sockets, because a test connection would fill the logs of many programs, and some block the
//! address that makes it. Each pod costs a thread, so a round checks only a few.

use super::port_reports::{Occasion, Schedule, open_ports};
use crate::tables::Tables;
use k8s_openapi::api::core::v1::{Container, Pod, Service};
use skiff_failover::pod_moves::MOVE;
use skiff_health::observed::ClosedPort;
use skiff_network::listeners::{self, Listeners};
use skiff_pods::{Key, MeasuredPorts, PodDirectory, PodSnapshot};
use skiff_types::keys::LOOPBACK_CONDITION;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A round checks this many pods that are new, have restarted or had a closed port, and this many others.
const SUSPECTS_PER_ROUND: usize = 16;
const OTHERS_PER_ROUND: usize = 4;

pub struct ListenerChecks {
    pods: PodDirectory,
    tables: Option<Arc<Tables>>,
    wanted: BTreeMap<Key, BTreeSet<u16>>,
    results: BTreeMap<Key, Checked>,
    schedules: BTreeMap<Key, Schedule>,
    round: u64,
}

struct Checked {
    round: u64,
    /// The start of the pod's newest container.
    started_ms: Option<u64>,
    ports: BTreeSet<u16>,
    /// Whether each is open on the loopback address.
    closed: BTreeMap<u16, bool>,
}

impl ListenerChecks {
    pub fn new(pods: PodDirectory) -> ListenerChecks {
        ListenerChecks {
            pods,
            tables: None,
            wanted: BTreeMap::new(),
            results: BTreeMap::new(),
            schedules: BTreeMap::new(),
            round: 0,
        }
    }

    pub fn follow(&mut self, tables: Arc<Tables>, node: &str) {
        if self.tables.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &tables)) {
            self.wanted = wanted_ports(&tables, node);
            self.results.retain(|key, checked| self.wanted.get(key) == Some(&checked.ports));
            self.tables = Some(tables);
        }
    }

    /// Lists the sockets of the pods whose reports are due, and in a full round also of some that are behind sites.
    pub async fn measure(&mut self, is_full_round: bool) -> anyhow::Result<()> {
        let now = Instant::now();
        let mut due = self.due_for_reports(now);
        if is_full_round {
            self.round += 1;
            due.extend(self.due_for_sites());
        }
        if due.is_empty() {
            return Ok(());
        }

        let list_all = move || due.into_iter().map(|(key, pod)| (key, listeners_of(&pod), pod)).collect::<Vec<_>>();
        for (key, listeners, pod) in tokio::task::spawn_blocking(list_all).await? {
            self.report(&key, &pod, listeners.as_ref(), now);

            // Between rounds, a port that opens is news, but a pod that has just started is no problem.
            let is_checked = !may_redirect(&pod.object) && (is_full_round || self.has_closed_ports(&key));
            if is_checked && let Some(ports) = self.wanted.get(&key).cloned() {
                // A pod whose sockets cannot be listed is stopping.
                let closed = listeners.map(|found| closed_among(&ports, &found.tcp)).unwrap_or_default();
                self.results.insert(key, Checked { round: self.round, started_ms: newest_start(&pod), ports, closed });
            }
        }
        Ok(())
    }

    /// The shortest period of any pod's reports.
    pub fn period(&self) -> Option<Duration> {
        self.schedules.values().map(Schedule::period).min()
    }

    fn has_closed_ports(&self, key: &Key) -> bool {
        self.results.get(key).is_some_and(|checked| !checked.closed.is_empty())
    }

    fn due_for_reports(&mut self, now: Instant) -> BTreeMap<Key, PodSnapshot> {
        let mut earlier = std::mem::take(&mut self.schedules);
        let mut due = BTreeMap::new();

        for (key, pod) in self.pods.port_reporters() {
            let Some(started_ms) = newest_start(&pod) else { continue };
            let is_moving = pod.object.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MOVE));
            let occasion = Occasion { started_ms, is_moving };

            let schedule = earlier.remove(&key).filter(|schedule| schedule.occasion == occasion);
            let schedule = schedule.unwrap_or_else(|| Schedule::new(occasion, now));
            if schedule.is_due(now) {
                due.insert(key.clone(), pod);
            }
            self.schedules.insert(key, schedule);
        }
        due
    }

    fn report(&mut self, key: &Key, pod: &PodSnapshot, listeners: Option<&Listeners>, now: Instant) {
        let Some((schedule, report)) = self.schedules.get_mut(key).zip(pod.ports.as_ref()) else { return };
        let started_ms = newest_start(pod);

        let Some(Listeners { tcp, udp }) = listeners else {
            // Otherwise a move would wait for ports that nobody can see.
            if schedule.record_failure(now) && report.current.is_some() {
                report.sender.send_replace(MeasuredPorts { started_ms, ports: None });
            }
            return;
        };
        if let Some(ports) = schedule.record(open_ports(tcp, udp), report.current.as_ref(), now) {
            report.sender.send_replace(MeasuredPorts { started_ms, ports: Some(ports) });
        }
    }

    pub fn closed_ports(&self) -> Vec<ClosedPort> {
        let results = self.results.iter().flat_map(|((namespace, pod), checked)| {
            checked.closed.iter().map(|(&port, &is_loopback_only)| ClosedPort {
                namespace: namespace.clone(),
                pod: pod.clone(),
                port,
                is_loopback_only,
            })
        });
        results.collect()
    }

    /// The pods to check in this round: of each group, those that were checked longest ago.
    fn due_for_sites(&self) -> Vec<(Key, PodSnapshot)> {
        let snapshot = |key: &Key| Some((key.clone(), self.pods.get(&key.0, &key.1)?));
        let mut snapshots: Vec<_> =
            self.wanted.keys().filter_map(snapshot).filter(|(_, pod)| !may_redirect(&pod.object)).collect();
        snapshots.sort_by_key(|(key, ..)| self.results.get(key).map(|checked| checked.round));

        let (mut suspects, others): (Vec<_>, Vec<_>) = snapshots.into_iter().partition(|(key, pod)| {
            self.results.get(key).is_none_or(|last| !last.closed.is_empty() || last.started_ms != newest_start(pod))
        });
        suspects.truncate(SUSPECTS_PER_ROUND);
        suspects.extend(others.into_iter().take(OTHERS_PER_ROUND));
        suspects
    }
}

fn newest_start(pod: &PodSnapshot) -> Option<u64> {
    pod.containers.iter().filter_map(|(_, container)| container.started_ms).max()
}

/// Whether the pod can serve a port without a listener, with NAT rules of its own.
fn may_redirect(pod: &Pod) -> bool {
    let can = |container: &Container| {
        container.security_context.as_ref().is_some_and(|context| {
            let mut added = context.capabilities.iter().flat_map(|capabilities| capabilities.add.iter().flatten());
            context.privileged == Some(true) || added.any(|name| name.ends_with("NET_ADMIN") || name == "ALL")
        })
    };
    pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten())).any(can)
}

fn is_published(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());

    matches!(spec.type_.as_deref(), Some("LoadBalancer" | "NodePort"))
        || spec.external_ips.as_ref().is_some_and(|ips| !ips.is_empty())
        || conditions.any(|condition| condition.type_ == LOOPBACK_CONDITION && !condition.message.is_empty())
}

/// The container ports behind a pod's TCP host ports.
fn behind_host_ports(pod: &Pod) -> BTreeSet<u16> {
    let containers =
        pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let published = ports.filter(|port| port.host_port > Some(0) && port.protocol.as_deref().unwrap_or("TCP") == "TCP");
    published.filter_map(|port| u16::try_from(port.container_port).ok()).collect()
}

/// The Services that are published, or that an Ingress or a Gateway route names.
fn services_of_sites(tables: &Tables) -> BTreeSet<Key> {
    let mut services = BTreeSet::new();

    for (key, service) in tables.desired.services.keys().zip(tables.desired.services.values()) {
        services.extend(is_published(service).then(|| key.clone()));
    }

    for ((namespace, _), ingress) in tables.ingresses.keys().zip(tables.ingresses.values()) {
        let Some(spec) = &ingress.spec else { continue };
        let paths = spec.rules.iter().flatten().flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
        let backends = paths.map(|path| &path.backend).chain(&spec.default_backend);
        services.extend(backends.flat_map(|backend| &backend.service).map(|to| (namespace.clone(), to.name.clone())));
    }

    for route in tables.routing.values().filter_map(|part| part.route()) {
        let targets = route.rules.iter().flat_map(|rule| rule.action.backends());
        services.extend(targets.map(|(to, _)| (to.namespace.clone(), to.service.clone())));
    }
    services
}

/// The TCP ports of this node's pods that are behind host ports, or ready endpoints of those Services.
fn wanted_ports(tables: &Tables, node: &str) -> BTreeMap<Key, BTreeSet<u16>> {
    let pods = tables.desired.pods.keys().zip(tables.desired.pods.values());
    let with_ports = pods.map(|(key, pod)| (key, behind_host_ports(pod))).filter(|(_, ports)| !ports.is_empty());
    let mut wanted: BTreeMap<Key, BTreeSet<u16>> = with_ports.map(|(key, ports)| (key.clone(), ports)).collect();

    for service in services_of_sites(tables) {
        for slice in tables.slices_of(&service) {
            let tcp = || slice.ports.iter().flatten().filter(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP");
            let local = slice.endpoints.iter().flatten().filter(|endpoint| endpoint.node_name.as_deref() == Some(node));
            let ready = local.filter(|endpoint| endpoint.conditions.as_ref().is_none_or(|is| is.ready != Some(false)));

            for pod in ready.filter_map(|endpoint| endpoint.target_ref.as_ref()?.name.clone()) {
                let ports = tcp().filter_map(|port| u16::try_from(port.port?).ok());
                wanted.entry((service.0.clone(), pod)).or_default().extend(ports);
            }
        }
    }
    wanted
}

fn listeners_of(pod: &PodSnapshot) -> Option<Listeners> {
    let pid = pod.sandbox.as_ref()?.helper_pid().ok()?;
    let listed = listeners::of_process(pid, pod.ports.is_some());
    listed.inspect_err(|error| tracing::debug!(uid = pod.uid, "cannot list the pod's sockets: {error}")).ok()
}

/// The ports that no other machine can connect to, and whether each is open on a loopback address.
fn closed_among(ports: &BTreeSet<u16>, listeners: &[SocketAddr]) -> BTreeMap<u16, bool> {
    let state = |port: &u16| {
        let mut bound = listeners.iter().filter(|address| address.port() == *port).peekable();
        let is_bound = bound.peek().is_some();
        bound.all(|address| address.ip().is_loopback()).then_some((*port, is_bound))
    };
    ports.iter().filter_map(state).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn finds_the_closed_ports_of_a_process() {
        let open = TcpListener::bind("0.0.0.0:0").unwrap();
        let hidden = TcpListener::bind("127.0.0.1:0").unwrap();
        let [open_port, hidden_port] = [&open, &hidden].map(|listener| listener.local_addr().unwrap().port());

        let listeners = listeners::of_process(std::process::id().cast_signed(), false).unwrap().tcp;
        let closed = closed_among(&[open_port, hidden_port, 4].into(), &listeners);

        assert_eq!(closed, BTreeMap::from([(hidden_port, true), (4, false)]));
    }
}
