//! What extra services need from the API server besides its objects.

use crate::components::admission::deployers::{Excess, stored_excesses};
use crate::outbound::dialer::DialTarget;
use crate::outbound::relay;
use crate::server::ApiServer;
use crate::storage::encode::Stored;
use crate::storage::errors;
use crate::storage::keys;
use axum::body::Body;
use axum::response::Response;
use http::Request;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_store::{KeyRange, RangeRequest, Revision};

impl ApiServer {
    /// Sends a request to the kubelet API of a node. The caller has authorized it.
    pub async fn request_node(&self, node: &str, request: Request<Body>) -> Result<Response, Status> {
        let connection = self.state.dialer.dial(&DialTarget::Node { name: node.into() }).await?;
        relay::exchange(connection, request).await.map_err(Status::service_unavailable)
    }

    /// The stored objects that the credentials of their namespaces could not create.
    pub async fn beyond_credentials(&self) -> Result<Vec<Excess>, Status> {
        stored_excesses(&self.state.context).await
    }

    /// A namespace, and the revision that created it. The read is linearizable.
    pub async fn namespace_with_origin(&self, name: &str) -> Result<(Value, Revision), Status> {
        let key = keys::object_of("", "namespaces", "", name);
        let request = RangeRequest { range: KeyRange::key(key.into_bytes()), ..Default::default() };
        let response = self.state.store.range(request).await.map_err(errors::store_status)?;

        let found = response.kvs.first().ok_or_else(|| Status::not_found("", "namespaces", name))?;
        Ok((Stored::of(found).decode(), found.create_revision))
    }
}
