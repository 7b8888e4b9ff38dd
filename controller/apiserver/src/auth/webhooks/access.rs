//! A server that is asked what users may do, by a SubjectAccessReview. Its answers are kept for a while.
//!
//! Source: Kubernetes documentation, "Webhook Mode"; API reference, `WebhookConfiguration` of apiserver.config.k8s.io/v1.

use super::kept::Kept;
use crate::auth::rbac::{Attributes, Decision};
use crate::auth::user::UserInfo;
use crate::reach::{Followed, Question, Reach};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use skiff_api::expression::{Expression, Gives, Over};
use skiff_api::validate::FieldError;
use skiff_api::webhook;
use std::path::Path;
use std::time::Duration;

const BYTES_MAX: usize = 1 << 20;
/// A question that is longer is not kept: whoever asks chose its length.
const KEPT_BYTES_MAX: usize = 10_000;
/// Upstream's defaults.
const ALLOWED_FOR: Duration = Duration::from_secs(300);
const REFUSED_FOR: Duration = Duration::from_secs(30);
const SECONDS_MAX: u64 = 30;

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
    endpoint: Followed,
    seconds_max: u64,
    is_beta: bool,
    /// Whether a question without an answer is a no.
    denies_by_failure: bool,
    allowed_for: Duration,
    refused_for: Duration,
    conditions: Vec<Expression>,
    answers: Kept<Decision>,
}

/// A field's duration.
fn duration(at: &str, text: &str, problems: &mut Vec<FieldError>) -> Duration {
    skiff_types::duration::parse(text).unwrap_or_else(|why| {
        problems.push(FieldError::invalid(at, text, why.to_string()));
        Duration::ZERO
    })
}

impl AccessWebhook {
    /// As `--authorization-webhook-config-file` means it: asked about everything, and passed over where it does not answer.
    ///
    /// # Errors
    /// The kubeconfig is wrong.
    pub fn of_kubeconfig(path: &Path) -> anyhow::Result<AccessWebhook> {
        Ok(AccessWebhook {
            name: "webhook".into(),
            endpoint: Followed::load(path)?,
            seconds_max: SECONDS_MAX,
            is_beta: false,
            denies_by_failure: false,
            allowed_for: ALLOWED_FOR,
            refused_for: REFUSED_FOR,
            conditions: Vec::new(),
            answers: Kept::default(),
        })
    }

    /// Reads what is configured at `at`; what is wrong goes to `problems`.
    pub fn read(name: &str, from: &WebhookConfig, at: &str, problems: &mut Vec<FieldError>) -> Option<AccessWebhook> {
        let field = |name: &str| format!("{at}.{name}");
        let mut one_of = |name: &str, value: &str, known: &[&str]| {
            if !known.contains(&value) {
                problems.push(FieldError::not_supported(field(name), value, known));
            }
        };
        one_of("subjectAccessReviewVersion", &from.subject_access_review_version, &["v1", "v1beta1"]);
        one_of("failurePolicy", &from.failure_policy, &["NoOpinion", "Deny"]);
        one_of("connectionInfo.type", &from.connection_info.kind, &["KubeConfigFile"]);
        if !from.match_conditions.is_empty() {
            let version = &from.match_condition_subject_access_review_version;
            one_of("matchConditionSubjectAccessReviewVersion", version, &["v1"]);
        }
        let timeout = duration(&field("timeout"), &from.timeout, problems);
        if timeout.is_zero() || timeout > Duration::from_secs(SECONDS_MAX) {
            problems.push(FieldError::invalid(field("timeout"), from.timeout.as_str(), "must be > 0s and <= 30s"));
        }
        let mut kept = |name: &str, ttl: &Option<String>, is_kept: Option<bool>, default: Duration| match is_kept {
            Some(false) => Duration::ZERO,
            _ => ttl.as_ref().map_or(default, |ttl| duration(&field(name), ttl, problems)),
        };
        let allowed_for = kept("authorizedTTL", &from.authorized_ttl, from.cache_authorized_requests, ALLOWED_FOR);
        let refused_for =
            kept("unauthorizedTTL", &from.unauthorized_ttl, from.cache_unauthorized_requests, REFUSED_FOR);
        let mut conditions = Vec::new();
        for (index, MatchCondition { expression }) in from.match_conditions.iter().enumerate() {
            match Expression::read(expression, Over::Access, Gives::Bool) {
                Ok(read) => conditions.push(read),
                Err(why) => {
                    let at = field(&format!("matchConditions[{index}].expression"));
                    problems.push(FieldError::invalid(at, expression.as_str(), why));
                }
            }
        }
        let path = &from.connection_info.kube_config_file;
        let endpoint = Followed::load(Path::new(path)).map_err(|why| {
            problems.push(FieldError::invalid(
                field("connectionInfo.kubeConfigFile"),
                path.as_str(),
                format!("{why:#}"),
            ));
        });
        Some(AccessWebhook {
            name: name.to_owned(),
            endpoint: endpoint.ok()?,
            seconds_max: timeout.as_secs_f64().ceil() as u64,
            is_beta: from.subject_access_review_version == "v1beta1",
            denies_by_failure: from.failure_policy == "Deny",
            allowed_for,
            refused_for,
            conditions,
            answers: Kept::default(),
        })
    }

