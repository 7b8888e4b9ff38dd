//! Preflight check of kernel support, which builds a pod network in a temporary network namespace.

use crate::config::{Config, Overlay, Ranges};
use crate::network::Network;
use crate::peers;
use anyhow::{Context as _, Result, ensure};
use skiff_netlink::netns;
use skiff_netlink::route::{Address, Rt, VethEnd};
use std::net::IpAddr;

/// Creates a veth pair, Skiff's nftables rules and, if needed, a VXLAN device. Needs root, and changes nothing on the
/// host.
///
/// # Errors
/// The first feature that is missing, with the kernel module that provides it.
pub fn kernel_support(needs_vxlan: bool) -> Result<()> {
    netns::inside_file(&netns::create()?, || {
        let mut rt = Rt::open()?;
        let node_ip = IpAddr::from([192, 0, 2, 1]);
        let [first, second] = ["one", "other"].map(|name| VethEnd { name, mac: None, namespace: None });
        rt.add_veth(first, second, 1500, "").context("pods need veth devices (modprobe veth)")?;
        let index = rt.link("one")?.context("the new veth device vanished")?.index;
        rt.add_address(Address { index, ip: node_ip, prefix: 24, scope: libc::RT_SCOPE_UNIVERSE })?;
        rt.set_up(index)?;

        let ranges = Ranges {
            pods: "10.42.0.0/24".parse()?,
            cluster: "10.42.0.0/16".parse()?,
            services: "10.43.0.0/16".parse()?,
        };
        let config = Config {
            node: "preflight".into(),
            ranges: vec![ranges],
            node_ips: vec![node_ip],
            external_ips: Vec::new(),
            mtu: None,
            dns_ip: None,
            state_dir: "/nonexistent".into(),
            overlay: Overlay::Vxlan,
            extra_cidrs: Vec::new(),
            plugins: false,
        };

        let has_nftables = skiff_netlink::nft::Nft::open_if_supported()?.is_some();
        ensure!(has_nftables, "NetworkPolicies and masquerading need nftables (modprobe nf_tables)");
        Network::start(config.clone())
            .context("Services need the modules nft_nat, nft_masq, nft_fib, nft_numgen and nft_reject")?;
        if needs_vxlan {
            peers::tunnel_device(&mut rt, &config, 1450)
                .context("nodes in different subnets need VXLAN (modprobe vxlan), or --overlay wireguard")?;
        }
        Ok(())
    })?
}
