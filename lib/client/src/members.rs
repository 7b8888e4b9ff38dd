//! Lists and removes the cluster's servers, and rotates its CA.
//!
//! Older servers have only gRPC calls for this, which accept no credentials but the master certificate.

use crate::api::Api;
use crate::error::{Error, Result};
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
        if let Some(members) = self.if_supported(self.request(&members::LIST, &()).await)? {
            return Ok(members);
        }

        let response = grpc::client(self.grpc()?).members(fleet::MembersRequest {}).await;
        Ok(members_of(response.map_err(|status| self.explain_older(&status))?.into_inner()))
    }

    /// Removes a server from the cluster and returns the remaining members.
    pub async fn remove_member(&self, name: &str) -> anyhow::Result<Vec<Member>> {
        let name = name.to_owned();
        if let Some(members) = self.if_supported(self.request(&members::REMOVE, &name).await)? {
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
        if let Some(rotation) = self.if_supported(response)? {
            return Ok(rotation);
        }

        let request = fleet::RotationStep { step: step.map_or("", Step::as_str).into() };
        let response = grpc::client(self.grpc()?).rotate_authority(request).await;
        Ok(rotation_of(response.map_err(|status| self.explain_older(&status))?.into_inner()))
    }

    /// Returns the servers' addresses and the virtual IP. Older servers report neither.
    pub async fn addresses(&self) -> anyhow::Result<ClusterAddresses> {
        match self.request(&addresses::GET, &()).await {
            Err(Error::Forbidden(_) | Error::NotFound(_)) => Ok(ClusterAddresses::default()),
            response => Ok(response?),
        }
    }

    /// Returns `None` for an older server.
    pub(crate) fn if_supported<T>(&self, response: Result<T>) -> anyhow::Result<Option<T>> {
        match response {
            Err(Error::NotFound(_)) => Ok(None),
            Err(Error::Conflict(status) | Error::Server(status)) => {
                Err(anyhow!(status.message).context(format!("calling the server at {}", self.host())))
            }
            response => Ok(Some(response?)),
        }
    }

    pub(crate) fn explain_older(&self, status: &tonic::Status) -> anyhow::Error {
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
