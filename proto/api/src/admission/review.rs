//! `AdmissionReview` encoding and response parsing.
//!
//! Source: Kubernetes API reference, `AdmissionReview`; documentation, "Dynamic Admission Control", "Webhook request
//! and response".

use crate::registry::Kind;
use crate::status::Status;
use crate::webhook::check_review;
use skiff_json::{Map, Value, json};
use skiff_objects::api_version::api_version;
use skiff_types::{base64, meta};

skiff_types::message_error! {
    /// A webhook's response that is not a valid AdmissionReview.
    InvalidReview
}

const GROUP: &str = "admission.k8s.io";

/// The content of a webhook request. Absent objects are null.
#[derive(Clone, Copy, Debug)]
pub struct ReviewRequest<'a> {
    pub uid: &'a str,
    /// The kind in which the objects are presented.
    pub shown_as: &'a Kind,
    /// The kind of the original request.
    pub kind: &'a Kind,
    pub subresource: &'a str,
    pub name: &'a str,
    pub namespace: &'a str,
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub operation: &'a str,
    pub user: &'a Value,
    pub object: &'a Value,
    pub old_object: &'a Value,
    pub is_dry_run: bool,
    /// The options of the operation, such as `CreateOptions`.
    pub options: &'a Value,
}

impl ReviewRequest<'_> {
    /// Builds the AdmissionReview for this API version.
    pub fn review(&self, version: &str) -> Value {
        json!({"kind": "AdmissionReview", "apiVersion": api_version(GROUP, version), "request": self.request()})
    }

    /// The request, which expressions also see. Empty fields are omitted so that they can test for presence.
    pub fn request(&self) -> Value {
        let resource = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "resource": kind.plural});
        let mut request = json!({
            "uid": self.uid,
            "kind": request_kind(self.shown_as, self.subresource),
            "resource": resource(self.shown_as),
            "subResource": self.subresource,
            "requestKind": request_kind(self.kind, self.subresource),
            "requestResource": resource(self.kind),
            "requestSubResource": self.subresource,
            "name": self.name,
            "namespace": self.namespace,
            "operation": self.operation,
            "userInfo": self.user,
            "object": self.object,
            "oldObject": self.old_object,
            "dryRun": self.is_dry_run,
            "options": self.options,
        });

        if let Some(request) = request.as_object_mut() {
            request.retain(|_, value| *value != "");
        }
        request
    }

    /// The `request` variable of policies, which get the objects as variables of their own.
    pub fn variable(&self) -> Value {
        let mut request = ReviewRequest { object: &Value::Null, old_object: &Value::Null, ..*self }.request();
        if let Some(request) = request.as_object_mut() {
            request.retain(|_, value| !value.is_null());
        }
        request
    }
}

/// The kind of a request path: the subresource's kind, if it has one.
fn request_kind(kind: &Kind, subresource: &str) -> Value {
    let group_version_kind =
        |group: &str, version: &str, kind: &str| json!({"group": group, "version": version, "kind": kind});
    match kind.subresource(subresource) {
        Some(sub) if !sub.version.is_empty() => group_version_kind(&sub.group, &sub.version, &sub.kind),
        Some(sub) => group_version_kind(&kind.group, &kind.version, &sub.kind),
        None => group_version_kind(&kind.group, &kind.version, &kind.kind),
    }
}

/// A parsed webhook response.
#[derive(Clone, Debug, PartialEq)]
pub struct ReviewResponse {
    /// The denial, as returned to the client.
    pub verdict: Result<(), Status>,
    /// A JSON patch; None to leave the object as it is.
    pub patch: Option<Vec<u8>>,
    pub warnings: Vec<String>,
    /// Audit annotations, as `WEBHOOK/KEY` and value.
    pub annotations: Vec<(String, String)>,
}

/// Identifies the call that a response belongs to.
#[derive(Clone, Copy, Debug)]
pub struct ReviewCall<'a> {
    pub webhook: &'a str,
    pub uid: &'a str,
    pub version: &'a str,
    /// Whether it may change the object.
    pub mutates: bool,
}

