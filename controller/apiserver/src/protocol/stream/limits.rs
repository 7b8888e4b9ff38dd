//! Ping interval and frame size of exec, attach and port-forward streams.

use bytes::Bytes;
use std::time::Duration;

/// Ping interval. While backpressure stops reads, a failed ping is the only sign that the client is gone. Pings also
/// keep middleboxes from closing the connection.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum size of one chunk. Queues are bounded by chunk count.
const CHUNK_BYTES_MAX: usize = 32 << 10;

/// Removes a message's first chunk. It is a copy, because a slice would keep the whole message in memory.
pub(super) fn take_chunk(message: &mut Bytes) -> Bytes {
    Bytes::copy_from_slice(&message.split_to(message.len().min(CHUNK_BYTES_MAX)))
}
