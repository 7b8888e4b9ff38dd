//! The server's embedded agent, run as a child process and restarted when it exits, and the role label of its Node.

use super::{Options, ServerState, join};
use anyhow::Context as _;
use jiff::SignedDuration;
use skiff_api::{kinds, meta};
use skiff_apiserver::{Client, Event, PatchType, Select, next_event};
use skiff_identity::{Role, Token};
use skiff_json::{Value, json};
use skiff_types::keys::NODE_KEY_HASH;
use skiff_types::node_labels::CONTROL_PLANE;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

/// Lifetime of the agent's join token.
const TOKEN_TTL: SignedDuration = SignedDuration::from_mins(10);
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// A client of this server's API, once that is ready.
pub type ReadyApi = tokio::sync::watch::Receiver<Option<Client>>;

/// Supervises the agent until `stop`, then sends it SIGTERM. Its pods keep running either way.
pub async fn run(shared: Arc<ServerState>, api: ReadyApi, stop: CancellationToken) {
    let (state, ready) = (shared.clone(), api.clone());
    tokio::spawn(skiff_daemon::supervise::forever("role", move || keep_role(state.clone(), ready.clone())));
    loop {
        // A first start waits for the API, which a server without a quorum never serves.
        let Some(started) = stop.run_until_cancelled(start(&shared, api.clone())).await else { return };
        match started {
            Ok(mut agent) => tokio::select! {
                exit = agent.wait() => {
                    let exit = exit.map_or_else(|error| error.to_string(), |status| status.to_string());
                    tracing::warn!("this machine's agent exited ({exit}); restarting it");
                }
                () = stop.cancelled() => {
                    if let Some(pid) = agent.id() {
                        let pid = nix::unistd::Pid::from_raw(pid as i32);
                        let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM);
                    }
                    let _ = tokio::time::timeout(Duration::from_secs(2), agent.wait()).await;
                    return;
                }
            },
            Err(e) => tracing::warn!("could not start this machine's agent, retrying: {e:#}"),
        }
        tokio::select! {
            () = tokio::time::sleep(RESTART_AFTER) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Keeps the control-plane role on this machine's Node, for the life of the process.
async fn keep_role(shared: Arc<ServerState>, mut api: ReadyApi) {
    let Ok(Some(client)) = api.wait_for(Option::is_some).await.map(|client| client.clone()) else { return };
    loop {
        if let Err(error) = watch_role(&shared.options, &client).await {
            tracing::debug!("labelling this machine's Node, retrying: {error:#}");
        }
        tokio::time::sleep(RESTART_AFTER).await;
    }
}

async fn watch_role(options: &Options, client: &Client) -> anyhow::Result<()> {
    let nodes = kinds::by_resource("", "v1", "nodes").context("nodes are not served")?;
    let mut watch = client.watch(&nodes, &Select::fields(&format!("metadata.name={}", options.name)), 0).await?;
    while let Some(event) = next_event(&mut watch).await {
        let (Event::Added(node) | Event::Modified(node)) = event else { continue };
        if meta::label(&node, CONTROL_PLANE).is_none() && is_own(options, &node)? {
            let patch = json!({"metadata": {"uid": meta::uid(&node), "labels": {CONTROL_PLANE: ""}}});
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

async fn start(shared: &ServerState, mut api: ReadyApi) -> anyhow::Result<tokio::process::Child> {
    let token = Token::generate(shared.authority.ca().hash()?, Role::Agent);
    let text = token.to_string();
    let accept = async move {
        let client = api.wait_for(Option::is_some).await?.clone().context("the API is not ready")?;
        join::accept_token(&client, &token, Some(TOKEN_TTL)).await
    };
    // A joined node needs the token only if its Node was deleted. Start it immediately, so that other servers receive
    // its heartbeats while this one starts.
    if shared.options.data_dir.join("agent/node.crt").exists() {
        tokio::spawn(async move {
            accept
                .await
                .inspect_err(|error| tracing::warn!("cannot store the join token of this machine's agent: {error:#}"))
        });
    } else {
        accept.await?;
    }
    let mut command = Command::from(skiff_daemon::process::self_command());
    // Other users can read a command line but not an environment.
    command.args(arguments(&shared.options)).env("SKIFF_TOKEN", text);
    // SAFETY: between fork and exec only one system call is made, which allocates nothing.
    unsafe {
        command.pre_exec(|| {
            nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM).map_err(std::io::Error::from)
        });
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
