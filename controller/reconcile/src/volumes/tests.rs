//! Step-by-step tests of PVC binding, provisioning and reclaiming.

use super::*;
use crate::testing::{World, check, merge, object};
use skiff_json::{Value, json};
use skiff_storage::local_volumes::{self, USED};

fn claim(name: &str, rest: Value) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}});
    let mut claim = object("v1", "PersistentVolumeClaim", name, json!({"spec": spec, "status": {"phase": "Pending"}}));
    merge(&mut claim, rest);
    claim
}

fn volume(name: &str, rest: Value) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Retain",
        "hostPath": {"path": "/data"}});
    let mut volume = object("v1", "PersistentVolume", name, json!({"spec": spec, "status": {"phase": "Available"}}));
    merge(&mut volume, rest);
    volume
}

fn class() -> Value {
    let class = local_volumes::class();
    object("storage.k8s.io/v1", "StorageClass", local_volumes::CLASS, class)
}

fn class_of(provisioner: &str, mode: &str) -> Value {
    object("storage.k8s.io/v1", "StorageClass", "k", json!({"provisioner": provisioner, "volumeBindingMode": mode}))
}

fn node() -> Value {
    object("v1", "Node", "n1", json!({"metadata": {"labels": {"kubernetes.io/hostname": "host1"}}}))
}

fn pod(node: &str) -> Value {
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    object("v1", "Pod", "p", json!({"spec": {"containers": [], "nodeName": node, "volumes": volumes}}))
}

fn claim_ref(claim: &str, uid: Value) -> Value {
    json!({"spec": {"claimRef": {"namespace": "d", "name": claim, "uid": uid}}})
}

fn plan(what: &str, objects: &[Value], key: &str, expected: &[&str]) {
    check(what, &World::of(objects.iter().cloned()), &Volumes, key, expected);
}

