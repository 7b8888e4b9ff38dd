//! Host ports, ports on one address, NetworkPolicies, and the names that a tenant may read.

use super::{ALL_DOWN, World, check, crashing, merge};
use skiff_health::SiteState::{self, Degraded, Down, Stopped, Unknown, Up};
use skiff_health::{Report, Scope};
use skiff_json::{Value, json};

fn listed(report: &Report) -> Vec<(&str, &str, SiteState)> {
    report.sites.iter().map(|site| (site.subject.name.as_str(), site.address.as_str(), site.state)).collect()
}

fn remove_ingress(world: &mut World) {
    world.apply("networking.k8s.io/ingresses", "shop", "shop", None);
}

fn with_host_port(patch: &Value) -> Value {
    let mut port = json!({"containerPort": 8080, "hostPort": 81});
    merge(&mut port, patch);
    json!({"containers": [{"name": "web", "ports": [port]}]})
}

/// Makes a host port the only site.
fn publish_on_hosts(world: &mut World, spec: &Value) {
    remove_ingress(world);
    world.node("a1", json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}}));
    for number in [1, 2] {
        world.pod(number, json!({"spec": spec}));
    }
}

/// From 192.0.2.1, in the order a1, a2, s1, s2, s3.
fn address_nodes(world: &mut World) {
    for (name, number) in ["a1", "a2", "s1", "s2", "s3"].into_iter().zip(1..) {
        let address = json!({"type": "InternalIP", "address": format!("192.0.2.{number}")});
        world.node(name, json!({"status": {"addresses": [address]}}));
    }
}

fn publish_node_port(world: &mut World) {
    remove_ingress(world);
    let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": 30080}]);
    world.service("shop", "web", json!({"spec": {"type": "NodePort", "ports": ports}}));
}

fn publish_on_loopback(world: &mut World) {
    remove_ingress(world);
    let granted = json!({
        "type": "skiff.dev/Loopback", "status": "True", "reason": "Published", "message": "127.0.0.1:80/TCP",
        "lastTransitionTime": super::NOW,
    });
    world.service("shop", "web", json!({"status": {"conditions": [granted]}}));
}

fn isolate(world: &mut World, name: &str, patch: &Value) {
    let mut spec = json!({"podSelector": {}, "policyTypes": ["Ingress"]});
    merge(&mut spec, patch);

    let policy = json!({"metadata": {"namespace": "shop", "name": name, "uid": name}, "spec": spec});
    world.apply("networking.k8s.io/networkpolicies", "shop", name, Some(&policy));
}

#[test]
fn a_host_port_is_a_site_of_its_workload() {
    let cases = [
        (json!({}), "deployment/web:81", "192.0.2.1:81"),
        (json!({"hostIP": "0.0.0.0"}), "deployment/web:81", "192.0.2.1:81"),
        (json!({"protocol": "UDP"}), "deployment/web:81/udp", "192.0.2.1:81/udp"),
        (json!({"hostIP": "127.0.0.1"}), "deployment/web:127.0.0.1:81", "127.0.0.1:81"),
        (json!({"hostIP": "192.0.2.1"}), "deployment/web:192.0.2.1:81", "192.0.2.1:81"),
    ];
    for (port, name, address) in cases {
        let report = check(|world| publish_on_hosts(world, &with_host_port(&port)), &[]);
        assert_eq!(listed(&report), [(name, address, Up)]);
    }
}

#[test]
fn a_host_port_is_as_healthy_as_its_pods() {
    let spec = with_host_port(&json!({}));
    let down = [ALL_DOWN[0], "Critical SiteDown Site shop/deployment/web:81 <- Deployment shop/web"];
    let close = |world: &mut World, spec: &Value, pods: &[u32]| {
        publish_on_hosts(world, spec);
        pods.iter().for_each(|number| world.close_port(*number));
    };
    check(|world| close(world, &spec, &[1, 2]), &down);
    check(
        |world| close(world, &spec, &[1]),
        &[
            "Warning WorkloadDegraded Deployment shop/web",
            "Warning SiteDegraded Site shop/deployment/web:81 <- Deployment shop/web",
        ],
    );

    let crash = |world: &mut World| {
        remove_ingress(world);
        [1, 2].into_iter().for_each(|number| world.pod(number, json!({"spec": spec, "status": crashing()})));
    };
    check(crash, &down);

    let mut only_declared = spec.clone();
    only_declared["hostNetwork"] = json!(true);
    check(|world| close(world, &only_declared, &[1, 2]), &["Notice PortUnused Site shop/deployment/web:81"]);

    let stop = |world: &mut World| {
        remove_ingress(world);
        let stopped = json!({"replicas": 0, "selector": {}, "template": {"spec": spec}});
        world.put("apps/deployments", "shop", "web", json!({"spec": stopped}));
        ["web-1", "web-2"].into_iter().for_each(|name| world.apply("pods", "shop", name, None));
    };
    assert_eq!(check(stop, &[]).sites[0].state, Stopped);
}

