//! Validation tests. Expected errors are listed in order as `field: message`.

use super::*;
use crate::{defaults, kinds, strategy};
use skiff_json::json;
use skiff_types::meta;

fn prepared(group: &str, plural: &str, mut object: Value) -> (std::sync::Arc<Kind>, Value) {
    let kind = kinds::by_resource(group, "v1", plural).expect(plural);
    if meta::name(&object).is_empty() {
        meta::set(&mut object, "name", "x");
    }
    if kind.namespaced {
        meta::set(&mut object, "namespace", "default");
    }
    defaults::apply_defaults(&kind, &mut object);
    strategy::prepare_for_create(&kind, &mut object);
    (kind, object)
}

fn check(group: &str, plural: &str, object: Value, expected: &[&str]) {
    let (kind, object) = prepared(group, plural, object);
    let found: Vec<String> = create(&kind, &object).iter().map(|e| e.to_string()).collect();
    assert_eq!(found, expected, "{object}");
}

fn pod(spec: Value) -> Value {
    let mut container = json!({"name": "c", "image": "x"});
    if let (Some(map), Some(more)) = (container.as_object_mut(), spec.get("container").and_then(Value::as_object)) {
        map.extend(more.clone());
    }
    let mut all = spec.as_object().cloned().unwrap_or_default();
    all.shift_remove("container");
    all.entry("containers").or_insert(json!([container]));
    json!({"spec": all})
}