#[test]
fn binds_claim_to_existing_volume() {
    let taken = "update persistentvolumes v spec.claimRef.apiVersion=v1 spec.claimRef.kind=PersistentVolumeClaim \
        spec.claimRef.namespace=d spec.claimRef.name=c spec.claimRef.uid=c spec.claimRef.resourceVersion=7";
    let by_us = format!("{taken} metadata.annotations.pv.kubernetes.io/bound-by-controller=yes");
    let plain = claim("c", json!({}));
    let free = volume("v", json!({}));

    plan("the volume names the claim", &[plain.clone(), free.clone()], "d/c", &[&by_us]);

    let named = "update persistentvolumeclaims d/c metadata.annotations.pv.kubernetes.io/bind-completed=yes \
        metadata.annotations.pv.kubernetes.io/bound-by-controller=yes spec.volumeName=v";
    let taken_volume = volume("v", claim_ref("c", json!("c")));
    plan("then the claim names the volume", &[plain.clone(), taken_volume.clone()], "d/c", &[named]);
    plan("which is unchanged until then", &[plain.clone(), taken_volume.clone()], "v", &[]);

    let mut bound = claim(
        "c",
        json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "v"}}),
    );
    let shown = "update persistentvolumeclaims d/c/status status.accessModes=[\"ReadWriteOnce\"] status.capacity.storage=1Gi status.phase=Bound";
    plan("the claim reports Bound", &[bound.clone(), taken_volume.clone()], "d/c", &[shown]);

    let phase =
        "update persistentvolumes v/status status.lastPhaseTransitionTime=1970-01-01T00:16:40Z status.phase=Bound";
    plan("the volume reports Bound", &[bound.clone(), taken_volume.clone()], "v", &[phase]);

    merge(
        &mut bound,
        json!({"status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}}),
    );
    plan("nothing is left to write", &[bound.clone(), taken_volume.clone()], "d/c", &[]);

    let lost = [
        "warning PersistentVolumeClaim d/c ClaimLost: Bound claim has lost its PersistentVolume. Data on the volume is lost!",
        "update persistentvolumeclaims d/c/status status.phase=Lost",
    ];
    plan("the volume is gone", &[bound], "d/c", &lost);

    let wanted = claim("c", json!({"spec": {"volumeName": "v"}}));
    plan("a user names the volume", &[wanted.clone(), free], "d/c", &[taken]);

    let other = volume("v", claim_ref("other", json!("x")));
    let conflict = "warning PersistentVolumeClaim d/c FailedBinding: volume \"v\" already bound to a different claim.";
    plan("the named volume is bound to another claim", &[wanted, other], "d/c", &[conflict]);
}

#[test]
fn provisions_volume_on_node_of_first_pod() {
    let local = claim("c", json!({"spec": {"storageClassName": "local-path"}}));
    let waits =
        "event PersistentVolumeClaim d/c WaitForFirstConsumer: waiting for first consumer to be created before binding";
    plan("no consumer", &[class(), local.clone()], "d/c", &[waits]);

    let waits = "event PersistentVolumeClaim d/c WaitForPodScheduled: waiting for pod p to be scheduled";
    plan("its pod is unscheduled", &[class(), local.clone(), pod("")], "d/c", &[waits]);

    let creates = ["create persistentvolumes pvc-c"];
    plan("its pod is on a node", &[class(), local.clone(), pod("n1"), node()], "d/c", &creates);

    let mut with_options = class();
    with_options["mountOptions"] = json!(["noexec"]);
    let world = World::of([with_options, local, pod("n1"), node()]);
    let crate::Action::Create { object, .. } = &world.plan(&Volumes, "d/c").actions[0] else { panic!() };
    assert_eq!(object["spec"]["csi"]["volumeAttributes"]["node"], "n1");
    assert_eq!(object["spec"]["mountOptions"][0], "noexec");
    let hosts = &object["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0]["values"];
    assert_eq!((&object["spec"]["claimRef"]["uid"], hosts), (&json!("c"), &json!(["host1"])));

    let mut provisioned = volume("v", claim_ref("c", json!("c")));
    merge(&mut provisioned, json!({"spec": {"storageClassName": "local-path"}}));
    let named = "update persistentvolumeclaims d/c metadata.annotations.pv.kubernetes.io/bind-completed=yes \
        metadata.annotations.pv.kubernetes.io/bound-by-controller=yes spec.volumeName=v";
    let claim_ = || claim("c", json!({"spec": {"storageClassName": "local-path"}}));
    plan("its pod was deleted during provisioning", &[class(), claim_(), provisioned.clone()], "d/c", &[named]);
    plan("another pod is unscheduled", &[class(), claim_(), provisioned, pod("")], "d/c", &[named]);

    let open = claim("c", json!({"spec": {"storageClassName": null}}));
    let given = "update persistentvolumeclaims d/c spec.storageClassName=local-path";
    plan("one that names no class gets the default", &[class(), open], "d/c", &[given]);
}

#[test]
fn a_local_volume_grows_with_its_claim() {
    let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"volumeName": "v", "resources": {"requests": {"storage": "2Gi"}}}});
    let mut local = volume("v", claim_ref("c", json!("c")));
    merge(&mut local, json!({"spec": local_volumes::location_spec("v", "n1", "n1")}));
    let grows = ["update persistentvolumes v spec.capacity.storage=2Gi"];
    plan("the capacity follows the request", &[claim("c", bound.clone()), local], "d/c", &grows);

    let other = World::of([claim("c", bound), volume("v", claim_ref("c", json!("c")))]);
    let lines = other.lines(&other.plan(&Volumes, "d/c"));
    assert!(lines[0].contains("status.capacity.storage=1Gi"), "another is as large as it is: {lines:?}");
}

