//! The pods for one request, and the retry policy. A request goes to the next pod after an error or a timeout, unless
//! it may have arrived and must not arrive twice. Source: NGINX documentation, `proxy_next_upstream`.

use crate::backend::pool::{BackendConnector, InFlightGuard, PodEndpoint, Pool, SendError};
use crate::request::response::LocalReply;
use crate::routing::table::{Backend, BackendProtocol};
use http::StatusCode;
use skiff_routing::annotations::Retries;
use std::net::SocketAddr;
use std::time::Duration;

/// A Service's endpoints, with the protocol and TLS settings for this request.
pub struct Upstream<'t> {
    pub backend: &'t Backend,
    pub app_protocol: BackendProtocol,
    pub tls: BackendConnector<'t>,
    /// The pod to try first.
    pub preferred: Option<SocketAddr>,
    pub retries: Retries,
}

/// The failed attempts of one request.
pub struct Attempts {
    tried: Vec<SocketAddr>,
    /// Pods whose first failure did not count against them.
    excused: Vec<SocketAddr>,
    may_repeat: bool,
}

impl Attempts {
    /// `may_repeat` is whether a pod may receive the request twice.
    pub fn new(may_repeat: bool) -> Attempts {
        Attempts { tried: Vec::new(), excused: Vec::new(), may_repeat }
    }

    pub fn next_pod(&self, pool: &Pool, upstream: &Upstream<'_>) -> Result<InFlightGuard, LocalReply> {
        let is_preferred = upstream.preferred.is_some() && self.tried.is_empty();
        let candidates = if is_preferred { upstream.preferred.as_slice() } else { &upstream.backend.endpoints };
        pool.next(candidates, &self.tried, upstream.tls)
            .map(InFlightGuard::new)
            .ok_or_else(|| bad_gateway("no pod is left"))
    }

    /// Records a failure. The error is the response if it is final.
    pub fn failed(&mut self, pod: &PodEndpoint, error: SendError, upstream: &Upstream<'_>) -> Result<(), LocalReply> {
        if matches!(error, SendError::Stale { .. }) {
            // The others have been idle for longer.
            pod.idle().clear();
        }

        if self.should_retry(pod.address, &error, upstream) {
            tracing::debug!(pod = %pod.address, reason = error.into_reason(), "request to pod failed; retrying");
            return Ok(());
        }
        Err(match error {
            SendError::TimedOut(limit) => gateway_timeout(limit),
            error => bad_gateway(&error.into_reason()),
        })
    }

    fn should_retry(&mut self, pod: SocketAddr, error: &SendError, upstream: &Upstream<'_>) -> bool {
        let Retries { pods_max, after_error, after_timeout } = upstream.retries;
        let pod_count = upstream.backend.endpoints.len();
        let (is_allowed, is_excusable) = match error {
            SendError::NotSent { .. } => (after_error, false),
            SendError::Lost { .. } => (after_error && self.may_repeat, pod_count == 1 && pods_max > 1),
            SendError::Stale { .. } => (after_error && self.may_repeat, true),
            SendError::TimedOut(_) => (after_timeout && self.may_repeat, false),
            SendError::Invalid { .. } => (false, false),
        };

        if is_excusable && !self.excused.contains(&pod) && self.excused.len() < pods_max {
            self.excused.push(pod);
        } else {
            self.tried.push(pod);
        }
        is_allowed && self.tried.len() < pods_max.min(pod_count)
    }
}

pub fn gateway_timeout(limit: Duration) -> LocalReply {
    LocalReply::new(
        StatusCode::GATEWAY_TIMEOUT,
        format!("the service did not respond within {} s", limit.as_secs_f64()),
    )
}

fn bad_gateway(reason: &str) -> LocalReply {
    tracing::debug!(reason, "request to backend failed");
    LocalReply::new(StatusCode::BAD_GATEWAY, "no pod of the service responded")
}
