//! Node networking flags, shared by `skiff agent` and by `skiff server` for its embedded agent.

use skiff_dns::Upstream;
use skiff_network::Overlay;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(clap::Args, Clone, Debug, PartialEq)]
pub struct NetworkArgs {
    /// IP address to advertise to other nodes; for dual-stack, one per family in the same order on all nodes [default:
    /// the address used to reach the server]
    #[arg(long, value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// Public IP address that NAT maps to this machine, at most one per family; on a server, the default of --advertise
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS", value_parser = external_ip)]
    pub node_external_ip: Vec<IpAddr>,
    /// Cross-node pod networking, the same on all nodes: direct routes with VXLAN fallback (auto), VXLAN, WireGuard
    /// encryption, or CNI plugins (none)
    #[arg(long, default_value = "auto", value_parser = ["auto", "vxlan", "wireguard", "none"], requires_if("none", "cni_dir"))]
    overlay: String,
    /// Directory of CNI plugins that set up pod interfaces; NetworkPolicies then apply only if a plugin enforces them
    #[arg(long, value_name = "DIR")]
    pub cni_dir: Option<PathBuf>,
    /// Directory of CNI configuration files [default: /etc/cni/net.d]
    #[arg(long, value_name = "DIR", requires = "cni_dir")]
    pub cni_conf_dir: Option<PathBuf>,
    /// Disable probes to other nodes; the node becomes Ready without them, measures no path MTU and never falls back to
    /// VXLAN
    #[arg(long)]
    pub no_peer_probes: bool,
    /// Do not add accept rules for cluster traffic to the host firewall (Docker, ufw, firewalld, nftables)
    #[arg(long)]
    pub no_firewall_rules: bool,
    /// CIDRs of machines other than nodes that may reach pods and cluster IPs through this node
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    pub pod_network_from: Vec<skiff_network::Cidr>,
    /// MTU of new pods, in bytes [default: the node interface's MTU minus overlay headers]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1280..=65_535))]
    pub mtu: Option<u32>,
    /// Upstream DNS resolver for names outside the cluster, or for one domain [default: the host's resolvers]
    #[arg(long, value_name = "[DOMAIN=]ADDRESS[:PORT]")]
    pub dns_upstream: Vec<Upstream>,
    /// CIDRs of load balancers that send the PROXY protocol (version 1 or 2) to Ingresses
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    pub ingress_proxy_protocol_from: Vec<skiff_network::Cidr>,
    #[command(flatten)]
    pub(crate) ingress: crate::flags::ingress_args::IngressArgs,
}

fn external_ip(text: &str) -> Result<IpAddr, &'static str> {
    let ip = text.parse::<IpAddr>().map_err(|_| "expected an IP address, without a host name or port")?.to_canonical();
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };

    if is_special || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
        return Err("other machines cannot reach this address; specify the one that NAT maps to this machine");
    }
    Ok(ip)
}

impl NetworkArgs {
    /// The values of `--node-external-ip`.
    pub fn external_ips(&self) -> anyhow::Result<&[IpAddr]> {
        let ips = &self.node_external_ip[..];
        let is_one_per_family = ips.len() < 2 || ips.len() == 2 && ips[0].is_ipv4() != ips[1].is_ipv4();
        anyhow::ensure!(is_one_per_family, "--node-external-ip takes at most one IPv4 and one IPv6 address");
        Ok(ips)
    }

    pub fn overlay(&self) -> Overlay {
        match self.overlay.as_str() {
            "vxlan" => Overlay::Vxlan,
            "wireguard" => Overlay::Wireguard,
            "none" => Overlay::None,
            _ => Overlay::Auto,
        }
    }
}
