//! Lets a command clean up when it is interrupted.

use tokio::signal::unix::{SignalKind, signal};

/// Completes on SIGINT or SIGTERM.
pub fn interrupted() -> anyhow::Result<impl Future<Output = ()>> {
    let mut sigint = signal(SignalKind::interrupt())?;
    let mut sigterm = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = sigint.recv() => {}
            _ = sigterm.recv() => {}
        }
    })
}
