//! API Priority and Fairness classifier: assigns each request a FlowSchema and a priority level.

use super::bootstrap;
use super::flow_schema::{FlowRequest, FlowSchema};
use super::level::{Limits, PriorityLevel};
use jiff::Timestamp;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeMap;

/// The classification of a request.
#[derive(Clone, Copy, Debug)]
pub struct Classification<'o, 'a> {
    pub schema: &'o FlowSchema,
    pub level: &'o PriorityLevel,
    /// The level's index in [`Classifier::limits`], or `None` if it is exempt.
    pub limited: Option<usize>,
    /// The flow distinguisher.
    pub flow: &'a str,
}

/// FlowSchemas and priority levels in matching order. Missing mandatory objects are replaced by their defaults.
#[derive(Clone, Debug, Default)]
pub struct Classifier {
    /// Sorted by precedence, then name, each with the index of its level.
    schemas: Vec<(FlowSchema, usize)>,
    levels: Vec<(PriorityLevel, Option<usize>)>,
}

impl Classifier {
    pub fn new(schemas: &BTreeMap<String, FlowSchema>, levels: &BTreeMap<String, PriorityLevel>) -> Classifier {
        let mut schemas = schemas.clone();
        let mut levels = levels.clone();

        for object in bootstrap::schemas().iter().filter(|object| bootstrap::is_mandatory(meta::name(object))) {
            schemas.entry(meta::name(object).into()).or_insert_with(|| FlowSchema::read(object));
        }
        for object in bootstrap::levels().iter().filter(|object| bootstrap::is_mandatory(meta::name(object))) {
            levels.entry(meta::name(object).into()).or_insert_with(|| PriorityLevel::read(object));
        }

        let mut limit_indices = 0..;
        let levels: Vec<(PriorityLevel, Option<usize>)> = levels
            .into_values()
            .map(|level| {
                let limit_index = if level.is_exempt() { None } else { limit_indices.next() };
                (level, limit_index)
            })
            .collect();

        // A FlowSchema whose level does not exist is skipped.
        let level_index = |schema: &FlowSchema| levels.iter().position(|(level, _)| level.name == schema.level);
        let mut schemas: Vec<_> =
            schemas.into_values().filter_map(|schema| level_index(&schema).map(|index| (schema, index))).collect();
        schemas.sort_by(|(left, _), (right, _)| (left.precedence, &left.name).cmp(&(right.precedence, &right.name)));
        Classifier { schemas, levels }
    }

    /// The first matching FlowSchema and its level. `None` if the request is in neither the authenticated nor the
    /// unauthenticated group.
    pub fn classify<'o, 'a>(&'o self, request: &FlowRequest<'a>) -> Option<Classification<'o, 'a>> {
        let (schema, level_index) = self.schemas.iter().find(|(schema, _)| schema.matches(request))?;
        let (level, limited) = self.levels.get(*level_index)?;
        Some(Classification { schema, level, limited: *limited, flow: schema.flow(request) })
    }

    /// The names and limits of all non-exempt levels, given the server's `seats`.
    pub fn limits(&self, seats: u32) -> Vec<(String, Limits)> {
        let shares = self.levels.iter().map(|(level, _)| u64::from(level.shares())).sum();
        let named_limits =
            |(level, _): &(PriorityLevel, Option<usize>)| Some((level.name.clone(), level.limits(seats, shares)?));
        self.levels.iter().filter_map(named_limits).collect()
    }
}

