//! What a program wrote to a socket just before it ended is still with the kernel, which needs the pod's network to deliver it.

use std::time::Duration;

use skiff_runtime::Pod as RuntimePod;

/// A peer that is dead or does not read holds a pod's end up for so long.
const LINGER_MAX: Duration = Duration::from_secs(3);
/// The kernel tells nobody of a socket that has closed.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Returns when the peers of a pod whose containers have ended have acknowledged all that it sent, or after three seconds.
pub async fn until_delivered(made: &RuntimePod) {
    let Ok(helper) = made.helper_pid() else { return };
    let counts = |file| std::fs::read_to_string(format!("/proc/{helper}/net/{file}")).unwrap_or_default();
    let delivered = async {
        while ["sockstat", "sockstat6"].into_iter().any(|file| has_connections(&counts(file))) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let _ = tokio::time::timeout(LINGER_MAX, delivered).await;
}

/// Only `inuse` is the namespace's own, and counts a closed socket until its FIN is acknowledged.
fn has_connections(sockstat: &str) -> bool {
    sockstat.lines().any(|line| {
        let mut words = line.split(' ');
        matches!((words.next(), words.next(), words.next()), (Some("TCP:" | "TCP6:"), Some("inuse"), Some(n)) if n != "0")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sockets_that_owe_something_are_waited_for() {
        let check = |sockstat: &str, expect: bool| assert_eq!(has_connections(sockstat), expect, "{sockstat}");
        check("sockets: used 0\nTCP: inuse 1 orphan 1 tw 0 alloc 9 mem 3\nUDP: inuse 0 mem 1\n", true);
        check("sockets: used 2\nTCP: inuse 0 orphan 7 tw 900 alloc 9 mem 3\nUDP: inuse 2 mem 1\n", false);
        check("TCP6: inuse 20\nUDP6: inuse 0\n", true);
        check("TCP6: inuse 0\nUDP6: inuse 0\n", false);
        check("", false);
    }
}
