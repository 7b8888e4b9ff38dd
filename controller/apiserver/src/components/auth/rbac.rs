//! RBAC evaluation, as pure functions over the cluster's roles and bindings.
//!
//! A [`Policy`] is an incrementally updated index of the RBAC objects. It authorizes requests ([`Policy::decide`]) and
//! lists a user's rules ([`Policy::rules_for`]). [`uncovered`] compares rule sets to prevent privilege escalation.
//!
//! Source of the rules: Kubernetes documentation, "Using RBAC Authorization".

use super::user::UserInfo;
use serde::{Deserialize, Serialize};
use skiff_api::field_selector::FieldSelector;
use skiff_json::Value;
use skiff_objects::messages;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// The attributes of a request that authorizers evaluate.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attributes {
    pub verb: String,
    pub group: String,
    pub version: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// Set for a request that is not for a resource, such as `/healthz`; the fields above but `verb` are empty then.
    pub path: Option<String>,
    /// The field selector of a list or watch. RBAC ignores it; the Node authorizer uses it.
    pub fields: FieldSelector,
}

impl Attributes {
    /// `pods` or `pods/log`.
    pub fn combined_resource(&self) -> String {
        match self.subresource.as_str() {
            "" => self.resource.clone(),
            subresource => format!("{}/{subresource}", self.resource),
        }
    }

    /// The denial message, in upstream's wording.
    pub fn denial(&self, user: &str) -> String {
        match &self.path {
            Some(path) => messages::user_cannot(user, &format!("{} path {path:?}", self.verb)),
            None => {
                let scope = match self.namespace.as_str() {
                    "" => "at the cluster scope".to_string(),
                    namespace => format!("in the namespace {namespace:?}"),
                };
                let resource = self.combined_resource();
                let action = format!("{} resource {resource:?} in API group {:?} {scope}", self.verb, self.group);
                messages::user_cannot(user, &action)
            }
        }
    }
}

/// One rule of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    #[serde(default)]
    pub verbs: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    #[serde(default, rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

fn includes(list: &[String], requested: &str) -> bool {
    list.iter().any(|entry| entry == "*" || entry == requested)
}

fn has_resource(list: &[String], resource: &str, subresource: &str) -> bool {
    list.iter().any(|rule| {
        if rule == "*" {
            return true;
        }
        match rule.split_once('/') {
            Some(("*", rule_subresource)) => !subresource.is_empty() && rule_subresource == subresource,
            Some((rule_resource, rule_subresource)) => rule_resource == resource && rule_subresource == subresource,
            None => subresource.is_empty() && rule == resource,
        }
    })
}

fn has_path(list: &[String], path: &str) -> bool {
    list.iter().any(|rule| rule == path || rule.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix)))
}

impl Rule {
    pub fn allows(&self, requested: &Attributes) -> bool {
        if !includes(&self.verbs, &requested.verb) {
            return false;
        }
        match &requested.path {
            Some(path) => has_path(&self.non_resource_urls, path),
            None => {
                includes(&self.api_groups, &requested.group)
                    && has_resource(&self.resources, &requested.resource, &requested.subresource)
                    && (self.resource_names.is_empty() || self.resource_names.contains(&requested.name))
            }
        }
    }

    /// How many rules [`Rule::break_down`] gives.
    fn permission_count(&self) -> usize {
        let counts = [self.api_groups.len(), self.resources.len(), self.resource_names.len().max(1)];
        let resources = counts.into_iter().fold(1usize, usize::saturating_mul);
        self.verbs.len().saturating_mul(resources.saturating_add(self.non_resource_urls.len()))
    }

