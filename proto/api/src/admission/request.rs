//! Builds the `AdmissionRequest` that webhooks and CEL expressions see.
//!
//! Source: Kubernetes API reference, `AdmissionRequest`.

use super::matching::AdmissionAttributes;
use crate::kinds::Kind;
use skiff_json::{Value, json};

/// The request details beyond the attributes that rules match on.
#[derive(Clone, Debug)]
pub struct AdmissionRequest<'a> {
    /// The attributes of the original request.
    pub attributes: &'a AdmissionAttributes<'a>,
    /// The kind in which objects are presented, from [`super::matching::matching_kind`].
    pub matched_kind: &'a Kind,
    /// The subresource's kind, if it differs from the object's, such as `Scale`.
    pub subresource_kind: Option<&'a Kind>,
    /// The UserInfo.
    pub user: Value,
    pub is_dry_run: bool,
    /// `CreateOptions` and the like, with `apiVersion` and `kind`; null where there are none.
    pub options: Value,
}

/// The request without `uid`, `object` and `oldObject`, which reviews add and expressions get as separate variables. As
/// upstream, empty fields are omitted so that expressions can test for presence.
pub fn request(info: &AdmissionRequest<'_>) -> Value {
    let AdmissionRequest { attributes, matched_kind, subresource_kind, user, is_dry_run, options } = info;
    let kind = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
    let resource = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "resource": kind.plural});
    let mut out = json!({
        "kind": kind(subresource_kind.unwrap_or(matched_kind)),
        "resource": resource(matched_kind),
        "subResource": attributes.subresource,
        "requestKind": kind(subresource_kind.unwrap_or(attributes.kind)),
        "requestResource": resource(attributes.kind),
        "requestSubResource": attributes.subresource,
        "name": attributes.name,
        "namespace": attributes.namespace,
        "operation": attributes.operation,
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
    fn request_includes_operation_and_user() {
        let kind = Arc::new(Kind::new("apps", "v1", "Deployment"));
        let attributes =
            AdmissionAttributes { operation: "UPDATE", kind: &kind, subresource: "", namespace: "shop", name: "web" };
        let matched_kind = Kind::new("apps", "v1beta2", "Deployment");
        let user = json!({"username": "alice"});
        let info = AdmissionRequest {
            attributes: &attributes,
            matched_kind: &matched_kind,
            subresource_kind: None,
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
        assert_eq!(request(&info), expect);
    }
}
