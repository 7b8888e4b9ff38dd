//! Startup options of a server.

use super::flags::{Flags, Values};
use skiff_apiserver::{AdmissionOptions, AuditOptions, AuthenticationOptions, AuthorizerOptions};
use skiff_images::registries::PullArgs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

/// Server startup options.
#[derive(Clone)]
pub struct Options {
    pub name: String,
    pub data_dir: PathBuf,
    /// The API's listen address.
    pub listen: SocketAddr,
    /// The address at which peers and agents reach this server.
    pub advertise: IpAddr,
    /// `advertise` was autodetected, so the server follows changes of the host's address.
    pub advertise_is_detected: bool,
    /// The machine's own address and then its external ones, which the certificate names too.
    pub own_addresses: Vec<IpAddr>,
    pub peer_port: u16,
    /// `host:port` of a server of the cluster to join, and a server's token, which is needed only the first time.
    pub join: Option<(String, Option<String>)>,
    /// Additional SANs for the API certificate.
    pub tls_san: Vec<String>,
    pub settings: ClusterSettings,
    pub cluster_cidr: String,
    pub service_cidr: String,
    /// Prefix lengths of a node's IPv4 and IPv6 pod CIDRs.
    pub node_prefixes: [u8; 2],
    /// Addresses that can be allocated to load balancers.
    pub balancer_pool: Vec<IpAddr>,
    /// The built-in components that are turned off.
    pub disabled: skiff_objects::components::Disabled,
    /// The value at startup. A running server follows the store.
    pub virtual_ip: Option<IpAddr>,
    /// Makes the virtual IP a provider's floating IP.
    pub virtual_ip_program: Option<PathBuf>,
    /// With `--https`: the entries for the ConfigMap that specifies the ACME server.
    pub https: Option<std::collections::BTreeMap<&'static str, String>>,
    pub token_file: Option<PathBuf>,
    /// External authentication (OIDC and token webhook).
    pub authentication: AuthenticationOptions,
    /// Authorizer configuration.
    pub authorizers: AuthorizerOptions,
    /// Admission plugins in addition to the defaults.
    pub admission: AdmissionOptions,
    /// Maximum number of requests in flight.
    pub requests: u32,
    /// Audit policy and backends.
    pub audit: Option<AuditOptions>,
    /// Pre-generated join tokens to accept from startup.
    pub bootstrap_tokens: Vec<String>,
    /// Milliseconds after a node is lost until its replicas get replacement pods.
    pub eviction_grace_ms: i64,
    /// How long a node may be silent before it is suspected.
    pub node_suspicion_timeout: std::time::Duration,
    /// How long a node may be silent before the standard conditions and taints change.
    pub node_monitor_grace_period: std::time::Duration,
    /// The failover policy of stateful pods that have no annotation.
    pub stateful_failover: skiff_failover::fencing::Failover,
    /// Lifetime of the certificates that this server issues.
    pub certificate_life: jiff::SignedDuration,
    pub anonymous: bool,
    /// The naming of creates and updates in the request metrics.
    pub verb_labels: skiff_apiserver::VerbLabels,
    /// Run controllers and scheduler when this server leads.
    pub controllers: bool,
    /// Node flags for the agent that the server runs as a child process. `None` runs no agent.
    pub agent_flags: Option<Vec<std::ffi::OsString>>,
    pub host: HostNetwork,
    /// Resources (`resource` or `resource.group`) to encrypt at rest.
    pub sealed: Vec<String>,
    /// External registry settings.
    pub registries: PullArgs,
    /// Additional names (`host:port`) of the cluster's image registry.
    pub registry_names: Vec<String>,
    pub backup: skiff_backup::Schedule,
}

/// The cluster-wide flags from which the options were built.
#[derive(Clone)]
pub struct ClusterSettings {
    pub flags: Flags,
    /// The values in effect.
    pub running: Values,
    pub rebuild: Arc<RebuildOptions>,
}

/// Builds the same server's options with other values of the cluster-wide flags.
pub type RebuildOptions = dyn Fn(&Values) -> anyhow::Result<Options> + Send + Sync;

/// The server's operations on the host's network. The agent's crates implement them, and the controller may not import
/// those.
#[derive(Clone, Copy)]
pub struct HostNetwork {
    /// Checks that a pod CIDR and a Service CIDR overlap neither each other nor a route of the host.
    pub check_ranges: fn(skiff_types::cidr::Cidr, skiff_types::cidr::Cidr) -> anyhow::Result<()>,
    /// Keeps TCP ports open to the given addresses in the host's firewall. `None` leaves the firewall alone.
    pub open_firewall: Option<OpenFirewall>,
    pub virtual_ip: VirtualIpHost,
}

/// The items of `skiff_network::virtual_ip`, which describes them.
#[derive(Clone, Copy)]
pub struct VirtualIpHost {
    pub record: &'static str,
    pub is_assigned: fn(IpAddr) -> anyhow::Result<bool>,
    pub owners: fn(IpAddr, IpAddr) -> anyhow::Result<MacAddresses>,
    pub renew: fn(IpAddr) -> anyhow::Result<()>,
    pub renew_routed: fn(IpAddr) -> anyhow::Result<()>,
    pub release: fn(IpAddr) -> anyhow::Result<()>,
    /// `skiff_node::dataplane::quiesce`.
    pub quiesce: fn(PathBuf, IpAddr) -> futures_util::future::BoxFuture<'static, Box<dyn Send>>,
}

pub type MacAddresses = std::collections::BTreeSet<[u8; 6]>;

pub type OpenFirewall = fn([u16; 2], PeerAddresses) -> anyhow::Result<()>;

/// Returns the current addresses of the other servers.
pub type PeerAddresses = Box<dyn Fn() -> Option<std::collections::BTreeSet<IpAddr>> + Send>;

/// Why the server `name` and a virtual IP exclude each other.
pub(crate) fn nat_objection(name: &str) -> String {
    format!(
        "the server {name} is reached through NAT (--node-external-ip), but a virtual IP moves only between servers \
         that share a network"
    )
}

impl Options {
    /// Whether others reach this server at an address that its machine does not have.
    pub(crate) fn is_behind_nat(&self) -> bool {
        self.own_addresses.first() != Some(&self.advertise)
    }

    /// Returns the advertised API address.
    pub(crate) fn api_addr(&self) -> String {
        SocketAddr::new(self.advertise, self.listen.port()).to_string()
    }
}