    /// One verb on one resource (or path) each.
    fn break_down(&self) -> Vec<Rule> {
        let mut permissions = Vec::new();
        for verb in &self.verbs {
            for group in &self.api_groups {
                for resource in &self.resources {
                    let permission = Rule {
                        verbs: vec![verb.clone()],
                        api_groups: vec![group.clone()],
                        resources: vec![resource.clone()],
                        ..Default::default()
                    };
                    if self.resource_names.is_empty() {
                        permissions.push(permission);
                    } else {
                        let with_name =
                            |name: &String| Rule { resource_names: vec![name.clone()], ..permission.clone() };
                        permissions.extend(self.resource_names.iter().map(with_name));
                    }
                }
            }

            for url in &self.non_resource_urls {
                permissions.push(Rule {
                    verbs: vec![verb.clone()],
                    non_resource_urls: vec![url.clone()],
                    ..Default::default()
                });
            }
        }

        permissions
    }

    /// The approximate size of the rule in a response.
    fn bytes(&self) -> usize {
        let lists = [&self.verbs, &self.api_groups, &self.resources, &self.resource_names, &self.non_resource_urls];
        lists.into_iter().flatten().map(|entry| entry.len() + 3).sum::<usize>() + 64
    }

    fn covers_one(&self, requested: &Rule) -> bool {
        let has_all = |granted: &[String], required: &[String]| required.iter().all(|entry| includes(granted, entry));
        let covers_resource = |name: &String| match name.split_once('/') {
            Some((resource, subresource)) => has_resource(&self.resources, resource, subresource),
            None => has_resource(&self.resources, name, ""),
        };
        let covers_names =
            |names: &[String]| !names.is_empty() && names.iter().all(|name| self.resource_names.contains(name));

        has_all(&self.verbs, &requested.verbs)
            && has_all(&self.api_groups, &requested.api_groups)
            && requested.resources.iter().all(covers_resource)
            && requested.non_resource_urls.iter().all(|url| has_path(&self.non_resource_urls, url))
            && (self.resource_names.is_empty() || covers_names(&requested.resource_names))
    }

    /// `{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}`
    fn compact_text(&self) -> String {
        let list = |values: &[String]| {
            format!("[{}]", values.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(" "))
        };
        let fields = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];

        let parts: Vec<String> = fields
            .iter()
            .filter(|(_, values)| !values.is_empty())
            .map(|(name, values)| format!("{name}:{}", list(values)))
            .collect();
        format!("{{{}}}", parts.join(", "))
    }
}

/// Maximum number of individual permissions (one verb on one resource) that are compared one by one.
const PERMISSIONS_MAX: usize = 100_000;

/// The rules expand to more permissions than can be compared.
#[derive(Debug, PartialEq, Eq)]
pub struct TooManyPermissions;

/// The parts of `requested` that `owned` does not cover; empty when all is covered.
pub fn uncovered(owned: &[Rule], requested: &[Rule]) -> Result<Vec<Rule>, TooManyPermissions> {
    // A rule that a single owned rule fully covers, such as cluster-admin's, need not be expanded.
    let to_expand: Vec<&Rule> =
        requested.iter().filter(|rule| !owned.iter().any(|owned_rule| owned_rule.covers_one(rule))).collect();
    let permission_count = to_expand.iter().fold(0usize, |sum, rule| sum.saturating_add(rule.permission_count()));
    if permission_count > PERMISSIONS_MAX {
        return Err(TooManyPermissions);
    }
    let permissions = to_expand.into_iter().flat_map(Rule::break_down);
    let missing: Vec<Rule> =
        permissions.filter(|permission| !owned.iter().any(|owned_rule| owned_rule.covers_one(permission))).collect();
    Ok(compact(missing))
}

/// Joins rules that differ in their verb only.
fn compact(rules: Vec<Rule>) -> Vec<Rule> {
    let mut merged: Vec<Rule> = Vec::new();
    for rule in rules {
        let has_same_target = |other: &&mut Rule| {
            other.api_groups == rule.api_groups
                && other.resources == rule.resources
                && other.resource_names == rule.resource_names
                && other.non_resource_urls == rule.non_resource_urls
        };
        match merged.iter_mut().find(has_same_target) {
            Some(existing) if rule.non_resource_urls.is_empty() => {
                let new_verbs: Vec<_> = rule.verbs.into_iter().filter(|verb| !existing.verbs.contains(verb)).collect();
                existing.verbs.extend(new_verbs);
            }
            _ => merged.push(rule),
        }
    }
    merged
}

