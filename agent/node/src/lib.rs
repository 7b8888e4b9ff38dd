//! `skiff agent`: one node. It dials the servers, runs what they name, and keeps the node's network and names in step.
//!
//! ```text
//!   link (one state stream to a server)  ->  tables  ->  pods      (what runs)
//!                                              |----->  network   (routes, service rules, policies)
//!                                              \----->  dataplane (DNS and Ingress, in a process of their own)
//!   pods' reports -> link -> server           rules in force -> beats -> every server
//! ```
//!
//! The pods and the data plane process outlive this one: a restarted agent adopts them before any server responds.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod checkup;
pub mod dataplane;
mod derived;
mod devices;
mod encryption;
mod enrol;
mod images;
mod isolation;
mod kubelet;
mod link;
mod machine;
mod mirror;
mod names;
pub mod network_args;
mod options;
mod peers;
mod plugins;
pub mod pressure_args;
mod probes;
mod reached;
mod removed;
mod requests;
pub mod settings;
pub mod shutdown;
mod statics;
mod streams;
mod tables;
mod volumes;
mod wiring;

use anyhow::Context as _;
use dataplane::DataPlane;
use futures_util::FutureExt as _;
pub use options::Options;
use serde_json::Value;
use skiff_daemon::supervise;
use skiff_pods::{Directory, NodeCapacity, Pods, PodsConfig, PodsDeps};
use skiff_proto::fleet::Welcome;
use skiff_runtime::{Runtime, RuntimeConfig};
use skiff_volumes::Mounts;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;

/// What the pods are told of this node and of the cluster.
fn pods_config(options: &Options, welcome: &Welcome, node_ips: &[IpAddr], capacity: NodeCapacity) -> PodsConfig {
    PodsConfig {
        root_dir: options.data_dir.join("agent/pods"),
        volumes_dir: options.data_dir.join("agent/volumes"),
        seccomp_dir: options.data_dir.join("agent/seccomp"),
        user_ranges: "/run/skiff-user-ranges".into(),
        cdi_dirs: options.settings.cdi_spec_dir.clone(),
        log_dir: options.data_dir.join("logs"),
        node_name: options.node.clone(),
        host_ips: node_ips.iter().map(ToString::to_string).collect(),
        cluster_dns: vec![welcome.cluster_dns.clone()],
        cluster_domain: welcome.cluster_domain.clone(),
        capacity,
        max_pods: options.settings.max_pods,
        pod_pids_max: options.pod_pids_limit,
        bounds: options.settings.bounds(),
        allowed_unsafe_sysctls: options.allowed_unsafe_sysctls.clone(),
        pressure: options.pressure.clone(),
    }
}

/// Answers what servers ask this node, and tells them what it uses.
fn answer(
    options: &Options,
    about: (Directory, Value),
    link: &link::Link,
    dataplane: &DataPlane,
    checkup: axum::Router,
    mounts: Arc<Mounts>,
) {
    let (silenced, counted) = (link.clone(), dataplane.clone());
    let silencing = Arc::new(move |how_long| silenced.fall_silent(how_long));
    let counting = Arc::new(move || counted.clone().responses().boxed());
    let about = (about.0, about.1, Some(mounts.clone()));
    let answers = kubelet::Kubelet::new(&options.node, &options.data_dir, about, silencing, counting, checkup);
    let (measured, to) = (answers.clone(), link.clone());
    tokio::spawn(supervise::forever("usage", move || kubelet::tell_usage(measured.clone(), to.clone())));
    tokio::spawn(streams::serve(link.clone(), answers, mounts));
}

fn open_runtime(options: &Options, dir: &Path) -> anyhow::Result<Runtime> {
    let runtime = Runtime::open(RuntimeConfig {
        state_dir: dir.join("run"),
        image_dir: dir.join("images"),
        cgroup_parent: options.cgroup.clone(),
        insecure_registries: options.registries.hosts.insecure.clone(),
    })?;
    let can_throttle = runtime.is_unified() || options.settings.bounds().memory_throttling.is_none();
    anyhow::ensure!(can_throttle, "--memory-throttling-factor needs control groups of version 2; leave it out here");
    runtime.images().trust(options.data_dir.join("registries"));
    options.registries.apply(runtime.images())?;
    runtime.images().leave_some();
    runtime.images().keep_unpacked_only();
    Ok(runtime)
}