#[test]
fn reports_unsatisfiable_claims() {
    let claim_with = |spec: Value| claim("c", json!({"spec": spec}));
    let assert_event = |what: &str, objects: &[Value], expected: &str| {
        plan(what, &[objects, &[pod("n1"), node()]].concat(), "d/c", &[expected]);
    };
    let local = |extra: Value| {
        let mut spec = json!({"storageClassName": "local-path"});
        merge(&mut spec, extra);
        [class(), claim_with(spec)]
    };
    let about = "PersistentVolumeClaim d/c";

    assert_event(
        "on several nodes",
        &local(json!({"accessModes": ["ReadWriteMany"]})),
        &format!(
            "warning {about} ProvisioningFailed: volumes of this class are local to one node: only ReadWriteOnce and ReadWriteOncePod are supported"
        ),
    );
    assert_event(
        "a device",
        &local(json!({"volumeMode": "Block"})),
        &format!(
            "warning {about} ProvisioningFailed: volumes of this class are directories: volumeMode Block is not supported"
        ),
    );

    let of_class = claim_with(json!({"storageClassName": "k"}));
    assert_event(
        "an unknown class",
        std::slice::from_ref(&of_class),
        &format!("warning {about} ProvisioningFailed: storageclass.storage.k8s.io \"k\" not found"),
    );
    assert_event(
        "no class, no volume",
        &[claim_with(json!({}))],
        &format!(
            "event {about} FailedBinding: no persistent volumes available for this claim and no storage class is set"
        ),
    );

    let no_provisioner = class_of("kubernetes.io/no-provisioner", "WaitForFirstConsumer");
    assert_event(
        "the class has no provisioner",
        &[no_provisioner, of_class.clone()],
        &format!(
            "event {about} FailedBinding: no persistent volume available for this claim on node n1, and its class has no provisioner"
        ),
    );

    let outside = World::of([class_of("nfs.example", "WaitForFirstConsumer"), of_class, pod("n1"), node()]);
    let lines = outside.lines(&outside.plan(&Volumes, "d/c"));
    assert!(lines[0].ends_with("volume.kubernetes.io/selected-node=n1"), "{lines:?}");
    assert!(lines[1].starts_with("event PersistentVolumeClaim d/c ExternalProvisioning:"), "{lines:?}");
}

#[test]
fn applies_reclaim_policy() {
    let status = |phase: &str| json!({"status": {"phase": phase}});
    let claimed_volume = |policy: &str, phase: &str, rest: Value| {
        let mut volume = volume("v", claim_ref("c", json!("c")));
        merge(&mut volume, json!({"spec": {"persistentVolumeReclaimPolicy": policy}}));
        merge(&mut volume, status(phase));
        merge(&mut volume, rest);
        volume
    };
    let local = |deleted: bool, policy: &str, phase: &str| {
        let mut rest = json!({"metadata": {"finalizers": [local_volumes::FINALIZER, "x"]}, "spec": local_volumes::location_spec("v", "n1", "n1")});
        if deleted {
            rest["metadata"]["deletionTimestamp"] = "1970-01-01T00:16:39Z".into();
        }
        let mut volume = claimed_volume(policy, phase, rest);
        volume["spec"].as_object_mut().unwrap().remove("hostPath");
        volume
    };

    let released =
        "update persistentvolumes v/status status.lastPhaseTransitionTime=1970-01-01T00:16:40Z status.phase=Released";
    plan("the claim is gone", &[claimed_volume("Retain", "Bound", json!({}))], "v", &[released]);
    plan("it stays", &[claimed_volume("Retain", "Released", json!({}))], "v", &[]);
    plan(
        "another claim has the name now",
        &[claimed_volume("Retain", "Released", json!({})), claim("c", json!({"metadata": {"uid": "new"}}))],
        "v",
        &[],
    );
    plan("it is deleted", &[local(false, "Delete", "Released"), node()], "v", &["delete persistentvolumes v"]);
    plan("its node removes the data first", &[local(true, "Delete", "Released"), node()], "v", &[]);

    let free = ["update persistentvolumes v metadata.finalizers=[\"x\"]"];
    plan("its node was deleted", &[local(true, "Delete", "Released")], "v", &free);
    plan("a user deletes a retained volume: the data stays", &[local(true, "Retain", "Released"), node()], "v", &free);

    let lines = World::of([claimed_volume("Delete", "Released", json!({}))]);
    let lines = lines.lines(&lines.plan(&Volumes, "v"));
    assert!(lines[0].contains("status.phase=Failed") && lines[1].contains("VolumeFailedDelete"), "{lines:?}");

    let outside = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "nfs.example"}}});
    plan("its provisioner deletes it", &[claimed_volume("Delete", "Released", outside)], "v", &[]);
}

