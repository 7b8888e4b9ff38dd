//! Taint-based eviction: deletes pods that do not tolerate a node's `NoExecute` taints, or whose toleration has
//! expired.
//!
//! A lost node counts as tainted from the end of its grace period. If more than half of the nodes are missing
//! heartbeats, the fault is assumed to be elsewhere and those nodes' pods are not evicted.
//!
//! Source of the rules: Kubernetes documentation, "Taints and Tolerations", "Taint based Evictions".

use super::awaited::waits_for_boot;
use super::{NOT_READY, fenced, name};
use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::{parent, pods};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use skiff_failover::fencing::UNREACHABLE;
use skiff_types::bug;
use skiff_view::Pod;

/// How long a pod without a toleration stays on a lost node. It matches the default that admission adds.
const DEFAULT_TOLERATION: SignedDuration = SignedDuration::from_secs(300);

/// Requeue interval while a suspected partition suspends evictions.
const PARTITION_RECHECK: SignedDuration = SignedDuration::from_secs(1);
/// Requeue interval while pods wait for their machine to boot.
const BOOT_RECHECK: SignedDuration = SignedDuration::from_secs(30);

pub fn plan(context: &Context<'_>, node: &Node, plan: &mut Plan) {
    let is_silent = context.liveness.stage(name(node)).is_some();
    let may_move = is_silent && (!context.liveness.is_partitioned() || bug!("partition_ignored"));
    if is_silent && !may_move {
        plan.requeue_at(after(context.now, PARTITION_RECHECK));
    }

    let taints = taints(node, context.liveness.unreachable_since(name(node)).filter(|_| may_move));
    if taints.is_empty() && !may_move {
        return;
    }

    let is_from_absence = |taint: &Taint| taint.key == UNREACHABLE || taint.key == NOT_READY;
    let other_taints: Vec<_> = taints.iter().filter(|taint| !is_from_absence(taint)).cloned().collect();

    for (_, pod) in context.view.pods_on(name(node)) {
        let waits = pods::is_active(pod) && waits_for_boot(context, pod);
        if waits {
            plan.requeue_at(after(context.now, BOOT_RECHECK));
        }

        let is_fenced = may_move && !waits && fenced::plan(context, node, pod, plan);
        if is_fenced || !pods::is_active(pod) {
            continue;
        }
        match eviction_deadline(pod, if waits { &other_taints } else { &taints }) {
            Some((deadline, taint)) if deadline <= context.now => evict(context, node, pod, taint, plan),
            Some((deadline, _)) => plan.requeue_at(deadline),
            None => {}
        }
    }
}

/// The taints that evict pods. For a lost node, the unreachable taint is derived from liveness and not read from the
/// Node.
fn taints(node: &Node, lost_since: Option<Timestamp>) -> Vec<Taint> {
    let spec = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    let mut taints: Vec<_> = spec
        .into_iter()
        .flatten()
        .filter(|taint| (taint.effect == "NoExecute" || bug!("any_taint_drives_away")) && taint.key != UNREACHABLE)
        .cloned()
        .collect();

    if let Some(since) = lost_since {
        taints.retain(|taint| taint.key != NOT_READY);
        let timestamped = Taint { time_added: Some(Time(since)), ..Taint::default() };
        taints.push(Taint { key: UNREACHABLE.into(), effect: "NoExecute".into(), ..timestamped });
    }

    taints
}

/// The time at which the pod must be evicted and the taint responsible, or None if it may stay.
fn eviction_deadline<'a>(pod: &Pod, taints: &'a [Taint]) -> Option<(Timestamp, &'a Taint)> {
    let deadlines = taints.iter().filter_map(|taint| {
        let grace = match pods::toleration(pod, taint) {
            Some(toleration) => SignedDuration::from_secs(toleration.toleration_seconds?.max(0)),
            None if taint.key == UNREACHABLE => DEFAULT_TOLERATION,
            None => SignedDuration::ZERO,
        };
        // This plan also sets a missing `timeAdded`. Until then, only pods with no toleration are evicted.
        match &taint.time_added {
            Some(since) => Some((after(since.0, grace), taint)),
            None => grace.is_zero().then_some((Timestamp::MIN, taint)),
        }
    });
    deadlines.min_by_key(|(deadline, _)| *deadline)
}

