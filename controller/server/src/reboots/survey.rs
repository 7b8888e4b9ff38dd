//! Queries agents and servers about a reboot, and finds the reasons why the cluster cannot spare a machine.

use crate::messaging::{relay, tunnel};
use crate::{ServerState, storage};
use anyhow::{Context as _, Result, ensure};
use axum::body::{Body, to_bytes};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http::{Request, StatusCode};
use k8s_openapi::api::core::v1::Node;
use serde::Deserialize;
use skiff_api::kinds;
use skiff_reconcile::is_node_ready;
use skiff_routes::reboot::PROBE;
use skiff_types::{pod_moves, suspicion};
use skiff_view::{Key, View};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

pub const USER: &str = "system:skiff-reboot";
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
/// `skiff upgrade` renews its Lease every second.
const RENEWAL_WAIT: Duration = Duration::from_secs(3);
const NODES_AT_ONCE: usize = 64;
const RESPONSE_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    pub boot_id: String,
    pub is_needed: bool,
    /// Why the machine must never be rebooted through this node.
    pub obstacle: Option<String>,
}

/// The status of each node, or why it is unknown.
pub type Statuses = BTreeMap<String, Result<NodeStatus, String>>;

async fn call(server: &ServerState, node: &str, request: Request<Body>) -> Result<bytes::Bytes> {
    let exchange = async {
        let (head, body) = tunnel::request(server, node, request).await?.into_parts();
        let body = to_bytes(body, RESPONSE_BYTES_MAX).await?;

        ensure!(head.status != StatusCode::NOT_FOUND, "its agent runs an older release; run `skiff upgrade`");
        ensure!(head.status.is_success(), "{}", String::from_utf8_lossy(&body));
        Ok(body)
    };
    timeout(NODE_TIMEOUT, exchange).await.ok().context("its agent does not respond")?
}

pub async fn status(server: &ServerState, node: &str) -> Result<NodeStatus, String> {
    let query = async {
        let body = call(server, node, Request::get("/reboot").body(Body::empty())?).await?;
        anyhow::Ok(skiff_json::from_slice::<NodeStatus>(&body)?)
    };
    let mut status = query.await.map_err(|error| format!("{error:#}"))?;

    let view = server.view.read();
    let mut others = view.nodes.iter().filter(|(key, _)| key.name != node);
    let twin = others.find(|(_, other)| boot_id(other) == Some(&status.boot_id));
    status.obstacle = status.obstacle.or(twin.map(|(key, _)| format!("it shares its machine with node {}", key.name)));
    Ok(status)
}

pub async fn statuses(server: &ServerState, nodes: Vec<String>) -> Statuses {
    let query = |node: String| async move {
        let status = status(server, &node).await;
        (node, status)
    };
    stream::iter(nodes).map(query).buffer_unordered(NODES_AT_ONCE).collect().await
}

pub async fn request_reboot(server: &ServerState, node: &str, boot_id: &str) -> Result<()> {
    call(server, node, Request::post(format!("/reboot/{boot_id}")).body(Body::empty())?).await.map(drop)
}

pub fn node_names(view: &View) -> Vec<String> {
    view.nodes.iter().map(|(key, _)| key.name.clone()).collect()
}

fn boot_id(node: &Node) -> Option<&str> {
    Some(&node.status.as_ref()?.node_info.as_ref()?.boot_id)
}

/// Whether the node's status is still from this boot.
pub fn shows_boot(view: &View, name: &str, boot: &str) -> bool {
    view.nodes.get(&Key::new("", name)).is_some_and(|node| boot_id(node) == Some(boot))
}

pub fn is_cordoned(view: &View, name: &str) -> bool {
    view.nodes.get(&Key::new("", name)).is_some_and(|node| pod_moves::is_cordoned(node))
}

fn is_well(node: &Node) -> bool {
    is_node_ready(node) && suspicion::condition(node).is_none_or(|condition| condition.status == "False")
}

