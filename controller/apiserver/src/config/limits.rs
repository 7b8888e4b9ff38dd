//! Resource limits of the API port: connections, handshakes, timeouts and memory. Clients can consume all of these
//! before they authenticate, so each is bounded.

use std::time::Duration;

/// The limits of one server's API port.
#[derive(Clone, Debug)]
pub struct ApiLimits {
    /// Maximum open connections. A quarter is reserved for clients with a certificate. The limit leaves file
    /// descriptors for the store and other components.
    pub connections: usize,
    /// Maximum open connections from one source: a pod, a machine or a network behind NAT.
    pub connections_per_source: usize,
    /// Maximum concurrent TLS handshakes.
    pub handshakes: usize,
    /// Maximum concurrent TLS handshakes from one source.
    pub handshakes_per_source: usize,
    /// TLS handshake timeout.
    pub handshake: Duration,
    /// Timeout for the first request, and for the headers of each later one.
    pub first_request: Duration,
    /// Idle timeout for connections without a client certificate.
    pub idle: Duration,
    /// Timeout for reading a request body.
    pub body: Duration,
    /// Maximum requests in flight, shared between the priority levels.
    pub requests: u32,
    /// Total memory for large responses and streams. Request bodies get an additional quarter of this.
    pub memory_bytes: usize,
    /// How long a request waits for that memory before it fails with 429, and a paused stream for a stalled client.
    pub memory_wait: Duration,
    /// Base timeout for a client to read a large response; [`ApiLimits::read_rate`] extends it.
    pub read: Duration,
    /// Minimum rate, in bytes per second, at which a client must read a large response after [`ApiLimits::read`].
    pub read_rate: u32,
}

impl Default for ApiLimits {
    fn default() -> Self {
        ApiLimits {
            connections: 32768,
            connections_per_source: 2048,
            handshakes: 4096,
            handshakes_per_source: 1024,
            handshake: Duration::from_secs(10),
            first_request: Duration::from_secs(30),
            idle: Duration::from_secs(60),
            body: Duration::from_secs(60),
            requests: 600,
            memory_bytes: 512 << 20,
            memory_wait: Duration::from_secs(10),
            read: Duration::from_secs(60),
            read_rate: 64 << 10,
        }
    }
}

impl ApiLimits {
    /// Limits connections to half of the process's file descriptors, and limits handshakes so that some connections
    /// remain for clients with a certificate.
    #[must_use]
    pub fn with_descriptors(self, descriptors: u64) -> Self {
        let descriptor_budget = usize::try_from(descriptors / 2).unwrap_or(usize::MAX);
        let connections = self.connections.min(descriptor_budget);
        let handshakes = self.handshakes.min(connections / 8);
        ApiLimits {
            connections,
            connections_per_source: self.connections_per_source.min(connections / 2),
            handshakes,
            handshakes_per_source: self.handshakes_per_source.min(handshakes / 2),
            ..self
        }
    }

    /// Maximum open connections without a client certificate.
    pub fn anonymous_connections(&self) -> usize {
        self.connections - self.connections / 4
    }

    /// The timeout for a client to read a response of this size.
    pub fn read_timeout(&self, bytes: usize) -> Duration {
        self.read + Duration::from_secs(bytes as u64 / u64::from(self.read_rate.max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_bound_connections() {
        let check = |descriptors: u64, connections: (usize, usize, usize), handshakes: (usize, usize)| {
            let limits = ApiLimits::default().with_descriptors(descriptors);
            let actual = (limits.connections, limits.connections_per_source, limits.anonymous_connections());
            assert_eq!(actual, connections, "{descriptors}");
            assert_eq!((limits.handshakes, limits.handshakes_per_source), handshakes, "{descriptors}");
            assert!(
                limits.anonymous_connections() + limits.handshakes < limits.connections,
                "some connections are reserved for authenticated clients"
            );
        };

        check(1024, (512, 256, 384), (64, 32));
        check(65536, (32768, 2048, 24576), (4096, 1024));
        check(u64::MAX, (32768, 2048, 24576), (4096, 1024));
        assert_eq!(ApiLimits::default().read_timeout(64 << 20), Duration::from_secs(60 + 1024));
    }
}
