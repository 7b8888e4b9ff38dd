//! Queries the cluster with this machine's own credentials: a server's admin kubeconfig, or an agent's certificate.

use super::settings::Settings;
use anyhow::{Context as _, bail, ensure};
use skiff_client::kinds::{Namespace, Node, NodeExt as _};
use skiff_client::{Api, ResultExt as _, grpc, kubeconfig};
use skiff_json::Value;
use skiff_operations::service::layout::Role;
use skiff_operations::timeout::in_time;
use skiff_routes::MachineKind;
use skiff_routes::debug::{DebugRequest, MachineReport};
use skiff_routes::members::Role as RaftRole;
use skiff_types::keys::NETWORK_CONDITION;
use std::net::SocketAddr;

/// A client of this machine's server.
pub fn server_api(settings: &Settings) -> anyhow::Result<Api> {
    let path = settings.data_dir().join("server/admin.kubeconfig");
    ensure!(path.exists(), "the server has not joined or created a cluster yet");
    let api = Api::from_kubeconfig(&path)?;
    let listen = settings.get("listen").and_then(|address| address.parse::<SocketAddr>().ok());
    Ok(listen
        .filter(|address| !address.ip().is_unspecified())
        .map_or(api.clone(), |address| api.at(address.to_string())))
}

/// One client for each server that an agent knows. The last one has the address of `--server`, if no server
/// advertises it.
pub fn agent_apis(settings: &Settings) -> anyhow::Result<Vec<Api>> {
    let dir = settings.data_dir().join("agent");
    let node_cert =
        grpc::read_pair(&dir.join("node.crt"), &dir.join("node.key"))?.context("the agent has not joined yet")?;
    let ca = std::fs::read_to_string(dir.join("ca.crt")).context("reading the agent's ca.crt")?;
    let api = Api::from_text(&kubeconfig("https://localhost", &ca, &node_cert), &dir)?;

    let stored: Value =
        skiff_json::from_slice(&std::fs::read(dir.join("servers.json")).unwrap_or_default()).unwrap_or_default();
    let mut servers: Vec<String> = skiff_json::from_value(stored["servers"].clone()).unwrap_or_default();
    let configured = settings.get("server").and_then(|server| grpc::server_address(&server).ok());
    servers.extend(configured.filter(|configured| !servers.contains(configured)));

    ensure!(!servers.is_empty(), "the agent knows no server");
    Ok(servers.into_iter().map(|server| api.at(server)).collect())
}

/// Queries this machine's agent and data plane through the agent's socket, which needs no server.
pub async fn agent_report(settings: &Settings, request: DebugRequest) -> MachineReport {
    let data_dir = settings.data_dir();
    let query = tokio::task::spawn_blocking(move || skiff_node::pods::shutdown::process_reports(&data_dir, &request));

    let machine = MachineReport { kind: MachineKind::Node, name: settings.name(), ..Default::default() };
    match query.await.context("querying the agent").flatten() {
        Ok(processes) => MachineReport { processes, ..machine },
        Err(error) => MachineReport { error: Some(format!("{error:#}")), ..machine },
    }
}

/// Reads this machine's Node from the first server that has it.
pub async fn node(apis: &[Api], name: &str) -> anyhow::Result<Node> {
    let requests = apis.iter().map(|api| Box::pin(async { in_time(api.all().get(name)).await }));
    Ok(futures_util::future::select_ok(requests).await?.0)
}

/// Fails with the reason if a Node is not Ready.
pub fn check_node(node: &Node) -> anyhow::Result<()> {
    if node.is_ready() {
        return Ok(());
    }
    let network = node.condition(NETWORK_CONDITION).filter(|condition| condition.status == "True");
    let message = network.or(node.condition("Ready")).and_then(|condition| condition.message.as_deref());
    bail!("the node is not Ready: {}", message.unwrap_or("it has not reported its status"))
}

/// Returns where a server differs from the cluster's settings. COMPAT(0.2): those servers report nothing.
pub async fn settings_problems(api: &Api) -> anyhow::Result<Vec<String>> {
    Ok(in_time(api.request(&skiff_routes::settings::GET, &())).await.if_supported()?.unwrap_or_default().problems)
}

/// Fails with the reason unless the server is a voter with a quorum, and the node is Ready.
pub async fn check(settings: &Settings) -> anyhow::Result<()> {
    let apis = if settings.role == Role::Server { vec![server_api(settings)?] } else { agent_apis(settings)? };
    if settings.role == Role::Server {
        in_time(apis[0].all::<Namespace>().get("default")).await.context("the API does not serve yet")?;
        settings_problems(&apis[0]).await.context("the server has not confirmed its settings yet")?;
    }

    if settings.runs_pods() {
        // The Node may be Ready from before a restart.
        ensure!(skiff_node::pods::shutdown::is_agent_running(&settings.data_dir()), "the agent is not running yet");
        let node = node(&apis, &settings.name()).await.context("cannot read this machine's Node")?;
        check_node(&node)?;
        let is_this_machine = node.info().is_some_and(|info| info.boot_id == skiff_runtime::boot_id().trim());
        ensure!(is_this_machine, "the Node's status is from an earlier boot or another machine");
    }

    if settings.role == Role::Server {
        let name = settings.name();
        let members = in_time(apis[0].members()).await?;
        let is_learner = members.iter().any(|member| member.name == name && member.role == RaftRole::Learner);
        ensure!(!is_learner, "the server is still catching up with the others");
    }
    Ok(())
}
