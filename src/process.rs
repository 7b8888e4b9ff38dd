//! What a process of this binary begins with: the threads that it works with, and where its messages go.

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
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
