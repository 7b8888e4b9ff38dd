//! Tests that every port and host has one owner, and that a loser keeps the rest.

use super::LoadBalancers;
use super::gateway::parts;
use super::gateway_tests::{gateway, listener, put, store, world};
use super::ports::{Holder, PortTable, entries, port_of};
use super::sites::sites;
use super::tests::{node, own_ingress, service};
use crate::Action;
use crate::testing::{World, merge, object};
use skiff_json::{Value, json};
use skiff_routing::Part;
use skiff_routing::ownership::SHARE_WITH;
use skiff_routing::ports::SPLITS_PORTS;
use skiff_test_support::Random;
use skiff_types::meta::list_at;
use skiff_view::Key;
use std::collections::BTreeMap;

fn with_ports(name: &str, second: u8, numbers: &[i32]) -> Value {
    let mut balancer = service(name, second, 0, &[]);
    let entry = |port: &i32| json!({"port": port, "protocol": "TCP", "nodePort": 30000 + port % 1000});
    balancer["spec"]["ports"] = numbers.iter().map(entry).collect();
    balancer
}

fn settle(world: &mut World) {
    for action in world.plan(&LoadBalancers, "ports").actions {
        if let Action::Update { object, .. } = action {
            world.put(object);
        }
    }
}

/// The ports that the nodes forward to each Service.
fn served(world: &World) -> Vec<(i64, String)> {
    let mut served = Vec::new();
    for (key, service) in world.view.services.iter() {
        let service = skiff_json::to_value(&**service).unwrap();
        let first = list_at(&service, &["status", "loadBalancer", "ingress"]).first().unwrap_or(&Value::Null);
        let granted = list_at(first, &["ports"]).iter().filter(|port| port["error"].is_null());
        served.extend(granted.map(|port| (port["port"].as_i64().unwrap(), key.name.clone())));
    }
    served
}

fn agent(version: &str, annotation: &str) -> Value {
    let info = ["architecture", "bootID", "kernelVersion", "kubeProxyVersion", "kubeletVersion", "machineID"];
    let mut info: Value =
        info.into_iter().chain(["operatingSystem", "osImage", "systemUUID"]).map(|key| (key, "")).collect();
    info["containerRuntimeVersion"] = version.into();
    json!({"metadata": {"annotations": {SPLITS_PORTS: annotation}}, "status": {"nodeInfo": info}})
}

#[test]
fn a_taken_port_moves_alone_unless_a_node_is_older() {
    for (version, expected) in [("skiff://new", vec![(3000, "git".to_owned())]), ("skiff://0.5.0", vec![])] {
        let mut world = World::of([node(1, agent(version, "skiff://new")), with_ports("git", 1, &[22, 3000])]);
        settle(&mut world);
        assert_eq!(served(&world), expected, "{version}");

        let sites = sites(&world.view);
        assert_eq!(sites[&Key::new("d", "service/git:22")].address, "192.0.2.1:30022");
        assert_eq!(sites[&Key::new("d", "service/git:3000")].detour.is_none(), !expected.is_empty());
    }
}

#[test]
fn no_sequence_of_edits_gives_a_port_two_owners_or_takes_one_away() {
    for seed in 0..50 {
        let mut random = Random::new(seed);
        let mut world = World::of([node(1, json!({}))]);

        for step in 0..20 {
            let before = served(&world);
            let name = format!("s{}", random.below(4));
            let numbers: Vec<_> = [22, 81, 82, 83].into_iter().filter(|_| random.below(2) == 0).collect();
            let mut edited = with_ports(&name, random.below(9) as u8, &[&numbers[..], &[90 + step]].concat());
            if let Some(stored) = world.view.services.get(&Key::new("d", &name)) {
                edited["status"] = skiff_json::to_value(&stored.status).unwrap();
            }
            world.put(edited);
            settle(&mut world);

            let after = served(&world);
            let owners: BTreeMap<_, _> = after.iter().cloned().collect();
            assert_eq!(owners.len(), after.len(), "seed {seed}: {after:?}");
            assert!(!owners.contains_key(&22), "seed {seed}");

            for (port, owner) in before {
                let stored = world.view.services.get(&Key::new("d", &owner)).unwrap();
                let is_wanted = entries(stored).iter().any(|entry| i64::from(port_of(entry).1) == port);
                assert!(!is_wanted || owners[&port] == owner, "seed {seed}: {owner} has lost {port}");
            }
        }
    }
}