impl ReviewCall<'_> {
    /// Parses and validates a response.
    ///
    /// # Errors
    /// The response is invalid.
    pub fn read(&self, body: &[u8]) -> Result<ReviewResponse, InvalidReview> {
        let review: Value = skiff_json::from_slice(body).map_err(|cause| format!("failed to call webhook: {cause}"))?;
        Ok(self.parse_review(&review).map_err(|cause| format!("received invalid webhook response: {cause}"))?)
    }

    fn parse_review(&self, review: &Value) -> Result<ReviewResponse, String> {
        let response = review.get("response").filter(|response| response.is_object());
        let response = response.ok_or("webhook response was absent")?;
        let text = |key: &str| meta::str_at(response, &[key]);

        // v1beta1 does not require these checks.
        if self.version == "v1" {
            if text("uid") != self.uid {
                return Err(format!("expected response.uid={:?}, got {:?}", self.uid, text("uid")));
            }
            check_review(review, &api_version(GROUP, "v1"), "AdmissionReview")?;
        }

        let list = |key: &str| meta::list_at(response, &[key]).iter().filter_map(Value::as_str).map(String::from);
        let annotations = meta::map_at(response, &["auditAnnotations"]).into_iter().flatten();
        let annotations = annotations.filter_map(|(key, value)| Some((key, value.as_str()?.to_owned())));

        let verdict = if meta::bool_at(response, &["allowed"]) {
            Ok(())
        } else {
            Err(denial_status(self.webhook, response.get("status").unwrap_or(&Value::Null)))
        };
        Ok(ReviewResponse {
            verdict,
            patch: self.patch(response)?,
            warnings: list("warnings").collect(),
            annotations: annotations.map(|(key, value)| (format!("{}/{key}", self.webhook), value)).collect(),
        })
    }

    fn patch(&self, response: &Value) -> Result<Option<Vec<u8>>, String> {
        let patch = meta::str_at(response, &["patch"]);
        let patch_type = response.get("patchType").filter(|patch_type| !patch_type.is_null());
        match (self.mutates, self.version, patch.is_empty(), patch_type) {
            (_, _, true, None) | (_, "v1beta1", true, _) | (false, "v1beta1", ..) => return Ok(None),
            (false, _, false, _) => {
                return Err("the response has a patch, which only a mutating webhook can send".into());
            }
            (false, _, true, _) => {
                return Err("the response has a patchType, which only a mutating webhook can send".into());
            }
            (true, "v1", false, None) => {
                return Err("the response has a patch without a patchType".into());
            }
            (true, _, true, _) => return Err("the response has a patchType without a patch".into()),
            (true, "v1", false, Some(patch_type)) if patch_type != "JSONPatch" => {
                return Err(format!("unsupported patch type {patch_type}"));
            }
            _ => {}
        }

        base64::decode(patch).map(Some).ok_or_else(|| "response.patch is not base64".into())
    }
}

/// Converts a webhook's status to a failure that names the webhook.
fn denial_status(webhook: &str, webhook_status: &Value) -> Status {
    let text = |key: &str| meta::str_at(webhook_status, &[key]);
    let prefix = format!("admission webhook {webhook:?} denied the request");
    let message = match (text("message"), text("reason")) {
        ("", "") => format!("{prefix} without explanation"),
        ("", cause) | (cause, _) => format!("{prefix}: {cause}"),
    };

    let code = meta::i64_at(webhook_status, &["code"]).and_then(|code| u16::try_from(code).ok());
    // A denial must have an error code.
    let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);

    let mut status = Status::failure(code, text("reason"), message);
    status.details = webhook_status.get("details").and_then(|details| skiff_json::from_value(details.clone()).ok());
    status.metadata = webhook_status.get("metadata").and_then(Value::as_object).cloned().unwrap_or_else(Map::new);
    status
}

/// The error for a failed webhook call.
pub fn call_failed(webhook: &str, cause: &str) -> Status {
    Status::internal_error(format!("failed calling webhook {webhook:?}: {cause}"))
}

/// The error for a dry run of a webhook with side effects.
pub fn no_dry_run(webhook: &str) -> Status {
    Status::bad_request(format!("admission webhook {webhook:?} does not support dry run"))
}