    pub async fn decide(&self, reach: &Reach, user: &UserInfo, wanted: &Attributes) -> Decision {
        let spec = spec(user, wanted);
        match self.concerns(&spec) {
            Ok(true) => {}
            Ok(false) => return Decision::NoOpinion(String::new()),
            Err(why) => return self.failed(&why),
        }
        let question = spec.to_string();
        if let Some(answer) = self.answers.get(&question) {
            return answer;
        }
        match self.ask(reach, spec).await {
            Ok(decision) => {
                let is_allowed = matches!(decision, Decision::Allow(_));
                if question.len() <= KEPT_BYTES_MAX {
                    let good_for = if is_allowed { self.allowed_for } else { self.refused_for };
                    self.answers.put(&question, decision.clone(), good_for);
                }
                decision
            }
            Err(why) => self.failed(&why),
        }
    }

    /// Whether all conditions hold. A plain no counts more than one that cannot be asked.
    fn concerns(&self, spec: &Value) -> Result<bool, String> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let spec = as_conditions_see(spec.clone());
        let found: Vec<Result<Value, String>> =
            self.conditions.iter().map(|read| read.value(&spec).map_err(String::from)).collect();
        if found.iter().flatten().any(|holds| *holds != true) {
            return Ok(false);
        }
        found.into_iter().collect::<Result<Vec<_>, _>>().map(|_| true)
    }

    fn failed(&self, why: &str) -> Decision {
        tracing::warn!(authorizer = self.name, denies = self.denies_by_failure, %why, "an authorization webhook gave no answer");
        match self.denies_by_failure {
            true => Decision::Deny(format!("the authorizer {} gave no answer", self.name)),
            false => Decision::NoOpinion(String::new()),
        }
    }

    async fn ask(&self, reach: &Reach, mut spec: Value) -> Result<Decision, String> {
        let version = if self.is_beta { "authorization.k8s.io/v1beta1" } else { "authorization.k8s.io/v1" };
        // The older version has another name for them.
        if let (true, Some(fields)) = (self.is_beta, spec.as_object_mut())
            && let Some(groups) = fields.shift_remove("groups")
        {
            fields.insert("group".into(), groups);
        }
        let review = json!({"kind": "SubjectAccessReview", "apiVersion": version, "metadata": {}, "spec": spec});
        let (body, seconds_max) = (review.to_string().into(), self.seconds_max);
        let question = Question { body, seconds_max, answer_bytes_max: BYTES_MAX };
        let answer = reach.post(&self.endpoint.now(), &question).await.map_err(|unanswered| unanswered.why)?;
        let review: Value =
            serde_json::from_slice(&answer).map_err(|error| format!("the answer is no JSON: {error}"))?;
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

/// The same for conditions, which find also what is empty: `request.resourceAttributes.group != 'apps'` is asked of the core group, too.
fn as_conditions_see(mut spec: Value) -> Value {
    let fill = |of: &mut Value, names: &[&str], empty: &Value| {
        for name in names.iter().filter(|name| of.get(**name).is_none()).collect::<Vec<_>>() {
            of[*name] = empty.clone();
        }
    };
    fill(&mut spec, &["user", "uid"], &json!(""));
    fill(&mut spec, &["groups"], &json!([]));
    fill(&mut spec, &["extra"], &json!({}));
    if let Some(resource) = spec.get_mut("resourceAttributes") {
        let texts = ["namespace", "verb", "group", "version", "resource", "subresource", "name"];
        fill(resource, &texts, &json!(""));
    }
    spec
}

/// The spec of a SubjectAccessReview; what is empty is left out.
fn spec(user: &UserInfo, wanted: &Attributes) -> Value {
    let texts = |fields: &[(&str, &str)]| -> Map<String, Value> {
        let some = fields.iter().filter(|(_, text)| !text.is_empty());
        some.map(|(name, text)| (name.to_string(), json!(text))).collect()
    };
    let mut spec = Map::new();
    match &wanted.path {
        Some(path) => {
            drop(spec.insert("nonResourceAttributes".into(), texts(&[("path", path), ("verb", &wanted.verb)]).into()))
        }
        None => {
            let resource = texts(&[
                ("namespace", &wanted.namespace),
                ("verb", &wanted.verb),
                ("group", &wanted.group),
                ("version", &wanted.version),
                ("resource", &wanted.resource),
                ("subresource", &wanted.subresource),
                ("name", &wanted.name),
            ]);
            spec.insert("resourceAttributes".into(), resource.into());
        }
    }
    spec.extend(texts(&[("user", &user.name), ("uid", &user.uid)]));
    if !user.groups.is_empty() {
        spec.insert("groups".into(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        spec.insert("extra".into(), json!(user.extra));
    }
    Value::Object(spec)
}
