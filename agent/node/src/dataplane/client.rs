//! The agent's control connection to the data plane process (cluster DNS and the ingress proxy), which it has adopted
//! or started.

use super::protocol::{self, RelayList, Status, Update};
use crate::tables::Tables;
use anyhow::Context as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_ingress::Ipv6Relay;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;

/// A process that does not respond for this many seconds is killed.
const RESPONSE_TIMEOUT_S: u32 = 10;

pub struct Client {
    stream: UnixStream,
    pid: Option<i32>,
    /// The state that the process has received on this connection.
    sent: Option<Arc<Tables>>,
    sent_relays: Option<Vec<Ipv6Relay>>,
}

impl Client {
    /// Connects to the running process, which logs to this agent's stderr from now on.
    pub async fn adopt(dir: &Path) -> std::io::Result<Client> {
        let stream = protocol::connect(dir).await?;
        protocol::write_tag_with(&stream, protocol::AGENT, std::io::stderr().as_fd()).await?;
        Ok(Client { pid: stream.peer_cred()?.pid(), stream, sent: None, sent_relays: None })
    }

    /// Starts a process. After its first update it takes over from the running one, if there is one.
    pub async fn spawn(runtime: skiff_runtime::Runtime, dir: &Path, config: &str) -> anyhow::Result<Client> {
        let program = tokio::task::spawn_blocking(move || runtime.program_copy()).await??;
        let _ = std::fs::remove_file(dir.join(protocol::LOG_FILE));
        let (stream, child_end) = UnixStream::pair()?;

        let mut command = tokio::process::Command::new(program);
        command.arg0(protocol::PROGRAM).arg(std::path::absolute(dir)?).env(protocol::CONFIG_VARIABLE, config);
        command.current_dir("/").stdin(OwnedFd::from(child_end.into_std()?)).stdout(Stdio::null());

        let mut child = command.spawn().context("starting it")?;
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        tokio::spawn(async move { child.wait().await });
        Ok(Client { stream, pid, sent: None, sent_relays: None })
    }

    /// Syncs the process to `tables` and `relays`; `None` leaves that part unchanged. Returns its status and whether
    /// anything changed.
    pub async fn sync(
        &mut self,
        tables: Option<Arc<Tables>>,
        relays: Option<Vec<Ipv6Relay>>,
        rules_failing_seconds: u32,
    ) -> anyhow::Result<(Status, bool)> {
        let update = tables.as_ref().map(|current| Update::between(self.sent.as_deref(), current)).unwrap_or_default();
        let changed_relays = relays.as_deref().filter(|_| relays != self.sent_relays).map(RelayList::of);
        let update = Update { rules_failing_seconds, relays: changed_relays, ..update };
        self.sent = tables;
        self.sent_relays = relays;

        let exchange = async {
            protocol::write(&mut self.stream, &update).await?;
            protocol::read(&mut self.stream).await
        };

        // Counted in steps, so that a pause of this process or of the machine counts as one second only.
        let deadline = async {
            for _ in 0..RESPONSE_TIMEOUT_S {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };

        tokio::select! {
            status = exchange => Ok((status.map_err(|_| anyhow::anyhow!("it has exited"))?, !update.is_empty())),
            () = deadline => {
                // The connection is still open, so the PID has not been reused. It is 0 if the process is in another
                // PID namespace.
                if let Some(pid) = self.pid.filter(|pid| *pid > 0) {
                    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                }
                anyhow::bail!("it did not respond for {RESPONSE_TIMEOUT_S} s and was killed")
            }
        }
    }
}
