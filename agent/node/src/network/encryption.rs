//! WireGuard key management. The key is generated locally, published on the Node, and rotated when it is old or its
//! annotation is removed.
//!
//! The node switches to the next key when the servers report it, which is when its peers learn it too. While no server
//! is reachable, the current key stays in use.

use crate::context::Agent;
use crate::link::Link;
use crate::requests::request;
use anyhow::Context as _;
use k8s_openapi::api::core::v1::Node;
use skiff_daemon::tasks::TaskResult;
use skiff_network::Network;
use skiff_network::encrypted::keys::{NodeKeyPair, verified};
use skiff_routing::encryption::Stage;
use skiff_types::keys::WIREGUARD_KEY;
use std::time::Duration;

/// Each rotation is sent to every node. WireGuard rotates session keys every two minutes anyway.
const KEY_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const RETRY: Duration = Duration::from_secs(3);
const CURRENT: &str = "wireguard.key";
const NEXT: &str = "wireguard.next.key";

#[derive(Debug, PartialEq)]
enum RotationStep {
    Idle,
    PublishNext,
    UseNext,
}

/// Chooses the next rotation step. All three keys are in their published form.
fn step(published: Option<&str>, current: Option<&str>, next: Option<&str>, age: Duration) -> RotationStep {
    match next {
        Some(_) if next == published => RotationStep::UseNext,
        None if current.is_some() && current == published && age < KEY_LIFETIME => RotationStep::Idle,
        _ => RotationStep::PublishNext,
    }
}

fn claim_of(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(WIREGUARD_KEY)
}

/// Returns a node's public key if its proof of ownership is valid.
pub fn key_of(node: &Node) -> Option<[u8; 32]> {
    verified(claim_of(node)?, node.metadata.name.as_ref()?)
}

/// Puts the stored key to use. Does nothing without WireGuard.
pub async fn load_key(agent: &Agent) -> anyhow::Result<()> {
    let Agent { encryption, link, network, .. } = agent;
    if *encryption.stage.borrow() == Stage::Clear {
        return Ok(());
    }

    if network.uses_userspace_wireguard().await? {
        let message = "this kernel has no WireGuard, so the agent encrypts in userspace: this is slower, and cross-node pod traffic stops while the agent is down";
        tracing::warn!("{message}");
        link.warn("WireGuardInUserspace", message.into());
    } else {
        tracing::info!("using the kernel's WireGuard to encrypt cross-node pod traffic");
    }

    if let Some(current) = NodeKeyPair::load(&link.dir().join(CURRENT)) {
        network.set_key(&current).await?;
    }
    Ok(())
}

/// Keeps a key on the Node for as long as this node has a WireGuard device.
pub async fn manage_keys(agent: &Agent) -> TaskResult {
    let mut stage = agent.encryption.stage.subscribe();
    loop {
        let is_clear = *stage.borrow_and_update() == Stage::Clear;
        let work = async { if is_clear { withdraw_key(agent).await } else { rotate_keys(agent).await } };
        tokio::select! {
            result = work => return result,
            changed = stage.changed() => changed?,
        }

        if is_clear {
            load_key(agent).await?;
        }
    }
}

/// `skiff cluster add` takes a key as the sign of an encrypted cluster.
async fn withdraw_key(agent: &Agent) -> TaskResult {
    let mut tables = agent.link.tables();
    let node_key = (String::new(), agent.options.node.clone());
    let path = format!("/api/v1/nodes/{}", agent.options.node);
    let patch = skiff_json::json!({"metadata": {"annotations": {WIREGUARD_KEY: null}}});

    loop {
        tables.wait_for(|tables| tables.nodes.get(&node_key).is_some_and(|node| claim_of(node).is_some())).await?;
        let response = request(&agent.link, "PATCH", &path, &patch).await.map_err(anyhow::Error::msg);
        agent.link.report_round(response.context("could not withdraw this node's WireGuard key"));
        tokio::time::sleep(RETRY).await;
    }
}

async fn rotate_keys(agent: &Agent) -> TaskResult {
    let mut tables = agent.link.tables();
    let node_key = (String::new(), agent.options.node.clone());

    loop {
        tables.wait_for(|tables| tables.nodes.get(&node_key).is_some()).await?;
        let published = tables.borrow().nodes.get(&node_key).and_then(|node| claim_of(node).cloned());
        let step = run_step(&agent.link, &agent.network, &agent.options.node, published.as_deref()).await;
        let delay = agent.link.report_round(step.context("could not rotate this node's WireGuard key"));

        let key_changed =
            tables.wait_for(|tables| tables.nodes.get(&node_key).and_then(|node| claim_of(node)) != published.as_ref());
        if let Ok(changed) = tokio::time::timeout(delay.unwrap_or(RETRY), key_changed).await {
            changed?;
        }
    }
}

/// Runs one rotation step and returns the maximum delay until the next check.
async fn run_step(link: &Link, network: &Network, node: &str, published: Option<&str>) -> anyhow::Result<Duration> {
    let [current_path, next_path] = [CURRENT, NEXT].map(|name| link.dir().join(name));
    let claim = |file| NodeKeyPair::load(file).map(|pair| pair.claim(node));
    let age =
        current_path.metadata().and_then(|file| file.modified()).ok().and_then(|modified| modified.elapsed().ok());

    match step(published, claim(&current_path).as_deref(), claim(&next_path).as_deref(), age.unwrap_or_default()) {
        RotationStep::Idle => return Ok(CHECK_INTERVAL),
        RotationStep::PublishNext => {
            let pair = NodeKeyPair::load(&next_path).map_or_else(|| NodeKeyPair::generate(&next_path), Ok)?;
            let patch = skiff_json::json!({"metadata": {"annotations": {WIREGUARD_KEY: pair.claim(node)}}});
            request(link, "PATCH", &format!("/api/v1/nodes/{node}"), &patch).await.map_err(anyhow::Error::msg)?;
        }
        RotationStep::UseNext => {
            network.set_key(&NodeKeyPair::load(&next_path).context("the next key is missing")?).await?;
            std::fs::rename(&next_path, &current_path)
                .with_context(|| format!("replacing {}", current_path.display()))?;
            tracing::info!("rotated this node's WireGuard key");
        }
    }
    Ok(RETRY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_next_key_once_published() {
        let a = Some("a");
        let b = Some("b");
        let fresh = Duration::ZERO;
        let check = |published, current, next, age, expected| assert_eq!(step(published, current, next, age), expected);

        check(None, None, None, fresh, RotationStep::PublishNext);
        check(a, a, None, fresh, RotationStep::Idle);
        check(a, a, None, KEY_LIFETIME, RotationStep::PublishNext);
        check(a, a, b, fresh, RotationStep::PublishNext);
        check(b, a, b, KEY_LIFETIME, RotationStep::UseNext);
        check(None, a, None, fresh, RotationStep::PublishNext);
        check(b, a, None, fresh, RotationStep::PublishNext);
    }
}
