//! Table tests of the placement rules, with four nodes in two zones. Sources: Kubernetes documentation, "Assigning Pods
//! to Nodes", "Taints and Tolerations", "Pod Topology Spread Constraints"; API reference, `PodAffinityTerm`,
//! `TopologySpreadConstraint`.

use super::*;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// n1 and n2 in zone a, n3 and n4 in zone b.
fn four() -> Vec<Value> {
    let zones = [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "b")];
    let zoned = zones.map(|(name, zone)| {
        let mut node = node(name, "4", json!({}));
        node["metadata"]["labels"]["zone"] = zone.into();
        node
    });
    zoned.to_vec()
}

/// A pod on a node, with these labels.
fn bound_pod(name: &str, node: &str, labels: Value) -> Value {
    let mut pod = pod(name, "100m", json!({"nodeName": node}));
    pod["metadata"]["labels"] = labels;
    pod["metadata"]["ownerReferences"] = json!([]);
    pod
}

fn with_field(mut pod: Value, path: &str, value: Value) -> Value {
    if let Some(slot) = pod.pointer_mut(path) {
        *slot = value;
    } else if let Some((parent, name)) = path.rsplit_once('/') {
        pod.pointer_mut(parent).unwrap()[name] = value;
    }
    pod
}

/// Asserts the node for a pod with this spec, given the other pods.
#[track_caller]
fn check(what: &str, nodes: &[Value], others: &[&Value], spec: Value, expected: &str) {
    let mut all: Vec<_> = others.iter().map(|o| (*o).clone()).collect();
    all.push(with_field(
        with_field(pod("new", "100m", spec), "/metadata/labels", json!({"app": "a", "rev": "2"})),
        "/metadata/ownerReferences",
        json!([]),
    ));

    let found = place(nodes, &all).pop().unwrap();
    let found = if found.starts_with("0/") { found.split(". ").next().unwrap_or_default().to_owned() } else { found };
    assert_eq!(found, expected, "{what}");
}

fn term(selector: Value, key: &str) -> Value {
    json!({"labelSelector": {"matchLabels": selector}, "topologyKey": key})
}

fn near(terms: &[Value]) -> Value {
    json!({"affinity": {"podAffinity": {REQUIRED: terms}}})
}

fn apart(terms: &[Value]) -> Value {
    json!({"affinity": {"podAntiAffinity": {REQUIRED: terms}}})
}

#[test]
fn required_affinity_places_a_pod_near_matching_pods() {
    let b = bound_pod("b", "n3", json!({"app": "b"}));
    let zone = "zone";
    let host = "kubernetes.io/hostname";

    check("affinity to an existing pod", &four(), &[&b], near(&[term(json!({"app": "b"}), host)]), "n3");
    check("in its zone, the emptier node", &four(), &[&b], near(&[term(json!({"app": "b"}), zone)]), "n4");
    check("the first of a group", &four(), &[], near(&[term(json!({"app": "a"}), zone)]), "n1");

    let none = "0/4 nodes are available: 4 node(s) didn't match pod affinity rules";
    check("no pod matches the affinity", &four(), &[], near(&[term(json!({"app": "b"}), zone)]), none);
    check("no such label on any node", &four(), &[], near(&[term(json!({"app": "a"}), "rack")]), none);

    let c = bound_pod("c", "n1", json!({"app": "c"}));
    let both = [term(json!({"app": "b"}), zone), term(json!({"app": "c"}), zone)];
    check("one pod must match all terms", &four(), &[&b, &c], near(&both), none);

    let d = bound_pod("d", "n2", json!({"app": "b", "tier": "x"}));
    let both = [term(json!({"app": "b"}), zone), term(json!({"tier": "x"}), host)];
    check("one pod matches both terms", &four(), &[&b, &d], near(&both), "n2");
}

