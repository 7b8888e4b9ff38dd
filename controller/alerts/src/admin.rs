//! The requests and responses of `skiff alerts`. URLs and names travel in bodies, which no audit log records.

use crate::format::Format;
use crate::ledger::Failure;
use serde::{Deserialize, Serialize};

/// GET returns a list of [`ReceiverStatus`].
pub const PATH: &str = "/skiff/admin/alerts";
/// POST takes [`AddRequest`], and returns [`Added`].
pub const ADD: &str = "/skiff/admin/alerts/add";
/// POST takes [`Selection`].
pub const REMOVE: &str = "/skiff/admin/alerts/remove";
/// POST takes [`Selection`], and returns a list of [`TestResult`].
pub const TEST: &str = "/skiff/admin/alerts/test";

/// It has no `Debug`, since the URL is a secret.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AddRequest {
    pub url: String,
    pub name: Option<String>,
    pub format: Option<Format>,
    /// PEM. If it is empty, each server trusts its host's root CAs.
    #[serde(default)]
    pub ca_bundle: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Added {
    pub name: String,
    pub format: Format,
    /// The server whose test message the receiver accepted.
    pub server: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Selection {
    /// `None` tests all receivers.
    pub name: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ReceiverStatus {
    pub name: String,
    pub format: Format,
    /// The end of the URL's host name. Some services put the secret into its start.
    pub domain: String,
    /// The messages that it has yet to accept.
    pub waiting: usize,
    pub failure: Option<Failure>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TestResult {
    pub receiver: String,
    pub server: String,
    pub error: Option<String>,
}
