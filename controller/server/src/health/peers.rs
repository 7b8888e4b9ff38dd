//! Polls the other servers for their measurements of themselves.

use crate::ServerState;
use crate::state::features::Health;
use crate::state::health_inputs::{Peer, Peers};
use anyhow::Context as _;
use futures_util::future::join_all;
use jiff::Timestamp;
use skiff_client::grpc;
use skiff_daemon::polling::next_round;
use skiff_daemon::tasks::TaskResult;
use skiff_health::observed::{INTERVAL, ServerHealth};
use skiff_health::received::Received;
use skiff_health_controller::SILENCE;
use skiff_proto::fleet as pb;
use skiff_store::Member;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// While a server is newly silent, so that one lost request does not make it count as down.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(server: Arc<Health>) -> TaskResult {
    let inputs = &server.health_inputs;
    // Only the connections that have just worked, by address.
    let mut channels = BTreeMap::<String, Channel>::new();

    loop {
        let before = inputs.peers.borrow().clone();
        let others: Vec<_> =
            server.store.members().into_iter().filter(|member| member.id != server.store.id()).collect();
        let polls = others
            .iter()
            .map(|member| poll(&server, member, channels.remove(&member.client_addr), before.get(&member.id)));
        let polled = join_all(polls).await;

        channels.clear();
        let mut peers = Peers::new();
        for (member, (peer, channel)) in others.into_iter().zip(polled) {
            channels.extend(channel.map(|channel| (member.client_addr, channel)));
            peers.insert(member.id, peer);
        }

        let is_unsettled = |peer: &Peer| matches!(peer, Peer::SilentSince(since) if since.elapsed() < 2 * SILENCE);
        let has_returned = |(id, peer): (_, &Peer)| {
            matches!(peer, Peer::Reports(_)) && !matches!(before.get(id), Some(Peer::Reports(_)))
        };
        let should_retry = peers.values().any(is_unsettled);
        let has_news = should_retry || peers.iter().any(has_returned);

        inputs.peers.send_replace(peers);
        if has_news {
            inputs.refresh.notify_one();
        }
        next_round(if should_retry { RETRY_INTERVAL } else { INTERVAL }).await;
    }
}

/// A server that does not respond is no error of this task.
async fn poll(
    server: &ServerState,
    member: &Member,
    channel: Option<Channel>,
    before: Option<&Peer>,
) -> (Peer, Option<Channel>) {
    let started = Instant::now();

    match query(server, member, channel).await {
        Ok((Some(health), channel)) => {
            let offset = health.now.duration_since(Timestamp::now());
            let earlier = if let Some(Peer::Reports(earlier)) = before { Some(earlier) } else { None };
            (Peer::Reports(Received::after(earlier, health, offset, Instant::now())), Some(channel))
        }
        Ok((None, channel)) => (Peer::Older, Some(channel)),
        Err(error) => {
            tracing::debug!(server = member.name, "cannot read the server's health: {error:#}");
            (Peer::SilentSince(if let Some(Peer::SilentSince(since)) = before { *since } else { started }), None)
        }
    }
}

async fn query(
    server: &ServerState,
    member: &Member,
    channel: Option<Channel>,
) -> anyhow::Result<(Option<ServerHealth>, Channel)> {
    let channel = match channel {
        Some(channel) => channel,
        None => grpc::with_trust(&member.client_addr, server.cluster_ca.trust(), Some(&server.own))?,
    };

    let mut client = grpc::client(channel.clone());
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.member_health(pb::MembersRequest {})).await;
    match response.context("no response")? {
        Ok(health) => Ok((Some(skiff_json::from_slice(&health.into_inner().json)?), channel)),
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok((None, channel)),
        Err(status) => Err(status.into()),
    }
}
