//! Tests that incremental NetworkPolicy and peer IP updates to agents match a full recomputation.

use super::tests::{Agent, World};
use super::*;
use skiff_json::{Value, json};
use skiff_objects::network_policy::{Namespaces, Selection, matches};
use std::collections::BTreeMap;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The addresses that a selection matches, by a full scan.
fn matching_addresses(view: &View, selection: &Selection) -> BTreeSet<String> {
    let mut addresses = BTreeSet::new();
    for (key, pod) in view.pods.iter().filter(|(_, pod)| matches(&selection.pods, &pod.labels)) {
        let nothing = BTreeMap::new();
        let labels = view.namespaces.get(&Key::new("", &*key.namespace)).and_then(|n| n.metadata.labels.as_ref());
        let namespace = match &selection.namespaces {
            Namespaces::One(name) => *name == key.namespace,
            Namespaces::Labelled(selector) => matches(selector, labels.unwrap_or(&nothing)),
        };
        let Some(ip) = pod.ip.as_ref().filter(|_| namespace && pod.node.is_some() && !pod.is_finished()) else {
            continue;
        };
        if pod.spec.host_network {
            continue;
        }
        match &selection.port {
            None => drop(addresses.insert(ip.to_string())),
            Some((_, name)) => {
                let ports = pod.spec.containers.iter().flat_map(|c| &c.ports).filter(|p| p.name.as_ref() == Some(name));
                addresses.extend(ports.map(|port| format!("{ip}:{}", port.container_port)));
            }
        }
    }

    addresses
}

/// The policies that select a node's pods, and the addresses of their peers.
fn expected_state(view: &View, node: &str) -> (BTreeSet<String>, BTreeMap<String, BTreeSet<String>>) {
    let isolating = view.network_policies.iter().filter(|(key, policy)| {
        let selected = |(pod_key, pod): (&Key, &Arc<Pod>)| {
            pod_key.namespace == key.namespace && !pod.spec.host_network && policy.compiled.selects(&pod.labels)
        };
        view.pods_on(node).any(selected)
    });

    let mut policies = BTreeSet::new();
    let mut groups = BTreeMap::new();
    for (key, policy) in isolating {
        policies.insert(format!("{key} {}", policy.packed.identity.resource_version));
        for selection in policy.compiled.selections() {
            groups.insert(selection.id().to_owned(), matching_addresses(view, &selection));
        }
    }

    groups.retain(|_, members| !members.is_empty());
    (policies, groups)
}

fn known(agent: &Agent) -> (BTreeSet<String>, BTreeMap<String, BTreeSet<String>>) {
    let (mut policies, mut groups) = (BTreeSet::new(), BTreeMap::<String, BTreeSet<String>>::new());
    for ((resource, namespace, name), json) in &agent.knows {
        let json: Value = skiff_json::from_str(json).unwrap();
        if *resource == POLICIES {
            let version = json["metadata"]["resourceVersion"].as_str().unwrap();
            policies.insert(format!("{namespace}/{name} {version}"));
        } else if *resource == "peers" && !name.is_empty() {
            let members = skiff_json::from_value::<BTreeSet<String>>(json).unwrap();
            groups.entry(namespace.clone()).or_default().extend(members);
        }
    }
    (policies, groups)
}

fn check_isolation_facts(agent: &Agent, view: &View) {
    let mut rebuilt = isolation::Isolation::default();
    let facts = view.network_policies.iter().flat_map(|(key, _)| rebuilt.sync(view, POLICIES, key));
    let expected: BTreeMap<_, _> = facts.filter_map(|(key, fact)| Some((key, fact?.json.to_vec()))).collect();

    let known = agent.knows.iter().filter(|((resource, ..), _)| *resource == skiff_routing::isolation::RESOURCE);
    let known = known.map(|((_, namespace, name), json)| (Key::new(namespace, name), json.as_bytes().to_vec()));
    assert_eq!(known.collect::<BTreeMap<_, _>>(), expected);
}

