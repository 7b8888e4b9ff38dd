//! Tests persistent volumes: data survives pods, pods follow their volumes, and nothing remains after the claims are
//! deleted.

use crate::busybox;
use crate::kubectl::Kubectl;
use crate::local::{Local, wait_until};
use crate::workloads::{IMAGE, begin, end};
use anyhow::ensure;
use skiff_json::json;

/// Each StatefulSet member gets its own data back.
pub fn stateful(local: &Local) -> anyhow::Result<()> {
    let k = begin(local, "ledger")?;
    k.expect_output("rollout status statefulset/ledger --timeout=60s", &["complete"])?;

    // Without a readiness probe, a pod is Ready before its shell has written its line.
    let wait_for_starts = |pod: &str, times: usize| {
        k.until(&format!("exec {pod} -- cat /data/ledger"), |output| output == format!("{pod} began\n").repeat(times))
    };
    wait_for_starts("ledger-0", 1)?;
    wait_for_starts("ledger-1", 1)?;
    k.wait_for_output("get pvc", &["data-ledger-0", "data-ledger-1", "Bound", "1Gi", "RWO", "local-path"])?;
    k.wait_for_output("describe pvc data-ledger-1", &["Used By:", "ledger-1", "ProvisioningSucceeded"])?;

    k.run(r#"patch pvc data-ledger-1 -p '{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}'"#)?;
    k.until("get pvc data-ledger-1", |claim| claim.contains("2Gi"))?;

    let get_node = "get pod ledger-1 -o 'jsonpath={.spec.nodeName}'";
    let before = k.run(get_node)?;
    // kubectl 1.34 can wait forever for a deleted pod whose replacement has the same name.
    k.run("delete pod ledger-0 ledger-1 --wait=false")?;
    wait_for_starts("ledger-0", 2)?;
    wait_for_starts("ledger-1", 2)?;
    k.until("get pods", |pods| pods.matches("1/1").count() == 2)?;
    ensure!(k.run(get_node)? == before, "it is not where its volume is");

    k.run("scale statefulset/ledger --replicas=0")?;
    k.until("get pods -o name", |pods| pods.trim().is_empty())?;
    k.run("scale statefulset/ledger --replicas=2")?;
    k.until("get pods", |pods| pods.matches("1/1").count() == 2)?;
    wait_for_starts("ledger-1", 3)?;

    let volumes = "get pv -o 'jsonpath={range .items[*]}{.spec.claimRef.namespace} {end}'";
    ensure!(k.run(volumes)?.matches("ledger").count() == 2, "{}", k.run(volumes)?);
    k.run("delete statefulset ledger")?;
    k.until(volumes, |claims| !claims.contains("ledger"))?;
    k.until("get pvc -o name", |claims| claims.trim().is_empty())?;
    end(&k, "ledger")
}

/// Pods that share a claim run on its volume's node. An unsatisfiable claim is reported on the claim and the pod.
pub fn shared(local: &Local) -> anyhow::Result<()> {
    busybox::named(local, IMAGE)?;
    let k = Kubectl::newest(local, "shared")?;
    k.run("create namespace shared")?;

    k.pipe("apply -f -", &claim("files", "ReadWriteOnce", ""))?;
    k.until("describe pvc files", |output| output.contains("waiting for first consumer to be created before binding"))?;
    k.pipe("apply -f -", &readers("files"))?;
    k.expect_output("rollout status deployment/readers --timeout=60s", &["successfully rolled out"])?;
    let nodes = k.run("get pods -o 'jsonpath={range .items[*]}{.spec.nodeName} {end}'")?;
    let mut nodes: Vec<_> = nodes.split_whitespace().collect();
    nodes.dedup();
    ensure!(nodes.len() == 1, "they share a disk, and are on {nodes:?}");

    k.run("exec deploy/readers -- sh -c 'echo here > /data/file'")?;
    let pods = k.run("get pods -o name")?;
    for pod in pods.lines() {
        ensure!(k.run(&format!("exec {pod} -- cat /data/file"))? == "here\n", "{pod} does not see it");
    }

    // A claim is protected while it is in use.
    k.run("delete pvc files --wait=false")?;
    k.expect_output("get pvc files", &["Terminating"])?;
    k.run("delete deployment readers")?;
    k.until("get pvc -o name", |claims| claims.trim().is_empty())?;

    k.pipe("apply -f -", &claim("everywhere", "ReadWriteMany", ""))?;
    k.pipe("apply -f -", &readers("everywhere"))?;
    k.until("describe pvc everywhere", |output| {
        output.contains("only ReadWriteOnce and ReadWriteOncePod are supported")
    })?;
    k.pipe("apply -f -", &claim("nowhere", "ReadWriteOnce", "storageClassName: none"))?;
    k.until("describe pvc nowhere", |output| output.contains("storageclass.storage.k8s.io \"none\" not found"))?;
    end(&k, "shared")
}

/// Manually created volumes, an external provisioner, and ephemeral volumes.
pub fn other_sources(local: &Local) -> anyhow::Result<()> {
    busybox::named(local, IMAGE)?;
    let k = Kubectl::newest(local, "sources")?;
    k.create_namespace()?;

    let writer = |name: &str, source: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers:\n  - name: c\n    \
             image: {IMAGE}\n    command: [sh, -c, 'hostname > /data/file; sleep 1000']\n    volumeMounts: [{{name: data, mountPath: /data}}]\n  \
             volumes: [{{name: data, {source}}}]\n"
        )
    };
    let claimed = |name: &str| writer(name, &format!("persistentVolumeClaim: {{claimName: {name}}}"));
    let volume = |name: &str, class: &str| {
        let path = local.dir.join(name);
        format!(
            "apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: {name}}}\nspec:\n  capacity: {{storage: 1Mi}}\n  accessModes: [ReadWriteOnce]\n  \
             storageClassName: '{class}'\n  claimRef: {{namespace: sources, name: {name}}}\n  hostPath: {{path: {}}}\n",
            path.display()
        )
    };
    let wait_until_ready = |name: &str| {
        k.expect_output(&format!("wait --for=condition=Ready pod/{name} --timeout=60s"), &["condition met"])
    };
    let wait_for_write = |name: &str| {
        wait_until(&format!("{name} wrote to the host"), || {
            Ok(std::fs::read_to_string(local.dir.join(name).join("file")).is_ok_and(|content| content.trim() == name))
        })
    };

    k.pipe("apply -f -", &claim("hand", "ReadWriteOnce", "storageClassName: ''"))?;
    k.pipe("apply -f -", &claimed("hand"))?;
    k.wait_for_output("describe pod hand", &["pod has unbound immediate PersistentVolumeClaims"])?;
    k.pipe("apply -f -", &volume("hand", ""))?;
    wait_until_ready("hand")?;
    wait_for_write("hand")?;

    // The test acts as the provisioner: it reads the selected node and creates the volume.
    let class = "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: outside}\nprovisioner: example.com/outside\n\
                 volumeBindingMode: WaitForFirstConsumer\n";
    k.pipe("apply -f -", class)?;
    k.pipe("apply -f -", &claim("outside", "ReadWriteOnce", "storageClassName: outside"))?;
    k.pipe("apply -f -", &claimed("outside"))?;
    k.wait_for_output("get pvc outside -o yaml", &["storage-provisioner: example.com/outside", "selected-node: a"])?;
    k.pipe("apply -f -", &volume("outside", "outside"))?;
    wait_until_ready("outside")?;
    wait_for_write("outside")?;

    let template = "ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}}";
    k.pipe("apply -f -", &writer("own", template))?;
    wait_until_ready("own")?;
    k.wait_for_output("get pvc own-data", &["Bound", "local-path"])?;
    k.run("delete pod own")?;
    k.until("get pvc -o name", |claims| !claims.contains("own-data"))?;

    end(&k, "sources")?;
    k.run("delete pv hand outside")?;
    k.run("delete storageclass outside")?;
    for name in ["hand", "outside"] {
        std::fs::remove_dir_all(local.dir.join(name))?;
    }
    Ok(())
}