/// The escalation error message, in upstream's wording.
pub fn escalation_message(user: &UserInfo, missing: &[Rule]) -> String {
    let lines: BTreeSet<String> = missing.iter().map(Rule::compact_text).collect();
    let groups = user.groups.iter().map(|group| format!("{group:?}")).collect::<Vec<_>>().join(" ");
    let list = lines.into_iter().collect::<Vec<_>>().join("\n");
    format!(
        "user {:?} (groups=[{groups}]) is attempting to grant RBAC permissions not currently held:\n{list}",
        user.name
    )
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Subject {
    kind: String,
    name: String,
    #[serde(default)]
    api_group: String,
    #[serde(default)]
    namespace: String,
}

impl Subject {
    /// The subject's description for a decision reason, if it matches this user.
    fn matches(&self, user: &UserInfo, binding_namespace: &str) -> Option<String> {
        // Validation rejects other API groups. Objects stored before that check grant nothing.
        let is_valid_group = match self.kind.as_str() {
            "ServiceAccount" => self.api_group.is_empty(),
            _ => matches!(self.api_group.as_str(), "" | "rbac.authorization.k8s.io"),
        };
        match self.kind.as_str() {
            "User" => (is_valid_group && self.name == user.name).then(|| format!("User {:?}", self.name)),
            "Group" => (is_valid_group && user.groups.contains(&self.name)).then(|| format!("Group {:?}", self.name)),
            "ServiceAccount" => {
                let namespace = if self.namespace.is_empty() { binding_namespace } else { &self.namespace };
                let account = user.name.strip_prefix("system:serviceaccount:")?;
                let is_match =
                    is_valid_group && !namespace.is_empty() && account.split_once(':') == Some((namespace, &self.name));
                is_match.then(|| format!("ServiceAccount {:?}", format!("{}/{namespace}", self.name)))
            }
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct RoleRef {
    #[serde(default)]
    pub kind: String,
    #[serde(default)]
    pub name: String,
}

#[derive(Clone, Debug)]
struct Binding {
    name: String,
    role: RoleRef,
    subjects: Vec<Subject>,
}

/// An authorizer's decision.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// With the reason: which binding of which role.
    Allow(String),
    /// No rule allowed it. The text lists resolution errors, such as a missing role.
    NoOpinion(String),
    /// An explicit denial, which ends the chain. RBAC never returns it.
    Deny(String),
}

/// Namespace ("" for cluster-scoped objects), then name.
type Id = (String, String);

/// An index over roles and bindings.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    roles: HashMap<Id, Arc<Vec<Rule>>>,
    bindings: BTreeMap<Id, Arc<Binding>>,
}

/// Which of the four RBAC resources an object belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyKind {
    Role,
    Binding,
}

impl Policy {
    /// Updates one object; `None` means that it was deleted. Unparsable objects grant nothing.
    pub fn update(&mut self, kind: PolicyKind, namespace: &str, name: &str, object: Option<&Value>) {
        let id = (namespace.to_string(), name.to_string());
        match (kind, object) {
            (PolicyKind::Role, Some(object)) => {
                self.roles.insert(id, Arc::new(rules_of(object)));
            }
            (PolicyKind::Role, None) => {
                self.roles.remove(&id);
            }
            (PolicyKind::Binding, Some(object)) => {
                let part = |key: &str| object.get(key).cloned().unwrap_or(Value::Null);
                let role = skiff_json::from_value(part("roleRef")).unwrap_or_default();
                let subjects = part("subjects").as_array().cloned().unwrap_or_default();
                let subjects =
                    subjects.into_iter().filter_map(|subject| skiff_json::from_value(subject).ok()).collect();
                self.bindings.insert(id, Arc::new(Binding { name: name.to_string(), role, subjects }));
            }
            (PolicyKind::Binding, None) => {
                self.bindings.remove(&id);
            }
        }
    }

    /// The rules of a role, if it exists. `namespace` is that of the binding; a ClusterRole ignores it.
    pub fn rules_of_role(&self, role: &RoleRef, namespace: &str) -> Option<Arc<Vec<Rule>>> {
        let role_namespace = if role.kind == "ClusterRole" { "" } else { namespace };
        self.roles.get(&(role_namespace.to_string(), role.name.clone())).cloned()
    }

    /// Calls `visit` with each of the user's rules in `namespace` and cluster-wide, until it returns true. Returns the
    /// resolution errors.
    fn visit(
        &self,
        user: &UserInfo,
        namespace: &str,
        mut visit: impl FnMut(&Rule, &dyn Fn() -> String) -> bool,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        let scopes = if namespace.is_empty() { vec![""] } else { vec!["", namespace] };
        for scope in scopes {
            let first_id = (scope.to_string(), String::new());
            for ((binding_namespace, _), binding) in
                self.bindings.range(first_id..).take_while(|((binding_namespace, _), _)| binding_namespace == scope)
            {
                let Some(subject) =
                    binding.subjects.iter().find_map(|subject| subject.matches(user, binding_namespace))
                else {
                    continue;
                };
                let Some(rules) = self.rules_of_role(&binding.role, binding_namespace) else {
                    let kind = if binding.role.kind == "ClusterRole" { "clusterrole" } else { "role" };
                    problems.push(format!("{kind}.rbac.authorization.k8s.io {:?} not found", binding.role.name));
                    continue;
                };

                let reason = || {
                    let (kind, name) = match binding_namespace.as_str() {
                        "" => ("ClusterRoleBinding", binding.name.clone()),
                        binding_namespace => ("RoleBinding", format!("{}/{binding_namespace}", binding.name)),
                    };
                    format!(
                        "RBAC: allowed by {kind} {name:?} of {} {:?} to {subject}",
                        binding.role.kind, binding.role.name
                    )
                };
                for rule in rules.iter() {
                    if visit(rule, &reason) {
                        return problems;
                    }
                }
            }
        }

        problems
    }

    pub fn decide(&self, user: &UserInfo, requested: &Attributes) -> Decision {
        let mut allow_reason = None;
        let problems = self.visit(user, &requested.namespace, |rule, reason| {
            if rule.allows(requested) {
                allow_reason = Some(reason());
            }
            allow_reason.is_some()
        });
        match allow_reason {
            Some(reason) => Decision::Allow(reason),
            None if problems.is_empty() => Decision::NoOpinion(String::new()),
            None => Decision::NoOpinion(format!("RBAC: {}", join_problems(&problems))),
        }
    }

    /// All of the user's rules in a namespace, cluster-wide ones first. A role that is bound several times appears
    /// once.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        self.first_rules_for(user, namespace, usize::MAX)
    }

    /// Like [`Policy::rules_for`], but truncates at `bytes_max` and reports that as a problem.
    pub fn first_rules_for(&self, user: &UserInfo, namespace: &str, bytes_max: usize) -> (Vec<Rule>, Vec<String>) {
        let mut rules = Vec::new();
        let mut seen = HashSet::new();
        let mut bytes = 0usize;
        let mut problems = self.visit(user, namespace, |rule, _| {
            let is_new = seen.insert(std::ptr::from_ref(rule));
            if is_new {
                bytes = bytes.saturating_add(rule.bytes());
                if bytes <= bytes_max {
                    rules.push(rule.clone());
                }
            }
            bytes > bytes_max
        });

        if bytes > bytes_max {
            problems.push(format!("the rules exceed {bytes_max} bytes; the list is truncated"));
        }

        (rules, problems)
    }
}