#[test]
fn a_second_owner_in_a_status_loses_the_port() {
    let at = ["192.0.2.1"];
    let mut world = World::of([node(1, json!({})), service("first", 1, 81, &at), service("planted", 2, 81, &at)]);
    assert_eq!(
        PortTable::established(&world.view).holder(&("TCP".into(), 81)),
        Some(Holder::Service(Key::new("d", "first")))
    );

    settle(&mut world);
    assert_eq!(served(&world), [(81, "first".to_owned())]);
}

fn route(world: &mut World, key: &str, second: u8, spec: Value) {
    let mut route = json!({"rules": [{"backendRefs": [{"name": "web", "port": 80}]}]});
    merge(&mut route, spec);
    put(world, "httproutes", key, second, route);
}

#[test]
fn a_host_port_of_another_namespace_is_an_obstacle_of_the_sites_that_it_takes() {
    // The pod's namespace, port, address and nodes, and whether each site has an obstacle and still serves anyone.
    let unharmed = (false, true);
    for (namespace, port, ip, nodes, of_ingress, of_gateway) in [
        ("e", 8088, "", &[1, 2][..], unharmed, (true, false)),
        ("e", 8088, "", &[1], unharmed, (true, true)),
        ("e", 80, "", &[1, 2], (true, false), unharmed),
        ("e", 80, "", &[2], (true, true), unharmed),
        ("e", 443, "", &[1, 2], unharmed, unharmed),
        ("e", 80, "127.0.0.1", &[1, 2], unharmed, unharmed),
        ("d", 80, "", &[1, 2], unharmed, unharmed),
    ] {
        let mut world = world();
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        for object in own_ingress(json!({"spec": {"rules": [{"host": "i.x"}], "defaultBackend": backend}})) {
            world.put(object);
        }
        gateway(&mut world, "d/g", 1, &[listener(json!({"port": 8088, "hostname": "g.x"}))]);
        route(&mut world, "d/r", 1, json!({"parentRefs": [{"name": "g"}]}));

        for number in nodes {
            let containers = json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": port, "hostIP": ip}]}]);
            let rest = json!({"spec": {"nodeName": format!("n{number}"), "containers": containers},
                "status": {"podIP": "10.42.0.2", "podIPs": [{"ip": "10.42.0.2"}]}});
            world.put(object("v1", "Pod", &format!("{namespace}/p{number}"), rest));
        }

        let sites = sites(&world.view);
        let found = ["i.x", "g.x"].map(|host| &sites[&Key::new("d", host)]);
        let states = found.map(|site| (site.obstacle.is_some(), site.has_open_rule));
        assert_eq!(states, [of_ingress, of_gateway], "{namespace} {port} {ip} {nodes:?}");

        for obstacle in found.iter().filter_map(|site| site.obstacle.as_ref()) {
            assert!(obstacle.redacted.as_ref().unwrap().contains("pods of another namespace"), "{obstacle:?}");
        }
    }
}

fn listener_count(world: &World, namespace: &str) -> usize {
    let parts = parts(&world.view);
    parts.iter().filter(|(key, _)| key.namespace == namespace).map(|(_, part)| part.listeners().len()).sum()
}

#[test]
fn a_namespace_gets_a_share_of_the_gateway_ports_and_keeps_what_it_had() {
    for (was_accepted, expected) in [(false, 128), (true, 200)] {
        let mut world = world();
        let names = (0..200).map(|index| format!("l{index}"));
        let listeners: Vec<_> =
            names.clone().zip(20000..).map(|(name, port)| listener(json!({"name": name, "port": port}))).collect();
        gateway(&mut world, "e/many", 1, &listeners);

        if was_accepted {
            let mut stored = world.view.gateways.get(&Key::new("e", "many")).unwrap().json.clone();
            let status = |name| json!({"name": name, "conditions": [{"type": "Accepted", "status": "True"}]});
            stored["status"]["listeners"] = names.map(status).collect();
            store(&mut world, "gateways", &stored);
        }
        gateway(&mut world, "d/late", 2, &[listener(json!({"port": 8088}))]);

        assert_eq!(["e", "d"].map(|namespace| listener_count(&world, namespace)), [expected, 1]);
    }
}

