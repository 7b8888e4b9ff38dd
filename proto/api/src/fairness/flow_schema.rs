//! FlowSchema parsing and request matching.

use skiff_json::Value;
use skiff_types::meta;

/// The request attributes that FlowSchemas match on. Fields that do not apply are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlowRequest<'a> {
    pub user: &'a str,
    pub groups: &'a [String],
    pub verb: &'a str,
    /// Set for a non-resource request, such as `/healthz`.
    pub path: Option<&'a str>,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
}

/// The flow distinguisher method of a FlowSchema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distinguisher {
    /// All requests form one flow.
    Nothing,
    User,
    Namespace,
}

#[derive(Clone, Debug, PartialEq)]
pub struct FlowSchema {
    pub name: String,
    pub uid: String,
    /// The name of the priority level for matching requests.
    pub level: String,
    /// The matching FlowSchema with the lowest value wins.
    pub precedence: i64,
    distinguisher: Distinguisher,
    rules: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq)]
struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<Resources>,
    paths: Vec<Paths>,
}

#[derive(Clone, Debug, PartialEq)]
enum Subject {
    User(String),
    Group(String),
    Account { namespace: String, name: String },
}

#[derive(Clone, Debug, PartialEq)]
struct Resources {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    has_cluster_scope: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Paths {
    verbs: Vec<String>,
    paths: Vec<String>,
}

fn texts(value: &Value, key: &str) -> Vec<String> {
    meta::list_at(value, &[key]).iter().filter_map(Value::as_str).map(String::from).collect()
}

fn is_listed(list: &[String], value: &str) -> bool {
    list.iter().any(|entry| entry == "*" || entry == value)
}

impl FlowSchema {
    /// Parses a FlowSchema. Malformed parts match nothing.
    pub fn read(object: &Value) -> FlowSchema {
        let text = |path: &[&str]| meta::str_at(object, path).to_owned();
        FlowSchema {
            name: meta::name(object).into(),
            uid: meta::uid(object).into(),
            level: text(&["spec", "priorityLevelConfiguration", "name"]),
            precedence: meta::i64_at(object, &["spec", "matchingPrecedence"]).unwrap_or(i64::MAX),
            distinguisher: match meta::str_at(object, &["spec", "distinguisherMethod", "type"]) {
                "ByUser" => Distinguisher::User,
                "ByNamespace" => Distinguisher::Namespace,
                _ => Distinguisher::Nothing,
            },
            rules: meta::list_at(object, &["spec", "rules"]).iter().map(Rule::read).collect(),
        }
    }

    pub fn matches(&self, request: &FlowRequest<'_>) -> bool {
        self.rules.iter().any(|rule| rule.matches(request))
    }

    /// The request's flow distinguisher.
    pub fn flow<'a>(&self, request: &FlowRequest<'a>) -> &'a str {
        match self.distinguisher {
            Distinguisher::Nothing => "",
            Distinguisher::User => request.user,
            Distinguisher::Namespace => request.namespace,
        }
    }
}

impl Rule {
    fn read(rule: &Value) -> Rule {
        let resources = |rule: &Value| Resources {
            verbs: texts(rule, "verbs"),
            groups: texts(rule, "apiGroups"),
            resources: texts(rule, "resources"),
            namespaces: texts(rule, "namespaces"),
            has_cluster_scope: meta::bool_at(rule, &["clusterScope"]),
        };
        let paths = |rule: &Value| Paths { verbs: texts(rule, "verbs"), paths: texts(rule, "nonResourceURLs") };
        Rule {
            subjects: meta::list_at(rule, &["subjects"]).iter().filter_map(Subject::read).collect(),
            resources: meta::list_at(rule, &["resourceRules"]).iter().map(resources).collect(),
            paths: meta::list_at(rule, &["nonResourceRules"]).iter().map(paths).collect(),
        }
    }

    fn matches(&self, request: &FlowRequest<'_>) -> bool {
        self.subjects.iter().any(|subject| subject.matches(request))
            && match request.path {
                Some(path) => self.paths.iter().any(|rule| rule.matches(request.verb, path)),
                None => self.resources.iter().any(|rule| rule.matches(request)),
            }
    }
}

impl Subject {
    fn read(subject: &Value) -> Option<Subject> {
        let text = |path: &[&str]| meta::str_at(subject, path).to_owned();
        Some(match meta::str_at(subject, &["kind"]) {
            "User" => Subject::User(text(&["user", "name"])),
            "Group" => Subject::Group(text(&["group", "name"])),
            "ServiceAccount" => Subject::Account {
                namespace: text(&["serviceAccount", "namespace"]),
                name: text(&["serviceAccount", "name"]),
            },
            _ => return None,
        })
    }

    fn matches(&self, request: &FlowRequest<'_>) -> bool {
        match self {
            Subject::User(name) => name == "*" || name == request.user,
            Subject::Group(name) => name == "*" || request.groups.iter().any(|group| group == name),
            Subject::Account { namespace, name } => {
                let account = request.user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
                account.is_some_and(|(account_namespace, account_name)| {
                    account_namespace == namespace && (name == "*" || name == account_name)
                })
            }
        }
    }
}

impl Resources {
    fn matches(&self, request: &FlowRequest<'_>) -> bool {
        let matches_resource = |pattern: &String| match pattern.split_once('/') {
            _ if pattern == "*" => true,
            Some((resource, subresource)) => resource == request.resource && subresource == request.subresource,
            None => pattern == request.resource && request.subresource.is_empty(),
        };
        let is_in_scope = || {
            if request.namespace.is_empty() {
                self.has_cluster_scope
            } else {
                is_listed(&self.namespaces, request.namespace)
            }
        };

        is_listed(&self.verbs, request.verb)
            && is_listed(&self.groups, request.group)
            && self.resources.iter().any(matches_resource)
            && is_in_scope()
    }
}

impl Paths {
    /// A path rule also matches all subpaths.
    fn matches(&self, verb: &str, path: &str) -> bool {
        let covers = |rule: &String| {
            let parent = rule.strip_suffix('*').unwrap_or(rule);
            let parent = parent.strip_suffix('/').unwrap_or(parent);
            rule == "*" || rule == path || path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
        };
        is_listed(&self.verbs, verb) && self.paths.iter().any(covers)
    }
}
