//! One request as the verbs see it, from HTTP or from inside.

use crate::audit::Noted;
use crate::auth::user::UserInfo;
use crate::http::request::{Query, RequestInfo};
use bytes::Bytes;
use serde_json::Value;
use skiff_api::Kind;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_api::warnings;
use skiff_store::Term;
use std::sync::Arc;

/// More than the headers of an answer have room for.
const WARNINGS_MAX: usize = 256;

/// A request that has been authenticated and authorized, for a kind that exists.
pub struct Call {
    pub user: UserInfo,
    pub info: RequestInfo,
    pub kind: Arc<Kind>,
    /// The kinds that were served when it came.
    pub kinds: Arc<Registry>,
    pub query: Query,
    pub body: Body,
    /// Who is recorded as the writer when the request does not say: the first word of the user agent.
    pub agent: String,
    /// Set by work that only the leader may do.
    pub fence: Option<Term>,
    /// What the client is warned of, beside the answer.
    pub warnings: Vec<String>,
    /// What others said of the request for the audit: key and value.
    pub annotations: Vec<(String, String)>,
    /// What the audit wants of the body.
    pub noted: Noted,
}

#[derive(Clone, Debug, Default)]
pub enum Body {
    #[default]
    Empty,
    /// As it came, with its media type (without parameters).
    Raw { bytes: Bytes, media: String },
    /// From inside: already a value.
    Value(Value),
}

impl Call {
    pub fn namespace(&self) -> &str {
        &self.info.namespace
    }

    /// The namespace of the object's key: empty for kinds of the cluster's scope.
    pub fn key_namespace(&self) -> &str {
        if self.kind.namespaced { &self.info.namespace } else { "" }
    }

    pub fn name(&self) -> &str {
        self.info.path_name()
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Logs what others said of the request for the audit.
    pub fn tell_audit(&self) {
        if !self.annotations.is_empty() {
            let (user, verb, path, annotations) =
                (&self.user.name, &self.info.verb, &self.info.path, &self.annotations);
            tracing::debug!(%user, %verb, %path, ?annotations, "what was said of a request for the audit");
        }
    }

    /// Warns of what a write says without effect, and of what is hardly meant.
    pub fn warn_of_write(&mut self, new: &Value, old: Option<&Value>) {
        let mut found = warnings::without_effect(&self.kind, &self.info.subresource, new);
        found.extend(warnings::of(&self.kind, new, old));
        found.into_iter().for_each(|text| self.warn(text));
    }

    /// The kind that the path speaks: that of its subresource, which may be another than the object's.
    pub fn spoken(&self) -> Result<Arc<Kind>, Status> {
        let Some(sub) = self.kind.subresource(&self.info.subresource) else { return Ok(self.kind.clone()) };
        let group = if sub.group.is_empty() { &self.kind.group } else { &sub.group };
        let version = if sub.version.is_empty() { &self.kind.version } else { &sub.version };
        self.kinds.spoken(group, version, &sub.kind).ok_or_else(Status::no_such_resource)
    }

    /// The field manager of this write.
    pub fn manager(&self) -> String {
        match self.query.text("fieldManager") {
            "" => self.agent.clone(),
            named => named.to_string(),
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