/// A claim selects its volume by labels, only one pod can use it at a time, and the data outlives the claim.
pub fn chosen_and_retained(local: &Local) -> anyhow::Result<()> {
    busybox::named(local, IMAGE)?;
    let k = Kubectl::newest(local, "retained")?;
    k.run("create namespace retained")?;

    // Without the selector the smaller one would be taken.
    for (name, size) in [("plain", "1Mi"), ("wanted", "2Mi")] {
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name, "labels": {"is": name}},
            "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOncePod"], "storageClassName": "kept",
                "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": local.dir.join(name)}}});
        k.pipe("apply -f -", &volume.to_string())?;
        k.wait_for_output(&format!("get pv {name}"), &["Available"])?;
    }
    let chooses = "storageClassName: kept\n  selector: {matchLabels: {is: wanted}}";
    k.pipe("apply -f -", &claim("single", "ReadWriteOncePod", chooses))?;
    k.wait_for_output("get pvc single", &["Bound", "wanted"])?;

    k.pipe("apply -f -", &readers("single"))?;
    let holder = || {
        let waiting = "get pods -o 'jsonpath={.items[*].status.conditions[*].message}'";
        k.until(waiting, |output| output.matches("the same name and ReadWriteOncePod access mode").count() == 3)?;
        k.until("get pods --field-selector status.phase=Running -o name", |pods| pods.lines().count() == 1)
    };
    let first = holder()?;
    k.run(&format!("exec {first} -- sh -c 'echo kept > /data/file'"))?;
    k.run(&format!("delete {first}"))?;
    k.expect_output(&format!("exec {} -- cat /data/file", holder()?), &["kept"])?;

    end(&k, "retained")?;
    k.wait_for_output("get pv wanted", &["Released", "retained/single"])?;
    k.run("delete pv plain wanted")?;
    ensure!(std::fs::read_to_string(local.dir.join("wanted/file"))? == "kept\n", "the volume's data was deleted");
    Ok(std::fs::remove_dir_all(local.dir.join("wanted"))?)
}

fn claim(name: &str, mode: &str, more: &str) -> String {
    format!(
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: {name}}}\nspec:\n  accessModes: [{mode}]\n  \
         resources: {{requests: {{storage: 1Mi}}}}\n  {more}\n"
    )
}

fn readers(claim: &str) -> String {
    let container = format!(
        "{{name: c, image: '{IMAGE}', command: [sleep, '1000'], volumeMounts: [{{name: data, mountPath: /data}}]}}"
    );
    format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: readers}}\nspec:\n  replicas: 4\n  selector: {{matchLabels: {{app: r}}}}\n  \
         template:\n    metadata: {{labels: {{app: r}}}}\n    spec:\n      terminationGracePeriodSeconds: 0\n      containers: [{container}]\n      \
         volumes: [{{name: data, persistentVolumeClaim: {{claimName: {claim}}}}}]\n"
    )
}
