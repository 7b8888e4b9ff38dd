//! Limits the unauthenticated `Join` calls of new nodes by total concurrency, concurrency per source and duration. A
//! request may never complete, and one source of such requests must not block other machines from joining.

use axum::body::Body;
use http::Response;
use skiff_daemon::limiter::Limiter;
use std::convert::Infallible;
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

/// Deadline for producing a response.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum concurrent joins. Further callers get a retryable error, and agents retry.
const TOTAL_MAX: usize = 64;
/// Maximum concurrent joins per source; nodes behind one NAT address take turns.
const PER_SOURCE_MAX: usize = 16;

/// Join requests in flight. Clones share the counts.
#[derive(Clone)]
pub struct JoinLimiter(Limiter);

impl Default for JoinLimiter {
    fn default() -> JoinLimiter {
        JoinLimiter(Limiter::new("join requests", TOTAL_MAX, PER_SOURCE_MAX))
    }
}

impl JoinLimiter {
    /// Runs `call` with a deadline if a slot is free. Callers are not queued, because their data would stay buffered.
    pub async fn bounded(
        &self,
        source: IpAddr,
        call: impl Future<Output = Result<Response<Body>, Infallible>>,
    ) -> Response<Body> {
        self.run_with_timeout(JOIN_TIMEOUT, source, call).await
    }

    async fn run_with_timeout(
        &self,
        time: Duration,
        source: IpAddr,
        call: impl Future<Output = Result<Response<Body>, Infallible>>,
    ) -> Response<Body> {
        let Some(_permit) = self.0.try_acquire(source) else {
            return tonic::Status::resource_exhausted("too many concurrent join requests; try again").into_http();
        };

        match tokio::time::timeout(time, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(never)) => match never {},
            Err(_) => {
                let message = format!(
                    "joining took more than {time:?}: the request was incomplete, or the store has no leader; try again"
                );
                tonic::Status::deadline_exceeded(message).into_http()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn code(response: &Response<Body>) -> Code {
        tonic::Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code())
    }

    #[tokio::test]
    async fn limits_join_concurrency_and_duration() {
        let timeout = Duration::from_millis(500);
        let joins = JoinLimiter::default();
        let source_ip = |n: usize| IpAddr::from([192, 0, 2, u8::try_from(n).unwrap_or(u8::MAX)]);
        let succeed = || async { Ok(Response::new(Body::empty())) };
        let mut stalled = Vec::new();

        // Requests that never complete.
        let mut stall_from = async |source: usize| {
            for _ in 0..PER_SOURCE_MAX {
                let observer = joins.clone();
                let joins = joins.clone();
                let before: usize = observer.0.in_use();
                stalled.push(tokio::spawn(async move {
                    joins.run_with_timeout(timeout, source_ip(source), std::future::pending()).await
                }));
                while observer.0.in_use() == before {
                    tokio::task::yield_now().await;
                }
            }
        };

        stall_from(0).await;
        assert_eq!(
            code(&joins.bounded(source_ip(0), succeed()).await),
            Code::ResourceExhausted,
            "at once, not after a wait"
        );
        assert_eq!(code(&joins.bounded(source_ip(1), succeed()).await), Code::Ok, "others join meanwhile");

        for source in 1..TOTAL_MAX / PER_SOURCE_MAX {
            stall_from(source).await;
        }

        assert_eq!(code(&joins.bounded(source_ip(200), succeed()).await), Code::ResourceExhausted, "the total limit");
        for task in stalled {
            assert_eq!(code(&task.await.unwrap()), Code::DeadlineExceeded);
        }

        assert_eq!(code(&joins.bounded(source_ip(0), succeed()).await), Code::Ok);
        assert_eq!(joins.0.in_use(), 0);
    }
}
