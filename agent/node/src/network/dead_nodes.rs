//! Avoids the pods of dead nodes while no leader can withdraw their endpoints.
//!
//! A node that is connected to all servers probes nothing. One that has lost a server probes that server for the length
//! of an election, and one that has lost half of them probes all nodes. Nothing is reported or stored, and the
//! endpoints return when their node responds.

use crate::context::Agent;
use crate::tables::Tables;
use futures_util::{StreamExt as _, stream};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use skiff_daemon::tasks::TaskResult;
use skiff_network::inner_address;
use skiff_routing::outage::LOST;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_millis(300);
/// Allows for one retransmission.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1200);
/// The same across long round trips.
const DISTANT_PROBE_TIMEOUT: Duration = Duration::from_millis(1800);
/// For a server whose connection has already failed.
const SERVER_PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// Limits the rate of probes, because all nodes of a large cluster may be sending them.
const PROBE_SPACING: Duration = Duration::from_millis(10);
const PROBES_AT_ONCE: usize = 128;
/// By then a majority has a leader, which has withdrawn the endpoints of a lost server.
const ELECTION_TIME: Duration = Duration::from_secs(15);

struct Probe {
    node: String,
    address: SocketAddr,
    timeout: Duration,
}

pub async fn detect(agent: &Agent) -> TaskResult {
    let mut connections = agent.link.connection_changes();
    loop {
        tokio::select! {
            () = probe_while_leaderless(agent) => connections.changed().await?,
            changed = connections.changed() => changed?,
        }
    }
}

async fn probe_while_leaderless(agent: &Agent) {
    let elected_by = Instant::now() + ELECTION_TIME;
    loop {
        let missing = agent.link.missing_servers();
        let has_majority = agent.link.reaches_majority();
        if has_majority && (missing.is_empty() || Instant::now() > elected_by) {
            return publish(agent, BTreeSet::new());
        }

        let start = Instant::now();
        let probes = (0..).zip(probes(agent, &missing, has_majority));
        let probes: Vec<_> = probes.map(|(index, probe)| name_if_dead(probe, start + PROBE_SPACING * index)).collect();
        let results: Vec<_> = stream::iter(probes).buffer_unordered(PROBES_AT_ONCE).collect().await;
        publish(agent, results.into_iter().flatten().collect());
        sleep(INTERVAL).await;
    }
}

fn publish(agent: &Agent, dead: BTreeSet<String>) {
    if *agent.dead_nodes.borrow() != dead {
        tracing::info!(nodes = ?dead, "the unreachable nodes whose pods this node avoids have changed");
        agent.dead_nodes.send_replace(dead);
    }
}

fn probes(agent: &Agent, missing_servers: &[SocketAddr], has_majority: bool) -> Vec<Probe> {
    // Hosts' firewalls are open to other nodes on these ports.
    let port = agent.ports().into_iter().find(|port| *port != 0).filter(|_| !has_majority);
    let peers = agent.routed_peers.borrow().clone().unwrap_or_default();

    let is_spread = agent.network.is_spread();

    let probes = peers.iter().filter_map(|peer| {
        let is_at = |server: &&SocketAddr| peer.node_ips.iter().chain(&peer.external_ips).any(|ip| *ip == server.ip());
        let (address, timeout) = match missing_servers.iter().find(is_at) {
            // Behind NAT, only its tunnels reach a node.
            server if is_spread => {
                let port = server.map(SocketAddr::port).or(port)?;
                (SocketAddr::new(inner_address(*peer.pod_cidrs.first()?), port), DISTANT_PROBE_TIMEOUT)
            }
            Some(server) => (*server, SERVER_PROBE_TIMEOUT),
            None => (SocketAddr::new(*peer.node_ips.first()?, port?), PROBE_TIMEOUT),
        };
        Some(Probe { node: peer.name.clone(), address, timeout })
    });
    probes.collect()
}

/// A refused connection shows that the machine runs, and pods outlive their agent.
async fn name_if_dead(probe: Probe, at: Instant) -> Option<String> {
    sleep_until(at).await;
    match timeout(probe.timeout, TcpStream::connect(probe.address)).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => None,
        _ => Some(probe.node),
    }
}

/// Treats the endpoints on `dead` nodes as the leader treats those of a suspected node: they are marked as lost, and
/// withdrawn unless they are the last ones of their Service.
pub fn without_endpoints(tables: Arc<Tables>, dead: &BTreeSet<String>) -> Arc<Tables> {
    avoid(tables, dead, LastEndpoints::AreLost)
}

/// Withdraws the endpoints on nodes that run but do not respond in their pod ranges. A Service's last ones stay as they
/// are, because a firewall may only drop the probes.
pub fn preferring_others(tables: Arc<Tables>, unreachable: &BTreeSet<String>) -> Arc<Tables> {
    avoid(tables, unreachable, LastEndpoints::Stay)
}

#[derive(PartialEq)]
enum LastEndpoints {
    AreLost,
    Stay,
}

