//! The node agent (`skiff agent`). It connects to the servers, runs the assigned pods, and reconciles the node's
//! network and DNS.
//!
//! ```text
//!   link (one state stream to a server)  ->  tables  ->  pods      (containers)
//!                                              |----->  network   (routes, service rules, policies)
//!                                              \----->  dataplane (DNS and Ingress, in a separate process)
//!   pod reports -> link -> server            applied rules -> heartbeats -> every server
//! ```
//!
//! The pods and the data plane process outlive the agent: a restarted agent adopts them before any server responds.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod admin;
pub mod cluster_pin;
mod cni;
pub mod dataplane;
mod derived;
mod devices;
pub mod diagnostics;
mod dns;
mod encryption;
mod enrol;
mod flags_check;
pub mod identity;
mod images;
mod isolation;
mod kubelet;
mod link;
mod machine;
mod metrics;
mod mirror;
pub mod network_args;
mod options;
mod peers;
mod pod_range;
mod policy_revision;
pub mod pressure_args;
mod probes;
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
use skiff_daemon::supervise;
use skiff_json::Value;
use skiff_pods::{NodeCapacity, PodDirectory, PodManager, PodsConfig, PodsDeps, VarLog};
use skiff_proto::fleet::Welcome;
use skiff_runtime::{Runtime, RuntimeConfig};
use skiff_volumes::VolumeManager;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Builds the pod manager's configuration from node options and cluster settings.
fn pods_config(options: &Options, welcome: &Welcome, node_ips: &[IpAddr], capacity: NodeCapacity) -> PodsConfig {
    PodsConfig {
        root_dir: options.data_dir.join("agent/pods"),
        volumes_dir: options.data_dir.join("agent/volumes"),
        seccomp_dir: options.data_dir.join("agent/seccomp"),
        user_ranges: "/run/skiff-user-ranges".into(),
        cdi_dirs: options.settings.cdi_spec_dir.clone(),
        log_dir: options.data_dir.join("logs"),
        var_log: var_log(options),
        exposes_volumes: true,
        node_name: options.node.clone(),
        host_ips: node_ips.iter().map(ToString::to_string).collect(),
        cluster_dns: vec![welcome.cluster_dns.clone()],
        cluster_domain: welcome.cluster_domain.clone(),
        capacity,
        max_pods: options.settings.max_pods,
        pod_pids_max: options.pod_pids_limit,
        bounds: options.settings.container_defaults(),
        allowed_unsafe_sysctls: options.allowed_unsafe_sysctls.clone(),
        pressure: options.pressure.clone(),
    }
}

/// The host's `/var/log` belongs to the node with the default cgroup, of which a host has only one.
fn var_log(options: &Options) -> VarLog {
    let within = |path| std::path::absolute(options.data_dir.join(path)).unwrap_or_default();
    match options.cgroup.trim_start_matches('/') {
        "skiff" => VarLog::Host("/var/log".into()),
        _ => VarLog::Private { dir: within("agent/log"), pods: within("logs") },
    }
}

/// Serves the kubelet API, to the servers and on its port, and reports resource usage.
fn serve_kubelet_api(
    (options, node_ips): (&Options, &[IpAddr]),
    about: (PodDirectory, Value),
    link: &link::Link,
    dataplane: &DataPlane,
    checkup: axum::Router,
    mounts: Arc<VolumeManager>,
) -> anyhow::Result<()> {
    let (silenced, counted) = (link.clone(), dataplane.clone());
    let silencing = Arc::new(move |how_long| silenced.disconnect_for(how_long));
    let counting = Arc::new(move || counted.clone().responses().boxed());
    let admin = admin::routes(&options.data_dir, about.0.clone(), dataplane.clone(), link.clone());
    let about = (about.0, about.1, Some(mounts.clone()));
    let kubelet_api = kubelet::Kubelet::new(&options.node, &options.data_dir, about, silencing, counting, checkup);
    let (measured, to) = (kubelet_api.clone(), link.clone());
    tokio::spawn(supervise::forever("usage", move || kubelet::tell_usage(measured.clone(), to.clone())));
    if let port @ 1.. = options.settings.kubelet_port {
        let certificate = skiff_identity::ReloadableCert::new(link.identity().1.pair())?;
        let (link, node, addresses) = (link.clone(), options.node.clone(), node_ips.to_vec());
        kubelet_api.listen(kubelet::Listener { link, node, addresses, port, certificate });
    }
    tokio::spawn(streams::serve(link.clone(), kubelet_api, mounts, admin));
    Ok(())
}

fn open_runtime(options: &Options, dir: &Path) -> anyhow::Result<Runtime> {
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
    Ok(runtime)
}