#[test]
fn changes_enqueue_affected_claims_and_volumes() {
    let mut world = World::of([claim("c", json!({})), claim("other", json!({"spec": {"volumeName": "v"}}))]);
    let mut enqueued_by = |object: Value| {
        let change = world.put(object);
        world.affected_keys(&Volumes, &change)
    };

    assert_eq!(enqueued_by(volume("v", claim_ref("other", json!("other")))), "v d/other");
    assert_eq!(enqueued_by(volume("free", json!({}))), "free d/c");
    assert_eq!(enqueued_by(pod("n1")), "d/c");
    assert_eq!(enqueued_by(class()), "d/c");
    assert_eq!(enqueued_by(node()), "");

    let gone = world.remove(&claim("other", json!({})));
    assert_eq!(world.affected_keys(&Volumes, &gone), "d/other v");
}

#[test]
fn binding_records_the_volumes_attributes_class() {
    let mut bound = claim_ref("c", json!("c"));
    merge(&mut bound, json!({"spec": {"volumeAttributesClassName": "gold"}}));
    let completed = json!({"annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    let world =
        World::of([claim("c", json!({"metadata": completed, "spec": {"volumeName": "v"}})), volume("v", bound)]);

    let plan = world.plan(&Volumes, "d/c");
    let Some(crate::action::Action::Update { object, .. }) = plan.actions.first() else { panic!("{plan:?}") };
    assert_eq!(object["status"]["currentVolumeAttributesClassName"], "gold");
}

#[test]
fn marks_a_local_volume_once_a_pod_has_run() {
    for (phase, is_marked, expected) in [
        ("Pending", false, 0),
        ("Failed", false, 0),
        ("Running", false, 1),
        ("Succeeded", false, 1),
        ("Running", true, 0),
    ] {
        let mut local = volume("v", claim_ref("c", json!("c")));
        merge(&mut local, json!({"spec": local_volumes::location_spec("v", "n1", "n1"), "status": {"phase": "Bound"}}));
        if is_marked {
            merge(&mut local, json!({"metadata": {"annotations": {USED: "true"}}}));
        }
        let mut user = pod("n1");
        merge(&mut user, json!({"status": {"phase": phase}}));

        let world = World::of([local, user, claim("c", json!({"spec": {"volumeName": "v"}}))]);
        let lines = world.lines(&world.plan(&Volumes, "v"));
        assert_eq!(lines.iter().filter(|line| line.contains(USED)).count(), expected, "{phase}: {lines:?}");
    }
}

#[test]
fn provisions_on_the_node_that_another_scheduler_selected() {
    let external = "update persistentvolumeclaims d/c metadata.annotations.volume.kubernetes.io/storage-provisioner=";
    let reschedules = "update persistentvolumeclaims d/c metadata.annotations.volume.kubernetes.io/selected-node-";
    let waits = "event PersistentVolumeClaim d/c WaitForPodScheduled";
    for (class_name, scheduler, selected, expected) in [
        ("local-path", Some("jupyterhub"), "n1", "create persistentvolumes pvc-c"),
        ("local-path", Some("default-scheduler"), "n1", "create persistentvolumes pvc-c"),
        ("local-path", None, "n1", "create persistentvolumes pvc-c"),
        ("local-path", Some("jupyterhub"), "gone", reschedules),
        ("local-path", Some("default-scheduler"), "gone", waits),
        ("k", Some("jupyterhub"), "n1", external),
        ("k", None, "n1", external),
        ("k", Some("default-scheduler"), "n1", waits),
    ] {
        let metadata = json!({"annotations": {"volume.kubernetes.io/selected-node": selected}});
        let claim = claim("c", json!({"metadata": metadata, "spec": {"storageClassName": class_name}}));
        let waiting = scheduler.map(|name| {
            let mut pod = pod("");
            pod["spec"]["schedulerName"] = name.into();
            pod
        });
        let objects = [class(), class_of("nfs.example", "WaitForFirstConsumer"), node(), claim];

        let world = World::of(objects.into_iter().chain(waiting));
        let lines = world.lines(&world.plan(&Volumes, "d/c"));
        assert!(lines[0].starts_with(expected), "{class_name} {scheduler:?} {selected}: {lines:?}");
    }
}
