//! The target of a port-forward request (`PodRoute`): the pod, its node and the connector to the node agent, for both
//! WebSocket and SPDY clients.

use crate::protocol::node::{NodeConnector, Target};
use skiff_api::status::Status;
use std::sync::Arc;

/// A pod's node and connector.
pub struct PodRoute {
    pub nodes: Arc<dyn NodeConnector>,
    pub node: String,
    pub target: Target,
}

/// Parses the final status of a node's stream.
pub fn parse_final_status(status: &[u8]) -> Result<(), Status> {
    match skiff_json::from_slice::<Status>(status) {
        Ok(status) if status.status == "Success" => Ok(()),
        Ok(status) => Err(status),
        Err(_) => Err(Status::internal_error(String::from_utf8_lossy(status))),
    }
}
