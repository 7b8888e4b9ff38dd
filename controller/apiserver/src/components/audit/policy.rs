//! The audit policy. The first matching rule sets a request's level; a request that matches none is not logged.
//!
//! Source: Kubernetes API reference, audit.k8s.io/v1 `Policy`; documentation, "Auditing".

use crate::components::auth::user::UserInfo;
use crate::protocol::http::request::RequestInfo;
use serde::{Deserialize, Serialize};
use skiff_api::field_error::FieldError;

/// The audit level, in increasing order of detail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// The stage at which an event is emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    RequestReceived,
    /// Only for long-running requests, such as watches and streams.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Policy {
    rules: Vec<Rule>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The audit settings that apply to one request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuditSettings {
    pub level: Level,
    pub omitted: Vec<Stage>,
    pub omits_managed_fields: bool,
}

impl Policy {
    /// Validation errors beyond those of parsing.
    pub fn problems(&self) -> Vec<FieldError> {
        let mut problems = Vec::new();
        if self.rules.is_empty() {
            problems.push(FieldError::required("rules", "an audit policy needs at least one rule"));
        }

        for (index, rule) in self.rules.iter().enumerate() {
            let field_path = |field: &str| format!("rules[{index}].{field}");
            for (url_index, url) in rule.non_resource_urls.iter().enumerate().filter(|(_, url)| *url != "*") {
                let url_path = format!("{}[{url_index}]", field_path("nonResourceURLs"));
                if !url.starts_with('/') {
                    let detail = "must have a leading '/'";
                    problems.push(FieldError::invalid(&url_path, url.as_str(), detail));
                }
                if url.strip_suffix('*').unwrap_or(url).contains('*') {
                    let detail = "can have '*' only at its end";
                    problems.push(FieldError::invalid(&url_path, url.as_str(), detail));
                }
            }
            if rule.resources.iter().any(|group| group.resources.is_empty() && !group.resource_names.is_empty()) {
                let detail = "resourceNames needs a list of resources beside it";
                problems.push(FieldError::required(field_path("resources.resources"), detail));
            }
            let is_resource_rule = !rule.resources.is_empty() || !rule.namespaces.is_empty();
            if is_resource_rule && !rule.non_resource_urls.is_empty() {
                let detail = "cannot share a rule with resources or namespaces; write two rules";
                problems.push(FieldError::forbidden(field_path("nonResourceURLs"), detail));
            }
        }

        problems
    }

    pub fn evaluate(&self, user: &UserInfo, info: &RequestInfo) -> AuditSettings {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(user, info)) else {
            return AuditSettings::default();
        };
        AuditSettings {
            level: rule.level,
            omitted: self.omit_stages.iter().chain(&rule.omit_stages).copied().collect(),
            omits_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

fn matches_any(allowed: &[String], value: &str) -> bool {
    allowed.is_empty() || allowed.iter().any(|entry| entry == value)
}

impl Rule {
    fn matches(&self, user: &UserInfo, info: &RequestInfo) -> bool {
        let matches_user = matches_any(&self.users, &user.name)
            && (self.user_groups.is_empty() || self.user_groups.iter().any(|group| user.is_in(group)));
        if !matches_user || !matches_any(&self.verbs, &info.verb) {
            return false;
        }

        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return info.is_resource
                && matches_any(&self.namespaces, &info.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|group| group.matches(info)));
        }

        let matches_path = |url: &String| {
            url == &info.path || url.strip_suffix('*').is_some_and(|prefix| info.path.starts_with(prefix))
        };
        self.non_resource_urls.is_empty() || !info.is_resource && self.non_resource_urls.iter().any(matches_path)
    }
}

