//! `metav1.Status`, the API's error response.
//!
//! Clients branch on `reason` and `code`, and scripts read `message`, so the texts match Kubernetes. `Status` is also
//! this crate's error type for failed requests.

use crate::field_error::FieldError;
use serde::{Deserialize, Serialize};
use skiff_json::{Map, Value, json};
use skiff_objects::size::TooLarge;
use std::collections::HashSet;

/// Maximum causes reported for one object. Otherwise a response could be hundreds of times larger than its request.
const CAUSES_MAX: usize = 1000;

/// The response to a failed request, or to a successful delete.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub kind: String,
    pub api_version: String,
    #[serde(default)]
    pub metadata: Map,
    /// `Failure` or `Success`.
    #[serde(default)]
    pub status: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
    #[serde(default)]
    pub code: u16,
}

/// Identifies the object that the status refers to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Details {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// A kind (`Pod`) or a resource (`pods`), following upstream for each reason.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// Objects with `reason`, `message` and `field`, each optional.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Value>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub retry_after_seconds: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

/// `pods` or `deployments.apps`.
fn qualified_name(group: &str, resource: &str) -> String {
    if group.is_empty() { resource.to_string() } else { format!("{resource}.{group}") }
}

impl Status {
    /// A failure with code, reason and message; an empty reason means "unknown" and is not sent.
    pub fn failure(code: u16, reason: &str, message: impl Into<String>) -> Self {
        Status {
            kind: "Status".into(),
            api_version: "v1".into(),
            metadata: Map::new(),
            status: "Failure".into(),
            message: message.into(),
            reason: reason.into(),
            details: None,
            code,
        }
    }

    /// The response to a completed delete, with code 200.
    pub fn deleted(group: &str, resource: &str, name: &str, uid: &str) -> Self {
        let details = Details {
            name: name.into(),
            group: group.into(),
            kind: resource.into(),
            uid: uid.into(),
            ..Details::default()
        };
        Status { details: Some(details), ..Status::success(200) }
    }

    /// A success without details. A code other than 200 is included in the body (201 for a binding).
    pub fn success(code: u16) -> Self {
        Status { status: "Success".into(), ..Status::failure(code, "", "") }.with_code_shown(code)
    }

    fn with_code_shown(mut self, code: u16) -> Self {
        self.code = if code == 200 { 0 } else { code };
        self
    }

    pub fn with_details(mut self, details: Details) -> Self {
        self.details = Some(details);
        self
    }

    fn with_subject(self, group: &str, kind: &str, name: &str) -> Self {
        self.with_details(Details { name: name.into(), group: group.into(), kind: kind.into(), ..Details::default() })
    }

    /// The HTTP status.
    pub fn code(&self) -> u16 {
        if self.code == 0 { 200 } else { self.code }
    }