pub fn voters(server: &ServerState) -> Vec<String> {
    server.store.members().into_iter().filter(|member| !member.learner).map(|member| member.name).collect()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ServerHealth {
    Well,
    Down,
    /// As the leader, it would not continue the run.
    Older,
}

async fn probe(server: &ServerState, name: &str) -> ServerHealth {
    if name == server.options.name {
        return ServerHealth::Well;
    }

    match timeout(SERVER_TIMEOUT, relay::request(server, name, USER, &PROBE, &())).await {
        Ok(Ok(response)) if response.status().is_success() => ServerHealth::Well,
        Ok(Ok(response)) if response.status() == StatusCode::NOT_FOUND => ServerHealth::Older,
        _ => ServerHealth::Down,
    }
}

/// One or two servers cannot keep a quorum. Then the other one must be well, so that the quorum returns.
fn quorum_objection(voters: &[(String, ServerHealth)], target: &str) -> Option<String> {
    let find = |wanted| voters.iter().find(|(_, health)| *health == wanted).map(|(name, _)| name);
    if let Some(older) = find(ServerHealth::Older) {
        return Some(format!("server {older} runs an older release; run `skiff upgrade`"));
    }

    let down = find(ServerHealth::Down)?;
    let staying = voters.iter().filter(|(name, health)| name != target && *health == ServerHealth::Well).count();
    (staying <= voters.len() / 2).then(|| format!("server {down} is down, so the quorum needs machine {target}"))
}

/// A node that is down counts for nothing once an administrator has cordoned it.
fn node_objection(view: &View, target: &str) -> Option<String> {
    let mut nodes = view.nodes.iter().filter(|(key, _)| key.name == target || !is_cordoned(view, &key.name));
    let name = &nodes.find(|(_, node)| !is_well(node))?.0.name;

    let advice = if name == target { "" } else { "; bring it back, or cordon it to go on without it" };
    Some(format!("node {name} is not Ready{advice}"))
}

/// An interrupted upgrade may leave its Lease behind, and its clock is not this server's.
async fn is_upgrading(server: &ServerState) -> Result<bool> {
    let leases = kinds::by_resource("coordination.k8s.io", "v1", "leases").context("leases are not served")?;
    let client = server.client()?;
    let Some(before) = client.find(&leases, "kube-system", "skiff-upgrade").await? else { return Ok(false) };

    tokio::time::sleep(RENEWAL_WAIT).await;
    Ok(client.find(&leases, "kube-system", "skiff-upgrade").await?.is_some_and(|after| after != before))
}

/// Why the cluster cannot spare a machine now.
pub async fn objection(server: &ServerState, target: &str) -> Result<Option<String>> {
    if is_upgrading(server).await? {
        return Ok(Some("`skiff upgrade` is running; try again when it has ended".into()));
    }

    let names = voters(server);
    let healths = join_all(names.iter().map(|name| probe(server, name))).await;
    let voters: Vec<_> = names.into_iter().zip(healths).collect();

    match quorum_objection(&voters, target).or_else(|| node_objection(&server.view.read(), target)) {
        Some(objection) => Ok(Some(objection)),
        None => storage::objection_to_stop(server, target).await,
    }
}

/// What a machine still lacks in its new boot.
pub async fn unreturned(server: &ServerState, name: &str, new_boot_id: &str) -> Option<String> {
    let node = server.view.read().nodes.get(&Key::new("", name)).cloned();
    if !node.is_some_and(|node| boot_id(&node) == Some(new_boot_id) && is_well(&node)) {
        return Some("it has booted, but its node is not Ready".into());
    }

    let is_voter = voters(server).iter().any(|voter| voter == name);
    (is_voter && probe(server, name).await == ServerHealth::Down).then(|| "its server has not caught up".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ServerHealth::{Down, Older, Well};

    #[test]
    fn a_reboot_keeps_the_quorum_wherever_one_can_be_kept() {
        for (healths, target, may_go) in [
            (&[Well][..], "0", true),
            (&[Well, Well], "0", true),
            (&[Well, Down], "0", false),
            (&[Well, Well, Well], "0", true),
            (&[Well, Well, Down], "0", false),
            (&[Well, Well, Down], "agent", true),
            (&[Well, Well, Well, Down], "0", false),
            (&[Well, Well, Well, Well, Down], "0", true),
            (&[Well, Well, Older], "agent", false),
        ] {
            let voters: Vec<_> =
                healths.iter().enumerate().map(|(index, health)| (index.to_string(), *health)).collect();
            assert_eq!(quorum_objection(&voters, target).is_none(), may_go, "{target} of {healths:?}");
        }
    }
}
