//! A container's own network: an address of its own behind this machine's, by the same wires and rules as a node's pods have.
//!
//! The rules of such a network are one table of the kernel. A machine that is a node of a cluster has that already, and keeps it.

use super::place::{ADDRESS_FILE, Found, Place};
use anyhow::{Context as _, ensure};
use skiff_network::policies::state::{Isolation, Policies};
use skiff_network::{Cidr, Config, Network, Overlay, Ranges, Wishes};
use skiff_runtime::{Pod, owned, private};
use std::net::IpAddr;

fn config(place: &Place) -> anyhow::Result<Config> {
    let range = |address: [u8; 4], prefix: u8| Cidr::around(IpAddr::from(address), prefix);
    let dir = place.dir.join("network");
    private::dir(&dir).with_context(|| format!("making {}", dir.display()))?;
    // It is by this address that containers know their machine.
    let node_ip = skiff_daemon::address::default_address();
    Ok(Config {
        node: "containers".into(),
        ranges: vec![Ranges {
            pods: range([10, 46, 0, 0], 24),
            cluster: range([10, 46, 0, 0], 16),
            services: range([10, 47, 0, 0], 24),
        }],
        node_ips: vec![node_ip.context("this machine has no way out; use --network host, or none")?],
        mtu: None,
        dns_ip: None,
        state_dir: dir,
        overlay: Overlay::Direct,
        further: Vec::new(),
        plugins: false,
    })
}

/// Wires a container; its address.
pub async fn attach(place: &Place, pod: &Pod) -> anyhow::Result<IpAddr> {
    let config = config(place)?;
    // Commands at the same time would give out the same address.
    let _turn = owned::turn(&config.state_dir)?;
    ensure!(
        !skiff_network::is_taken(config.ranges[0].cluster, config.ranges[0].services)?,
        "this machine is a node of a cluster, whose network is its pods'; use --network host, or none"
    );
    let network = Network::start(config)?;
    let ip = network.attach(&pod.spec().id, &pod.netns_path()?, Wishes::default()).await?[0];
    let mut open = Policies::default();
    network.pods().iter().for_each(|pod| open.set_pod(&pod.uid, Some(Isolation::default())));
    network.set_policies(open).await?;
    let file = pod.dir().join(ADDRESS_FILE);
    std::fs::write(&file, ip.to_string()).with_context(|| format!("writing {}", file.display()))?;
    Ok(ip)
}

/// Takes a container's wire away, and with the last one everything that was made for it.
pub async fn detach(place: &Place, one: &Found) -> anyhow::Result<()> {
    if !one.pod.dir().join(ADDRESS_FILE).exists() {
        return Ok(());
    }
    // Without a way out there is nothing to take back but the wire, which goes with the container.
    let Ok(config) = config(place) else { return Ok(()) };
    let _turn = owned::turn(&config.state_dir)?;
    if skiff_network::is_taken(config.ranges[0].cluster, config.ranges[0].services)? {
        return Ok(());
    }
    let network = Network::start(config)?;
    network.detach(one.name()).await?;
    if network.pods().is_empty() {
        network.teardown().await?;
    }
    Ok(())
}
