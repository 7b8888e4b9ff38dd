//! Ping interval and frame size of exec, attach and port-forward streams.

use std::time::Duration;

/// Ping interval. While backpressure stops reads, a failed ping is the only sign that the client is gone. Pings also
/// keep middleboxes from closing the connection.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum size of one chunk. Queues are bounded by chunk count.
pub(super) const CHUNK_BYTES_MAX: usize = 32 << 10;
