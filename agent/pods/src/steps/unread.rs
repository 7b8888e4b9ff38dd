//! Delays the stop signal until a server has read the requests that have reached it. On SIGTERM, most servers finish
//! only the requests that they have begun, and reset the others.

use skiff_runtime::Pod as RuntimePod;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest that a server which hangs can delay its own stop.
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const ESTABLISHED: &str = "01";
const LISTENING: &str = "0A";

/// Waits for at most a quarter of the grace period. The pod must have its own network namespace.
pub async fn until_read(sandbox: &RuntimePod, grace: Duration) {
    let Ok(helper) = sandbox.helper_pid() else { return };
    let check = move || {
        let read = |file| std::fs::read_to_string(format!("/proc/{helper}/net/{file}")).unwrap_or_default();
        // Listing sockets scans a table of the whole machine, whereas counting them is cheap.
        let has_sockets = ["sockstat", "sockstat6"].into_iter().any(|file| super::linger::has_connections(&read(file)));
        has_sockets && has_unread_requests(&["tcp", "tcp6"].map(read).concat())
    };

    let read = async {
        while tokio::task::spawn_blocking(check).await.unwrap_or(false) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(WAIT_MAX.min(grace / 4), read).await.is_err() {
        tracing::debug!("stopping a server that has not read all of its requests");
    }
}

/// Whether a listening port has connections to accept, or one of its connections has unread data. The format is in the
/// kernel's documentation, "The proc/net/tcp and proc/net/tcp6 variables".
fn has_unread_requests(table: &str) -> bool {
    let sockets = table.lines().filter_map(|line| {
        let [_, local, _, state, queues, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let queued = u64::from_str_radix(queues.split_once(':')?.1, 16).ok()?;
        Some((local.split_once(':')?.1, state, queued))
    });

    let ports: BTreeSet<_> =
        sockets.clone().filter(|(_, state, _)| *state == LISTENING).map(|(port, ..)| port).collect();
    sockets
        .into_iter()
        .any(|(port, state, queued)| queued > 0 && ports.contains(port) && [LISTENING, ESTABLISHED].contains(&state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_to_the_pod_count() {
        let heading = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid\n";
        let socket = |(port, state, queued): &(u16, &str, u32)| {
            format!("   0: 00000000:{port:04X} 0A2A0001:9C40 {state} 00000007:{queued:08X} 00:00000000 00000000  0\n")
        };

        for (sockets, expected) in [
            (&[][..], false),
            (&[(80, LISTENING, 0), (80, ESTABLISHED, 0)], false),
            (&[(80, LISTENING, 2)], true),
            (&[(80, ESTABLISHED, 300), (80, LISTENING, 0)], true),
            (&[(80, LISTENING, 0), (41_000, ESTABLISHED, 300)], false),
            (&[(80, LISTENING, 0), (80, "08", 1)], false),
        ] {
            let table = heading.to_owned() + &sockets.iter().map(socket).collect::<String>();
            assert_eq!(has_unread_requests(&table), expected, "{sockets:?}");
        }
    }
}
