//! The CSI snapshot controller, active if the snapshot CRDs are installed. A VolumeSnapshot relates to a
//! VolumeSnapshotContent as a PVC does to a PV.
//!
//! Source: Kubernetes documentation, "Volume Snapshots" and "Volume Snapshot Classes".

use crate::job::{Job, Request, Work, Write, add_finalizer, has_finalizer, remove_finalizer, size};
use crate::parameters::{Parameters, secret_annotations, secret_from_annotations};
use crate::provision::{SNAPSHOTS, is_source};
use crate::world::{CsiState, Near, Volume};
use skiff_csi::convert::{StringMap, string_map};
use skiff_csi::csi::{CreateSnapshotRequest, DeleteSnapshotRequest, Snapshot};
use skiff_json::{Value, json};
use skiff_objects::state_annotations::SNAPSHOT_DRIVER;
use skiff_types::meta;
use skiff_view::{Document, Key};

const SNAPSHOT_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection";
const CONTENT_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
const SECRET: &str = "snapshot.storage.kubernetes.io/deletion-secret";
const DEFAULT_CLASS_ANNOTATION: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// For a node-local volume, the node where the snapshot is created and later deleted.
const NODE: &str = "skiff.dev/snapshot-node";

pub fn jobs(state: &CsiState<'_>) -> Vec<Job> {
    let snapshots = state.view.snapshots.values();
    let contents = state.view.snapshot_contents.values();
    let snapshots =
        snapshots.filter_map(|document| Some(snapshot(state, document)?.about(&document.identity, "SnapshotFailed")));
    let contents =
        contents.filter_map(|document| Some(content(state, document)?.about(&document.identity, "SnapshotFailed")));
    snapshots.chain(contents).collect()
}

fn snapshot(state: &CsiState<'_>, Document { identity, json }: &Document) -> Option<Work> {
    let source = &json["spec"]["source"];
    let name =
        source["volumeSnapshotContentName"].as_str().map_or(format!("snapcontent-{}", identity.uid), String::from);
    let content = state.view.snapshot_contents.get(&Key::new("", &name)).filter(|content| {
        let reference = &content.json["spec"]["volumeSnapshotRef"];
        let is_uid_compatible = ["", identity.uid.as_str()].contains(&meta::str_at(reference, &["uid"]));
        is_uid_compatible && reference["namespace"] == identity.key.namespace && reference["name"] == identity.key.name
    });

    if identity.deleting {
        let is_ours = has_finalizer(identity, SNAPSHOT_FINALIZER) && SNAPSHOT_DRIVER.get(json).is_some();
        return match content.filter(|content| content.json["spec"]["deletionPolicy"] == "Delete") {
            _ if !is_ours || is_source(state, "VolumeSnapshot", &identity.key) => None,
            Some(content) if content.identity.deleting => None,
            Some(content) => Some(Work::Write(Write::Delete(content.identity.clone()))),
            None => Some(Work::Write(remove_finalizer(identity, SNAPSHOT_FINALIZER))),
        };
    }

    let claim = source["persistentVolumeClaimName"].as_str().map(|name| Key::new(&identity.key.namespace, name));
    let volume = claim.and_then(|claim| state.volume_of(&claim));
    let driver = content.map(|content| meta::str_at(&content.json, &["spec", "driver"])).or(volume.map(Volume::driver));
    let Some(driver) = driver else {
        return Some(Work::Stuck("its source is missing, not bound, or not a CSI volume".into()));
    };

    Some(Work::Write(match content {
        _ if !state.serves(driver) => return None,
        _ if !has_finalizer(identity, SNAPSHOT_FINALIZER) => {
            add_finalizer(identity, SNAPSHOT_FINALIZER, json!({(SNAPSHOT_DRIVER.key): driver}))
        }
        Some(content) if content.json["spec"]["volumeSnapshotRef"]["uid"] != identity.uid => {
            Write::Change(content.identity.clone(), json!({"spec": {"volumeSnapshotRef": {"uid": identity.uid}}}))
        }
        Some(content) => Write::Status(identity.clone(), changed_status(json, snapshot_status(&content.json))?),
        // Do not retake it: a new snapshot would have later data under the same name.
        None if json["status"]["boundVolumeSnapshotContentName"].is_string() => {
            let lost_status = json!({"readyToUse": false, "error": {"message": "its VolumeSnapshotContent is gone"}});
            Write::Status(identity.clone(), changed_status(json, lost_status)?)
        }
        None => match new_content(state, json, name, volume?) {
            Ok(object) => Write::Create(object),
            Err(error) => return Some(Work::Stuck(error)),
        },
    }))
}

/// Returns `status` if it differs from the object's.
fn changed_status(object: &Value, status: Value) -> Option<Value> {
    let differs = status.as_object()?.iter().any(|(field, value)| object["status"][field] != *value);
    differs.then_some(status)
}

/// The snapshot status that corresponds to a content.
fn snapshot_status(content: &Value) -> Value {
    let status = &content["status"];
    let created_at = status["creationTime"].as_i64().and_then(|ns| jiff::Timestamp::from_nanosecond(ns.into()).ok());
    json!({
        "boundVolumeSnapshotContentName": meta::name(content), "readyToUse": status["readyToUse"] == true, "error": status["error"],
        "creationTime": created_at.map(meta::format_time), "restoreSize": status["restoreSize"].as_i64().map(size),
    })
}

fn parameters(class: &Value, content: &str, snapshot: &Value) -> Parameters {
    let key = Key::new(meta::str_at(snapshot, &["namespace"]), meta::str_at(snapshot, &["name"]));
    let created = ("volumesnapshotcontent", content.into());
    let requester = ("volumesnapshot", key);
    Parameters { all: string_map(&class["parameters"]), created, requester, annotations: StringMap::new() }
}

