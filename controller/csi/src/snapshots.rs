//! Snapshots, where their kinds are defined: a VolumeSnapshot is to a VolumeSnapshotContent what a claim is to a volume.
//!
//! Source: Kubernetes documentation, "Volume Snapshots" and "Volume Snapshot Classes".

use crate::job::{Job, Request, Work, Write, hold, is_held, release, size};
use crate::parameters::{Parameters, note, noted};
use crate::provision::{SNAPSHOTS, is_source};
use crate::world::{Near, Volume, World};
use serde_json::{Value, json};
use skiff_api::meta;
use skiff_csi::csi::{CreateSnapshotRequest, DeleteSnapshotRequest, Snapshot};
use skiff_csi::terms::{Texts, texts};
use skiff_view::{Document, Key};

const HAS_CONTENT: &str = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection";
const HAS_DATA: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
const SECRET: &str = "snapshot.storage.kubernetes.io/deletion-secret";
const DEFAULT_MARK: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// On a snapshot that is held here, and not by a controller that a driver has brought.
const OURS: &str = "skiff.dev/snapshot-of-driver";
/// On the content of a volume that is not reached from everywhere: where it was asked for, and will be asked to go.
const NODE: &str = "skiff.dev/snapshot-node";

pub fn jobs(world: &World<'_>) -> Vec<Job> {
    let (snapshots, contents) = (world.view.snapshots.values(), world.view.snapshot_contents.values());
    let snapshots = snapshots.filter_map(|one| Some(snapshot(world, one)?.about(&one.identity, "SnapshotFailed")));
    let contents = contents.filter_map(|one| Some(content(world, one)?.about(&one.identity, "SnapshotFailed")));
    snapshots.chain(contents).collect()
}

fn snapshot(world: &World<'_>, Document { identity: about, json }: &Document) -> Option<Work> {
    let source = &json["spec"]["source"];
    let name = source["volumeSnapshotContentName"].as_str().map_or(format!("snapcontent-{}", about.uid), String::from);
    let content = world.view.snapshot_contents.get(&Key::new("", &name)).filter(|content| {
        let named = &content.json["spec"]["volumeSnapshotRef"];
        let is_open = ["", about.uid.as_str()].contains(&meta::str_at(named, &["uid"]));
        is_open && named["namespace"] == about.key.namespace && named["name"] == about.key.name
    });
    if about.deleting {
        let is_ours = is_held(about, HAS_CONTENT) && meta::annotation(json, OURS).is_some();
        return match content.filter(|content| content.json["spec"]["deletionPolicy"] == "Delete") {
            _ if !is_ours || is_source(world, "VolumeSnapshot", &about.key) => None,
            Some(content) if content.identity.deleting => None,
            Some(content) => Some(Work::Write(Write::Delete(content.identity.clone()))),
            None => Some(Work::Write(release(about, HAS_CONTENT))),
        };
    }
    let claim = source["persistentVolumeClaimName"].as_str().map(|name| Key::new(&about.key.namespace, name));
    let volume = claim.and_then(|claim| world.volume_of(&claim));
    let driver = content.map(|content| meta::str_at(&content.json, &["spec", "driver"])).or(volume.map(Volume::driver));
    let Some(driver) = driver else {
        return Some(Work::Stuck("its source is not there, not bound, or of no CSI driver".into()));
    };
    Some(Work::Write(match content {
        _ if !world.serves(driver) => return None,
        _ if !is_held(about, HAS_CONTENT) => hold(about, HAS_CONTENT, json!({OURS: driver})),
        Some(content) if content.json["spec"]["volumeSnapshotRef"]["uid"] != about.uid => {
            Write::Change(content.identity.clone(), json!({"spec": {"volumeSnapshotRef": {"uid": about.uid}}}))
        }
        Some(content) => Write::Status(about.clone(), news(json, shown(&content.json))?),
        // Another would be of a later time, under the same name.
        None if json["status"]["boundVolumeSnapshotContentName"].is_string() => {
            let lost = json!({"readyToUse": false, "error": {"message": "its VolumeSnapshotContent is gone"}});
            Write::Status(about.clone(), news(json, lost)?)
        }
        None => match new_content(world, json, name, volume?) {
            Ok(object) => Write::Create(object),
            Err(why) => return Some(Work::Stuck(why)),
        },
    }))
}

/// The fields of a status, unless the object has them.
fn news(object: &Value, status: Value) -> Option<Value> {
    let differs = status.as_object()?.iter().any(|(field, value)| object["status"][field] != *value);
    differs.then_some(status)
}

/// What a snapshot says of its content.
fn shown(content: &Value) -> Value {
    let status = &content["status"];
    let taken = status["creationTime"].as_i64().and_then(|ns| jiff::Timestamp::from_nanosecond(ns.into()).ok());
    json!({
        "boundVolumeSnapshotContentName": meta::name(content), "readyToUse": status["readyToUse"] == true, "error": status["error"],
        "creationTime": taken.map(meta::format_time), "restoreSize": status["restoreSize"].as_i64().map(size),
    })
}

fn parameters(class: &Value, content: &str, snapshot: &Value) -> Parameters {
    let key = Key::new(meta::str_at(snapshot, &["namespace"]), meta::str_at(snapshot, &["name"]));
    let (made, asker) = (("volumesnapshotcontent", content.into()), ("volumesnapshot", key));
    Parameters { all: texts(&class["parameters"]), made, asker, annotations: Texts::new() }
}

