//! Hands a measurement to the task that reports it.

use tokio::sync::watch;

/// Wakes that task only if the value has changed.
pub fn publish<T: PartialEq>(to: &watch::Sender<T>, value: T) {
    to.send_if_modified(|known| {
        let has_changed = *known != value;
        *known = value;
        has_changed
    });
}