/// Runs an agent until it is told to stop; its pods go on.
pub async fn run(options: Options) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        anyhow::bail!("an agent makes namespaces, mounts and control groups: it has to run as root");
    }
    let dir = options.data_dir.join("agent");
    skiff_runtime::private::dir(&dir).with_context(|| format!("making {}", dir.display()))?;
    tokio::spawn(skiff_daemon::process::reap_inherited_children()?);
    let _only_one = machine::lock(&dir)?;
    let enrolled = enrol::enrol(&dir, &options.node, &options.server, options.token.as_deref()).await?;
    let servers = [&enrolled.servers[..], std::slice::from_ref(&enrolled.given)].concat();
    let node_ips = machine::addresses(&options.network.node_ip, &servers)?;
    let runtime = open_runtime(&options, &dir)?;
    let machine = machine::Machine::read(&options, &node_ips, &dir, runtime.huge_pages());
    let token = options.token.as_deref().map(str::parse).transpose()?;
    let link = link::Link::start(dir.clone(), enrolled, machine.clone(), token)?;
    let welcome = link.welcome(&dir).await?;
    let network = wiring::network(&options, &dir, &node_ips, &welcome).await?;
    let dataplane = DataPlane::start(&options, &welcome, &runtime, &link)?;
    peers::start(runtime.images(), &link, &options.node, (node_ips[0], options.registries.layer_port())).await?;
    let statics = statics::Statics::start(&link, &options.node, options.settings.pod_manifest_path.clone());
    let (reports_in, reports) = mpsc::channel(1024);
    let mounts = volumes::start(&options.node, &options.data_dir, &link)?;
    let deps = PodsDeps {
        runtime: runtime.clone(),
        classes: Arc::new(requests::Classes(link.clone())),
        node: Arc::new(requests::OwnNode(link.clone(), options.node.clone())),
        devices: devices::start(&link, &options.settings.device_plugin_dir(&mounts.dir.0)),
        claims: skiff_devices::Claims::open(dir.join("claims.json"), mounts.clone()),
        network: Arc::new(wiring::PodLinks(network.clone(), plugins::start(&options, &link, &network, &welcome)?)),
        mounts: mounts.clone(),
        tokens: Arc::new(wiring::Tokens(link.clone())),
        images: Arc::new(images::ClusterImages::new(runtime.images().clone(), link.clone())),
        lease: link.lease(),
    };
    let config = pods_config(&options, &welcome, &node_ips, machine.allocatable());
    let settings = kubelet::settings(&config);
    let pods = Pods::start(config, deps, statics.level(), reports_in).await?;
    dataplane.started().await;
    let names = names::Names { server: dataplane.clone() };
    tokio::spawn(statics.clone().report(reports));
    let checkup = checkup::route(&network, &names, &dir);
    answer(&options, (pods.streams().clone(), settings), &link, &dataplane, checkup, mounts);
    encryption::start(&options, &link, &network).await?;
    let routed = probes::start(&options, &link, &network);
    let (following, node, cluster) = (link.clone(), options.node.clone(), welcome.clone());
    let follow = move || {
        let parts = (network.clone(), dataplane.clone(), statics.clone());
        wiring::follow(following.clone(), parts, node.clone(), cluster.clone(), routed.clone())
    };
    tokio::spawn(supervise::forever("wiring", follow));
    tokio::spawn(images::tell(runtime.images().clone(), link.clone()));
    let addresses = node_ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    tracing::info!(node = %options.node, node_ips = %addresses, pod_cidr = %welcome.pod_cidr, "this node runs");
    wait_for_stop(&options, node_ips[0], &pods, &link).await;
    Ok(())
}

/// Waits for a signal or a new address, and announces the stop to the servers.
async fn wait_for_stop(options: &Options, node_ip: IpAddr, pods: &Pods, link: &link::Link) {
    let (given, towards) = (options.network.node_ip.clone(), link.clone());
    let detect = move || machine::addresses(&given, &towards.addresses()).ok()?.first().copied();
    tokio::select! {
        () = machine::wait_for_signal() => {}
        () = shutdown::serve(pods, link) => {}
        () = skiff_daemon::address::changed(node_ip, "--node-ip", detect) => skiff_daemon::process::request_restart(),
    }
    link.goodbye().await;
}
