//! Table tests for the allocation of nodes' listening ports to `LoadBalancer` Services and Ingresses, and the resulting
//! statuses and events.

use super::{Ingresses, LoadBalancers};
use crate::Controller;
use crate::testing::{World, check, merge, object};
use skiff_json::{Value, json};
use skiff_objects::ingress;
use skiff_routing::ownership::{CLAIMED_AT, SHARE_WITH};

/// A node that is ready at 192.0.2.N, and serves Ingresses.
pub(super) fn node(n: u8, rest: Value) -> Value {
    let condition = |kind: &str| json!({"type": kind, "status": "True"});
    let mut node = object(
        "v1",
        "Node",
        &format!("n{n}"),
        json!({
            "metadata": {"annotations": {ingress::PORTS: "80,443"}},
            "status": {
                "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{n}")}],
                "conditions": [condition("Ready"), condition(ingress::READY)],
            },
        }),
    );
    merge(&mut node, rest);
    node
}

fn entry(ip: &str, port: i32) -> Value {
    json!({"ip": ip, "ipMode": "VIP", "ports": [{"port": port, "protocol": "TCP"}]})
}

/// A Service created at `second`. `at` lists the addresses already in its status.
pub(super) fn service(name: &str, second: u8, port: i32, at: &[&str]) -> Value {
    let at: Vec<_> = at.iter().map(|ip| entry(ip, port)).collect();
    object(
        "v1",
        "Service",
        name,
        json!({
            "metadata": {"creationTimestamp": format!("1970-01-01T00:00:{second:02}Z")},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.1", "ports": [{"port": port, "protocol": "TCP"}]},
            "status": {"loadBalancer": {"ingress": at}},
        }),
    )
}

pub(super) fn own_ingress(rest: Value) -> [Value; 2] {
    let class =
        object("networking.k8s.io/v1", "IngressClass", "skiff", json!({"spec": {"controller": ingress::CONTROLLER}}));
    let mut own = object("networking.k8s.io/v1", "Ingress", "i", json!({"spec": {"ingressClassName": "skiff"}}));
    merge(&mut own, rest);
    [class, own]
}

fn address_update(service: &str, ips: &[&str], port: i32) -> String {
    let entries: Vec<_> = ips.iter().map(|ip| entry(ip, port)).collect();
    format!("update services d/{service}/status status.loadBalancer.ingress={}", json!(entries))
}

fn assert_balancer_plan(what: &str, objects: Vec<Value>, expected: &[&str]) {
    check(what, &World::of(objects), &LoadBalancers, "ports", expected);
}

#[test]
fn service_lists_every_serving_node() {
    let no = |kind: &str| json!({"status": {"conditions": [{"type": kind, "status": "False"}]}});
    let excluded = json!({"metadata": {"labels": {ingress::EXCLUDED: ""}}});
    let both = address_update("web", &["192.0.2.1", "192.0.2.2"], 8080);
    let nodes = || vec![node(2, json!({})), node(1, json!({})), node(3, no("Ready")), node(4, excluded.clone())];

    assert_balancer_plan("two of four", [nodes(), vec![service("web", 0, 8080, &[])]].concat(), &[&both]);
    assert_balancer_plan(
        "the status is up to date",
        [nodes(), vec![service("web", 0, 8080, &["192.0.2.1", "192.0.2.2"])]].concat(),
        &[],
    );

    let mut other = service("web", 0, 8080, &[]);
    other["spec"]["loadBalancerClass"] = "example.com/other".into();
    assert_balancer_plan("of another class", [nodes(), vec![other]].concat(), &[]);

    let closed = vec![node(1, excluded.clone()), service("web", 0, 8080, &["192.0.2.1"])];
    assert_balancer_plan("no node should receive traffic", closed, &["update services d/web/status status-"]);

    let lost = World::of([nodes(), vec![service("web", 0, 8080, &["192.0.2.1", "192.0.2.2"])]].concat());
    check(
        "a node is lost",
        &lost.with_lost_nodes(&["n2"]),
        &LoadBalancers,
        "ports",
        &[&address_update("web", &["192.0.2.1"], 8080)],
    );

    let lost = World::of([nodes(), vec![service("web", 0, 8080, &["192.0.2.1", "192.0.2.2"])]].concat());
    check("most are silent", &lost.with_lost_nodes(&["n1", "n2", "n3"]), &LoadBalancers, "ports", &[]);
}

