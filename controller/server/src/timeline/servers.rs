//! The servers' Raft roles, lag and versions, for the dashboard's cluster map.

use crate::ServerState;
use crate::membership::members;
use skiff_client::grpc;
use skiff_proto::fleet as pb;
use skiff_routes::members::{Progress, Role, ServerProgress};
use skiff_store::{Member, MemberId};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

/// A server that takes longer to respond is listed as down.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// All requests within this time share one query of the other servers.
const CACHE_TIME: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct ServerProbe(tokio::sync::Mutex<Cache>);

#[derive(Default)]
struct Cache {
    /// Connections to the servers that responded, by address.
    channels: HashMap<String, Channel>,
    last: Option<(Instant, Progress)>,
}

enum Probed {
    Down,
    /// It responds, but its version does not report its progress.
    Up,
    At(pb::Progress),
}

impl ServerProbe {
    pub async fn report(&self, server: &ServerState) -> Progress {
        let mut cache = self.0.lock().await;
        if let Some((_, report)) = cache.last.as_ref().filter(|(cached_at, _)| cached_at.elapsed() < CACHE_TIME) {
            return report.clone();
        }

        // A server that is ahead of this earlier position has no lag.
        let committed = server.store.status().committed_index;
        let mut members = server.store.members();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let probes =
            members.iter().map(|member| probe(server, member, cache.channels.get(&member.client_addr).cloned()));
        let probed = futures_util::future::join_all(probes).await;
        let leadership = server.store.leadership().borrow().clone();

        cache.channels.clear();
        let mut servers = Vec::new();
        for (member, (probed, channel)) in members.iter().zip(probed) {
            cache.channels.extend(channel.map(|channel| (member.client_addr.clone(), channel)));
            servers.push(describe(member, &probed, leadership.leader, committed));
        }

        let report = Progress { term: leadership.term, servers };
        cache.last = Some((Instant::now(), report.clone()));
        report
    }
}

/// Returns a server's state, and the connection if it works.
async fn probe(server: &ServerState, member: &Member, channel: Option<Channel>) -> (Probed, Option<Channel>) {
    if member.id == server.store.id() {
        return (Probed::At(members::progress(server)), None);
    }

    let connect = || grpc::with_trust(&member.client_addr, server.cluster_ca.trust(), Some(&server.own)).ok();
    let Some(channel) = channel.or_else(connect) else { return (Probed::Down, None) };

    let mut client = grpc::client(channel.clone());
    match tokio::time::timeout(RESPONSE_TIMEOUT, client.member_progress(pb::MembersRequest {})).await {
        Ok(Ok(progress)) => (Probed::At(progress.into_inner()), Some(channel)),
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => (Probed::Up, Some(channel)),
        // A busy server is slow to respond, but still sends Raft messages.
        _ if server.store.is_recently_active(member.id, RESPONSE_TIMEOUT / 2) => (Probed::Up, None),
        _ => (Probed::Down, None),
    }
}

fn describe(member: &Member, probed: &Probed, leader: Option<MemberId>, committed: u64) -> ServerProgress {
    let is_up = !matches!(probed, Probed::Down);
    let role = match member.learner {
        true => Role::Learner,
        false if is_up && Some(member.id) == leader => Role::Leader,
        false => Role::Voter,
    };
    let (lag, version) = match probed {
        Probed::At(progress) => (Some(committed.saturating_sub(progress.applied_index)), progress.version.as_str()),
        Probed::Up | Probed::Down => (None, ""),
    };

    ServerProgress {
        name: member.name.clone(),
        address: member.client_addr.clone(),
        role,
        up: is_up,
        lag,
        version: version.into(),
    }
}
