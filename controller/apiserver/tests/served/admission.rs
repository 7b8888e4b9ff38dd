//! Table tests of built-in admission: defaults added to new objects, and rejections based on existing ones.
//!
//! Source of the rules: Kubernetes documentation, "Admission Control"; "Configure Service Accounts for Pods"; "Pod
//! Priority and Preemption"; "Storage Classes".

use crate::support::Cluster;
use skiff_apiserver::PatchType;
use skiff_json::{Value, json};

/// Creates a pod with these spec fields. Returns its spec or the error message.
async fn pod(cluster: &Cluster, fields: Value) -> Result<Value, String> {
    let mut spec = json!({"containers": [{"name": "c", "image": "made-up"}]});
    for (field, value) in fields.as_object().expect("fields of a spec") {
        spec[field] = value.clone();
    }
    let created =
        cluster.create("", "pods", "default", json!({"metadata": {"generateName": "p-"}, "spec": spec})).await;
    created.map(|pod| pod["spec"].clone()).map_err(|error| error.to_string())
}

#[tokio::test]
async fn pod_inherits_from_service_account() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    for (name, fields) in [
        ("default", json!({})),
        ("quiet", json!({"automountServiceAccountToken": false})),
        ("pulls", json!({"imagePullSecrets": [{"name": "registry"}]})),
        ("strict", json!({"secrets": [{"name": "listed"}]})),
    ] {
        let mut account = fields;
        account["metadata"] = json!({"name": name});
        if name == "strict" {
            account["metadata"]["annotations"] = json!({"kubernetes.io/enforce-mountable-secrets": "true"});
        }
        cluster.create("", "serviceaccounts", "default", account).await?;
    }

    // Checks the container's mounts and the image pull secrets.
    let check = async |fields: Value, mounts: &[&str], pulls: Value| {
        let spec = pod(&cluster, fields.clone()).await.unwrap_or_else(|message| panic!("{fields}: {message}"));
        let mount_paths = spec["containers"][0]["volumeMounts"].as_array().cloned().unwrap_or_default();
        let mount_paths: Vec<_> =
            mount_paths.iter().map(|mount| mount["mountPath"].as_str().unwrap_or_default()).collect();
        assert_eq!((mount_paths, &spec["imagePullSecrets"]), (mounts.to_vec(), &pulls), "{fields}");
    };

    let token = "/var/run/secrets/kubernetes.io/serviceaccount";
    check(json!({}), &[token], json!(null)).await;
    check(json!({"automountServiceAccountToken": false}), &[], json!(null)).await;
    check(json!({"serviceAccountName": "quiet"}), &[], json!(null)).await;
    check(json!({"serviceAccountName": "quiet", "automountServiceAccountToken": true}), &[token], json!(null)).await;
    check(json!({"serviceAccountName": "pulls"}), &[token], json!([{"name": "registry"}])).await;
    let pull_secrets = json!([{"name": "own"}]);
    check(json!({"serviceAccountName": "pulls", "imagePullSecrets": pull_secrets}), &[token], pull_secrets).await;
    let secret = |name: &str| json!({"serviceAccountName": "strict", "volumes": [{"name": "v", "secret": {"secretName": name}}]});
    check(secret("listed"), &[token], json!(null)).await;

    let assert_rejected = async |fields: Value, message: &str| {
        let error = pod(&cluster, fields.clone()).await.expect_err("the pod is rejected");
        assert!(error.contains(message), "{fields}: {error}");
    };
    assert_rejected(secret("another"), "service account strict does not reference that secret").await;
    assert_rejected(json!({"serviceAccountName": "nobody"}), "serviceaccount \"nobody\" not found").await;
    Ok(())
}

