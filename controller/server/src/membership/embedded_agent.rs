//! The server's embedded agent, run as a child process and restarted when it exits, and the role label of its Node.

use crate::Options;
use crate::membership::join;
use crate::state::features::EmbeddedAgent;
use anyhow::Context as _;
use jiff::SignedDuration;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_api::kinds;
use skiff_apiserver::{Client, Event, PatchType, Select, next_event};
use skiff_daemon::tasks::{TaskResult, Tasks};
use skiff_identity::{Role, Token};
use skiff_json::{Value, json};
use skiff_objects::node_labels::{CONTROL_PLANE, KEEPS_BACKUPS};
use skiff_types::keys::NODE_KEY_HASH;
use skiff_types::meta;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

/// The log line by which `skiff install` learns that waiting is useless. It has only the journal to go by.
pub const AGENT_EXITED: &str = "this machine's agent exited";

/// Lifetime of the agent's join token.
const TOKEN_TTL: SignedDuration = SignedDuration::from_mins(10);
const RESTART_AFTER: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the agent, and fails when it exits.
pub async fn run(server: Arc<EmbeddedAgent>) -> TaskResult {
    let token = Token::generate(server.cluster_ca.ca().hash()?, Role::Agent);
    let has_joined = server.options.data_dir.join("agent/node.crt").exists();

    // A joined node needs the token only if its Node was deleted. Start it immediately, so that other servers receive
    // its heartbeats while this one starts.
    let tasks = Tasks::new(server.clone());
    if has_joined {
        let token = token.clone();
        tasks.spawn("agent-token", move |server| store_token(server, token.clone()));
    } else {
        store_token(server.clone(), token.clone()).await?;
    }

    let mut agent = server.agent.lock().await;
    let status = agent.insert(start(&server.options, &token)?).wait().await?;

    // The signal that stopped the agent may be stopping this server too.
    tokio::time::sleep(RESTART_AFTER).await;
    anyhow::bail!("{AGENT_EXITED} ({status}); restarting it")
}

/// Terminates the agent, once its task has been cancelled. Its pods keep running.
pub async fn stop(server: &EmbeddedAgent) {
    let Some(mut agent) = server.agent.lock().await.take() else { return };
    let Some(pid) = agent.id() else { return };

    if let Err(error) = kill(Pid::from_raw(pid as i32), Signal::SIGTERM) {
        tracing::warn!("cannot signal this machine's agent: {error}");
    }
    if tokio::time::timeout(STOP_TIMEOUT, agent.wait()).await.is_err() {
        tracing::info!("not waiting any longer for this machine's agent to exit");
    }
}

async fn store_token(server: Arc<EmbeddedAgent>, token: Token) -> TaskResult {
    server.is_ready.subscribe().wait_for(|is_ready| *is_ready).await?;
    let stored = join::accept_token(&server.client()?, &token, Some(TOKEN_TTL)).await;
    stored.context("storing the join token of this machine's agent")
}

/// Keeps the control-plane role on this machine's Node, and the label that says whether it has backups of volumes.
pub async fn keep_role(server: Arc<EmbeddedAgent>) -> TaskResult {
    loop {
        watch_role(&server.options, &server.client()?).await.context("labelling this machine's Node")?;
        tokio::time::sleep(RESTART_AFTER).await;
    }
}

async fn watch_role(options: &Options, client: &Client) -> anyhow::Result<()> {
    let nodes = kinds::by_resource("", "v1", "nodes").context("nodes are not served")?;
    let mut watch = client.watch(&nodes, &Select::fields(&format!("metadata.name={}", options.name)), 0).await?;
    let scope = options.backup.scope(false);
    let keeps_backups = (scope.interval_seconds > 0 && scope.has_volumes && !scope.is_remote).then_some("");

    while let Some(event) = next_event(&mut watch).await {
        let (Event::Added(node) | Event::Modified(node)) = event else { continue };
        let is_current =
            meta::label(&node, CONTROL_PLANE).is_some() && meta::label(&node, KEEPS_BACKUPS) == keeps_backups;
        if !is_current && is_own(options, &node)? {
            let labels = json!({CONTROL_PLANE: "", KEEPS_BACKUPS: keeps_backups});
            let patch = json!({"metadata": {"uid": meta::uid(&node), "labels": labels}});
            client.patch(&nodes, "", &options.name, "", PatchType::Merge, &patch).await?;
        }
    }
    Ok(())
}

/// Whether this machine's agent has claimed the Node. The name proves nothing, since any agent can choose it.
pub fn is_own(options: &Options, node: &Value) -> anyhow::Result<bool> {
    Ok(meta::annotation(node, NODE_KEY_HASH) == Some(&key_hash(options)?))
}

/// Returns the hash of the key of this machine's agent.
pub fn key_hash(options: &Options) -> anyhow::Result<String> {
    let key = std::fs::read_to_string(options.data_dir.join("agent/node.key"))?;
    Ok(skiff_identity::request_key_hash(&skiff_identity::request(Some(&key))?.1)?)
}

/// Completes when the host's address has changed and the server must restart. The agent inherits the new address.
pub async fn follow_address(options: &Options) {
    let is_detected = options.advertise_is_detected;
    let detect = move || skiff_daemon::address::default_address().ok().filter(|_| is_detected);
    skiff_daemon::address::changed(options.advertise, "--advertise", detect).await;
    skiff_daemon::process::request_restart();
}

fn start(options: &Options, token: &Token) -> anyhow::Result<tokio::process::Child> {
    let mut command = Command::from(skiff_base::process::self_command());
    // Other users can read a command line but not an environment.
    command.args(arguments(options)).env("SKIFF_TOKEN", token.to_string());

    // SAFETY: between fork and exec only one system call is made, which allocates nothing.
    unsafe {
        command.pre_exec(|| nix::sys::prctl::set_pdeathsig(Signal::SIGTERM).map_err(std::io::Error::from));
    }
    command.spawn().context("starting this machine's agent")
}

/// Builds the agent's arguments from the server's node flags. Registry CAs are found through the shared data directory.
fn arguments(options: &Options) -> Vec<std::ffi::OsString> {
    let Options { name, data_dir, listen, .. } = options;
    let server = format!("127.0.0.1:{}", listen.port());
    // The server has read the configuration file, and its node flags are among `agent_flags`.
    let base = ["agent", "--config=/dev/null", "--server", &server, "--node-name", name, "--data-dir"];
    let mut arguments: Vec<std::ffi::OsString> = base.iter().map(Into::into).collect();
    arguments.push(data_dir.into());
    arguments.extend(options.agent_flags.iter().flatten().cloned());
    arguments
}
