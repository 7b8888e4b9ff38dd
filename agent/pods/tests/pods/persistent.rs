//! Tests of pods that use PersistentVolumes.

use super::fixture::{IMAGE, Test, equal, with};
use k8s_openapi::api::core::v1::PersistentVolume;
use libtest_mimic::Failed;
use skiff_json::{Value, json};
use skiff_storage::local_volumes;
use std::sync::Arc;

pub const TESTS: &[Test] = &[
    ("persistent::data_persists_until_volume_is_deleted", data_persists_until_volume_is_deleted),
    ("persistent::mount_options", mount_options),
];

fn pod(script: &str) -> Value {
    json!({"spec": {"restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}],
        "containers": [{"name": "main", "image": IMAGE, "command": ["sh", "-c", script], "volumeMounts": [{"name": "v", "mountPath": "/data"}]}]}})
}

fn data_persists_until_volume_is_deleted() -> Result<(), Failed> {
    with(async |node| {
        let claim = ("default".to_owned(), "c".to_owned());
        let volume = (String::new(), "pvc-1".to_owned());
        let mut spec = local_volumes::location_spec("pvc-1", "node-1", "node-1");
        spec["claimRef"] = json!({"namespace": "default", "name": "c"});
        let object = json!({"metadata": {"name": "pvc-1", "uid": "u1"}, "spec": spec});
        let object: Arc<PersistentVolume> = Arc::new(skiff_json::from_value(object)?);

        // The volume appears just after the pod, which causes no event.
        node.apply("first", pod("echo kept > /data/file"));
        node.until("the pod's status is reported", |reports| reports.statuses.contains_key("first")).await?;
        node.change(|desired| desired.volumes.insert(claim.clone(), object.clone()));
        node.until_phase("first", "Succeeded").await?;
        equal(node.reported.lock().unwrap().events.iter().filter(|event| event.warning).count(), 0)?;

        node.apply("second", pod("cat /data/file; sleep 1000"));
        node.until_phase("second", "Running").await?;
        node.until_log("second", "main", "kept\n").await?;

        // A restarted agent finds the pod before its volume is known, and reports no error.
        node.stop_agent();
        let saved = std::mem::take(&mut *Arc::make_mut(&mut node.desired.send_replace(Arc::default())));
        node.reported.lock().unwrap().statuses.clear();
        node.start_agent().await?;
        node.change(|desired| *desired = saved);
        node.until_phase("second", "Running").await?;
        equal(node.reported.lock().unwrap().events.iter().filter(|event| event.warning).count(), 0)?;

        // The PVC and volume are force-deleted while the pod still exists.
        let data = node.dir.join("volumes/pvc-1/file");
        node.change(|desired| desired.removals.insert(volume, object));
        node.change(|desired| desired.pods.remove(&("default".into(), "first".into())));
        node.until("the first pod is gone", |reports| reports.gone.contains(&"first".to_owned())).await?;
        equal((data.exists(), node.reported.lock().unwrap().volumes_gone.len()), (true, 0))?;

        node.change(|desired| desired.pods.remove(&("default".into(), "second".into())));
        node.until("the data are gone", |reports| reports.volumes_gone == ["pvc-1"]).await?;
        equal(data.parent().is_some_and(|dir| dir.exists()), false)
    })
}

fn mount_options() -> Result<(), Failed> {
    with(async |node| {
        let spec = json!({"hostPath": {"path": node.dir.join("host")}, "mountOptions": ["ro,noexec", "nosuid,nodev", "noatime", "nodiratime", "discard"]});
        let volume = Arc::new(skiff_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec}))?);
        node.change(|desired| desired.volumes.insert(("default".into(), "c".into()), volume));

        node.apply(
            "p",
            pod("while read a b c d at how rest; do [ $at != /data ] || echo $how; done </proc/self/mountinfo"),
        );

        node.until_phase("p", "Succeeded").await?;
        node.until_log("p", "main", "ro,nosuid,nodev,noexec,noatime,nodiratime\n").await?;
        node.assert_event("IgnoredMountOptions", "mountOptions discard of")
    })
}