fn addresses_by(manager: &str, mut object: Value) -> Value {
    let fields = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});
    object["metadata"]["managedFields"] = json!([{"manager": manager, "subresource": "status", "fieldsV1": fields}]);
    object
}

#[test]
fn a_service_of_another_load_balancer_keeps_its_address_and_holds_no_port() {
    let foreign = addresses_by("kube-vip", service("a", 1, 80, &["192.0.2.77"]));
    let objects = vec![node(1, json!({})), foreign.clone(), service("b", 2, 80, &[])];
    assert_balancer_plan("the same port", objects, &[&address_update("b", &["192.0.2.1"], 80)]);

    let mut world = World::of([node(1, json!({})), foreign, service("b", 2, 80, &["192.0.2.1"])]);
    world.view.disabled.load_balancer = true;
    check("disabled", &world, &LoadBalancers, "ports", &["update services d/b/status status-"]);
}

#[test]
fn the_class_decides_who_writes_the_address_of_an_ingress() {
    let own = skiff_view::CONTROLLER_MANAGER;
    for (class_name, manager, is_written) in [
        (Some("skiff"), "nginx", true),
        (None, "nginx", false),
        (None, own, true),
        (Some("nginx"), "nginx", false),
        (Some("nginx"), own, true),
    ] {
        let [mut class, mut site] =
            own_ingress(json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.77"}]}}}));
        skiff_types::meta::set_annotation(&mut class, ingress::DEFAULT, "true");
        site["spec"]["ingressClassName"] = json!(class_name);

        let plan = planned(vec![node(1, json!({})), class, addresses_by(manager, site)], &Ingresses, "d/i");
        assert_eq!(plan.contains("update ingresses"), is_written, "{class_name:?} {manager}: {plan}");
    }
}

#[test]
fn local_traffic_policy_lists_only_nodes_with_pods() {
    let endpoint =
        |node: &str, ready: bool| json!({"addresses": ["10.42.0.2"], "nodeName": node, "conditions": {"ready": ready}});
    let objects = |at: &[&str], ready: bool| {
        let mut web = service("web", 0, 8080, at);
        web["spec"]["externalTrafficPolicy"] = "Local".into();
        let rest = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4", "ports": [],
            "endpoints": [endpoint("n1", false), endpoint("n2", ready)],
        });
        let slice = object("discovery.k8s.io/v1", "EndpointSlice", "web-1", rest);
        vec![node(1, json!({})), node(2, json!({})), web, slice]
    };

    assert_balancer_plan(
        "one has a pod that is ready",
        objects(&[], true),
        &[&address_update("web", &["192.0.2.2"], 8080)],
    );
    assert_balancer_plan("temporarily no node, and the port stays reserved", objects(&["192.0.2.2"], false), &[]);
}

