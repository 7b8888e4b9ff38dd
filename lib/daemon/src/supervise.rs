//! Panic isolation for controllers and long-running tasks.
//!
//! [`catch_panic`] and [`catch_panic_async`] wrap the work on one key, so the caller can requeue it and continue with
//! the others. Every panic is logged with its subject and counted.

use crate::metrics::{family, labels};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;

/// Panic counts by task. Names are constants, never user input.
static PANICS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// The tasks whose `task` label in `skiff_panics_total` differs from their name. Label values stay compatible.
const PANIC_LABELS: [(&str, &str); 10] = [
    ("ca", "authority"),
    ("csi", "drivers"),
    ("csr-signer", "certify"),
    ("custom-metrics", "figures"),
    ("encryption-keys", "sealing"),
    ("failure-detector", "judge"),
    ("node-role", "role"),
    ("node-state", "wiring"),
    ("revocations", "revoked"),
    ("wireguard-keys", "encryption"),
];

/// The message of a caught panic.
#[derive(Debug)]
pub struct Panicked(pub String);

fn record_panic(task: &'static str, about: &str, panic: Box<dyn Any + Send>) -> Panicked {
    let message = panic
        .downcast_ref::<&str>()
        .map(|message| (*message).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned());
    let message = message.unwrap_or_else(|| "panic without a message".into());
    let label = PANIC_LABELS.iter().find(|(name, _)| *name == task).map_or(task, |(_, label)| label);
    *PANICS.lock().entry(label).or_default() += 1;
    tracing::error!(task, about, "this is a bug in Skiff, please report it: {message}");
    Panicked(message)
}

/// Runs `work` and returns its result or its panic message. `about` names the subject for the log.
///
/// `work` must leave shared state valid if it stops midway. Callers only read and return values.
pub fn catch_panic<T>(
    task: &'static str,
    about: &(dyn std::fmt::Display + Sync),
    work: impl FnOnce() -> T,
) -> Result<T, Panicked> {
    std::panic::catch_unwind(AssertUnwindSafe(work)).map_err(|panic| record_panic(task, &about.to_string(), panic))
}

/// The async version of [`catch_panic`].
pub async fn catch_panic_async<T>(
    task: &'static str,
    about: &(dyn std::fmt::Display + Sync),
    work: impl Future<Output = T>,
) -> Result<T, Panicked> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|panic| record_panic(task, &about.to_string(), panic))
}

/// Renders the panic counts in the Prometheus text format.
pub fn metrics() -> String {
    let panics = PANICS.lock();
    let series = panics.iter().map(|(task, count)| (labels(&[("task", task)]), *count as f64));
    family("skiff_panics_total", "Caught panics, by task.", series)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_is_isolated_and_counted() {
        assert!(catch_panic_async::<()>("test-task", &"a key", async { panic!("four") }).await.is_err());
        assert!(catch_panic("test-task", &"a key", || { panic!("five") }).is_err_and(|p: Panicked| p.0 == "five"));
        assert_eq!(catch_panic("test-task", &"a key", || 5).unwrap(), 5);
        assert!(metrics().contains("skiff_panics_total{task=\"test-task\"} 2\n"), "{}", metrics());
    }
}
