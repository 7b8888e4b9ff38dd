//! `skiff node-shutdown`: the machine's init tells the agent that it goes down, and waits until the pods have ended in order.
//!
//! An agent that is merely stopped leaves its pods running, so it has to be told. One line goes over a socket in its directory, which only root reaches, and one comes back.

use super::link::Link;
use anyhow::{Context as _, ensure};
use skiff_pods::Pods;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// How long the machine is held up so that the servers hear of the pods' end; they may be gone themselves.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// After a connection could not be taken.
const ACCEPT_AGAIN: Duration = Duration::from_secs(1);

/// End this machine's pods in order, before it goes down; the node takes none until its agent starts again
#[derive(clap::Args, Debug)]
pub struct ShutdownArgs {
    /// The agent's, or the server's
    #[arg(long, default_value = "/var/lib/skiff")]
    data_dir: PathBuf,
    /// The most that ordinary pods get of their grace period
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    grace_period: u64,
    /// The same for critical and static pods, which end after them
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    grace_period_critical_pods: u64,
}

/// By a descriptor: the directory's path may be longer than a socket's address.
fn socket(dir: &File) -> String {
    format!("/proc/self/fd/{}/shutdown", dir.as_raw_fd())
}

pub fn ask(args: &ShutdownArgs) -> anyhow::Result<()> {
    let agent =
        File::open(args.data_dir.join("agent")).and_then(|dir| std::os::unix::net::UnixStream::connect(socket(&dir)));
    let mut agent = agent.with_context(|| {
        format!("reaching the agent of {} (it must run, and this as root)", args.data_dir.display())
    })?;
    writeln!(agent, "{} {}", args.grace_period, args.grace_period_critical_pods)?;
    let mut left = String::new();
    agent.read_to_string(&mut left).context("waiting for the agent")?;
    ensure!(!left.is_empty(), "the agent ended before its pods did; ask again when it runs");
    ensure!(left == "0", "{left} pods have not ended in time; they go with the machine");
    Ok(())
}

/// Answers until the agent ends. A node runs also where it cannot: on a disk that is full.
pub(super) async fn serve(pods: &Pods, link: &Link) {
    let listener = loop {
        match listen(link.dir()) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::warn!("listening for `skiff node-shutdown` in {}, trying again: {error}", link.dir().display())
            }
        }
        tokio::time::sleep(10 * ACCEPT_AGAIN).await;
    };
    loop {
        match listener.accept().await {
            Ok((asker, _)) => drop(answer(asker, pods, link).await),
            Err(_) => tokio::time::sleep(ACCEPT_AGAIN).await,
        }
    }
}

fn listen(dir: &Path) -> std::io::Result<UnixListener> {
    let dir = File::open(dir)?;
    let _ = std::fs::remove_file(socket(&dir));
    UnixListener::bind(socket(&dir))
}

async fn answer(mut asker: UnixStream, pods: &Pods, link: &Link) -> anyhow::Result<()> {
    let mut line = String::new();
    BufReader::new(&mut asker).read_line(&mut line).await?;
    let (ordinary, critical) = line.trim().split_once(' ').context("two periods")?;
    let periods = [ordinary.parse()?, critical.parse()?].map(Duration::from_secs);
    link.change_state(|state| state.goes_down = true);
    let left = pods.shut_down(periods).await;
    let mut tables = link.tables();
    let heard = tables.wait_for(|tables| {
        tables
            .desired
            .pods
            .values()
            .filter_map(|pod| pod.status.as_ref()?.phase.as_deref())
            .all(|phase| phase != "Running")
    });
    let _ = tokio::time::timeout(HEARD_WITHIN, heard).await;
    Ok(asker.write_all(left.to_string().as_bytes()).await?)
}