impl GroupResources {
    fn matches(&self, info: &RequestInfo) -> bool {
        if self.group != info.group {
            return false;
        }
        let matches_resource = |pattern: &String| match pattern.split_once('/') {
            _ if pattern == "*" => true,
            None => info.subresource.is_empty() && *pattern == info.resource,
            Some((resource, subresource)) => {
                !info.subresource.is_empty()
                    && (resource == "*" || resource == info.resource)
                    && (subresource == "*" || subresource == info.subresource)
            }
        };
        self.resources.is_empty()
            || matches_any(&self.resource_names, &info.name) && self.resources.iter().any(matches_resource)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::config_file;
    use crate::protocol::http::request::Query;

    fn policy(text: &str) -> Policy {
        config_file::parse(text, "Policy", &["audit.k8s.io/v1"]).unwrap()
    }

    #[test]
    fn first_matching_rule_wins() {
        let policy = policy(
            "apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- {level: None, users: [robot], verbs: [get, list]}
- {level: None, nonResourceURLs: ['/healthz*', /version]}
- {level: RequestResponse, namespaces: [shop], resources: [{group: '', resources: [secrets], resourceNames: [key]}], omitManagedFields: false}
- {level: Metadata, resources: [{group: '', resources: [secrets, 'pods/*']}, {group: apps}], omitStages: [Panic]}
- {level: Request, userGroups: [devs], resources: [{group: '', resources: ['*/status']}]}
- {level: None, resources: [{group: '', resources: [events]}]}
- {level: Request, namespaces: ['']}
",
        );

        assert!(policy.problems().is_empty());
        let check = |user: &str, request: &str, expected: Level| {
            let (method, path) = request.split_once(' ').unwrap();
            let info = RequestInfo::parse(method, path, &Query::default()).unwrap();
            let ruling = policy.evaluate(&UserInfo::new(user, ["devs"]), &info);
            assert_eq!(ruling.level, expected, "{user} {request}");
            ruling
        };

        check("robot", "GET /api/v1/namespaces/shop/secrets/key", Level::None);
        let full = check("ann", "GET /api/v1/namespaces/shop/secrets/key", Level::RequestResponse);
        assert_eq!((full.omitted, full.omits_managed_fields), (vec![Stage::RequestReceived], false));

        let metadata_only = check("ann", "GET /api/v1/namespaces/shop/secrets/other", Level::Metadata);
        assert_eq!(
            (metadata_only.omitted, metadata_only.omits_managed_fields),
            (vec![Stage::RequestReceived, Stage::Panic], true)
        );
        check("ann", "GET /api/v1/namespaces/shop/pods/p/log", Level::Metadata);
        check("ann", "GET /api/v1/namespaces/shop/pods/p", Level::None);
        check("ann", "GET /apis/apps/v1/namespaces/shop/deployments/d/scale", Level::Metadata);
        check("ann", "PUT /api/v1/nodes/n/status", Level::Request);
        check("ann", "GET /api/v1/nodes", Level::Request);
        check("ann", "GET /healthz/etcd", Level::None);
        check("ann", "GET /metrics", Level::None);
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (rules, expected) in [
            ("[]", "rules: Required value"),
            ("[{level: All}]", "rules[0].level: unknown variant `All`"),
            ("[{}]", "rules[0]: missing field `level`"),
            ("[{level: None, user: [a]}]", "rules[0].user: unknown field `user`"),
            ("[{level: None, omitStages: [End]}]", "rules[0].omitStages[0]: unknown variant `End`"),
            ("[{level: None, nonResourceURLs: [version]}]", "rules[0].nonResourceURLs[0]: Invalid value: \"version\""),
            ("[{level: None, nonResourceURLs: ['/a*b']}]", "only at its end"),
            ("[{level: None, nonResourceURLs: [/a], namespaces: [b]}]", "rules[0].nonResourceURLs: Forbidden"),
        ] {
            let text = format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: {rules}}}");
            let parsed = config_file::parse::<Policy>(&text, "Policy", &["audit.k8s.io/v1"]);
            let message =
                parsed.map(|policy| policy.problems().iter().map(ToString::to_string).collect::<Vec<_>>().join("; "));
            let message = message.unwrap_or_else(|error| error);

            assert!(message.contains(expected), "{rules}: {message}");
        }
    }
}