fn evict(context: &Context<'_>, node: &Node, pod: &Pod, taint: &Taint, plan: &mut Plan) {
    if pod.disrupted.is_none() {
        let message = "Taint manager: deleting due to NoExecute taint";
        plan.push(pods::mark_disrupted(pod, context.now, "DeletionByTaintManager", message));
    }

    plan.push(parent::delete(pod));
    let message = match taint.key.as_str() {
        UNREACHABLE => format!("Deleting the pod: node {} has been unreachable for its tolerationSeconds", name(node)),
        key => format!("Deleting the pod: it does not tolerate the NoExecute taint {key} of node {}", name(node)),
    };
    plan.push(Action::Event(pods::event(pod, false, "TaintManagerEviction", message)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Controller as _;
    use crate::{Liveness, NodeLiveness, Settings, Stage};
    use skiff_json::{Value, json};
    use skiff_view::{Key, View};

    const GRACE_MS: i64 = 1500;

    fn default_tolerations() -> Value {
        json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
            {"key": NOT_READY, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}])
    }

    /// A cluster whose node `n0` has these taints and a pod with these tolerations.
    fn cluster(nodes: usize, taints: Value, tolerations: Value, replaced: bool) -> View {
        let mut view = View::default();
        for n in 0..nodes {
            let node = json!({"metadata": {"name": format!("n{n}"), "uid": format!("node-{n}"), "annotations": {crate::nodes::TTL: "0"}}, "spec": {"taints": taints},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            view.apply(&crate::nodes::resource(), &Key::new("", format!("n{n}")), Some(node.to_string().as_bytes()))
                .unwrap();
        }

        let owners =
            json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r1", "controller": true}]);
        let pod = json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "p1", "ownerReferences": if replaced { owners } else { json!([]) }},
            "spec": {"nodeName": "n0", "containers": [], "tolerations": tolerations}, "status": {"phase": "Running"}});
        view.apply(&pods::resource(), &Key::new("d", "p"), Some(pod.to_string().as_bytes())).unwrap();
        view
    }

    /// Whether the pod is evicted and whether the key is requeued, `after_ms` after second 1000.
    fn planned(view: &View, lost: usize, after_ms: i64) -> (bool, bool) {
        let since = Timestamp::from_second(1000).unwrap();
        let state = |n| {
            if n < lost {
                NodeLiveness::Silent { stage: Stage::Unreachable, since, lapsed: false }
            } else {
                NodeLiveness::Live
            }
        };

        let liveness = Liveness((0..view.nodes.len()).map(|n| (format!("n{n}"), state(n))).collect());
        let now = since + SignedDuration::from_millis(after_ms);
        let settings = Settings {
            ca: String::new(),
            eviction_grace_ms: GRACE_MS,
            stateful_failover: Default::default(),
            event_ttl_seconds: 3600,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 16)],
        };
        let context = Context {
            view,
            now,
            settings: &settings,
            liveness: &liveness,
            reached: &|_| true,
            usage: &Default::default(),
        };
        let plan = crate::nodes::Nodes.plan(&context, &Key::new("", "n0"));
        (plan.actions.iter().any(|a| matches!(a, Action::Delete { .. })), plan.again_at.is_some())
    }

    #[test]
    fn evicts_after_toleration_unless_most_nodes_are_lost() {
        let check = |nodes, lost, after_ms, evicted| {
            let view = cluster(nodes, json!([]), default_tolerations(), true);
            let (is_evicted, is_requeued) = planned(&view, lost, after_ms);
            assert_eq!(is_evicted, evicted, "{nodes} nodes, {lost} lost, {after_ms} ms");
            assert!(is_evicted || lost == 0 || is_requeued, "the node must be requeued");
        };

        check(3, 0, 300_000, false);
        check(3, 1, 299_999, false);
        check(3, 1, 300_000, true);
        check(2, 1, 300_000, true);
        check(3, 2, 900_000, false);
        check(1, 1, 900_000, false);
    }

    #[test]
    fn unreplaced_pod_stays_for_its_toleration_seconds() {
        let check = |tolerations, replaced, after_ms, evicted| {
            let view = cluster(3, json!([]), tolerations, replaced);
            assert_eq!(planned(&view, 1, after_ms).0, evicted, "{replaced} {after_ms}");
        };

        let tolerates =
            |seconds: Value| json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds}]);
        check(default_tolerations(), false, 299_000, false);
        check(default_tolerations(), false, 300_000, true);
        check(json!([]), true, 299_000, false);
        check(tolerates(json!(10)), true, 9_000, false);
        check(tolerates(json!(10)), true, 10_000, true);
        check(tolerates(json!(i64::MAX)), true, 1_000_000_000, false);
        check(tolerates(json!(i64::MIN)), true, 0, true);
        check(json!([{"operator": "Exists"}]), true, 1_000_000_000, false);
    }

    #[test]
    fn user_taints_evict_pods_without_toleration() {
        let check = |case, taint: Value, tolerations: Value, after_ms, evicted| {
            let view = cluster(1, json!([taint]), tolerations, false);
            assert_eq!(planned(&view, 0, after_ms).0, evicted, "{case}");
        };

        let at = "1970-01-01T00:16:40Z";
        let taint = json!({"key": "a", "value": "b", "effect": "NoExecute", "timeAdded": at});
        let tolerates =
            |seconds: Value| json!([{"key": "a", "value": "b", "effect": "NoExecute", "tolerationSeconds": seconds}]);

        check("not tolerated", taint.clone(), default_tolerations(), 0, true);
        check(
            "not tolerated, and the taint has no timestamp",
            json!({"key": "a", "effect": "NoExecute"}),
            json!([]),
            0,
            true,
        );
        check("another value", taint.clone(), json!([{"key": "a", "value": "c"}]), 0, true);
        check("tolerated forever", taint.clone(), tolerates(Value::Null), 1_000_000_000, false);
        check("within the toleration period", taint.clone(), tolerates(json!(30)), 29_000, false);
        check("the toleration has expired", taint.clone(), tolerates(json!(30)), 30_000, true);
        check(
            "the toleration overflows the timestamp",
            taint.clone(),
            tolerates(json!(i64::MAX)),
            1_000_000_000,
            false,
        );
        check("only new pods are excluded", json!({"key": "a", "effect": "NoSchedule"}), json!([]), 1_000_000, false);
    }

    /// The condition is set once, before the deletion.
    #[test]
    fn evicted_pod_gets_disruption_condition() {
        let taint = json!([{"key": "a", "effect": "NoExecute", "timeAdded": "1970-01-01T00:16:40Z"}]);
        let now = Timestamp::from_second(1000).unwrap();
        let settings = Settings {
            ca: String::new(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 0,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 25)],
        };

        let check = |conditions: Value, expected: bool| {
            let mut view = cluster(1, taint.clone(), json!([]), false);
            let pod = json!({"metadata": {"name": "p", "uid": "p1", "generation": 3}, "spec": {"nodeName": "n0"},
                "status": {"conditions": conditions}});
            view.apply(&pods::resource(), &Key::new("d", "p"), Some(pod.to_string().as_bytes())).unwrap();
            let context = Context {
                view: &view,
                now,
                settings: &settings,
                liveness: &Liveness::default(),
                reached: &|_| true,
                usage: &Default::default(),
            };
            let plan = crate::nodes::Nodes.plan(&context, &Key::new("", "n0"));
            let position_of = |predicate: fn(&Action) -> bool| plan.actions.iter().position(predicate);
            let condition_index = position_of(|a| matches!(a, Action::Conditions { .. }));

            assert_eq!(condition_index.is_some(), expected, "{conditions}");
            assert!(condition_index < position_of(|a| matches!(a, Action::Delete { .. })), "{conditions}");

            let Some(Action::Conditions { conditions: written, .. }) =
                condition_index.map(|index| &plan.actions[index])
            else {
                return;
            };
            let expected = json!([{"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager",
                "message": "Taint manager: deleting due to NoExecute taint", "lastTransitionTime": "1970-01-01T00:16:40Z",
                "observedGeneration": 3}]);

            assert_eq!(json!(written), expected);
        };

        check(Value::Null, true);
        check(json!([{"type": "Ready", "status": "True"}]), true);
        check(json!([{"type": "DisruptionTarget", "status": "False"}]), true);
        check(json!([{"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}]), false);
    }

    /// Setting `timeAdded` lets the toleration timer survive a leader change.
    #[test]
    fn sets_missing_time_added_on_taint() {
        let view = cluster(1, json!([{"key": "a", "effect": "NoExecute"}]), json!([]), false);
        let now = Timestamp::from_second(1000).unwrap();
        let settings = Settings {
            ca: String::new(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 0,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 25)],
        };
        let context = Context {
            view: &view,
            now,
            settings: &settings,
            liveness: &Liveness::default(),
            reached: &|_| true,
            usage: &Default::default(),
        };

        let taints = |plan: Plan| {
            let update = plan.actions.into_iter().find_map(|a| match a {
                Action::Update { object, .. } => Some(object["spec"]["taints"].clone()),
                _ => None,
            });
            update.unwrap_or_default()
        };

        let written = taints(crate::nodes::Nodes.plan(&context, &Key::new("", "n0")));
        assert_eq!(written[0]["timeAdded"], "1970-01-01T00:16:40Z", "{written}");
    }
}
