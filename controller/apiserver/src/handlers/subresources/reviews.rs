//! The review APIs: SubjectAccessReview and its variants, SelfSubjectRulesReview, TokenReview and SelfSubjectReview.

use crate::components::auth::authenticate::{default_audiences, user_of_token};
use crate::components::auth::authorize;
use crate::components::auth::rbac::{Attributes, Decision, Rule};
use crate::components::auth::user::UserInfo;
use crate::components::auth::webhooks::Authorizer;
use crate::components::call::Call;
use crate::components::call::decode;
use crate::components::call::metadata;
use crate::components::call::options;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::create;
use skiff_api::apply::Operation;
use skiff_api::field_selector::FieldSelector;
use skiff_api::status::Status;
use skiff_api::{defaults, validate};
use skiff_json::{Map, Value, json};
use skiff_types::meta;

/// Maximum size of a rules review. A truncated one is marked incomplete.
const RULES_BYTES_MAX: usize = 1 << 20;

pub async fn handle(state: &State, call: &mut Call) -> Result<Reply, Status> {
    options::check(call, "CreateOptions")?;
    let mut review = decode::object(call)?;
    create::check_namespace(call, &mut review)?;
    defaults::apply_defaults(&call.kind, &mut review);
    for key in ["uid", "creationTimestamp", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        meta::unset(&mut review, key);
    }

    // A rules review has no managed fields.
    if call.kind.kind != "SelfSubjectRulesReview" {
        let kind = call.kind.clone();
        let manager = call.manager();
        metadata::track_managed_fields(&kind, None, &mut review, &manager, Operation::Update, "", state.now());
    }
    if review.get("metadata").is_none_or(Value::is_null) {
        review["metadata"] = json!({});
    }

    let status = match call.kind.kind.as_str() {
        "SelfSubjectReview" => {
            meta::set(&mut review, "creationTimestamp", meta::format_time(state.now()));
            json!({"userInfo": call.user.to_value()})
        }
        "TokenReview" => token_review(state, &review).await?,
        "SelfSubjectRulesReview" => {
            let status = rules_review(state, call, &review).await?;
            review["spec"] = json!({});
            status
        }
        "SelfSubjectAccessReview" => {
            check(&review, true, None)?;
            access_status(state, &call.user, &attributes(&review)).await?
        }
        _ => {
            let local_namespace = (call.kind.kind == "LocalSubjectAccessReview").then(|| call.namespace().to_string());
            check(&review, false, local_namespace.as_deref())?;
            access_status(state, &subject(&review), &attributes(&review)).await?
        }
    };

    let mut response = Map::new();
    for key in ["kind", "apiVersion", "metadata", "spec"] {
        if let Some(value) = review.get(key) {
            response.insert(key.into(), value.clone());
        }
    }
    response.insert("status".into(), status);
    Ok(Reply::Value { code: 201, value: Value::Object(response) })
}

fn check(review: &Value, is_self: bool, namespace: Option<&str>) -> Result<(), Status> {
    let errors = validate::reviews::access(review, is_self, namespace);
    if errors.is_empty() {
        return Ok(());
    }
    let mut status = Status::invalid("authorization.k8s.io", "", "", &errors);
    if let Some(details) = &mut status.details {
        details.kind = String::new();
    }
    Err(status)
}

/// The resource or path attributes of a valid review.
fn attributes(review: &Value) -> Attributes {
    let Some(resource) = meta::at(review, &["spec", "resourceAttributes"]).filter(|attributes| !attributes.is_null())
    else {
        let text = |key: &str| meta::str_at(review, &["spec", "nonResourceAttributes", key]).to_string();
        return Attributes { verb: text("verb"), path: Some(text("path")), ..Default::default() };
    };

    let text = |key: &str| meta::str_at(resource, &[key]).to_string();
    Attributes {
        verb: text("verb"),
        group: text("group"),
        version: text("version"),
        resource: text("resource"),
        subresource: text("subresource"),
        namespace: text("namespace"),
        name: text("name"),
        path: None,
        fields: field_selector(resource),
    }
}