fn avoid(mut tables: Arc<Tables>, dead: &BTreeSet<String>, last: LastEndpoints) -> Arc<Tables> {
    if dead.is_empty() {
        return tables;
    }

    let is_dead = |endpoint: &Endpoint| endpoint.node_name.as_ref().is_some_and(|node| dead.contains(node));
    let is_ready = |endpoint: &Endpoint| endpoint.conditions.as_ref().is_none_or(|state| state.ready != Some(false));
    let original = tables.clone();

    for service in original.desired.services.keys() {
        let slices = original.slices_of(service);
        for slice in slices.iter().filter(|slice| slice.endpoints.iter().flatten().any(is_dead)) {
            let alike =
                slices.iter().filter(|other| other.address_type == slice.address_type && other.ports == slice.ports);
            let has_others =
                alike.flat_map(|other| other.endpoints.iter().flatten()).any(|one| is_ready(one) && !is_dead(one));
            if !has_others && last == LastEndpoints::Stay {
                continue;
            }

            let key = (service.0.clone(), slice.metadata.name.clone().unwrap_or_default());
            Arc::make_mut(&mut tables).slices.insert(key, Arc::new(mark_lost(slice, is_dead, has_others)));
        }
    }
    tables
}

fn mark_lost(slice: &EndpointSlice, is_dead: impl Fn(&Endpoint) -> bool, should_withdraw: bool) -> EndpointSlice {
    let mut slice = slice.clone();
    let annotations = slice.metadata.annotations.get_or_insert_default();
    let mut lost: Vec<_> = annotations.remove(LOST).into_iter().collect();

    for endpoint in slice.endpoints.iter_mut().flatten().filter(|endpoint| is_dead(endpoint)) {
        lost.extend(endpoint.addresses.first().cloned());
        if should_withdraw {
            // One that is serving but not ready gets no traffic, and keeps its own DNS name.
            let state = endpoint.conditions.get_or_insert_default();
            let is_withdrawn = state.serving == Some(true) && state.terminating != Some(true);
            state.serving = Some(endpoint.hostname.is_some() && (state.ready != Some(false) || is_withdrawn));
            state.ready = Some(false);
        }
    }

    annotations.insert(LOST.into(), lost.join(","));
    slice
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::discovery::v1::EndpointConditions;
    use skiff_json::{Value, json};
    use skiff_proto::fleet::Object;

    /// Each slice lists the nodes of its endpoints. The result has the nodes of the ready ones, and the lost addresses.
    fn after_loss_of_node_1(slices: &[&[u8]], last: LastEndpoints) -> (String, String) {
        let object = |resource: &str, name: String, json: Value| Object {
            resource: resource.into(),
            namespace: "d".into(),
            name,
            json: json.to_string().into(),
            ..Object::default()
        };
        let endpoint = |node: &u8| json!({"addresses": [format!("10.42.{node}.2")], "nodeName": node.to_string()});
        let mut objects = vec![object("services", "web".into(), json!({"metadata": {}}))];
        for (index, nodes) in slices.iter().enumerate() {
            let metadata = json!({"name": index.to_string(), "labels": {"kubernetes.io/service-name": "web"}});
            let endpoints: Vec<_> = nodes.iter().map(endpoint).collect();
            let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints});
            objects.push(object("endpointslices", index.to_string(), slice));
        }

        let mut tables = Tables::default();
        tables.apply(&objects, 1, true);
        let tables = avoid(Arc::new(tables), &["1".to_owned()].into(), last);

        let endpoints = tables.slices.values().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready = endpoints.filter(|endpoint| endpoint.conditions.is_none()).flat_map(|one| one.node_name.clone());
        let lost = tables.slices.values().flat_map(|slice| slice.metadata.annotations.as_ref()?.get(LOST).cloned());
        (ready.collect(), lost.collect())
    }

    #[test]
    fn endpoints_of_dead_nodes_are_withdrawn_unless_they_are_the_last() {
        let check = |slices: &[&[u8]], ready: &str, lost: &str| {
            assert_eq!(after_loss_of_node_1(slices, LastEndpoints::AreLost), (ready.into(), lost.into()), "{slices:?}");
        };

        check(&[&[2, 3]], "23", "");
        check(&[&[1, 2]], "2", "10.42.1.2");
        check(&[&[1], &[2]], "2", "10.42.1.2");
        check(&[&[1]], "1", "10.42.1.2");

        assert_eq!(after_loss_of_node_1(&[&[1, 2]], LastEndpoints::Stay), ("2".into(), "10.42.1.2".into()));
        assert_eq!(after_loss_of_node_1(&[&[1]], LastEndpoints::Stay), ("1".into(), String::new()));
    }

    #[test]
    fn a_healthy_endpoint_keeps_its_dns_name_however_often_it_is_withdrawn() {
        // Ready, serving and terminating before, and whether it has its name afterwards.
        for (ready, serving, terminating, has_name) in [
            (true, true, false, true),
            (false, true, false, true),
            (false, false, false, false),
            (false, true, true, false),
        ] {
            let before =
                EndpointConditions { ready: Some(ready), serving: Some(serving), terminating: Some(terminating) };
            let endpoint =
                Endpoint { hostname: Some("db-0".into()), conditions: Some(before.clone()), ..Endpoint::default() };
            let slice = EndpointSlice { endpoints: Some(vec![endpoint]), ..EndpointSlice::default() };

            let after = mark_lost(&slice, |_| true, true).endpoints.unwrap().remove(0).conditions.unwrap();
            assert_eq!((after.ready, after.serving), (Some(false), Some(has_name)), "{before:?}");
        }
    }
}