#[test]
fn a_port_has_one_owner() {
    let port_taken = |name: &str, port: i32, by: &str| {
        format!(
            "warning Service d/{name} PortTaken: port {port}/TCP of the nodes is taken by {by}; the Service stays pending until the port is free or you change it"
        )
    };
    let at = ["192.0.2.1"];
    let ready_node = || node(1, json!({}));
    let second = port_taken("b", 80, "the Service d/a");

    assert_balancer_plan(
        "the older gets it",
        vec![ready_node(), service("b", 2, 80, &[]), service("a", 1, 80, &[])],
        &[&address_update("a", &at, 80), &second],
    );

    let first = port_taken("a", 80, "the Service d/b");
    assert_balancer_plan(
        "the current holder retains it",
        vec![ready_node(), service("b", 2, 80, &at), service("a", 1, 80, &[])],
        &[&first],
    );

    let mut moved = service("a", 1, 81, &at);
    moved["spec"]["ports"][0]["port"] = 80.into();
    let gone = "update services d/a/status status-";
    assert_balancer_plan(
        "one that wants another port loses its own",
        vec![ready_node(), service("b", 2, 80, &at), moved],
        &[&first, gone],
    );

    assert_balancer_plan(
        "the SSH port",
        vec![ready_node(), service("a", 1, 22, &[])],
        &[&port_taken("a", 22, "SSH on the nodes")],
    );
    assert_balancer_plan(
        "node ports",
        vec![ready_node(), service("a", 1, 30001, &[])],
        &[&port_taken("a", 30001, "the range of node ports")],
    );

    let mut media = service("a", 1, 32400, &[]);
    media["spec"]["ports"][0]["nodePort"] = 32400.into();
    assert_balancer_plan("its own node port", vec![ready_node(), media], &[&address_update("a", &at, 32400)]);

    let [class, own] = own_ingress(json!({}));
    let ingresses = port_taken("a", 80, "the cluster's Ingresses");
    assert_balancer_plan(
        "Ingresses",
        vec![ready_node(), class.clone(), own.clone(), service("a", 1, 80, &[])],
        &[&ingresses],
    );
    assert_balancer_plan("it was there first", vec![ready_node(), class, own, service("a", 1, 80, &at)], &[]);

    let pods = port_taken("a", 9100, "pods of the namespace d");
    assert_balancer_plan("a pod", vec![ready_node(), pod_at(9100), service("a", 1, 9100, &[])], &[&pods]);
    assert_balancer_plan(
        "it was there before the pod",
        vec![ready_node(), pod_at(9100), service("a", 1, 9100, &at)],
        &[],
    );
}

/// A pod with a `hostPort`.
fn pod_at(port: i32) -> Value {
    let containers = json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": port}]}]);
    object("v1", "Pod", "p", json!({"spec": {"nodeName": "n1", "containers": containers}}))
}

#[test]
fn freed_port_enqueues_waiting_objects() {
    let check = |what: &str, controller: &dyn Controller, objects: Vec<Value>, changed: Value, expected: &str| {
        let mut world = World::of(objects);
        let change = match changed["kind"].as_str() {
            Some("Pod") => world.remove(&changed),
            _ => world.put(changed),
        };
        assert_eq!(world.affected_keys(controller, &change), expected, "{what}");
    };

    let service_at = |at: &[&str]| vec![pod_at(9100), service("a", 1, 9100, at)];
    check("a pod was deleted", &LoadBalancers, service_at(&[]), pod_at(9100), "ports");
    check("a pod was deleted, no Service is pending", &LoadBalancers, service_at(&["192.0.2.1"]), pod_at(9100), "");

    let inside = || object("v1", "Service", "web", json!({"spec": {"type": "ClusterIP"}}));
    let known = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    check("a Service gave up its port", &Ingresses, own_ingress(json!({})).into(), inside(), "d/i");
    check("the Ingress has an address", &Ingresses, own_ingress(known).into(), inside(), "");
}

