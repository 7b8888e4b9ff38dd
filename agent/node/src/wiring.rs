//! Starts and stops the agent, and lists its tasks.
//!
//! Tasks start in three stages: the connection to the servers, what adopted pods rely on, and the rest. The pod
//! manager, the volume manager, replicated storage and the data plane process list their own.
//!
//! Many tasks make short calls to the file system, which block their thread when the disk stalls. So those that keep
//! the node in the cluster and its traffic on current endpoints have a runtime of their own, the traffic runtime. They
//! write to the disk only when the cluster's servers, CAs, CIDRs or encryption change, or the data plane restarts.

use crate::context::{Agent, open_runtime};
use crate::flags;
use crate::flags::options::Options;
use crate::history::History;
use crate::kubelet::{self, Kubelet};
use crate::link::Link;
use crate::machine::{self, Machine};
use crate::membership::{enrol, identity};
use crate::network::{cni, dead_nodes, dns, encryption, policy_revision, probes, tunnels};
use crate::pods::{devices, images, manager, peers, shutdown, storage, streams};
use crate::{admin, dataplane, diagnostics, health, node_state};
use anyhow::Context as _;
use futures_util::FutureExt as _;
use skiff_daemon::process;
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_json::Value;
use skiff_network::{Overlay, StorageRole};
use skiff_pods::{PodManager, Report};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

/// Pod reports that may wait for the link.
const REPORTS_MAX: usize = 1024;
/// How long a node keeps its last status while its agent restarts.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

type AgentTasks = Tasks<&'static Agent>;

/// Runs an agent until it is stopped. Its pods keep running.
pub async fn run(options: Options, traffic_runtime: Handle) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        anyhow::bail!("an agent creates namespaces, mounts and cgroups: it has to run as root");
    }

    options.network.external_ips()?;

    let dir = options.data_dir.join("agent");
    skiff_runtime::private::dir(&dir).with_context(|| format!("creating {}", dir.display()))?;
    let _data_dir_lock = machine::lock(&dir)?;
    identity::check_unique(&options.data_dir)?;

    let tasks = Tasks::new(());
    tasks.spawn_once("reaper", process::reap_inherited_children()?.map(Ok));

    let enrolled = enrol::enrol(&dir, &options).await?;
    let is_new = enrolled.is_new;
    let servers = [&enrolled.servers[..], std::slice::from_ref(&enrolled.given)].concat();
    let node_ips = machine::addresses(&options.network.node_ip, &servers)?;
    let runtime = open_runtime(&options, &dir)?;
    let machine = Machine::read(&options, &node_ips, &dir, runtime.huge_pages());
    let token = options.token.as_deref().map(str::parse).transpose()?;
    let link = Link::new(dir, enrolled, machine.clone(), token)?;
    let started = CancellationToken::new();
    if probes::was_ready(link.dir()) && dataplane::is_running(link.dir()).await {
        // Only the agent has restarted, and the node still serves. A report of a starting node would take its address
        // out of load balancers and Ingresses, so the session waits until the agent knows the node's state.
        link.change_state(|state| state.is_network_up = true);
    } else {
        started.cancel();
    }
    spawn_link_tasks(&tasks.with(link.clone()), &traffic_runtime, started.clone());

    let agent = Agent::open(options, node_ips, runtime, link, is_new).await?;
    let tasks = tasks.with(agent);
    peers::enable_fetching(agent)?;
    agent.link.enable_probes(agent.ports());
    spawn_node_tasks(&tasks, &traffic_runtime);

    let config = manager::config(agent, machine.allocatable());
    let settings = kubelet::settings(&config);
    let (reporter, reports) = mpsc::channel(REPORTS_MAX);
    let pods = PodManager::start(config, manager::dependencies(agent)?, agent.statics.level(), reporter).await?;
    let pods = Arc::new(pods);
    agent.dataplane.started().await;
    let history = History::new(agent);
    spawn_pod_tasks(&tasks, &pods, reports, settings, history.clone())?;

    encryption::load_key(agent).await?;
    started.cancel();
    spawn_network_tasks(&tasks, &traffic_runtime);

    // Last, because `skiff status` takes this socket as the sign of a running agent.
    tasks.spawn("node-shutdown", move |agent| shutdown::serve(pods.clone(), agent));

    let node_ips = agent.node_ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    tracing::info!(node = %agent.options.node, %node_ips, pod_cidr = %agent.welcome.pod_cidr, "node is running");
    tokio::select! {
        () = wait_for_stop(agent) => history.flush().await,
        halted = agent.link.halted(&agent.options.data_dir) => halted?,
    }
    Ok(())
}

