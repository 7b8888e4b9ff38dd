//! Shows that an operation waits for no timer, without measuring how long it takes.

use crate::TIMEOUT;
use std::sync::mpsc;

/// Awaits `work` while Tokio's clock stands still, and panics if it does not finish.
///
/// The runtime must be single-threaded. Unlike a clock that is only paused, this one does not jump to the next timer
/// while `work` waits for I/O. `tokio::time::advance` still moves it.
pub async fn with_stopped_clock<T>(work: impl Future<Output = T>) -> T {
    // The clock does not advance by itself while a blocking task runs.
    let (_running, finished) = mpsc::channel::<()>();
    let blocker = tokio::task::spawn_blocking(move || finished.recv_timeout(TIMEOUT));
    tokio::time::pause();

    let output = tokio::select! {
        biased;
        _ = blocker => panic!("the operation waits for a timer, or hangs"),
        output = work => output,
    };

    tokio::time::resume();
    output
}
