//! Request mirroring. Each copy runs in a separate task and its response is discarded. Copies over the limits are
//! skipped.
//!
//! Source: Gateway API reference, `HTTPRequestMirrorFilter`.

use crate::backend::pool::{InFlightGuard, PodEndpoint};
use crate::request::upload::{Upload, with_head_of};
use crate::routing::table::BackendProtocol;
use http::Request;
use http_body_util::BodyExt as _;
use skiff_routing::Mirror;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Per-node limits on mirrored requests in flight and on their buffered bytes.
const COPIES_MAX: usize = 512;
const BYTES_MAX: usize = 32 << 20;
/// A pod with this many requests in flight gets no copies, so a hung pod cannot use all slots.
const BUSY_MAX: usize = 128;
/// Idle timeout before the response starts, and then the timeout for its body.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's capacity for mirrored requests.
pub struct Mirrors {
    copies: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl Default for Mirrors {
    fn default() -> Mirrors {
        Mirrors { copies: Arc::new(Semaphore::new(COPIES_MAX)), bytes: Arc::new(Semaphore::new(BYTES_MAX)) }
    }
}

/// Samples whether to mirror this request.
pub fn is_sampled(mirror: &Mirror) -> bool {
    rand::random_range(0..mirror.denominator.max(1)) < mirror.numerator
}

impl Mirrors {
    /// Returns immediately. The body is copied as the original is read.
    pub fn copy(&self, request: &mut Request<Upload>, pod: Arc<PodEndpoint>, protocol: BackendProtocol) {
        let permit = self.copies.clone().try_acquire_owned().ok().filter(|_| pod.in_flight() < BUSY_MAX);
        let Some(permit) = permit else {
            tracing::debug!(pod = %pod.address, "request not mirrored: too many copies in flight");
            return;
        };

        let (body, progress) = request.body_mut().copy(&self.bytes);
        let mut copy = with_head_of(request, body);
        let in_flight = InFlightGuard::new(pod.clone());
        tokio::spawn(async move {
            let _guards = (permit, in_flight);
            let result = progress.with_idle_timeout(MIRROR_TIMEOUT, pin!(pod.send(&mut copy, protocol))).await;
            let Some(Ok(response)) = result else {
                tracing::debug!(pod = %pod.address, "mirror backend did not respond");
                return;
            };

            // Drain the body so that the connection can be reused.
            let mut body = response.into_body();
            let drain = async { while let Some(Ok(_)) = body.frame().await {} };
            let _ = timeout(MIRROR_TIMEOUT, drain).await;
        });
    }
}
