//! What the API server is told when it starts.

use crate::admission::AdmissionOptions;
use crate::audit::AuditOptions;
use crate::auth::jwt::TokenSigner;
use crate::auth::oidc::SignInOptions;
use crate::auth::webhooks::AuthorizerOptions;
use crate::beside::Service;
use crate::bounds::Bounds;
use crate::outside::Outside;
use crate::service_cidr::ServiceCidr;
use futures_util::future::BoxFuture;
use skiff_api::status::Status;
use skiff_api::usage::Usage;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Options of one API server. All servers of a cluster need the same ranges, issuer and key.
#[derive(Clone, Debug)]
pub struct Config {
    /// CSV lines `token,user,uid[,"group1,group2"]`, as kube-apiserver's `--token-auth-file`.
    pub token_file: Option<PathBuf>,
    /// Whose tokens are taken beside those of the cluster.
    pub sign_in: SignInOptions,
    /// Who decides what users may do.
    pub authorizers: AuthorizerOptions,
    /// Rules for writes that are in force beside the usual ones.
    pub admission: AdmissionOptions,
    /// Who hears of requests, and of which; None: nobody.
    pub audit: Option<AuditOptions>,
    /// Where cluster IPs come from; the first address is the `kubernetes` Service's.
    pub service_cidr: ServiceCidr,
    /// The same of the other family, in a cluster that has both.
    pub second_service_cidr: Option<ServiceCidr>,
    /// Ports for NodePort Services, both ends included.
    pub node_port_range: (u16, u16),
    /// The addresses of `--load-balancer-pool`, which Services cannot name as `externalIPs`.
    pub balancer_pool: Vec<IpAddr>,
    /// Whether requests without credentials are let in as `system:anonymous` (who may only see health and version).
    pub anonymous: bool,
    /// Signs and checks service account tokens.
    pub tokens: Arc<TokenSigner>,
    /// What service account tokens are for when nobody asks otherwise; the issuer when empty.
    pub audiences: Vec<String>,
    /// The cluster CA, for those who ask where to find trust.
    pub ca_pem: String,
    /// Where clients reach the API: `host:port`, shown in discovery; the listener's address when empty.
    pub advertise: String,
    /// Where this server's API is: what the `kubernetes` Service leads to while the store's members tell no address of theirs.
    pub endpoints: Vec<std::net::SocketAddr>,
    /// Where each node answers DNS: an address of the Services' range, shown as the Service `kube-system/kube-dns`. None: nobody does.
    pub cluster_dns: Option<IpAddr>,
    /// Whether controllers run elsewhere in this process: without them, nothing makes the default accounts.
    pub controllers: bool,
    /// Whom the listener trusts, as it stands: it is told of the front proxies' authority, and extension servers are told of it. None: front proxies are not known
    /// here, and extension servers are told of `ca_pem`.
    pub trust: Option<skiff_identity::Trust>,
    /// Whether a certificate of the cluster's authority is still good: asked for every request that comes with one.
    pub certificates: Option<CertificateCheck>,
    /// What the rest of the process counts, in the Prometheus text format: joined to `/metrics`.
    pub further_metrics: Option<FurtherMetrics>,
    /// What nodes and pods use, as far as nodes tell this server.
    pub usage: Option<UsageSource>,
    /// Answers what is asked below `/skiff/`, by whoever RBAC lets (`nonResourceURLs`).
    pub own_paths: Option<OwnPaths>,
    /// What is served beside the API: a registry of images.
    pub beside: Option<Service>,
    /// How much of the server clients may hold.
    pub bounds: Bounds,
    /// Time and chance.
    pub outside: Outside,
}

/// Why a client certificate (DER) is good no longer.
type Standing = dyn Fn(&[u8]) -> Result<(), String> + Send + Sync;

/// Says of a client certificate, which TLS has verified, whether it is still good.
#[derive(Clone)]
pub struct CertificateCheck {
    pub check: Arc<Standing>,
    /// Changes when certificates that were good may be good no longer: what is open by them is ended then.
    pub moments: tokio::sync::watch::Receiver<u64>,
}

impl std::fmt::Debug for CertificateCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificateCheck(..)")
    }
}

/// Writes some metrics.
#[derive(Clone)]
pub struct FurtherMetrics(pub Arc<dyn Fn() -> String + Send + Sync>);

impl std::fmt::Debug for FurtherMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FurtherMetrics(..)")
    }
}

/// Gives the newest figures.
#[derive(Clone)]
pub struct UsageSource(pub Arc<dyn Fn() -> Usage + Send + Sync>);

impl std::fmt::Debug for UsageSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UsageSource(..)")
    }
}

/// Answers a request for a path that is no part of the Kubernetes API: its method in small letters, and the path.
#[derive(Clone)]
pub struct OwnPaths(pub Arc<AnswerPath>);

type AnswerPath = dyn Fn(String, String) -> BoxFuture<'static, Result<serde_json::Value, Status>> + Send + Sync;

impl std::fmt::Debug for OwnPaths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OwnPaths(..)")
    }
}

impl Config {
    /// The server's own ranges for Services; one that asks for no family gets that of the first.
    pub fn service_cidrs(&self) -> Vec<ServiceCidr> {
        std::iter::once(self.service_cidr).chain(self.second_service_cidr).collect()
    }

    /// Defaults for `tokens`: ranges of the design, anonymous on, no token file.
    pub fn new(tokens: Arc<TokenSigner>) -> Self {
        Config {
            token_file: None,
            sign_in: SignInOptions::default(),
            authorizers: AuthorizerOptions::default(),
            admission: AdmissionOptions::default(),
            audit: None,
            balancer_pool: Vec::new(),
            service_cidr: ServiceCidr::default(),
            node_port_range: (30000, 32767),
            anonymous: true,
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
            further_metrics: None,
            usage: None,
            own_paths: None,
            beside: None,
            bounds: Bounds::default(),
            outside: Outside::default(),
        }
    }
}
