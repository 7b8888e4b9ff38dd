//! An authorization webhook, called with a SubjectAccessReview. Its decisions are cached.
//!
//! Source: Kubernetes documentation, "Webhook Mode"; API reference, `WebhookConfiguration` of
//! apiserver.config.k8s.io/v1.

use super::cache::TtlCache;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::UserInfo;
use crate::outbound::dialer::{Dialer, ReloadingEndpoint, WebhookRequest};
use serde::Deserialize;
use skiff_api::expression::{Expression, ExpressionInput, ResultType};
use skiff_api::field_error::FieldError;
use skiff_api::webhook;
use skiff_json::{Map, Value, json};
use std::path::Path;
use std::time::Duration;

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Longer reviews are not cached, because the requester controls their length.
const CACHEABLE_BYTES_MAX: usize = 10_000;
/// Upstream's defaults.
const AUTHORIZED_TTL: Duration = Duration::from_secs(300);
const UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);
const TIMEOUT_SECONDS_MAX: u64 = 30;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WebhookConfig {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<String>,
    cache_authorized_requests: Option<bool>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<String>,
    cache_unauthorized_requests: Option<bool>,
    timeout: String,
    subject_access_review_version: String,
    #[serde(default)]
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: ConnectionInfo,
    #[serde(default)]
    match_conditions: Vec<MatchCondition>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ConnectionInfo {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    kube_config_file: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct MatchCondition {
    expression: String,
}

#[derive(Debug)]
pub struct AccessWebhook {
    name: String,
    endpoint: ReloadingEndpoint,
    timeout_secs: u64,
    is_beta: bool,
    /// Whether a failed call is a denial (`failurePolicy: Deny`).
    denies_on_failure: bool,
    allow_ttl: Duration,
    deny_ttl: Duration,
    conditions: Vec<Expression>,
    cache: TtlCache<Decision>,
}

/// A field's duration.
fn duration(path: &str, text: &str, problems: &mut Vec<FieldError>) -> Duration {
    skiff_types::duration::parse(text).unwrap_or_else(|error| {
        problems.push(FieldError::invalid(path, text, error.to_string()));
        Duration::ZERO
    })
}

impl AccessWebhook {
    /// The webhook of `--authorization-webhook-config-file`: it matches every request, and has no opinion on failure.
    ///
    /// # Errors
    /// The kubeconfig is invalid.
    pub fn of_kubeconfig(path: &Path) -> anyhow::Result<AccessWebhook> {
        Ok(AccessWebhook {
            name: "webhook".into(),
            endpoint: ReloadingEndpoint::load(path)?,
            timeout_secs: TIMEOUT_SECONDS_MAX,
            is_beta: false,
            denies_on_failure: false,
            allow_ttl: AUTHORIZED_TTL,
            deny_ttl: UNAUTHORIZED_TTL,
            conditions: Vec::new(),
            cache: TtlCache::default(),
        })
    }

    /// Compiles the configuration at field path `config_path`, adding errors to `problems`.
    pub fn read(
        name: &str,
        config: &WebhookConfig,
        config_path: &str,
        problems: &mut Vec<FieldError>,
    ) -> Option<AccessWebhook> {
        let field = |name: &str| format!("{config_path}.{name}");
        let mut check_enum = |name: &str, value: &str, supported: &[&str]| {
            if !supported.contains(&value) {
                problems.push(FieldError::not_supported(field(name), value, supported));
            }
        };
        check_enum("subjectAccessReviewVersion", &config.subject_access_review_version, &["v1", "v1beta1"]);
        check_enum("failurePolicy", &config.failure_policy, &["NoOpinion", "Deny"]);
        check_enum("connectionInfo.type", &config.connection_info.kind, &["KubeConfigFile"]);
        if !config.match_conditions.is_empty() {
            let version = &config.match_condition_subject_access_review_version;
            check_enum("matchConditionSubjectAccessReviewVersion", version, &["v1"]);
        }

        let timeout = duration(&field("timeout"), &config.timeout, problems);
        if timeout.is_zero() || timeout > Duration::from_secs(TIMEOUT_SECONDS_MAX) {
            problems.push(FieldError::invalid(
                field("timeout"),
                config.timeout.as_str(),
                "must be above 0s and at most 30s",
            ));
        }
        let mut cache_ttl =
            |name: &str, ttl: &Option<String>, is_cached: Option<bool>, default: Duration| match is_cached {
                Some(false) => Duration::ZERO,
                _ => ttl.as_ref().map_or(default, |ttl| duration(&field(name), ttl, problems)),
            };
        let allow_ttl =
            cache_ttl("authorizedTTL", &config.authorized_ttl, config.cache_authorized_requests, AUTHORIZED_TTL);
        let deny_ttl = cache_ttl(
            "unauthorizedTTL",
            &config.unauthorized_ttl,
            config.cache_unauthorized_requests,
            UNAUTHORIZED_TTL,
        );

        let mut conditions = Vec::new();
        for (index, MatchCondition { expression }) in config.match_conditions.iter().enumerate() {
            match Expression::compile(expression, ExpressionInput::Access, ResultType::Bool) {
                Ok(condition) => conditions.push(condition),
                Err(error) => {
                    let expression_path = field(&format!("matchConditions[{index}].expression"));
                    problems.push(FieldError::invalid(expression_path, expression.as_str(), error));
                }
            }
        }

        let path = &config.connection_info.kube_config_file;
        let endpoint = ReloadingEndpoint::load(Path::new(path)).map_err(|error| {
            problems.push(FieldError::invalid(
                field("connectionInfo.kubeConfigFile"),
                path.as_str(),
                format!("{error:#}"),
            ));
        });

        Some(AccessWebhook {
            name: name.to_owned(),
            endpoint: endpoint.ok()?,
            timeout_secs: timeout.as_secs_f64().ceil() as u64,
            is_beta: config.subject_access_review_version == "v1beta1",
            denies_on_failure: config.failure_policy == "Deny",
            allow_ttl,
            deny_ttl,
            conditions,
            cache: TtlCache::default(),
        })
    }

    pub async fn decide(&self, dialer: &Dialer, user: &UserInfo, attributes: &Attributes) -> Decision {
        let spec = spec(user, attributes);
        match self.matches(&spec) {
            Ok(true) => {}
            Ok(false) => return Decision::NoOpinion(String::new()),
            Err(error) => return self.decision_on_failure(&error),
        }

        let cache_key = spec.to_string();
        if let Some(decision) = self.cache.get(&cache_key) {
            return decision;
        }

        match self.call(dialer, spec).await {
            Ok(decision) => {
                let is_allowed = matches!(decision, Decision::Allow(_));
                if cache_key.len() <= CACHEABLE_BYTES_MAX {
                    let ttl = if is_allowed { self.allow_ttl } else { self.deny_ttl };
                    self.cache.put(&cache_key, decision.clone(), ttl);
                }
                decision
            }
            Err(error) => self.decision_on_failure(&error),
        }
    }

    /// Whether all match conditions hold. A false condition takes precedence over an evaluation error.
    fn matches(&self, spec: &Value) -> Result<bool, String> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let spec = with_empty_fields(spec.clone());
        let results: Vec<Result<Value, String>> =
            self.conditions.iter().map(|condition| condition.value(&spec).map_err(String::from)).collect();
        if results.iter().flatten().any(|result| *result != true) {
            return Ok(false);
        }
        results.into_iter().collect::<Result<Vec<_>, _>>().map(|_| true)
    }

    fn decision_on_failure(&self, reason: &str) -> Decision {
        tracing::warn!(authorizer = self.name, denies = self.denies_on_failure, why = %reason, "authorization webhook call failed");
        if self.denies_on_failure {
            Decision::Deny(format!("the call to authorizer {} failed", self.name))
        } else {
            Decision::NoOpinion(String::new())
        }
    }

    async fn call(&self, dialer: &Dialer, mut spec: Value) -> Result<Decision, String> {
        let version = if self.is_beta { "authorization.k8s.io/v1beta1" } else { "authorization.k8s.io/v1" };
        // v1beta1 names this field `group`.
        if self.is_beta
            && let Some(fields) = spec.as_object_mut()
            && let Some(groups) = fields.shift_remove("groups")
        {
            fields.insert("group".into(), groups);
        }

        let review = json!({"kind": "SubjectAccessReview", "apiVersion": version, "metadata": {}, "spec": spec});
        let body = review.to_string().into();
        let request =
            WebhookRequest { body, timeout_seconds: self.timeout_secs, response_bytes_max: RESPONSE_BYTES_MAX };
        let response = dialer.post(&self.endpoint.now(), &request).await.map_err(|error| error.reason)?;

        let review: Value =
            skiff_json::from_slice(&response).map_err(|error| format!("the response is not valid JSON: {error}"))?;
        webhook::check_review(&review, version, "SubjectAccessReview")?;
        let status = &review["status"];
        let reason = status["reason"].as_str().unwrap_or_default().to_owned();
        Ok(match (status["allowed"] == true, status["denied"] == true) {
            (_, true) => Decision::Deny(reason),
            (true, false) => Decision::Allow(reason),
            (false, false) => Decision::NoOpinion(reason),
        })
    }
}

/// Fills in empty fields for match conditions, so that `request.resourceAttributes.group != 'apps'` also works for the
/// core group.
fn with_empty_fields(mut spec: Value) -> Value {
    let fill = |object: &mut Value, names: &[&str], empty: &Value| {
        for name in names.iter().filter(|name| object.get(**name).is_none()).collect::<Vec<_>>() {
            object[*name] = empty.clone();
        }
    };

    fill(&mut spec, &["user", "uid"], &json!(""));
    fill(&mut spec, &["groups"], &json!([]));
    fill(&mut spec, &["extra"], &json!({}));
    if let Some(resource) = spec.get_mut("resourceAttributes") {
        let string_fields = ["namespace", "verb", "group", "version", "resource", "subresource", "name"];
        fill(resource, &string_fields, &json!(""));
    }

    spec
}

/// Builds the spec of a SubjectAccessReview, omitting empty fields.
fn spec(user: &UserInfo, attributes: &Attributes) -> Value {
    let non_empty_fields = |fields: &[(&str, &str)]| -> Map {
        let present = fields.iter().filter(|(_, text)| !text.is_empty());
        present.map(|(name, text)| (name.to_string(), json!(text))).collect()
    };

    let mut spec = Map::new();
    match &attributes.path {
        Some(path) => {
            let non_resource = non_empty_fields(&[("path", path), ("verb", &attributes.verb)]);
            spec.insert("nonResourceAttributes".into(), non_resource.into());
        }
        None => {
            let resource = non_empty_fields(&[
                ("namespace", &attributes.namespace),
                ("verb", &attributes.verb),
                ("group", &attributes.group),
                ("version", &attributes.version),
                ("resource", &attributes.resource),
                ("subresource", &attributes.subresource),
                ("name", &attributes.name),
            ]);
            spec.insert("resourceAttributes".into(), resource.into());
        }
    }

    spec.extend(non_empty_fields(&[("user", &user.name), ("uid", &user.uid)]));
    if !user.groups.is_empty() {
        spec.insert("groups".into(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        spec.insert("extra".into(), json!(user.extra));
    }
    Value::Object(spec)
}
