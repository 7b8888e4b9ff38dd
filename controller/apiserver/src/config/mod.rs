//! The configuration that all layers read. The options of single components are in [`crate::Plugins`].

pub mod environment;
pub mod jwt;
pub mod limits;
pub mod service_cidr;
pub mod verb_labels;

use environment::Environment;
use futures_util::future::BoxFuture;
use jwt::TokenSigner;
use limits::ApiLimits;
use service_cidr::ServiceCidr;
use skiff_api::status::Status;
use skiff_objects::usage::ClusterUsage;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use verb_labels::VerbLabels;

/// Options of one API server. All servers of a cluster need the same ranges, issuer and key.
#[derive(Clone, Debug)]
pub struct Config {
    /// CSV lines `token,user,uid[,"group1,group2"]`, as kube-apiserver's `--token-auth-file`.
    pub token_file: Option<PathBuf>,
    /// The range of cluster IPs. The first address belongs to the `kubernetes` Service.
    pub service_cidr: ServiceCidr,
    /// The range of the other IP family, in a dual-stack cluster.
    pub second_service_cidr: Option<ServiceCidr>,
    /// Ports for NodePort Services, both ends included.
    pub node_port_range: (u16, u16),
    /// The addresses of `--load-balancer-pool`, which Services cannot name as `externalIPs`.
    pub balancer_pool: Vec<IpAddr>,
    /// The built-in components that are turned off.
    pub disabled: skiff_objects::components::Disabled,
    /// The cluster's virtual IP, which they cannot name either.
    pub virtual_ip: tokio::sync::watch::Receiver<Option<IpAddr>>,
    /// Whether requests without credentials are accepted as `system:anonymous`, which may only read health and version.
    pub anonymous: bool,
    /// Signs and checks service account tokens.
    pub tokens: Arc<TokenSigner>,
    /// Default audiences of service account tokens; the issuer when empty.
    pub audiences: Vec<String>,
    /// The cluster CA certificate that is published to clients.
    pub ca_pem: String,
    /// Where clients reach the API: `host:port`, shown in discovery; the listener's address when empty.
    pub advertise: String,
    /// This server's API addresses. They back the `kubernetes` Service while the store's members advertise none.
    pub endpoints: Vec<std::net::SocketAddr>,
    /// The Service IP at which each node serves DNS, shown as the Service `kube-system/kube-dns`. `None` disables
    /// cluster DNS.
    pub cluster_dns: Option<IpAddr>,
    /// Whether controllers run in this process. Without them, default service accounts are not created.
    pub controllers: bool,
    /// The listener's current trust roots. The front proxy CA is added to them, and they are published to extension
    /// servers. With `None`, front proxies are not accepted and `ca_pem` is published instead.
    pub trust: Option<skiff_identity::Trust>,
    /// Checks on every request that a client certificate from the cluster CA is still valid.
    pub certificates: Option<CertificateCheck>,
    /// Other metrics of this process in the Prometheus text format, appended to `/metrics`.
    pub extra_metrics: Option<ExtraMetrics>,
    /// The naming of creates and updates in the request metrics.
    pub verb_labels: VerbLabels,
    /// Resource usage of nodes and pods, as reported to this server.
    pub usage: Option<UsageSource>,
    /// The heartbeats that this server receives, for the `renewTime` of node Leases.
    pub heartbeats: Option<HeartbeatSource>,
    /// Handles paths under `/skiff/`, authorized by RBAC `nonResourceURLs`.
    pub skiff_paths: Option<SkiffPaths>,
    /// Finds the holders of the ports that a Service is about to take on the nodes.
    pub port_check: Option<PortCheck>,
    /// Resource limits for clients.
    pub limits: ApiLimits,
    /// Clock and random number source.
    pub outside: Environment,
}

/// Returns the reason why a client certificate (DER) is no longer valid.
type CheckCertificate = dyn Fn(&[u8]) -> Result<(), String> + Send + Sync;

/// Checks whether a client certificate that TLS verified is still valid.
#[derive(Clone)]
pub struct CertificateCheck {
    pub check: Arc<CheckCertificate>,
    /// Changes when certificates may have become invalid, so that their connections can be closed.
    pub revocations: tokio::sync::watch::Receiver<u64>,
}

impl std::fmt::Debug for CertificateCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificateCheck(..)")
    }
}

/// Renders additional metrics.
#[derive(Clone)]
pub struct ExtraMetrics(pub Arc<dyn Fn() -> String + Send + Sync>);

impl std::fmt::Debug for ExtraMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ExtraMetrics(..)")
    }
}

/// Returns the latest usage metrics.
#[derive(Clone)]
pub struct UsageSource(pub Arc<dyn Fn() -> ClusterUsage + Send + Sync>);

impl std::fmt::Debug for UsageSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UsageSource(..)")
    }
}

/// Returns the time since a node's last heartbeat, if there was one.
#[derive(Clone)]
pub struct HeartbeatSource(pub Arc<HeartbeatAge>);

type HeartbeatAge = dyn Fn(&str) -> Option<std::time::Duration> + Send + Sync;

impl std::fmt::Debug for HeartbeatSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HeartbeatSource(..)")
    }
}

/// Handles a path outside the Kubernetes API, given the lowercase method and the path.
#[derive(Clone)]
pub struct SkiffPaths(pub Arc<PathHandler>);

type PathHandler = dyn Fn(String, String) -> BoxFuture<'static, Result<skiff_json::Value, Status>> + Send + Sync;

impl std::fmt::Debug for SkiffPaths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SkiffPaths(..)")
    }
}

/// Takes a Service's namespace and name, and protocols with port numbers.
#[derive(Clone)]
pub struct PortCheck(pub Arc<CheckPorts>);

type CheckPorts =
    dyn Fn(&str, &str, Vec<(String, u16)>) -> BoxFuture<'static, Result<Vec<TakenPort>, Status>> + Send + Sync;

pub struct TakenPort {
    /// Names the port and its holder, as far as the namespace may know that.
    pub message: String,
    /// Whether the holder is a program of a node. Only such a holder would lose the port.
    pub is_of_program: bool,
}

impl std::fmt::Debug for PortCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PortCheck(..)")
    }
}

impl Config {
    /// The configured Service CIDRs. The first one's IP family is the default.
    pub fn service_cidrs(&self) -> Vec<ServiceCidr> {
        std::iter::once(self.service_cidr).chain(self.second_service_cidr).collect()
    }

    /// The default configuration: default ranges, anonymous access on, no token file.
    pub fn new(tokens: Arc<TokenSigner>) -> Self {
        Config {
            token_file: None,
            balancer_pool: Vec::new(),
            disabled: Default::default(),
            virtual_ip: tokio::sync::watch::channel(None).1,
            service_cidr: ServiceCidr::default(),
            node_port_range: (30000, 32767),
            anonymous: true,
            verb_labels: VerbLabels::default(),
            tokens,
            audiences: Vec::new(),
            ca_pem: String::new(),
            advertise: String::new(),
            endpoints: Vec::new(),
            cluster_dns: None,
            second_service_cidr: None,
            controllers: true,
            trust: None,
            certificates: None,
            extra_metrics: None,
            usage: None,
            heartbeats: None,
            skiff_paths: None,
            port_check: None,
            limits: ApiLimits::default(),
            outside: Environment::default(),
        }
    }
}
