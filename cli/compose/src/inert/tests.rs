//! Tests of what a copy keeps of each kind of object.

use super::*;
use crate::names::{LOOPBACK_ANNOTATION, NETWORK_LABEL, PROJECT_LABEL};
use skiff_json::{Value, json};
use skiff_types::{base64, meta};

fn object(kind: &str, spec: Value) -> Value {
    let version = match kind {
        "CronJob" => "batch/v1",
        "Gateway" | "ListenerSet" | "HTTPRoute" | "TCPRoute" => "gateway.networking.k8s.io/v1",
        _ => crate::api_version(kind),
    };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a"}, "spec": spec})
}

fn ingress(host: &str) -> Value {
    object("Ingress", json!({"rules": [{"host": host}]}))
}

fn balancer(ports: &[u16]) -> Value {
    let ports: Value = ports.iter().map(|port| json!({"port": port})).collect();
    object("Service", json!({"type": "LoadBalancer", "ports": ports}))
}

fn on_network(name: &str) -> Value {
    let labels = json!({format!("{NETWORK_LABEL}{name}"): ""});
    object("Deployment", json!({"template": {"metadata": {"labels": labels}, "spec": {"containers": []}}}))
}

fn restraint(occasion: Occasion) -> Restraint {
    let original = [ingress("shop.example"), ingress("*.cdn.example"), balancer(&[8080]), on_network("proxy")];
    let lineage = Lineage {
        originals: ["shop".into(), "default".into()].into(),
        created_unix_seconds: 7,
        folders: ["/srv/data".into()].into(),
        claims: claims_in(&original),
        ..Lineage::default()
    };
    Restraint { namespace: "copy".into(), lineage, occasion }
}

/// Returns the notes, after `-` if the object is left out. An object that stays has nothing left to remove.
fn outcome(mut object: Value, restraint: &Restraint) -> String {
    let verdict = make_inert(&mut object, restraint);
    if !verdict.is_left_out {
        assert_eq!(make_inert(&mut object, restraint), Verdict::default(), "{object}");
    }

    let notes = Vec::from_iter(verdict.notes.iter().map(Note::to_string)).join(", ");
    format!("{}{}", if verdict.is_left_out { "-" } else { "" }, notes.replace("left out ", ""))
}

#[test]
fn a_restored_object_claims_nothing() {
    let pod =
        json!({"spec": {"hostNetwork": true, "containers": [], "initContainers": [{"ports": [{"hostPort": 53}]}]}});

    for (kind, spec, expected) in [
        ("Ingress", json!({"rules": [{"host": "a.example"}]}), "-the host a.example"),
        ("Ingress", json!({"defaultBackend": {}}), "-the requests for any host"),
        ("Gateway", json!({"listeners": [{"port": 81}]}), "-the requests for any host"),
        ("ListenerSet", json!({"listeners": [{"hostname": "a.example"}]}), "-the host a.example"),
        ("HTTPRoute", json!({"hostnames": ["a.example"], "rules": [{}]}), "-the host a.example"),
        ("TCPRoute", json!({}), "-the requests for any host"),
        ("IngressRoute", json!({}), "-the requests for any host"),
        ("Service", json!({"ports": [{"port": 81}]}), ""),
        ("Service", json!({"type": "LoadBalancer", "ports": [{"port": 81, "nodePort": 30001}]}), "port 81"),
        ("Service", json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 81}]}), "port 81"),
        ("Service", json!({"type": "NodePort", "ports": [{"port": 81, "nodePort": 30001}]}), "gets new node ports"),
        ("DaemonSet", json!({"template": pod}), "port 53, the host's network"),
        ("CronJob", json!({"jobTemplate": {"spec": {"template": pod}}}), "port 53, the host's network, suspended"),
        ("Job", json!({}), "suspended"),
        ("Pod", pod["spec"].clone(), "port 53, the host's network"),
        ("Pod", json!({"restartPolicy": "Never"}), "-left out, because it would run again"),
    ] {
        let object = object(kind, spec);
        assert_eq!(outcome(object.clone(), &restraint(Occasion::Restore)), expected, "{object}");
    }
}

