//! Copies of requests for other Services, whose answers nobody hears. A copy has a task of its own, and where there is no room for it, it is not made.
//!
//! Source: Gateway API reference, `HTTPRequestMirrorFilter`.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Body as _;
use skiff_routing::Mirror;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::pool::{Busy, Pod};
use crate::table::Speaks;
use crate::upload::{Upload, with_head_of};

/// Copies that are under way on a node, and what their bodies hold.
const COPIES_MAX: usize = 512;
const BYTES_MAX: usize = 32 << 20;
/// A pod with so many requests gets no copy: one that hangs must not take the places of all others.
const BUSY_MAX: usize = 128;
/// For how long nothing may move before the answer begins, and how long that may take then.
const PATIENCE: Duration = Duration::from_secs(10);

/// The room for all copies of a node.
pub struct Mirrors {
    copies: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl Default for Mirrors {
    fn default() -> Mirrors {
        Mirrors { copies: Arc::new(Semaphore::new(COPIES_MAX)), bytes: Arc::new(Semaphore::new(BYTES_MAX)) }
    }
}

/// Whether this request is among those of which a mirror gets a copy.
pub fn is_drawn(mirror: &Mirror) -> bool {
    rand::random_range(0..mirror.denominator.max(1)) < mirror.numerator
}

impl Mirrors {
    /// Returns at once. The body follows as the original's is read.
    pub fn copy(&self, request: &mut Request<Upload>, pod: Arc<Pod>, speaks: Speaks) {
        let place = self.copies.clone().try_acquire_owned().ok().filter(|_| pod.under_way() < BUSY_MAX);
        let Some(place) = place else {
            tracing::debug!(pod = %pod.at, "a request is not mirrored: too many copies are under way");
            return;
        };
        let (body, progress) = request.body_mut().copy(&self.bytes);
        let (copy, busy) = (with_head_of(request, body), Busy::new(pod.clone()));
        tokio::spawn(async move {
            let _held = (place, busy);
            let Some(Ok(answer)) = progress.patiently(PATIENCE, pod.send(copy, speaks)).await else {
                tracing::debug!(pod = %pod.at, "a mirror does not answer");
                return;
            };
            // Read to its end, the connection can be kept.
            let mut body = answer.into_body();
            let rest = async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {} };
            let _ = timeout(PATIENCE, rest).await;
        });
    }
}
