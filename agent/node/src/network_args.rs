//! What an operator says of one machine's network, to its agent or to the server that starts that.

use skiff_dns::Upstream;
use skiff_network::Overlay;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(clap::Args, Clone, Debug, PartialEq)]
pub struct NetworkArgs {
    /// The address at which other nodes reach this one; with IPv4 and IPv6 one of each, in the same order on all nodes [default: that towards the server]
    #[arg(long, value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// How pods of other nodes are reached, the same on all nodes: by routes where they work and VXLAN elsewhere, by VXLAN always, encrypted, or as CNI plugins see to it
    #[arg(long, default_value = "auto", value_parser = ["auto", "vxlan", "wireguard", "none"], requires_if("none", "cni_dir"))]
    overlay: String,
    /// Let the CNI plugins in this directory make pods' links; NetworkPolicies then hold only if one of them sees to it
    #[arg(long, value_name = "DIR")]
    pub cni_dir: Option<PathBuf>,
    /// Where their configuration is [default: /etc/cni/net.d]
    #[arg(long, value_name = "DIR", requires = "cni_dir")]
    pub cni_conf_dir: Option<PathBuf>,
    /// Send no probes to other nodes: this one is Ready without them, measures no path MTU and never falls back to VXLAN
    #[arg(long)]
    pub no_peer_probes: bool,
    /// Add no accept rules for cluster traffic to the host's firewall (Docker, ufw, firewalld, nftables)
    #[arg(long)]
    pub no_firewall_rules: bool,
    /// The largest packet of new pods, bytes [default: what the node's device takes, less the overlay's headers]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1280..=65_535))]
    pub mtu: Option<u32>,
    /// A resolver for names outside the cluster, or for those of one domain [default: this machine's]
    #[arg(long, value_name = "[DOMAIN=]ADDRESS[:PORT]")]
    pub dns_upstream: Vec<Upstream>,
    /// Load balancers in front of the Ingresses, which begin each connection with the PROXY protocol (version 1 or 2)
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    pub ingress_proxy_protocol_from: Vec<skiff_network::Cidr>,
}

impl NetworkArgs {
    pub fn overlay(&self) -> Overlay {
        match self.overlay.as_str() {
            "vxlan" => Overlay::Vxlan,
            "wireguard" => Overlay::Wireguard,
            "none" => Overlay::None,
            _ => Overlay::Auto,
        }
    }
}
