//! The servers of the cluster, for an administrator: who they are, and taking one out for good.
//!
//! A server that was taken out is nobody from then on: the others know its key as a removed one (see the store's `role`). It has had the authority's key, though, so
//! where it may be in wrong hands the authority is exchanged, too.

use super::Shared;
use skiff_client::grpc;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_store::{Error, Member, MemberChange, MemberId};
use std::time::Duration;

/// How long a server may take to respond before it is listed as down.
const RESPONSE_MAX: Duration = Duration::from_secs(2);

fn failed(error: Error) -> NodeApiError {
    match error {
        Error::Member { problem, .. } => NodeApiError::Refused(problem),
        other => NodeApiError::Unavailable(other.to_string()),
    }
}

/// The members, each with whether its API responds. Without a quorum the list is this server's own, which is when it is needed most.
pub async fn list(shared: &Shared) -> pb::MemberList {
    let store = &shared.store;
    let is_current = matches!(tokio::time::timeout(RESPONSE_MAX, store.barrier()).await, Ok(Ok(())));
    let leader = store.leadership().borrow().leader.filter(|_| is_current);
    let described = store.members().into_iter().map(async |member| {
        let is_up = member.id == store.id() || responds(shared, &member.client_addr).await;
        record(&member, leader, is_up)
    });
    let mut members = futures_util::future::join_all(described).await;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    pb::MemberList { members }
}

/// Whether a server responds to a request at all. Every version serves this one from memory, if only to deny it.
async fn responds(shared: &Shared, address: &str) -> bool {
    let Ok(channel) = grpc::trusting(address, shared.authority.trust(), Some(&shared.own)) else { return false };
    let mut client = grpc::client(channel);
    match tokio::time::timeout(RESPONSE_MAX, client.witnesses(pb::NodeNames::default())).await {
        Ok(Ok(_)) => true,
        // A status that this side made of a transport error has that as its source.
        Ok(Err(status)) => std::error::Error::source(&status).is_none(),
        Err(_) => false,
    }
}

fn record(member: &Member, leader: Option<MemberId>, is_up: bool) -> pb::Member {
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

pub async fn remove(shared: &Shared, name: &str) -> Result<pb::MemberList, NodeApiError> {
    let store = &shared.store;
    store.barrier().await.map_err(failed)?;
    let id = find(&store.members(), name).map_err(NodeApiError::Refused)?;
    store.change_members(MemberChange::Remove(id)).await.map_err(failed)?;
    tracing::info!(server = name, "a server was removed from the cluster");
    Ok(list(shared).await)
}

/// The server of this name or id.
fn find(members: &[Member], name: &str) -> Result<MemberId, String> {
    let found = members.iter().find(|m| m.name == name || format!("{:x}", m.id) == name);
    found.map(|m| m.id).ok_or_else(|| {
        let mut names: Vec<_> = members.iter().map(|m| m.name.as_str()).collect();
        names.sort_unstable();
        format!("the cluster has no server {name:?}; there are {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_by_name_or_id() {
        let member = |id, name: &str| Member { id, name: name.into(), ..Default::default() };
        let members = [member(0xa1, "s1"), member(0xb2, "s2")];
        assert_eq!(find(&members, "s2"), Ok(0xb2));
        assert_eq!(find(&members, "a1"), Ok(0xa1));
        let missing = find(&members, "s9").unwrap_err();
        assert!(missing.contains("s1, s2"), "{missing}");
    }
}
