//! The cluster ID in gRPC metadata, which distinguishes clusters that share a CA.
//!
//! A restore or a recovery keeps all certificates and gives the store a new ID. A server adds its ID to every response,
//! also to a rejection, and rejects a request that names another. COMPAT(0.2): those servers do neither.

use crate::grpc;
use skiff_proto::fleet as pb;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

/// The store's cluster ID in hexadecimal.
pub const ID_HEADER: &str = "skiff-cluster";
/// In responses, `true` while the server knows a leader.
pub const QUORUM_HEADER: &str = "skiff-quorum";

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a server reports about its cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerCluster {
    /// COMPAT(0.2): those servers omit it.
    pub id: Option<String>,
    pub has_quorum: bool,
}

impl ServerCluster {
    pub fn of(response: &MetadataMap) -> ServerCluster {
        let text = |name: &str| response.get(name).and_then(|value| value.to_str().ok());
        ServerCluster { id: text(ID_HEADER).map(str::to_owned), has_quorum: text(QUORUM_HEADER) == Some("true") }
    }
}

pub fn format(id: u64) -> String {
    format!("{id:016x}")
}

/// Queries a server, which needs no quorum to respond. Returns `None` if it is unreachable.
pub async fn probe(channel: Channel) -> Option<ServerCluster> {
    let mut client = grpc::client(channel);
    match tokio::time::timeout(PROBE_TIMEOUT, client.witnesses(pb::NodeNames::default())).await.ok()? {
        Ok(response) => Some(ServerCluster::of(response.metadata())),
        Err(status) => Some(ServerCluster::of(status.metadata())).filter(|cluster| cluster.id.is_some()),
    }
}
