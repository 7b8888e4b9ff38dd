//! Table tests of the decisions about deploys.

use super::*;
use skiff_json::{Value, json};
use std::time::Duration;

fn pod(status: &Value) -> Value {
    json!({"kind": "Pod", "metadata": {"name": "p"}, "status": {"containerStatuses": [status]}})
}

fn problems(workload: &Value) -> Vec<Problem> {
    Rollout { workload, revisions: &[], pods: &[], events: &[] }.problems()
}

fn waiting(reason: &str, code: i64, restarts: u64) -> Value {
    let last = json!({"terminated": {"exitCode": code}});
    pod(&json!({"name": "c", "state": {"waiting": {"reason": reason}}, "lastState": last, "restartCount": restarts}))
}

fn unschedulable(message: &str) -> Value {
    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message});
    json!({"kind": "Pod", "status": {"conditions": [condition]}})
}

#[test]
fn each_state_gets_its_own_time_to_resolve() {
    for (pod, expected) in [
        (waiting("ContainerCreating", 0, 0), None),
        (waiting("InvalidImageName", 0, 0), Some(0)),
        (waiting("ImagePullBackOff", 0, 0), Some(5)),
        (waiting("CreateContainerConfigError", 0, 0), Some(15)),
        (waiting("CrashLoopBackOff", 127, 1), Some(0)),
        (waiting("CrashLoopBackOff", 1, 1), None),
        (waiting("CrashLoopBackOff", 1, 2), Some(15)),
        (unschedulable("Insufficient cpu"), Some(5)),
        (unschedulable("pod has unbound immediate PersistentVolumeClaims"), Some(120)),
    ] {
        let mut monitor = Monitor::default();
        let failed = (0..200).find(|now| monitor.observe(problems(&pod), Duration::from_secs(*now), false).is_some());
        assert_eq!(failed, expected, "{pod}");
    }
}

#[test]
fn a_crashing_container_gets_one_more_start_after_the_others_are_ready() {
    let mut monitor = Monitor::default();
    for (now, restarts, others_are_starting, has_failed) in
        [(0, 1, true, false), (11, 2, true, false), (25, 2, false, false), (31, 3, false, true)]
    {
        let found = problems(&waiting("CrashLoopBackOff", 1, restarts));
        assert_eq!(
            monitor.observe(found, Duration::from_secs(now), others_are_starting).is_some(),
            has_failed,
            "{now}"
        );
    }
}

#[test]
fn only_a_change_of_content_rolls_the_pods() {
    let hash = |text: &str| reload::content_hash("Secret", &json!({"data": {"k": text}}));
    let source = |text: Option<&str>| [(("Secret", "s".to_owned()), text.map(hash))];
    let workload = json!({"metadata": {"generation": 1}, "spec": {"template": {"metadata": {}}}});

    let recorded = reload::plan(&workload, &source(Some("a"))).unwrap();
    assert_eq!(recorded["spec"], workload["spec"]);
    assert_eq!(reload::plan(&recorded, &source(Some("a"))), None);
    assert_eq!(reload::plan(&recorded, &source(None)), None);

    let rolled = reload::plan(&recorded, &source(Some("b"))).unwrap();
    assert_ne!(rolled["spec"], workload["spec"]);
    assert_eq!(rolled["metadata"]["annotations"][cause::ANNOTATION.key], "2: secret/s changed");
}

#[test]
fn a_configuration_that_returns_gets_its_template_back() {
    // Each word is the content of the Secrets at one check. After `!`, a client has just restored the marked template.
    for (steps, has_marked_template) in [
        ("a mark b", false),
        ("a mark b a", true),
        ("a mark b !a", true),
        ("a mark b !a b !a", true),
        ("a b mark c !b", true),
        ("aa mark ba bb ab !aa", true),
        ("a b ba mark bb !ba", true),
        // The pods of the restored template started with `b`.
        ("a mark b !b a", false),
    ] {
        let mut workload = json!({"metadata": {"generation": 1}, "spec": {"template": {"metadata": {}}}});
        let mut marked = Value::Null;

        for step in steps.split(' ') {
            if step == "mark" {
                marked = workload["spec"].clone();
                continue;
            }
            if step.starts_with('!') {
                workload["spec"] = marked.clone();
            }

            let contents = step.trim_start_matches('!').char_indices();
            let sources: Vec<_> =
                contents.map(|(index, text)| (("Secret", index.to_string()), Some(text.into()))).collect();
            workload = reload::plan(&workload, &sources).unwrap_or(workload);
            assert_eq!(reload::plan(&workload, &sources), None, "{steps}");
        }

        assert_eq!(workload["spec"] == marked, has_marked_template, "{steps}");
    }
}

#[test]
fn a_repeated_variable_is_dropped_unless_it_is_used() {
    for (second, count) in [("2", 1), ("$(A):2", 2)] {
        let env = json!([{"name": "A", "value": "1"}, {"name": "A", "value": second}]);
        let pod = edits::normalize(json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"env": env}]}}));
        let env = pod["spec"]["containers"][0]["env"].as_array().unwrap();
        assert_eq!(env.len(), count);
        assert_eq!(env[count - 1]["value"], second);
    }
}

#[test]
fn a_failed_template_stays_if_its_owner_would_miss_the_rollback_or_undo_it() {
    let revision = |name: &str, number: i64| {
        let metadata = json!({"name": name, "ownerReferences": [{"uid": "web", "controller": true}]});
        json!({"metadata": metadata, "revision": number, "data": {"spec": {"template": {"spec": name}}}})
    };
    let revisions = [revision("good", 1), revision("bad", 2)];

    for (manager, key, value, template) in [
        ("kubectl", "other", "", "good"),
        ("helm", "meta.helm.sh/release-name", "shop", "bad"),
        ("kustomize-controller", "skiff.kubernetes.io/failed-revision", "bad", "bad"),
        ("kustomize-controller", "skiff.kubernetes.io/failed-revision", "earlier", "good"),
        ("skiff", "skiff.kubernetes.io/failed-revision", "bad", "good"),
    ] {
        let annotations =
            json!({rollback::ANNOTATION: "true", "skiff.kubernetes.io/accepted-revision": "good", key: value});
        let writers = json!([{"manager": manager, "fieldsV1": {"f:spec": {"f:template": {}}}}]);
        let metadata = json!({"uid": "web", "annotations": annotations, "managedFields": writers});
        let workload = json!({"kind": "StatefulSet", "metadata": metadata, "spec": {"template": {"spec": "bad"}}});
        let rollout = Rollout { workload: &workload, revisions: &revisions, pods: &[], events: &[] };

        let next = rollback::plan(rollout, &Problem::default(), jiff::Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(next["spec"]["template"]["spec"], template, "{manager} {value}");
        assert_eq!(rollback::is_on_trial(Rollout { workload: &next, ..rollout }), template == "good");
    }
}
