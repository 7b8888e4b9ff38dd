//! Starts pod helpers through the runtime's spawner process, which it starts on first use and replaces when needed.

use super::program;
use crate::error::{Context, Error, Result, on};
use crate::helper::{HelperConfig, SPAWNER, SpawnRequest};
use crate::wire;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::{Mutex, MutexGuard};
use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Time limit for a new helper to create its namespaces.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// A pod id is a file name.
const POD_ID_BYTES_MAX: usize = 255;

pub(super) struct Launcher {
    state_dir: PathBuf,
    spawner: Mutex<Option<Spawner>>,
}

/// A spawner process. Dropping it kills and reaps it.
struct Spawner {
    process: Child,
    socket: UnixStream,
}

/// A helper that is a child of this process, and not reaped yet.
pub(super) struct HelperProcess(Pid);

impl Launcher {
    pub fn new(state_dir: PathBuf) -> Launcher {
        Launcher { state_dir, spawner: Mutex::default() }
    }

    /// Starts the helper of the pod in `dir` and waits until it is ready. `prepare` runs while the helper sets up.
    pub fn launch(
        &self,
        dir: &Path,
        config: &HelperConfig,
        prepare: impl FnOnce() -> Result<()>,
    ) -> Result<HelperProcess> {
        let context = || format!("start the helper of pod {}", config.spec.id);
        let log_path = dir.join("helper.log");
        let log = fs::OpenOptions::new().create(true).append(true).open(&log_path).context(on("open", &log_path))?;

        let pending = self.request(dir, config, &log);
        let prepared = prepare();
        let forked = pending.and_then(|pending| self.wait_for_fork(pending)).or_else(|error| match error.kind() {
            // The spawner has died without forking.
            io::ErrorKind::UnexpectedEof => self.wait_for_fork(self.request(dir, config, &log)?),
            _ => Err(error),
        });
        let (helper, status) = forked.context(context)?;

        match (prepared.and_then(|()| wait_ready(&status)), helper) {
            (Ok(()), Some(helper)) => Ok(helper),
            (outcome, helper) => {
                helper.into_iter().for_each(HelperProcess::kill);
                Err(outcome.err().unwrap_or_else(|| Error::Launch("the helper did not report its PID".into())))
            }
        }
    }

    fn spawner(&self) -> MutexGuard<'_, Option<Spawner>> {
        self.spawner.lock()
    }

    /// Sends a request. Returns the spawner's PID and the helper's status channel, which closes if the request is lost.
    fn request(&self, dir: &Path, config: &HelperConfig, log: &fs::File) -> io::Result<(u32, UnixStream)> {
        let needs_network = !config.spec.host_network && config.spec.user_ranges.is_none();
        let frame = wire::encode(&SpawnRequest { dir: dir.to_owned(), needs_network })?;
        let (parent_end, child_end) = UnixStream::pair()?;
        parent_end.set_read_timeout(Some(READY_TIMEOUT))?;

        let mut current = self.spawner();
        let spawner = current.take().map_or_else(|| Spawner::start(&self.state_dir, dir, config), Ok)?;
        let pid = spawner.process.id();
        let sent = wire::send(spawner.socket.as_raw_fd(), &frame, &[child_end.as_raw_fd(), log.as_raw_fd()]);
        *current = sent.is_ok_and(|count| count == frame.len()).then_some(spawner);
        Ok((pid, parent_end))
    }

    /// Waits for the helper's PID. A spawner that has exited or hangs is dropped.
    fn wait_for_fork(
        &self,
        (spawner_pid, mut status): (u32, UnixStream),
    ) -> io::Result<(Option<HelperProcess>, UnixStream)> {
        let mut pid = [0; 4];
        if let Err(error) = status.read_exact(&mut pid) {
            drop(self.spawner().take_if(|current| current.process.id() == spawner_pid));
            return Err(error);
        }

        let pid = i32::from_ne_bytes(pid);
        let helper = (pid > 0).then(|| HelperProcess(Pid::from_raw(pid)));
        Ok((helper, status))
    }
}

impl Spawner {
    fn start(state_dir: &Path, pod_dir: &Path, config: &HelperConfig) -> io::Result<Spawner> {
        let (socket, child_end) = UnixStream::pair()?;
        socket.set_write_timeout(Some(READY_TIMEOUT))?;

        let process = Command::new(program::path(state_dir)?)
            .arg0(SPAWNER)
            .arg(serde_json::to_string(&config.helper_cgroup)?)
            .arg(" ".repeat(pod_dir.as_os_str().len() + POD_ID_BYTES_MAX))
            .current_dir("/")
            .env_clear()
            .stdin(OwnedFd::from(child_end))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Spawner { process, socket })
    }
}

impl Drop for Spawner {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl HelperProcess {
    /// Blocks until it has exited.
    pub fn wait(self) {
        while nix::sys::wait::waitpid(self.0, None) == Err(nix::Error::EINTR) {}
    }

    fn kill(self) {
        let _ = kill(self.0, Signal::SIGKILL);
        self.wait();
    }
}

/// Waits for the helper to report `R` (ready) or an error.
fn wait_ready(mut status: &UnixStream) -> Result<()> {
    let mut kind = Vec::new();
    (&mut status).take(1).read_to_end(&mut kind).context(|| "wait for the helper".into())?;
    match kind.as_slice() {
        b"R" => Ok(()),
        b"E" => Err(Error::Launch(io::read_to_string(status).context(|| "read the helper's error".into())?)),
        _ => Err(Error::Launch("the helper exited before it was ready".into())),
    }
}
