//! `skiff server` and `skiff agent`: options of the two long-running processes.

use crate::commands::access::AccessArgs;
use crate::commands::pressure::PressureArgs;
use crate::network_args::NetworkArgs;
use crate::registries::PullArgs;
use crate::{agent, server};
use anyhow::Context as _;
use skiff_identity::Hidden;
use skiff_ingress::Ports;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// So many addresses of each range of the pool are used.
const POOL_MAX: u64 = 4096;

/// Run a server of the cluster: store, API, controllers, scheduler.
#[derive(clap::Args, Debug)]
pub struct ServerArgs {
    /// This server's name [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Where everything is kept
    #[arg(long, default_value = "/var/lib/skiff")]
    data_dir: PathBuf,
    /// Where the API listens
    #[arg(long, default_value = "0.0.0.0:6443")]
    listen: SocketAddr,
    /// The address at which servers and agents reach this server [default: that of the default route]
    #[arg(long)]
    advertise: Option<IpAddr>,
    /// Where the other servers reach this one's store
    #[arg(long, default_value_t = 2380)]
    peer_port: u16,
    /// A server to join: HOST[:PORT] or https://HOST[:PORT]; the first start also needs --token
    #[arg(long)]
    join: Option<String>,
    /// How long the certificates that this server gives out are good, for trials: each is renewed at half of it
    #[arg(long, hide = true, env = "SKIFF_CERTIFICATE_LIFE", default_value_t = skiff_identity::LEAF_LIFE)]
    certificate_life: jiff::SignedDuration,
    /// A server's token (skiff token create --server)
    #[arg(long, env = "SKIFF_TOKEN", hide_env_values = true)]
    token: Option<Hidden>,
    /// A further name or address for the API's certificate
    #[arg(long)]
    tls_san: Vec<String>,
    /// The ranges of pods' addresses, IPv4 or IPv6, with commas between; those of one family are used in turn, and more can be added later
    #[arg(long, default_value = "10.42.0.0/16")]
    cluster_cidr: String,
    /// The range of Services' addresses, in the same families
    #[arg(long, default_value = "10.43.0.0/16")]
    service_cidr: String,
    /// The prefix of a new node's part of the pods' IPv4 addresses
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u8).range(8..=30))]
    node_cidr_mask_size_ipv4: u8,
    /// The same for IPv6
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u8).range(8..=126))]
    node_cidr_mask_size_ipv6: u8,
    /// Ranges of the nodes' own subnet that nobody else uses, for Services with the loadBalancerClass skiff.dev/pool; the same on every server
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    load_balancer_pool: Vec<skiff_network::Cidr>,
    #[command(flatten)]
    network: NetworkArgs,
    /// Static tokens: lines of token,user,uid,"group1,group2"
    #[arg(long)]
    token_auth_file: Option<PathBuf>,
    #[command(flatten)]
    access: AccessArgs,
    /// A token to accept from the start
    #[arg(long, hide = true, env = "SKIFF_BOOTSTRAP_TOKENS", hide_env_values = true, value_delimiter = ',')]
    bootstrap_token: Vec<Hidden>,
    /// How long after a node is found lost its replicas get spares on other nodes, in milliseconds
    #[arg(long, default_value_t = 500)]
    eviction_grace_ms: i64,
    /// What stateful pods on a lost node do unless annotated otherwise: wait for it, or fence (run under a lease and move); the same on every server
    #[arg(long, default_value = "wait", value_name = "wait|fence")]
    stateful_failover: skiff_api::fencing::Failover,
    /// Refuse requests without credentials altogether
    #[arg(long)]
    no_anonymous: bool,
    /// Serve the API only: no controllers, no scheduler
    #[arg(long)]
    no_controllers: bool,
    /// Kinds that are encrypted in the store: resource or resource.group; the same on every server. Empty for none
    #[arg(long, env = "SKIFF_SEAL", value_delimiter = ',', default_value = "secrets")]
    seal: Vec<String>,
    /// Run no pods on this machine
    #[arg(long)]
    no_agent: bool,
    #[command(flatten)]
    registries: PullArgs,
    /// A further name (host:port) of this cluster's own registry of images, for who reaches it by another address; the same on every server
    #[arg(long)]
    registry_name: Vec<String>,
    /// Most processes and threads in a pod of this machine; 0 for no limit
    #[arg(long, default_value_t = 4096)]
    pod_pids_limit: u64,
    /// Sysctls beyond the safe ones that pods of this machine may set: a name, or a prefix with * behind it
    #[arg(long, value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<String>,
    #[command(flatten)]
    ingress: IngressArgs,
    #[command(flatten)]
    pressure: PressureArgs,
    #[command(flatten)]
    settings: agent::settings::Settings,
}

/// Where a machine serves Ingresses, while there are any.
#[derive(clap::Args, Debug)]
pub struct IngressArgs {
    /// The port on which this machine serves Ingresses over HTTP, while there are any; 0 for none
    #[arg(long, default_value_t = 80)]
    ingress_http_port: u16,
    /// The same over HTTPS
    #[arg(long, default_value_t = 443)]
    ingress_https_port: u16,
}

