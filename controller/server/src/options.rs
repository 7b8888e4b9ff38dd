//! Startup options of a server.

use skiff_apiserver::{AdmissionOptions, AuditOptions, AuthorizerOptions, SignInOptions};
use skiff_client::registries::PullArgs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// How a server is started.
#[derive(Clone)]
pub struct Options {
    pub name: String,
    pub data_dir: PathBuf,
    /// Where the API listens.
    pub listen: SocketAddr,
    /// The address at which peers and agents reach this server.
    pub advertise: IpAddr,
    /// `advertise` was not given, so the server follows the machine's address when that changes.
    pub advertise_is_detected: bool,
    pub peer_port: u16,
    /// `host:port` of a server of the cluster to join, and a server's token, which is needed only the first time.
    pub join: Option<(String, Option<String>)>,
    /// Further names and addresses for the API's certificate.
    pub tls_san: Vec<String>,
    pub cluster_cidr: String,
    pub service_cidr: String,
    /// Of a node's part of the pods' addresses: for IPv4 and for IPv6.
    pub node_prefixes: [u8; 2],
    /// Addresses that load balancers may have for themselves.
    pub balancer_pool: Vec<IpAddr>,
    pub token_file: Option<PathBuf>,
    /// Whose tokens are taken beside the cluster's own.
    pub sign_in: SignInOptions,
    /// Who decides what users may do.
    pub authorizers: AuthorizerOptions,
    /// Rules for writes that are in force beside the usual ones.
    pub admission: AdmissionOptions,
    /// How many requests are answered at the same time.
    pub requests: u32,
    /// Who hears of requests, and of which.
    pub audit: Option<AuditOptions>,
    /// Tokens to accept from the start (made with the CA beforehand).
    pub bootstrap_tokens: Vec<String>,
    /// How long after a node is lost its replicas get spares, milliseconds.
    pub eviction_grace_ms: i64,
    /// The failover policy of stateful pods that have no annotation.
    pub stateful_failover: skiff_api::fencing::Failover,
    /// How long the certificates that this server gives out are good.
    pub certificate_life: jiff::SignedDuration,
    pub anonymous: bool,
    /// Run controllers and scheduler when this server leads.
    pub controllers: bool,
    /// Node flags for the agent that the server runs as a child process. `None` runs no agent.
    pub agent_flags: Option<Vec<std::ffi::OsString>>,
    pub host: HostNetwork,
    /// Kinds (`resource` or `resource.group`) that are sealed in the store.
    pub sealed: Vec<String>,
    /// How other registries are reached.
    pub registries: PullArgs,
    /// Further names (`host:port`) under which clients know this cluster's own registry of images.
    pub registry_names: Vec<String>,
}

/// The server's operations on the host's network. The agent's crates implement them, and the controller may not import those.
#[derive(Clone, Copy)]
pub struct HostNetwork {
    /// Checks that a pod CIDR and a Service CIDR overlap neither each other nor a route of the host.
    pub check_ranges: fn(skiff_types::cidr::Cidr, skiff_types::cidr::Cidr) -> anyhow::Result<()>,
    /// Keeps TCP ports open to the given addresses in the host's firewall. `None` leaves the firewall alone.
    pub open_firewall: Option<OpenFirewall>,
}

pub type OpenFirewall = fn([u16; 2], PeerAddresses) -> anyhow::Result<()>;

/// Returns the current addresses of the other servers.
pub type PeerAddresses = Box<dyn Fn() -> Option<std::collections::BTreeSet<IpAddr>> + Send>;

impl Options {
    /// Where others reach the API of this server.
    pub(crate) fn api_addr(&self) -> String {
        SocketAddr::new(self.advertise, self.listen.port()).to_string()
    }
}
