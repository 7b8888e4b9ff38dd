//! Tests CSI volume features: sharing, moving, snapshots and clones, expansion, raw block and inline volumes.

use super::site::{CsiFixture, claim, pod, secrets};
use crate::local::text;
use anyhow::ensure;
use skiff_json::{Value, json};
use std::process::Command;

const SNAPSHOTS: &str = "snapshot.storage.k8s.io";

/// Two pods on a node share a volume. A pod on another node gets it afterwards, with their data.
pub fn files(site: &CsiFixture<'_>) -> anyhow::Result<()> {
    site.create(&[claim("files", "moving", json!({})), pod("one", "a1", "files"), pod("two", "a1", "files")])?;
    let mount = site.exec("one", "echo first > /data/file; grep /data /proc/mounts")?;
    ensure!(["/dev/loop", "ext4", "noatime"].iter().all(|part| mount.contains(part)), "{mount}");
    usage_stats(site)?;

    site.create(&[pod("three", "a2", "files")])?;
    site.wait_for_event("three", "Multi-Attach error")?;
    site.k.run("delete pod one --timeout=60s")?;
    ensure!(site.exec("two", "cat /data/file")? == "first");

    let node = |name: &str| format!("--as system:node:{name} --as-group system:nodes");
    site.system.run(&format!("get secret of-nodes {}", node("a1")))?;
    site.system.expect_failure(&format!("get secret of-nodes {}", node("a3")), &["runs no pod that uses"])?;
    site.system.expect_failure(&format!("get secret of-controllers {}", node("a1")), &["runs no pod that uses"])?;
    let attached =
        site.k.run(r#"get volumeattachments -o jsonpath={.items[?(@.spec.nodeName=="a1")].metadata.name}"#)?;
    site.k.expect_failure(&format!("get volumeattachment {attached} {}", node("a2")), &["runs no pod that uses"])?;

    // The object is deleted before the pod has stopped.
    site.k.run("delete pod two --force --grace-period=0")?;
    ensure!(site.exec("three", "cat /data/file")? == "first");
    ensure!(site.read("forced").is_empty(), "it was taken from a node that had it mounted");
    copies(site)
}

/// The node reports the volume's usage, and the pod's other disk and network usage.
fn usage_stats(site: &CsiFixture<'_>) -> anyhow::Result<()> {
    let size: u64 =
        site.exec("one", "head -c 100000 /dev/urandom > /tmp/own; echo $(($(stat -f -c %b*%S /data)))")?.parse()?;
    let line =
        format!(r#"kubelet_volume_stats_capacity_bytes{{namespace="csi",persistentvolumeclaim="files"}} {size}"#);
    site.k.wait_for_output("get --raw /api/v1/nodes/a1/proxy/metrics", &[&line])?;

    let reports_usage = |pod: &Value| {
        let written = [&pod["containers"][0]["rootfs"], &pod["ephemeral-storage"]];
        written.iter().all(|usage| usage["usedBytes"].as_u64() >= Some(100_000))
            && pod["volume"][0]["capacityBytes"] == size
            && pod["network"]["txBytes"].is_u64()
    };
    let has_usage = |text: &str| {
        skiff_json::from_str::<Value>(text)
            .is_ok_and(|summary| summary["pods"].as_array().is_some_and(|pods| pods.iter().any(reports_usage)))
    };
    site.k.until("get --raw /api/v1/nodes/a1/proxy/stats/summary", has_usage).map(drop)
}

/// A snapshot has the earlier data, and a clone has the current data.
fn copies(site: &CsiFixture<'_>) -> anyhow::Result<()> {
    let kinds = [("", "s", "Namespaced"), ("Content", "contents", "Cluster"), ("Class", "classes", "Cluster")];
    site.create(&kinds.map(|(kind, plural, scope)| crd(kind, plural, scope)))?;
    let crds = kinds.map(|(_, plural, _)| format!("crd/volumesnapshot{plural}.{SNAPSHOTS}")).join(" ");
    site.k.run(&format!("wait --for=condition=Established {crds}"))?;

    let version = format!("{SNAPSHOTS}/v1");
    site.create(&[
        json!({"apiVersion": version, "kind": "VolumeSnapshotClass", "driver": "disks.test", "deletionPolicy": "Delete", "parameters": secrets(&["snapshotter"]),
            "metadata": {"name": "usual", "annotations": {"snapshot.storage.kubernetes.io/is-default-class": "true"}}}),
        json!({"apiVersion": version, "kind": "VolumeSnapshot", "metadata": {"name": "then"}, "spec": {"source": {"persistentVolumeClaimName": "files"}}}),
    ])?;
    site.k.wait_for_output("get volumesnapshot then -o yaml", &["readyToUse: true", "2027-01-15T08:00:00Z"])?;
    site.exec("three", "echo second > /data/file; sync -f /data")?;

    let original = json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "files"}});
    site.create(&[
        claim(
            "restored",
            "pinned",
            json!({"dataSource": {"apiGroup": SNAPSHOTS, "kind": "VolumeSnapshot", "name": "then"}}),
        ),
        claim("clone", "pinned", original.clone()),
        claim("no-clone", "local-path", original),
    ])?;
    site.create(&["restored", "clone", "no-clone"].map(|name| pod(name, "a2", name)))?;

    ensure!(site.exec("restored", "cat /data/file")? == "first");
    ensure!(site.exec("clone", "cat /data/file")? == "second");
    site.wait_for_event("no-clone", "start empty")?;
    site.k.expect_output("describe pv", &["disks.test/rack in [a2]"])?;

    site.k.run("delete volumesnapshot then --timeout=60s")?;
    ensure!(site.read("calls").contains("DeleteSnapshot"));
    site.k.run("delete pod three restored clone no-clone --timeout=60s")?;
    site.k.run(&format!("delete {crds} --timeout=60s")).map(drop)
}

