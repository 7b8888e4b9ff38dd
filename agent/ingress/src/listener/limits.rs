//! The limits on what clients may hold on a node, and their defaults for a machine.

use std::time::Duration;

/// The memory of the machine for each connection. An idle one takes 10 to 30 KiB, and a slow download about 100.
const MEMORY_PER_CONNECTION_BYTES: u64 = 128 << 10;
const DEFAULT_CONNECTIONS_MIN: usize = 4096;
const DEFAULT_CONNECTIONS_MAX: usize = 1 << 18;

/// Limits on the resources that clients may hold on a node.
#[derive(Debug, Clone, Copy)]
pub struct ClientLimits {
    /// Concurrent connections on all ports. A further one replaces an idle or slow one, or else waits.
    pub connections: usize,
    /// How many of those may have a request in flight, which needs a second file descriptor.
    pub busy_connections: usize,
    /// Concurrent connections per source address. Further ones are closed immediately.
    pub connections_per_client: usize,
    /// Concurrent UDP flows on all ports (4096).
    pub flows: usize,
    /// Time allowed for the request headers, from the connection's start or the last response (20 s).
    pub head_timeout: Duration,
    /// How long a client may leave sent data unread (120 s).
    pub stall_timeout: Duration,
    /// An upgraded connection closes after this long without a byte in either direction (1 h).
    pub upgrade_idle_timeout: Duration,
    /// A full proxy may close a connection that has been idle for this long (1 s).
    pub idle_after: Duration,
    /// A full proxy may close a connection that has not transferred 32 KiB in this time (5 s).
    pub slow_after: Duration,
    /// A request that cannot be repeated reuses a connection to a pod only this long after its last response (0.5 s).
    /// Servers close idle connections after a second or more, and most do not announce when.
    pub pod_reuse_window: Duration,
}

impl ClientLimits {
    /// The limits for a machine with this memory, and a process that may open this many files. `connections` replaces
    /// the number that follows from those.
    pub fn for_machine(memory_bytes: u64, descriptors: usize, connections: Option<usize>) -> ClientLimits {
        let by_memory = usize::try_from(memory_bytes / MEMORY_PER_CONNECTION_BYTES).unwrap_or(usize::MAX);
        let by_descriptors = descriptors / 3 * 2;
        let fitting = by_memory.min(by_descriptors).clamp(DEFAULT_CONNECTIONS_MIN, DEFAULT_CONNECTIONS_MAX);

        ClientLimits {
            busy_connections: connections.unwrap_or(descriptors.saturating_sub(fitting).max(DEFAULT_CONNECTIONS_MIN)),
            ..ClientLimits::with_connections(connections.unwrap_or(fitting))
        }
    }

    pub fn with_connections(connections: usize) -> ClientLimits {
        ClientLimits {
            connections,
            busy_connections: connections,
            connections_per_client: connections.div_ceil(4),
            flows: 4096,
            head_timeout: Duration::from_secs(20),
            stall_timeout: Duration::from_secs(120),
            upgrade_idle_timeout: Duration::from_secs(3600),
            idle_after: Duration::from_secs(1),
            slow_after: Duration::from_secs(5),
            pod_reuse_window: Duration::from_millis(500),
        }
    }

    /// The connections that may be busy at once.
    pub(crate) fn busy_capacity(&self) -> usize {
        self.busy_connections.min(self.connections)
    }
}

impl Default for ClientLimits {
    fn default() -> ClientLimits {
        ClientLimits::with_connections(DEFAULT_CONNECTIONS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_follows_memory_and_file_descriptors() {
        for (memory_mib, descriptors, flag, expected) in [
            (0, 1 << 20, None, (4096, 4096, 1024)),
            (256, 1 << 20, None, (4096, 4096, 1024)),
            (2048, 1 << 20, None, (16_384, 16_384, 4096)),
            (2048, 18_000, None, (12_000, 6000, 3000)),
            (2048, 1024, None, (4096, 4096, 1024)),
            (1 << 20, 1 << 30, None, (262_144, 262_144, 65_536)),
            (2048, 18_000, Some(8), (8, 8, 2)),
            (256, 1 << 20, Some(50_000), (50_000, 50_000, 12_500)),
        ] {
            let limits = ClientLimits::for_machine(memory_mib << 20, descriptors, flag);
            let found = (limits.connections, limits.busy_capacity(), limits.connections_per_client);
            assert_eq!(found, expected, "{memory_mib} MiB, {descriptors} descriptors");
        }
    }
}
