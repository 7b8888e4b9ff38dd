//! Process setup: Tokio runtimes, scheduling priority and re-execution.

use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use skiff_base::process::self_command;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Task polls between I/O checks on a busy thread. Tokio's default of 61 suits short polls: beside a client that listed
/// continuously, a request waited longer than it took to serve.
const EVENT_INTERVAL: u32 = 5;
/// Idle blocking threads take work in turn, so with Tokio's 10 s a few polls would keep them all, with their heaps.
const BLOCKING_THREAD_IDLE: std::time::Duration = std::time::Duration::from_millis(1500);

/// Builds a command's runtime with only the threads it needs, to save memory.
fn runtime(threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    crate::polling::start();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .event_interval(EVENT_INTERVAL)
        .max_blocking_threads(16)
        .thread_keep_alive(BLOCKING_THREAD_IDLE)
        .thread_stack_size(2 << 20)
        .on_thread_park(crate::memory::release_if_due)
        .enable_all()
        .build()
}

/// Starts a further runtime, with its own blocking threads, that runs until the process ends. Call it directly before
/// [`block_on`], so that the timers of both suit [`crate::polling`].
pub fn start_runtime(threads: usize) -> std::io::Result<tokio::runtime::Handle> {
    let runtime = Box::leak(Box::new(runtime(threads)?));
    Ok(runtime.handle().clone())
}

/// Runs a command to completion.
pub fn block_on<T>(threads: usize, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = runtime(threads)?;

    let result = runtime.block_on(releasing_memory(work));
    runtime.shutdown_timeout(std::time::Duration::from_millis(200));
    result
}

/// The thread that calls `block_on` is not a worker, so `on_thread_park` does not cover it.
fn releasing_memory<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let mut work = Box::pin(work);
    std::future::poll_fn(move |cx| {
        crate::memory::release_if_due();
        work.as_mut().poll(cx)
    })
}

/// Like [`block_on`], on the calling thread only. For very small tasks, waking another thread costs more than the task.
pub fn block_on_this_thread<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(16)
        .on_thread_park(crate::memory::release_if_due)
        .enable_all()
        .build()?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// The nice value of a server process.
const SERVER_NICE: i32 = -10;

/// Raises the server's CPU priority above that of local pods, hundreds of which may start at once. Does nothing if a
/// priority is already set or permission is missing. Call it before spawning threads, which inherit the priority.
pub fn raise_priority() {
    if priority() == 0 {
        set_priority(SERVER_NICE);
        // With autogroup scheduling, the session's priority takes precedence (sched(7), "The autogroup feature"). Raise
        // it only as session leader, to leave a user's shell alone.
        if nix::unistd::getsid(None).is_ok_and(|session| session == nix::unistd::getpid()) {
            let _ = std::fs::write("/proc/self/autogroup", SERVER_NICE.to_string());
        }
    }
}

/// Resets a priority inherited from a server, as in its embedded agent.
pub fn reset_priority() {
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
        tracing::debug!(nice, "could not change the process priority: {}", std::io::Error::last_os_error());
    }
}

static IS_RESTART_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Requests that the process re-execute itself, with the same PID, when the command finishes.
pub fn request_restart() {
    IS_RESTART_REQUESTED.store(true, Ordering::Relaxed);
}

static NEXT_BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Stops the server or agent gracefully, and re-executes the process with another binary.
pub(crate) fn restart_as(binary: PathBuf) {
    let _ = NEXT_BINARY.set(binary);
    request_restart();
    let _ = nix::sys::signal::kill(nix::unistd::getpid(), nix::sys::signal::Signal::SIGTERM);
}

/// Re-executes the process if [`request_restart`] was called, and then returns only on failure.
pub fn restart_if_requested() -> std::io::Result<()> {
    if !IS_RESTART_REQUESTED.load(Ordering::Relaxed) {
        return Ok(());
    }
    let mut command = NEXT_BINARY.get().map_or_else(self_command, std::process::Command::new);
    let mut arguments = std::env::args_os();
    Err(command.arg0(arguments.next().unwrap_or_else(|| "skiff".into())).args(arguments).exec())
}

/// Returns a task that reaps children inherited across a restart. Call it before starting any child.
pub fn reap_inherited_children() -> std::io::Result<impl Future<Output = ()>> {
    let child_pids =
        std::fs::read_to_string(format!("/proc/self/task/{}/children", std::process::id())).unwrap_or_default();
    let mut children: Vec<_> =
        child_pids.split_whitespace().flat_map(str::parse).map(nix::unistd::Pid::from_raw).collect();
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

    /// Reschedules the task immediately, like a busy task. (`yield_now` would let Tokio poll for I/O.)
    async fn reschedule() {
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

    /// I/O that arrives on a busy thread is noticed within a few task polls.
    #[test]
    fn busy_thread_polls_for_io() {
        const BUSY: u64 = 4;
        let sorted_waits = runtime(1).unwrap().block_on(async {
            // Everything runs on the runtime's single thread.
            let measured = tokio::spawn(async {
                let turns = Arc::new(AtomicU64::new(0));
                for _ in 0..BUSY {
                    let turns = turns.clone();
                    tokio::spawn(async move {
                        loop {
                            turns.fetch_add(1, Ordering::Relaxed);
                            reschedule().await;
                        }
                    });
                }
                let (mut writer, mut reader) = tokio::net::UnixStream::pair().unwrap();
                let mut waited = Vec::new();
                for _ in 0..50 {
                    let receiving = tokio::spawn(async move {
                        reader.read_u8().await.unwrap();
                        reader
                    });
                    // Wait until the reader is blocked.
                    let turns_at_start = turns.load(Ordering::Relaxed);
                    while turns.load(Ordering::Relaxed) < turns_at_start + 4 * BUSY {
                        reschedule().await;
                    }
                    let turns_at_write = turns.load(Ordering::Relaxed);
                    writer.write_u8(1).await.unwrap();
                    reader = receiving.await.unwrap();
                    waited.push(turns.load(Ordering::Relaxed) - turns_at_write);
                }
                waited.sort_unstable();
                waited
            });
            measured.await.unwrap()
        });

        assert!(sorted_waits[25] <= 20, "polls of other tasks until a byte was read: {sorted_waits:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn releasing_memory_adds_no_wakeup() {
        skiff_test_support::assert_rests(releasing_memory(std::future::pending::<()>())).await;
    }
}