#[test]
fn required_anti_affinity_keeps_pods_apart() {
    let zone = "zone";
    let host = "kubernetes.io/hostname";
    let a1 = bound_pod("a1", "n1", json!({"app": "a"}));
    check("own, by host", &four(), &[&a1], apart(&[term(json!({"app": "a"}), host)]), "n2");
    check("own, by zone", &four(), &[&a1], apart(&[term(json!({"app": "a"}), zone)]), "n3");

    let theirs = with_field(
        bound_pod("b1", "n1", json!({"app": "b"})),
        "/spec/affinity",
        apart(&[term(json!({"app": "a"}), zone)])["affinity"].clone(),
    );
    check("an existing pod's anti-affinity", &four(), &[&theirs], json!({}), "n3");

    let other = with_field(theirs, "/metadata/namespace", json!("e"));
    check("theirs, of another namespace", &four(), &[&other], json!({}), "n2");

    let none = "0/4 nodes are available: 4 node(s) didn't match pod anti-affinity rules";
    let a3 = bound_pod("a3", "n3", json!({"app": "a"}));
    check("nowhere", &four(), &[&a1, &a3], apart(&[term(json!({"app": "a"}), zone)]), none);
}

#[test]
fn affinity_term_selects_pods() {
    let host = "kubernetes.io/hostname";
    let pod_in = |ns: &str, rev: &str| {
        with_field(bound_pod("x", "n1", json!({"app": "a", "rev": rev})), "/metadata/namespace", json!(ns))
    };
    let check = |what: &str, other: Value, extra: Value, kept_away: bool| {
        let mut t = term(json!({"app": "a"}), host);
        extra.as_object().unwrap().iter().for_each(|(k, v)| t[k] = v.clone());
        let nodes: Vec<_> = four().into_iter().take(1).collect();
        let none = "0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules";

        let mut all = view(
            &nodes,
            &[other, with_field(pod("new", "1", apart(&[t])), "/metadata/labels", json!({"app": "a", "rev": "2"}))],
        );
        for (name, team) in [("d", "x"), ("e", "y")] {
            let object = json!({"metadata": {"name": name, "labels": {"team": team}}}).to_string();
            all.apply(&Resource::new("", "v1", "namespaces"), &Key::new("", name), Some(object.as_bytes())).unwrap();
        }

        let mut scheduler = Scheduler::default();
        scheduler.reset(&all);
        let found = scheduler.place(Duration::ZERO, 10, &mut || 0);
        let is_rejected = matches!(&found[0], Decision::Unschedulable { message, .. } if message.starts_with(none));
        assert_eq!(is_rejected, kept_away, "{what}: {found:?}");
    };

    check("own namespace", pod_in("d", "1"), json!({}), true);
    check("another", pod_in("e", "1"), json!({}), false);
    check("another that is named", pod_in("e", "1"), json!({"namespaces": ["e"]}), true);
    check("own is not among the named", pod_in("d", "1"), json!({"namespaces": ["e"]}), false);
    check(
        "by the namespace's labels",
        pod_in("e", "1"),
        json!({"namespaceSelector": {"matchLabels": {"team": "y"}}}),
        true,
    );
    check("not by them", pod_in("d", "1"), json!({"namespaceSelector": {"matchLabels": {"team": "y"}}}), false);
    check(
        "names and labels add up",
        pod_in("d", "1"),
        json!({"namespaces": ["d"], "namespaceSelector": {"matchLabels": {"team": "y"}}}),
        true,
    );
    check("an empty selector means all", pod_in("e", "1"), json!({"namespaceSelector": {}}), true);
    check("no label selector means no pod", pod_in("d", "1"), json!({"labelSelector": null}), false);
    check("same revision", pod_in("d", "2"), json!({"matchLabelKeys": ["rev"]}), true);
    check("another revision", pod_in("d", "1"), json!({"matchLabelKeys": ["rev"]}), false);
    check("of others only: same", pod_in("d", "2"), json!({"mismatchLabelKeys": ["rev"]}), false);
    check("of others only: another", pod_in("d", "1"), json!({"mismatchLabelKeys": ["rev"]}), true);
    check("a key that the pod lacks", pod_in("d", "1"), json!({"matchLabelKeys": ["none"]}), true);
}

