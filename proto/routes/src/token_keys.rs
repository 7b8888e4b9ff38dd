//! The routes of `skiff token-key`.

use crate::{Method, Route};
use serde::{Deserialize, Serialize};

pub static STATUS: Route<(), KeyStatus> = Route::get("/skiff/admin/token-keys");
pub static ROTATE: Route<(), KeyStatus> = Route::without_body(Method::Post, "/skiff/admin/token-keys/rotate");
/// Removes the previous keys. The parameter is the ID of the key that stays.
pub static RETIRE: Route<(), KeyStatus, String> =
    Route::without_body(Method::Post, "/skiff/admin/token-keys/retire/{*key}");

/// The cluster's keys, by the `kid` of their tokens.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeyStatus {
    pub signing: String,
    /// When that key started to sign; `None` for the cluster's first key.
    pub since: Option<String>,
    /// The key that signs once every server accepts it.
    pub next: Option<String>,
    /// Keys that no longer sign, and whose tokens are still valid.
    pub previous: Vec<String>,
    /// The servers that have not applied this state yet.
    pub waiting: Vec<String>,
}

impl KeyStatus {
    /// Whether no change is in progress.
    pub fn is_settled(&self) -> bool {
        self.next.is_none() && self.waiting.is_empty()
    }
}