#[test]
fn no_route_serves_the_host_of_a_third_namespace() {
    // The namespace `d` owns a.x. The listener's host, the route with its hosts, the guests, and what is served.
    for (listener_host, key, hosts, guests, expected) in [
        ("a.x", "e/r", &[][..], "", &[][..]),
        ("", "e/r", &["a.x", "b.x"], "", &["b.x"]),
        ("*.x", "e/r", &["a.x"], "", &[]),
        ("a.x", "e/r", &[], "c, e", &["a.x"]),
        ("a.x", "d/r", &[], "", &["a.x"]),
    ] {
        let mut world = world();
        let owner = json!({"metadata": {"annotations": {SHARE_WITH: guests}}, "spec": {"rules": [{"host": "a.x"}]}});
        for object in own_ingress(owner) {
            world.put(object);
        }

        let open = json!({"port": 8088, "hostname": listener_host, "allowedRoutes": {"namespaces": {"from": "All"}}});
        gateway(&mut world, "e/g", 5, &[listener(open)]);
        route(&mut world, key, 5, json!({"parentRefs": [{"namespace": "e", "name": "g"}], "hostnames": hosts}));

        let parts = parts(&world.view);
        let attachments = parts.values().filter_map(Part::route).flat_map(|route| &route.attachments);
        let served: Vec<_> = attachments.flat_map(|attachment| &attachment.hosts).collect();
        assert_eq!(served, expected, "{listener_host} {key} {hosts:?}");
        assert_eq!(super::unserved(&world.view).is_empty(), expected == ["a.x"]);
    }
}

#[test]
fn an_ingress_under_the_wildcard_of_an_older_gateway_is_down() {
    for (key, port, second, is_taken) in
        [("e/g", 80, 1, true), ("e/g", 8088, 1, false), ("d/g", 80, 1, false), ("e/g", 80, 9, false)]
    {
        let mut world = world();
        let created = json!({"creationTimestamp": "1970-01-01T00:00:05Z"});
        for object in own_ingress(json!({"metadata": created, "spec": {"rules": [{"host": "a.x"}]}})) {
            world.put(object);
        }
        gateway(&mut world, key, second, &[listener(json!({"port": port, "hostname": "*.x"}))]);

        assert_eq!(sites(&world.view)[&Key::new("d", "a.x")].obstacle.is_some(), is_taken, "{key} {port} {second}");
        let rivals = super::new_sites::rivals(&world.view, &["new.x".into()], "d");
        assert_eq!(rivals[0].is_some(), key == "e/g" && port == 80, "{key} {port}");
    }
}

#[test]
fn a_node_port_precedes_a_host_port() {
    let world = World::of([with_ports("git", 1, &[22])]);
    let holder = |port| PortTable::established(&world.view).service_at(("TCP".into(), port)).map(|found| found.holder);
    assert_eq!([holder(30022), holder(30023)], [Some(Holder::Service(Key::new("d", "git"))), None]);
}

#[test]
fn gateways_on_different_nodes_do_not_conflict() {
    for (second_address, version, expected) in [
        ("192.0.2.2", "skiff://new", 2),
        ("192.0.2.2", "skiff://0.5.0", 1),
        ("192.0.2.1", "skiff://new", 1),
        ("192.0.2.200", "skiff://new", 1),
    ] {
        let mut world = world();
        world.put(node(2, agent(version, "skiff://new")));
        for (name, address) in [("public", "192.0.2.1"), ("second", second_address)] {
            let listeners = [listener(json!({"hostname": "a.x"}))];
            let spec = json!({"gatewayClassName": "c", "addresses": [{"value": address}], "listeners": listeners});
            put(&mut world, "gateways", &format!("d/{name}"), 1, spec);
            route(&mut world, &format!("d/{name}"), 1, json!({"parentRefs": [{"name": name}]}));
        }
        assert_eq!(listener_count(&world, "d"), expected, "{second_address} {version}");

        let parts = parts(&world.view);
        let on_first: Vec<_> =
            parts.values().map(|part| part.without(|ips| ips[0].to_string() != "192.0.2.1")).collect();
        let routes = on_first.iter().filter_map(|part| part.route()).filter(|route| !route.attachments.is_empty());
        assert_eq!(routes.count(), 1);
    }
}
