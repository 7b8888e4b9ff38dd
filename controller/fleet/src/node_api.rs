//! The `NodeApi` trait, through which the gRPC service for agents (fleet) turns their reports into API writes. This
//! crate does not depend on the API server.

use futures_util::future::BoxFuture;
use skiff_proto::fleet as pb;
use skiff_view::Resource;

/// Why a report failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NodeApiError {
    /// A permanent rejection, such as a wrong token or a name conflict.
    #[error("{0}")]
    Rejected(String),
    /// A temporary failure that can be retried.
    #[error("{0}")]
    Unavailable(String),
    /// Another machine runs as this node.
    #[error("{0}")]
    Duplicate(String),
}

/// The cluster settings that a node receives when its session starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Welcome {
    pub service_cidr: String,
    pub cluster_cidr: String,
    pub cluster_dns: String,
    pub cluster_domain: String,
    pub servers: Vec<String>,
    /// The trusted CAs, in PEM.
    pub ca: String,
    /// The hash of the issuing CA.
    pub issuer: String,
}

type ApiFuture<T> = BoxFuture<'static, Result<T, NodeApiError>>;

/// The API operations that agents need. `node` is the name in the agent's certificate.
pub trait NodeApi: Send + Sync + 'static {
    /// Records which machine sent a node's heartbeat.
    fn record_instance(&self, node: &str, instance: &str);
    fn join(&self, request: pb::JoinRequest) -> ApiFuture<pb::JoinAnswer>;
    /// Creates or updates the Node object.
    fn register(&self, node: String, object: Vec<u8>) -> ApiFuture<()>;
    /// The resources that this server serves once it has loaded the stored CRDs.
    fn loaded_resources(&self) -> ApiFuture<Vec<Resource>>;
    fn node_status(&self, node: String, status: Vec<u8>) -> ApiFuture<()>;
    fn pod_status(&self, node: String, status: pb::PodStatus) -> ApiFuture<()>;
    /// The pod has terminated on its node, so its object can be deleted.
    fn pod_gone(&self, node: String, pod: pb::PodGone) -> ApiFuture<()>;
    /// The node has removed the data of a volume that is being deleted.
    fn volume_gone(&self, node: String, volume: pb::VolumeGone) -> ApiFuture<()>;
    fn event(&self, node: String, event: pb::Event) -> ApiFuture<()>;
    /// Returns a token and its expiry in Unix seconds.
    fn token(&self, node: String, request: pb::TokenRequest) -> ApiFuture<(String, i64)>;
    /// Imports an image archive into the cluster. Returns a record for each name.
    fn put_image(&self, chunks: tokio::sync::mpsc::Receiver<pb::ImageChunk>) -> ApiFuture<Vec<pb::ImageRecord>>;
    /// The archive of an image that this server holds, in chunks.
    fn image(&self, request: pb::ImageRequest) -> ApiFuture<tokio::sync::mpsc::Receiver<pb::ImageChunk>>;
    /// Lists the image catalog, or the record that this server holds for one reference.
    fn images(&self, request: pb::ImageRequest) -> ApiFuture<Vec<pb::ImageRecord>>;
    /// Pulls an image from its registry into the cluster.
    fn pull_image(
        &self,
        request: pb::PullRequest,
        progress: tokio::sync::watch::Sender<pb::PullProgress>,
    ) -> ApiFuture<pb::ImageRecord>;
    /// Removes a name from the image catalog.
    fn remove_image(&self, reference: String) -> ApiFuture<pb::ImageRecord>;
    /// Lists the cluster's servers.
    fn members(&self) -> ApiFuture<pb::MemberList>;
    /// This server's own version and position in the Raft log.
    fn progress(&self) -> pb::Progress;
    /// This server's own measurements for the list of problems.
    fn health(&self) -> skiff_health::observed::ServerHealth;
    /// Performs a CA rotation step, if one is given, and returns the rotation status.
    fn rotate_authority(&self, step: String) -> ApiFuture<pb::Rotation>;
    /// Removes a server by name or ID, and returns the remaining members.
    fn remove_member(&self, name: String) -> ApiFuture<pb::MemberList>;
}
