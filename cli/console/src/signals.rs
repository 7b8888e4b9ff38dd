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

/// Completes on SIGHUP, as when an SSH session drops. Under `nohup`, it never does.
pub fn hung_up() -> anyhow::Result<impl Future<Output = ()>> {
    let sighup = if is_ignored(libc::SIGHUP)? { None } else { Some(signal(SignalKind::hangup())?) };
    Ok(async move {
        match sighup {
            Some(mut sighup) => _ = sighup.recv().await,
            None => std::future::pending().await,
        }
    })
}

fn is_ignored(number: i32) -> std::io::Result<bool> {
    // SAFETY: `sigaction` is a C struct, for which zeros are valid.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: without a new action, the call only writes the present one to `action`.
    nix::errno::Errno::result(unsafe { libc::sigaction(number, std::ptr::null(), &raw mut action) })?;

    Ok(action.sa_sigaction == libc::SIG_IGN)
}
