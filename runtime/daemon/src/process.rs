//! What a process of this binary begins with: the threads that it works with, where its messages go, and how it runs itself again.

use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// How many turns of tasks a busy thread takes before it looks whether something has come over the network. Tokio's own 61 is for short turns: beside a client that lists
/// everything, all the time, a request lay unseen for longer than its answer takes.
const TURNS_BETWEEN_LOOKS: u32 = 5;

/// The runtime of a command: as many threads as it needs, no more memory than that.
fn runtime(threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .event_interval(TURNS_BETWEEN_LOOKS)
        .max_blocking_threads(16)
        .thread_stack_size(2 << 20)
        .enable_all()
        .build()
}

/// Runs a command to its end.
pub fn block_on<T>(threads: usize, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = runtime(threads)?;
    let result = runtime.block_on(work);
    runtime.shutdown_timeout(std::time::Duration::from_millis(200));
    result
}

/// The same on the calling thread alone, for a command that hands out many small tasks: to wake another thread costs more than one of them.
pub fn block_on_this_thread<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(16).enable_all().build()?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// Messages of a process that serves go to stderr; `SKIFF_LOG` chooses which.
pub fn log_to_stderr() {
    // To boringtun a peer that falls idle is an error.
    let filter =
        tracing_subscriber::EnvFilter::try_from_env("SKIFF_LOG").unwrap_or_else(|_| "info,boringtun=off".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(false).init();
}

/// By how much a server goes before what else runs on its machine, as `nice` counts.
const SERVER_NICE: i32 = -10;

/// A server decides for everybody, so it gets a processor before the pods beside it, of which hundreds may start at once. Where somebody chose another priority for
/// this process, or it has no right to one, all stays as it is. To be called before there are other threads: each has the priority of the one that makes it.
pub fn go_first() {
    if priority() == 0 {
        set_priority(SERVER_NICE);
        // Kernels that group processes by their sessions look at the group's priority first (sched(7), "The autogroup feature"). Somebody's shell is not this server's to raise.
        if nix::unistd::getsid(None).is_ok_and(|session| session == nix::unistd::getpid()) {
            let _ = std::fs::write("/proc/self/autogroup", SERVER_NICE.to_string());
        }
    }
}

/// What a server starts, a node above all, takes no part in that.
pub fn go_along() {
    if priority() == SERVER_NICE {
        set_priority(0);
    }
}

fn priority() -> i32 {
    // SAFETY: a plain system call about this process.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
}

fn set_priority(nice: i32) {
    // SAFETY: a plain system call about this process.
    if unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) } != 0 {
        tracing::debug!(nice, "this process keeps its priority: {}", std::io::Error::last_os_error());
    }
}

/// A command for the running binary, also after its file was replaced or removed.
pub fn own_command() -> std::process::Command {
    const RUNNING: &str = "/proc/self/exe";
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    // By its path where possible, because that gives the process its name.
    let installed = std::env::current_exe().ok().filter(|path| identity(path) == identity(Path::new(RUNNING)));
    let is_replaced = installed.is_none();
    let mut command = std::process::Command::new(installed.unwrap_or_else(|| PathBuf::from(RUNNING)));
    if is_replaced {
        command.arg0(std::env::args_os().next().unwrap_or_else(|| "skiff".into()));
    }
    command
}

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Records the binary's version. Only the root package knows the commit, so that a commit rebuilds no library.
pub fn set_version(version: &'static str) {
    let _ = VERSION.set(version);
}

/// The binary's version and commit, such as `0.2.0+41769933`.
pub fn version() -> &'static str {
    VERSION.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}

/// The path of the `skiff` binary: the running one, unless a benchmark has called [`set_binary`].
pub fn binary() -> std::io::Result<PathBuf> {
    BINARY.get().cloned().map_or_else(std::env::current_exe, Ok)
}

static BINARY: OnceLock<PathBuf> = OnceLock::new();

pub fn set_binary(path: PathBuf) {
    let _ = BINARY.set(path);
}

static IS_RESTART_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Makes this process run its command line again, with the same pid, when the command has finished.
pub fn request_restart() {
    IS_RESTART_REQUESTED.store(true, Ordering::Relaxed);
}

/// Carries out [`request_restart`], and then returns only on failure.
pub fn restart_if_requested() -> std::io::Result<()> {
    match IS_RESTART_REQUESTED.load(Ordering::Relaxed) {
        true => Err(own_command().args(std::env::args_os().skip(1)).exec()),
        false => Ok(()),
    }
}

/// A task that reaps the children from before a restart, whose handles are gone. Call it before any child is started.
pub fn reap_inherited_children() -> std::io::Result<impl Future<Output = ()>> {
    let listed =
        std::fs::read_to_string(format!("/proc/self/task/{}/children", std::process::id())).unwrap_or_default();
    let mut children: Vec<_> = listed.split_whitespace().flat_map(str::parse).map(nix::unistd::Pid::from_raw).collect();
    let mut exits = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::child())?;
    Ok(async move {
        loop {
            children.retain(|child| waitpid(*child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive));
            if children.is_empty() || exits.recv().await.is_none() {
                return;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Comes to its next turn at once, as a task that has more to do. (After `yield_now` tokio looks at the network by itself.)
    async fn again() {
        let mut is_first = true;
        std::future::poll_fn(|cx| match std::mem::take(&mut is_first) {
            true => {
                cx.waker().wake_by_ref();
                std::task::Poll::Pending
            }
            false => std::task::Poll::Ready(()),
        })
        .await
    }

    /// What comes while a thread is busy is seen soon, counted in turns of those that keep it busy.
    #[test]
    fn a_busy_thread_looks_at_the_network() {
        const BUSY: u64 = 4;
        let found = runtime(1).unwrap().block_on(async {
            // All on the one thread of the runtime.
            let measured = tokio::spawn(async {
                let turns = Arc::new(AtomicU64::new(0));
                for _ in 0..BUSY {
                    let turns = turns.clone();
                    tokio::spawn(async move {
                        loop {
                            turns.fetch_add(1, Ordering::Relaxed);
                            again().await;
                        }
                    });
                }
                let (mut here, mut there) = tokio::net::UnixStream::pair().unwrap();
                let mut waited = Vec::new();
                for _ in 0..50 {
                    let receiving = tokio::spawn(async move {
                        there.read_u8().await.unwrap();
                        there
                    });
                    // Until it waits for what has not come yet.
                    let begun = turns.load(Ordering::Relaxed);
                    while turns.load(Ordering::Relaxed) < begun + 4 * BUSY {
                        again().await;
                    }
                    let sent = turns.load(Ordering::Relaxed);
                    here.write_u8(1).await.unwrap();
                    there = receiving.await.unwrap();
                    waited.push(turns.load(Ordering::Relaxed) - sent);
                }
                waited.sort_unstable();
                waited
            });
            measured.await.unwrap()
        });
        assert!(found[25] <= 20, "turns of others until a byte was read: {found:?}");
    }
}
