//! Tests node pressure. Unused images are removed first, then the heaviest consumer is evicted, and no other pod is.

use crate::busybox;
use crate::kubectl::Kubectl;
use crate::local::{Local, SKIFF};
use crate::workloads::IMAGE;
use anyhow::ensure;
use skiff_local::NodeSpec;

/// A large image that a pod has used once.
const ONCE: &str = "scenarios.local/once:1";
const ONCE_BYTES: usize = 14 << 20;
/// Long enough to observe a node's pressure condition.
const TRANSITION: &str = "--eviction-pressure-transition-period=15s";

/// The kubelet's defaults.
const THRESHOLDS: &str = "--eviction-hard=nodefs.available<10%,imagefs.available<15%";

/// Adds a node whose data is on a 96 MiB tmpfs in its own mount namespace. Both disappear with the node.
fn join(local: &Local, name: &str, options: &[&str]) -> anyhow::Result<()> {
    let cluster = local.cluster()?;
    let data = local.dir.join(name);
    std::fs::create_dir_all(&data)?;
    let data = data.display().to_string();
    let server = format!("{}:6443", cluster.host.address("s1")?);
    let address = cluster.host.address(name)?.to_string();
    let cgroup = cluster.host.cgroup(name);

    let script = "mount -t tmpfs -o size=96m small \"$0\" && exec \"$@\"";
    let agent = [SKIFF, "agent", "--server", &server, "--node-name", name, "--node-ip", &address];
    let argv =
        [&["unshare", "--mount", "sh", "-c", script, &data], &agent[..], &["--data-dir", &data, "--cgroup", &cgroup]];
    let argv = argv.concat().into_iter().chain(options.iter().copied()).map(str::to_owned).collect();
    let token = local.run(&["token", "create"])?.trim().to_owned();
    let env = [("SKIFF_TOKEN".to_owned(), token)].into();
    let log = local.dir.join(format!("{name}.log"));

    cluster.host.spawn(NodeSpec { name: name.to_owned(), argv, env, log })?;
    local.until(&["get", "nodes"], |nodes| {
        nodes.lines().any(|node| node.starts_with(name) && node.contains(" Ready"))
    })?;
    Ok(())
}

/// A pod bound directly to a node. `more` has extra container fields, and `data` is an emptyDir volume.
fn pod(name: &str, node: &str, image: &str, script: &str, more: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  nodeName: {node}\n  restartPolicy: Never\n  \
         volumes: [{{name: data, emptyDir: {{}}}}]\n  containers: [{{name: c, image: '{image}', imagePullPolicy: {policy}, \
         command: [sh, -c, '{script}'], volumeMounts: [{{name: data, mountPath: /data}}]{more}}}]\n",
        policy = if name.starts_with("again") { "Never" } else { "IfNotPresent" },
    )
}

const ENDED: &str = "-o 'jsonpath={.status.phase} {.status.reason}: {.status.message}'";
const DISK: &str =
    "get node a2 -o 'jsonpath={.status.conditions[?(@.type==\"DiskPressure\")].reason} {.spec.taints[*].key}'";
const TAINT: &str = "node.kubernetes.io/disk-pressure";

pub fn nodes() -> anyhow::Result<()> {
    let local = Local::up("pressure", 1, 1)?;
    busybox::named(&local, IMAGE)?;
    busybox::with(&local, ONCE, |image| image.file("/ballast", vec![7; ONCE_BYTES], 0o644))?;
    let k = Kubectl::newest(&local, "default")?;
    join(&local, "a2", &[TRANSITION, THRESHOLDS])?;
    disk(&k)?;
    image_swap(&k)?;
    join(&local, "a3", &["--eviction-hard=memory.available<100Ti"])?;
    memory(&k)?;
    join(&local, "a4", &[THRESHOLDS, "--image-gc-high-threshold=60", "--image-gc-low-threshold=55"])?;
    collected(&k)?;
    kept_files(&k)?;

    local.wait_until_quiet()
}

/// A disk that fills up.
fn disk(k: &Kubectl<'_>) -> anyhow::Result<()> {
    let idle = |name: &str| pod(name, "a2", IMAGE, "echo 1 > /data/mine; sleep 4000", "");
    k.pipe("apply -f -", &[idle("calm"), idle("greedy"), pod("once", "a2", ONCE, "true", "")].join("---\n"))?;
    k.expect_output("wait --for=condition=Ready pod/calm pod/greedy --timeout=60s", &["condition met"])?;
    k.until(&format!("get pod once {ENDED}"), |output| output.starts_with("Succeeded"))?;

    // At 87%, removing an unused image frees enough space.
    let fill = "set -- $(df -k /data | tail -n 1); dd if=/dev/zero of=/data/some bs=1k count=$(($4 - $2 * 13 / 100))";
    k.run(&format!("exec greedy -- sh -c '{fill}'"))?;
    k.until(DISK, |output| output.contains("KubeletHasDiskPressure") && output.contains(TAINT))?;
    k.pipe("apply -f -", &idle("late"))?;
    let rejection = "Failed Evicted: Pod was rejected: The node had condition: [DiskPressure]. ";
    k.until(&format!("get pod late {ENDED}"), |output| output == rejection)?;
    k.until(DISK, |output| output.trim() == "KubeletHasNoDiskPressure")?;
    k.pipe("apply -f -", &pod("again", "a2", ONCE, "true", ""))?;
    k.wait_for_output("describe pod again", &["ErrImageNeverPull"])?;
    let both = "get pods calm greedy -o 'jsonpath={.items[*].status.phase}'";
    ensure!(k.run(both)?.trim() == "Running Running", "a pod was evicted instead of an image: {}", k.run(both)?);

    // When the disk is full, the pod that filled it is evicted and its files are removed.
    k.output("exec greedy -- dd if=/dev/zero of=/data/rest bs=1M", "")?;
    let low =
        "Failed Evicted: The node was low on resource: ephemeral-storage. Threshold quantity: 10066329, available: ";
    k.until(&format!("get pod greedy {ENDED}"), |output| output.starts_with(low))?;
    let disrupted = "get pod greedy -o 'jsonpath={.status.conditions[?(@.type==\"DisruptionTarget\")].reason}'";
    ensure!(k.run(disrupted)? == "TerminationByKubelet", "{}", k.run(disrupted)?);
    k.until(DISK, |output| output.contains(TAINT))?;
    k.until(DISK, |output| output.trim() == "KubeletHasNoDiskPressure")?;
    k.expect_output("get pod calm", &["1/1", "Running"])?;
    k.expect_output("exec calm -- cat /data/mine", &["1"])?;
    k.wait_for_output(
        "get events",
        &["Evicted", "EvictionThresholdMet", "NodeHasDiskPressure", "NodeHasNoDiskPressure"],
    )
    .map(drop)
}