/// A FlowSchema's conditions with `Dangling` updated, or `None` if it is unchanged.
pub fn dangling_conditions(schema: &Value, level_exists: bool, now: Timestamp) -> Option<Vec<Value>> {
    let level = meta::str_at(schema, &["spec", "priorityLevelConfiguration", "name"]);
    let (status, reason, suffix) =
        if level_exists { ("False", "Found", "which exists") } else { ("True", "NotFound", "which does not exist") };
    let message = format!("The priority level is {level:?}, {suffix}");

    let mut conditions = meta::list_at(schema, &["status", "conditions"]).to_vec();
    let is_dangling = |condition: &Value| meta::str_at(condition, &["type"]) == "Dangling";
    let old = conditions.iter().find(|condition| is_dangling(condition));
    let is_current = old.is_some_and(|old| {
        let current = ["status", "reason", "message"].map(|key| meta::str_at(old, &[key]));
        current == [status, reason, message.as_str()]
    });
    if is_current {
        return None;
    }

    conditions.retain(|condition| !is_dangling(condition));
    let transition_time = meta::format_time(now);
    conditions.push(json!({
        "type": "Dangling", "status": status, "lastTransitionTime": transition_time,
        "reason": reason, "message": message,
    }));
    Some(conditions)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classifier(extra_objects: &[Value]) -> Classifier {
        let with_extras = |kind: &str, built_in: Vec<Value>| {
            built_in
                .into_iter()
                .chain(extra_objects.iter().filter(|object| object["kind"] == kind).cloned())
                .collect::<Vec<_>>()
        };

        let schemas = with_extras("FlowSchema", bootstrap::schemas());
        let levels = with_extras("PriorityLevelConfiguration", bootstrap::levels());
        Classifier::new(
            &schemas.iter().map(|object| (meta::name(object).to_owned(), FlowSchema::read(object))).collect(),
            &levels.iter().map(|object| (meta::name(object).to_owned(), PriorityLevel::read(object))).collect(),
        )
    }

    /// Builds a request from user, groups, verb and either a path or `group/resource[/subresource][@namespace]`.
    fn request<'a>(user: &'a str, groups: &'a [String], verb: &'a str, target: &'a str) -> FlowRequest<'a> {
        if target.starts_with('/') {
            return FlowRequest { user, groups, verb, path: Some(target), ..Default::default() };
        }
        let (target, namespace) = target.split_once('@').unwrap_or((target, ""));
        let mut parts = target.split(':');
        let mut part = || parts.next().unwrap_or_default();
        let group = part();
        let resource = part();
        let subresource = part();
        FlowRequest { user, groups, verb, path: None, group, resource, subresource, namespace }
    }

    #[test]
    fn requests_are_classified_as_in_a_new_cluster() {
        let classifier = classifier(&[]);
        let check = |user: &str, groups: &[&str], verb: &str, target: &str, expected: (&str, &str, &str)| {
            let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
            let class = classifier.classify(&request(user, &groups, verb, target)).expect("a class");
            assert_eq!(
                (class.schema.name.as_str(), class.level.name.as_str(), class.flow),
                expected,
                "{user} {verb} {target}"
            );
        };

        let users = &["system:authenticated"];
        check("root", &["system:masters", users[0]], "list", ":pods", ("exempt", "exempt", ""));
        check("ann", users, "get", "/healthz", ("probes", "exempt", ""));
        check("ann", users, "get", "/livez/ping", ("probes", "exempt", ""));
        check("ann", users, "get", "/livezone", ("global-default", "global-default", "ann"));
        check("ann", users, "list", ":pods", ("global-default", "global-default", "ann"));
        check(
            "system:anonymous",
            &["system:unauthenticated"],
            "get",
            "/version",
            ("global-default", "global-default", "system:anonymous"),
        );

        let nodes = &["system:nodes", users[0]];
        check("system:node:a", nodes, "patch", ":nodes:status", ("system-node-high", "node-high", "system:node:a"));
        check(
            "system:node:a",
            nodes,
            "update",
            "coordination.k8s.io:leases@kube-node-lease",
            ("system-node-high", "node-high", "system:node:a"),
        );
        check("system:node:a", nodes, "get", ":secrets@a", ("system-nodes", "system", "system:node:a"));

        let accounts = &["system:serviceaccounts", users[0]];
        let operator = "system:serviceaccount:kube-system:operator";
        check(
            operator,
            accounts,
            "update",
            "coordination.k8s.io:leases@a",
            ("system-leader-election", "leader-election", operator),
        );
        check(operator, accounts, "update", ":configmaps@a", ("workload-leader-election", "leader-election", operator));
        check(operator, accounts, "list", ":configmaps@a", ("kube-system-service-accounts", "workload-high", "a"));

        let other = "system:serviceaccount:kube-systems:operator";
        check(other, accounts, "update", "coordination.k8s.io:leases@a", ("service-accounts", "workload-low", other));

        let endpoints = "system:serviceaccount:kube-system:endpoint-controller";
        check(endpoints, accounts, "update", ":endpoints@a", ("endpoint-controller", "workload-high", endpoints));
    }

    #[test]
    fn precedence_wins_and_dangling_schema_is_skipped() {
        let schema = |name: &str, level: &str, precedence: i64| {
            json!({"kind": "FlowSchema", "metadata": {"name": name}, "spec": {
                "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence,
                "rules": [{"subjects": [{"kind": "User", "user": {"name": "ann"}}], "resourceRules": [
                    {"verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["a"]}]}]}})
        };

        let groups = ["system:authenticated".to_owned()];
        let check = |extra_objects: &[Value], target: &str, expected: &str| {
            let classifier = classifier(extra_objects);
            let class = classifier.classify(&request("ann", &groups, "list", target)).expect("a class");
            assert_eq!(class.schema.name, expected, "{target}");
        };

        let schema_b = schema("b", "system", 50);
        let schema_a = schema("a", "system", 50);
        let dangling = schema("c", "nowhere", 10);

        check(std::slice::from_ref(&schema_b), ":pods@a", "b");
        check(&[schema_b.clone(), schema_a, dangling], ":pods@a", "a");
        check(std::slice::from_ref(&schema_b), ":pods@b", "global-default");
        check(&[schema_b], ":pods", "global-default");

        // Mandatory objects apply even if the store has none.
        let bare = Classifier::default();
        assert!(bare.classify(&request("ann", &groups, "list", ":pods")).is_none());

        let bare = Classifier::new(&BTreeMap::new(), &BTreeMap::new());
        assert_eq!(
            bare.classify(&request("ann", &groups, "list", ":pods")).map(|class| class.schema.name.clone()),
            Some("catch-all".into())
        );
    }

    #[test]
    fn shares_become_seats() {
        let limits: BTreeMap<String, Limits> = classifier(&[]).limits(600).into_iter().collect();
        for (name, expected) in [
            ("catch-all", (13, 13)),
            ("global-default", (49, 24)),
            ("leader-election", (25, 25)),
            ("node-high", (98, 73)),
            ("workload-low", (245, 24)),
        ] {
            let found = limits[name];
            assert_eq!((found.nominal, found.reserved), expected, "{name}");
            assert_eq!(found.max, u32::MAX, "{name} has no borrowing limit");
        }

        assert!(!limits.contains_key("exempt"));
    }

    #[test]
    fn sets_dangling_condition() {
        let now: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let mut schema = json!({"spec": {"priorityLevelConfiguration": {"name": "l"}}, "status": {"conditions": [{"type": "Other"}]}});
        let conditions = dangling_conditions(&schema, false, now).expect("the condition is new");

        assert_eq!(conditions.len(), 2);
        assert_eq!(
            conditions[1],
            json!({"type": "Dangling", "status": "True", "lastTransitionTime": "2026-01-02T03:04:05Z", "reason": "NotFound",
                "message": "The priority level is \"l\", which does not exist"})
        );

        schema["status"]["conditions"] = json!(conditions);
        assert_eq!(dangling_conditions(&schema, false, now), None);
        assert_eq!(dangling_conditions(&schema, true, now).map(|c| c[1]["reason"].clone()), Some(json!("Found")));
    }
}
