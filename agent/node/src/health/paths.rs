//! Finds the nodes whose pods this node cannot reach, with one packet to each of a few peers in every round.

use super::latest::publish;
use crate::context::Agent;
use skiff_daemon::polling::next_round;
use skiff_health::observed::INTERVAL;
use skiff_network::Overlay;
use skiff_types::keys::PEER_SAMPLE;
use std::convert::Infallible;
use std::hash::RandomState;
use tokio::sync::watch;

/// The most failing paths that a node keeps probing.
const FAILING_MAX: usize = 32;

pub async fn monitor(agent: &Agent, unreachable: &watch::Sender<Vec<String>>) -> anyhow::Result<Infallible> {
    let options = &agent.options.network;
    if options.no_peer_probes || options.overlay() == Overlay::None || options.cni_dir.is_some() {
        return std::future::pending().await;
    }

    let order = RandomState::new();
    let mut turn = 0;
    loop {
        next_round(INTERVAL).await;
        let peers = agent.routed_peers.borrow().clone().unwrap_or_default();
        let mut names =
            crate::network::probes::sample(peers.iter().map(|peer| peer.name.as_str()).collect(), &order, turn);
        names.extend(unreachable.borrow().iter().take(FAILING_MAX - PEER_SAMPLE).cloned());
        turn += 1;

        let mut silent = if names.is_empty() { names } else { agent.network.unreachable(names).await? };
        silent.sort();
        silent.dedup();
        publish(unreachable, silent);
    }
}