/// The single-value requirements of a review's field selector.
fn field_selector(resource: &Value) -> FieldSelector {
    let selector = FieldSelector::read(meta::str_at(resource, &["fieldSelector", "rawSelector"])).unwrap_or_default();
    meta::list_at(resource, &["fieldSelector", "requirements"]).iter().fold(selector, |selector, term| {
        match (meta::str_at(term, &["operator"]), meta::list_at(term, &["values"])) {
            ("In", [value]) => selector.and(meta::str_at(term, &["key"]), value.as_str().unwrap_or_default()),
            _ => selector,
        }
    })
}

fn subject(review: &Value) -> UserInfo {
    let spec = review.get("spec").cloned().unwrap_or_default();
    let groups: Vec<String> =
        meta::list_at(&spec, &["groups"]).iter().filter_map(Value::as_str).map(String::from).collect();
    let name = meta::str_at(&spec, &["user"]).to_string();
    let texts =
        |values: &Value| values.as_array().into_iter().flatten().filter_map(Value::as_str).map(String::from).collect();
    let extra = meta::map_at(&spec, &["extra"]).into_iter().flatten();
    let extra = extra.map(|(key, values)| (key.clone(), texts(values))).collect();
    UserInfo { name, uid: meta::str_at(&spec, &["uid"]).into(), groups, extra }
}

async fn access_status(state: &State, user: &UserInfo, attributes: &Attributes) -> Result<Value, Status> {
    let (mut status, reason) = match authorize::decide(&state.authorizer, user, attributes).await? {
        Decision::Allow(reason) => (json!({"allowed": true}), reason),
        Decision::NoOpinion(reason) => (json!({"allowed": false}), reason),
        Decision::Deny(reason) => (json!({"allowed": false, "denied": true}), reason),
    };
    if !reason.is_empty() {
        status["reason"] = json!(reason);
    }
    Ok(status)
}

async fn rules_review(state: &State, call: &Call, review: &Value) -> Result<Value, Status> {
    let namespace = meta::str_at(review, &["spec", "namespace"]);
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }

    state.authorizer.policy.refresh(&state.store).await?;
    let (rules, mut problems) = state.authorizer.policy.first_rules_for(&call.user, namespace, RULES_BYTES_MAX);
    if state.authorizer.authorizers.now().iter().any(|authorizer| matches!(authorizer, Authorizer::Webhook(_))) {
        problems.push("the list omits what a webhook authorizer allows".into());
    }

    let (paths, resources): (Vec<&Rule>, Vec<&Rule>) =
        rules.iter().partition(|rule| !rule.non_resource_urls.is_empty());
    let mut status = json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": !problems.is_empty()});
    if !problems.is_empty() {
        status["evaluationError"] = json!(problems.join(", "));
    }

    Ok(status)
}

async fn token_review(state: &State, review: &Value) -> Result<Value, Status> {
    let token = meta::str_at(review, &["spec", "token"]);
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }

    let requested: Vec<String> =
        meta::list_at(review, &["spec", "audiences"]).iter().filter_map(Value::as_str).map(String::from).collect();
    let requested = if requested.is_empty() { default_audiences(&state.authenticator) } else { requested };
    Ok(match user_of_token(&state.authenticator, token).await? {
        Some((user, audiences)) => {
            let matching_audiences: Vec<&String> =
                requested.iter().filter(|audience| audiences.contains(audience)).collect();
            if matching_audiences.is_empty() {
                let error = format!(
                    "[invalid bearer token, token audiences {audiences:?} is invalid for the target audiences {requested:?}]"
                );
                json!({"user": {}, "error": error})
            } else {
                json!({"authenticated": true, "user": user.to_value(), "audiences": matching_audiences})
            }
        }
        None => json!({"user": {}, "error": token_error(state, token)}),
    })
}

/// The error message for a rejected token.
fn token_error(state: &State, token: &str) -> String {
    let reason = match state.config.tokens.verify(token, state.now().as_second()) {
        _ if !state.config.tokens.is_own_issuer(token) => return "invalid bearer token".into(),
        // The signature and expiry are valid, so its account or bound object was deleted.
        Ok(_) => "service account token has been invalidated".to_string(),
        Err(error) => error.to_string(),
    };
    format!("[invalid bearer token, {reason}]")
}
