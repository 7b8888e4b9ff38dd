//! Makes the store fail for chosen background tasks, to test that they report errors and recover. Only dev builds do
//! this.

use crate::error::Error;

/// Fails while the file that `SKIFF_STORE_FAULTS` names exists and has no line with the calling task's name.
#[cfg(simulation)]
pub fn check() -> Result<(), Error> {
    static PATH: std::sync::LazyLock<Option<std::ffi::OsString>> =
        std::sync::LazyLock::new(|| std::env::var_os("SKIFF_STORE_FAULTS"));

    let Some(path) = &*PATH else { return Ok(()) };
    let Some(task) = skiff_daemon::tasks::current() else { return Ok(()) };
    let Ok(exempt) = std::fs::read_to_string(path) else { return Ok(()) };
    if exempt.lines().any(|name| name == task) {
        return Ok(());
    }

    tracing::info!("failing a store request of the task {task}");
    Err(Error::Failed("injected fault".into()))
}

#[cfg(not(simulation))]
pub fn check() -> Result<(), Error> {
    Ok(())
}
