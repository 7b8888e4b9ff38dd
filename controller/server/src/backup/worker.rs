//! The thread on which a server takes a backup.

use crate::state::features::Backups;
use anyhow::Context as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// How long a live node may send no data, as it does during hooks and a pause.
pub(super) const STALL_MAX: Duration = Duration::from_secs(1200);

/// Runs `work` on a thread of the lowest priority, so that compression does not delay requests.
pub(super) fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> impl Future<Output = anyhow::Result<T>> {
    let runtime = Handle::current();
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        // SAFETY: it takes no pointers. On Linux it applies to the calling thread alone.
        unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, 0, 19) };
        let _runtime = runtime.enter();
        let _ = done.send(work());
    });
    async { result.await.context("the backup was interrupted")? }
}

/// Runs brief work with files outside the runtime's threads, which a hung disk would hold.
pub(super) fn on_disk<T: Send + 'static>(
    server: &Arc<Backups>,
    work: impl FnOnce(&Backups) -> anyhow::Result<T> + Send + 'static,
) -> impl Future<Output = anyhow::Result<T>> {
    let server = server.clone();
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || done.send(work(&server)).is_ok());
    async { result.await.context("reading the backups panicked; see the log")? }
}

/// Runs a future as a task and waits for it. Threads that it starts then do not inherit this one's priority.
pub(super) fn wait<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> anyhow::Result<T> {
    Ok(Handle::current().block_on(tokio::spawn(future))?)
}
