//! Private networking for standalone containers: a NATed address, using the same interfaces and rules as a node's pods.
//!
//! The rules occupy one nftables table. On a cluster node that table is already in use and is left untouched.

use super::host::{ADDRESS_FILE, ContainerHost, LocalContainer};
use anyhow::{Context as _, ensure};
use skiff_network::policies::state::{Isolation, Policies};
use skiff_network::{Cidr, Config, Network, Overlay, PodNetworkOptions, Ranges};
use skiff_runtime::{Pod, owned, private};
use std::net::IpAddr;

/// The range of container addresses, and the Service range, which is unused.
pub fn ranges() -> [Cidr; 2] {
    [Cidr::around([10, 46, 0, 0], 16), Cidr::around([10, 47, 0, 0], 24)]
}

fn config(host: &ContainerHost) -> anyhow::Result<Config> {
    let [cluster, services] = ranges();
    let dir = host.dir.join("network");
    private::dir(&dir).with_context(|| format!("creating {}", dir.display()))?;

    // Containers reach the host at this address.
    let node_ip = skiff_daemon::address::default_address();
    Ok(Config {
        node: "containers".into(),
        ranges: vec![Ranges { pods: Cidr::around(cluster.base(), 24), cluster, services }],
        external_ips: Vec::new(),
        node_ips: vec![node_ip.context("this machine has no default route; use --network host, or none")?],
        mtu: None,
        dns_ip: None,
        state_dir: dir,
        overlay: Overlay::Direct,
        extra_cidrs: Vec::new(),
        plugins: false,
    })
}

/// Attaches a container to the network and returns its address.
pub async fn attach(host: &ContainerHost, pod: &Pod) -> anyhow::Result<IpAddr> {
    let config = config(host)?;
    // Concurrent commands would allocate the same address.
    let _lock = owned::lock_dir(&config.state_dir)?;
    ensure!(
        !skiff_network::has_other_network(config.ranges[0].cluster, config.ranges[0].services)?,
        "this machine is a node of a cluster, whose pods use the network rules; use --network host, or none"
    );

    let network = Network::start(config)?;
    let ip = network.attach(&pod.spec().id, &pod.netns_path()?, PodNetworkOptions::default()).await?[0];

    let mut allow_all = Policies::default();
    for pod in network.pods().iter() {
        allow_all.set_pod(&pod.uid, Some(Isolation::default()));
    }
    network.set_policies(allow_all).await?;

    let file = pod.dir().join(ADDRESS_FILE);
    std::fs::write(&file, ip.to_string()).with_context(|| format!("writing {}", file.display()))?;
    Ok(ip)
}

/// Detaches a container, and tears the network down after the last one.
pub async fn detach(host: &ContainerHost, container: &LocalContainer) -> anyhow::Result<()> {
    if !container.pod.dir().join(ADDRESS_FILE).exists() {
        return Ok(());
    }

    // Without a default route, only the interface is left, and it is deleted with the container.
    let Ok(config) = config(host) else { return Ok(()) };
    let _lock = owned::lock_dir(&config.state_dir)?;
    if skiff_network::has_other_network(config.ranges[0].cluster, config.ranges[0].services)? {
        return Ok(());
    }

    let network = Network::start(config)?;
    network.detach(container.name()).await?;
    if network.pods().is_empty() {
        network.teardown().await?;
    }
    Ok(())
}
