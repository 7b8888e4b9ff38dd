//! Runs a command's logic on a thread of its own.

use skiff_dashboard::Failure;

/// Runs `work` to its end even if the page closes, so that an apply is not left half done and probe pods are removed.
/// A scheduling simulation on that thread also does not delay the page's watches.
pub async fn detached<T: Send + 'static, F: Future<Output = Result<T, Failure>>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Handle::current();
    let (sender, result) = tokio::sync::oneshot::channel();
    // Not `spawn_blocking`: the runtime would wait for a drill on Ctrl-C.
    std::thread::Builder::new().spawn(move || drop(sender.send(runtime.block_on(work()))))?;
    result.await?
}
