//! The node's key for WireGuard: made here, published on its Node, and exchanged when it is old or somebody takes it off.
//!
//! The next key is used when the node hears of it from the servers, which is when the others do. While no server answers, the last one goes on.

use super::Options;
use super::link::Link;
use super::requests::request;
use anyhow::Context as _;
use k8s_openapi::api::core::v1::Node;
use skiff_daemon::supervise;
use skiff_network::encrypted::keys::{Pair, verified};
use skiff_network::{Network, Overlay};
use skiff_types::keys::WIREGUARD_KEY;
use std::time::Duration;

/// Every node hears of each new key. Those of sessions are exchanged every two minutes anyway.
const KEY_LIFE: Duration = Duration::from_secs(7 * 24 * 3600);
const LOOK_EVERY: Duration = Duration::from_secs(3600);
const RETRY: Duration = Duration::from_secs(3);
const CURRENT: &str = "wireguard.key";
const NEXT: &str = "wireguard.next.key";

#[derive(Debug, PartialEq)]
enum Step {
    Rest,
    PublishNext,
    UseNext,
}

/// All three as they are published.
fn step(published: Option<&str>, current: Option<&str>, next: Option<&str>, age: Duration) -> Step {
    match next {
        Some(_) if next == published => Step::UseNext,
        None if current.is_some() && current == published && age < KEY_LIFE => Step::Rest,
        _ => Step::PublishNext,
    }
}

fn claim_of(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(WIREGUARD_KEY)
}

/// The key that a node has shown to be its own.
pub fn key_of(node: &Node) -> Option<[u8; 32]> {
    verified(claim_of(node)?, node.metadata.name.as_ref()?)
}

/// Does nothing where the overlay is not encrypted.
pub async fn start(options: &Options, link: &Link, network: &Network) -> anyhow::Result<()> {
    if options.network.overlay() != Overlay::Wireguard {
        return Ok(());
    }
    if network.encrypts_itself().await? {
        let message = "this kernel has no WireGuard, so the agent encrypts: that is slower, and nothing passes between this node's pods and others' while the agent is down";
        tracing::warn!("{message}");
        link.warn("WireGuardInUserspace", message.into());
    } else {
        tracing::info!("the kernel's WireGuard encrypts what pods send to other nodes");
    }
    if let Some(current) = Pair::load(&link.dir().join(CURRENT)) {
        network.set_key(&current).await?;
    }
    let (link, network, node) = (link.clone(), network.clone(), options.node.clone());
    tokio::spawn(supervise::forever("encryption", move || keep(link.clone(), network.clone(), node.clone())));
    Ok(())
}

async fn keep(link: Link, network: Network, node: String) {
    let (mut tables, own) = (link.tables(), (String::new(), node.clone()));
    while tables.wait_for(|now| now.nodes.get(&own).is_some()).await.is_ok() {
        let published = tables.borrow().nodes.get(&own).and_then(|node| claim_of(node).cloned());
        let pause = act(&link, &network, &node, published.as_deref()).await.unwrap_or_else(|error| {
            tracing::warn!("this node's key for WireGuard could not be exchanged, trying again: {error:#}");
            RETRY
        });
        let another = tables.wait_for(|now| now.nodes.get(&own).and_then(|node| claim_of(node)) != published.as_ref());
        let _ = tokio::time::timeout(pause, another).await;
    }
}

/// One step, and when to look again at the latest.
async fn act(link: &Link, network: &Network, node: &str, published: Option<&str>) -> anyhow::Result<Duration> {
    let [current, next] = [CURRENT, NEXT].map(|name| link.dir().join(name));
    let claim = |file| Pair::load(file).map(|pair| pair.claim(node));
    let age = current.metadata().and_then(|file| file.modified()).ok().and_then(|made| made.elapsed().ok());
    match step(published, claim(&current).as_deref(), claim(&next).as_deref(), age.unwrap_or_default()) {
        Step::Rest => return Ok(LOOK_EVERY),
        Step::PublishNext => {
            let pair = Pair::load(&next).map_or_else(|| Pair::make(&next), Ok)?;
            let patch = serde_json::json!({"metadata": {"annotations": {WIREGUARD_KEY: pair.claim(node)}}});
            request(link, "PATCH", &format!("/api/v1/nodes/{node}"), &patch).await.map_err(anyhow::Error::msg)?;
        }
        Step::UseNext => {
            network.set_key(&Pair::load(&next).context("the next key is gone")?).await?;
            std::fs::rename(&next, &current).with_context(|| format!("replacing {}", current.display()))?;
            tracing::info!("this node has a new key for WireGuard");
        }
    }
    Ok(RETRY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_used_when_the_others_hear_of_it() {
        let (a, b, young) = (Some("a"), Some("b"), Duration::ZERO);
        let check = |published, current, next, age, expect| assert_eq!(step(published, current, next, age), expect);
        check(None, None, None, young, Step::PublishNext);
        check(a, a, None, young, Step::Rest);
        check(a, a, None, KEY_LIFE, Step::PublishNext);
        check(a, a, b, young, Step::PublishNext);
        check(b, a, b, KEY_LIFE, Step::UseNext);
        check(None, a, None, young, Step::PublishNext);
        check(b, a, None, young, Step::PublishNext);
    }
}
