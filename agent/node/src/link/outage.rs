//! Tracks control plane outages on the agent, without I/O: decides when to log that no server is reachable and when to
//! accept older state.

use std::collections::BTreeMap;

/// How often servers must report older state than the node's before a backup restore is assumed.
const BEHIND_MIN: usize = 2;

#[derive(Default)]
pub struct Outage {
    /// The last error by address.
    causes: BTreeMap<String, String>,
    failures: usize,
    behind_count: usize,
    is_logged: bool,
}

impl Outage {
    /// Records a failure at `server`, one of `servers`. Returns the addresses and their errors once, when every server
    /// has failed.
    pub fn fail(&mut self, server: &str, cause: String, servers: &[String]) -> Option<String> {
        self.causes.insert(server.into(), cause);
        self.failures += 1;
        // The first failure may only be the end of the previous session.
        if self.is_logged || self.failures <= servers.len() || !self.have_all_failed(servers) {
            return None;
        }
        self.is_logged = true;
        self.describe(servers)
    }

    /// Returns the addresses and their latest errors, during an outage that was logged.
    pub fn describe(&self, servers: &[String]) -> Option<String> {
        let causes: Vec<_> =
            servers.iter().filter_map(|server| Some(format!("{server}: {}", self.causes.get(server)?))).collect();
        self.is_logged.then(|| causes.join("; "))
    }

    /// Records that a server has a quorum but an older state than this node. Returns whether to try that server again
    /// next.
    pub fn note_behind(&mut self, servers: &[String]) -> bool {
        self.behind_count += 1;
        self.behind_count <= BEHIND_MIN && self.have_all_failed(servers)
    }

    /// Whether the cluster was restored from a backup: servers remain behind, and none has newer state.
    pub fn is_restored(&self, servers: &[String]) -> bool {
        self.behind_count >= BEHIND_MIN && self.have_all_failed(servers)
    }

    /// Records a working session. Returns whether the outage had been logged.
    pub fn end(&mut self) -> bool {
        std::mem::take(self).is_logged
    }

    fn have_all_failed(&self, servers: &[String]) -> bool {
        servers.iter().all(|server| self.causes.contains_key(server))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_logged_once_when_every_server_has_failed() {
        let mut outage = Outage::default();
        let servers = ["a".to_owned(), "b".to_owned()];

        assert_eq!(outage.fail("a", "closed".into(), &servers), None);
        assert!(!outage.end(), "a failover to another server is no outage");
        assert_eq!(outage.fail("b", "closed".into(), &servers), None);
        assert_eq!(outage.fail("a", "timed out".into(), &servers), None);
        assert_eq!(outage.fail("b", "refused".into(), &servers).as_deref(), Some("a: timed out; b: refused"));
        assert_eq!(outage.fail("a", "refused".into(), &servers), None);
        assert!(outage.end() && !outage.end());
    }

    #[test]
    fn accepts_older_state_only_without_newer_server() {
        let mut outage = Outage::default();
        let servers = ["restored".to_owned(), "dead".to_owned()];

        for _ in 0..BEHIND_MIN {
            outage.fail("restored", "behind".into(), &servers);
            assert!(!outage.note_behind(&servers) && !outage.is_restored(&servers), "the other one has not been tried");
        }

        outage.fail("dead", "timed out".into(), &servers);
        assert!(outage.is_restored(&servers));

        outage.end();
        assert!(!outage.is_restored(&servers));
    }
}
