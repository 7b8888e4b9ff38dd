//! Bounds the work that a tenant's rules cause for one request, and for all requests of a namespace.
//!
//! Work is counted in steps before it is done: a regular expression costs its size times the length of its input. A
//! proxy thread serves every tenant, so it takes only as many steps as a TLS handshake would cost. Anything longer
//! starts again on another thread, where each namespace has one turn at a time.

use crate::routing::offload::offload;
use parking_lot::Mutex;
use skiff_routing::Pattern;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INLINE_STEPS_MAX: usize = 20_000;
const STEPS_MAX: usize = 20_000_000;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// After this much work a namespace pauses for as long as it worked, which limits it to half a core.
const WORK_BEFORE_PAUSE: Duration = Duration::from_millis(20);

/// The steps that remain for one decision.
pub struct Budget(usize);

/// The budget ran out before the decision was made.
#[derive(Debug, PartialEq)]
pub struct Exhausted;

/// A limit of the request or of its namespace was reached.
#[derive(Debug)]
pub struct Overloaded {
    /// For the client.
    pub message: String,
}

impl Budget {
    /// The budget on a proxy thread.
    pub fn inline() -> Budget {
        Budget(INLINE_STEPS_MAX)
    }

    pub fn full() -> Budget {
        Budget(STEPS_MAX)
    }

    pub fn spend(&mut self, steps: usize) -> Result<(), Exhausted> {
        self.0 = self.0.checked_sub(steps).ok_or(Exhausted)?;
        Ok(())
    }

    pub fn is_match(&mut self, pattern: &Pattern, input: &[u8]) -> Result<bool, Exhausted> {
        self.spend(pattern.match_steps(input))?;
        Ok(pattern.is_match(input))
    }
}

/// A namespace's queue. The value is the time that it has worked since its last pause.
type Queue = Arc<tokio::sync::Mutex<Duration>>;

/// Runs costly matching off the proxy's threads.
#[derive(Default)]
pub struct Matcher {
    queues: Mutex<HashMap<String, Queue>>,
}

impl Matcher {
    /// Runs `work` on this thread if it is cheap, and otherwise in the namespace's turn.
    pub async fn run<T: Send + 'static>(
        &self,
        namespace: &str,
        work: impl Fn(&mut Budget) -> Result<T, Exhausted> + Send + 'static,
    ) -> Result<T, Overloaded> {
        match work(&mut Budget::inline()) {
            Ok(outcome) => Ok(outcome),
            Err(Exhausted) => Box::pin(self.run_queued(namespace, work)).await,
        }
    }

    pub async fn run_queued<T: Send + 'static>(
        &self,
        namespace: &str,
        work: impl FnOnce(&mut Budget) -> Result<T, Exhausted> + Send + 'static,
    ) -> Result<T, Overloaded> {
        let unavailable = |message: &str| {
            tracing::info!(namespace, "{message}");
            Overloaded { message: message.into() }
        };

        let turn = tokio::time::timeout(QUEUE_TIMEOUT, self.queue(namespace).lock_owned()).await;
        let mut worked = turn.map_err(|_| unavailable("this host's rules use too much CPU time; try again later"))?;
        if *worked >= WORK_BEFORE_PAUSE {
            tokio::time::sleep(*worked).await;
            *worked = Duration::ZERO;
        }

        // The thread holds the turn, because it continues if the client disconnects.
        let outcome = offload(move || {
            let started = Instant::now();
            let outcome = work(&mut Budget::full());
            *worked += started.elapsed();
            outcome
        });
        match outcome.await {
            Ok(Ok(outcome)) => Ok(outcome),
            Ok(Err(Exhausted)) => Err(unavailable(
                "this host's rules are too costly for a request of this length; shorten it, or simplify their regular expressions",
            )),
            Err(error) => Err(unavailable(&format!("matching this host's rules failed: {error}"))),
        }
    }

    fn queue(&self, namespace: &str) -> Queue {
        self.queues.lock().entry(namespace.into()).or_default().clone()
    }

    /// Drops the queues that are not in use.
    pub fn prune(&self) {
        self.queues.lock().retain(|_, queue| Arc::strong_count(queue) > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::soon;

    #[tokio::test]
    async fn costly_work_leaves_the_thread_and_excessive_work_is_rejected() {
        let matcher = Matcher::default();
        let here = std::thread::current().id();
        for (steps, expect) in [(INLINE_STEPS_MAX, Some(true)), (STEPS_MAX, Some(false)), (STEPS_MAX + 1, None)] {
            let work = move |budget: &mut Budget| budget.spend(steps).map(|()| std::thread::current().id() == here);
            assert_eq!(matcher.run("a", work).await.ok(), expect, "{steps}");
        }
    }

    #[tokio::test]
    async fn a_busy_namespace_delays_only_itself_even_after_its_client_has_left() {
        let matcher = Matcher::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (start, started) = tokio::sync::oneshot::channel();
        tokio::select! {
            _ = matcher.run_queued("a", move |_| Ok((start.send(()), released.recv()))) => panic!("not released"),
            _ = started => {}
        }

        soon(matcher.run_queued("b", |_| Ok(()))).await.unwrap();
        matcher.prune();
        assert!(matcher.queue("a").try_lock().is_err());

        drop(release);
        soon(matcher.run_queued("a", |_| Ok(()))).await.unwrap();
    }
}
