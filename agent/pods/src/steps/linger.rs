//! Delays network teardown until the kernel has delivered the data that exited containers wrote to their sockets.

use skiff_runtime::Pod as RuntimePod;
use std::time::Duration;

/// The longest that a dead or stalled peer can delay teardown.
const LINGER_MAX: Duration = Duration::from_secs(3);
/// The kernel has no notification for closed sockets, so they are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits up to three seconds for peers to acknowledge everything that the pod's exited containers sent.
pub async fn until_delivered(sandbox: &RuntimePod) {
    let Ok(helper) = sandbox.helper_pid() else { return };
    let read_sockstat = |file| std::fs::read_to_string(format!("/proc/{helper}/net/{file}")).unwrap_or_default();
    let delivered = async {
        while ["sockstat", "sockstat6"].into_iter().any(|file| has_connections(&read_sockstat(file))) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(LINGER_MAX, delivered).await;
}

/// Only `inuse` is per namespace. It counts a closed socket until its FIN is acknowledged.
pub(super) fn has_connections(sockstat: &str) -> bool {
    sockstat.lines().any(|line| {
        let mut fields = line.split(' ');
        let first_fields = (fields.next(), fields.next(), fields.next());
        matches!(first_fields, (Some("TCP:" | "TCP6:"), Some("inuse"), Some(count)) if count != "0")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_only_for_tcp_sockets_in_use() {
        for (sockstat, expected) in [
            ("sockets: used 0\nTCP: inuse 1 orphan 1 tw 0 alloc 9 mem 3\nUDP: inuse 0 mem 1\n", true),
            ("sockets: used 2\nTCP: inuse 0 orphan 7 tw 900 alloc 9 mem 3\nUDP: inuse 2 mem 1\n", false),
            ("TCP6: inuse 20\nUDP6: inuse 0\n", true),
            ("TCP6: inuse 0\nUDP6: inuse 0\n", false),
            ("", false),
        ] {
            assert_eq!(has_connections(sockstat), expected, "{sockstat}");
        }
    }
}
