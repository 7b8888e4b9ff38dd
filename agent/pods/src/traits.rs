//! Traits for the pod manager's dependencies: networking, tokens and images.

use futures_util::future::BoxFuture;
use skiff_oci::destination::TenantFilter;
use skiff_runtime::image::PullProgress;
use std::net::IpAddr;
use std::path::PathBuf;
use tokio::sync::watch;

/// Identifies a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodIdentity {
    pub namespace: String,
    pub name: String,
    /// Unique over time.
    pub uid: String,
}

/// A node port that is forwarded to a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// Port on the node.
    pub host_port: u16,
    /// Address on the node; empty means all.
    pub host_ip: String,
    /// Port in the pod.
    pub container_port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
}

/// Attaches pods to the network. Both calls are idempotent, because a restarted agent repeats them.
pub trait PodNetwork: Send + Sync + 'static {
    /// Assigns one address per IP family in the namespace `netns`. `bandwidth` holds the ingress and egress limits in
    /// bits per second.
    fn attach(
        &self,
        pod: PodIdentity,
        netns: PathBuf,
        ports: Vec<HostPort>,
        bandwidth: [Option<u64>; 2],
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, NodeError>>;
    /// Forwards Docker's resolver address in the namespace `netns` to cluster DNS. Idempotent.
    fn add_docker_resolver(
        &self,
        _netns: PathBuf,
        _pod_ip: IpAddr,
        _dns_ip: IpAddr,
    ) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(async { Err(NodeError::DockerResolverUnsupported) })
    }
    /// Reverts `attach`.
    fn detach(&self, uid: String) -> BoxFuture<'static, Result<(), NodeError>>;
}

/// A token for a pod's service account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRequest {
    /// Namespace of the pod and of the account.
    pub namespace: String,
    /// The account.
    pub service_account: String,
    /// The token's audience. Empty means the API server.
    pub audience: String,
    /// The token's lifetime.
    pub expiration_seconds: i64,
    /// The pod that the token is bound to.
    pub pod_name: String,
    pub pod_uid: String,
}

/// Requests service account tokens from the API server.
pub trait TokenSource: Send + Sync + 'static {
    /// A fresh token.
    fn service_account_token(&self, request: TokenRequest) -> BoxFuture<'static, Result<String, NodeError>>;
}

/// Looks up RuntimeClasses in the API server.
pub trait RuntimeClasses: Send + Sync + 'static {
    /// The handler of the class of this name.
    fn handler(&self, class: String) -> BoxFuture<'static, Result<String, NodeError>>;
}

/// The image pull policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullPolicy {
    /// Before every start.
    Always,
    /// Only if the image is missing.
    IfNotPresent,
    /// Never.
    Never,
}

/// An image that is present on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnsuredImage {
    /// The runtime's id.
    pub id: String,
    /// The reference shown in the status: `repository@digest`, or the ID.
    pub image_ref: String,
    /// The image's runtime configuration.
    pub config: skiff_runtime::ImageConfig,
    /// The image was already present.
    pub present: bool,
    /// The total size of its blobs.
    pub size_bytes: u64,
}

/// The reason that an image is unavailable. Reasons match the kubelet's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// `InvalidImageName`.
    #[error("Failed to apply default image tag {image:?}: {why}")]
    InvalidName {
        image: String,
        /// The rule that it breaks.
        why: String,
    },
    /// `ErrImageNeverPull`.
    #[error("Container image {image:?} is not present with pull policy of Never")]
    NeverPull { image: String },
    /// `ErrImageNeverPull`: the image is present, but was pulled with other credentials.
    #[error(
        "Container image {image:?} is present, but was pulled with credentials that this pod does not have, and the pull policy of Never prevents checking with the registry"
    )]
    OtherCredentials { image: String },
    /// `ErrImagePull`, unless disk space can be freed.
    #[error("Failed to pull image {image:?}: {why}")]
    NoSpace {
        image: String,
        /// The missing space and its location.
        why: String,
    },
    /// `ErrImagePull`, later `ImagePullBackOff`.
    #[error("Failed to pull image {image:?}: {why}")]
    Pull {
        image: String,
        /// The registry or network error.
        why: String,
    },
}

impl ImageError {
    /// The reason for the container status.
    pub fn reason(&self) -> &'static str {
        match self {
            ImageError::InvalidName { .. } => "InvalidImageName",
            ImageError::NeverPull { .. } | ImageError::OtherCredentials { .. } => "ErrImageNeverPull",
            ImageError::Pull { .. } | ImageError::NoSpace { .. } => "ErrImagePull",
        }
    }

    /// The reason for the event.
    pub fn event(&self) -> &'static str {
        match self {
            ImageError::InvalidName { .. } => "InspectFailed",
            ImageError::NeverPull { .. } | ImageError::OtherCredentials { .. } => "ErrImageNeverPull",
            ImageError::Pull { .. } | ImageError::NoSpace { .. } => "Failed",
        }
    }
}

/// Pulls images to the node.
pub trait ImageSource: Send + Sync + 'static {
    /// Ensures that an image is present. `pull_configs` are the Docker configurations from pull secrets, in order.
    fn ensure(
        &self,
        namespace: String,
        image: String,
        policy: PullPolicy,
        pull_configs: Vec<Vec<u8>>,
        progress: watch::Sender<PullProgress>,
    ) -> BoxFuture<'static, Result<EnsuredImage, ImageError>>;

    /// Where registry requests may go for the pods of a namespace. `None` outside a cluster.
    fn destination_filter(&self, _namespace: &str) -> Option<TenantFilter> {
        None
    }
}

/// This node's own Node object.
pub trait NodeSource: Send + Sync + 'static {
    /// Reads it from the API.
    fn node(&self) -> BoxFuture<'static, Result<k8s_openapi::api::core::v1::Node, NodeError>>;
}

/// A service that the node provides to its pods failed. The message becomes a pod event. Each cause is text, because
/// the services' own error types belong to the crates that implement these traits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    #[error("{0}")]
    Attach(String),
    #[error("{0}")]
    Detach(String),
    #[error("{0}")]
    AddDockerResolver(String),
    #[error("this network does not support it")]
    DockerResolverUnsupported,
    #[error("{0}")]
    RequestToken(String),
    #[error("read the RuntimeClass {class:?}: {cause}")]
    ReadRuntimeClass { class: String, cause: String },
    #[error("{0}")]
    ReadNode(String),
}
