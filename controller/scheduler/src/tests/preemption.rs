//! Tests of preemption victim selection. Source: Kubernetes documentation, "Pod Priority and Preemption".

use super::*;

fn bound_pod(name: &str, node: &str, cpu: &str, priority: i64) -> Value {
    pod(name, cpu, json!({"nodeName": node, "priority": priority}))
}

fn preemptor(cpu: &str, more: Value) -> Value {
    let mut spec = json!({"priority": 10});
    more.as_object().into_iter().flatten().for_each(|(field, value)| spec[field] = value.clone());
    pod("new", cpu, spec)
}

#[test]
fn evicts_fewest_and_lowest_priority_pods() {
    let check = |what: &str, running: &[Value], new: Value, expected: &str| {
        let found = place(&three(), &[running, &[new]].concat()).pop().unwrap();
        assert_eq!(found.split(". ").next().unwrap_or_default(), expected, "{what}");
    };

    let full = |priorities: [i64; 3]| {
        let on = |(n, priority): (usize, i64)| bound_pod(&format!("p{n}"), &format!("n{n}"), "4", priority);
        [(1, priorities[0]), (2, priorities[1]), (3, priorities[2])].map(on)
    };

    check("the lowest priority", &full([5, 3, 4]), preemptor("1", json!({})), "n2 without p2");
    check(
        "no pod has lower priority",
        &full([10, 11, 12]),
        preemptor("1", json!({})),
        "0/3 nodes are available: 3 Insufficient cpu",
    );

    let never = json!({"preemptionPolicy": "Never"});
    check("it never preempts", &full([1, 1, 1]), preemptor("1", never), "0/3 nodes are available: 3 Insufficient cpu");
    check(
        "more than a node has",
        &full([1, 1, 1]),
        preemptor("5", json!({})),
        "0/3 nodes are available: 3 Insufficient cpu",
    );

    let only = json!({"nodeSelector": {"kubernetes.io/hostname": "n3"}});
    check("only on a node that it selects", &full([1, 1, 9]), preemptor("1", only), "n3 without p3");

    let small = |priorities: &[i64]| -> Vec<Value> {
        let on = |(n, priority): (usize, &i64)| bound_pod(&format!("s{n}"), "n1", "1", *priority);
        let others = [bound_pod("p2", "n2", "4", 10), bound_pod("p3", "n3", "4", 10)];
        priorities.iter().enumerate().map(on).chain(others).collect()
    };
    check("no more than are needed", &small(&[4, 2, 3, 5]), preemptor("2", json!({})), "n1 without s2 s1");

    let anti = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"labelSelector": {"matchLabels": {"app": "a"}}, "topologyKey": "kubernetes.io/hostname"}]}});
    let apart = json!({"affinity": anti});
    check("a conflicting pod is preempted", &small(&[1]), preemptor("1", apart), "n1 without s0");
}

/// It is found among any number of nodes where preemption does not help.
#[test]
fn the_only_node_that_helps_is_found() {
    let name = |n: usize| format!("n{n:03}");
    let nodes: Vec<_> = (0..150).map(|n| node(&name(n), "4", json!({}))).collect();
    let full = |n: usize| bound_pod(&format!("p{n:03}"), &name(n), "4", if n == 149 { 1 } else { 10 });
    let pods: Vec<_> = (0..150).map(full).chain([preemptor("1", json!({}))]).collect();

    let found = place(&nodes, &pods).pop().unwrap();
    assert_eq!(found.split(". ").next(), Some("n149 without p149"));
}

#[test]
fn reserves_capacity_until_victims_are_gone() {
    let nodes = [node("n1", "4", json!({}))];
    let low = bound_pod("low", "n1", "4", 0);
    let mut view = view(&nodes, &[low.clone(), preemptor("2", json!({})), pod("late", "2", json!({"priority": 5}))]);
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view);

    let decide = |scheduler: &mut Scheduler, at: u64| -> Vec<String> {
        let all = scheduler.place(Duration::from_secs(at), usize::MAX, &mut || 1).into_iter();
        let read = |decision| match decision {
            Decision::Bind { pod, node, .. } => format!("{} {node}", pod.name),
            Decision::Preempt { pod, victims, .. } => format!("{} for {}", victims.len(), pod.name),
            Decision::Unschedulable { pod, .. } | Decision::Failed { pod, .. } => format!("{} waits", pod.name),
        };
        all.map(read).collect()
    };

    // The second pod needs the capacity left over once the same victim is gone.
    assert_eq!(decide(&mut scheduler, 0), ["1 for new", "1 for late"]);

    let mut terminating = low;
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let key = Key::new("d", "low");
    let pods = Resource::new("", "v1", "pods");
    let change = view.apply(&pods, &key, Some(terminating.to_string().as_bytes())).unwrap();
    scheduler.update(&view, &[change]);
    assert!(decide(&mut scheduler, 1).is_empty(), "the victim is still terminating");

    let change = view.apply(&pods, &key, None).unwrap();
    scheduler.update(&view, &[change]);

    // No more are bound than the budget allows.
    let mut round = |budget| scheduler.place(Duration::from_secs(2), budget, &mut || 1).len();
    assert_eq!((round(0), round(1)), (0, 1));
    assert_eq!(decide(&mut scheduler, 2), ["new n1"]);
}

#[test]
fn respects_disruption_budgets_where_possible() {
    let nodes = three();
    let mut view = view(
        &nodes,
        &[
            bound_pod("p1", "n1", "4", 1),
            bound_pod("p2", "n2", "4", 1),
            bound_pod("p3", "n3", "4", 9),
            preemptor("1", json!({})),
        ],
    );
    let budget = json!({"spec": {"selector": {"matchLabels": {"app": "a"}}}, "status": {"disruptionsAllowed": 0}});

    let place = |view: &View| {
        let mut scheduler = Scheduler::default();
        scheduler.reset(view);
        match scheduler.place(Duration::ZERO, 1, &mut || 1).remove(0) {
            Decision::Preempt { node, .. } => node,
            other => panic!("{other:?}"),
        }
    };

    assert_eq!(place(&view), "n1");

    let other = json!({"metadata": {"name": "p3", "namespace": "d", "uid": "p3", "labels": {"app": "b"}},
        "spec": {"nodeName": "n3", "priority": 9, "containers": [{"name": "c", "resources": {"requests": {"cpu": "4"}}}]}});
    view.apply(&Resource::new("", "v1", "pods"), &Key::new("d", "p3"), Some(other.to_string().as_bytes())).unwrap();
    view.apply(
        &Resource::new("policy", "v1", "poddisruptionbudgets"),
        &Key::new("d", "b"),
        Some(budget.to_string().as_bytes()),
    )
    .unwrap();
    assert_eq!(place(&view), "n3", "the only one whose budget lets it go");
}