/// The error for a patch on an operation without an object, such as a deletion.
pub fn unexpected_patch(webhook: &str) -> Status {
    let cause = "sent a patch, but this operation has no object to change";
    Status::internal_error(format!("admission webhook {webhook:?} {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;

    #[test]
    fn review_has_requested_and_converted_kinds() {
        let kind = kinds::by_resource("apps", "v1", "deployments").expect("a kind");
        let none = Value::Null;
        let mut review_request = ReviewRequest {
            uid: "u",
            shown_as: &kind,
            kind: &kind,
            subresource: "",
            name: "web",
            namespace: "shop",
            operation: "CREATE",
            user: &json!({"username": "ann"}),
            object: &json!({"kind": "Deployment"}),
            old_object: &none,
            is_dry_run: true,
            options: &none,
        };

        let review = review_request.review("v1");
        assert_eq!(review["apiVersion"], "admission.k8s.io/v1");
        let request = review["request"].as_object().expect("a request");
        assert_eq!(request["kind"], json!({"group": "apps", "version": "v1", "kind": "Deployment"}));
        assert_eq!(request["resource"], json!({"group": "apps", "version": "v1", "resource": "deployments"}));
        assert_eq!((&request["oldObject"], &request["dryRun"]), (&Value::Null, &json!(true)));
        assert!(!request.contains_key("subResource"));

        review_request.subresource = "scale";
        let review = review_request.review("v1beta1");
        assert_eq!(review["request"]["kind"], json!({"group": "autoscaling", "version": "v1", "kind": "Scale"}));
        assert_eq!(
            (&review["apiVersion"], &review["request"]["subResource"]),
            (&json!("admission.k8s.io/v1beta1"), &json!("scale"))
        );
    }

    fn read(version: &str, mutates: bool, response: Value) -> Result<ReviewResponse, String> {
        let review = json!({"kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{version}"), "response": response});
        Ok(ReviewCall { webhook: "w.x.y", uid: "u", version, mutates }.read(review.to_string().as_bytes())?)
    }

    #[test]
    fn parses_allow_and_deny() {
        let check = |response: Value, expected: Result<(), (u16, &str)>| {
            let found = read("v1", false, response.clone()).expect("a valid response").verdict;
            let found = found.as_ref().map_err(|status| (status.code(), status.message.as_str()));
            assert_eq!(found.copied(), expected, "{response}");
        };

        let denial = |status: Value| json!({"uid": "u", "allowed": false, "status": status});
        check(json!({"uid": "u", "allowed": true}), Ok(()));
        check(denial(Value::Null), Err((400, "admission webhook \"w.x.y\" denied the request without explanation")));
        check(
            denial(json!({"code": 200, "reason": "Why"})),
            Err((400, "admission webhook \"w.x.y\" denied the request: Why")),
        );
        check(
            denial(json!({"code": 403, "message": "no", "reason": "Why"})),
            Err((403, "admission webhook \"w.x.y\" denied the request: no")),
        );

        let with_warnings = json!({"uid": "u", "allowed": true, "warnings": ["old"], "auditAnnotations": {"k": "v"}});
        let parsed = read("v1", false, with_warnings).expect("a valid response");
        assert_eq!(
            (parsed.warnings, parsed.annotations),
            (vec!["old".to_owned()], vec![("w.x.y/k".into(), "v".into())])
        );
    }

    #[test]
    fn rejects_invalid_responses() {
        let check = |version: &str, mutates: bool, response: Value, expected: Result<Option<&[u8]>, &str>| {
            let found = read(version, mutates, response.clone()).map(|parsed| parsed.patch);
            let expected = expected.map(|patch| patch.map(<[u8]>::to_vec));
            assert_eq!(
                found,
                expected.map_err(|cause| format!("received invalid webhook response: {cause}")),
                "{response}"
            );
        };

        let approval = |overrides: Value| {
            let mut response = json!({"uid": "u", "allowed": true});
            overrides.as_object().into_iter().flatten().for_each(|(key, value)| response[key] = value.clone());
            response
        };

        check("v1", true, Value::Null, Err("webhook response was absent"));
        check("v1", true, approval(json!({"uid": "x"})), Err("expected response.uid=\"u\", got \"x\""));
        check("v1beta1", true, approval(json!({"uid": ""})), Ok(None));
        check("v1", true, approval(json!({"patch": "W10=", "patchType": "JSONPatch"})), Ok(Some(b"[]")));
        check("v1beta1", true, approval(json!({"patch": "W10="})), Ok(Some(b"[]")));
        check("v1", true, approval(json!({"patch": "W10="})), Err("the response has a patch without a patchType"));
        check(
            "v1",
            true,
            approval(json!({"patchType": "JSONPatch"})),
            Err("the response has a patchType without a patch"),
        );
        check(
            "v1",
            true,
            approval(json!({"patch": "W10=", "patchType": "Merge"})),
            Err("unsupported patch type \"Merge\""),
        );
        check(
            "v1",
            false,
            approval(json!({"patch": "W10=", "patchType": "JSONPatch"})),
            Err("the response has a patch, which only a mutating webhook can send"),
        );
        check(
            "v1",
            true,
            approval(json!({"patch": "?", "patchType": "JSONPatch"})),
            Err("response.patch is not base64"),
        );

        let error = ReviewCall { webhook: "w", uid: "u", version: "v1", mutates: true }.read(b"<html>").unwrap_err();
        assert!(error.0.starts_with("failed to call webhook: "), "{error}");
    }
}
