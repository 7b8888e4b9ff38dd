//! The routes of `skiff alerts`. URLs and names travel in bodies, which no audit log records.

mod message;

pub use message::{Message, Status, truncated};

use crate::{Method, Route};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const BODY_BYTES_MAX: usize = 512 << 10;

pub static LIST: Route<(), Vec<ReceiverStatus>> = Route::get("/skiff/admin/alerts");
pub static ADD: Route<AddRequest, Added> = Route::post_up_to("/skiff/admin/alerts/add", BODY_BYTES_MAX);
/// Returns the receiver's name.
pub static REMOVE: Route<Selection, String> = Route::post_up_to("/skiff/admin/alerts/remove", BODY_BYTES_MAX);
pub static TEST: Route<Selection, Vec<TestResult>> = Route::post_up_to("/skiff/admin/alerts/test", BODY_BYTES_MAX);

/// For other servers.
pub static CLAIM: Route<(), Claim> = Route::without_body(Method::Post, "/skiff/admin/alerts/claim");
/// For other servers: sends a test message, and returns the error.
pub static PROBE: Route<Receiver, Option<String>> = Route::post_up_to("/skiff/admin/alerts/probe", BODY_BYTES_MAX);
/// For other servers: sends the messages, and returns the error.
pub static FORWARD: Route<Forwarded, Option<String>> = Route::post_up_to("/skiff/admin/alerts/forward", BODY_BYTES_MAX);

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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    pub since: Timestamp,
    pub server: String,
    pub error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Slack's incoming webhooks, and those of Mattermost and Rocket.Chat.
    Slack,
    Discord,
    Ntfy,
    Alertmanager,
    Json,
    /// A periodic GET without any message.
    Heartbeat,
}

impl Format {
    pub const ALL: [Format; 6] =
        [Format::Slack, Format::Discord, Format::Ntfy, Format::Alertmanager, Format::Json, Format::Heartbeat];

    pub fn name(self) -> &'static str {
        match self {
            Format::Slack => "slack",
            Format::Discord => "discord",
            Format::Ntfy => "ntfy",
            Format::Alertmanager => "alertmanager",
            Format::Json => "json",
            Format::Heartbeat => "heartbeat",
        }
    }
}

/// It has no `Debug`, since the URL is a secret.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Receiver {
    pub url: String,
    pub format: Format,
    #[serde(default)]
    pub ca_bundle: String,
}

/// A request to a receiver that the sending server cannot reach.
#[derive(Serialize, Deserialize)]
pub struct Forwarded {
    pub receiver: Receiver,
    pub messages: Vec<Message>,
}

/// What a server reports to one that would stand in.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claim {
    pub server: String,
    /// It has the receivers and a fresh list of problems.
    pub is_able: bool,
    pub is_leader: bool,
    pub has_quorum: bool,
    /// Its last attempt failed for some receiver.
    pub is_failing: bool,
}

impl Claim {
    /// Whether this server stands in, given the claims of the others that responded.
    pub fn wins(&self, others: &[Claim]) -> bool {
        let takes_precedence = |other: &Claim| match (self.has_quorum, other.has_quorum) {
            (true, false) => false,
            (false, true) => true,
            (true, true) => other.is_leader || other.server < self.server,
            // Whatever ended the quorum may have cut that server off from the receivers too.
            (false, false) => other.server < self.server && !other.is_failing,
        };
        !others.iter().any(|other| other.is_able && takes_precedence(other))
    }
}
