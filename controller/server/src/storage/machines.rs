//! Calls the storage routes of nodes.

use super::exclusions;
use crate::ServerState;
use crate::volumes::node;
use anyhow::{Result, anyhow, ensure};
use futures_util::future::{join_all, select_ok};
use k8s_openapi::api::core::v1::Node;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_routes::Route;
use skiff_routes::agent::storage as routes;
use skiff_storage::observed::NodeReport;
use skiff_storage::request::{Machine, SyncRequest};
use skiff_storage::spec::{Phase, Spec};
use skiff_storage_controller::World;
use skiff_storage_controller::edit::Candidate;
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

const CALL_TIMEOUT: Duration = Duration::from_secs(25);
const SILENCE_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If Ceph does not respond to two machines, the fault is not theirs.
const MACHINES_TRIED: usize = 2;

pub fn is_live(server: &ServerState, node: &str) -> bool {
    server.heartbeats.silence(node, Instant::now()).is_some_and(|silence| silence < SILENCE_MAX)
}

pub fn node_names(server: &ServerState) -> Vec<String> {
    server.view.read().nodes.iter().map(|(key, _)| key.name.clone()).collect()
}

pub fn internal_ip(node: &Node) -> Option<IpAddr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    addresses.iter().find(|address| address.type_ == "InternalIP")?.address.parse().ok()
}

fn osd_addresses(view: &View, spec: &Spec) -> BTreeMap<String, IpAddr> {
    let names = spec.osds.iter().map(|osd| &osd.daemon.node);
    names.filter_map(|name| Some((name.clone(), internal_ip(view.nodes.get(&Key::new("", name))?)?))).collect()
}

pub async fn call<Q: Serialize, R: DeserializeOwned>(
    server: &ServerState,
    node: &str,
    route: &Route<Q, R>,
    request: &Q,
) -> Result<R> {
    call_within(CALL_TIMEOUT, server, node, route, request).await
}

async fn call_within<Q: Serialize, R: DeserializeOwned>(
    limit: Duration,
    server: &ServerState,
    node: &str,
    route: &Route<Q, R>,
    request: &Q,
) -> Result<R> {
    let mut response = Box::pin(node::call(server, node, route, request));
    let started = Instant::now();

    loop {
        ensure!(is_live(server, node), "node {node} sends no heartbeats; see `skiff get nodes`");
        ensure!(started.elapsed() < limit, "node {node} did not respond within {} s", limit.as_secs());

        if let Ok(response) = tokio::time::timeout(POLL_INTERVAL, &mut response).await {
            return response;
        }
    }
}

/// Calls Ceph through a storage machine.
pub async fn call_any<Q: Serialize, R: DeserializeOwned>(
    server: &ServerState,
    spec: &Spec,
    route: &Route<Q, R>,
    request: &Q,
) -> Result<R> {
    let mut seen = BTreeSet::new();
    let mut nodes: Vec<_> =
        spec.daemons().map(|daemon| &daemon.node).filter(|node| seen.insert(*node) && is_live(server, node)).collect();
    nodes.sort_by_key(|node| server.view.read().is_excluded_from_storage(node));

    let mut failure = anyhow!("no storage machine sends heartbeats");
    for node in nodes.into_iter().take(MACHINES_TRIED) {
        match call(server, node, route, request).await {
            Ok(response) => return Ok(response),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Calls up to `count` storage machines other than `except` at once, until one response passes `check`.
pub async fn call_others<Q: Serialize, R: DeserializeOwned>(
    server: &ServerState,
    except: &str,
    route: &Route<Q, R>,
    request: &Q,
    count: usize,
    check: fn(R) -> Result<()>,
) -> Result<()> {
    let view = server.view.read();
    let mut others = Vec::from_iter(view.storage_machines());
    others.retain(|node| node != except && is_live(server, node));
    others.sort_by_key(|node| view.is_excluded_from_storage(node));
    ensure!(!others.is_empty(), "no other storage machine sends heartbeats");

    let mut calls = Vec::new();
    for node in others.iter().take(count) {
        calls.push(Box::pin(async move { check(call(server, node, route, request).await?) }));
    }
    select_ok(calls).await.map(drop)
}

/// Sends every node the spec, and returns [`World::nodes`].
pub async fn sync(
    server: &ServerState,
    spec: &Spec,
    limit: Duration,
) -> BTreeMap<String, Option<Result<NodeReport, String>>> {
    let names = node_names(server);
    let addresses = osd_addresses(&server.view.read(), spec);

    let reports = names.iter().map(|node| async {
        let nodes = if spec.has_daemon_on(node) { names.clone() } else { Vec::new() };
        let request = SyncRequest { spec: spec.for_node(node), nodes, addresses: addresses.clone() };
        let report = call_within(limit, server, node, &routes::SYNC, &request).await;
        (node.clone(), is_live(server, node).then(|| report.map_err(|error| format!("{error:#}"))))
    });
    join_all(reports).await.into_iter().collect()
}

/// Sends every node the spec, and collects their state and Ceph's.
pub async fn gather(server: &ServerState, spec: Spec) -> World {
    let nodes = sync(server, &spec, CALL_TIMEOUT).await;

    let ceph = match spec.phase {
        Phase::Disabling => Err(anyhow!("replicated storage is being disabled")),
        _ => call_any(server, &spec, &routes::OBSERVE, &()).await,
    };
    let excluded = exclusions::current(&server.view.read());
    World { spec, nodes, ceph: ceph.map_err(|error| format!("{error:#}")), excluded }
}

pub async fn survey(server: &ServerState, machine: Machine) -> Result<Candidate> {
    let node = &machine.node;
    ensure!(node_names(server).contains(node), "there is no node {node:?}; see `skiff get nodes`");
    let survey = call(server, node, &routes::SURVEY, &machine.disk).await?;

    let before = UNIX_EPOCH.elapsed()?.as_secs_f64();
    let node_time = call(server, node, &routes::CLOCK, &()).await?;
    let after = UNIX_EPOCH.elapsed()?.as_secs_f64();

    Ok(Candidate { machine, survey, skew_seconds: (before - node_time).max(node_time - after).max(0.0) })
}
