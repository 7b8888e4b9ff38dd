//! Server membership administration: listing and permanent removal.
//!
//! The other servers reject a removed server's key (see the store's `role`). It has had the CA key, though, so rotate
//! the CA too if it may be compromised.

use crate::ServerState;
use skiff_client::grpc;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_store::{Error, KeyRange, Member, MemberChange, MemberId, Op, RangeRequest, Txn};
use std::time::Duration;

/// How long a server may take to respond before it is listed as down.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Followed by the name or ID of a server whose removal was requested. `skiff uninstall` removes a server too, so a
/// second removal succeeds, while a mistyped name does not.
const REMOVED_KEYS: &str = "/skiff/cluster/removed-servers/";

fn failed(error: Error) -> NodeApiError {
    match error {
        Error::Member { problem, .. } => NodeApiError::Rejected(problem),
        other => NodeApiError::Unavailable(other.to_string()),
    }
}

/// Lists the members and whether each API responds. Without a quorum, when the list is needed most, it comes from local
/// state.
pub async fn list(server: &ServerState) -> pb::MemberList {
    let store = &server.store;
    let is_current = matches!(tokio::time::timeout(RESPONSE_TIMEOUT, store.barrier()).await, Ok(Ok(())));
    let leader = store.leadership().borrow().leader.filter(|_| is_current);
    let described = store.members().into_iter().map(async |member| {
        let is_up = member.id == store.id() || responds(server, &member.client_addr).await;
        describe_member(&member, leader, is_up)
    });
    let mut members = futures_util::future::join_all(described).await;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    pb::MemberList { members }
}

pub fn progress(server: &ServerState) -> pb::Progress {
    let version = skiff_base::version::version().into();
    let virtual_ip = Some(server.virtual_ip.own.borrow().clone());
    pb::Progress { version, virtual_ip, applied_index: server.store.status().applied_index }
}

/// Whether a server responds to a request at all. Every version serves this one from memory, if only to deny it.
async fn responds(server: &ServerState, address: &str) -> bool {
    let Ok(channel) = grpc::with_trust(address, server.cluster_ca.trust(), Some(&server.own)) else { return false };
    let mut client = grpc::client(channel);
    match tokio::time::timeout(RESPONSE_TIMEOUT, client.witnesses(pb::NodeNames::default())).await {
        Ok(Ok(_)) => true,
        // A status created locally from a transport error has that error as its source.
        Ok(Err(status)) => std::error::Error::source(&status).is_none(),
        Err(_) => false,
    }
}

fn describe_member(member: &Member, leader: Option<MemberId>, is_up: bool) -> pb::Member {
    let role = match member.learner {
        true => "learner",
        false if Some(member.id) == leader => "leader",
        false => "voter",
    };
    let status = if is_up { "up" } else { "down" }.into();
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        api_addr: member.client_addr.clone(),
        role: role.into(),
        status,
    }
}

pub async fn remove(server: &ServerState, name: &str) -> Result<pb::MemberList, NodeApiError> {
    let store = &server.store;
    store.barrier().await.map_err(failed)?;
    let id = match find(&store.members(), name) {
        Ok(id) => id,
        Err(_) if was_removed(server, name).await? => return Ok(list(server).await),
        Err(problem) => return Err(NodeApiError::Rejected(problem)),
    };

    record_removal(server, id).await;
    let exit_delay = (id == store.id()).then(|| server.delay_exit());
    store.change_members(MemberChange::Remove(id)).await.map_err(failed)?;
    tracing::info!(server = name, "a server was removed from the cluster");
    if exit_delay.is_none() {
        return Ok(list(server).await);
    }
    // This server no longer knows the leader, and the others reject its requests.
    let others = store.members().into_iter().filter(|member| member.id != id);
    let unknown = |member| pb::Member { status: String::new(), ..describe_member(&member, None, false) };
    Ok(pb::MemberList { members: others.map(unknown).collect() })
}

async fn was_removed(server: &ServerState, name: &str) -> Result<bool, NodeApiError> {
    let request = RangeRequest { range: KeyRange::key(format!("{REMOVED_KEYS}{name}")), ..Default::default() };
    Ok(!server.store.range(request).await.map_err(failed)?.kvs.is_empty())
}

/// Runs before the removal, because a server that removes itself cannot write afterwards.
async fn record_removal(server: &ServerState, id: MemberId) {
    let member = server.store.members().into_iter().filter(|member| member.id == id);
    let names = member.flat_map(|member| [member.name, format!("{id:x}")]);
    let success = names.map(|name| Op::put(format!("{REMOVED_KEYS}{name}"), "")).collect();
    if let Err(error) = server.store.txn(Txn { success, ..Txn::default() }).await {
        tracing::warn!("cannot record the removal of member {id:x}: {error}");
    }
}

/// Finds a server by name or ID.
fn find(members: &[Member], name: &str) -> Result<MemberId, String> {
    let matching = members.iter().find(|member| member.name == name || format!("{:x}", member.id) == name);
    matching.map(|member| member.id).ok_or_else(|| {
        let mut names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        format!("the cluster has no server {name:?}; there are {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_server_by_name_or_id() {
        let member = |id, name: &str| Member { id, name: name.into(), ..Default::default() };
        let members = [member(0xa1, "s1"), member(0xb2, "s2")];
        assert_eq!(find(&members, "s2"), Ok(0xb2));
        assert_eq!(find(&members, "a1"), Ok(0xa1));

        let missing = find(&members, "s9").unwrap_err();
        assert!(missing.contains("s1, s2"), "{missing}");
    }
}
