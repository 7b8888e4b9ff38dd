//! Lists and removes the cluster's servers, and rotates its CA.

use crate::addresses::{self, ClusterAddresses};
use crate::api::Api;
use crate::error::Error;
use bytes::Bytes;
use skiff_proto::fleet;

impl Api {
    /// Lists the cluster's servers.
    pub async fn members(&self) -> anyhow::Result<Vec<fleet::Member>> {
        let response = crate::grpc::client(self.grpc()?).members(fleet::MembersRequest {}).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().members)
    }

    /// Removes a server from the cluster and returns the remaining members.
    pub async fn remove_member(&self, name: &str) -> anyhow::Result<Vec<fleet::Member>> {
        let request = fleet::MemberName { name: name.to_owned() };
        let response = crate::grpc::client(self.grpc()?).remove_member(request).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().members)
    }

    /// Runs a CA rotation step (none if `step` is empty) and returns the rotation status.
    pub async fn rotation(&self, step: &str) -> anyhow::Result<fleet::Rotation> {
        let request = fleet::RotationStep { step: step.to_owned() };
        let response = crate::grpc::client(self.grpc()?).rotate_authority(request).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner())
    }

    /// Returns the servers' addresses and the virtual IP. Older servers report neither.
    pub async fn addresses(&self) -> anyhow::Result<ClusterAddresses> {
        match self.call_bytes("GET", addresses::PATH, "", Bytes::new()).await {
            Err(Error::Forbidden(_) | Error::NotFound(_)) => Ok(ClusterAddresses::default()),
            response => Ok(skiff_json::from_slice(&response?)?),
        }
    }
}
