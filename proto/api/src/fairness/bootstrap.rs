//! Default FlowSchemas and PriorityLevelConfigurations, matching upstream's bootstrap configuration.
//!
//! Two of each are mandatory, so that every request can be classified.

use skiff_json::{Value, json};

pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// Annotation that allows the server to update an object's spec.
pub const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

const MANDATORY: [&str; 2] = ["exempt", "catch-all"];
const QUEUE_LENGTH_MAX: u32 = 50;

/// Queuing levels: name, concurrency shares, lendable percent, queues, hand size.
const LEVELS: [(&str, u32, u32, u32, u32); 6] = [
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

/// Whether the FlowSchema or PriorityLevelConfiguration with this name must exist unmodified.
pub fn is_mandatory(name: &str) -> bool {
    MANDATORY.contains(&name)
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": kind,
        "metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}},
        "spec": spec,
    })
}

/// The default PriorityLevelConfigurations.
pub fn levels() -> Vec<Value> {
    let exempt = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    let limited = |shares: u32, lendable: u32, response: Value| {
        json!({"type": "Limited", "limited": {
            "nominalConcurrencyShares": shares, "limitResponse": response, "lendablePercent": lendable}})
    };
    let queued = |(name, shares, lendable, queues, hand_size): (&str, u32, u32, u32, u32)| {
        let queuing = json!({"queues": queues, "handSize": hand_size, "queueLengthLimit": QUEUE_LENGTH_MAX});
        let spec = limited(shares, lendable, json!({"type": "Queue", "queuing": queuing}));
        object("PriorityLevelConfiguration", name, spec)
    };

    let mut objects = vec![
        object("PriorityLevelConfiguration", "exempt", exempt),
        object("PriorityLevelConfiguration", "catch-all", limited(5, 0, json!({"type": "Reject"}))),
    ];
    objects.extend(LEVELS.into_iter().map(queued));
    objects
}

fn group(name: &str) -> Value {
    json!({"kind": "Group", "group": {"name": name}})
}

fn user(name: &str) -> Value {
    json!({"kind": "User", "user": {"name": name}})
}

fn account(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": name}})
}

fn resources(verbs: &[&str], group: &str, resources: &[&str], has_cluster_scope: bool) -> Value {
    let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"]});
    if has_cluster_scope {
        rule["clusterScope"] = json!(true);
    }
    rule
}

/// A FlowSchema's resource rules and non-resource rules.
type Rules = (Vec<Value>, Vec<Value>);

fn everything() -> Rules {
    (vec![resources(&["*"], "*", &["*"], true)], vec![json!({"verbs": ["*"], "nonResourceURLs": ["*"]})])
}

fn schema(
    (name, level, precedence, distinguisher): (&str, &str, u32, &str),
    subjects: Vec<Value>,
    (resources, paths): Rules,
) -> Value {
    let mut rule = json!({"subjects": subjects});
    for (key, rules) in [("resourceRules", resources), ("nonResourceRules", paths)] {
        if !rules.is_empty() {
            rule[key] = Value::Array(rules);
        }
    }

    let mut spec = json!({
        "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule],
    });
    if !distinguisher.is_empty() {
        spec["distinguisherMethod"] = json!({"type": distinguisher});
    }
    object("FlowSchema", name, spec)
}

/// The default FlowSchemas, in matching order.
pub fn schemas() -> Vec<Value> {
    let all_users = || vec![group("system:unauthenticated"), group("system:authenticated")];
    let manager = || user("system:kube-controller-manager");
    let scheduler = || user("system:kube-scheduler");

    let write_verbs = ["get", "create", "update"];
    let leases = |verbs: &[&str]| resources(verbs, "coordination.k8s.io", &["leases"], false);
    let probes = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]});
    let endpoints = vec![manager(), account("endpoint-controller"), account("endpointslicemirroring-controller")];
    let node_rules = vec![resources(&["*"], "", &["nodes", "nodes/status"], true), leases(&["*"])];
    let election_rules = vec![resources(&write_verbs, "", &["endpoints", "configmaps"], false), leases(&write_verbs)];

    vec![
        schema(("exempt", "exempt", 1, ""), vec![group("system:masters")], everything()),
        schema(("probes", "exempt", 2, ""), all_users(), (vec![], vec![probes])),
        schema(
            ("system-leader-election", "leader-election", 100, "ByUser"),
            vec![manager(), scheduler(), account("*")],
            (vec![leases(&write_verbs)], vec![]),
        ),
        schema(
            ("endpoint-controller", "workload-high", 150, "ByUser"),
            endpoints,
            (vec![resources(&write_verbs, "", &["endpoints"], false)], vec![]),
        ),
        schema(
            ("workload-leader-election", "leader-election", 200, "ByUser"),
            vec![account("*")],
            (election_rules, vec![]),
        ),
        schema(("system-node-high", "node-high", 400, "ByUser"), vec![group("system:nodes")], (node_rules, vec![])),
        schema(("system-nodes", "system", 500, "ByUser"), vec![group("system:nodes")], everything()),
        schema(("kube-controller-manager", "workload-high", 800, "ByNamespace"), vec![manager()], everything()),
        schema(("kube-scheduler", "workload-high", 800, "ByNamespace"), vec![scheduler()], everything()),
        schema(("kube-system-service-accounts", "workload-high", 900, "ByNamespace"), vec![account("*")], everything()),
        schema(
            ("service-accounts", "workload-low", 9000, "ByUser"),
            vec![group("system:serviceaccounts")],
            everything(),
        ),
        schema(("global-default", "global-default", 9900, "ByUser"), all_users(), everything()),
        schema(("catch-all", "catch-all", 10000, "ByUser"), all_users(), everything()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{defaults, kinds, strategy, validate};
    use skiff_types::meta;

    /// Defaulting must not change the bootstrap objects, and they must pass validation.
    #[test]
    fn bootstrap_objects_are_defaulted_and_valid() {
        for object in levels().into_iter().chain(schemas()) {
            let kind = kinds::builtin().of_object(&object).expect("a kind");
            let mut new = object.clone();
            defaults::apply_defaults(&kind, &mut new);
            assert_eq!(new["spec"], object["spec"], "{}", meta::name(&object));
            meta::set(&mut new, "uid", "u");
            strategy::prepare_for_create(&kind, &mut new);
            assert_eq!(validate::create(&kind, &new), [], "{}", meta::name(&object));
        }
    }
}
