//! The pods for one request, and the retry policy: pods are tried in turn until one responds or may have received it.

use std::net::SocketAddr;
use std::time::Duration;

use http::StatusCode;

use crate::pool::{ATTEMPTS_MAX, BackendConnector, InFlightGuard, Pool, SendError};
use crate::response::LocalReply;
use crate::table::{Backend, BackendProtocol};

/// A Service's endpoints, with the protocol and TLS settings for this request.
pub struct Upstream<'t> {
    pub backend: &'t Backend,
    pub app_protocol: BackendProtocol,
    pub tls: BackendConnector<'t>,
    /// The pod to try first.
    pub preferred: Option<SocketAddr>,
}

/// The failed attempts of one request.
pub struct Attempts {
    tried: Vec<SocketAddr>,
    last: String,
    may_repeat: bool,
}

impl Attempts {
    /// `may_repeat` is whether a pod may receive the request twice.
    pub fn new(may_repeat: bool) -> Attempts {
        Attempts { tried: Vec::new(), last: String::new(), may_repeat }
    }

    pub fn next_pod(&self, pool: &Pool, to: &Upstream<'_>) -> Result<InFlightGuard, LocalReply> {
        let is_preferred = to.preferred.is_some() && self.tried.is_empty();
        let candidates = if is_preferred { to.preferred.as_slice() } else { &to.backend.endpoints };
        let pod = (self.tried.len() < ATTEMPTS_MAX).then(|| pool.next(candidates, &self.tried, to.tls));
        pod.flatten().map(InFlightGuard::new).ok_or_else(|| bad_gateway(&self.last))
    }

    /// Records a failure. The error is the response if it is final.
    pub fn failed(&mut self, pod: SocketAddr, error: SendError) -> Result<(), LocalReply> {
        match error {
            SendError::NotSent { reason } => {
                tracing::debug!(%pod, reason, "pod did not accept the request; trying another");
                self.tried.push(pod);
                self.last = reason;
            }
            // The pod may have closed an idle connection just as it was reused.
            SendError::Lost { .. } if self.may_repeat => self.may_repeat = false,
            SendError::Lost { reason } => return Err(bad_gateway(&reason)),
        }
        Ok(())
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