impl IngressArgs {
    fn ports(&self) -> Ports {
        let some = |port: u16| Some(port).filter(|port| *port != 0);
        Ports { http: some(self.ingress_http_port), https: some(self.ingress_https_port) }
    }
}

/// Run a node: its pods, network and DNS.
#[derive(clap::Args, Debug)]
pub struct AgentArgs {
    /// Any server, or a load balancer in front of them: HOST[:PORT] or https://HOST[:PORT]
    #[arg(long)]
    server: String,
    /// An agent's token (skiff token create); needed once
    #[arg(long, env = "SKIFF_TOKEN", hide_env_values = true)]
    token: Option<Hidden>,
    /// The node's name [default: the host name]
    #[arg(long)]
    node_name: Option<String>,
    #[command(flatten)]
    network: NetworkArgs,
    /// Where everything is kept
    #[arg(long, default_value = "/var/lib/skiff")]
    data_dir: PathBuf,
    /// A label for the node, key=value
    #[arg(long)]
    node_label: Vec<String>,
    /// The control group that holds the pods
    #[arg(long, default_value = "skiff")]
    cgroup: String,
    #[command(flatten)]
    registries: PullArgs,
    /// Most processes and threads in a pod; 0 for no limit
    #[arg(long, default_value_t = 4096)]
    pod_pids_limit: u64,
    /// Sysctls beyond the safe ones that pods may set: a name, or a prefix with * behind it
    #[arg(long, value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<String>,
    #[command(flatten)]
    ingress: IngressArgs,
    #[command(flatten)]
    pressure: PressureArgs,
    #[command(flatten)]
    settings: agent::settings::Settings,
}

fn host_name() -> anyhow::Result<String> {
    let name = nix::unistd::gethostname().context("reading the host name; give --name")?;
    Ok(name.to_string_lossy().to_lowercase())
}

impl ServerArgs {
    pub fn options(self) -> anyhow::Result<server::Options> {
        let advertise = match self.advertise {
            Some(address) => address,
            None if !self.listen.ip().is_unspecified() => self.listen.ip(),
            None => agent::default_address()?,
        };
        let mut listen = self.listen;
        // "Everywhere" is to hold where this server says that it is.
        if advertise.is_ipv6() && listen.ip().is_unspecified() {
            listen.set_ip(IpAddr::from([0u16; 8]));
        }
        Ok(server::Options {
            name: self.name.map_or_else(host_name, Ok)?,
            data_dir: self.data_dir,
            listen,
            advertise,
            advertise_is_detected: self.advertise.is_none() && self.listen.ip().is_unspecified(),
            peer_port: self.peer_port,
            join: self.join.map(|address| (address, self.token.map(|token| token.0))),
            tls_san: self.tls_san,
            cluster_cidr: self.cluster_cidr,
            service_cidr: self.service_cidr,
            balancer_pool: self
                .load_balancer_pool
                .iter()
                .flat_map(|range| (0..POOL_MAX).map_while(|n| range.nth(n)))
                .collect(),
            node_prefixes: [self.node_cidr_mask_size_ipv4, self.node_cidr_mask_size_ipv6],
            network: self.network,
            token_file: self.token_auth_file,
            admission: self.access.admission(),
            requests: self.access.requests(),
            audit: self.access.audit(),
            sign_in: self.access.sign_in()?,
            authorizers: self.access.authorizers(),
            bootstrap_tokens: self.bootstrap_token.into_iter().map(|token| token.0).collect(),
            eviction_grace_ms: self.eviction_grace_ms,
            stateful_failover: self.stateful_failover,
            certificate_life: self.certificate_life,
            anonymous: !self.no_anonymous,
            controllers: !self.no_controllers,
            agent: !self.no_agent,
            sealed: self.seal.into_iter().filter(|kind| !kind.is_empty()).collect(),
            registries: self.registries,
            registry_names: self.registry_name,
            pod_pids_limit: self.pod_pids_limit,
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls,
            ingress: self.ingress.ports(),
            pressure: self.pressure.config()?,
            settings: self.settings,
        })
    }
}

impl AgentArgs {
    pub fn options(self) -> anyhow::Result<agent::Options> {
        let label = |text: &String| {
            let (key, value) =
                text.split_once('=').with_context(|| format!("--node-label {text:?} is not key=value"))?;
            anyhow::Ok((key.to_owned(), value.to_owned()))
        };
        Ok(agent::Options {
            node: self.node_name.map_or_else(host_name, Ok)?,
            server: self.server,
            token: self.token.map(|token| token.0),
            data_dir: self.data_dir,
            network: self.network,
            labels: self.node_label.iter().map(label).collect::<Result<_, _>>()?,
            cgroup: self.cgroup,
            registries: self.registries,
            pod_pids_limit: self.pod_pids_limit,
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls,
            ingress: self.ingress.ports(),
            pressure: self.pressure.config()?,
            settings: self.settings,
        })
    }
}