#[test]
fn preferred_affinity_ranks_the_nodes() {
    let zone = "zone";
    let host = "kubernetes.io/hostname";
    let preference = |side: &str, weight: i32, t: Value| json!({"affinity": {side: {PREFERRED: [{"weight": weight, "podAffinityTerm": t}]}}});
    let b = bound_pod("b", "n3", json!({"app": "b"}));
    check("preferred affinity", &four(), &[&b], preference("podAffinity", 1, term(json!({"app": "b"}), host)), "n3");

    let a = bound_pod("a", "n1", json!({"app": "a"}));
    check(
        "preferred anti-affinity",
        &four(),
        &[&a, &b],
        preference("podAntiAffinity", 1, term(json!({"app": "a"}), zone)),
        "n4",
    );
    check(
        "a preference is not required",
        &four()[..1],
        &[&a],
        preference("podAntiAffinity", 1, term(json!({"app": "a"}), zone)),
        "n1",
    );

    let carries = |spec: Value| with_field(b.clone(), "/spec/affinity", spec["affinity"].clone());
    check(
        "an existing pod's preference counts",
        &four(),
        &[&carries(preference("podAffinity", 9, term(json!({"app": "a"}), host)))],
        json!({}),
        "n3",
    );
    check(
        "an existing pod's requirement counts as a preference",
        &four(),
        &[&carries(near(&[term(json!({"app": "a"}), host)]))],
        json!({}),
        "n3",
    );

    let away = with_field(
        carries(preference("podAntiAffinity", 9, term(json!({"app": "a"}), zone))),
        "/spec/nodeName",
        json!("n1"),
    );
    check("an existing pod's preferred anti-affinity counts", &four(), &[&away], json!({}), "n3");

    let two = [
        bound_pod("b1", "n2", json!({"app": "b"})),
        bound_pod("b2", "n3", json!({"app": "b"})),
        bound_pod("b3", "n3", json!({"app": "b"})),
    ];
    check(
        "more matching pods weigh more",
        &four(),
        &two.each_ref(),
        preference("podAffinity", 1, term(json!({"app": "b"}), host)),
        "n3",
    );

    let zone_b = json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": ["b"]}]});
    let node_preference = |weight: i32| {
        json!({"affinity": {"nodeAffinity": {PREFERRED: [{"weight": weight, "preference": zone_b}]},
        "podAffinity": {PREFERRED: [{"weight": 5, "podAffinityTerm": term(json!({"app": "a"}), host)}]}}})
    };
    check("preferred node affinity", &four(), &[&a], node_preference(6), "n3");
    check("weights of both sorts are compared", &four(), &[&a], node_preference(4), "n1");
}

#[test]
fn tainted_nodes_need_a_toleration() {
    let tainted = |effect: &str, spec: Value, expected: &str| {
        let mut nodes = four();
        for node in &mut nodes[..3] {
            node["spec"]["taints"] = json!([{"key": "k", "value": "v", "effect": effect}]);
        }
        check(effect, &nodes, &[&bound_pod("b", "n4", json!({}))], spec, expected);
    };

    let tolerates = json!({"tolerations": [{"key": "k", "operator": "Equal", "value": "v"}]});
    tainted("NoSchedule", json!({}), "n4");
    tainted("NoExecute", json!({}), "n4");
    tainted("PreferNoSchedule", json!({}), "n4");
    tainted("NoSchedule", tolerates.clone(), "n1");
    tainted("PreferNoSchedule", tolerates, "n1");

    let mut nodes = four();
    nodes.iter_mut().for_each(|n| n["spec"]["taints"] = json!([{"key": "k", "effect": "PreferNoSchedule"}]));
    check("a soft taint does not block", &nodes, &[], json!({}), "n1");
}