/// Upstream's CRD if the real files are available, and otherwise a permissive one.
fn crd(kind: &str, plural: &str, scope: &str) -> Value {
    let kind = format!("VolumeSnapshot{kind}");
    let plural = format!("volumesnapshot{plural}");
    let file = format!("volume-snapshots/kubernetes-addons/volumesnapshots/crd/{SNAPSHOTS}_{plural}.yaml");
    if let Ok(folder) = std::env::var("SKIFF_MANIFESTS") {
        let real = std::fs::read_to_string(format!("{folder}/{file}")).expect("the file in SKIFF_MANIFESTS");
        return serde_yaml::from_str(&real).expect("a definition");
    }
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{SNAPSHOTS}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {"group": SNAPSHOTS, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [{
            "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}})
}

fn raw_pod(name: &str, read_only: bool) -> Value {
    let mut pod = pod(name, "a2", name);
    pod["spec"]["securityContext"] = json!({});
    pod["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = read_only.into();
    pod["spec"]["containers"][0]["volumeMounts"] = json!([]);
    pod["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "v", "devicePath": "/dev/disk"}]);
    pod
}

/// A driver's block device grows while in use, a node's device is read-only, and a pod can open only its own.
pub fn devices(site: &CsiFixture<'_>) -> anyhow::Result<()> {
    let block = || json!({"volumeMode": "Block"});
    site.create(&[claim("raw", "pinned", block()), raw_pod("raw", false), pod("mistaken", "a2", "raw")])?;
    ensure!(site.exec("raw", "echo raw | dd of=/dev/disk conv=fsync; blockdev --getsize64 /dev/disk")? == "8388608");
    site.wait_for_event("mistaken", "has volumeMode Block, but is specified in volumeMounts")?;

    site.k.run(r#"patch pvc raw -p '{"spec":{"resources":{"requests":{"storage":"16Mi"}}}}'"#)?;
    site.k.wait_for_output("get pvc raw -o jsonpath={.status.capacity}", &["16Mi"])?;
    let status = site.k.run("get pvc raw -o jsonpath={.status}")?;
    ensure!(status.contains(r#""allocatedResources":{"storage":"16Mi"}"#) && !status.contains("Resiz"), "{status}");
    site.k.wait_for_output("get nodes -o jsonpath={..volumesAttached}", &["kubernetes.io/csi/disks.test^"])?;
    ensure!(site.exec("raw", "head -c 4 /dev/disk; blockdev --getsize64 /dev/disk")? == "raw\n16777216");

    std::fs::write(site.pool.join("own"), "own\n".repeat(1024))?;
    let device = text(&Command::new("losetup").args(["--find", "--show"]).arg(site.pool.join("own")).output()?.stdout);
    let node_selector =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a2"]}]});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "own"}, "spec": {
        "local": {"path": device.trim()}, "volumeMode": "Block", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "8Mi"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [node_selector]}}}});

    site.create(&[volume, claim("own", "", block()), raw_pod("own", true)])?;
    ensure!(site.exec("own", "head -c 4 /dev/disk; ! echo no > /dev/disk")? == "own");
    let minor = site.exec("own", "echo $((0x$(stat -c %T /dev/disk)))")?;
    site.exec("raw", &format!("mknod /other b 7 {minor}; ! head -c 1 /other"))?;

    site.k.run("delete pod/own pod/raw pod/mistaken pvc/own pv/own --timeout=60s")?;
    ensure!(Command::new("losetup").args(["--detach", device.trim()]).status()?.success());
    Ok(())
}

/// A registered driver receives the pod's identity and a token. `local-path` sizes are enforced, or the pod is warned
/// that they are not.
pub fn inline(site: &CsiFixture<'_>) -> anyhow::Result<()> {
    site.k.run("create secret generic own --from-literal key=of-nodes")?;
    let inline_pod = |name: &str, driver: &str| {
        let mut pod = pod(name, "a1", "");
        pod["spec"]["volumes"] =
            json!([{"name": "v", "csi": {"driver": driver, "nodePublishSecretRef": {"name": "own"}}}]);
        pod
    };
    site.create(&[inline_pod("inline", "inline.test"), inline_pod("refused", "disks.test")])?;

    let context = site.exec("inline", "cat /data/context")?;
    ensure!(
        [r#"pod.name": "inline""#, "vault", "expirationTimestamp"].iter().all(|part| context.contains(part)),
        "{context}"
    );
    site.k.wait_for_output("exec inline -- cat /data/again", &["vault"])?;
    site.wait_for_event("refused", "volumeLifecycleModes")?;

    site.create(&[claim("plain", "local-path", json!({})), pod("plain", "a1", "plain")])?;
    if site.exec("plain", "if dd if=/dev/zero of=/data/much bs=1M count=9; then echo fits; fi")? == "fits" {
        site.wait_for_event("plain", "VolumeSizeNotEnforced")?;
    }
    site.k.run("delete pod inline refused plain --timeout=60s").map(drop)
}