#[tokio::test]
async fn pod_inherits_from_priority_class() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    cluster.create("", "serviceaccounts", "default", json!({"metadata": {"name": "default"}})).await?;

    let class = async |name: &str, fields: Value| {
        let mut class = fields;
        class["metadata"] = json!({"name": name});
        cluster.create("scheduling.k8s.io", "priorityclasses", "", class).await
    };

    let check = async |fields: Value, expect: Result<(i64, &str), &str>| {
        let found = pod(&cluster, fields.clone()).await;
        let found = found.map(|spec| (spec["priority"].as_i64().unwrap_or(-1), spec["preemptionPolicy"].clone()));
        match (found, expect) {
            (Ok((value, policy)), Ok(expect)) => {
                assert_eq!((value, policy.as_str().unwrap_or_default()), expect, "{fields}")
            }
            (Err(error), Err(message)) => assert!(error.contains(message), "{fields}: {error}"),
            (found, expect) => panic!("{fields}: {found:?}, not {expect:?}"),
        }
    };

    let lower = "PreemptLowerPriority";
    check(json!({}), Ok((0, lower))).await;

    class("batch", json!({"value": -5, "preemptionPolicy": "Never"})).await?;
    class("usual", json!({"value": 7, "globalDefault": true})).await?;
    check(json!({}), Ok((7, lower))).await;
    check(json!({"priorityClassName": "batch"}), Ok((-5, "Never"))).await;
    check(json!({"priorityClassName": "batch", "priority": -5}), Ok((-5, "Never"))).await;
    check(json!({"priorityClassName": "batch", "priority": 9}), Err("priority class gives -5")).await;
    check(json!({"priorityClassName": "batch", "preemptionPolicy": "Never"}), Ok((-5, "Never"))).await;
    check(json!({"priorityClassName": "batch", "preemptionPolicy": lower}), Err("gives Never")).await;
    check(json!({"priorityClassName": "none"}), Err("no PriorityClass with name none was found")).await;

    let second = class("other", json!({"value": 1, "globalDefault": true})).await.expect_err("there is one already");
    assert!(second.to_string().contains("usual is already marked as default"), "{second}");
    Ok(())
}

#[tokio::test]
async fn applies_default_class_and_checks_pvc_expansion() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let storage = async |name: &str, is_default: bool, grows: bool| {
        let mark = json!({"storageclass.kubernetes.io/is-default-class": is_default.to_string()});
        let class = json!({"metadata": {"name": name, "annotations": mark}, "provisioner": "example.com/disk", "allowVolumeExpansion": grows});
        cluster.create("storage.k8s.io", "storageclasses", "", class).await
    };

    storage("fast", true, true).await?;
    storage("slow", false, false).await?;
    let claims = skiff_api::kinds::by_resource("", "v1", "persistentvolumeclaims").expect("a kind");
    let admin = cluster.admin();

    let claim = async |name: &str, class: Option<&str>| {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        if let Some(class) = class {
            spec["storageClassName"] = class.into();
        }
        cluster.create("", "persistentvolumeclaims", "default", json!({"metadata": {"name": name}, "spec": spec})).await
    };

    assert_eq!(claim("a", None).await?["spec"]["storageClassName"], "fast");
    assert_eq!(claim("b", Some("slow")).await?["spec"]["storageClassName"], "slow");
    assert_eq!(claim("c", Some("")).await?["spec"]["storageClassName"], "", "it wants a volume without a class");

    let grow = async |name: &str| {
        let patch = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
        admin.patch(&claims, "default", name, "", PatchType::Merge, &patch).await.map_err(|status| status.message)
    };
    let error = grow("a").await.expect_err("it has no volume");
    assert!(error.contains("except resources.requests and volumeAttributesClassName for bound claims"), "{error}");

    for name in ["a", "b"] {
        let bound = json!({"status": {"phase": "Bound"}});
        admin.patch(&claims, "default", name, "status", PatchType::Merge, &bound).await.map_err(anyhow::Error::msg)?;
    }
    grow("a").await.map_err(anyhow::Error::msg)?;

    let error = grow("b").await.expect_err("its class does not allow it");
    assert!(error.contains("no StorageClass with allowVolumeExpansion"), "{error}");
    Ok(())
}