fn join_problems(problems: &[String]) -> String {
    match problems {
        [message] => message.clone(),
        messages => format!("[{}]", messages.join(", ")),
    }
}

/// The rules in a Role or ClusterRole; one that cannot be read is left out.
pub fn rules_of(object: &Value) -> Vec<Rule> {
    let list = object.get("rules").and_then(Value::as_array).cloned().unwrap_or_default();
    list.into_iter().filter_map(|rule| skiff_json::from_value(rule).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn policy() -> Policy {
        let mut policy = Policy::default();
        let role = json!({"rules": [
            {"apiGroups": [""], "resources": ["pods", "pods/log"], "verbs": ["get", "list"]},
            {"apiGroups": ["apps"], "resources": ["*/scale"], "verbs": ["update"]},
            {"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["s"], "verbs": ["get"]},
        ]});
        policy.update(PolicyKind::Role, "ns", "reader", Some(&role));
        let info = json!({"rules": [{"nonResourceURLs": ["/healthz", "/api/*"], "verbs": ["get"]}]});
        policy.update(PolicyKind::Role, "", "info", Some(&info));
        let bind = |kind: &str, role: &str, subjects: Value| json!({"roleRef": {"kind": kind, "name": role}, "subjects": subjects});
        let ann = json!([{"kind": "User", "name": "ann"}, {"kind": "ServiceAccount", "name": "app"}]);
        policy.update(PolicyKind::Binding, "ns", "b", Some(&bind("Role", "reader", ann)));
        let everybody = json!([{"kind": "Group", "name": "system:authenticated"}]);
        policy.update(PolicyKind::Binding, "", "i", Some(&bind("ClusterRole", "info", everybody)));

        policy
    }

    fn attributes(text: &str) -> Attributes {
        let parts: Vec<&str> = text.split(' ').collect();
        if parts[1].starts_with('/') {
            return Attributes { verb: parts[0].into(), path: Some(parts[1].into()), ..Default::default() };
        }
        let (group, resource) = parts[1].split_once(':').unwrap_or(("", parts[1]));
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let (namespace, name) = parts.get(2).and_then(|w| w.split_once('/')).unwrap_or_default();
        let owned = |s: &str| s.to_string();

        Attributes {
            verb: owned(parts[0]),
            group: owned(group),
            resource: owned(resource),
            subresource: owned(subresource),
            namespace: owned(namespace),
            name: owned(name),
            ..Default::default()
        }
    }

    #[test]
    fn request_is_allowed_only_by_a_bound_rule() {
        for (user, request, expected) in [
            ("ann", "get pods ns/p", true),
            ("ann", "get pods/log ns/p", true),
            ("ann", "get pods/exec ns/p", false),
            ("ann", "delete pods ns/p", false),
            ("ann", "get pods other/p", false),
            ("ann", "get pods", false),
            ("ann", "update apps:deployments/scale ns/d", true),
            ("ann", "update apps:deployments ns/d", false),
            ("ann", "get secrets ns/s", true),
            ("ann", "get secrets ns/t", false),
            ("ann", "get /healthz", true),
            ("ann", "get /api/v1", true),
            ("ann", "get /metrics", false),
            ("system:serviceaccount:ns:app", "get pods ns/p", true),
            ("system:serviceaccount:other:app", "get pods ns/p", false),
            ("bob", "get pods ns/p", false),
        ] {
            let user = UserInfo::new(user, ["system:authenticated"]);
            let decision = policy().decide(&user, &attributes(request));
            assert_eq!(matches!(decision, Decision::Allow(_)), expected, "{} {request}: {decision:?}", user.name);
        }
    }

    #[test]
    fn subject_matches_only_its_user() {
        let group = "rbac.authorization.k8s.io";

        for (subject, user, expected) in [
            (json!({"kind": "User", "apiGroup": group, "name": "ann"}), "ann", true),
            (json!({"kind": "User", "apiGroup": group, "name": "*"}), "ann", false),
            (json!({"kind": "User", "apiGroup": "example.com", "name": "ann"}), "ann", false),
            (json!({"kind": "Group", "apiGroup": group, "name": "devs"}), "ann", true),
            (json!({"kind": "Group", "apiGroup": group, "name": "*"}), "ann", false),
            (json!({"kind": "group", "apiGroup": group, "name": "devs"}), "ann", false),
            (json!({"kind": "ServiceAccount", "name": "app"}), "system:serviceaccount:ns:app", true),
            (
                json!({"kind": "ServiceAccount", "apiGroup": group, "name": "app"}),
                "system:serviceaccount:ns:app",
                false,
            ),
            (json!({"kind": "ServiceAccount", "name": "*"}), "system:serviceaccount:ns:app", false),
        ] {
            let mut policy = Policy::default();
            let all = json!({"rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]});
            policy.update(PolicyKind::Role, "", "all", Some(&all));
            let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "all"}, "subjects": [subject]});
            policy.update(PolicyKind::Binding, "ns", "b", Some(&binding));
            let decision = policy.decide(&UserInfo::new(user, ["devs"]), &attributes("get pods ns/p"));

            assert_eq!(matches!(decision, Decision::Allow(_)), expected, "{subject} {user}");
        }
    }

    #[test]
    fn resource_names_do_not_allow_create() {
        let named = Rule {
            verbs: vec!["*".into()],
            api_groups: vec!["".into()],
            resources: vec!["secrets".into()],
            resource_names: vec!["s".into()],
            ..Default::default()
        };

        for (request, expected) in [
            ("get secrets ns/s", true),
            ("create secrets ns/", false),
            ("deletecollection secrets ns/", false),
            ("list secrets ns/", false),
        ] {
            assert_eq!(named.allows(&attributes(request)), expected, "{request}");
        }
    }

    #[test]
    fn reports_uncovered_permissions() {
        let rule = |text: &str| {
            let parsed = attributes(text);
            Rule {
                verbs: parsed.verb.split(',').map(String::from).collect(),
                api_groups: vec![parsed.group.clone()],
                resources: vec![parsed.combined_resource()],
                ..Default::default()
            }
        };

        let owned = [rule("get,list pods")];
        assert_eq!(uncovered(&owned, &[rule("get pods")]), Ok(vec![]));

        let missing = uncovered(&owned, &[rule("get,delete pods"), rule("get,list secrets")]).unwrap();
        let user = UserInfo::new("alice", ["devs", "system:authenticated"]);
        let expected = "user \"alice\" (groups=[\"devs\" \"system:authenticated\"]) is attempting to grant RBAC permissions not \
                      currently held:\n{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\"]}\n\
                      {APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\" \"list\"]}";
        assert_eq!(escalation_message(&user, &missing), expected);
    }

    /// Three lists of a thousand entries expand to a billion permissions.
    #[test]
    fn rule_expansion_is_bounded() {
        let words = |letter: char| (0..1000).map(|n| format!("{letter}{n}")).collect::<Vec<_>>();
        let huge = Rule { verbs: words('v'), api_groups: words('g'), resources: words('r'), ..Default::default() };
        assert_eq!(uncovered(&[], std::slice::from_ref(&huge)), Err(TooManyPermissions));

        let all = || vec!["*".to_string()];
        let admin = Rule { verbs: all(), api_groups: all(), resources: all(), ..Default::default() };
        assert_eq!(uncovered(&[admin], &[huge]), Ok(vec![]));
    }

    /// A role that is bound many times is listed once, and the list is bounded.
    #[test]
    fn rule_listing_is_bounded() {
        let mut policy = Policy::default();
        let long = "p".repeat(1000);

        for role in ["one", "two"] {
            let rules = json!({"rules": [{"apiGroups": [""], "resources": [long], "verbs": ["get"]}]});
            policy.update(PolicyKind::Role, "ns", role, Some(&rules));
            for n in 0..50 {
                let ann =
                    json!({"roleRef": {"kind": "Role", "name": role}, "subjects": [{"kind": "User", "name": "ann"}]});
                policy.update(PolicyKind::Binding, "ns", &format!("{role}{n}"), Some(&ann));
            }
        }

        let ann = UserInfo::new("ann", []);

        for (bytes_max, rules, problems) in [(usize::MAX, 2, 0), (2000, 1, 1), (100, 0, 1)] {
            let found = policy.first_rules_for(&ann, "ns", bytes_max);
            assert_eq!((found.0.len(), found.1.len()), (rules, problems), "{bytes_max}");
        }
    }
}
