//! A write as webhooks and expressions are told of it: the request of an `AdmissionReview`.
//!
//! Source: Kubernetes API reference, `AdmissionRequest`.

use super::matching::Asked;
use crate::kinds::Kind;
use serde_json::{Value, json};

/// What is said of a write beside what rules match it by.
#[derive(Clone, Debug)]
pub struct AdmissionRequest<'a> {
    /// The request, by the kind and the path that it came by.
    pub asked: &'a Asked<'a>,
    /// The kind in whose form the objects are shown, as [`super::matching::covered`] finds it.
    pub shown: &'a Kind,
    /// The kind that the path speaks, where it is not the object's: that of a `Scale`, say.
    pub spoken: Option<&'a Kind>,
    /// As in an authentication review.
    pub user: Value,
    pub is_dry_run: bool,
    /// `CreateOptions` and the like, with `apiVersion` and `kind`; null where there are none.
    pub options: Value,
}

/// The request without `uid`, `object` and `oldObject`: those are a review's own, and expressions have the objects by names of their own. What is empty is left out,
/// as upstream, so that an expression can ask whether it is there.
pub fn request(told: &AdmissionRequest<'_>) -> Value {
    let AdmissionRequest { asked, shown, spoken, user, is_dry_run, options } = told;
    let kind = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
    let resource = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "resource": kind.plural});
    let mut out = json!({
        "kind": kind(spoken.unwrap_or(shown)),
        "resource": resource(shown),
        "subResource": asked.subresource,
        "requestKind": kind(spoken.unwrap_or(asked.kind)),
        "requestResource": resource(asked.kind),
        "requestSubResource": asked.subresource,
        "name": asked.name,
        "namespace": asked.namespace,
        "operation": asked.operation,
        "userInfo": user,
        "dryRun": is_dry_run,
        "options": options,
    });
    if let Some(members) = out.as_object_mut() {
        members.retain(|_, value| !value.is_null() && value != "");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn a_request_says_what_is_written_and_by_whom() {
        let kind = Arc::new(Kind::new("apps", "v1", "Deployment"));
        let asked = Asked { operation: "UPDATE", kind: &kind, subresource: "", namespace: "shop", name: "web" };
        let shown = Kind::new("apps", "v1beta2", "Deployment");
        let user = json!({"username": "alice"});
        let told = AdmissionRequest {
            asked: &asked,
            shown: &shown,
            spoken: None,
            user,
            is_dry_run: false,
            options: Value::Null,
        };
        let expect = json!({
            "kind": {"group": "apps", "version": "v1beta2", "kind": "Deployment"},
            "resource": {"group": "apps", "version": "v1beta2", "resource": "deployments"},
            "requestKind": {"group": "apps", "version": "v1", "kind": "Deployment"},
            "requestResource": {"group": "apps", "version": "v1", "resource": "deployments"},
            "name": "web", "namespace": "shop", "operation": "UPDATE", "userInfo": {"username": "alice"}, "dryRun": false,
        });
        assert_eq!(request(&told), expect);
    }
}