/// The session opens once `started` is cancelled.
fn spawn_link_tasks(tasks: &Tasks<Link>, traffic_runtime: &Handle, started: CancellationToken) {
    let main_runtime = Handle::current();
    let traffic = tasks.clone().on(traffic_runtime);

    traffic.spawn("session", move |link| open_sessions(link, started.clone()));
    traffic.spawn("servers", Link::connect_to_all_servers);
    traffic.spawn("stalls", move |link| link.watch_for_stalls(main_runtime.clone()));
    tasks.spawn("split", Link::watch_for_split);
    tasks.spawn("certificate", Link::renew);
}

async fn open_sessions(link: Link, started: CancellationToken) -> TaskResult {
    if tokio::time::timeout(RESTART_TIMEOUT, started.cancelled()).await.is_err() {
        tracing::warn!("the agent is slow to start, so its node is NotReady meanwhile");
        link.change_state(|state| state.is_network_up &= started.is_cancelled());
    }
    link.session_loop().await
}

fn spawn_node_tasks(tasks: &AgentTasks, traffic_runtime: &Handle) {
    let agent = *tasks.context();
    let traffic = tasks.clone().on(traffic_runtime);

    traffic.spawn("dataplane", |agent| agent.dataplane.supervise());
    tasks.spawn("flags-check", flags::check::run);
    tasks.spawn("layer-server", peers::serve);
    tasks.spawn("image-report", images::report);
    tasks.spawn("static-pods", |agent| agent.statics.watch_manifests());
    tasks.spawn("mirrors", |agent| agent.statics.sync_mirrors());
    tasks.spawn("device-report", devices::report);
    if let Some(socket) = devices::listen(agent) {
        tasks.spawn("device-plugins", move |agent| devices::serve(agent, socket.clone()));
    }
    agent.mounts.spawn_tasks(&tasks.with(()));
    agent.storage.spawn_tasks(&tasks.with(()));
    tasks.spawn("ceph-ports", close_storage_ports);
    tasks.spawn("ceph-lease-notes", storage::note_leases);
}

fn spawn_pod_tasks(
    tasks: &AgentTasks,
    pods: &PodManager,
    reports: mpsc::Receiver<Report>,
    settings: Value,
    history: Arc<History>,
) -> anyhow::Result<()> {
    let agent = *tasks.context();
    let Agent { options, link, .. } = agent;
    let reports = Arc::new(Mutex::new(reports));
    let admin = admin::routes(&options.data_dir, pods, agent.dataplane.clone(), link.clone(), agent.storage.clone());
    let admin = admin.merge(crate::builds::routes(agent, pods.build_pods()));
    let admin = admin.merge(crate::pods::image_copies::routes(agent));
    let admin = admin.merge(crate::health::probes::routes());
    let api = tasks.with(kubelet_api(agent, pods, settings, history.clone()));

    tasks.spawn("pod-reports", move |agent| agent.statics.forward_reports(reports.clone()));
    tasks
        .with(pods.streams().clone())
        .spawn("ceph-pod-restarts", move |pods| storage::restart_broken_pods(agent, pods));
    tasks
        .with((pods.streams().clone(), pods.shortages(), history.clone()))
        .spawn("health", move |(pods, shortages, history)| health::run(agent, pods, shortages, history));
    tasks.with(history.clone()).spawn("history", History::record);
    api.spawn("usage", move |kubelet| kubelet::report_usage(kubelet, link, history.clone()));
    api.spawn("streams", move |kubelet| streams::serve(agent, kubelet, admin.clone()));

    if options.settings.kubelet_port != 0 {
        let listener = tasks.with(api.context().listener(agent)?);
        listener.spawn("kubelet", kubelet::Listener::run);
        listener.spawn("kubelet-certificate", kubelet::Listener::renew);
    }
    Ok(())
}

