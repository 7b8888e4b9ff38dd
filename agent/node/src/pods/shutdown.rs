//! Graceful node shutdown (`skiff node-shutdown`): the init system notifies the agent and waits until the pods have
//! terminated.
//!
//! A stopped agent leaves its pods running, so it needs this explicit request. The request and response are one line
//! each, over a root-only socket in the agent's directory. The socket also takes debug requests, which need no server.

use crate::context::Agent;
use anyhow::{Context as _, ensure};
use skiff_daemon::tasks::TaskResult;
use skiff_pods::{PodManager, Tier};
use skiff_routes::debug::{DebugRequest, ProcessReport};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// Maximum wait for the servers to record the pods' termination; they may be down themselves.
const STATUS_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// Ceph outlasts the grace period of other machines' pods by this much, for their kill and unmount.
const UNMOUNT_TIME: Duration = Duration::from_secs(10);
const DEBUG_TIMEOUT: Duration = Duration::from_secs(15);

/// Gracefully terminate this node's pods before host shutdown; the node accepts no pods until its agent restarts
#[derive(clap::Args, Debug)]
pub struct ShutdownArgs {
    /// Data directory of the agent or server
    #[arg(long, default_value = "/var/lib/skiff")]
    data_dir: PathBuf,
    /// Maximum grace period for ordinary pods, and maximum wait for their spares beforehand (at most 120)
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    grace_period: u64,
    /// Maximum grace period for critical and static pods, which are terminated last
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    grace_period_critical_pods: u64,
}

/// Returns the socket path through a descriptor, because the directory's path may exceed the socket address limit.
fn socket(dir: &File) -> String {
    format!("/proc/self/fd/{}/shutdown", dir.as_raw_fd())
}

fn connect(data_dir: &Path) -> std::io::Result<std::os::unix::net::UnixStream> {
    std::os::unix::net::UnixStream::connect(socket(&File::open(data_dir.join("agent"))?))
}

/// Whether an agent runs in this data directory and has started. A connection without a request has no effect.
pub fn is_agent_running(data_dir: &Path) -> bool {
    connect(data_dir).is_ok()
}

/// Sends a debug request to the agent of this data directory, and blocks. COMPAT(0.2): those agents return no reports.
pub fn process_reports(data_dir: &Path, request: &DebugRequest) -> anyhow::Result<Vec<ProcessReport>> {
    let mut agent = connect(data_dir).with_context(|| format!("connecting to the agent of {}", data_dir.display()))?;
    agent.set_read_timeout(Some(DEBUG_TIMEOUT))?;
    writeln!(agent, "debug {}", skiff_json::to_string(request)?)?;

    let mut response = String::new();
    agent.read_to_string(&mut response).context("waiting for the agent")?;
    if response.is_empty() {
        return Ok(Vec::new());
    }
    Ok(skiff_json::from_str(&response)?)
}

pub fn request(args: &ShutdownArgs) -> anyhow::Result<()> {
    let mut agent = connect(&args.data_dir).with_context(|| {
        format!(
            "connecting to the agent of {} (it must be running, and this command needs root)",
            args.data_dir.display()
        )
    })?;

    writeln!(agent, "{} {}", args.grace_period, args.grace_period_critical_pods)?;
    let mut remaining_pods = String::new();
    agent.read_to_string(&mut remaining_pods).context("waiting for the agent")?;

    ensure!(!remaining_pods.is_empty(), "the agent exited before its pods terminated; retry when it is running");
    ensure!(
        remaining_pods == "0",
        "{} did not terminate in time, and will stop with the host",
        skiff_types::plural::count(&remaining_pods, "pod")
    );
    Ok(())
}

/// Serves shutdown requests until the agent exits. A failure to listen, as on a full disk, is retried and is not fatal.
pub(crate) async fn serve(pods: Arc<PodManager>, agent: &Agent) -> TaskResult {
    let dir = agent.link.dir();
    let listener =
        listen(dir).with_context(|| format!("cannot listen for `skiff node-shutdown` in {}", dir.display()))?;

    loop {
        let (client, _) = listener.accept().await.context("accepting a connection")?;
        if let Err(error) = handle_request(client, &pods, agent).await {
            tracing::debug!("a local request failed: {error:#}");
        }
    }
}

fn listen(dir: &Path) -> std::io::Result<UnixListener> {
    let dir = File::open(dir)?;
    let _ = std::fs::remove_file(socket(&dir));
    UnixListener::bind(socket(&dir))
}

async fn handle_request(mut client: UnixStream, pods: &PodManager, agent: &Agent) -> anyhow::Result<()> {
    let mut line = String::new();
    BufReader::new(&mut client).read_line(&mut line).await?;
    if line.is_empty() {
        return Ok(());
    }

    if let Some(request) = line.strip_prefix("debug ") {
        let reports = crate::admin::process_reports(&agent.dataplane, &skiff_json::from_str(request)?).await;
        let response = skiff_json::to_vec(&reports)?;
        return Ok(tokio::time::timeout(DEBUG_TIMEOUT, client.write_all(&response)).await??);
    }

    let link = &agent.link;
    let (ordinary, critical) = line.trim().split_once(' ').context("expected two grace periods")?;
    let periods = [ordinary.parse()?, critical.parse()?].map(Duration::from_secs);
    let mut is_reboot = false;
    link.change_state(|state| {
        state.is_shutting_down = true;
        is_reboot = state.is_reboot_requested;
    });

    if !is_reboot {
        super::spares::wait(link, periods[0]).await;
    }
    let remaining_pods = terminate_pods(pods, agent, periods, is_reboot).await;

    let mut tables = link.tables();
    let all_terminated = tables.wait_for(|tables| {
        tables
            .desired
            .pods
            .values()
            .filter(|pod| !skiff_pods::awaits_machine(pod))
            .filter_map(|pod| pod.status.as_ref()?.phase.as_deref())
            .all(|phase| phase != "Running")
    });
    let _ = tokio::time::timeout(STATUS_SYNC_TIMEOUT, all_terminated).await;
    super::departing_files::wait(link, &agent.options.node, periods[0]).await;
    Ok(client.write_all(remaining_pods.to_string().as_bytes()).await?)
}

/// Returns how many pods are still running. Ceph's pods are static, and other machines may need them too.
async fn terminate_pods(
    pods: &PodManager,
    agent: &Agent,
    [ordinary, critical]: [Duration; 2],
    is_reboot: bool,
) -> usize {
    let stopped = watch::Sender::new(false);
    let users_of_volumes = async {
        pods.shut_down(Tier::Regular, ordinary, is_reboot).await;
        pods.shut_down(Tier::Critical, critical, is_reboot).await;
        stopped.send_replace(true);
    };

    let ceph = agent.storage.outlast_volumes(stopped.subscribe(), ordinary.saturating_add(UNMOUNT_TIME));
    tokio::join!(users_of_volumes, ceph);
    pods.shut_down(Tier::Static, critical, is_reboot).await
}
