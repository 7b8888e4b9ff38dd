//! Catches panics in pod operations, such as sandbox setup and container start. A panic is logged and retried like any
//! other failure of that step, without affecting other pods.

use futures_util::FutureExt as _;
use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;

/// Returns the result of `work`, or its panic message. `step` and `pod` (the UID) are for the log.
pub async fn catch_panic<T>(step: &'static str, pod: &str, work: impl Future<Output = T>) -> Result<T, String> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|panic| {
        let message = panic_message(&*panic);
        tracing::error!(pod, step, "this is a bug in Skiff, please report it: {message}");
        format!("a bug in Skiff in step {step:?}: {message}")
    })
}

/// Extracts the message from a panic payload.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "panic without a message".into())
}