fn new_content(world: &World<'_>, snapshot: &Value, name: String, volume: Volume<'_>) -> Result<Value, String> {
    let (driver, named) = (volume.driver(), snapshot["spec"]["volumeSnapshotClassName"].as_str());
    let is_meant = |class: &&Value| {
        let is_default = meta::annotation(class, DEFAULT_MARK) == Some("true");
        class["driver"] == driver && named.map_or(is_default, |name| name == meta::name(class))
    };
    let classes: Vec<_> = world.view.snapshot_classes.values().map(|class| &class.json).filter(is_meant).collect();
    let [class] = classes[..] else {
        return Err(format!("it names no VolumeSnapshotClass of the driver {driver}, nor is exactly one its default"));
    };
    let reference = json!({"apiVersion": format!("{SNAPSHOTS}/v1"), "kind": "VolumeSnapshot",
        "namespace": meta::namespace(snapshot), "name": meta::name(snapshot), "uid": meta::uid(snapshot)});
    let mut annotations = note(SECRET, parameters(class, &name, &reference).secret("snapshotter")?.as_ref());
    if let [node] = &world.nodes(driver, Near::Volume(volume.object))[..] {
        annotations.insert(NODE.into(), node.clone());
    }
    Ok(json!({
        "apiVersion": format!("{SNAPSHOTS}/v1"), "kind": "VolumeSnapshotContent",
        "metadata": {"name": name, "annotations": annotations, "finalizers": [HAS_DATA]},
        "spec": {
            "driver": driver, "deletionPolicy": class["deletionPolicy"], "volumeSnapshotClassName": meta::name(class),
            "source": {"volumeHandle": volume.handle()}, "sourceVolumeMode": volume.driven.spec.volume_mode, "volumeSnapshotRef": reference,
        },
    }))
}

fn content(world: &World<'_>, Document { identity, json }: &Document) -> Option<Work> {
    let (about, spec) = (identity.clone(), &json["spec"]);
    let (driver, snapshot) = (meta::str_at(spec, &["driver"]), &spec["volumeSnapshotRef"]);
    let is_going =
        about.deleting && world.view.identity(meta::str_at(snapshot, &["uid"])).is_none_or(|one| one.deleting);
    if !is_going && json["status"]["readyToUse"] == true || !world.serves(driver) {
        return None;
    }
    if !is_held(&about, HAS_DATA) {
        return (!about.deleting).then(|| Work::Write(hold(&about, HAS_DATA, json!({}))));
    }
    let near = meta::annotation(json, NODE).map_or(Near::Anywhere, Near::Node);
    let call = |request| world.call(driver, near, noted(SECRET, &texts(&json["metadata"]["annotations"])), request);
    let class = world.view.snapshot_classes.get(&Key::new("", meta::str_at(spec, &["volumeSnapshotClassName"])));
    let by_hand = spec["source"]["snapshotHandle"].as_str();
    Some(match (json["status"]["snapshotHandle"].as_str().or(by_hand), class) {
        _ if is_going && spec["deletionPolicy"] != "Delete" => Work::Write(release(&about, HAS_DATA)),
        (Some(id), _) if is_going => {
            let request = DeleteSnapshotRequest { snapshot_id: id.into(), secrets: Texts::new() };
            call(Request::DeleteSnapshot(request))
                .then(move |answer| answer.iter().map(|_| release(&about, HAS_DATA)).collect())
        }
        _ if by_hand.is_some() => {
            Work::Write(Write::Status(about, json!({"snapshotHandle": by_hand, "readyToUse": true})))
        }
        (_, None) if is_going => Work::Write(release(&about, HAS_DATA)),
        (_, None) => Work::Stuck("its VolumeSnapshotClass is gone".into()),
        // Also for one that is going: the driver may have taken it, and only its answer says what is to be deleted.
        (_, Some(class)) => {
            let request = CreateSnapshotRequest {
                source_volume_id: meta::str_at(spec, &["source", "volumeHandle"]).into(),
                name: format!("snapshot-{}", snapshot["uid"].as_str().unwrap_or(&about.uid)),
                secrets: Texts::new(),
                parameters: parameters(&class.json, &about.key.name, snapshot).of_driver(),
            };
            let before = json.clone();
            call(Request::Snapshot(request)).then(move |answer| {
                let status = match answer {
                    Ok(answer) => taken(&answer.snapshot),
                    Err(failure) if failure.is_final && is_going => return vec![release(&about, HAS_DATA)],
                    Err(failure) => json!({"readyToUse": false, "error": {"message": failure.message}}),
                };
                Vec::from_iter(news(&before, status).map(|status| Write::Status(about, status)))
            })
        }
    })
}

fn taken(snapshot: &Snapshot) -> Value {
    let at_ns =
        snapshot.creation_time.map(|at| at.seconds.saturating_mul(1_000_000_000).saturating_add(at.nanos.into()));
    json!({"snapshotHandle": snapshot.snapshot_id, "readyToUse": snapshot.ready_to_use, "creationTime": at_ns,
        "restoreSize": snapshot.size_bytes.max(0), "error": null})
}