#[test]
fn a_service_on_one_address_is_a_site() {
    assert_eq!(listed(&check(publish_on_loopback, &[])), [("service/web:80", "127.0.0.1:80", Up)]);

    let on_address = |world: &mut World| {
        remove_ingress(world);
        world.service("shop", "web", json!({"spec": {"externalIPs": ["198.51.100.1"]}}));
    };
    assert_eq!(listed(&check(on_address, &[])), [("service/web:80", "198.51.100.1:80", Up)]);

    let close = |world: &mut World| {
        publish_on_loopback(world);
        [1, 2].into_iter().for_each(|number| world.close_port(number));
    };
    check(close, &[ALL_DOWN[0], "Critical SiteDown Site shop/service/web:80 <- Deployment shop/web"]);
}

#[test]
fn an_address_that_leads_elsewhere_is_not_up() {
    let state = |change: &dyn Fn(&mut World)| {
        let mut world = World::healthy();
        remove_ingress(&mut world);
        address_nodes(&mut world);
        change(&mut world);
        world.evaluate().sites.last().unwrap().state
    };
    let expose = |world: &mut World, name: &str, ips: &[&str]| {
        world.service("shop", name, json!({"spec": {"externalIPs": ips}}))
    };

    assert_eq!(state(&|world| expose(world, "web", &["192.0.2.3"])), Down);
    assert_eq!(state(&|world| expose(world, "web", &["192.0.2.3", "198.51.100.1"])), Degraded);
    assert_eq!(
        state(&|world| ["first", "web"].into_iter().for_each(|name| expose(world, name, &["198.51.100.1"]))),
        Down
    );

    for (host_ip, expected) in [("192.0.2.2", Up), ("192.0.2.3", Down), ("2001:db8::1", Unknown)] {
        let spec = with_host_port(&json!({"hostIP": host_ip}));
        assert_eq!(state(&|world| publish_on_hosts(world, &spec)), expected, "{host_ip}");
    }
}

#[test]
fn a_block_must_hold_the_nodes_that_pass_requests_on() {
    fn keep_client_address(world: &mut World) {
        remove_ingress(world);
        let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": 30080}]);
        let spec = json!({"type": "NodePort", "ports": ports, "externalTrafficPolicy": "Local"});
        world.service("shop", "web", json!({"spec": spec}));
    }
    let cases: [(fn(&mut World), _, _); 6] = [
        (|_| {}, "203.0.113.7/32", Degraded),
        (|_| {}, "192.0.2.0/30", Degraded),
        (|_| {}, "192.0.2.0/24", Up),
        (publish_node_port, "203.0.113.7/32", Degraded),
        (publish_node_port, "0.0.0.0/0", Up),
        (keep_client_address, "203.0.113.7/32", Up),
    ];

    for (publish, cidr, expected) in cases {
        let mut world = World::healthy();
        address_nodes(&mut world);
        publish(&mut world);
        isolate(&mut world, "office", &json!({"ingress": [{"from": [{"ipBlock": {"cidr": cidr}}]}]}));
        assert_eq!(world.evaluate().sites[0].state, expected, "{cidr}");
    }
}