/// Runs an agent until it is stopped. Its pods keep running.
pub async fn run(options: Options) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        anyhow::bail!("an agent creates namespaces, mounts and cgroups: it has to run as root");
    }
    let dir = options.data_dir.join("agent");
    skiff_runtime::private::dir(&dir).with_context(|| format!("creating {}", dir.display()))?;
    tokio::spawn(skiff_daemon::process::reap_inherited_children()?);
    let _only_one = machine::lock(&dir)?;
    identity::check_unique(&options.data_dir)?;
    let enrolled = enrol::enrol(&dir, &options).await?;
    let servers = [&enrolled.servers[..], std::slice::from_ref(&enrolled.given)].concat();
    let node_ips = machine::addresses(&options.network.node_ip, &servers)?;
    let runtime = open_runtime(&options, &dir)?;
    let machine = machine::Machine::read(&options, &node_ips, &dir, runtime.huge_pages());
    let token = options.token.as_deref().map(str::parse).transpose()?;
    let link = link::Link::start(dir.clone(), enrolled, machine.clone(), token)?;
    let welcome = link.welcome(&dir).await?;
    tokio::spawn(flags_check::run(options.clone(), link.clone()));
    pod_range::switch_to(&dir, &welcome.pod_cidr)?;
    let network = wiring::network(&options, &dir, &node_ips, &welcome).await?;
    let dataplane = DataPlane::start(&options, &welcome, &runtime, &link)?;
    peers::start(runtime.images(), &link, &options.node, (node_ips[0], options.registries.layer_port())).await?;
    link.enable_probes([options.registries.layer_port(), options.settings.kubelet_port]);
    let statics = statics::StaticPods::start(&link, &options.node, options.settings.pod_manifest_path.clone());
    let (reports_in, reports) = mpsc::channel(1024);
    let mounts = volumes::start(&options.node, &options.data_dir, &link)?;
    let deps = PodsDeps {
        runtime: runtime.clone(),
        classes: Arc::new(requests::ApiRuntimeClasses(link.clone())),
        node: Arc::new(requests::ApiNodeSource(link.clone(), options.node.clone())),
        devices: devices::start(&link, &options.settings.device_plugin_dir(&mounts.dir.0)),
        claims: skiff_devices::ClaimManager::open(dir.join("claims.json"), mounts.clone()),
        network: Arc::new(wiring::PodLinks(network.clone(), cni::start(&options, &link, &network, &welcome)?)),
        mounts: mounts.clone(),
        tokens: Arc::new(wiring::ServerTokenSource(link.clone())),
        images: Arc::new(images::ClusterImages::new(runtime.images().clone(), link.clone())),
        lease: link.lease(),
    };
    let config = pods_config(&options, &welcome, &node_ips, machine.allocatable());
    let settings = kubelet::settings(&config);
    let pods = PodManager::start(config, deps, statics.level(), reports_in).await?;
    dataplane.started().await;
    let names = dns::NodeDns { server: dataplane.clone() };
    tokio::spawn(statics.clone().report(reports));
    let checkup = diagnostics::route(&network, &names, &dir);
    serve_kubelet_api((&options, &node_ips), (pods.streams().clone(), settings), &link, &dataplane, checkup, mounts)?;
    encryption::start(&options, &link, &network).await?;
    let routed = probes::start(&options, &link, &network);
    let (following, node, cluster) = (link.clone(), options.node.clone(), welcome.clone());
    let follow = move || {
        let parts = (network.clone(), dataplane.clone(), statics.clone());
        wiring::reconcile(following.clone(), parts, node.clone(), cluster.clone(), routed.clone())
    };
    tokio::spawn(supervise::forever("wiring", follow));
    tokio::spawn(images::report(runtime.images().clone(), link.clone()));
    let addresses = node_ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    tracing::info!(node = %options.node, node_ips = %addresses, pod_cidr = %welcome.pod_cidr, "node is running");
    tokio::select! {
        () = wait_for_stop(&options, node_ips[0], &pods, &link) => Ok(()),
        halted = link.halted(&options.data_dir) => halted,
    }
}

/// Waits for a signal or an address change, then notifies the servers of the stop.
async fn wait_for_stop(options: &Options, node_ip: IpAddr, pods: &PodManager, link: &link::Link) {
    let (given, towards) = (options.network.node_ip.clone(), link.clone());
    let detect = move || machine::addresses(&given, &towards.addresses()).ok()?.first().copied();
    tokio::select! {
        () = machine::wait_for_signal() => {}
        () = shutdown::serve(pods, link) => {}
        () = skiff_daemon::address::changed(node_ip, "--node-ip", detect) => skiff_daemon::process::request_restart(),
    }
    link.announce_stop().await;
}
