//! A FlowSchema: which requests belong together, and to which flow of theirs each belongs.

use crate::meta;
use serde_json::Value;

/// A request, as FlowSchemas see it. Whatever does not apply to it is empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Asked<'a> {
    pub user: &'a str,
    pub groups: &'a [String],
    pub verb: &'a str,
    /// Set for a request that is not for a resource, such as `/healthz`.
    pub path: Option<&'a str>,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
}

/// What tells the flows of a FlowSchema apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distinguisher {
    /// All its requests are one flow.
    Nothing,
    User,
    Namespace,
}

#[derive(Clone, Debug, PartialEq)]
pub struct FlowSchema {
    pub name: String,
    pub uid: String,
    /// The name of the priority level that its requests go to.
    pub level: String,
    /// Of several that match, the one with the lowest number counts.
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
    with_cluster: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Paths {
    verbs: Vec<String>,
    paths: Vec<String>,
}

fn texts(value: &Value, key: &str) -> Vec<String> {
    meta::list_at(value, &[key]).iter().filter_map(Value::as_str).map(String::from).collect()
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|one| one == "*" || one == wanted)
}

impl FlowSchema {
    /// Reads an object; what is odd in it matches nothing.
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

    pub fn matches(&self, asked: &Asked<'_>) -> bool {
        self.rules.iter().any(|rule| rule.matches(asked))
    }

    /// What tells this request's flow from the others of this FlowSchema.
    pub fn flow<'a>(&self, asked: &Asked<'a>) -> &'a str {
        match self.distinguisher {
            Distinguisher::Nothing => "",
            Distinguisher::User => asked.user,
            Distinguisher::Namespace => asked.namespace,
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
            with_cluster: meta::bool_at(rule, &["clusterScope"]),
        };
        let paths = |rule: &Value| Paths { verbs: texts(rule, "verbs"), paths: texts(rule, "nonResourceURLs") };
        Rule {
            subjects: meta::list_at(rule, &["subjects"]).iter().filter_map(Subject::read).collect(),
            resources: meta::list_at(rule, &["resourceRules"]).iter().map(resources).collect(),
            paths: meta::list_at(rule, &["nonResourceRules"]).iter().map(paths).collect(),
        }
    }

    fn matches(&self, asked: &Asked<'_>) -> bool {
        self.subjects.iter().any(|subject| subject.is(asked))
            && match asked.path {
                Some(path) => self.paths.iter().any(|rule| rule.matches(asked.verb, path)),
                None => self.resources.iter().any(|rule| rule.matches(asked)),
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

    fn is(&self, asked: &Asked<'_>) -> bool {
        match self {
            Subject::User(name) => name == "*" || name == asked.user,
            Subject::Group(name) => name == "*" || asked.groups.iter().any(|group| group == name),
            Subject::Account { namespace, name } => {
                let account = asked.user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
                account.is_some_and(|(of, called)| of == namespace && (name == "*" || name == called))
            }
        }
    }
}

impl Resources {
    fn matches(&self, asked: &Asked<'_>) -> bool {
        let named = |one: &String| match one.split_once('/') {
            _ if one == "*" => true,
            Some((resource, subresource)) => resource == asked.resource && subresource == asked.subresource,
            None => one == asked.resource && asked.subresource.is_empty(),
        };
        has(&self.verbs, asked.verb)
            && has(&self.groups, asked.group)
            && self.resources.iter().any(named)
            && if asked.namespace.is_empty() { self.with_cluster } else { has(&self.namespaces, asked.namespace) }
    }
}

impl Paths {
    /// A rule for a path is one for all that is below it, too.
    fn matches(&self, verb: &str, path: &str) -> bool {
        let covers = |rule: &String| {
            let parent = rule.strip_suffix('*').unwrap_or(rule);
            let parent = parent.strip_suffix('/').unwrap_or(parent);
            rule == "*" || rule == path || path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
        };
        has(&self.verbs, verb) && self.paths.iter().any(covers)
    }
}