#[test]
fn reports_host_owned_by_another_namespace() {
    let rules = json!({"spec": {"ingressClassName": "skiff", "rules": [{"host": "a.example"}]}});
    let [class, own] = own_ingress(rules.clone());
    let mut second = object("networking.k8s.io/v1", "Ingress", "other/j", rules);
    second["metadata"]["creationTimestamp"] = "1970-01-01T00:00:09Z".into();
    let world = World::of([node(1, json!({})), class, own, second]);

    let address_update =
        |key: &str| format!(r#"update ingresses {key}/status status.loadBalancer.ingress=[{{"ip":"192.0.2.1"}}]"#);
    let taken = "warning Ingress other/j HostTaken: a.example belongs to another namespace, which claimed it first: these rules are not served unless its Ingress lists this namespace in ingress.skiff.dev/share-hosts-with";
    check("the second", &world, &Ingresses, "other/j", &[taken, &address_update("other/j")]);
    check("the first", &world, &Ingresses, "d/i", &[&address_update("d/i")]);
}

#[test]
fn ingress_status_lists_serving_nodes() {
    let check = |what: &str, objects: Vec<Value>, rest: Value, expected: &[&str]| {
        let objects = objects.into_iter().chain(own_ingress(rest));
        check(what, &World::of(objects), &Ingresses, "d/i", expected);
    };

    let ready = |status: &str| {
        let condition = |kind: &str, status: &str| json!({"type": kind, "status": status});
        json!({"status": {"conditions": [condition("Ready", "True"), condition(ingress::READY, status)]}})
    };
    let first_node_only = r#"update ingresses d/i/status status.loadBalancer.ingress=[{"ip":"192.0.2.1"}]"#;
    check("one of two", vec![node(1, json!({})), node(2, ready("False"))], json!({}), &[first_node_only]);

    let known = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    check("the status is up to date", vec![node(1, json!({}))], known, &[]);

    let other = object("networking.k8s.io/v1", "IngressClass", "other", json!({"spec": {"controller": "a.example/b"}}));
    check("of another class", vec![node(1, json!({})), other], json!({"spec": {"ingressClassName": "other"}}), &[]);

    let taken = "warning Ingress d/i PortTaken: port 80/TCP of the nodes is taken by the Service d/a; nodes that use it serve no Ingress until it is free";
    check("a Service has the port", vec![node(1, json!({})), service("a", 1, 80, &["192.0.2.1"])], json!({}), &[taken]);

    let missing = r#"warning Ingress d/i SecretMissing: Secret "s" with a certificate not found: its hosts are not served over https"#;
    check(
        "no certificate",
        vec![node(1, json!({}))],
        json!({"spec": {"tls": [{"secretName": "s"}]}}),
        &[missing, first_node_only],
    );
}

#[test]
fn a_pool_gives_each_service_an_address_and_a_node() {
    // Each string holds the name, the address suffix and node, and the suffix of the requested address.
    let pooled = |(second, words): (u8, &&str)| {
        let words: Vec<_> = words.split(' ').collect();
        let ip = |at: usize| words.get(at).filter(|end| **end != "-").map(|end| format!("192.0.2.{end}"));
        let mut balancer = service(words[0], second, 80, &[]);
        merge(
            &mut balancer,
            json!({"spec": {"loadBalancerClass": ingress::POOL, "ipFamilies": ["IPv4"], "loadBalancerIP": ip(3)}}),
        );
        if let Some(ip) = ip(1) {
            let condition = json!({"type": ingress::ANNOUNCED, "status": "True", "reason": "ByNode", "message": words[2], "lastTransitionTime": "1970-01-01T00:00:00Z"});
            balancer["status"] =
                json!({"loadBalancer": {"ingress": [{"ip": ip, "ipMode": "VIP"}]}, "conditions": [condition]});
        }
        balancer
    };

    let check = |services: &[&str], silent: &[&str], expected: &[&str]| {
        let mut world = World::of((1..=3).map(|n| node(n, json!({}))).chain((0..).zip(services).map(pooled)))
            .with_lost_nodes(silent);
        world.settings.balancer_pool = [3, 8, 9].map(|end| [192, 0, 2, end].into()).into();
        let written = world.plan(&LoadBalancers, "ports").actions.into_iter().map(|action| {
            let crate::Action::Update { object, .. } = action else { panic!("{action:?}") };
            let at = ["/metadata/name", "/status/loadBalancer/ingress/0/ip", "/status/conditions/0/message"];
            let line = at
                .map(|at| object.pointer(at).and_then(Value::as_str).unwrap_or("-"))
                .join(" ")
                .replace("192.0.2.", "");
            line.chars().take(14).collect::<String>()
        });
        assert_eq!(written.collect::<Vec<_>>(), expected, "{services:?}");
    };

    check(&["a", "b", "c"], &[], &["a 8 n1", "b 9 n2", "c - no free ad"]);
    check(&["a", "b 8 n1"], &[], &["a 9 n2"]);
    check(&["a 9 n2", "b 8 n2"], &[], &[]);
    check(&["a 9 n2", "b 8 n1"], &["n2"], &["a 9 n3"]);
    check(&["a - - 9", "b - - 9"], &[], &["a 9 n1", "b - 9 is taken"]);
    // Manually edited statuses: another Service's address, and one outside the pool.
    check(&["a 8 n1", "b 8 n2", "c 254 n3"], &[], &["b 9 n2", "c - no free ad"]);
}

fn planned(objects: Vec<Value>, controller: &dyn Controller, key: &str) -> String {
    let world = World::of(objects);
    world.lines(&world.plan(controller, key)).join("\n")
}

#[test]
fn host_under_a_wildcard_or_added_by_an_edit_is_taken() {
    let check = |host: &str, annotations: Value, expected: [bool; 2]| {
        let [class, old] =
            own_ingress(json!({"metadata": {"annotations": annotations}, "spec": {"rules": [{"host": host}]}}));
        let spec = json!({"ingressClassName": "skiff", "rules": [{"host": "login.shop"}]});
        let young = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:05Z"}, "spec": spec});
        let all = vec![class, old, object("networking.k8s.io/v1", "Ingress", "e/j", young)];

        assert_eq!(
            ["d/i", "e/j"].map(|key| planned(all.clone(), &Ingresses, key).contains("HostTaken")),
            expected,
            "{host}"
        );
    };

    check("*.shop", json!({}), [false, true]);
    check("*.shop", json!({SHARE_WITH: "e"}), [false, false]);
    check("login.shop", json!({CLAIMED_AT: "login.shop=9"}), [true, false]);
}

#[test]
fn parts_of_an_ingress_that_are_not_served_get_events() {
    let check = |rest: Value, expected: &[&str]| {
        let web = object("v1", "Service", "web", json!({"spec": {"ports": [{"name": "http", "port": 80}]}}));
        let alias = object("v1", "Service", "alias", json!({"spec": {"type": "ExternalName"}}));
        let report = json!({"type": ingress::READY, "status": "True", "message": "no usable certificate is in d/p521"});
        let others = [
            web,
            alias,
            object("v1", "Secret", "p521", json!({})),
            node(1, json!({"status": {"conditions": [report]}})),
        ];

        let plan = planned(own_ingress(rest).into_iter().chain(others).collect(), &Ingresses, "d/i");
        assert_eq!(plan.matches("warning Ingress").count(), expected.len(), "{plan}");
        assert!(expected.iter().all(|part| plan.contains(part)), "{plan}");
    };

    let to = |name: &str, port: Value| json!({"spec": {"defaultBackend": {"service": {"name": name, "port": port}}}});
    check(to("web", json!({"name": "http"})), &[]);
    check(to("web", json!({"number": 8080})), &["has no TCP port 8080"]);
    check(to("gone", json!({"number": 80})), &["does not exist"]);
    check(to("alias", json!({"number": 80})), &["ExternalName"]);
    check(json!({"spec": {"defaultBackend": {"resource": {"kind": "Bucket", "name": "b"}}}}), &["is a resource"]);
    check(json!({"spec": {"ingressClassName": "nginx"}}), &["spec.controller skiff.dev/ingress"]);

    let tls = |entry: Value| json!({"spec": {"rules": [{"host": "a.x"}], "tls": [entry]}});
    check(tls(json!({"hosts": ["*.x"]})), &["no secretName"]);
    check(tls(json!({"hosts": ["a.x", "b.x"], "secretName": "p521"})), &["no usable certificate", "\"b.x\""]);

    let annotated = |all: &[(&str, &str)]| {
        let mut rest = to("web", json!({"number": 80}));
        for (name, value) in all {
            rest["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = json!(value);
        }
        rest
    };
    check(annotated(&[("proxy-buffer-size", "8k"), ("proxy-body-size", "8m")]), &["AnnotationIgnored"]);
    check(annotated(&[("canary", "true")]), &["CanaryNotServed"]);
    check(annotated(&[("auth-type", "basic"), ("auth-secret", "users")]), &["passwords not found"]);
}

#[test]
fn unenforced_restriction_gets_an_event() {
    let all = own_ingress(json!({"metadata": {"annotations": {"haproxy.org/allow-list": "192.0.2.0/24"}}}));
    assert!(
        planned(all.into(), &Ingresses, "d/i").contains("RestrictionNotEnforced: annotation haproxy.org/allow-list")
    );
}

#[test]
fn ports_of_the_pod_network_are_reserved() {
    for port in [4, 4789, 51830] {
        let mut udp = service("a", 1, port, &[]);
        udp["spec"]["ports"][0]["protocol"] = "UDP".into();
        let plan = planned(vec![node(1, json!({})), udp], &LoadBalancers, "ports");
        assert!(plan.contains("PortTaken") && !plan.contains("update"), "{plan}");
    }
}

#[test]
fn odd_ingress_port_of_one_node_frees_no_other_port() {
    for ports in ["30080,443", "22", "5432"] {
        let nodes = [node(1, json!({})), node(2, json!({"metadata": {"annotations": {ingress::PORTS: ports}}}))];
        let services = [service("db", 0, 5432, &["192.0.2.1", "192.0.2.2"]), service("a", 1, 80, &[])];
        let all = [nodes, own_ingress(json!({})), services].concat();

        assert!(
            planned(all.clone(), &LoadBalancers, "ports")
                .contains("80/TCP of the nodes is taken by the cluster's Ingresses")
        );
        assert!(planned(all, &Ingresses, "d/i").contains("192.0.2.1"), "{ports}");
    }
}

#[test]
fn deleted_load_balancer_releases_its_port_before_its_finalizers() {
    let mut held = service("a", 1, 80, &["192.0.2.1"]);
    merge(
        &mut held,
        json!({"metadata": {"deletionTimestamp": "1970-01-01T00:00:09Z", "finalizers": ["example.com/x"]}}),
    );
    let one = node(1, json!({}));
    let cleared = "update services d/a/status status-";

    assert_balancer_plan("alone", vec![one.clone(), held.clone()], &[cleared]);
    assert_balancer_plan(
        "another waits",
        vec![one, held, service("b", 2, 80, &[])],
        &[cleared, &address_update("b", &["192.0.2.1"], 80)],
    );
}

#[test]
fn external_ip_of_a_foreign_load_balancer_gets_an_event() {
    for (name, expected) in [("e/s", true), ("d/s", false)] {
        let naming = object("v1", "Service", name, json!({"spec": {"externalIPs": ["198.51.100.1"]}}));
        let plan = planned(vec![service("a", 1, 80, &["198.51.100.1"]), naming], &LoadBalancers, "ports");
        assert_eq!(plan.contains("AddressTaken"), expected, "{plan}");
    }
}

#[test]
fn the_virtual_ip_comes_first_while_a_servers_node_serves() {
    let server = json!({"metadata": {"labels": {skiff_objects::node_labels::CONTROL_PLANE: ""}}});
    for (what, rest, expected) in [
        ("a server's node", server, &["192.0.2.200", "192.0.2.1"][..]),
        ("servers without agents", json!({}), &["192.0.2.1"]),
    ] {
        let mut world = World::of([node(1, rest), service("a", 0, 8000, &[])]);
        world.settings.virtual_ip = Some([192, 0, 2, 200].into());
        check(what, &world, &LoadBalancers, "ports", &[&address_update("a", expected, 8000)]);
    }
}