fn new_content(state: &CsiState<'_>, snapshot: &Value, name: String, volume: Volume<'_>) -> Result<Value, String> {
    let driver = volume.driver();
    let class_name = snapshot["spec"]["volumeSnapshotClassName"].as_str();
    let is_selected = |class: &&Value| {
        let is_default = meta::annotation(class, DEFAULT_CLASS_ANNOTATION) == Some("true");
        class["driver"] == driver && class_name.map_or(is_default, |name| name == meta::name(class))
    };
    let classes: Vec<_> = state.view.snapshot_classes.values().map(|class| &class.json).filter(is_selected).collect();
    let [class] = classes[..] else {
        return Err(format!(
            "it names no VolumeSnapshotClass of driver {driver}, and the driver has no single default class"
        ));
    };

    let reference = json!({"apiVersion": format!("{SNAPSHOTS}/v1"), "kind": "VolumeSnapshot",
        "namespace": meta::namespace(snapshot), "name": meta::name(snapshot), "uid": meta::uid(snapshot)});
    let mut annotations =
        secret_annotations(SECRET, parameters(class, &name, &reference).secret("snapshotter")?.as_ref());
    if let [node] = &state.nodes(driver, Near::Volume(volume.object))[..] {
        annotations.insert(NODE.into(), node.clone());
    }

    Ok(json!({
        "apiVersion": format!("{SNAPSHOTS}/v1"), "kind": "VolumeSnapshotContent",
        "metadata": {"name": name, "annotations": annotations, "finalizers": [CONTENT_FINALIZER]},
        "spec": {
            "driver": driver, "deletionPolicy": class["deletionPolicy"], "volumeSnapshotClassName": meta::name(class),
            "source": {"volumeHandle": volume.handle()}, "sourceVolumeMode": volume.driven.spec.volume_mode, "volumeSnapshotRef": reference,
        },
    }))
}

fn content(state: &CsiState<'_>, Document { identity, json }: &Document) -> Option<Work> {
    let identity = identity.clone();
    let spec = &json["spec"];
    let driver = meta::str_at(spec, &["driver"]);
    let snapshot = &spec["volumeSnapshotRef"];
    let is_deleting = identity.deleting
        && state.view.identity(meta::str_at(snapshot, &["uid"])).is_none_or(|identity| identity.deleting);
    let is_settled = !is_deleting && json["status"]["readyToUse"] == true;
    if is_settled || !state.serves(driver) {
        return None;
    }
    if !has_finalizer(&identity, CONTENT_FINALIZER) {
        return (!identity.deleting).then(|| Work::Write(add_finalizer(&identity, CONTENT_FINALIZER, json!({}))));
    }

    let locality = meta::annotation(json, NODE).map_or(Near::Anywhere, Near::Node);
    let call = |request| {
        state.call(
            driver,
            locality,
            secret_from_annotations(SECRET, &string_map(&json["metadata"]["annotations"])),
            request,
        )
    };

    let class = state.view.snapshot_classes.get(&Key::new("", meta::str_at(spec, &["volumeSnapshotClassName"])));
    let preprovisioned = spec["source"]["snapshotHandle"].as_str();
    Some(match (json["status"]["snapshotHandle"].as_str().or(preprovisioned), class) {
        _ if is_deleting && spec["deletionPolicy"] != "Delete" => {
            Work::Write(remove_finalizer(&identity, CONTENT_FINALIZER))
        }
        (Some(id), _) if is_deleting => {
            let request = DeleteSnapshotRequest { snapshot_id: id.into(), secrets: StringMap::new() };
            call(Request::DeleteSnapshot(request))
                .then(move |response| response.iter().map(|_| remove_finalizer(&identity, CONTENT_FINALIZER)).collect())
        }
        _ if preprovisioned.is_some() => {
            Work::Write(Write::Status(identity, json!({"snapshotHandle": preprovisioned, "readyToUse": true})))
        }
        (_, None) if is_deleting => Work::Write(remove_finalizer(&identity, CONTENT_FINALIZER)),
        (_, None) => Work::Stuck("its VolumeSnapshotClass is gone".into()),
        // Also call it during deletion: the driver may have taken the snapshot, and only its response gives the ID to
        // delete.
        (_, Some(class)) => {
            let request = CreateSnapshotRequest {
                source_volume_id: meta::str_at(spec, &["source", "volumeHandle"]).into(),
                name: format!("snapshot-{}", snapshot["uid"].as_str().unwrap_or(&identity.uid)),
                secrets: StringMap::new(),
                parameters: parameters(&class.json, &identity.key.name, snapshot).of_driver(),
            };
            let observed = json.clone();
            call(Request::Snapshot(request)).then(move |response| {
                let status = match response {
                    Ok(response) => content_status(&response.snapshot),
                    Err(failure) if failure.is_final && is_deleting => {
                        return vec![remove_finalizer(&identity, CONTENT_FINALIZER)];
                    }
                    Err(failure) => json!({"readyToUse": false, "error": {"message": failure.message}}),
                };
                Vec::from_iter(changed_status(&observed, status).map(|status| Write::Status(identity, status)))
            })
        }
    })
}

fn content_status(snapshot: &Snapshot) -> Value {
    let created_at_ns =
        snapshot.creation_time.map(|time| time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanos.into()));
    json!({"snapshotHandle": snapshot.snapshot_id, "readyToUse": snapshot.ready_to_use, "creationTime": created_at_ns,
        "restoreSize": snapshot.size_bytes.max(0), "error": null})
}
