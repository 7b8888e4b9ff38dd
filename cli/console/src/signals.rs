//! Lets a command clean up when it is interrupted.

use tokio::signal::unix::{SignalKind, signal};

/// Completes on SIGINT or SIGTERM.
pub fn interrupted() -> anyhow::Result<impl Future<Output = ()>> {
    let interruption = interruption()?;
    Ok(async move {
        interruption.await;
    })
}

/// Like [`interrupted`], with the signal's number.
pub fn interruption() -> anyhow::Result<impl Future<Output = i32>> {
    let mut sigint = signal(SignalKind::interrupt())?;
    let mut sigterm = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = sigint.recv() => libc::SIGINT,
            _ = sigterm.recv() => libc::SIGTERM,
        }
    })
}

/// Exits as if the signal had not been handled, so that a calling shell stops its script too.
pub fn die_of(number: i32) -> ! {
    // SAFETY: the default action runs no code of this process.
    unsafe { libc::signal(number, libc::SIG_DFL) };
    // SAFETY: the call has no preconditions.
    unsafe { libc::raise(number) };
    std::process::exit(128 + number)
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
