//! The log lines of pods: the span that names a pod, and the rate limit and content of lines about its failures.
//!
//! A pod's failure is no fault of the node, so it is logged at the info level. Events may quote a container's output or
//! command, which the pod's owner may read. The log leaves the node in support bundles, and omits both.

use k8s_openapi::api::core::v1::Pod;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tracing::{Instrument as _, Span};

/// In this time, a container logs each message once, and at most [`MESSAGES_MAX`] of them for one reason.
const WINDOW: Duration = Duration::from_secs(300);
const MESSAGES_MAX: usize = 4;
const MESSAGE_BYTES_MAX: usize = 2000;

/// `NAMESPACE/NAME`.
pub fn name(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    format!("{}/{}", metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
}

/// The span of a pod's life on this node. It has the highest level, because a span that was disabled when it was
/// created stays so after the log level is raised.
pub fn span(pod: &Pod) -> Span {
    tracing::error_span!(parent: None, "pod", pod = %name(pod))
}

/// Runs a step of a pod concurrently, in the current span.
pub fn spawn_step<T: Send + 'static>(step: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(step.in_current_span())
}

/// Like [`spawn_step`], for a step that blocks.
pub fn spawn_blocking_step<T: Send + 'static>(step: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let span = Span::current();
    tokio::task::spawn_blocking(move || span.in_scope(step))
}

/// Returns a message as one bounded line, without the query strings of its URLs.
pub fn one_line(message: &str) -> String {
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    let words = message.split(|character: char| character.is_whitespace() || character.is_control()).map(|word| {
        match word.split_once('?') {
            Some((url, _)) if url.contains('/') => format!("{url}?..."),
            _ => word.to_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Limits the lines about failures that repeat.
#[derive(Default)]
pub struct FailureLimiter {
    /// By subject: the start of its window, and the messages that were logged since.
    windows: HashMap<String, (Instant, Vec<String>)>,
}

impl FailureLimiter {
    /// Returns whether to log a message now.
    pub fn admit(&mut self, subject: String, message: &str, now: Instant) -> bool {
        self.windows.retain(|_, (since, _)| now.duration_since(*since) < WINDOW);

        let (_, logged) = self.windows.entry(subject).or_insert((now, Vec::new()));
        if logged.len() >= MESSAGES_MAX || logged.iter().any(|logged| logged == message) {
            return false;
        }

        logged.push(message.to_owned());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_varying_failures_are_limited_for_each_subject() {
        let mut limiter = FailureLimiter::default();
        let start = Instant::now();
        let mut admit = |subject: &str, message: &str, after| limiter.admit(subject.into(), message, start + after);

        assert!(admit("web", "refused", Duration::ZERO));
        assert!(!admit("web", "refused", WINDOW / 2));
        assert_eq!((0..100).filter(|n| admit("db", &n.to_string(), WINDOW / 2)).count(), MESSAGES_MAX);
        assert!(admit("web", "refused", WINDOW));
    }

    #[test]
    fn lines_omit_query_strings() {
        for (message, expected) in [
            ("Get \"http://pod/up?key=hunter2\": refused", "Get \"http://pod/up?... refused"),
            ("is it running?\nno", "is it running? no"),
        ] {
            assert_eq!(one_line(message), expected);
        }
    }
}