#[test]
fn invalid_pod_fields_are_reported() {
    check("", "pods", pod(json!({})), &[]);
    check("", "pods", json!({"spec": {}}), &["spec.containers: Required value"]);
    check("", "pods", pod(json!({"container": {"image": ""}})), &["spec.containers[0].image: Required value"]);
    check(
        "",
        "pods",
        pod(json!({"container": {"ports": [{"containerPort": 65536}]}})),
        &["spec.containers[0].ports[0].containerPort: Invalid value: 65536: must be between 1 and 65535, inclusive"],
    );
    check(
        "",
        "pods",
        pod(json!({"container": {"volumeMounts": [{"name": "v", "mountPath": "/v"}]}})),
        &["spec.containers[0].volumeMounts[0].name: Not found: \"v\""],
    );
    check(
        "",
        "pods",
        pod(json!({"container": {"resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}}})),
        &["spec.containers[0].resources.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1"],
    );
    check(
        "",
        "pods",
        pod(json!({"volumes": [{"name": "v", "emptyDir": {}, "hostPath": {"path": "/"}}]})),
        &["spec.volumes[0].hostPath: Forbidden: may not specify more than 1 volume type"],
    );
    check(
        "",
        "pods",
        pod(json!({"tolerations": [{"operator": "Exists", "effect": "X"}]})),
        &[
            "spec.tolerations[0].effect: Unsupported value: \"X\": supported values: \"NoSchedule\", \"PreferNoSchedule\", \"NoExecute\"",
        ],
    );
}

#[test]
fn pod_updates_may_change_only_mutable_fields() {
    let (kind, old) = prepared("", "pods", pod(json!({"activeDeadlineSeconds": 10})));
    let check = |change: fn(&mut Value), expected: &[&str]| {
        let mut new = old.clone();
        change(&mut new);
        let found: Vec<String> = update(&kind, &new, &old).iter().map(|e| e.field.clone()).collect();
        assert_eq!(found, expected);
    };

    check(|pod| pod["spec"]["containers"][0]["image"] = json!("y"), &[]);
    check(|pod| pod["spec"]["activeDeadlineSeconds"] = json!(5), &[]);
    check(|pod| pod["spec"]["activeDeadlineSeconds"] = json!(20), &["spec.activeDeadlineSeconds"]);
    check(|pod| pod["spec"]["nodeName"] = json!("n"), &["spec"]);
    check(|pod| pod["spec"]["containers"] = json!([]), &["spec.containers", "spec.containers"]);
}

#[test]
fn invalid_workloads_and_services_are_reported() {
    let template =
        || json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "x"}]}});
    check(
        "apps",
        "deployments",
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template()}}),
        &[],
    );
    check(
        "apps",
        "deployments",
        json!({"spec": {"selector": {"matchLabels": {"a": "c"}}, "template": template()}}),
        &["spec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not match template `labels`"],
    );
    check(
        "apps",
        "deployments",
        json!({"spec": {"replicas": -1, "selector": {"matchLabels": {"a": "b"}}, "template": template()}}),
        &["spec.replicas: Invalid value: -1: must be greater than or equal to 0"],
    );

    check("", "services", json!({"spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}}), &[]);
    check("", "services", json!({"spec": {}}), &["spec.ports: Required value"]);
    check("", "services", json!({"spec": {"type": "ExternalName"}}), &["spec.externalName: Required value"]);
}

#[test]
fn invalid_rbac_and_config_objects_are_reported() {
    check(
        "rbac.authorization.k8s.io",
        "roles",
        json!({"rules": [{"verbs": ["get"], "resources": ["pods"]}]}),
        &["rules[0].apiGroups: Required value: resource rules must supply at least one api group"],
    );
    check(
        "",
        "configmaps",
        json!({"data": {"a b": ""}}),
        &[
            "data[a b]: Invalid value: \"a b\": a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')",
        ],
    );
    check(
        "",
        "namespaces",
        json!({"metadata": {"name": "a.b"}}),
        &["metadata.name: Invalid value: \"a.b\": must not contain dots"],
    );
}

#[test]
fn unusual_objects_do_not_panic() {
    for kind in kinds::builtin().served() {
        for odd in [
            json!({}),
            json!(null),
            json!({"spec": [], "metadata": 1}),
            json!({"spec": {"template": 3, "containers": {"a": 1}, "ports": "x"}}),
        ] {
            let _ = create(kind, &odd);
            let _ = update(kind, &odd, &odd);
            let _ = status_update(kind, &odd, &odd);
        }
    }
}

#[test]
fn csr_usages_must_be_known() {
    use base64::Engine;
    let pem = "-----BEGIN CERTIFICATE REQUEST-----\n-----END CERTIFICATE REQUEST-----\n";
    let mut request = base64::engine::general_purpose::STANDARD.encode(pem);
    request.insert(20, '\n');
    let csr_with = |more: Value| {
        let mut spec = json!({"request": request, "usages": ["client auth"], "signerName": "example.com/signer"});
        for (key, value) in more.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        json!({"metadata": {"name": "c"}, "spec": spec})
    };

    let errors = |more: Value| {
        let (kind, object) = prepared("certificates.k8s.io", "certificatesigningrequests", csr_with(more));
        create(&kind, &object).iter().map(|e| e.to_string()).collect::<Vec<_>>().join("; ")
    };

    for (more, expected) in [
        (json!({}), ""),
        (json!({"expirationSeconds": 600}), ""),
        (json!({"expirationSeconds": 10}), "must be at least 600"),
        (json!({"usages": ["client auth", "client auth"]}), "Duplicate value: \"client auth\""),
        (json!({"usages": ["anything"]}), "spec.usages[0]: Unsupported value: \"anything\""),
        (json!({"signerName": "kubernetes.io/legacy-unknown"}), "this signer is no longer accepted"),
        (json!({"signerName": "signer"}), "must have the form DOMAIN/NAME"),
    ] {
        let found = errors(more.clone());
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{more}: {found}");
    }
}

/// An upgraded server may find stored objects that it would now reject.
#[test]
fn previously_accepted_values_are_ratcheted() {
    let webhooks = json!([{"name": "short"}]);
    for (group, plural, field, odd) in [
        ("apiextensions.k8s.io", "customresourcedefinitions", "spec", json!({"scope": "World"})),
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations", "webhooks", webhooks.clone()),
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations", "webhooks", webhooks),
    ] {
        let kind = kinds::by_resource(group, "v1", plural).unwrap();
        let metadata = json!({"name": "a", "uid": "u", "resourceVersion": "1", "finalizers": ["example.com/a"]});
        let mut old = json!({"metadata": metadata, field: odd});
        defaults::apply_defaults(&kind, &mut old);
        let mut new = old.clone();
        new["metadata"]["finalizers"] = json!([]);

        // Simulate an object written before this field had a default.
        for (parent, default) in [("/spec", "conversion"), ("/webhooks/0", "matchPolicy")] {
            old.pointer_mut(parent).and_then(Value::as_object_mut).map(|parent| parent.remove(default));
        }

        assert_ne!(new[field], old[field]);
        assert!(update(&kind, &new, &old).is_empty(), "{plural}: {:?}", update(&kind, &new, &old));

        match &mut new[field] {
            Value::Array(webhooks) => webhooks.push(json!({"name": "short too"})),
            spec => spec["scope"] = json!("Universe"),
        }
        assert!(!update(&kind, &new, &old).is_empty(), "{plural}: a changed value is validated");
    }
}

fn fields(errors: &[FieldError]) -> Vec<&str> {
    errors.iter().map(|error| error.field.as_str()).collect()
}

#[test]
fn pod_host_names_and_search_paths_are_validated() {
    let check = |spec: Value, expected: &[&str]| {
        let (kind, object) = prepared("", "pods", pod(spec));
        assert_eq!(fields(&create(&kind, &object)), expected, "{object}");
    };

    check(json!({"hostnameOverride": "a.example.com"}), &[]);
    for name in ["a\nb", "", &"a.".repeat(33)[..65]] {
        check(json!({"hostnameOverride": name}), &["spec.hostnameOverride"]);
    }
    for key in ["hostNetwork", "setHostnameAsFQDN"] {
        check(json!({"hostnameOverride": "a", key: true}), &["spec.hostnameOverride"]);
    }

    check(json!({"dnsConfig": {"searches": [".", "_sip._tcp.abc_d.example.com", "a.b."]}}), &[]);
    check(json!({"dnsConfig": {"searches": ["a_.example.com"]}}), &["spec.dnsConfig.searches[0]"]);
}

#[test]
fn pod_defaults_are_applied_on_create() {
    let spec = |spec: Value| prepared("", "pods", pod(spec)).1["spec"].take();
    assert_eq!(spec(json!({"terminationGracePeriodSeconds": -5}))["terminationGracePeriodSeconds"], 1);

    let container = json!({"resources": {"requests": {"memory": "1Mi"}, "limits": {"hugepages-2Mi": "4Mi"}}});
    let init = json!([{"name": "i", "image": "x", "resources": {"requests": {"memory": "3Mi"}}}]);
    assert_eq!(
        spec(json!({"resources": {"limits": {"cpu": "1"}}, "container": container, "initContainers": init}))["resources"],
        json!({"limits": {"cpu": "1", "hugepages-2Mi": "4Mi"}, "requests": {"cpu": "1", "memory": "3Mi", "hugepages-2Mi": "4Mi"}})
    );

    let mut annotated = pod(json!({}));
    meta::set_annotation(&mut annotated, "container.apparmor.security.beta.kubernetes.io/c", "unconfined");
    let created = prepared("", "pods", annotated).1;
    assert_eq!(created["spec"]["containers"][0]["securityContext"], json!({"appArmorProfile": {"type": "Unconfined"}}));
}

#[test]
fn mirror_and_app_armor_annotations_cannot_be_added() {
    let (kind, old) = prepared("", "pods", pod(json!({"nodeName": "n"})));
    for key in ["kubernetes.io/config.mirror", "container.apparmor.security.beta.kubernetes.io/c"] {
        let mut new = old.clone();
        meta::set_annotation(&mut new, key, "unconfined");
        for validate in [update, status_update] {
            assert_eq!(fields(&validate(&kind, &new, &old)), [format!("metadata.annotations[{key}]")]);
            assert_eq!(fields(&validate(&kind, &old, &new)), [format!("metadata.annotations[{key}]")]);
        }
    }
}

#[test]
fn resize_changes_only_cpu_and_memory_of_pod_and_containers() {
    let resources = json!({"requests": {"cpu": "1"}});
    let restarts = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let init = json!([{"name": "i", "image": "x", "resources": resources}, {"name": "r", "image": "x", "resources": resources, "resizePolicy": restarts}]);
    let spec = json!({"resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "4"}}, "initContainers": init, "container": {"resources": resources}});
    let (kind, old) = prepared("", "pods", pod(spec));

    for (pointer, value, expected) in [
        ("/spec/resources/limits/cpu", json!("3"), &[][..]),
        ("/spec/initContainers/0/resources/requests/cpu", json!("2"), &[]),
        ("/spec/initContainers/0/resources/requests/cpu", json!("3"), &["spec.resources.requests[cpu]"]),
        ("/spec/initContainers/1/resources/requests/cpu", json!("2"), &["spec.initContainers[1]"]),
        ("/spec/resources", json!(null), &["spec.resources"]),
        ("/spec/resources/limits", json!({}), &["spec.resources.limits"]),
        ("/spec/resources/limits", json!({"cpu": "4", "hugepages-2Mi": "2Mi"}), &["spec"]),
        ("/spec/containers/0/name", json!("d"), &["spec.containers[0].name"]),
        ("/spec/initContainers", json!([]), &["spec.initContainers"]),
    ] {
        let mut new = old.clone();
        *new.pointer_mut(pointer).expect(pointer) = value.clone();
        strategy::prepare_for_resize(&kind, &mut new, &old);
        assert_eq!(fields(&resize(&kind, &new, &old)), expected, "{pointer} = {value}");
        if expected.is_empty() {
            assert_eq!(new.pointer(pointer), Some(&value));
        }
    }
}

#[test]
fn object_stored_before_a_rule_or_default_stays_writable() {
    let (kind, mut old) = prepared("", "pods", pod(json!({"hostnameOverride": "Not Valid"})));
    old["spec"]["terminationGracePeriodSeconds"] = json!(-1);
    old["spec"]["resources"] = json!({"limits": {"cpu": "1"}});

    let changed = |change: fn(&mut Value)| {
        let mut new = old.clone();
        change(&mut new);
        defaults::apply_defaults(&kind, &mut new);
        strategy::prepare_for_update(&kind, &mut new, &old);
        update(&kind, &new, &old)
    };

    assert_eq!(changed(|pod| meta::set_label(pod, "a", "b")), []);
    assert_eq!(changed(|pod| pod["spec"]["containers"][0]["image"] = json!("y")), []);
    assert_eq!(
        fields(&changed(|pod| pod["spec"]["hostnameOverride"] = json!("Still Not"))),
        ["spec.hostnameOverride", "spec"]
    );
}