/// Two images of which only one fits, on a disk that is not under pressure with either.
fn image_swap(k: &Kubectl<'_>) -> anyhow::Result<()> {
    for (name, byte) in [("former", 1), ("latter", 2)] {
        let image = format!("skiff.local/{name}:1");
        busybox::with(k.local, &image, |image| image.file("/ballast", vec![byte; 45 << 20], 0o644))?;
        k.pipe("apply -f -", &pod(name, "a2", &image, "true", ""))?;
        k.until(&format!("get pod {name} {ENDED}"), |output| output.starts_with("Succeeded"))?;
    }
    k.expect_output("exec calm -- cat /data/mine", &["1"]).map(drop)
}

/// A deleted pod's files, which a Service keeps, hold most of the disk when a neighbour needs a little more.
fn kept_files(k: &Kubectl<'_>) -> anyhow::Result<()> {
    k.run("exec filler -- rm /data/some")?;
    let key = "annotations: {skiff.dev/keep-files: aa}";
    let service =
        format!("apiVersion: v1\nkind: Service\nmetadata: {{name: keeper, {key}}}\nspec: {{clusterIP: None}}\n");
    let writer = pod("writer", "a4", IMAGE, "dd if=/dev/zero of=/big bs=1M count=60", "");
    k.pipe("apply -f -", &[service, writer.replace("name: writer", &format!("name: writer, {key}"))].join("---\n"))?;
    k.until(&format!("get pod writer {ENDED}"), |output| output.starts_with("Succeeded"))?;
    k.run("delete pod writer")?;

    k.output("exec filler -- dd if=/dev/zero of=/data/some bs=1M count=25", "")?;
    k.wait_for_output("get events", &["KeptFilesEvicted"])?;
    k.expect_output("exec filler -- ls /data", &["some"]).map(drop)
}

/// Image garbage collection removes only the unused image, well before disk pressure.
fn collected(k: &Kubectl<'_>) -> anyhow::Result<()> {
    let both = [pod("filler", "a4", IMAGE, "sleep 4000", ""), pod("brief", "a4", ONCE, "true", "")];
    k.pipe("apply -f -", &both.join("---\n"))?;
    k.expect_output("wait --for=condition=Ready pod/filler --timeout=60s", &["condition met"])?;
    k.until(&format!("get pod brief {ENDED}"), |output| output.starts_with("Succeeded"))?;
    k.run("delete pod brief")?;

    let df = "set -- $(df -k /data | tail -n 1)";
    k.run(&format!("exec filler -- sh -c '{df}; dd if=/dev/zero of=/data/some bs=1k count=$(($2 * 63 / 100 - $3))'"))?;
    let used_percent = format!("exec filler -- sh -c '{df}; echo $(($3 * 100 / $2))'");
    k.until(&used_percent, |output| output.trim().parse().is_ok_and(|percent: u8| percent < 55))?;

    k.pipe("apply -f -", &pod("again-later", "a4", ONCE, "true", ""))?;
    k.wait_for_output("describe pod again-later", &["ErrImageNeverPull"])?;
    k.pipe("apply -f -", &pod("again-in-use", "a4", IMAGE, "true", ""))?;
    k.until(&format!("get pod again-in-use {ENDED}"), |output| output.starts_with("Succeeded"))?;
    let events = k.run("get events --field-selector involvedObject.name=a4")?;
    ensure!(!events.contains("NodeHasDiskPressure"), "{events}");
    Ok(())
}

/// On a node with permanent memory pressure, a pod with a request is admitted, and is evicted for exceeding it.
fn memory(k: &Kubectl<'_>) -> anyhow::Result<()> {
    let reason = "get node a3 -o 'jsonpath={.status.conditions[?(@.type==\"MemoryPressure\")].reason}'";
    k.until(reason, |output| output == "KubeletHasInsufficientMemory")?;
    let pod_with = |name: &str, more: &str| pod(name, "a3", IMAGE, "sleep 4000", more);
    k.pipe(
        "apply -f -",
        &[pod_with("asked", ", resources: {requests: {memory: 1k}}"), pod_with("unasked", "")].join("---\n"),
    )?;
    k.until(&format!("get pod unasked {ENDED}"), |output| output.contains("had condition: [MemoryPressure]"))?;
    let low = "Failed Evicted: The node was low on resource: memory. Threshold quantity: 100Ti, available: ";
    k.until(&format!("get pod asked {ENDED}"), |output| {
        output.starts_with(low) && output.contains("Container c was using ") && output.contains(", request is 1k, ")
    })?;
    Ok(())
}