#[test]
fn spread_constraints_limit_the_skew() {
    let spread = |extra: Value| {
        let mut s = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "a"}}});
        extra.as_object().unwrap().iter().for_each(|(k, v)| s[k] = v.clone());
        json!({"topologySpreadConstraints": [s]})
    };

    let a1 = bound_pod("a1", "n1", json!({"app": "a", "rev": "1"}));
    let soft = json!({"whenUnsatisfiable": "ScheduleAnyway"});
    check("the other zone", &four(), &[&a1], spread(json!({})), "n3");

    let terminating = with_field(a1.clone(), "/metadata/deletionTimestamp", json!("2020-01-01T00:00:00Z"));
    check("terminating pods are not counted", &four(), &[&terminating], spread(json!({})), "n2");

    let elsewhere = with_field(a1.clone(), "/metadata/namespace", json!("e"));
    check("nor does another namespace", &four(), &[&elsewhere], spread(json!({})), "n2");
    check("only the same revision counts", &four(), &[&a1], spread(json!({"matchLabelKeys": ["rev"]})), "n2");
    check("soft: the other zone is better", &four(), &[&a1], spread(soft.clone()), "n3");
    check("soft: the skew may be exceeded", &four()[..2], &[&a1], spread(soft), "n2");

    let full = "0/2 nodes are available: 2 node(s) didn't match pod topology spread constraints";
    check("too few zones", &four()[..2], &[&a1], spread(json!({"minDomains": 2})), full);

    let mut nodes = four();
    nodes[3]["metadata"]["labels"].as_object_mut().unwrap().remove("zone");
    nodes[2]["metadata"]["labels"].as_object_mut().unwrap().remove("zone");
    check("nodes without the label get no pods", &nodes[1..], &[], spread(json!({})), "n2");
    check(
        "soft: they come last",
        &nodes[1..],
        &[&a1, &bound_pod("x", "n2", json!({}))],
        spread(json!({"whenUnsatisfiable": "ScheduleAnyway"})),
        "n2",
    );

    // Zone b exists, but the pod cannot be placed there.
    let only_a = |policy: &str| {
        let mut spec = spread(json!({"nodeAffinityPolicy": policy}));
        spec["nodeSelector"] = json!({"zone": "a"});
        spec
    };
    check("zones out of reach do not count", &four(), &[&a1], only_a("Honor"), "n2");
    let mixed = "0/4 nodes are available: 2 node(s) didn't match Pod's node affinity/selector, 2 node(s) didn't match pod topology spread constraints";
    check("unless the policy includes them", &four(), &[&a1], only_a("Ignore"), mixed);

    let mut nodes = four();
    nodes[2..].iter_mut().for_each(|n| n["spec"]["taints"] = json!([{"key": "k", "effect": "NoSchedule"}]));
    check(
        "tainted zones do not count where taints are honored",
        &nodes,
        &[&a1],
        spread(json!({"nodeTaintsPolicy": "Honor"})),
        "n2",
    );
    let mixed = "0/4 nodes are available: 2 node(s) didn't match pod topology spread constraints, 2 node(s) had untolerated taint(s)";
    check("by default they do", &nodes, &[&a1], spread(json!({})), mixed);
}

#[test]
fn pods_of_a_daemon_find_their_node() {
    let named = |name: &str| {
        let fields = json!([{"key": "metadata.name", "operator": "In", "values": [name]}]);
        json!({"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchFields": fields}]}}}})
    };

    check("that node", &four(), &[], named("n3"), "n3");
    check(
        "no such node",
        &four(),
        &[],
        named("n9"),
        "0/4 nodes are available: 4 node(s) didn't match Pod's node affinity/selector",
    );
}

/// Racks are a fine-grained key, so a placement on one node must update the ranking of the others in its rack.
#[test]
fn equal_pods_keep_apart_by_rack() {
    let racks = (1..=9).map(|i| {
        let mut node = node(&format!("n{i}"), "4", json!({}));
        node["metadata"]["labels"]["rack"] = format!("r{}", (i - 1) / 3).into();
        node
    });
    let racks: Vec<_> = racks.collect();
    let pods: Vec<_> =
        (0..4).map(|i| pod(&format!("p{i}"), "100m", apart(&[term(json!({"app": "a"}), "rack")]))).collect();

    let placed = place(&racks, &pods);
    assert_eq!(placed[..3], ["n1", "n4", "n7"]);
    assert!(placed[3].contains("9 node(s) didn't match pod anti-affinity rules"), "{}", placed[3]);
}
