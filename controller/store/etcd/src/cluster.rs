//! etcd's Cluster service, plus Skiff's Members service for changing several voters at once.
//!
//! A member added as a voter is listed immediately, but votes only once it has caught up, so a member that never starts
//! cannot break quorum.

use crate::api::EtcdApi;
use crate::error;
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_store::{Error, Member, MemberChange};
use tonic::{Request, Response, Status};

/// Converts etcd's peer URLs to the single address that a store peer has.
fn address(urls: &[String]) -> Result<String, Status> {
    let first = urls.first().ok_or_else(error::bad_urls)?;
    let rest = first.strip_prefix("http://").or_else(|| first.strip_prefix("https://")).ok_or_else(error::bad_urls)?;
    let rest = rest.trim_end_matches('/');
    match rest.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(rest.to_owned()),
        _ => Err(error::bad_urls()),
    }
}

fn member(member: &Member) -> pb::Member {
    let urls = |text: &str| -> Vec<String> {
        let urls = text.split(',').filter(|url| !url.is_empty());
        urls.map(|url| if url.contains("://") { url.to_owned() } else { format!("http://{url}") }).collect()
    };
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: urls(&member.peer_addr),
        client_urls: if member.name.is_empty() { Vec::new() } else { urls(&member.client_addr) },
        is_learner: member.learner,
    }
}

impl EtcdApi {
    fn member_list(&self) -> Vec<pb::Member> {
        self.store.members().iter().map(member).collect()
    }
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for EtcdApi {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let request = request.into_inner();
        let id = skiff_store::new_id();
        let record = Member {
            id,
            name: String::new(),
            peer_addr: address(&request.peer_urls)?,
            client_addr: String::new(),
            learner: request.is_learner,
            key_hash: String::new(),
        };

        self.store.change_members(MemberChange::Add(record)).await.map_err(error::status)?;

        let members = self.member_list();
        let member = members.iter().find(|member| member.id == id).cloned();
        Ok(Response::new(pb::MemberAddResponse { header: self.header(), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.store.change_members(MemberChange::Remove(request.into_inner().id)).await.map_err(error::status)?;
        Ok(Response::new(pb::MemberRemoveResponse { header: self.header(), members: self.member_list() }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let request = request.into_inner();
        let record = Member {
            id: request.id,
            name: String::new(),
            peer_addr: address(&request.peer_urls)?,
            client_addr: String::new(),
            learner: false,
            key_hash: String::new(),
        };

        self.store.change_members(MemberChange::Update(record)).await.map_err(error::status)?;
        Ok(Response::new(pb::MemberUpdateResponse { header: self.header(), members: self.member_list() }))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        if request.into_inner().linearizable {
            self.store.barrier().await.map_err(error::status)?;
        }
        Ok(Response::new(pb::MemberListResponse { header: self.header(), members: EtcdApi::member_list(self) }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.store.change_members(MemberChange::Promote(request.into_inner().id)).await.map_err(error::status)?;
        Ok(Response::new(pb::MemberPromoteResponse { header: self.header(), members: self.member_list() }))
    }
}

#[tonic::async_trait]
impl skiff_proto::store::members_server::Members for EtcdApi {
    async fn set_voters(
        &self,
        request: Request<skiff_proto::store::Voters>,
    ) -> Result<Response<skiff_proto::store::Empty>, Status> {
        let changed = self.store.change_members(MemberChange::Voters(request.into_inner().ids)).await;
        changed.map_err(|error| match error {
            // etcd's fixed messages for these errors are less informative.
            Error::Member { id: 0, problem, .. } => Status::failed_precondition(problem),
            Error::Member { id, problem, .. } => Status::failed_precondition(format!("member {id:x}: {problem}")),
            other => error::status(other),
        })?;
        Ok(Response::new(skiff_proto::store::Empty {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_come_from_urls() {
        for (url, expected) in [
            ("http://10.0.0.1:2380", Some("10.0.0.1:2380")),
            ("https://db-1:2380/", Some("db-1:2380")),
            ("10.0.0.1:2380", None),
            ("http://10.0.0.1", None),
            ("unix://x:1", None),
        ] {
            assert_eq!(address(&[url.to_owned()]).ok().as_deref(), expected, "{url}");
        }

        assert!(address(&[]).is_err());
    }
}
