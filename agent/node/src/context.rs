//! The context of the agent's tasks: the components of a node, opened in the order in which they depend on each other.

use crate::dataplane::DataPlane;
use crate::flags::options::Options;
use crate::link::Link;
use crate::network::pod_range;
use crate::network::switch::EncryptionSwitch;
use crate::pods::statics::StaticPods;
use crate::pods::volumes;
use anyhow::Context as _;
use skiff_ceph::NodeStorage;
use skiff_devices::DeviceManager;
use skiff_network::{Cidr, Config, Network, Overlay, Peer, Ranges};
use skiff_proto::fleet::Welcome;
use skiff_proto::tunnels::TunnelReport;
use skiff_runtime::{Runtime, RuntimeConfig};
use skiff_volumes::VolumeManager;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

pub struct Agent {
    pub options: Options,
    /// The primary address is first.
    pub node_ips: Vec<IpAddr>,
    /// The cluster's settings when the agent started.
    pub welcome: Welcome,
    pub link: Link,
    pub runtime: Runtime,
    pub network: Network,
    pub encryption: EncryptionSwitch,
    pub dataplane: DataPlane,
    pub statics: StaticPods,
    pub mounts: Arc<VolumeManager>,
    pub storage: Arc<NodeStorage>,
    pub devices: DeviceManager,
    /// The peers that have kernel routes; `None` until the servers have listed them.
    pub routed_peers: watch::Sender<Option<Arc<Vec<Peer>>>>,
    /// The tunnels that work. The outer `None` lasts until that is known, and the inner one means no report.
    pub tunnels: watch::Sender<Option<Option<TunnelReport>>>,
    /// The newest revision that the kernel's rules reflect.
    pub applied_revision: watch::Sender<Option<u64>>,
    /// The revision at which the NetworkPolicy rules last changed.
    pub policy_revision: watch::Sender<Option<u64>>,
    /// The load balancer addresses that this node holds.
    pub announced_ips: watch::Sender<BTreeSet<IpAddr>>,
    /// What the host's firewall does to published ports and to the Ingress ports.
    pub firewall: watch::Sender<skiff_network::firewall::Effects>,
    /// The nodes whose endpoints this node avoids without waiting for a leader.
    pub dead_nodes: watch::Sender<BTreeSet<String>>,
    /// The nodes whose pod addresses have stopped responding to this one.
    pub unreachable_nodes: watch::Sender<BTreeSet<String>>,
}

impl Agent {
    /// Waits for the cluster's settings, and sets up the node's network.
    ///
    /// The result is never dropped. A pod's step that is in flight when the agent exits must not act on the closing of
    /// its desired state or its fencing lease.
    pub async fn open(
        options: Options,
        node_ips: Vec<IpAddr>,
        runtime: Runtime,
        link: Link,
        is_new: bool,
    ) -> anyhow::Result<&'static Agent> {
        let dir = link.dir();
        let welcome = link.welcome(dir).await?;
        pod_range::switch_to(dir, &welcome.pod_cidr)?;

        let mounts = volumes::open(&options.node, &options.data_dir, &link)?;
        let retention = options.settings.volume_trash_retention;
        let storage = NodeStorage::open(dir, &options.node, node_ips[0], mounts.dir.clone(), retention)?;
        let encryption = EncryptionSwitch::open(dir, options.network.overlay(), is_new);

        let agent = Agent {
            network: start_network(&options, dir, &node_ips, &welcome, encryption.overlay()).await?,
            encryption,
            dataplane: DataPlane::new(&options, &welcome, &runtime, &link)?,
            statics: StaticPods::open(
                &link,
                &options.node,
                options.settings.pod_manifest_path.clone(),
                storage.clone(),
            ),
            mounts,
            storage,
            devices: DeviceManager::open(dir.join("devices.json"), skiff_runtime::boot_id()),
            routed_peers: watch::Sender::default(),
            tunnels: watch::Sender::default(),
            applied_revision: watch::Sender::default(),
            policy_revision: watch::Sender::default(),
            announced_ips: watch::Sender::default(),
            firewall: watch::Sender::default(),
            dead_nodes: watch::Sender::default(),
            unreachable_nodes: watch::Sender::default(),
            options,
            node_ips,
            welcome,
            link,
            runtime,
        };
        Ok(Box::leak(Box::new(agent)))
    }

    /// The TCP ports of layer sharing and of the kubelet API; 0 for one that is disabled.
    pub fn ports(&self) -> [u16; 2] {
        [self.options.registries.layer_port(), self.options.settings.kubelet_port]
    }
}

pub fn open_runtime(options: &Options, dir: &Path) -> anyhow::Result<Runtime> {
    let runtime = Runtime::open(RuntimeConfig {
        state_dir: dir.join("run"),
        image_dir: dir.join("images"),
        cgroup_parent: options.cgroup.clone(),
        insecure_registries: options.registries.hosts.insecure.clone(),
    })?;

    let can_throttle = runtime.is_unified() || options.settings.container_defaults().memory_throttling.is_none();
    anyhow::ensure!(can_throttle, "--memory-throttling-factor requires cgroup v2; omit it on this host");

    runtime.images().trust(options.data_dir.join("registries"));
    options.registries.apply(runtime.images())?;
    runtime.images().reserve_default_space();
    runtime.images().keep_unpacked_only();
    runtime.images().forget_incomplete();
    Ok(runtime)
}

/// Starts the node's network with the cluster's CIDRs.
async fn start_network(
    options: &Options,
    dir: &Path,
    node_ips: &[IpAddr],
    welcome: &Welcome,
    overlay: Overlay,
) -> anyhow::Result<Network> {
    let parse = |text: &str| Cidr::list(text).context("parsing the cluster's CIDRs from the server");
    let of_same_family = |pods: Cidr, text: &str| {
        let family = parse(text)?.into_iter().filter(|range| range.is_of_family(pods.base()));
        let found = family.max_by_key(|range| range.contains(pods.base()));
        found.with_context(|| {
            format!("this node's pod CIDR is {pods}, but the cluster has only {text}: configure the same CIDRs on every server")
        })
    };

    let ranges = |pods| {
        Ok(Ranges {
            pods,
            cluster: of_same_family(pods, &welcome.cluster_cidr)?,
            services: of_same_family(pods, &welcome.service_cidr)?,
        })
    };

    let config = Config {
        node: options.node.clone(),
        ranges: parse(&welcome.pod_cidr)?.into_iter().map(ranges).collect::<anyhow::Result<_>>()?,
        node_ips: node_ips.to_vec(),
        external_ips: options.network.node_external_ip.clone(),
        mtu: options.network.mtu,
        dns_ip: Some(welcome.cluster_dns.parse().context("the cluster DNS address from the server")?),
        state_dir: dir.join("network"),
        overlay,
        extra_cidrs: parse(&welcome.cluster_cidr)?,
        plugins: options.network.cni_dir.is_some(),
    };

    anyhow::ensure!(
        !config.plugins || config.overlay != Overlay::Wireguard,
        "--overlay wireguard cannot distinguish CNI interfaces from the physical network: omit --cni-dir, or use a plugin that encrypts"
    );

    let network =
        tokio::task::spawn_blocking(move || Network::start(config)).await?.context("starting the node's network")?;
    network.admit_sources(options.network.pod_network_from.clone()).await?;
    Ok(network)
}