fn spawn_network_tasks(tasks: &AgentTasks, traffic_runtime: &Handle) {
    let agent = *tasks.context();
    let options = &agent.options.network;
    let traffic = tasks.clone().on(traffic_runtime);

    traffic.spawn("node-state", node_state::reconcile);
    traffic.spawn("revision-ack", node_state::acknowledge);
    traffic.spawn("load-balancer-addresses", node_state::announce);
    traffic.spawn("dead-nodes", dead_nodes::detect);

    tasks.spawn("policy-revision", |agent| policy_revision::store(agent.link.dir(), agent.policy_revision.subscribe()));
    tasks.spawn("probes", probes::run);
    tasks.spawn("firewall", maintain_firewall);
    tasks.spawn("wireguard-keys", encryption::manage_keys);
    tasks.spawn("wireguard-tunnels", tunnels::monitor);
    tasks.spawn("wireguard-report", tunnels::publish);
    tasks.spawn_once("network-repair", repair_network(agent));

    if options.overlay() == Overlay::Auto && !options.no_peer_probes {
        tasks.spawn("vxlan-fallback", fall_back_to_vxlan);
    }
    if options.cni_dir.is_some() {
        tasks.spawn("cni-policy-warnings", cni::warn_of_policies);
    }
}

async fn maintain_firewall(agent: &'static Agent) -> TaskResult {
    let may_accept = !agent.options.network.no_firewall_rules;
    if !may_accept {
        skiff_network::firewall::withdraw_for_server()?;
    }

    let servers = move || agent.link.servers().iter().flat_map(|server| server.parse()).collect();
    let ports = move || [agent.ports().to_vec(), agent.storage.ports()].concat();
    let on_effects = move |effects: skiff_network::firewall::Effects| {
        agent.dataplane.set_restrictions(effects.restrictions.clone());
        agent.firewall.send_replace(effects);
    };
    agent.network.start_firewall(may_accept, ports, servers, on_effects)?.follow(tasks::report).await
}

async fn close_storage_ports(agent: &Agent) -> TaskResult {
    let mut spec = agent.storage.watch_spec();
    loop {
        let role = match spec.borrow_and_update().as_deref() {
            Some(spec) if spec.has_daemon_on(&agent.options.node) => StorageRole::Server,
            Some(_) => StorageRole::Client,
            None => StorageRole::None,
        };

        agent.network.set_storage_role(role).await?;
        spec.changed().await?;
    }
}

async fn repair_network(agent: &'static Agent) -> TaskResult {
    let on_repair = move |message| agent.link.warn("NetworkRepaired", message);
    agent.network.start_repairs(on_repair)?.follow(tasks::report).await
}

async fn fall_back_to_vxlan(agent: &Agent) -> TaskResult {
    agent.network.start_fallback()?.follow(tasks::report).await
}

fn kubelet_api(agent: &'static Agent, pods: &PodManager, settings: Value, history: Arc<History>) -> Kubelet {
    let dns = dns::NodeDns { server: agent.dataplane.clone() };
    Kubelet::new(
        &agent.options.node,
        &agent.options.data_dir,
        (pods.streams().clone(), settings, Some(agent.mounts.clone())),
        Arc::new(move |duration| agent.link.disconnect_for(duration)),
        Arc::new(move || agent.dataplane.metrics().boxed()),
        diagnostics::route(agent, &dns)
            .merge(crate::kubelet::merged_logs::route(pods.merged_logs()))
            .merge(health::usage::route(agent, pods.usage_meter()))
            .merge(health::host_sockets::route(agent))
            .merge(history.route()),
    )
}

/// Waits for a signal or an address change, then notifies the servers of the stop.
async fn wait_for_stop(agent: &'static Agent) {
    let detect =
        move || machine::addresses(&agent.options.network.node_ip, &agent.link.addresses()).ok()?.first().copied();
    tokio::select! {
        () = machine::wait_for_signal() => {}
        () = skiff_daemon::address::changed(agent.node_ips[0], "--node-ip", detect) => process::request_restart(),
    }

    tracing::info!("the agent is stopping; its pods keep running");
    agent.link.announce_stop().await;
}
