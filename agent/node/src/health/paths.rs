//! Finds the nodes whose pods this node cannot reach, with one packet to each of a few peers in every round. While
//! that lasts, this node prefers the endpoints on other nodes. One node's finding thus affects only its own traffic.

use super::latest::publish;
use crate::context::Agent;
use skiff_daemon::polling::next_round;
use skiff_failover::cut_off::is_cut_off;
use skiff_health::observed::INTERVAL;
use skiff_network::Overlay;
use skiff_types::keys::PEER_SAMPLE;
use std::collections::BTreeSet;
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
        let tables = agent.link.tables().borrow().clone();
        let marked =
            tables.nodes.values().filter(|node| is_cut_off(node)).filter_map(|node| node.metadata.name.clone());
        names.extend(marked.take(FAILING_MAX));
        turn += 1;

        let mut silent = if names.is_empty() { names } else { agent.network.unreachable(names).await? };
        silent.sort();
        silent.dedup();

        // One round may fail because a peer has only just joined.
        let lasting: BTreeSet<_> = silent.iter().filter(|name| unreachable.borrow().contains(*name)).cloned().collect();
        if *agent.unreachable_nodes.borrow() != lasting {
            tracing::info!(nodes = ?lasting, "the nodes whose pod addresses do not respond have changed");
            agent.unreachable_nodes.send_replace(lasting);
        }
        publish(unreachable, silent);
    }
}
