//! Decision tables of the destination filter. Nothing here opens a connection.

use super::*;
use skiff_json::{Value, json};
use skiff_proto::fleet::Object;

const AUTH: Purpose = Purpose::Authentication(None);
const BACKEND: Purpose = Purpose::Backend { is_udp: false };
const POD: &str = "10.42.1.5:8080";

/// The filter of node n0, for a pod of the namespace `owner` on n1, and one policy.
fn filter(namespace: &str, policy: &Value) -> Destinations {
    let node = |n: u8| {
        let addresses = json!([{"type": "InternalIP", "address": format!("198.51.100.1{n}")}]);
        json!({"metadata": {}, "spec": {"podCIDR": format!("10.42.{n}.0/24")}, "status": {"addresses": addresses}})
    };
    let ports = json!([{"name": "http", "protocol": "TCP", "number": 8080, "host_port": 81}]);
    let pod = json!({"node": "n1", "addresses": ["10.42.1.5", "fd00::5"], "labels": {"app": "web"}, "ports": ports});
    let service = json!({"metadata": {}, "status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.2"}]}}, "spec": {
        "clusterIP": "10.43.0.5", "externalIPs": ["203.0.113.1", "10.42.1.6"], "ports": [{"port": 80, "nodePort": 30080}]}});
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"port": 8080}], "endpoints": [{"addresses": ["10.42.1.5"]}]});

    let objects = [
        ("nodes", "", "n0", node(0)),
        ("nodes", "", "n1", node(1)),
        ("services", "owner", "web", service),
        ("endpointslices", "owner", "web", slice),
        ("isolation", "owner", "pod/web", json!({"Pod": pod})),
        ("isolation", "tenant", "namespace", json!({"Namespace": {"team": "a"}})),
        ("isolation", namespace, "policy/p", json!({"Policy": policy.to_string()})),
    ];
    let objects = objects.map(|(resource, namespace, name, json)| Object {
        resource: resource.into(),
        namespace: namespace.into(),
        name: name.into(),
        json: json.to_string().into(),
        ..Object::default()
    });

    let mut tables = Tables::default();
    tables.apply(&objects, 1, true);
    Destinations::new(&tables, "n0")
}

#[test]
fn an_isolated_pod_is_blocked_at_each_of_its_addresses() {
    let filter = filter("owner", &json!({"policyTypes": ["Ingress"]}));
    let direct = [POD, "[fd00::5]:1", "[::ffff:10.42.1.5]:8080"];
    let translated = ["10.43.0.5:80", "203.0.113.1:80", "203.0.113.2:80", "198.51.100.10:30080", "198.51.100.11:81"];
    for purpose in [AUTH, BACKEND, Purpose::ImagePull] {
        let check = |namespace, to: &str| filter.check(namespace, to.parse().unwrap(), purpose.clone());
        for to in direct.into_iter().chain(translated) {
            assert_eq!([check("tenant", to), check("owner", to)], [Err(Blocked::IngressPolicy), Ok(())], "{to}");
        }
        for to in ["10.42.1.6:80", "198.51.100.10:81", "203.0.113.9:30080", "203.0.113.1:443"] {
            assert_eq!(check("tenant", to), Ok(()), "{to}");
        }
        assert_eq!(check("tenant", "100.100.100.200:80"), Err(Blocked::Metadata));
        assert_eq!(check("tenant", "127.0.0.1:5000").is_ok(), purpose == Purpose::ImagePull);
        assert!(check("tenant", "127.0.0.1:30080").is_err());
    }
}

#[test]
fn ingress_rules_must_admit_the_namespace() {
    let team = |name: &str| json!({"matchLabels": {"team": name}});
    for (rule, expect) in [
        (json!({}), [true, true]),
        (json!({"from": [{"podSelector": {}}]}), [false, false]),
        (json!({"from": [{"namespaceSelector": team("a"), "podSelector": team("any")}]}), [true, true]),
        (json!({"from": [{"namespaceSelector": team("b")}]}), [false, false]),
        (json!({"from": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]}), [false, true]),
        (json!({"from": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}), [true, true]),
        (json!({"from": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.42.0.0/16"]}}]}), [false, true]),
        (json!({"ports": [{"port": "http"}]}), [true, true]),
        (json!({"ports": [{"port": 80}, {"port": "other"}, {"protocol": "UDP"}]}), [false, false]),
    ] {
        let filter = filter("owner", &json!({"policyTypes": ["Ingress"], "ingress": [rule]}));
        let allows = |purpose| filter.check("tenant", POD.parse().unwrap(), purpose).is_ok();
        assert_eq!([AUTH, Purpose::ImagePull].map(allows), expect, "{rule}");
    }
}

#[test]
fn egress_rules_for_a_whole_namespace_restrict_its_auth_url() {
    let app = |name: &str| json!({"matchLabels": {"app": name}});
    for (pods, rules, expect) in [
        (json!({}), json!([]), [false, false]),
        (app("one"), json!([]), [true, true]),
        (json!({}), json!([{"to": [{"namespaceSelector": {}, "podSelector": app("web")}]}]), [true, false]),
        (json!({}), json!([{"to": [{"namespaceSelector": {}, "podSelector": app("dns")}]}]), [false, false]),
        (json!({}), json!([{"to": [{"ipBlock": {"cidr": "203.0.113.0/24"}}]}]), [false, true]),
        (json!({}), json!([{"ports": [{"port": "http"}]}]), [true, false]),
    ] {
        let filter = filter("tenant", &json!({"policyTypes": ["Egress"], "podSelector": pods, "egress": rules}));
        let allows = |to: &str, purpose| filter.check("tenant", to.parse().unwrap(), purpose).is_ok();
        assert_eq!(["10.43.0.5:80", "203.0.113.9:443"].map(|to| allows(to, AUTH)), expect, "{rules}");
        assert!(allows(POD, BACKEND) && allows(POD, Purpose::ImagePull));
    }
}