    /// The JSON body. Key order is upstream's.
    pub fn to_value(&self) -> Value {
        let mut value = skiff_json::to_value(self).unwrap_or_default();
        if self.code == 0
            && let Some(map) = value.as_object_mut()
        {
            map.remove("code");
        }
        value
    }

    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} \"{name}\" not found", qualified_name(group, resource));
        Status::failure(404, "NotFound", message).with_subject(group, resource, name)
    }

    /// No such path: unknown group, version or resource.
    pub fn no_such_resource() -> Self {
        let message = "the server could not find the requested resource";
        Status::failure(404, "NotFound", message).with_details(Details::default())
    }

    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} \"{name}\" already exists", qualified_name(group, resource));
        Status::failure(409, "AlreadyExists", message).with_subject(group, resource, name)
    }

    /// `detail` describes the conflict, for example [`Status::MODIFIED`].
    pub fn conflict(group: &str, resource: &str, name: &str, detail: &str) -> Self {
        let message =
            format!("Operation cannot be fulfilled on {} \"{name}\": {detail}", qualified_name(group, resource));
        Status::failure(409, "Conflict", message).with_subject(group, resource, name)
    }

    /// The detail of a conflict on a stale `resourceVersion`.
    pub const MODIFIED: &'static str =
        "the object has been modified; please apply your changes to the latest version and try again";

    /// Validation failed. `errors` are in rule order, and duplicate messages are reported once.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Self {
        let (errors, omitted) = errors.split_at(errors.len().min(CAUSES_MAX));
        let omission = (!omitted.is_empty()).then(|| format!("and {} more", omitted.len()));

        let causes = errors.iter().map(FieldError::cause).collect();
        let subject = qualified_name(group, kind);
        let message = match aggregate(errors.iter().map(|error| error.to_string()).chain(omission)) {
            Some(causes) => format!("{subject} \"{name}\" is invalid: {causes}"),
            None => format!("{subject} \"{name}\" is invalid"),
        };

        Status::failure(422, "Invalid", message).with_details(Details {
            name: name.into(),
            group: group.into(),
            kind: kind.into(),
            causes,
            ..Details::default()
        })
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Status::failure(400, "BadRequest", message)
    }

    /// `resource` and `name` may be empty. `detail` gives the reason.
    pub fn forbidden(group: &str, resource: &str, name: &str, detail: &str) -> Self {
        let message = match (resource.is_empty(), name.is_empty()) {
            (true, _) => format!("forbidden: {detail}"),
            (false, true) => format!("{} is forbidden: {detail}", qualified_name(group, resource)),
            (false, false) => format!("{} \"{name}\" is forbidden: {detail}", qualified_name(group, resource)),
        };
        Status::failure(403, "Forbidden", message).with_subject(group, resource, name)
    }

    pub fn unauthorized() -> Self {
        Status::failure(401, "Unauthorized", "Unauthorized")
    }

    pub fn method_not_supported(_group: &str, _resource: &str, _verb: &str) -> Self {
        let message = "the server does not allow this method on the requested resource";
        Status::failure(405, "MethodNotAllowed", message).with_details(Details::default())
    }

    /// A watch or list requested a compacted version.
    pub fn expired(message: impl Into<String>) -> Self {
        Status::failure(410, "Expired", message)
    }

    pub fn internal_error(cause: impl std::fmt::Display) -> Self {
        let cause = cause.to_string();
        let mut causes = Map::new();
        causes.insert("message".into(), json!(cause));
        Status::failure(500, "InternalError", format!("Internal error occurred: {cause}"))
            .with_details(Details { causes: vec![Value::Object(causes)], ..Details::default() })
    }

    /// An error that upstream does not type: code 500, no reason, the text alone.
    pub fn generic(message: impl Into<String>) -> Self {
        Status::failure(500, "", message)
    }

    pub fn too_large(detail: &str) -> Self {
        Status::failure(413, "RequestEntityTooLarge", format!("Request entity is too large: {detail}"))
    }

    /// `accepted` lists the supported request media types.
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            accepted.join(", ")
        );
        Status::failure(415, "UnsupportedMediaType", message)
    }

    /// `accepted` lists the supported response media types.
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        let message = format!("only the following media types are accepted: {}", accepted.join(", "));
        Status::failure(406, "NotAcceptable", message)
    }

    /// The server could not do `verb` in time; try again in `retry_after_seconds`.
    pub fn server_timeout(group: &str, resource: &str, verb: &str, retry_after_seconds: u32) -> Self {
        let message = format!(
            "The {verb} operation against {} could not be completed at this time, please try again.",
            qualified_name(group, resource)
        );
        Status::failure(500, "ServerTimeout", message).with_details(Details {
            group: group.into(),
            kind: resource.into(),
            name: verb.into(),
            retry_after_seconds,
            ..Details::default()
        })
    }

    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Status::failure(429, "TooManyRequests", message)
            .with_details(Details { retry_after_seconds, ..Details::default() })
    }

    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Status::failure(503, "ServiceUnavailable", message)
    }

    pub fn timeout(detail: &str, retry_after_seconds: u32) -> Self {
        Status::failure(504, "Timeout", format!("Timeout: {detail}"))
            .with_details(Details { retry_after_seconds, ..Details::default() })
    }
}

/// Joins messages like upstream's aggregate errors: deduplicated, and in brackets if there are several.
pub fn aggregate(messages: impl Iterator<Item = String>) -> Option<String> {
    let mut seen = HashSet::new();
    let mut unique: Vec<String> = messages.filter(|message| seen.insert(message.clone())).collect();
    match unique.len() {
        0 | 1 => unique.pop(),
        _ => Some(format!("[{}]", unique.join(", "))),
    }
}

impl From<TooLarge> for Status {
    fn from(error: TooLarge) -> Status {
        Status::too_large(&error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field_error::FieldError;

    #[test]
    fn errors_have_upstream_codes_and_messages() {
        let check = |status: Status, code: u16, message: &str| {
            assert_eq!((status.code(), status.message.as_str()), (code, message));
        };

        check(Status::not_found("", "pods", "a"), 404, "pods \"a\" not found");
        check(Status::already_exists("apps", "deployments", "d"), 409, "deployments.apps \"d\" already exists");
        check(Status::forbidden("", "pods", "", "no"), 403, "pods is forbidden: no");

        let errors = [FieldError::required("spec.a", ""), FieldError::invalid("spec.b", json!("x"), "bad")];
        check(
            Status::invalid("apps", "Deployment", "d", &errors),
            422,
            "Deployment.apps \"d\" is invalid: [spec.a: Required value, spec.b: Invalid value: \"x\": bad]",
        );
    }

    #[test]
    fn keys_are_in_upstream_order() {
        let body = Status::not_found("", "pods", "a").to_value();
        let keys: Vec<_> = body.as_object().map(|m| m.keys().cloned().collect()).unwrap_or_default();
        assert_eq!(keys, ["kind", "apiVersion", "metadata", "status", "message", "reason", "details", "code"]);
    }
}
