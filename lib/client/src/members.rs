//! Lists and removes the cluster's servers, and rotates its CA.
//!
//! COMPAT(0.4): those servers list and remove members only by gRPC, which accepts no credentials but the master
//! certificate. It is needed to remove a lost server before an upgrade.

use crate::api::Api;
use crate::error::{Error, Result, ResultExt as _};
use crate::grpc;
use anyhow::anyhow;
use serde::de::DeserializeOwned;
use skiff_proto::fleet;
use skiff_routes::addresses::{self, ClusterAddresses};
use skiff_routes::ca::{self, Rotation, Step};
use skiff_routes::members::{self, Member};

impl Api {
    /// Lists the cluster's servers.
    pub async fn members(&self) -> anyhow::Result<Vec<Member>> {
        if let Some(members) = self.plain(self.request(&members::LIST, &()).await.if_supported())? {
            return Ok(members);
        }

        let response = grpc::client(self.grpc()?).members(fleet::MembersRequest {}).await;
        Ok(members_of(response.map_err(|status| self.explain_older(&status))?.into_inner()))
    }

    /// Removes a server from the cluster and returns the remaining members.
    pub async fn remove_member(&self, name: &str) -> anyhow::Result<Vec<Member>> {
        let name = name.to_owned();
        if let Some(members) = self.plain(self.request(&members::REMOVE, &name).await.if_supported())? {
            return Ok(members);
        }

        let response = grpc::client(self.grpc()?).remove_member(fleet::MemberName { name }).await;
        Ok(members_of(response.map_err(|status| self.explain_older(&status))?.into_inner()))
    }

    /// Runs a step of a CA rotation, if one is given, and returns the rotation's status.
    pub async fn rotation(&self, step: Option<Step>) -> anyhow::Result<Rotation> {
        let response = match step {
            Some(step) => self.request(&ca::ROTATE, &step).await,
            None => self.request(&ca::STATUS, &()).await,
        };
        self.plain(response)
    }

    /// Returns the servers' addresses and the virtual IP. COMPAT(0.2): those servers report neither.
    pub async fn addresses(&self) -> anyhow::Result<ClusterAddresses> {
        Ok(self.request(&addresses::GET, &()).await.if_supported()?.unwrap_or_default())
    }

    /// Reduces the server's own explanation of a failure to its message.
    pub(crate) fn plain<T>(&self, response: Result<T>) -> anyhow::Result<T> {
        match response {
            Err(Error::Conflict(status) | Error::Server(status)) => {
                Err(anyhow!(status.message).context(format!("calling the server at {}", self.host())))
            }
            response => Ok(response?),
        }
    }

    fn explain_older(&self, status: &tonic::Status) -> anyhow::Error {
        if !matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::PermissionDenied) {
            return grpc::status_to_error(self.host(), status);
        }

        anyhow!(
            "the server at {} runs an older release, which accepts only a server's admin.kubeconfig for this; use that, \
             or run `skiff upgrade`",
            self.current_host()
        )
    }
}

/// Converts the response of a gRPC call to that of its route.
pub fn members_of(list: fleet::MemberList) -> Vec<Member> {
    let members = list.members.into_iter().map(|fleet::Member { id, name, api_addr, role, status }| Member {
        id,
        name,
        api_addr,
        role: variant(role).unwrap_or_default(),
        status: variant(status).unwrap_or_default(),
    });
    members.collect()
}

/// Converts the response of a gRPC call to that of its route.
pub fn rotation_of(fleet::Rotation { step, old, new, waiting, bundle }: fleet::Rotation) -> Rotation {
    Rotation { step: variant(step), old, new, waiting, bundle }
}

/// gRPC has an empty string for an absent value.
fn variant<T: DeserializeOwned>(name: String) -> Option<T> {
    if name.is_empty() { None } else { skiff_json::from_value(name.into()).ok() }
}
