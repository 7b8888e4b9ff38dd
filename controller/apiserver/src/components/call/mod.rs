//! The request context passed to verb handlers, for both HTTP and in-process requests.

pub mod decode;
pub mod delete_options;
pub mod metadata;
pub mod options;
pub mod scale_form;

use super::audit::CapturedBody;
use super::auth::user::UserInfo;
use crate::protocol::http::request::{Query, RequestInfo};
use bytes::Bytes;
use skiff_api::Kind;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_api::warnings;
use skiff_json::Value;
use skiff_store::Term;
use std::sync::Arc;

/// More warnings than this would not fit in the response headers.
const WARNINGS_MAX: usize = 256;

/// A request that has been authenticated and authorized, for a kind that exists.
pub struct Call {
    pub user: UserInfo,
    pub info: RequestInfo,
    pub kind: Arc<Kind>,
    /// The kinds that were served when the request arrived.
    pub kinds: Arc<Registry>,
    pub query: Query,
    pub body: Body,
    /// The default field manager: the first word of the user agent.
    pub agent: String,
    /// The leader's term, for writes that only the leader may perform.
    pub fence: Option<Term>,
    /// Warnings to return with the response.
    pub warnings: Vec<String>,
    /// Audit annotations, as key and value.
    pub annotations: Vec<(String, String)>,
    /// The request body as captured for the audit log.
    pub audit_body: CapturedBody,
}

#[derive(Clone, Debug, Default)]
pub enum Body {
    #[default]
    Empty,
    /// The bytes as received, with their media type (without parameters).
    Raw { bytes: Bytes, media: String },
    /// An already parsed value from an in-process client.
    Value(Value),
}

impl Call {
    pub fn namespace(&self) -> &str {
        &self.info.namespace
    }

    /// The namespace of the object's key. Empty for cluster-scoped kinds.
    pub fn key_namespace(&self) -> &str {
        if self.kind.namespaced { &self.info.namespace } else { "" }
    }

    pub fn name(&self) -> &str {
        self.info.path_name()
    }

    /// Whether the call comes from this server's own code. Only a request from the network has a path.
    pub fn is_in_process(&self) -> bool {
        self.info.path.is_empty()
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Logs the request's audit annotations.
    pub fn log_audit_annotations(&self) {
        if !self.annotations.is_empty() {
            let user = &self.user.name;
            let verb = &self.info.verb;
            let path = &self.info.path;
            let annotations = &self.annotations;
            tracing::debug!(%user, %verb, %path, ?annotations, "audit annotations for request");
        }
    }

    /// Warns about fields that have no effect or are probably mistakes.
    pub fn add_write_warnings(&mut self, new: &Value, old: Option<&Value>) {
        let mut messages = warnings::no_effect_warnings(&self.kind, &self.info.subresource, new);
        messages.extend(warnings::of(&self.kind, new, old));
        for text in messages {
            self.warn(text);
        }
    }

    /// The kind that the endpoint accepts and returns. For a subresource it may differ from the object's kind.
    pub fn endpoint_kind(&self) -> Result<Arc<Kind>, Status> {
        let Some(subresource) = self.kind.subresource(&self.info.subresource) else { return Ok(self.kind.clone()) };
        let group = if subresource.group.is_empty() { &self.kind.group } else { &subresource.group };
        let version = if subresource.version.is_empty() { &self.kind.version } else { &subresource.version };
        self.kinds.for_subresource(group, version, &subresource.kind).ok_or_else(Status::no_such_resource)
    }

    /// The field manager of this write.
    pub fn manager(&self) -> String {
        match self.query.text("fieldManager") {
            "" => self.agent.clone(),
            manager => manager.to_string(),
        }
    }

    pub fn dry_run(&self) -> bool {
        self.query.text("dryRun") == "All"
    }

    pub fn not_found(&self) -> Status {
        Status::not_found(&self.kind.group, &self.kind.plural, &self.info.name)
    }

    pub fn conflict(&self, name: &str, detail: &str) -> Status {
        Status::conflict(&self.kind.group, &self.kind.plural, name, detail)
    }
}
