//! The target of a port-forward request (`PodRoute`): the pod, its node and the connector to the node agent, for both
//! WebSocket and SPDY clients.

use crate::protocol::memory_budget::{Account, Reservation, cost};
use crate::protocol::node::{NodeConnector, NodeRequest, NodeStream, Target};
use skiff_api::status::Status;
use std::sync::Arc;

/// A pod's node and connector.
pub struct PodRoute {
    pub nodes: Arc<dyn NodeConnector>,
    pub node: String,
    pub target: Target,
    pub account: Account,
}

impl PodRoute {
    /// Opens one connection to a port. The reservation covers its buffers.
    pub async fn connect(&self, port: u16) -> Result<(NodeStream, Reservation), Status> {
        let reservation = self.account.reserve(cost::NODE_DUPLEX).await?;
        let request = NodeRequest::PortForward { target: self.target.clone(), port };
        Ok((self.nodes.open(&self.node, request).await?, reservation))
    }
}

/// Parses the final status of a node's stream.
pub fn parse_final_status(status: &[u8]) -> Result<(), Status> {
    match skiff_json::from_slice::<Status>(status) {
        Ok(status) if status.status == "Success" => Ok(()),
        Ok(status) => Err(status),
        Err(_) => Err(Status::internal_error(String::from_utf8_lossy(status))),
    }
}
