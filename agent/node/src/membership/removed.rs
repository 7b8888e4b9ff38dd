//! Decides how an agent reacts when its Node was deleted and its certificate is no longer accepted.
//!
//! The agent logs the removal and retries, because a lagging server may not have seen the node yet. It rejoins
//! automatically only with a startup token, and only if no server has accepted it since startup. A node that an
//! administrator removes while it runs stays removed.

use skiff_identity::Token;
use std::fmt;
use std::time::{Duration, Instant};

/// Time for a lagging server to learn of a node.
const CATCH_UP_GRACE: Duration = Duration::from_secs(2);

/// The error from a server that does not recognize this node.
#[derive(Debug)]
pub struct NodeRemoved(pub String);

impl fmt::Display for NodeRemoved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NodeRemoved {}

/// The action to take after a rejection.
#[derive(Debug, PartialEq)]
pub enum RemovalAction {
    Nothing,
    /// Log the removal, once.
    Report,
    /// Join again with the token.
    Join(Token),
}

/// Tracks rejections by servers.
pub struct RejectionTracker {
    token: Option<Token>,
    since: Option<Instant>,
    is_reported: bool,
}

impl RejectionTracker {
    pub fn new(token: Option<Token>) -> RejectionTracker {
        RejectionTracker { token, since: None, is_reported: false }
    }

    /// Records that a server accepted the node. Any later rejection means that it was removed.
    pub fn accepted(&mut self) {
        *self = RejectionTracker::new(None);
    }

    /// Records that a server rejected the node.
    pub fn rejected(&mut self, now: Instant) -> RemovalAction {
        let since = *self.since.get_or_insert(now);
        if now.duration_since(since) < CATCH_UP_GRACE {
            return RemovalAction::Nothing;
        }
        match self.token.take() {
            Some(token) => {
                self.since = None;
                RemovalAction::Join(token)
            }
            None if self.is_reported => RemovalAction::Nothing,
            None => {
                self.is_reported = true;
                RemovalAction::Report
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_identity::Role;

    #[test]
    fn rejoins_only_at_startup() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let token = Token::generate("0".repeat(64), Role::Agent);

        let mut with_token = RejectionTracker::new(Some(token.clone()));
        assert_eq!(with_token.rejected(at(0)), RemovalAction::Nothing, "the server may be behind");
        assert_eq!(with_token.rejected(at(1)), RemovalAction::Nothing);
        assert_eq!(with_token.rejected(at(3)), RemovalAction::Join(token.clone()));
        assert_eq!(with_token.rejected(at(4)), RemovalAction::Nothing, "the new Node may not have arrived yet");
        assert_eq!(with_token.rejected(at(7)), RemovalAction::Report, "the node is still rejected after rejoining");
        assert_eq!(with_token.rejected(at(9)), RemovalAction::Nothing, "the removal is reported only once");

        let mut removed = RejectionTracker::new(Some(token));
        removed.accepted();
        assert_eq!(removed.rejected(at(0)), RemovalAction::Nothing);
        assert_eq!(removed.rejected(at(3)), RemovalAction::Report, "the token does not let a removed node rejoin");
    }
}