#[test]
fn a_port_that_admits_no_address_is_down() {
    let block = json!([{"ipBlock": {"cidr": "192.0.2.0/24"}}]);
    let cases = [
        (json!({}), Down),
        (json!({"ingress": [{"from": [{"podSelector": {}}, {"namespaceSelector": {}}]}]}), Down),
        (json!({"ingress": [{"ports": [{"port": 80}]}]}), Down),
        (json!({"ingress": [{"ports": [{"port": 8080, "protocol": "UDP"}]}]}), Down),
        (json!({"ingress": [{"from": block, "ports": [{"port": "other"}]}]}), Down),
        (json!({"ingress": [{}]}), Up),
        (json!({"ingress": [{"from": block}]}), Up),
        (json!({"ingress": [{"ports": [{"port": 8000, "endPort": 9000}]}]}), Up),
        (json!({"ingress": [{"from": block, "ports": [{"port": "http"}]}]}), Up),
        (json!({"podSelector": {"matchLabels": {"app": "db"}}}), Up),
        (json!({"policyTypes": ["Egress"]}), Up),
    ];

    for (policy, state) in cases {
        let publish = |world: &mut World| {
            let spec = json!({"containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]});
            [1, 2].into_iter().for_each(|number| world.pod(number, json!({"spec": spec})));
            publish_node_port(world);
            address_nodes(world);
            isolate(world, "closed", &policy);
        };
        let expected: &[&str] = if state == Down { &["Critical SiteDown Site shop/service/web:80"] } else { &[] };
        assert_eq!(check(publish, expected).sites[0].state, state, "{policy}");
    }
}

#[test]
fn a_policy_blocks_each_kind_of_site_as_the_nodes_do() {
    fn leave_ingress_to(world: &mut World, serving: &str) {
        for name in ["s1", "s2", "s3", "a1", "a2"].into_iter().filter(|name| *name != serving) {
            world.node(name, json!({"metadata": {"annotations": {"skiff.dev/ingress-ports": ""}}}));
        }
    }
    let state = |change: &dyn Fn(&mut World)| {
        let mut world = World::healthy();
        isolate(&mut world, "closed", &json!({}));
        change(&mut world);
        world.evaluate().sites[0].state
    };

    assert_eq!(state(&|_| {}), Degraded, "only the proxy on a pod's own node reaches it");
    assert_eq!(state(&|world| leave_ingress_to(world, "s1")), Down);
    assert_eq!(state(&publish_on_loopback), Degraded);
    assert_eq!(state(&|world| publish_on_hosts(world, &with_host_port(&json!({})))), Down);
    assert_eq!(state(&|world| publish_on_hosts(world, &with_host_port(&json!({"hostIP": "127.0.0.1"})))), Up);

    let on_one_node = |world: &mut World| {
        leave_ingress_to(world, "a1");
        world.pod(2, json!({"spec": {"nodeName": "a1"}}));
    };
    assert_eq!(state(&on_one_node), Up);

    let in_host_network = |world: &mut World| {
        publish_node_port(world);
        [1, 2].into_iter().for_each(|number| world.pod(number, json!({"spec": {"hostNetwork": true}})));
    };
    assert_eq!(state(&in_host_network), Up);

    let with_second_policy = |world: &mut World| {
        publish_node_port(world);
        isolate(world, "open", &json!({"ingress": [{}]}));
    };
    assert_eq!(state(&with_second_policy), Up);

    let with_cni = |world: &mut World| {
        publish_node_port(world);
        ["a1", "a2"].into_iter().for_each(|name| world.report(name, |health| health.uses_cni = true));
    };
    assert_eq!(state(&with_cni), Unknown);
}

/// Checks that an administrator reads `secret` in a problem of the namespace, and that its tenant reads it nowhere.
#[track_caller]
fn check_hidden(namespace: &str, secret: &str, change: impl FnOnce(&mut World)) {
    let mut world = World::healthy();
    change(&mut world);
    let report = world.evaluate();

    let for_admin = report.clone().limited_to(&Scope::Everything);
    let own = for_admin.problems.iter().filter(|problem| problem.subject.namespace == namespace);
    assert!(own.flat_map(|problem| &problem.evidence).any(|line| line.contains(secret)), "{for_admin:#?}");

    let for_tenant = report.limited_to(&Scope::Namespaces { names: [namespace.into()].into(), with_machines: false });
    assert!(!for_tenant.problems[0].evidence.is_empty());
    assert!(!format!("{for_tenant:?}").contains(secret), "{for_tenant:#?}");
}

#[test]
fn a_tenant_reads_no_name_of_another_namespace() {
    let hold = |world: &mut World, port: u16| {
        let point = json!({"ip": "192.0.2.1", "ports": [{"port": port, "protocol": "TCP"}]});
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": port}]});
        world.service("rival", "rival", json!({"spec": spec, "status": {"loadBalancer": {"ingress": [point]}}}));
    };
    let request = |world: &mut World, port: Value| {
        world.service("shop", "public", json!({"spec": {"type": "LoadBalancer", "ports": [port]}}));
    };

    check_hidden("shop", "rival", |world| hold(world, 80));
    for port in [json!({"port": 81}), json!({"port": 81, "nodePort": 30081})] {
        check_hidden("shop", "rival", |world| {
            hold(world, 81);
            request(world, port.clone());
        });
        check_hidden("shop", "rival", |world| {
            let mut spec = with_host_port(&json!({}));
            spec["nodeName"] = json!("a1");
            world.put("pods", "rival", "rival", json!({"spec": spec}));
            request(world, port);
        });
    }
    check_hidden("shop", "rival", |world| {
        hold(world, 81);
        world.service("shop", "web", json!({"spec": {"externalIPs": ["192.0.2.1"]}}));
    });
    check_hidden("shop", "rival", |world| world.ingress("rival", "web"));
}

#[test]
fn a_route_to_another_namespace_names_none_of_its_pods() {
    let mut world = World::healthy();
    world.close_port(1);
    world.evaluate();

    let mut sites = (*world.seen.sites).clone();
    let (_, site) = sites.pop_first().unwrap();
    world.seen.sites = std::sync::Arc::new([(skiff_view::Key::new("front", "shop.example"), site)].into());
    let (report, _) = crate::evaluate(&world.seen, &crate::evaluate_tenants(&world.seen, &world.memory), &world.memory);

    assert!(format!("{:?}", report.problems.last()).contains("web-1"), "{report:#?}");
    let for_tenant = report.limited_to(&Scope::Namespaces { names: ["front".into()].into(), with_machines: false });
    assert_eq!(for_tenant.problems.len(), 1);
    assert!(!format!("{for_tenant:?}").contains("web-1"), "{for_tenant:#?}");
}