#[test]
fn a_deployment_gets_only_what_the_original_does_not_claim() {
    for (object, expected) in [
        (ingress("shop.example"), "-the host shop.example"),
        (ingress("*.example"), "-the host *.example"),
        (ingress("a.cdn.example"), "-the host a.cdn.example"),
        (ingress(""), "-the requests for any host"),
        (ingress("staging.shop.example"), ""),
        (balancer(&[443, 8080, 8081]), "port 443, port 8080"),
        (on_network("proxy"), "the shared network proxy"),
        (on_network("other"), ""),
        (object("Job", json!({})), ""),
    ] {
        assert_eq!(outcome(object.clone(), &restraint(Occasion::Deploy)), expected, "{object}");
        assert_eq!(outcome(object, &restraint(Occasion::DeployAlone)), "");
    }

    let mut unknown = restraint(Occasion::Deploy);
    unknown.lineage.claims = claims_in([]);
    assert_eq!(outcome(ingress("a.example"), &unknown), "-the host a.example");
}

#[test]
fn a_withheld_port_leaves_the_loopback_too() {
    let mut service = balancer(&[8080, 8081]);
    meta::set_label(&mut service, PROJECT_LABEL, "copy");
    meta::set_annotation(&mut service, LOOPBACK_ANNOTATION, "127.0.0.1:8080/TCP,[::1]:8081/TCP");

    assert!(!make_inert(&mut service, &restraint(Occasion::Deploy)).is_left_out);
    assert_eq!(meta::annotation(&service, LOOPBACK_ANNOTATION), Some("[::1]:8081/TCP"));
}

#[test]
fn a_copy_writes_only_to_its_own_storage() {
    let path = |path: &str| json!({"hostPath": {"path": path}});

    for (mut volume, is_read_only, expected) in [
        (path("/srv/other/"), false, "mounts /var/lib/skiff-copies/copy/7/srv/other "),
        (path("/srv/data/uploads"), true, "mounts /var/lib/skiff-copies/copy/7/srv/data/uploads "),
        (path("/var/lib/skiff-copies/first/3/srv/data"), true, "mounts /var/lib/skiff-copies/copy/7/srv/data "),
        (path("/var/lib/skiff-compose/shop/cache"), false, "mounts /var/lib/skiff-copies/copy/7/volumes/cache "),
        (path("/run/postgresql"), false, "mounts /var/lib/skiff-copies/copy/7/run/postgresql "),
        (path("/srv/conf"), true, ""),
        (path("/"), false, "read-only"),
        (path("/dev/ttyUSB0"), true, "the node's /dev/ttyUSB0"),
        (path("/run/db.sock"), true, "the node's /run/db.sock"),
        (path("/dev/net/tun"), false, ""),
        (json!({"nfs": {}}), false, "read-only"),
        (json!({"csi": {}}), false, "read-only"),
        (json!({"persistentVolumeClaim": {}}), false, ""),
    ] {
        volume["name"] = "v".into();
        let container = json!({"volumeMounts": [{"name": "v", "readOnly": is_read_only}]});
        let pod = object("Pod", json!({"containers": [container], "volumes": [volume]}));

        let found = outcome(pod, &restraint(Occasion::Restore));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{volume}: {found}");
    }
}

#[test]
fn full_names_of_the_originals_services_lead_to_the_copys() {
    let secret = |text: &str| json!({"kind": "Secret", "data": {"url": base64::encode(text.as_bytes())}});
    let mut found = secret("db.shop.svc:5432 db.workshop.svc kubernetes.default.svc db.default.svc.cluster.local");

    make_inert(&mut found, &restraint(Occasion::Restore));
    assert_eq!(found, secret("db.copy.svc:5432 db.workshop.svc kubernetes.default.svc db.copy.svc.cluster.local"));
}
