//! The StorageClass, the VolumeSnapshotClass and the snapshot CRDs. Objects that exist are left as they are.
//!
//! Source of the fields: Kubernetes documentation, "Volume Snapshots".

use anyhow::ensure;
use skiff_client::{Api, ApiError};
use skiff_json::{Value, json};
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_types::replicated::{CLASS, DRIVER};
use std::time::Duration;

const GROUP: &str = "snapshot.storage.k8s.io";
const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const SNAPSHOT_CLASSES: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotclasses";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// How long a new CRD may take to be served.
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the class in a collection has Skiff's driver. `None` if it does not exist.
async fn is_ours(api: &Api, collection: &str) -> anyhow::Result<Option<bool>> {
    match api.get(&format!("{collection}/{CLASS}")).await {
        Ok(class) => Ok(Some(class["provisioner"] == DRIVER || class["driver"] == DRIVER)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

pub async fn check(api: &Api) -> anyhow::Result<()> {
    for (kind, collection) in [("StorageClass", STORAGE_CLASSES), ("VolumeSnapshotClass", SNAPSHOT_CLASSES)] {
        let is_free = is_ours(api, collection).await? != Some(false);
        ensure!(is_free, "the {kind} {CLASS} belongs to another driver; recreate it under another name first");
    }
    Ok(())
}

pub async fn create(api: &Api) -> anyhow::Result<()> {
    let description = "Three copies on Ceph. A pod moves with its volume when its node is lost.";
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": CLASS, "annotations": {"kubernetes.io/description": description}},
        "provisioner": DRIVER, "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate", "allowVolumeExpansion": true,
    });
    create_if_absent(api, STORAGE_CLASSES, &class).await?;

    for definition in definitions() {
        create_if_absent(api, DEFINITIONS, &definition).await?;
    }

    let class = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshotClass",
        "metadata": {"name": CLASS, "annotations": {"snapshot.storage.kubernetes.io/is-default-class": "true"}},
        "driver": DRIVER, "deletionPolicy": "Delete",
    });
    create_if_absent(api, SNAPSHOT_CLASSES, &class).await
}

/// The CRDs stay, because other drivers may use them.
pub async fn delete(api: &Api) -> anyhow::Result<()> {
    for collection in [STORAGE_CLASSES, SNAPSHOT_CLASSES] {
        if is_ours(api, collection).await? == Some(true) {
            api.call("DELETE", &format!("{collection}/{CLASS}"), "", Default::default()).await?;
        }
    }
    Ok(())
}

async fn create_if_absent(api: &Api, collection: &str, object: &Value) -> anyhow::Result<()> {
    let poller = Poller::new(Duration::from_millis(100), SERVE_TIMEOUT);
    match poller.retry(|| api.post(collection, object), is_missing).await {
        Err(error) if matches!(error.downcast_ref(), Some(ApiError { code: 409, .. })) => Ok(()),
        result => result.map(drop),
    }
}

fn definitions() -> [Value; 3] {
    let text = json!({"type": "string"});
    let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let policy = json!({"type": "string", "enum": ["Delete", "Retain"]});
    let object =
        |required: &[&str], fields: Value| json!({"type": "object", "required": required, "properties": fields});
    let source = |names: [&str; 2]| {
        json!({"type": "object", "minProperties": 1, "maxProperties": 1, "properties": {(names[0]): text, (names[1]): text},
            "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "the source cannot change"}]})
    };

    let snapshot = object(
        &["source"],
        json!({"volumeSnapshotClassName": text, "source": source(["persistentVolumeClaimName", "volumeSnapshotContentName"])}),
    );
    let content = object(
        &["driver", "deletionPolicy", "source", "volumeSnapshotRef"],
        json!({"driver": text, "deletionPolicy": policy, "source": source(["volumeHandle", "snapshotHandle"]),
            "sourceVolumeMode": text, "volumeSnapshotClassName": text, "volumeSnapshotRef": open}),
    );
    let parameters = json!({"type": "object", "additionalProperties": text});
    let class = object(
        &["driver", "deletionPolicy"],
        json!({"driver": text, "deletionPolicy": policy, "parameters": parameters}),
    );

    let with_status = |spec| object(&["spec"], json!({"spec": spec, "status": open}));
    [
        definition("VolumeSnapshot", "volumesnapshots", "Namespaced", with_status(snapshot)),
        definition("VolumeSnapshotContent", "volumesnapshotcontents", "Cluster", with_status(content)),
        definition("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster", class),
    ]
}

fn definition(kind: &str, plural: &str, scope: &str, schema: Value) -> Value {
    let mut version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    if schema["properties"]["status"].is_object() {
        version["subresources"] = json!({"status": {}});
        version["additionalPrinterColumns"] = json!([
            {"name": "ReadyToUse", "type": "boolean", "jsonPath": ".status.readyToUse"},
            {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
        ]);
    }

    let annotations = json!({"api-approved.kubernetes.io": "unapproved, Skiff's own short form"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": annotations},
        "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]},
    })
}
