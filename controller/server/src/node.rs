//! The node on a server's own machine: its agent, as a child process that is started again when it ends.

use super::{Options, Shared, join};
use anyhow::Context as _;
use jiff::SignedDuration;
use skiff_apiserver::Client;
use skiff_identity::{Role, Token};
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

/// How long the token is good with which the agent enrols.
const TOKEN_LIFE: SignedDuration = SignedDuration::from_mins(10);
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// A client of this server's API, once that is ready.
pub type ReadyApi = tokio::sync::watch::Receiver<Option<Client>>;

/// Keeps the agent running until `stop`; then asks it to end. Its pods go on either way.
pub async fn run(shared: Arc<Shared>, api: ReadyApi, stop: CancellationToken) {
    loop {
        match start(&shared, api.clone()).await {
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
            Err(e) => tracing::warn!("this machine's agent was not started, trying again: {e:#}"),
        }
        tokio::select! {
            () = tokio::time::sleep(RESTART_AFTER) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Completes when this server has to restart because the machine has got another address. Its node follows, as it is given `--advertise`.
pub async fn follow_address(options: &Options) {
    let is_detected = options.advertise_is_detected;
    let detect = move || skiff_daemon::address::default_address().ok().filter(|_| is_detected);
    skiff_daemon::address::changed(options.advertise, "--advertise", detect).await;
    skiff_daemon::process::request_restart();
}

async fn start(shared: &Shared, mut api: ReadyApi) -> anyhow::Result<tokio::process::Child> {
    let token = Token::generate(shared.authority.ca().hash()?, Role::Agent);
    let text = token.to_string();
    let accept = async move {
        let client = api.wait_for(Option::is_some).await?.clone().context("the API is not ready")?;
        join::accept_token(&client, &token, Some(TOKEN_LIFE)).await
    };
    // A node that has joined needs the token only if its Node was deleted. It starts at once, so that the other servers hear it while this one starts.
    if shared.options.data_dir.join("agent/node.crt").exists() {
        tokio::spawn(async move {
            accept
                .await
                .inspect_err(|error| tracing::warn!("cannot store the join token of this machine's agent: {error:#}"))
        });
    } else {
        accept.await?;
    }
    let mut command = Command::from(skiff_daemon::process::own_command());
    // Other users of this machine may read a command line, not an environment.
    command.args(arguments(&shared.options)).env("SKIFF_TOKEN", text);
    // SAFETY: between fork and exec only one system call is made, which allocates nothing.
    unsafe {
        command.pre_exec(|| {
            nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM).map_err(std::io::Error::from)
        });
    }
    command.spawn().context("starting this machine's agent")
}

/// The agent's command line: what the server was told about its own machine. Authorities of registries are found in the data directory, which is the same one.
fn arguments(options: &Options) -> Vec<std::ffi::OsString> {
    let Options { name, data_dir, listen, .. } = options;
    let server = format!("127.0.0.1:{}", listen.port());
    let words = ["agent", "--server", &server, "--node-name", name, "--data-dir"];
    let mut arguments: Vec<std::ffi::OsString> = words.iter().map(Into::into).collect();
    arguments.push(data_dir.into());
    arguments.extend(options.agent_flags.iter().flatten().cloned());
    arguments
}