fn policy(random_below: &mut dyn FnMut(u64) -> u64) -> Value {
    let labels = |random_below: &mut dyn FnMut(u64) -> u64| match random_below(3) {
        0 => json!({}),
        n => json!({"matchLabels": {"l": n.to_string()}}),
    };
    let mut peer = json!({});
    if random_below(2) == 0 {
        peer["namespaceSelector"] = labels(random_below);
    }
    if random_below(3) > 0 || peer == json!({}) {
        peer["podSelector"] = labels(random_below);
    }

    let ports = [json!([]), json!([{"port": 80}]), json!([{"port": "http"}])][random_below(3) as usize].clone();
    let peers = if random_below(5) == 0 { json!([]) } else { json!([peer]) };
    let types = [json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])][random_below(3) as usize].clone();
    json!({"spec": {"podSelector": labels(random_below), "policyTypes": types,
        "ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}]}})
}

fn pod(random_below: &mut dyn FnMut(u64) -> u64) -> Value {
    let node = ["", "n1", "n2", "n3"][random_below(4) as usize];
    let ip = if node.is_empty() || random_below(4) == 0 {
        String::new()
    } else {
        format!("10.42.{}.{}", &node[1..], random_below(9))
    };
    let ports = json!([{"name": "http", "containerPort": 8000 + random_below(2)}]);
    json!({"metadata": {"labels": {"l": random_below(3).to_string()}, "uid": format!("u{}", random_below(50))},
        "spec": {"nodeName": node, "hostNetwork": random_below(8) == 0, "containers": [{"name": "c", "ports": ports}]},
        "status": {"podIP": ip, "phase": if random_below(8) == 0 { "Failed" } else { "Running" }}})
}

/// After any sequence of changes, an agent has exactly its pods' policies and their peers.
#[test]
fn agents_have_exactly_their_policies() {
    for seed in 1..20_u64 {
        let mut random = skiff_test_support::Random::new(seed);
        let mut random_below = |end| random.below(end);
        let mut world = World::new();
        NODES.iter().for_each(|node| drop(world.change("nodes", "", node, json!({}))));
        let mut agents: Vec<Agent> = NODES.iter().map(|_| Agent::default()).collect();

        for step in 0..300 {
            let namespace = ["a", "b"][random_below(2) as usize];
            let gone = random_below(4) == 0;
            let or_gone = |object: Value| if gone { Value::Null } else { object };
            let name = random_below(6).to_string();
            match random_below(6) {
                0..=2 => drop(world.change("pods", namespace, &name, or_gone(pod(&mut random_below)))),
                3 | 4 => drop(world.change(POLICIES, namespace, &name, or_gone(policy(&mut random_below)))),
                _ => {
                    let labels = json!({"metadata": {"labels": {"l": random_below(3).to_string()}}});
                    world.change("namespaces", "", namespace, labels);
                }
            }

            if random_below(80) == 0 {
                world.reset();
            }

            let index = random_below(3) as usize;
            if random_below(2) == 0 {
                agents[index].ask(&world, NODES[index]);
                assert_eq!(
                    known(&agents[index]),
                    expected_state(&world.view, NODES[index]),
                    "seed {seed}, step {step}"
                );
                check_isolation_facts(&agents[index], &world.view);
            }
            if random_below(50) == 0 {
                agents[index] = Agent::default();
            }
        }
    }
}

/// A new peer only updates one part, for the nodes that need it. Other nodes get the facts for their
/// destination filters by the rate-limited broadcast, and only for namespaces that have a policy.
#[test]
fn new_peer_wakes_only_affected_nodes() {
    let mut world = World::new();
    NODES.iter().for_each(|node| drop(world.change("nodes", "", node, json!({}))));
    let pod = |node: &str, ip: &str, app: &str| json!({"metadata": {"labels": {"app": app}}, "spec": {"nodeName": node, "containers": []}, "status": {"podIP": ip}});
    let nodes = |names: &[&str]| WakeSet { everyone: false, nodes: names.iter().map(|n| (*n).to_owned()).collect() };
    let broadcast = |names: &[&str]| WakeSet { everyone: true, ..nodes(names) };

    assert_eq!(world.change("pods", "a", "db", pod("n1", "10.42.1.2", "db")), nodes(&["n1"]));

    let web = json!([{"from": [{"podSelector": {"matchLabels": {"app": "web"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "db"}}, "policyTypes": ["Ingress"], "ingress": web});
    assert_eq!(world.change(POLICIES, "a", "p", json!({"spec": spec})), broadcast(&["n1"]));

    for n in 0..20 {
        world.change("pods", "a", &format!("web{n}"), pod("n2", &format!("10.42.2.{n}"), "web"));
    }
    let mut agent = Agent::default();
    agent.ask(&world, "n1");
    let before = agent.received;

    assert_eq!(world.change("pods", "a", "web20", pod("n3", "10.42.3.2", "web")), broadcast(&["n1", "n3"]));
    assert_eq!(world.change("pods", "b", "web", pod("n3", "10.42.3.3", "web")), nodes(&["n3"]));
    assert_eq!(world.change("pods", "a", "other", pod("n3", "10.42.3.4", "other")), broadcast(&["n3"]));
    agent.ask(&world, "n1");
    assert_eq!(agent.received - before, 3, "one part of the group, and a fact for each new pod");
    assert_eq!(known(&agent), expected_state(&world.view, "n1"));

    assert_eq!(world.change(POLICIES, "a", "p", Value::Null), broadcast(&["n1"]));
    assert_eq!(world.change("pods", "a", "web20", pod("n3", "10.42.3.9", "web")), nodes(&["n3"]));
}
